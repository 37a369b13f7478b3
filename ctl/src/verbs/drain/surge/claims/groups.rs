//! Finds which claims must stay on one node, and the Pods that use them now or later. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use client::local_volumes::{claims, uses};
use json::{Value, json};
use views::Object;
use views::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use volume_api::standby::{ANNOTATION, Mode, Phase, STATE_ANNOTATION, State};

use crate::verbs::drain::surge::plan::is_serving;
use crate::verbs::drain::surge::templates::pod_of;
use crate::verbs::pods::{items, text};
use crate::verbs::stateful_claims;

/// What a volume records of its standby.
#[derive(Clone, Debug, Default)]
pub(in crate::verbs::drain) struct Standby {
    /// Whether its claim or class asks for one.
    pub is_requested: bool,
    /// The node of the copy.
    pub node: Option<String>,
    /// Whether the copy is whole, so that a move to its node needs no further space.
    pub is_copied: bool,
}

impl Standby {
    pub(in crate::verbs::drain) fn of(volume: PersistentVolume<'_>) -> Self {
        let annotations = volume.metadata().annotations();
        let state = annotations.get(STATE_ANNOTATION);
        let state: State = state.and_then(|text| json::from_slice(text.as_bytes()).ok()).unwrap_or_default();
        Self {
            is_requested: annotations.get(ANNOTATION).and_then(Mode::of).is_some(),
            node: state.place.map(|place| place.node),
            is_copied: state.phase != Phase::Pending,
        }
    }
}

/// A claim whose volume is on a drained node.
#[derive(Clone, Debug, Default)]
pub(super) struct Claim {
    pub name: String,
    pub volume: String,
    pub node: String,
    pub standby: Standby,
    /// The nodes outside the `allowedTopologies` of its class.
    pub excluded_nodes: Vec<String>,
}

impl Claim {
    pub(super) fn of(volume: PersistentVolume<'_>, node: &str, classes: &[Value], nodes: &[Value]) -> Self {
        let class = classes.iter().find(|it| Object::of(it).metadata().name() == volume.spec().storage_class_name());
        Self {
            name: volume.spec().claim_ref().name().to_owned(),
            volume: volume.metadata().name().to_owned(),
            node: node.to_owned(),
            standby: Standby::of(volume),
            excluded_nodes: class.map(|class| excluded_nodes(class, nodes)).unwrap_or_default(),
        }
    }
}

fn excluded_nodes(class: &Value, nodes: &[Value]) -> Vec<String> {
    let Ok(class) = client::FromJson::from_json(&class.to_string()) else { return Vec::new() };
    let excluded = nodes.iter().map(|node| Object::of(node).metadata()).filter(|node| {
        let labels: BTreeMap<&str, String> = node.labels().iter().map(|(key, value)| (key, value.to_owned())).collect();
        !client::volumes::allows_topology(&class, |key| labels.get(key))
    });
    excluded.map(|node| node.name().to_owned()).collect()
}

/// Claims that share Pods, directly or through each other. It displays as in `claim shop/data`.
#[derive(Debug, Default)]
pub(in crate::verbs::drain::surge) struct Group {
    pub(in crate::verbs::drain::surge) namespace: String,
    pub(super) claims: Vec<Claim>,
    /// The Pods that use them and have not ended.
    pub(super) pods: Vec<Value>,
    /// The Pods that workloads would create for them. See [`Workloads::absent_pods`].
    pub(super) absent_pods: Vec<Value>,
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.claims.iter().map(|it| format!("{}/{}", self.namespace, it.name)).collect();
        write!(f, "claim{} {}", if names.len() == 1 { "" } else { "s" }, names.join(", "))
    }
}

impl Group {
    pub(in crate::verbs::drain::surge) fn pods(&self) -> impl Iterator<Item = Pod<'_>> {
        self.pods.iter().map(Pod::of)
    }

    /// Its ready Pods that belong to a StatefulSet.
    pub(super) fn serving_members(&self) -> impl Iterator<Item = Pod<'_>> {
        self.pods().filter(|pod| is_serving(*pod) && stateful_set_of(*pod).is_some())
    }

    /// The names of its claims.
    pub(in crate::verbs::drain::surge) fn names(&self) -> impl Iterator<Item = &str> {
        self.claims.iter().map(|claim| claim.name.as_str())
    }

    /// Its Pods that nothing recreates. A move refuses to stop them, so a drain evicts them first.
    pub(in crate::verbs::drain::surge) fn unmanaged_pods(&self) -> impl Iterator<Item = Pod<'_>> {
        self.pods().filter(|pod| pod.metadata().controller().is_none() && !pod.spec().node_name().is_empty())
    }

    /// Whether all its claims ask for a standby.
    pub(super) fn has_standby(&self) -> bool {
        self.claims.iter().all(|claim| claim.standby.is_requested)
    }

    pub(super) fn has(&self, claim: &str) -> bool {
        self.claims.iter().any(|it| it.name == claim)
    }

    pub(super) fn is_used_by(&self, pod: Pod<'_>) -> bool {
        pod.metadata().namespace() == self.namespace && self.claims.iter().any(|claim| uses(pod, &claim.name))
    }
}

