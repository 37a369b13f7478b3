//! Which Pods and workloads use which claims. A workload without Pods, such as a sleeping one, still has its claims.

use std::collections::{BTreeMap, BTreeSet};

use views::apps::v1::StatefulSet;
use views::batch::v1::CronJob;

use crate::engine::Engine;
use crate::rules::{WORKLOADS, lost_volume, pod};
use crate::world::{Key, Object};

const CLAIM: &str = "PersistentVolumeClaim";

/// What uses a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClaimUsers {
    /// The Pods that have not ended.
    pub pods: BTreeSet<Key>,
    /// The workloads of those Pods, and those whose next Pod would use it. A Pod without a workload stands for itself.
    pub workloads: BTreeSet<Key>,
}

impl ClaimUsers {
    /// The kinds whose templates are searched.
    pub const WORKLOAD_KINDS: [&str; 4] = ["Deployment", "StatefulSet", "DaemonSet", "CronJob"];
}

impl<'w> Engine<'w> {
    /// The users of the claims in one namespace or in all. A claim that nothing uses has no entry.
    pub fn claim_users(&self, namespace: Option<&str>) -> BTreeMap<Key, ClaimUsers> {
        let mut users: BTreeMap<Key, ClaimUsers> = BTreeMap::new();
        for pod in self.world.list("Pod", namespace).filter(|pod| !pod::has_ended(pod)) {
            for claim in self.claims_of(pod) {
                let entry = users.entry(claim.key.clone()).or_default();
                entry.pods.insert(pod.key.clone());
                entry.workloads.insert(self.workload_of(pod).key.clone());
            }
        }
        for workload in ClaimUsers::WORKLOAD_KINDS.into_iter().flat_map(|kind| self.world.list(kind, namespace)) {
            for claim in self.claims_of(workload) {
                users.entry(claim.key.clone()).or_default().workloads.insert(workload.key.clone());
            }
        }
        users
    }

    /// The existing claims that a Pod mounts, or that a workload's templates name. A claim stands for itself.
    pub(crate) fn claims_of(&self, object: &'w Object) -> Vec<&'w Object> {
        let find = |name: &str| self.world.find(CLAIM, object.namespace(), name);
        let template = match object.kind() {
            CLAIM => return vec![object],
            "Pod" => return lost_volume::claims_of(self, object),
            "CronJob" => CronJob::of(object).spec().job_template().spec().template(),
            kind if WORKLOADS.contains(&kind) => object.as_workload().spec().template(),
            _ => return Vec::new(),
        };
        let named = template.spec().volumes().iter().map(|volume| volume.persistent_volume_claim().claim_name());
        let mut claims: Vec<&Object> = named.filter_map(find).collect();
        for template in StatefulSet::of(object).spec().volume_claim_templates() {
            let prefix = format!("{}-{}-", template.metadata().name(), object.name());
            let is_own = |it: &&Object| it.name().strip_prefix(&prefix).is_some_and(|it| it.parse::<u32>().is_ok());
            claims.extend(self.world.list_by_prefix(CLAIM, object.namespace(), &prefix).into_iter().filter(is_own));
        }
        claims
    }
}
