//! Whether a CNI plugin replaces the built-in Pod network here: by the cluster's setting, or the machine's own flags.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use config::args::node::NodeArgs;
use datadir::layout::{Layout, write_private};
use kube_proxy::node::Mode;

/// The settings that leave the Pod network to a plugin.
#[derive(Clone, Copy, Debug, Default)]
pub struct PluginSettings {
    /// Whether the cluster has `--pod-network cni`. Until that is known, and for a component that runs alone, it is
    /// the machine's own flag.
    pub is_cluster_wide: bool,
    without_pod_network: bool,
    wait_for_cni: bool,
}

impl PluginSettings {
    #[must_use]
    pub fn new(args: &NodeArgs) -> Self {
        Self {
            is_cluster_wide: args.pod_network == Some(Mode::Cni),
            without_pod_network: args.without_pod_network,
            wait_for_cni: args.core.wait_for_cni,
        }
    }

    /// Whether the node is NotReady until a plugin is configured.
    #[must_use]
    pub fn is_awaited(self) -> bool {
        self.is_cluster_wide || self.wait_for_cni
    }

    /// Whether the routes between nodes are the plugin's.
    #[must_use]
    pub fn routes_pods(self) -> bool {
        self.is_cluster_wide || self.without_pod_network
    }

    /// Whether nothing of the built-in network is used.
    #[must_use]
    pub fn replaces_network(self) -> bool {
        self.is_awaited() && self.routes_pods()
    }
}

/// It exists while the cluster has `--pod-network cni`, so that a node can start without its servers.
fn marker(layout: &Layout) -> PathBuf {
    layout.dir().join("run/network-plugin")
}

/// Whether the cluster had `--pod-network cni` when this machine last learned its settings.
///
/// # Errors
/// The data directory cannot be read.
pub fn is_saved(layout: &Layout) -> Result<bool> {
    Ok(util::fs::exists(marker(layout))?)
}

/// Records what [`is_saved`] returns.
///
/// # Errors
/// The data directory cannot be written.
pub fn save(layout: &Layout, is_cluster_wide: bool) -> Result<()> {
    let path = marker(layout);
    match (is_cluster_wide, is_saved(layout)?) {
        (true, false) => write_private(&path, b""),
        (false, true) => std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display())),
        _ => Ok(()),
    }
}

/// A line for each of the machine's own settings that has no effect, given whether the cluster has a plugin.
/// `config::shared::conflicts` covers a server's `--pod-network`.
#[must_use]
pub fn without_effect(args: &NodeArgs, is_cluster_wide: bool, is_agent: bool) -> Vec<String> {
    let has_mode = is_agent && args.pod_network.is_some();
    let asks_for_plugin = args.pod_network == Some(Mode::Cni);
    if !is_cluster_wide {
        let line = "--pod-network cni has no effect on an agent; hint: set it on a server, or remove it here";
        return (has_mode && asks_for_plugin).then(|| line.to_owned()).into_iter().collect();
    }
    let flags = [
        ("--pod-network", has_mode && !asks_for_plugin),
        ("--pod-mtu", args.core.pod_mtu.is_some()),
        ("--tunnel-external-ip", args.tunnel_external_ip),
    ];
    let describe = |(flag, _): (&str, bool)| {
        format!(
            "{flag} has no effect here, because the cluster has --pod-network cni; hint: configure the plugin instead"
        )
    };
    flags.into_iter().filter(|(_, is_set)| *is_set).map(describe).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        node: NodeArgs,
    }

    fn args(line: &str) -> NodeArgs {
        Command::try_parse_from(std::iter::once("cox").chain(line.split_whitespace())).unwrap().node
    }

    #[test]
    fn the_one_setting_and_the_two_flags_replace_the_network() {
        for (line, expected) in [
            ("--pod-network=cni", true),
            ("--without-pod-network --wait-for-cni", true),
            ("--without-pod-network", false),
            ("--wait-for-cni --pod-network=vxlan", false),
        ] {
            assert_eq!(PluginSettings::new(&args(line)).replaces_network(), expected, "{line}");
        }
    }

    #[test]
    fn an_agents_settings_that_differ_from_the_cluster_are_reported() {
        for (line, has_plugin, count) in [
            ("--pod-network=cni", true, 0),
            ("--pod-network=cni", false, 1),
            ("--pod-network=wireguard --pod-mtu=1400", true, 2),
            ("--pod-network=wireguard --pod-mtu=1400", false, 0),
        ] {
            assert_eq!(without_effect(&args(line), has_plugin, true).len(), count, "{line} {has_plugin}");
        }
    }
}
