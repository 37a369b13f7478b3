//! Plans where the local-path claims of the drained nodes go, and moves them in turn.

mod groups;
mod targets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use api::NamespacedName;
use client::local_volumes::{is_local_path, node_of};
use json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use views::VolumePhase;
use views::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use volume_api::transfer::Goal;

pub(in crate::verbs::drain) use self::groups::Standby;
use self::groups::{Claim, Group};
use self::targets::Chooser;
pub(super) use self::targets::Relocation;
pub use self::targets::Turn;
use super::forecast::Drain;
use super::plan::{Owners, is_active, is_serving};
use super::{TIMED_OUT, list_all, print_warning, templates};
use crate::Target;
use crate::error::Result;
use crate::flags::Args;
use crate::meter::Meter;
use crate::output::{DryRun, line};
use crate::session::Session;
use crate::transfers::{Event, Follower};
use crate::verbs::drain::{evict, suffix};
use crate::verbs::pods::pod_resource;
use crate::verbs::watching::retrying;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Which claims a drain moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// The plan fails if one cannot move.
    All,
    /// The groups whose claims all ask for a standby. One that cannot move stays, with a warning.
    Standbys,
    /// As `Standbys`, but only those whose Pods the drain has selected.
    StandbysOfPods,
}

impl Scope {
    fn includes(self, group: &Group, drain: &Drain<'_>) -> bool {
        let mut running = group.pods().filter(|pod| !pod.spec().node_name().is_empty()).peekable();
        match self {
            Self::All => true,
            Self::Standbys => group.has_standby(),
            Self::StandbysOfPods => {
                group.has_standby() && running.peek().is_some() && running.all(|pod| leaves(drain, pod))
            }
        }
    }
}

/// What becomes of the local-path claims on the drained nodes.
#[derive(Debug, Default)]
pub(super) struct ClaimPlan {
    /// In the order in which they move.
    pub relocations: Vec<Relocation>,
    /// The groups that only [`Scope::All`] would move.
    without_standby: Vec<Group>,
}

impl ClaimPlan {
    /// The UIDs of the Pods that the moves stop.
    pub(super) fn moved_pods(&self) -> BTreeSet<String> {
        self.relocations.iter().flat_map(|it| it.group.pods()).map(|pod| pod.metadata().uid().to_owned()).collect()
    }

    /// Those of the Pods that no move stops.
    pub(super) fn others<'p>(&self, pods: &[Pod<'p>]) -> Vec<Pod<'p>> {
        let moved = self.moved_pods();
        pods.iter().copied().filter(|pod| !moved.contains(pod.metadata().uid())).collect()
    }

    /// The claims without a standby that keep the Pod on a drained node.
    pub(super) fn keeping(&self, pod: Pod<'_>) -> Option<&Group> {
        self.without_standby.iter().find(|group| group.is_used_by(pod))
    }
}

/// Plans the moves of the claims on `homes`. It changes nothing, and can fail only with [`Scope::All`].
pub(super) async fn plan(drain: &Drain<'_>, homes: &[&str], scope: Scope) -> Result<ClaimPlan> {
    match Survey::read(drain, homes, scope).await {
        Ok(survey) => survey.plan(drain, scope).await,
        Err(error) if scope == Scope::All => Err(error),
        Err(error) => {
            if drain.pods.iter().any(|pod| client::local_volumes::claims(*pod).next().is_some()) {
                (drain.warn)(&format!("cannot find out which claims have a standby, so none moves: {error:#}"));
            }
            Ok(ClaimPlan::default())
        }
    }
}

/// The claims on the drained nodes, with what decides where they can go.
#[derive(Default)]
struct Survey {
    nodes: Vec<Value>,
    groups: Vec<Group>,
    /// The controllers of the groups' Pods.
    owners: Owners,
}

