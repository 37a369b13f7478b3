//! This machine as a node: runtime core, kubelet, service proxy, cluster DNS.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context, Result};
use client::down_endpoints::DownEndpoints;
use client::parts::{Clients, Parts};
use config::args::node::{CoreArgs, NodeArgs};
use config::disable::Addon;
use config::network::KUBELET_PORT;
use config::resolve::KUBELET_CONFIGURATION;
use datadir::layout::{Layout, write_or_keep};
use host::block;
use host::mounts::detach_mounts;
use host::progress::say;
use kube::Client;
use kube_proxy::node::handoff::{self, Gateway};
use kube_proxy::node::settings as pod_network;
use kubelet::Shutdown;
use kubelet_cri::client::Remote;
use kubelet_runtime::cri::Runtime;
use kubelet_runtime::{Core, NetworkRole};
use startup::machine::Machine;
use startup::runtime_choice::{self, Endpoints};
use tokio::sync::watch::Sender;
use tokio_util::sync::CancellationToken;

use crate::problems::problems;

pub const DNS_IDENTITY: &str = "system:serviceaccount:kube-system:coredns";
pub(crate) const SETTINGS_IDENTITY: &str = "system:cox:settings";
/// A file of the data directory: the socket of another runtime that was given Pods.
const OTHER_RUNTIME: &str = "runtime-socket";

/// How the runtime core of a cluster's directory is set up.
pub fn runtime_config(layout: &Layout, args: &CoreArgs) -> kubelet_runtime::Config {
    let registries = args.registries();
    kubelet_runtime::Config {
        mirrors: registries.mirrors(),
        registries: registries.settings(),
        handlers: args.runtime_handler.iter().cloned().collect(),
        detects_handlers: true,
        cni_conf_dir: args.cni_conf_dir.clone(),
        cni_bin_dirs: args.cni_bin_dir.clone(),
        requires_cni: args.wait_for_cni,
        network_role: if args.wait_for_cni {
            NetworkRole::Fallback
        } else {
            NetworkRole::Primary { ignores_leftovers: false }
        },
        ..kubelet_runtime::Config::new(layout.dir(), &layout.cluster_id())
    }
}

/// How the kubelet of a cluster's directory is set up.
pub fn kubelet_config(layout: &Layout, machine: &Machine) -> Result<kubelet::Config> {
    let mut config = kubelet::Config::new(&machine.name, machine.ip, &layout.kubelet());
    config.failures = machine.failures.clone();
    config.secondary_ip = machine.secondary_ip;
    config.external_ip = machine.external_ip;
    config.other_features.push(ingress::plan::nodes::FEATURE.to_owned());
    config.other_features.push(ingress::plan::nodes::GATEWAY_FEATURE.to_owned());
    config.other_features.push(app_source::remote::FEATURE.to_owned());
    config.other_features.push(app_source::remote::OPTIONS_FEATURE.to_owned());
    config.other_features.push(app_source::remote::GUARDS_FEATURE.to_owned());
    config.other_features.push(app_source::remote::PROMOTION_FEATURE.to_owned());
    if machine.routes_pods {
        let settings = startup::node_network::published(layout, machine.pod_network, keys::peer::is_server(layout)?)?;
        config.node_annotations.insert(pod_network::ANNOTATION.to_owned(), settings.annotation());
        config.other_features.push(pod_network::FEATURE.to_owned());
    }
    let dns_pod = machine.has_dns_pod().then(|| "true".to_owned());
    config.component_labels.insert(kube_proxy::dns::pod::NODE_LABEL.to_owned(), dns_pod);
    config.public_dir = kubelet::DEFAULT_PUBLIC_DIR.into();
    config.storage_dir = layout.dir().join("storage");
    config.local_storage = Some(Arc::new(volume_storage::Storage));
    config.pod_hooks = vec![Arc::new(lab::HostAccess), Arc::new(app_node::pods::ComposePods)];
    config.pod_log_dir = layout.pod_logs();
    config.static_pod_dir = Some(layout.kubelet().join("manifests"));
    config.cgroup_root = format!("/cox-{}", layout.cluster_id());
    config.protection.builder_dir = Some(docker_engine::settings::builder_directory(layout));
    config.protection.docker_dir = Some(docker_engine::settings::runtime_config(layout, &Default::default()).root);
    config.revocations_file = Some(layout.dir().join(revocation::FILE));
    config.client_ca = Some(layout.pki().join("ca.crt"));
    config.listen = Some(machine.listen.on(KUBELET_PORT));
    config.cluster_dns = vec![machine.network.dns_service_ip()];
    config.cluster_domain = machine.network.cluster_domain.clone();
    let pair = |suffix: &str| layout.pki().join(format!("kubelet-server.{suffix}"));
    config.serving_certificate = Some(kubelet::ServingCertificate { certificate: pair("crt"), key: pair("key") });
    machine.kubelet.apply(&mut config).with_context(|| format!("read the {KUBELET_CONFIGURATION}"))?;
    Ok(config)
}

