//! Predicts which Pods a drain ends without a replacement, and which replacements then find no node. It stores nothing.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use api::NamespacedName;
use json::Value;
use views::Object;
use views::core::v1::Pod;
use volume_api::placement::{SUFFIX, replacement};

use super::claims::{ClaimPlan, Relocation};
use super::downtime::{Cause, Loss};
use super::plan::{Owners, is_active, is_serving};
use super::{DEPLOYMENTS, STATEFUL_SETS, is_allowed, list_all, read_owners, templates};
use crate::error::{Result, has_reason};
use crate::session::Session;
use crate::verbs::drain::simulation::{Prediction, Simulation, Simulator};

const TIMEOUT: Duration = Duration::from_secs(30);

/// What a drain involves.
#[derive(Clone, Copy)]
pub(super) struct Drain<'a> {
    pub session: &'a Session,
    pub simulator: Option<Simulator>,
    /// The nodes that are cordoned, or would be.
    pub nodes: &'a [&'a str],
    /// The Pods that must leave them, without those whose claims move.
    pub pods: &'a [Pod<'a>],
    pub claims: &'a ClaimPlan,
    /// Whether a Pod's replacement starts first, if its workload allows that.
    pub surges: bool,
    /// Reports a warning to the user.
    pub warn: &'a dyn Fn(&str),
}

/// The losses of a drain. `owners` has those of the serving Pods, and gains those of the losses.
///
/// If something cannot be found out, it warns once, and assumes that the Pods concerned fit on another node, unless a
/// `local-path` claim keeps them.
pub(super) async fn predict(drain: &Drain<'_>, owners: &mut Owners) -> Vec<Loss> {
    let mut forecast = Forecast { drain, owners, moving: Vec::new(), losses: Vec::new(), first_error: None };
    for &pod in drain.pods.iter().filter(|pod| is_active(**pod)) {
        match forecast.owners.obstacle(pod) {
            _ if forecast.owners.is_scaled_to_zero(pod) => {}
            _ if !is_serving(pod) => forecast.losses.push(Loss::new(pod, Cause::NotReady)),
            _ if !drain.surges => forecast.losses.push(Loss::new(pod, Cause::Evicted)),
            Some(obstacle) => forecast.losses.push(Loss::new(pod, Cause::Obstacle(obstacle))),
            None if forecast.owners.names_node(pod) => forecast.losses.push(Loss::new(pod, Cause::NodeName)),
            None => forecast.moving.push(pod),
        }
    }
    let result = tokio::time::timeout(TIMEOUT, forecast.run()).await;
    forecast.note(result.unwrap_or_else(|_| Err(anyhow!("timed out after {} s", TIMEOUT.as_secs()))));
    if let Some(error) = forecast.first_error {
        (drain.warn)(&format!("it is unknown whether all apps can run on the other nodes: {error:#}"));
        for loss in forecast.losses.iter_mut().filter(|loss| loss.unschedulable.is_none()) {
            let is_scheduled = loss.pod().metadata().controller().is_some() && !forecast.owners.names_node(loss.pod());
            let group = drain.claims.keeping(loss.pod()).filter(|_| is_scheduled);
            loss.unschedulable = group.map(|group| format!("it needs {group} on this node"));
        }
    }
    forecast.losses.extend(Relocation::losses(&drain.claims.relocations));
    forecast.losses
}

struct Forecast<'a> {
    drain: &'a Drain<'a>,
    owners: &'a mut Owners,
    /// The Pods that can move if a node fits them.
    moving: Vec<Pod<'a>>,
    losses: Vec<Loss>,
    first_error: Option<anyhow::Error>,
}

