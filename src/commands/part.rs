//! One component alone, as `kube-apiserver`, `kube-scheduler` and the others are run.

mod unused_flags;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use apiserver_auth::pki::{LIFETIME, Pki, Profile};
use client::parts::{Clients, Parts};
use config::args::api_server::ApiserverArgs;
use config::args::controllers::{ControllerManagerArgs, SchedulerArgs};
use config::args::network::NetworkArgs;
use config::args::node::{KubeletArgs, PartArgs};
use config::external_etcd::ExternalEtcd;
use config::ranges;
use control_plane::components::ApiServer;
use datadir::layout::{Layout, write_or_keep};
use futures::FutureExt as _;
use host::logging::start_logging;
use host::privileges::require_root;
use host::progress::Progress;
use host::slot::Slot;
use jiff::{SignedDuration, Timestamp};
use join::bootstrap::Identity;
use join::datastore::{Datastore, Embedded};
use join::{network, server_network};
use keys::certificates::{self, until};
use kubelet::Shutdown;
use kubelet_runtime::cri::Runtime;
use node::components::{self, Dns};
use startup::api_settings::ApiSettings;
use startup::machine::{Machine, machine};
use tokio::net::TcpListener;

use super::up;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Apiserver,
    Scheduler,
    ControllerManager,
    Kubelet,
    Proxy,
    Dns,
}

impl Part {
    fn name(self) -> &'static str {
        match self {
            Self::Apiserver => "apiserver",
            Self::Scheduler => "scheduler",
            Self::ControllerManager => "controller-manager",
            Self::Kubelet => "kubelet",
            Self::Proxy => "proxy",
            Self::Dns => "dns",
        }
    }

    /// The user (and groups) that the component is, when no kubeconfig says otherwise.
    fn profile(self, machine: &Machine) -> Profile {
        match self {
            Self::Apiserver => Pki::admin(),
            Self::Scheduler => Profile::client("system:kube-scheduler", &[]),
            Self::ControllerManager => Profile::client("system:kube-controller-manager", &[]),
            Self::Kubelet => Profile::client(&format!("system:node:{}", machine.name), &["system:nodes"]),
            Self::Proxy => Profile::client("system:kube-proxy", &[]),
            Self::Dns => Profile::client(components::DNS_IDENTITY, &["system:serviceaccounts"]),
        }
    }
}

/// The flags that only one component has.
#[derive(Clone, Copy, Default)]
struct OwnArgs<'a> {
    api: Option<&'a ApiserverArgs>,
    kubelet: Option<&'a KubeletArgs>,
    controller_manager: Option<&'a ControllerManagerArgs>,
    scheduler: Option<&'a SchedulerArgs>,
}

pub fn run(args: PartArgs, part: Part) -> Result<()> {
    run_on(&args, part, OwnArgs::default())
}

/// Runs only the scheduler.
pub fn run_scheduler(args: &SchedulerArgs) -> Result<()> {
    run_on(&args.part, Part::Scheduler, OwnArgs { scheduler: Some(args), ..OwnArgs::default() })
}

/// Runs only the controller manager.
pub fn run_controller_manager(args: &ControllerManagerArgs) -> Result<()> {
    run_on(&args.part, Part::ControllerManager, OwnArgs { controller_manager: Some(args), ..OwnArgs::default() })
}

/// The kubelet alone, on our runtime core or on another runtime.
pub fn run_kubelet(args: &KubeletArgs) -> Result<()> {
    run_on(&args.part, Part::Kubelet, OwnArgs { kubelet: Some(args), ..OwnArgs::default() })
}

/// The API server alone, on the embedded store or on an etcd.
pub fn run_apiserver(args: ApiserverArgs) -> Result<()> {
    run_on(&args.part, Part::Apiserver, OwnArgs { api: Some(&args), ..OwnArgs::default() })
}

