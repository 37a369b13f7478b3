//! What a node does for CNI plugins outside its runtime: it offers them the built-in network, or prepares the machine
//! for the one that replaces it, and reports while that is missing.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::parts::{Clients, Parts};
use config::args::node::{CNI_CONF_DIR, NodeArgs};
use config::schema::SKIP_CNI_FILES_VARIABLE;
use datadir::layout::Layout;
use host::progress::Progress;
use join::registration::{self, Started};
use kube::Client;
use kube_proxy::Problems;
use kubelet_runtime::NetworkRole;
use kubelet_runtime::cni::{self, published};
use startup::machine::Machine;
use tokio_util::sync::CancellationToken;

use crate::problems::{problems, problems_dir};

/// The name of this problem among those that `cox status` prints.
const SOURCE: &str = "cni";
/// The same for what a plugin's bridge lacks.
const BRIDGE_SOURCE: &str = "cni-bridge";
/// The same for configurations that need the built-in network after it was replaced.
const DEPENDENTS_SOURCE: &str = "cni-dependents";
/// How often a node that has no plugin yet looks for its configuration.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BRIDGE_SYSCTLS: &str = "/proc/sys/net/bridge";

/// The part that the built-in network plays in this machine's built-in runtime.
pub(crate) fn role(machine: &Machine) -> NetworkRole {
    if machine.has_dns_pod() {
        return NetworkRole::Replaced;
    }
    if machine.plugin.is_awaited() || machine.plugin.routes_pods() {
        return NetworkRole::Fallback;
    }
    // A directory that the user has named is no other software's.
    let is_default = machine.cni_conf_dir.as_deref() == Some(Path::new(CNI_CONF_DIR));
    NetworkRole::Primary { ignores_leftovers: is_default && machine.is_whole_node }
}

/// Prints a warning for each setting that the cluster's Pod network overrides, and returns the lines for `cox status`.
#[must_use]
pub fn warn(layout: &Layout, machine: &Machine, args: &NodeArgs, progress: &Progress) -> Vec<String> {
    // This only affects the warnings.
    let is_agent = layout.is_agent().unwrap_or(false);
    let lines = startup::network_plugin::without_effect(args, machine.plugin.is_cluster_wide, is_agent);
    for line in &lines {
        progress.reached(&format!("warning: {line}"));
    }
    if machine.plugin.is_cluster_wide && machine.has_external_runtime {
        progress.reached(
            "warning: with an external runtime, cluster DNS listens on the first address of the node's Pod CIDR; \
             unless the plugin gives the node that address, as Flannel does, pass --disable dns and install CoreDNS",
        );
    }
    lines
}

/// Warns if the node leaves its routes to a plugin, but does not wait for that.
pub(crate) fn warn_if_not_awaited(layout: &Layout, machine: &Machine) {
    let Some(directory) = &machine.cni_conf_dir else { return };
    if !machine.routes_pods
        && !machine.plugin.is_awaited()
        && matches!(cni::has_configuration(directory, &layout.runtime()), Ok(false))
    {
        startup::start::warn(
            "there is no CNI configuration yet, so Pods start on the built-in network and stay there; \
             pass --pod-network cni to have them wait for the plugin",
        );
    }
}

/// Offers the built-in network to other plugins while the node runs, or prepares for the plugin that replaces it.
pub fn start(layout: &Layout, machine: &Machine, args: &NodeArgs, clients: &Clients, parts: &mut Parts) {
    let (root, Some(conf_dir)) = (layout.runtime(), machine.cni_conf_dir.clone()) else { return };
    let problems = problems(layout, machine, clients);
    problems.set(BRIDGE_SOURCE, []);
    problems.set(DEPENDENTS_SOURCE, []);
    let is_skipped = std::env::var_os(SKIP_CNI_FILES_VARIABLE).is_some_and(|value| !value.is_empty());
    let is_offered =
        matches!(role(machine), NetworkRole::Primary { .. }) && !machine.has_external_runtime && !is_skipped;
    if let Some(bin_dir) = args.core.cni_bin_dir.first().filter(|_| is_offered) {
        if let Err(error) = published::write(&conf_dir, bin_dir, &root) {
            tracing::warn!(%error, "Multus and Istio's CNI plugin will not find the Pod network");
        }
        parts.keep("CNI configuration", move |stop| remove_at_stop(conf_dir.clone(), root.clone(), stop));
        return;
    }
    if let Err(error) = published::withdraw(&root) {
        tracing::error!(%error, "failed to remove the CNI files of the built-in Pod network");
    }
    if machine.has_dns_pod() {
        let (directory, reports) = (conf_dir.clone(), problems.clone());
        parts.keep("CNI dependents", move |stop| report_dependents(directory.clone(), reports.clone(), stop));
        parts.keep("CNI bridge", move |stop| prepare_bridge(conf_dir.clone(), problems.clone(), stop));
    }
}