impl Survey {
    async fn read(drain: &Drain<'_>, homes: &[&str], scope: Scope) -> Result<Self> {
        let session = drain.session;
        let volumes = list_all(session, "/api/v1", "persistentvolumes").await?;
        let nodes = list_all(session, "/api/v1", "nodes").await?;
        let classes = list_all(session, "/apis/storage.k8s.io/v1", "storageclasses").await?;
        let mut by_namespace: BTreeMap<&str, Vec<Claim>> = BTreeMap::new();
        for volume in volumes.iter().map(PersistentVolume::of).filter(|volume| is_local_path(*volume)) {
            let (node, claim) = (node_of(volume, &nodes), volume.spec().claim_ref());
            if !homes.contains(&node) {
                continue;
            } else if volume.status().phase() == Some(VolumePhase::Bound) {
                by_namespace.entry(claim.namespace()).or_default().push(Claim::of(volume, node, &classes, &nodes));
            } else if scope == Scope::All && volume.spec().persistent_volume_reclaim_policy() == "Retain" {
                (drain.warn)(&format!("volume {} has no claim, and stays on {node}", volume.metadata().name()));
            }
        }
        let mut survey = Self { nodes, ..Self::default() };
        for (namespace, claims) in by_namespace {
            survey.add(session, namespace, claims).await?;
        }
        // Those whose Pods are down go first, because a budget may be waiting for them.
        survey.groups.sort_by_key(|group| group.pods().any(is_serving));
        Ok(survey)
    }

    async fn add(&mut self, session: &Session, namespace: &str, mut claims: Vec<Claim>) -> Result<()> {
        let list = async |group: &str, resource: &str| {
            list_all(session, &format!("{group}/namespaces/{namespace}"), resource).await
        };
        let stored = list("/api/v1", "persistentvolumeclaims").await?;
        let lasting = stored.iter().map(PersistentVolumeClaim::of).filter(|claim| groups::outlasts_pods(*claim));
        let lasting: BTreeSet<&str> = lasting.map(|claim| claim.metadata().name()).collect();
        claims.retain(|claim| lasting.contains(claim.name.as_str()));
        let workloads = groups::Workloads {
            deployments: list("/apis/apps/v1", "deployments").await?,
            stateful_sets: list("/apis/apps/v1", "statefulsets").await?,
            cron_jobs: list("/apis/batch/v1", "cronjobs").await?,
            jobs: list("/apis/batch/v1", "jobs").await?,
        };
        let replica_sets = list("/apis/apps/v1", "replicasets").await?;
        self.owners.add(replica_sets.iter().chain(&workloads.stateful_sets).chain(&workloads.jobs));
        let pods = list("/api/v1", "pods").await?;
        self.groups.extend(groups::of(namespace, claims, &pods, &workloads.absent_pods(&lasting, &pods)));
        Ok(())
    }

    async fn plan(self, drain: &Drain<'_>, scope: Scope) -> Result<ClaimPlan> {
        let (mut plan, mut chooser) = (ClaimPlan::default(), None);
        for mut group in self.groups {
            if !scope.includes(&group, drain) {
                plan.without_standby.extend((!group.has_standby()).then_some(group));
                continue;
            }
            let choose = async {
                require_leaving(&group, drain, &self.owners)?;
                for pod in &mut group.absent_pods {
                    // Admission adds default requests and the priority. Without it, the template is the best guess.
                    if let Ok(admitted) = templates::admit(drain.session, pod).await {
                        pod["spec"] = admitted["spec"].clone();
                    }
                }
                match &mut chooser {
                    Some(chooser) => chooser,
                    none => none.insert(Chooser::start(drain, &self.nodes).await?),
                }
                .choose(&group)
                .await
            };
            match choose.await {
                Ok((node, bytes)) => plan.relocations.push(Relocation { group, node, bytes }),
                Err(error) if scope == Scope::All => bail!("cannot move {group}: {error:#}"),
                Err(error) => {
                    let cause = format!("{error:#}");
                    (drain.warn)(&format!("cannot move {group}: {}", cause.lines().next().unwrap_or_default()));
                }
            }
        }
        Ok(plan)
    }
}

/// Moves claims until a deadline or an interruption.
pub(super) struct Claims<'a> {
    pub session: &'a Session,
    pub args: &'a Args,
    pub deadline: Option<Instant>,
    pub interrupt: CancellationToken,
}