fn run_on(args: &PartArgs, part: Part, own: OwnArgs<'_>) -> Result<()> {
    require_root(part.name())?;
    let unused = unused_flags::unused(&args.node, part);
    for flag in unused.into_iter().chain(unused_flags::unused_ranges(&args.ranges, part)) {
        eprintln!("warning: {flag} has no effect on `cox {}`", part.name());
    }
    let layout = Layout::create(&args.dir.data_dir)?;
    if matches!(part, Part::Apiserver | Part::ControllerManager | Part::Scheduler) && args.kubeconfig.is_none() {
        layout.refuse_agent(part.name())?;
    }
    backup::restore::require_none_pending(&layout)?;
    start_logging()?;
    let runtime = host::allocator::runtime().context("start the async runtime")?;
    up::serve_on(runtime, Box::pin(serve(args, part, own, &layout)))
}

async fn serve(args: &PartArgs, part: Part, own: OwnArgs<'_>, layout: &Layout) -> Result<()> {
    let mut machine = match own.api {
        Some(api) => server_network::machine(&args.node, &api.listen).await?,
        None => machine(&args.node)?,
    };
    let progress = Progress::start();
    let mut parts = Parts::new();
    parts.report_to(machine.failures.clone());
    if let Some(args) = own.api {
        let api_settings = ApiSettings::load(&args.api, layout.dir(), &machine.disabled)?;
        let adjust = |config: &mut apiserver::Config| {
            api_settings.apply(config);
            config.settings.has_others = true;
        };
        let datastore = match ExternalEtcd::from_flags(&args.etcd)? {
            None => {
                startup::external_etcd::require_embedded(layout)?;
                Datastore::Embedded(Embedded::alone(layout)?)
            }
            Some(etcd) => Datastore::Unmanaged { kv: startup::external_etcd::connect(&etcd).await?, etcd },
        };
        let flags = NetworkArgs { ranges: args.part.ranges.clone(), listen: args.listen.clone() };
        machine.set_network(server_network::resolve(&datastore, layout, &machine, &flags, &progress).await?)?;
        let api = ApiServer::start(datastore, layout, &machine, adjust, &mut parts, &progress).await?;
        up::stop_signal(&parts).await?;
        parts.end(up::PATIENCE).await;
        api.close().await;
        return Ok(());
    }
    if part == Part::Kubelet {
        components::check_kubelet(layout, &machine)?;
        startup::ports::check_kubelet(&machine)?;
    }
    let core = match part {
        Part::Kubelet => Some(components::runtime(layout, &machine, &args.node).await?),
        _ => None,
    };
    if let Some(identity) = own.kubelet.and_then(|args| Identity::new(args, layout, &machine)) {
        identity.establish().await?;
        tokio::spawn(identity.keep());
    }
    let metrics_address = own.controller_manager.and_then(|args| args.metrics_bind_address);
    if let Some(address) = metrics_address.or(own.scheduler.and_then(|args| args.metrics_bind_address)) {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("listen on {address} (--metrics-bind-address)"))?;
        tokio::spawn(controller_manager::serve_metrics(listener));
    }
    let shutdown = Shutdown::default();
    let asking = machine.clone();
    let connect = async || match &args.kubeconfig {
        Some(path) => Ok(client::from_kubeconfig(path).await?),
        None => Ok(client::from_kubeconfig(&own_kubeconfig(part, layout, &asking, Timestamp::now())?.0).await?),
    };
    let mut learning = Box::pin(network::for_component(layout, &args.ranges, connect).fuse());
    tokio::select! {
        learned = &mut learning => machine.set_network(learned?)?,
        // A kubelet's static Pods may be the control plane, so it cannot wait for one. The flags are only a guess at
        // the cluster's families, and must not reject the node's addresses.
        () = tokio::time::sleep(network::START_TIMEOUT), if part == Part::Kubelet => {
            machine.network = ranges::with_flags(&args.ranges);
        }
        stopped = up::stop_signal(&parts) => return stopped,
    }
    loop {
        let (clients, due) = clients(args, part, layout, &machine).await?;
        if let Some(args) = own.controller_manager {
            let (authority, slot) =
                (certificates::published_authority(layout)?, Slot::take(layout, "controllers", &machine.name)?);
            let controllers = control_plane::components::Controllers::new(&args.controllers, &layout.pki());
            control_plane::components::start_controllers(
                &clients,
                &authority,
                &machine.network,
                None,
                controllers,
                slot,
                &mut parts,
            );
        }
        start(part, layout, &machine, &clients, core.clone(), &shutdown, &mut parts)?;
        progress.reached(&format!("{} started", part.name()));
        let changed = async {
            match (&mut learning).await {
                Ok(learned) if learned == machine.network => std::future::pending().await,
                learned => learned,
            }
        };
        // The settings to restart the component with, after a new certificate or a late response.
        let restart = tokio::select! {
            stopped = up::end_signal(&parts, &shutdown) => stopped.map(|()| None),
            () = due => Ok(Some(machine.network.clone())),
            learned = changed => learned.map(Some),
        };
        parts.end(up::PATIENCE).await;
        let Some(network) = restart? else { return Ok(()) };
        machine.set_network(network)?;
        parts = Parts::new();
        parts.report_to(machine.failures.clone());
    }
}

