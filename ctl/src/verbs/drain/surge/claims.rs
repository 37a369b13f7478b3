//! `drain --with-volumes`: plans where the local-path claims of the drained nodes go, and moves them in turn.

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

use self::groups::{Claim, Group};
pub(super) use self::targets::Relocation;
use super::forecast::Drain;
use super::plan::is_serving;
use super::{list_all, templates};
use crate::Target;
use crate::error::Result;
use crate::flags::Args;
use crate::output::{DryRun, line};
use crate::session::Session;
use crate::verbs::drain::mover::Mover;
use crate::verbs::drain::{evict, suffix};
use crate::verbs::pods::pod_resource;
use crate::verbs::watching::retrying;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Moves claims until a deadline or an interruption.
pub(super) struct Claims<'a> {
    pub session: &'a Session,
    pub args: &'a Args,
    pub mover: &'a dyn Mover,
    pub deadline: Option<Instant>,
    pub interrupt: CancellationToken,
}

impl Claims<'_> {
    /// The moves of the claims on `homes`, in order. It changes nothing, and fails if a claim cannot leave its node.
    pub(super) async fn plan(&self, drain: &Drain<'_>, homes: &[&str]) -> Result<Vec<Relocation>> {
        let plan = async {
            let nodes = list_all(self.session, "/api/v1", "nodes").await?;
            let groups = self.groups(drain, homes, &nodes).await?;
            targets::choose(drain, self.mover, &nodes, groups).await
        };
        self.unless_aborted(plan).await
    }

    async fn groups(&self, drain: &Drain<'_>, homes: &[&str], nodes: &[Value]) -> Result<Vec<Group>> {
        let volumes = list_all(self.session, "/api/v1", "persistentvolumes").await?;
        let classes = list_all(self.session, "/apis/storage.k8s.io/v1", "storageclasses").await?;
        let mut by_namespace: BTreeMap<&str, Vec<Claim>> = BTreeMap::new();
        for volume in volumes.iter().map(PersistentVolume::of).filter(|volume| is_local_path(*volume)) {
            let (node, claim) = (node_of(volume, nodes), volume.spec().claim_ref());
            if !homes.contains(&node) {
                continue;
            } else if volume.status().phase() == Some(VolumePhase::Bound) {
                by_namespace.entry(claim.namespace()).or_default().push(Claim::of(volume, node, &classes, nodes));
            } else if volume.spec().persistent_volume_reclaim_policy() == "Retain" {
                eprintln!("Warning: volume {} has no claim, and stays on {node}", volume.metadata().name());
            }
        }
        let mut all = Vec::new();
        for (namespace, mut claims) in by_namespace {
            let list = async |group: &str, resource: &str| {
                list_all(self.session, &format!("{group}/namespaces/{namespace}"), resource).await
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
            let pods = list("/api/v1", "pods").await?;
            all.extend(groups::of(namespace, claims, &pods, &workloads.absent_pods(&lasting, &pods)));
        }
        for group in &mut all {
            require_leaving(group, drain)?;
            for pod in &mut group.absent_pods {
                // Admission adds default requests, the priority and more. Without it, the template is the best guess.
                if let Ok(admitted) = templates::admit(self.session, pod).await {
                    pod["spec"] = admitted["spec"].clone();
                }
            }
        }
        // Those whose Pods are down go first, because a budget may be waiting for them.
        all.sort_by_key(|group| group.pods().any(is_serving));
        Ok(all)
    }

    /// Carries out a plan, and stops at the first failure. The claims that have moved by then stay moved.
    pub(super) async fn run(&self, plan: &[Relocation], dry: DryRun) -> Result<()> {
        for (index, Relocation { group, node, bytes }) in plan.iter().enumerate() {
            let prepare = async {
                if dry == DryRun::No {
                    self.await_members(&plan[..index], group).await?;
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
            if let Err(error) = self.mover.move_claim(&name, node, Box::pin(self.aborted())).await {
                // It also fails if it is aborted while it waits for the new Pod.
                if has_moved().await.unwrap_or(false) {
                    return Err(error.context(format!("after claim {name} has moved to {node}")));
                }
                return Err(error.context(format!("cannot move claim {name} to {node}")));
            }
        }
        Ok(())
    }

    /// A move refuses to stop a Pod that nothing recreates. `--force` has allowed its eviction.
    async fn evict_unmanaged(&self, group: &Group, dry: DryRun) -> Result<()> {
        let is_unmanaged = |pod: &Pod<'_>| pod.metadata().controller().is_none() && !pod.spec().node_name().is_empty();
        for pod in group.pods().filter(is_unmanaged) {
            evict(self.session, self.args, &Target::of(&pod_resource(), pod.json().clone()), dry, None).await?;
        }
        Ok(())
    }

    /// Before a StatefulSet's member stops, waits until the member that moved last is ready again.
    async fn await_members(&self, earlier: &[Relocation], group: &Group) -> Result<()> {
        for next in group.serving_members() {
            let mut moved = earlier.iter().rev().flat_map(|it| it.group.serving_members());
            let Some(last) = moved.find(|pod| groups::are_siblings(*pod, next)) else { continue };
            let place = format!("{}/{}", group.namespace, last.metadata().name());
            let mut has_waited = false;
            // If the next member has gone meanwhile, as when the set has been scaled down, the last may never return.
            while !self.find(last).await?.is_some_and(|pod| is_serving(Pod::of(&pod)))
                && self.find(next).await?.is_some()
            {
                if !std::mem::replace(&mut has_waited, true) {
                    eprintln!("waiting for pod {place} to be ready");
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// The Pod that now has this one's name.
    async fn find(&self, pod: Pod<'_>) -> Result<Option<Value>> {
        let target = Target::of(&pod_resource(), json!({"metadata": pod.metadata().json()}));
        let found = retrying(async || target.get_if_exists(self.session).await).await;
        found.with_context(|| format!("read Pod {}", target.name))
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
            () = deadline => anyhow!("timed out; raise --timeout to wait longer"),
        }
    }
}

/// Fails if a Pod of the group is one that the drain leaves on the node, such as a DaemonSet's.
fn require_leaving(group: &Group, drain: &Drain<'_>) -> Result<()> {
    let leaves = |pod: Pod<'_>| drain.pods.iter().any(|it| it.metadata().uid() == pod.metadata().uid());
    let is_daemon = |pod: Pod<'_>| crate::drain::daemon_set_path(pod).is_some();
    if let Some(pod) = group.pods().find(|pod| is_daemon(*pod) && !leaves(*pod)) {
        bail!(
            "cannot move {group}: Pod {} of a DaemonSet uses it, and stays on its node\n\
             hint: move the other claims with `cox volume move`, and drain without --with-volumes",
            pod.metadata().name()
        );
    }
    Ok(())
}