/// Fails on an error in the kubelet's settings. Call it early: the kubelet itself starts in the background.
pub fn check_kubelet(layout: &Layout, machine: &Machine) -> Result<()> {
    for idle in machine.kubelet.idle() {
        tracing::warn!("kubelet configuration: {idle}");
    }
    kubelet::check(&kubelet_config(layout, machine)?, &layout.pki())
        .with_context(|| format!("check the {KUBELET_CONFIGURATION}"))
}

/// The runtime that the arguments or the kubelet's configuration name, or our own. What ran goes on, and is known
/// again.
pub async fn runtime(layout: &Layout, machine: &Machine, args: &NodeArgs) -> Result<Arc<dyn Runtime>> {
    crate::forwarding::prepare(layout, machine);
    let patience = machine.kubelet.runtime_patience();
    match runtime_choice::external(args, &machine.kubelet)? {
        Some(Endpoints { runtime, images }) => {
            let remote = Remote::connect(&runtime, images.as_deref(), patience).await;
            let remote =
                remote.with_context(|| format!("connect to the container runtime at {}", runtime.display()))?;
            write_or_keep(&layout.dir().join(OTHER_RUNTIME), runtime.as_os_str().as_encoded_bytes())?;
            Ok(remote)
        }
        None => {
            let config = kubelet_runtime::Config {
                patience,
                failures: machine.failures.clone(),
                mtu: machine.pod_network.mtu,
                requires_cni: machine.plugin.is_awaited(),
                network_role: crate::network_plugin::role(machine),
                ..runtime_config(layout, &args.core)
            };
            let core = Core::open(config).await.context("open the container runtime")?;
            crate::network_plugin::warn_if_not_awaited(layout, machine);
            if machine.has_dns_pod()
                && let Err(error) = core.images().add_pause_image()
            {
                tracing::error!(%error, "failed to create the image of the DNS Pod; restart cox to try again");
            }
            Ok(core)
        }
    }
}

/// Starts the node's parts. They go on being started until the process ends.
pub async fn start(
    layout: &Layout,
    machine: &Machine,
    args: &NodeArgs,
    clients: &Clients,
    sharing: kubelet::sharing::Config,
    shutdown: &Shutdown,
    parts: &mut Parts,
) -> Result<()> {
    let core = runtime(layout, machine, args).await?;
    let client = clients(&format!("system:node:{}", machine.name));
    addons::images::start(layout, &machine.name, machine.has_external_runtime, client, parts).await?;
    start_kubelet(layout, machine, clients, Arc::clone(&core), Some(sharing), shutdown, parts)?;
    start_proxy(layout, machine, clients, parts)?;
    crate::network_plugin::start(layout, machine, args, clients, parts);
    if !machine.disabled.contains(&Addon::Dns) {
        start_dns(layout, machine, clients, Dns::ServedAndAnnounced, Some(&core), parts);
    } else {
        crate::dns::handover(layout).release().await;
    }
    Ok(())
}

/// Whether this machine also keeps the Service and slices that lead to all nodes' DNS servers: servers do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dns {
    Served,
    ServedAndAnnounced,
}