fn start(
    part: Part,
    layout: &Layout,
    machine: &Machine,
    clients: &Clients,
    core: Option<Arc<dyn Runtime>>,
    shutdown: &Shutdown,
    parts: &mut Parts,
) -> Result<()> {
    match part {
        // `serve` starts these, with their own flags.
        Part::Apiserver | Part::ControllerManager => {}
        Part::Scheduler => {
            control_plane::components::start_scheduler(clients, Slot::take(layout, "scheduler", &machine.name)?, parts);
        }
        Part::Kubelet => {
            let core = core.context("the kubelet needs a container runtime")?;
            components::start_kubelet(layout, machine, clients, core, None, shutdown, parts)?;
        }
        Part::Proxy => components::start_proxy(layout, machine, clients, parts)?,
        Part::Dns => components::start_dns(layout, machine, clients, Dns::ServedAndAnnounced, None, parts),
    }
    Ok(())
}

/// Clients by the kubeconfig given, or by a certificate from the data directory's own CA; and what returns when they
/// are to be made anew. Controllers act as service accounts of their own, by tokens; all other parts of a component are
/// one user.
async fn clients(
    args: &PartArgs,
    part: Part,
    layout: &Layout,
    machine: &Machine,
) -> Result<(Clients, impl Future<Output = ()>)> {
    let now = Timestamp::now();
    let (path, due) = match &args.kubeconfig {
        // Whoever made it renews it.
        Some(path) => (path.clone(), None),
        None => own_kubeconfig(part, layout, machine, now).map(|(path, due)| (path, Some(due)))?,
    };
    let clients: Clients = if part == Part::ControllerManager {
        let accounts = client::Accounts::open(&path).await?;
        Arc::new(move |user| accounts.client(user))
    } else {
        let client = client::from_kubeconfig(&path).await?;
        Arc::new(move |_| client.clone())
    };
    let due = async move {
        match due {
            Some(due) => until(due).await,
            None => std::future::pending().await,
        }
    };
    Ok((clients, due))
}

/// Where the component's kubeconfig is, and when it is to be made anew.
fn own_kubeconfig(part: Part, layout: &Layout, machine: &Machine, now: Timestamp) -> Result<(PathBuf, Timestamp)> {
    let pki = Pki::ensure(&layout.pki(), &[], now).context("load the cluster's certificates")?;
    for why in &pki.put_off {
        tracing::warn!(%why, "failed to renew a certificate; the current one is still valid");
    }
    let server = machine.api_url();
    let text = pki.kubeconfig(&server, &part.profile(machine), now).context("create the component's kubeconfig")?;
    let path = layout.pki().join(format!("{}.kubeconfig", part.name()));
    // On a full disk that of an earlier start goes on, which was made when a third of its life was left at least.
    let life = if write_or_keep(&path, text.as_bytes())? { LIFETIME * 2 / 3 } else { SignedDuration::from_hours(24) };
    Ok((path, now + life))
}