async fn remove_at_stop(conf_dir: PathBuf, root: PathBuf, stop: CancellationToken) -> Result<()> {
    stop.cancelled().await;
    Ok(published::withdraw_if_unused(&conf_dir, &root)?)
}

/// Reports the files that the runtime skips since the switch, until they are gone. Multus does not rewrite its own.
async fn report_dependents(conf_dir: PathBuf, problems: Problems, stop: CancellationToken) -> Result<()> {
    loop {
        let files = cni::dependents(&conf_dir);
        let lines = files.iter().map(|file| {
            format!(
                "Pods start without the plugins of {}, which needs the built-in Pod network; hint: restart the \
                 DaemonSet that wrote it, such as Multus, and recreate the Pods that use it, or delete the file",
                file.display()
            )
        });
        problems.set(DEPENDENTS_SOURCE, lines);
        if files.is_empty() || stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_none() {
            break;
        }
    }
    stop.cancelled().await;
    Ok(())
}

/// Waits for the plugin. If it uses a bridge, packets between the Pods there must pass the node's rules.
async fn prepare_bridge(conf_dir: PathBuf, problems: Problems, stop: CancellationToken) -> Result<()> {
    let plugin = loop {
        if let Some(plugin) = cni::main_plugin(&conf_dir)? {
            break plugin;
        }
        if stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_none() {
            return Ok(());
        }
    };
    if plugin.bridge.is_some()
        && let Err(error) = task::spawn_blocking(filter_bridges).await?
    {
        let line = format!(
            "Services, DNS and NetworkPolicies do not work between this node's Pods: {error:#}; hint: run `modprobe \
             br_netfilter` and restart cox"
        );
        problems.set(BRIDGE_SOURCE, [line]);
    }
    stop.cancelled().await;
    Ok(())
}

/// Blocks.
fn filter_bridges() -> Result<()> {
    let sysctls = Path::new(BRIDGE_SYSCTLS);
    if !util::fs::exists(sysctls)? {
        // The kernel never loads this module by itself.
        let output = Command::new("modprobe").arg("br_netfilter").output().context("run modprobe br_netfilter")?;
        ensure!(output.status.success(), "load br_netfilter: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    for path in ["bridge-nf-call-iptables", "bridge-nf-call-ip6tables"].map(|name| sysctls.join(name)) {
        if !std::fs::read_to_string(&path).is_ok_and(|value| value.trim() == "1") {
            std::fs::write(&path, "1").with_context(|| format!("write {}", path.display()))?;
        }
    }
    Ok(())
}

/// Prints the state in which the node has started. If it waits for a plugin, `cox status` shows that until it is Ready.
///
/// The start is complete all the same, because the plugin is installed through the API and runs on the node.
pub fn report(
    started: Started,
    layout: &Layout,
    machine: &Machine,
    client: &Client,
    problems: Problems,
    progress: &Progress,
) {
    let (name, root) = (machine.name.clone(), layout.runtime());
    let conf_dir = machine.cni_conf_dir.clone().filter(|_| !machine.has_external_runtime);
    for file in conf_dir.iter().flat_map(|directory| cni::leftovers(directory, &root)) {
        progress.reached(&format!(
            "warning: ignoring {}, which is older than this node's Pod network; delete it, or pass --pod-network cni \
             to use it",
            file.display()
        ));
    }
    // Just after a switch, the Node may still have the Ready condition of the previous process.
    let empty_dir = conf_dir.filter(|directory| {
        machine.plugin.is_awaited() && matches!(cni::has_configuration(directory, &root), Ok(false))
    });
    let cause = match (started, &empty_dir) {
        (Started::WaitingForPlugin(cause), _) => cause,
        (Started::Ready, Some(directory)) => format!("no network configuration in {}", directory.display()),
        (Started::Ready, None) => return progress.reached(&format!("node {name} Ready")),
    };
    let message = format!("node {name} waits for a network plugin, and runs only hostNetwork Pods until then: {cause}");
    progress.reached(&message);
    problems.set(SOURCE, [format!("{message}; hint: install a CNI plugin, such as Flannel, Cilium or Calico")]);
    let client = client.clone();
    client::spawn(async move {
        while empty_dir.as_ref().is_some_and(|directory| !matches!(cni::has_configuration(directory, &root), Ok(true)))
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        while registration::started(client.clone(), &name, false).await.is_err() {}
        tracing::info!("the network plugin is set up, and the node is Ready");
        problems.set(SOURCE, []);
    });
}

/// What the running node has reported, if it still waits for a plugin.
pub fn reported(layout: &Layout) -> Option<String> {
    std::fs::read_to_string(problems_dir(layout).join(SOURCE)).ok()
}