/// Starts the kubelet over a runtime; `shutdown` is how it is told to end its Pods.
pub fn start_kubelet(
    layout: &Layout,
    machine: &Machine,
    clients: &Clients,
    runtime: Arc<dyn Runtime>,
    sharing: Option<kubelet::sharing::Config>,
    shutdown: &Shutdown,
    parts: &mut Parts,
) -> Result<()> {
    crate::problems::publish_failures(layout, machine, clients);
    startup::machine::check_external_ip(machine)?;
    let mut config = kubelet_config(layout, machine)?;
    let storage = config.storage_dir.clone();
    task::spawn_blocking(move || volume_copy::remove_abandoned(&storage));
    config.shutdown = shutdown.clone();
    config.sharing = sharing;
    config.demand = machine.demand.clone();
    config.component_metrics = vec![
        kubelet::ComponentMetrics { name: "proxy", render: kube_proxy::monitoring::proxy_metrics },
        kubelet::ComponentMetrics { name: "dns", render: kube_proxy::dns::metrics_text },
    ];
    let logs = crate::history::start(layout, machine, clients, &mut config, parts);
    config.extension = Some(crate::monitor::Monitor::new(layout, machine, logs));
    crate::kubelet_dir::publish(layout, machine, clients, &mut config)?;
    if let Err(error) = kubelet::share_mounts(&config.root_dir) {
        tracing::warn!(
            %error,
            "failed to make the kubelet directory a shared mount; running Pods will not see volumes mounted later"
        );
    }
    crate::pod_logs::publish(layout, machine, clients, &mut config);
    kubelet::mount_secrets(&config).context("mount the tmpfs for Pod secrets")?;
    let policies = crate::network_policy::start(layout, machine, clients, parts);
    let gate = crate::cloud_metadata::start(layout, machine, clients, runtime.clone(), policies, parts)?;
    config.network_gate = Some(gate);
    let (user, clients) = (format!("system:node:{}", machine.name), Arc::clone(clients));
    let start = move |stop| kubelet::run(config.clone(), clients(&user), runtime.clone(), stop);
    // Its Pods' tokens and its back-off times are by the wall clock.
    parts.keep("kubelet", move |stop| {
        host::clock::restart_on_jump(stop, kubelet::take_latest_clock_reading, start.clone())
    });
    Ok(())
}

/// The endpoints on nodes that are down, which the service proxy finds out and the Ingress and DNS also use.
pub static DOWN_ENDPOINTS: LazyLock<Sender<Arc<DownEndpoints>>> = LazyLock::new(Sender::default);

/// Starts the service proxy.
pub fn start_proxy(layout: &Layout, machine: &Machine, clients: &Clients, parts: &mut Parts) -> Result<()> {
    let mut config = kube_proxy::Config::new(layout.cluster_id(), machine.name.clone(), machine.ip);
    config.pod_cidrs = machine.network.cluster_cidr.to_vec();
    config.service_cidrs = machine.network.service_cidr.to_vec();
    config.node_ips = machine.ips();
    // Behind NAT, packets for the external address arrive with the node's own.
    if let Some(ip) = machine.external_ip.filter(|ip| !machine.ips().contains(ip)) {
        config.node_ips.extend(host::netif::is_local(ip)?.then_some(ip));
    }
    config.relay_ipv6 = machine.relays_ipv6();
    config.ipv6_clients = crate::network_policy::IPV6_CLIENTS.clone();
    config.manage_node_network = machine.routes_pods;
    let uplink = if machine.plugin.replaces_network() { host::netif::uplink(machine.ip)? } else { None };
    config.uplink = uplink.map(|uplink| uplink.name);
    config.wireguard_key_file = Some(startup::node_network::key_file(layout));
    config.requires_wireguard = machine.routes_pods && machine.pod_network.mode == pod_network::Mode::Wireguard;
    config.addresses = machine.proxy_addresses;
    config.node_port_addresses = machine.node_port_addresses.clone();
    config.dns_failover = crate::dns::has_failover(machine);
    config.problems = problems(layout, machine, clients);
    config.demand = machine.demand.clone();
    config.down_endpoints = DOWN_ENDPOINTS.clone();
    config.first_sync = crate::start_report::FIRST_SYNC.clone();
    config.snapshot_file = layout.is_agent()?.then(|| layout.dir().join("run/services.json"));
    config.node_client = Some(kube_proxy::NodeClient(clients(&format!("system:node:{}", machine.name))));
    crate::forwarding::start(layout, machine, clients, parts);
    crate::firewall::start(layout, machine, clients, config.problems.clone(), parts);
    if !machine.routes_pods {
        let gateway = if machine.has_dns_pod() { Gateway::Remove } else { Gateway::Keep };
        let config = config.clone();
        parts.keep("former Pod network", move |stop| handoff::run(config.clone(), gateway, stop));
    }
    let clients = Arc::clone(clients);
    if machine.disabled.contains(&Addon::Proxy) {
        config.first_sync.cancel();
        parts.keep("Pod network", move |stop| pod_network_only(config.clone(), clients("system:kube-proxy"), stop));
        return Ok(());
    }
    parts.keep("proxy", move |stop| kube_proxy::run(config.clone(), clients("system:kube-proxy"), stop));
    Ok(())
}

