//! Starts NetworkPolicy enforcement beside the kubelet, which waits for it before it starts a Pod.

use std::sync::{Arc, LazyLock};

use client::parts::{Clients, Parts};
use config::disable::Addon;
use datadir::layout::Layout;
use futures::future::BoxFuture;
use kube_proxy::policy::{self, Gate, NewPod, Origin, PodNetwork};
use kubelet::{NetworkGate, NewSandbox};
use kubelet_runtime::cni::{self, MainPlugin};
use parking_lot::Mutex;
use startup::machine::Machine;

use crate::problems;

/// The CNI plugins whose agents enforce policies.
const ENFORCING_PLUGINS: [&str; 6] = ["antrea", "calico", "cilium-cni", "kube-ovn", "ovn-k8s-cni-overlay", "weave-net"];

/// What the enforcer tells the service proxy about the clients that it relays.
pub static IPV6_CLIENTS: LazyLock<policy::Ipv6Clients> = LazyLock::new(policy::Ipv6Clients::default);

/// Starts the enforcer and returns the kubelet's gate. If it is disabled, this removes its rules instead.
pub fn start(layout: &Layout, machine: &Machine, clients: &Clients, parts: &mut Parts) -> Option<Arc<dyn NetworkGate>> {
    let cluster_id = layout.cluster_id();
    if machine.disabled.contains(&Addon::NetworkPolicy) {
        parts.keep("network policy", move |stop| {
            let cluster_id = cluster_id.clone();
            async move {
                policy::remove_table(&cluster_id).await?;
                stop.cancelled().await;
                Ok(())
            }
        });
        return None;
    }
    let config = policy::Config {
        cluster_id,
        node_name: machine.name.clone(),
        cluster_cidrs: machine.network.cluster_cidr.to_vec(),
        relays_ipv6: machine.relays_ipv6(),
        ipv6_clients: IPV6_CLIENTS.clone(),
        dns_port: kube_proxy::dns::Config::new("").port,
        pod_network: pod_network(layout, machine),
        problems: problems::problems(layout, machine, clients),
    };
    let gate = Gate::new(config, clients(&format!("system:node:{}", machine.name)));
    let for_kubelet = KubeletGate(gate.clone());
    parts.keep("network policy", move |stop| policy::run(gate.clone(), stop));
    Some(Arc::new(for_kubelet))
}

/// Returns a function that looks up what connects new Pods now.
fn pod_network(layout: &Layout, machine: &Machine) -> Arc<dyn Fn() -> PodNetwork + Send + Sync> {
    let (root, plugin) = (layout.runtime(), machine.plugin);
    let Some(directory) = machine.cni_conf_dir.clone().filter(|_| !machine.has_external_runtime) else {
        return Arc::new(|| PodNetwork::External);
    };
    if !plugin.routes_pods() {
        return Arc::new(move || match cni::has_configuration(&directory, &root) {
            Ok(true) => PodNetwork::Cni,
            Ok(false) => PodNetwork::BuiltIn,
            Err(error) => PodNetwork::Unknown(error.to_string()),
        });
    }
    // Installers overwrite their file in place, which must not lift the rules for a moment.
    let last = Mutex::new(None);
    Arc::new(move || {
        let mut last = last.lock();
        match cni::main_plugin(&directory) {
            Ok(Some(main)) => *last = Some(of_plugin(main, plugin.is_cluster_wide)),
            // The rules of an earlier process must stay.
            Err(error) if last.is_none() => return PodNetwork::Unknown(error.to_string()),
            Ok(None) | Err(_) => {}
        }
        last.clone().unwrap_or(if plugin.is_awaited() { PodNetwork::Delegated } else { PodNetwork::External })
    })
}

/// A cluster with the two older flags has run with unenforced policies, so only `--pod-network cni` enforces them.
fn of_plugin(main: MainPlugin, is_cluster_wide: bool) -> PodNetwork {
    match main.bridge {
        Some(bridge) if is_cluster_wide => PodNetwork::Bridge(bridge),
        _ if ENFORCING_PLUGINS.contains(&main.kind.as_str()) => PodNetwork::Delegated,
        _ => PodNetwork::External,
    }
}

#[derive(Debug)]
struct KubeletGate(Gate);

impl NetworkGate for KubeletGate {
    fn admit(&self, sandbox: NewSandbox) -> BoxFuture<'static, Result<(), String>> {
        let origin = match sandbox {
            NewSandbox { is_static: true, .. } => Origin::Static,
            NewSandbox { is_recreated: true, .. } => Origin::Recreated,
            NewSandbox { .. } => Origin::New,
        };
        self.0.admit(NewPod { pod: sandbox.pod, ips: sandbox.ips, origin })
    }

    fn is_enforcing(&self) -> bool {
        self.0.is_enforcing()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_are_enforced_on_a_bridge_and_left_to_a_plugin_that_has_them() {
        for (kind, bridge, is_cluster_wide, expected) in [
            ("flannel", Some("cni0"), true, PodNetwork::Bridge("cni0".to_owned())),
            ("flannel", Some("cni0"), false, PodNetwork::External),
            ("cilium-cni", None, true, PodNetwork::Delegated),
            ("macvlan", None, true, PodNetwork::External),
        ] {
            let main = MainPlugin { kind: kind.to_owned(), bridge: bridge.map(str::to_owned) };
            assert_eq!(of_plugin(main, is_cluster_wide), expected, "{kind}");
        }
    }
}
