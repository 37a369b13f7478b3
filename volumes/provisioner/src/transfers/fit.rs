//! Asks the scheduler's own code whether the Pods of some claims can run on a node.

use std::time::Duration;

use anyhow::{Context as _, Result};
use api::NamespacedName;
use json::{Value, json};
use scheduler::{Prediction, Simulation};
use views::core::v1::Pod;
use volume_api::placement::{replacement, restricted, without_claims};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster as it is now, without the Pods.
pub(crate) struct Fit {
    /// `None` if there is no Pod to place.
    simulation: Option<Simulation>,
    /// Their replacements, without the claims that would move.
    pub pods: Vec<Value>,
}

fn key(pod: Pod<'_>) -> NamespacedName {
    NamespacedName::new(pod.metadata().namespace(), pod.metadata().name())
}

impl Fit {
    /// The Pods of another scheduler are taken to fit.
    pub async fn start(
        client: &kube::Client,
        users: &[Pod<'_>],
        moves: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Self> {
        // A Pod that terminates shows what its replacement needs, until that exists.
        let has_active = users.iter().any(|pod| !pod.metadata().is_terminating());
        let is_placed = |pod: &&Pod<'_>| {
            pod.json()["spec"]["schedulerName"] == "default-scheduler"
                && !(has_active && pod.metadata().is_terminating())
        };
        let pods: Vec<Value> =
            users.iter().filter(is_placed).map(|pod| without_claims(replacement(*pod), moves)).collect();
        if pods.is_empty() {
            return Ok(Self { simulation: None, pods });
        }
        let started = tokio::time::timeout(TIMEOUT, Simulation::start(client.clone())).await;
        let mut simulation = started.context("timeout").flatten().context("ask the scheduler")?;
        users.iter().for_each(|pod| simulation.remove(&key(*pod)));
        Ok(Self { simulation: Some(simulation), pods })
    }

    /// Why the Pods do not all fit on the node, after `adapt` has changed each.
    pub async fn obstacle(&mut self, node: &str, adapt: &(dyn Fn(&mut Value) + Sync)) -> Result<Option<String>> {
        let (Some(simulation), mut obstacle) = (&mut self.simulation, None) else { return Ok(None) };
        for pod in &self.pods {
            let mut pod = restricted(pod.clone(), "In", node);
            adapt(&mut pod);
            let placed = tokio::time::timeout(TIMEOUT, simulation.place(pod.to_string())).await;
            if let Prediction::Unschedulable(why) = placed.context("timeout").flatten().context("ask the scheduler")? {
                obstacle = Some(why);
                break;
            }
        }
        self.pods.iter().for_each(|pod| simulation.remove(&key(Pod::of(pod))));
        Ok(obstacle)
    }
}

/// Removes the demands that depend on which other Pods a node has.
pub(crate) fn ignore_neighbours(pod: &mut Value) {
    let spec = &mut pod["spec"];
    spec["affinity"] = json!({"nodeAffinity": spec["affinity"]["nodeAffinity"].clone()});
    spec["containers"] = json!([{"name": "main"}]);
    for field in ["initContainers", "resources", "overhead", "topologySpreadConstraints"] {
        spec[field] = Value::Null;
    }
}