/// Leaves Services to another proxy, and keeps the Pod network unless another plugin does.
async fn pod_network_only(config: kube_proxy::Config, client: Client, stop: CancellationToken) -> Result<()> {
    kube_proxy::remove_service_rules(&config.cluster_id).await?;
    if config.manage_node_network {
        return kube_proxy::node::run(config, client, stop).await;
    }
    stop.cancelled().await;
    Ok(())
}

/// Starts this node's server of the cluster's DNS. `runtime` is the kubelet's, if that runs in this process.
pub fn start_dns(
    layout: &Layout,
    machine: &Machine,
    clients: &Clients,
    dns: Dns,
    runtime: Option<&Arc<dyn Runtime>>,
    parts: &mut Parts,
) {
    let mut config = kube_proxy::dns::Config::new(machine.name.clone());
    // This node's Pods search the kubelet's domain. Tokens and other nodes' Pods use the cluster's.
    let cluster_domain = &machine.network.cluster_domain;
    config.domain = machine.kubelet.cluster_domain().unwrap_or_else(|| cluster_domain.clone());
    config.alias_domain = (config.domain != *cluster_domain).then(|| cluster_domain.clone());
    if let Some(path) = machine.kubelet.resolv_conf() {
        config.resolv_conf = path.to_owned();
    }
    config.cluster_ip = machine.network.dns_service_ip();
    config.problems = problems(layout, machine, clients);
    config.down_endpoints = DOWN_ENDPOINTS.clone();
    config.handover = Some(crate::dns::handover(layout));
    config.dependents = Arc::clone(&crate::dns::DEPENDENTS);
    config.failover_cluster_id = crate::dns::has_failover(machine).then(|| layout.cluster_id());
    config.extra_names = Some(app_node::dns::names);
    config.announce = dns == Dns::ServedAndAnnounced;
    config.pod_manager = config.announce.then(|| kube_proxy::dns::pod::Manager(clients(SETTINGS_IDENTITY)));
    if let Some(runtime) = runtime.filter(|_| machine.has_dns_pod()) {
        config.pod = Some(crate::dns_pod::start(Arc::clone(runtime), parts));
    }
    let clients = Arc::clone(clients);
    // With a DNS Pod, the servers keep no slice for this node. They delete the Pod when DNS is disabled.
    if config.announce || config.pod.is_some() {
        parts.keep("dns", move |stop| kube_proxy::dns::run(config.clone(), clients(DNS_IDENTITY), stop));
    } else {
        parts.keep("dns", move |stop| crate::dns::run_while_enabled(config.clone(), clients(DNS_IDENTITY), stop));
    }
}