impl Forecast<'_> {
    /// Keeps an error that leaves a gap in the forecast.
    fn note<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| _ = self.first_error.get_or_insert(error)).ok()
    }

    async fn run(&mut self) -> Result<()> {
        let Drain { session, simulator, nodes, pods, claims: ClaimPlan { relocations, .. }, .. } = self.drain;
        let checked = self.check_quotas().await;
        self.note(checked);
        let sleepers = self.note(templates::of_sleepers(session).await).unwrap_or_default();
        if self.moving.is_empty() && self.losses.is_empty() && sleepers.is_empty() && relocations.is_empty() {
            return Ok(());
        }
        let start = simulator.context("the client has no scheduler; run the command with the full cox binary")?;
        let simulation = &mut *start(session.client.clone()).await?;
        read_owners(session, self.owners, pods, DEPLOYMENTS).await?;
        read_owners(session, self.owners, pods, STATEFUL_SETS).await?;

        // The drain is not to blame for a workload that could not wake without it either.
        nodes.iter().for_each(|node| simulation.set_cordoned(node, false));
        let mut can_wake = Vec::new();
        for pod in sleepers.iter().map(Pod::of) {
            if self.try_waking(simulation, pod).await.is_none() {
                can_wake.push(pod);
            }
        }
        nodes.iter().for_each(|node| simulation.set_cordoned(node, true));
        for relocation in relocations {
            read_owners(session, self.owners, &Vec::from_iter(relocation.group.pods()), DEPLOYMENTS).await?;
            relocation.group.pods().for_each(|pod| simulation.remove(&key(pod)));
            for pod in relocation.returning() {
                self.replace(simulation, pod).await?;
            }
        }
        self.simulate_moves(simulation).await?;
        self.simulate_evictions(simulation).await?;
        for pod in can_wake {
            if let Some(reason) = self.try_waking(simulation, pod).await {
                self.losses.push(Loss { unschedulable: Some(reason), ..Loss::new(pod, Cause::Asleep) });
            }
        }
        Ok(())
    }

    /// Asks admission for one more Pod of each ReplicaSet in a namespace with a quota.
    async fn check_quotas(&mut self) -> Result<()> {
        let session = self.drain.session;
        if self.moving.is_empty() {
            return Ok(());
        }
        let quotas = list_all(session, "/api/v1", "resourcequotas").await?;
        let limited: BTreeSet<&str> = quotas.iter().map(|quota| Object::of(quota).metadata().namespace()).collect();
        for namespace in super::namespaces(&self.moving).into_iter().filter(|it| limited.contains(it)) {
            // Otherwise the refusal would be that of the user, and not of the ReplicaSet.
            if !is_allowed(session, namespace, "create").await? {
                self.note::<()>(Err(anyhow!(
                    "checking the quota of namespace {namespace} needs the right to create Pods"
                )));
                continue;
            }
            let pods = self.moving.iter().filter(|pod| pod.metadata().namespace() == namespace);
            let sets: HashMap<&str, Value> = pods
                .filter_map(|pod| Some((controller_uid(*pod), templates::pod_of(self.owners.set(*pod)?))))
                .collect();
            for (set, extra) in sets {
                let Err(error) = templates::admit(session, &extra).await else { continue };
                if has_reason(&error, "Forbidden") {
                    let refused = self.moving.extract_if(.., |pod| controller_uid(*pod) == set);
                    self.losses.extend(refused.map(|pod| Loss::new(pod, Cause::Refused(error.to_string()))));
                }
            }
        }
        Ok(())
    }

    async fn simulate_moves(&mut self, simulation: &mut dyn Simulation) -> Result<()> {
        let moving = self.moving.clone();
        for pod in scheduling_order(&moving).into_iter().map(|index| moving[index]) {
            match self.replace(simulation, pod).await? {
                None => simulation.remove(&key(pod)),
                Some(reason) => self.losses.push(Loss::new(pod, Cause::NoRoom(reason))),
            }
        }
        Ok(())
    }

    async fn simulate_evictions(&mut self, simulation: &mut dyn Simulation) -> Result<()> {
        self.losses.iter().for_each(|loss| simulation.remove(&key(loss.pod())));
        let mut order = scheduling_order(&self.losses.iter().map(Loss::pod).collect::<Vec<_>>());
        let mut next = 0;
        // Victims join the losses. That ends, because each has a lower priority than its preemptor.
        while let Some(&index) = order.get(next) {
            let pod = self.losses[index].pod.clone();
            let pod = Pod::of(&pod);
            if pod.metadata().controller().is_some() && !self.owners.names_node(pod) {
                self.losses[index].unschedulable = self.replace(simulation, pod).await?;
            }
            order.extend(order.len()..self.losses.len());
            next += 1;
        }
        Ok(())
    }

    /// Places the Pod's replacement, or returns why no node fits it.
    async fn replace(&mut self, simulation: &mut dyn Simulation, pod: Pod<'_>) -> Result<Option<String>> {
        let pod = Relocation::after(&self.drain.claims.relocations, replacement(pod));
        let victims = match self.note(simulation.place(&pod).await) {
            Some(Prediction::Unschedulable(reason)) => return Ok(Some(reason)),
            Some(Prediction::Fits { victims, .. }) => victims,
            None => Vec::new(),
        };
        for victim in victims {
            simulation.remove(&victim);
            let (namespace, name) = (&victim.namespace, victim.name.trim_end_matches(SUFFIX));
            let victim = self.drain.session.get(&format!("/api/v1/namespaces/{namespace}/pods/{name}")).await;
            let victim = victim.with_context(|| format!("cannot read Pod {namespace}/{name}"))?;
            read_owners(self.drain.session, self.owners, &[Pod::of(&victim)], DEPLOYMENTS).await?;
            self.losses.push(Loss::new(Pod::of(&victim), Cause::Preempted));
        }
        Ok(None)
    }

    /// Why no node fits the Pod of a sleeping workload. It takes no room, because the workload may never wake.
    async fn try_waking(&mut self, simulation: &mut dyn Simulation, pod: Pod<'_>) -> Option<String> {
        let pod = Relocation::after(&self.drain.claims.relocations, replacement(pod));
        let prediction = self.note(simulation.place(&pod).await);
        simulation.remove(&key(Pod::of(&pod)));
        match prediction? {
            Prediction::Fits { .. } => None,
            Prediction::Unschedulable(reason) => Some(reason),
        }
    }
}

pub(super) fn key(pod: Pod<'_>) -> NamespacedName {
    NamespacedName::new(pod.metadata().namespace(), pod.metadata().name())
}

fn controller_uid(pod: Pod<'_>) -> &str {
    pod.metadata().controller().map_or("", |owner| owner.uid())
}

/// The Pods' indexes by falling priority. Within a priority, each controller gets a turn before any gets a second.
fn scheduling_order(pods: &[Pod<'_>]) -> Vec<usize> {
    let (mut turns, mut order) = (HashMap::<&str, usize>::new(), BTreeSet::new());
    for (index, pod) in pods.iter().enumerate() {
        let turn = turns.entry(controller_uid(*pod)).or_default();
        *turn += 1;
        order.insert((Reverse(pod.spec().priority().unwrap_or(0)), *turn, index));
    }
    order.into_iter().map(|(_, _, index)| index).collect()
}