impl Claims<'_> {
    /// Carries out a plan, and stops at the first failure. The claims that have moved by then stay moved.
    pub(super) async fn run(&self, plan: &[Relocation], dry: DryRun) -> Result<()> {
        for (index, relocation @ Relocation { group, node, bytes }) in plan.iter().enumerate() {
            let prepare = async {
                if dry == DryRun::No {
                    self.await_turns(&group.namespace, &relocation.turns(&plan[..index])).await?;
                }
                line(format!("moving {group} ({}) to {node}{}", util::size::display(*bytes), suffix(dry)))?;
                self.evict_unmanaged(group, dry).await
            };
            self.unless_aborted(prepare).await.with_context(|| format!("cannot move {group} to {node}"))?;
            if dry == DryRun::No {
                self.move_group(group, node).await?;
            }
        }
        Ok(())
    }

    async fn move_group(&self, group: &Group, node: &str) -> Result<()> {
        let nodes = list_all(self.session, "/api/v1", "nodes").await?;
        for claim in &group.claims {
            let has_moved = async || {
                let volume = self.session.get(&format!("/api/v1/persistentvolumes/{}", claim.volume)).await?;
                anyhow::Ok(node_of(PersistentVolume::of(&volume), &nodes) == node)
            };
            // It may have moved with an earlier one.
            if has_moved().await? {
                continue;
            }
            let name = NamespacedName::new(&group.namespace, &claim.name);
            if let Err(error) = self.move_claim(&name, node).await {
                // It also fails if it is aborted while it waits for the new Pod.
                if has_moved().await.unwrap_or(false) {
                    return Err(error.context(format!("after claim {name} has moved to {node}")));
                }
                return Err(error.context(format!("cannot move claim {name} to {node}")));
            }
        }
        Ok(())
    }

    /// It takes along the other claims of the claim's Pods, and waits for their disruption budgets.
    async fn move_claim(&self, claim: &NamespacedName, node: &str) -> Result<()> {
        let meter = Meter::start();
        let observer = |event: Event<'_>| match event {
            Event::Info(text) => {
                meter.clear();
                // A closed output must not leave the move without its follower.
                drop(line(text));
            }
            Event::Warning(text) => {
                meter.clear();
                print_warning(&format!("claim {claim}: {text}"));
            }
            Event::Copied { bytes, total } => meter.show(bytes, total),
        };
        let follower = Follower::new(self.session.client.clone(), &claim.namespace, &observer);
        follower.run(&claim.name, Goal::Drain, node, None, Box::pin(self.aborted())).await.map(drop)
    }

    /// `--force` has allowed these evictions.
    async fn evict_unmanaged(&self, group: &Group, dry: DryRun) -> Result<()> {
        for pod in group.unmanaged_pods() {
            evict(self.session, self.args, &Target::of(&pod_resource(), pod.json().clone()), dry, None).await?;
        }
        Ok(())
    }

    async fn await_turns(&self, namespace: &str, turns: &[Turn]) -> Result<()> {
        for Turn { last, next } in turns {
            let mut has_waited = false;
            while Turn::must_wait(
                self.find(namespace, last).await?.as_ref(),
                self.find(namespace, next).await?.as_ref(),
            ) {
                if !std::mem::replace(&mut has_waited, true) {
                    eprintln!("waiting for pod {namespace}/{last} to be ready");
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn find(&self, namespace: &str, pod: &str) -> Result<Option<Value>> {
        let target = Target::of(&pod_resource(), json!({"metadata": {"namespace": namespace, "name": pod}}));
        let found = retrying(async || target.get_if_exists(self.session).await).await;
        found.with_context(|| format!("read Pod {pod}"))
    }

    async fn unless_aborted<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            cause = self.aborted() => Err(cause),
            result = work => result,
        }
    }

    async fn aborted(&self) -> anyhow::Error {
        let deadline = async {
            match self.deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = self.interrupt.cancelled() => anyhow!("interrupted"),
            () = deadline => anyhow!(TIMED_OUT),
        }
    }
}

fn leaves(drain: &Drain<'_>, pod: Pod<'_>) -> bool {
    drain.pods.iter().any(|it| it.metadata().uid() == pod.metadata().uid())
}

/// Fails if a Pod of the group stays on the node, as a DaemonSet's does, or if its replacement would return to it.
fn require_leaving(group: &Group, drain: &Drain<'_>, owners: &Owners) -> Result<()> {
    for pod in group.pods() {
        if crate::drain::daemon_set_path(pod).is_some() && !leaves(drain, pod) {
            bail!(
                "Pod {} of a DaemonSet uses it, and stays on its node\n\
                 hint: move the other claims with `cox volume move`, and drain without --with-volumes",
                pod.metadata().name()
            );
        }
        if let Some(owner) = pod.metadata().controller().filter(|_| is_active(pod) && owners.names_node(pod)) {
            let (kind, name, node) = (owner.kind(), owner.name(), pod.spec().node_name());
            bail!("{kind} {name} puts its Pods on node {node}\nhint: remove nodeName from its Pod template");
        }
    }
    Ok(())
}