/// Stops all Pods of a cluster whose process does not run; says how many there were. No container gets longer than
/// `limit`, whatever its grace period.
pub fn stop_pods(layout: &Layout, limit: Duration) -> Result<usize> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the async runtime")?;
    let stop = async {
        let core =
            Core::open(runtime_config(layout, &CoreArgs::default())).await.context("open the container runtime")?;
        let own = kubelet::stop_pods(&*core, limit).await.context("stop the Pods")?;
        kube_proxy::release_addresses(&layout.cluster_id()).await?;
        kube_proxy::node::remove_gateway(&layout.cluster_id()).await.context("remove the Pod gateway address")?;
        // An older version would leave the table as it is, and that drops the traffic of Pods that it does not know.
        kube_proxy::policy::remove_table(&layout.cluster_id()).await?;
        // Another kubelet may run on this machine next.
        crate::pod_logs::var_log(layout).unmount()?;
        kubelet::unmount_public_dir(&layout.kubelet())?;
        let external = match other_runtime(layout).await? {
            Some(other) => kubelet::stop_pods(&*other, limit).await.context("stop the external runtime's Pods")?,
            None if util::fs::exists(layout.dir().join(OTHER_RUNTIME))? => return Ok(own),
            None => 0,
        };
        kubelet::unmount_secrets(&layout.kubelet()).context("unmount the tmpfs for Pod secrets")?;
        Ok(own + external)
    };
    block::on(&runtime, Box::pin(stop))
}

/// The socket of the external runtime that this node has used, if that still exists.
pub fn external_runtime(layout: &Layout) -> Option<String> {
    let socket = std::fs::read_to_string(layout.dir().join(OTHER_RUNTIME)).ok()?;
    std::path::Path::new(socket.trim_start_matches("unix://")).exists().then_some(socket)
}

/// The other runtime that this node has used. One that is away holds up nothing.
async fn other_runtime(layout: &Layout) -> Result<Option<Arc<Remote>>> {
    let Some(socket) = util::fs::read_to_string(layout.dir().join(OTHER_RUNTIME))? else { return Ok(None) };
    let remote = Remote::connect(socket.as_ref(), None, kubelet::Settings::default().runtime_patience()).await;
    Ok(remote
        .inspect_err(|error| {
            say(&format!(
                "cannot connect to the container runtime at {socket}, so its Pods are left as they are: {error}"
            ))
        })
        .ok())
}

/// Removes this node's Pods from another runtime, and the slices that systemd was asked for.
async fn reset_other_runtime(layout: &Layout) -> Result<()> {
    if let Some(other) = other_runtime(layout).await? {
        for sandbox in other.list_pod_sandboxes().await? {
            if sandbox.uid.is_empty() || !util::fs::exists(layout.kubelet().join("pods").join(&sandbox.uid))? {
                continue;
            }
            other.stop_pod_sandbox(&sandbox.id).await?;
            other.remove_pod_sandbox(&sandbox.id).await?;
        }
    }
    Ok(kubelet::remove_slices(&format!("/cox-{}", layout.cluster_id()))?)
}

/// Removes the packet filters, and mounts the volumes of running Pods in the data directory again. The kubelet must be
/// stopped.
pub fn prepare_downgrade(layout: &Layout) -> Result<()> {
    // An earlier version would leave them as they are, while nodes and Pods come and go.
    kube_proxy::remove_filters(&layout.cluster_id())?;
    let root = layout.kubelet();
    if kubelet::working_dir(&root)? == root {
        return Ok(());
    }
    kubelet::remove_public_dir(&root, &layout.cluster_id()).context("move the Pods' volumes to the data directory")
}

/// Removes what the node's parts made in the kernel and below the data directory.
pub fn reset(layout: &Layout) -> Result<()> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the async runtime")?;
    block::on(&runtime, Box::pin(reset_other_runtime(layout))).context("remove the external runtime's Pods")?;
    // Before the runtime deletes the cluster's links, one of which records the addresses.
    block::on(&runtime, Box::pin(kube_proxy::release_addresses(&layout.cluster_id())))?;
    kubelet_runtime::reset(&runtime_config(layout, &CoreArgs::default()))
        .context("remove containers, images and control groups")?;
    block::on(&runtime, Box::pin(kube_proxy::cleanup(&layout.cluster_id())))
        .context("remove network rules, routes and links")?;
    crate::pod_logs::var_log(layout).remove()?;
    // The volumes first, so that their unmounts propagate to every copy of the directory.
    detach_mounts(&kubelet::working_dir(&layout.kubelet())?)?;
    kubelet::remove_public_dir(&layout.kubelet(), &layout.cluster_id())?;
    detach_mounts(layout.dir())
}