fn stateful_set_of(pod: Pod<'_>) -> Option<&str> {
    pod.metadata().controller().filter(|owner| owner.kind() == "StatefulSet").map(|owner| owner.uid())
}

/// Whether both are members of one StatefulSet.
pub(super) fn are_siblings(one: Pod<'_>, other: Pod<'_>) -> bool {
    stateful_set_of(one).is_some() && stateful_set_of(one) == stateful_set_of(other)
}

/// False for a claim that goes when its Pod is evicted: an ephemeral one, or one that is being deleted.
pub(super) fn outlasts_pods(claim: PersistentVolumeClaim<'_>) -> bool {
    !claim.metadata().is_terminating() && claim.metadata().controller().is_none_or(|owner| owner.kind() != "Pod")
}

/// Divides the claims of a namespace into groups, in the order of their names.
pub(super) fn of(namespace: &str, mut rest: Vec<Claim>, pods: &[Value], absent_pods: &[Value]) -> Vec<Group> {
    rest.sort_by(|a, b| a.name.cmp(&b.name));
    let mut groups = Vec::new();
    while !rest.is_empty() {
        let mut group = Group { namespace: namespace.to_owned(), claims: vec![rest.remove(0)], ..Group::default() };
        loop {
            let users = pods.iter().chain(absent_pods).map(Pod::of).filter(|pod| group.is_used_by(*pod));
            let (needed, before): (BTreeSet<&str>, _) = (users.flat_map(claims).collect(), group.claims.len());
            group.claims.extend(rest.extract_if(.., |claim| needed.contains(claim.name.as_str())));
            if group.claims.len() == before {
                break;
            }
        }
        let users = |all: &[Value]| all.iter().filter(|pod| group.is_used_by(Pod::of(pod))).cloned().collect();
        (group.pods, group.absent_pods) = (users(pods), users(absent_pods));
        groups.push(group);
    }
    groups
}

/// The workloads of one namespace.
#[derive(Default)]
pub(super) struct Workloads {
    pub deployments: Vec<Value>,
    pub stateful_sets: Vec<Value>,
    pub cron_jobs: Vec<Value>,
    pub jobs: Vec<Value>,
}

impl Workloads {
    /// The Pods that do not exist now but may later: those of Deployments without Pods, of CronJobs, of suspended Jobs
    /// and of StatefulSets' absent members. They mount only `existing` claims: a new one ties them to no node.
    pub(super) fn absent_pods(&self, existing: &BTreeSet<&str>, pods: &[Value]) -> Vec<Value> {
        let idle = self.deployments.iter().filter(|it| it["status"]["replicas"].as_i64().unwrap_or(0) == 0);
        let suspended = self.jobs.iter().filter(|job| job["spec"]["suspend"].as_bool() == Some(true));
        let mut absent: Vec<Value> = idle.chain(suspended).map(pod_of).collect();
        let job_of = |it: &Value| json!({"metadata": it["metadata"], "spec": it["spec"]["jobTemplate"]["spec"]});
        absent.extend(self.cron_jobs.iter().map(|cron_job| pod_of(&job_of(cron_job))));
        absent.extend(self.stateful_sets.iter().flat_map(|set| absent_members(set, existing, pods)));
        for volume in absent.iter_mut().filter_map(|pod| pod.pointer_mut("/spec/volumes")?.as_array_mut()).flatten() {
            let claim = text(volume, "/persistentVolumeClaim/claimName");
            if !claim.is_empty() && !existing.contains(claim) {
                *volume = json!({"name": volume["name"], "emptyDir": {}});
            }
        }
        absent
    }
}

/// The Pods for the set's first ordinal and for each that has a claim, unless they exist.
fn absent_members(set: &Value, existing: &BTreeSet<&str>, pods: &[Value]) -> Vec<Value> {
    let name = Object::of(set).metadata().name();
    let templates: Vec<&str> = stateful_claims::templates(set).map(|it| text(it, "/metadata/name")).collect();
    let mut ordinals = BTreeSet::from([set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0)]);
    for template in &templates {
        ordinals.extend(existing.iter().filter_map(|claim| stateful_claims::ordinal(template, name, claim)));
    }
    let live: BTreeSet<&str> =
        pods.iter().map(Pod::of).filter(|pod| !pod.is_finished()).map(|pod| pod.metadata().name()).collect();
    let member = |ordinal: u64| {
        let mut pod = pod_of(set);
        let own = items(&pod, "/spec/volumes").filter(|volume| !templates.contains(&text(volume, "/name"))).cloned();
        let claims = templates.iter().map(|template| {
            let claim = stateful_claims::name(template, name, ordinal);
            json!({"name": template, "persistentVolumeClaim": {"claimName": claim}})
        });
        pod["spec"]["volumes"] = Value::Array(own.chain(claims).collect());
        pod
    };
    ordinals.into_iter().filter(|ordinal| !live.contains(format!("{name}-{ordinal}").as_str())).map(member).collect()
}
