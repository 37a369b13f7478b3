//! Pure: what must hold at every moment, checked on the changes in the order in which the store committed them.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;

use crate::object::{Kind, Object as _};
use crate::world::{Change, Objects};

/// The seconds over which Pod creations are counted.
const RATE_WINDOW: i64 = 10;
/// An owner may create this many Pods in a window, besides one for each replica and step.
const RATE_ALLOWANCE: usize = 8;

/// The changes between two checkpoints.
pub struct Segment {
    pub changes: Vec<Change>,
    pub steps: usize,
    /// Whether a step took Pods away, of which a controller may not know yet when it acts.
    pub is_disrupted: bool,
}

/// Follows a scenario's objects through its segments.
#[derive(Default)]
pub struct Checker {
    objects: Objects,
    /// The most restarts of the controllers in one window. Each starts the back-off again, with a new allowance.
    restarts: usize,
}

/// The most lenient limits that a Deployment has had in a segment, since its controller may act on any of them.
struct Limits {
    most: i64,
    least_ready: i64,
    replicas: i64,
    is_recreate: bool,
}

impl Limits {
    fn of(deployment: &Value) -> Self {
        let (replicas, strategy) = (deployment.number("/spec/replicas"), &deployment["spec"]["strategy"]);
        let scaled = |field: &str, rounding: i64| match &strategy["rollingUpdate"][field] {
            Value::String(text) => (text.trim_end_matches('%').parse().unwrap_or(0) * replicas + rounding) / 100,
            number => number.number(""),
        };
        let (surge, unavailable) = (scaled("maxSurge", 99), scaled("maxUnavailable", 0));
        let is_recreate = strategy["type"] == "Recreate";
        let least_ready = if is_recreate { 0 } else { replicas - unavailable.max(i64::from(surge == 0)) };
        Self { most: replicas + surge, least_ready, replicas, is_recreate }
    }

    fn widen(&mut self, other: &Self) {
        // Scaling down in a rollout is proportional, whatever is ready.
        let least_ready = if other.replicas < self.replicas { 0 } else { other.least_ready };
        *self = Self {
            most: self.most.max(other.most),
            least_ready: self.least_ready.min(least_ready),
            replicas: other.replicas,
            is_recreate: self.is_recreate && other.is_recreate,
        };
    }
}

impl Checker {
    /// For controllers that are restarted at most once in this interval.
    pub fn with_restarts(interval: Option<Duration>) -> Self {
        let restarts = interval.map_or(0, |interval| RATE_WINDOW.unsigned_abs().div_ceil(interval.as_secs().max(1)));
        Self { restarts: restarts as usize, ..Self::default() }
    }

    /// Returns the violations in the next segment.
    pub fn check(&mut self, mut segment: Segment) -> BTreeSet<String> {
        segment.changes.sort_by_key(|change| change.object.revision());
        let mut limits: HashMap<String, Limits> = HashMap::new();
        for deployment in self.objects.of(Kind::Deployment) {
            let mut own = Limits::of(deployment);
            // A paused Deployment, or one whose strategy has changed, can have more than its limit already.
            own.most = own.most.max(self.sizes_of(deployment.uid()));
            limits.insert(deployment.uid().to_owned(), own);
        }
        let (mut found, mut creations) = (BTreeSet::new(), HashMap::<String, Vec<i64>>::new());
        for change in &segment.changes {
            let (before, object) = (self.objects.apply(change), &*change.object);
            if change.kind == Kind::Deployment {
                let entry = limits.entry(object.uid().to_owned());
                entry.and_modify(|own| own.widen(&Limits::of(object))).or_insert_with(|| Limits::of(object));
            }
            if change.kind != Kind::Pod {
                continue;
            }
            found.extend(evicted_early(object));
            if before.is_none() && !object.controller().is_empty() {
                let times = creations.entry(object.controller().to_owned()).or_default();
                times.push(second(object.text("/metadata/creationTimestamp")));
                found.extend(self.too_fast(object, times, segment.steps));
            }
            let deployment = self.deployment_of(object).and_then(|uid| Some((uid, limits.get(uid)?)));
            let Some((uid, limits)) = deployment.filter(|_| !segment.is_disrupted) else { continue };
            let was_ready = before.as_ref().is_some_and(|pod| pod.is_active() && pod.is_ready());
            if before.is_none() {
                found.extend(self.surged(uid, limits, object));
            } else if was_ready && object.is_deleting() && object.condition("DisruptionTarget").is_none() {
                let ready = self.pods_of(uid).filter(|pod| pod.is_active() && pod.is_ready()).count() as i64;
                let least = limits.least_ready;
                found.extend((ready < least).then(|| format!("maxUnavailable: {ready} Pods are ready, not {least}")));
            }
        }
        found
    }

    fn deployment_of(&self, pod: &Value) -> Option<&str> {
        Some(self.objects.of(Kind::ReplicaSet).find(|set| set.uid() == pod.controller())?.controller())
    }

    fn pods_of<'a>(&'a self, deployment: &'a str) -> impl Iterator<Item = &'a Value> {
        self.objects.of(Kind::Pod).filter(move |pod| self.deployment_of(pod) == Some(deployment))
    }

    fn sizes_of(&self, deployment: &str) -> i64 {
        let sets = self.objects.of(Kind::ReplicaSet).filter(|set| set.controller() == deployment);
        sets.map(|set| set.number("/spec/replicas")).sum()
    }

    fn surged(&self, deployment: &str, limits: &Limits, created: &Value) -> Option<String> {
        let active = self.pods_of(deployment).filter(|pod| pod.is_active()).count() as i64;
        let is_old = |pod: &Value| !pod.is_terminal() && pod.controller() != created.controller();
        // A set that has Pods was started under another strategy, and may be scaled.
        let is_first = self.pods_of(deployment).filter(|pod| pod.controller() == created.controller()).count() == 1;
        if limits.is_recreate && is_first && self.pods_of(deployment).any(is_old) {
            return Some("Recreate: a new Pod was created while an old one ran".to_owned());
        }
        (active > limits.most).then(|| format!("maxSurge: {active} Pods are active, not at most {}", limits.most))
    }

    fn too_fast(&self, pod: &Value, times: &[i64], steps: usize) -> Option<String> {
        let recent = times.iter().filter(|time| times.last().is_some_and(|last| last - **time < RATE_WINDOW)).count();
        let owner = self.objects.iter().find(|(_, owner)| owner.uid() == pod.controller())?.1;
        let size = owner.number("/spec/replicas").max(owner.number("/spec/parallelism"));
        let size = usize::try_from(size).unwrap_or(0).max(self.objects.of(Kind::Node).count());
        let most = RATE_ALLOWANCE * (1 + self.restarts) + size * steps;
        (recent > most).then(|| format!("rate: an owner created more than {most} Pods in {RATE_WINDOW} s"))
    }
}

fn second(time: &str) -> i64 {
    time.parse().map_or(0, |time: Timestamp| time.as_second())
}

/// Applies to a Pod that has one toleration for all `NoExecute` taints.
fn evicted_early(pod: &Value) -> Option<String> {
    let evicted = pod.condition("DisruptionTarget").filter(|it| it["reason"] == "DeletionByTaintManager")?;
    let tolerated = pod.items("/spec/tolerations").iter().find(|it| it["key"].is_null())?.number("/tolerationSeconds");
    let age = second(evicted.text("/lastTransitionTime")) - second(pod.text("/metadata/creationTimestamp"));
    (age < tolerated).then(|| format!("toleration: a Pod that tolerates {tolerated} s was evicted sooner"))
}

/// A Pod without a node that fits on one. This judges only Pods whose sole demands are CPU and node labels.
pub fn pending_that_fits(objects: &Objects) -> Option<String> {
    let cpu = |pod: &Value| millicores(pod["spec"]["containers"][0].text("/resources/requests/cpu"));
    let is_simple = |pod: &Value| {
        let fields = ["affinity", "topologySpreadConstraints", "volumes", "schedulingGates"];
        fields.iter().all(|field| pod["spec"][field].is_null())
            && pod["spec"]["containers"][0]["ports"][0]["hostPort"].is_null()
    };
    let affects_others =
        |spec: &Value| spec["affinity"]["podAntiAffinity"].is_object() || spec["initContainers"].is_array();
    if objects.of(Kind::Pod).any(|pod| affects_others(&pod["spec"])) {
        return None;
    }
    let fits = |pod: &Value, node: &Value| {
        let mut selector = pod["spec"]["nodeSelector"].as_object().into_iter().flatten();
        let others = objects.of(Kind::Pod).filter(|other| other.uid() != pod.uid() && !other.is_terminal());
        let there = others.filter(|it| it.node() == node.name() || it.text("/status/nominatedNodeName") == node.name());
        node.items("/spec/taints").is_empty()
            && selector.all(|(key, value)| node["metadata"]["labels"][key] == *value)
            && there.map(cpu).sum::<i64>() + cpu(pod) <= millicores(node.text("/status/allocatable/cpu"))
    };
    let mut pending = objects.of(Kind::Pod).filter(|pod| pod.node().is_empty() && pod.is_active() && is_simple(pod));
    let node = pending.find_map(|pod| objects.of(Kind::Node).find(|node| fits(pod, node)))?;
    Some(format!("scheduling: a Pod is Pending although it fits on {}", node.name()))
}

fn millicores(quantity: &str) -> i64 {
    match quantity.strip_suffix('m') {
        Some(number) => number.parse().unwrap_or(0),
        None => quantity.parse().unwrap_or(0) * 1000,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    fn change(kind: Kind, name: &str, owner: &str, mut object: Value) -> Change {
        let metadata = &mut object["metadata"];
        (metadata["name"], metadata["uid"]) = (json!(name), json!(name));
        metadata["ownerReferences"] = json!([{"uid": owner, "controller": true}]);
        metadata["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        Change { kind, object: Arc::new(object), is_deletion: false }
    }

    fn pod(name: &str, set: &str, ready: &str, is_deleting: bool) -> Change {
        let metadata = json!({"deletionTimestamp": is_deleting.then_some("2026-01-01T00:00:30Z")});
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        change(Kind::Pod, name, set, json!({"metadata": metadata, "status": status}))
    }

    /// The kinds of violation in a rollout of one replica, whose old Pod is ready.
    fn violations(strategy: &Value, changes: Vec<Change>) -> Vec<String> {
        let start = vec![
            change(Kind::Deployment, "web", "", json!({"spec": {"replicas": 1, "strategy": strategy}})),
            change(Kind::ReplicaSet, "old", "web", json!({})),
            change(Kind::ReplicaSet, "new", "web", json!({})),
            pod("a", "old", "True", false),
        ];
        let mut checker = Checker::default();
        let all = [start, changes].map(|changes| checker.check(Segment { changes, steps: 1, is_disrupted: false }));
        let kinds = all.iter().flatten().filter_map(|line| Some(line.split_once(':')?.0.to_owned()));
        kinds.collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn each_invariant_reports_its_violation_and_a_correct_rollout_has_none() {
        let rolling = json!({"rollingUpdate": {"maxSurge": "1%", "maxUnavailable": "99%"}});
        let (starts, is_ready) = (pod("b", "new", "False", false), pod("b", "new", "True", false));
        let old_goes = pod("a", "old", "True", true);
        let short_lives = (0..12).map(|number| pod(&format!("p{number}"), "new", "False", true));
        let evicted = json!({"spec": {"tolerations": [{"tolerationSeconds": 5}]}, "status": {"conditions": [
            {"type": "DisruptionTarget", "reason": "DeletionByTaintManager", "lastTransitionTime": "2026-01-01T00:00:04Z"}]}});
        for (strategy, changes, expected) in [
            (&rolling, vec![starts.clone(), is_ready, old_goes.clone()], &[][..]),
            (&rolling, vec![starts.clone(), old_goes.clone()], &["maxUnavailable"]),
            (&rolling, vec![starts.clone(), pod("c", "new", "False", false)], &["maxSurge"]),
            (&json!({"type": "Recreate"}), vec![old_goes, starts], &["Recreate"]),
            (&rolling, short_lives.collect(), &["rate"]),
            (&rolling, vec![change(Kind::Pod, "bare", "", evicted)], &["toleration"]),
        ] {
            assert_eq!(violations(strategy, changes), expected);
        }
    }

    #[test]
    fn a_pending_pod_fits_only_beside_what_is_bound_or_nominated() {
        let requesting = |cpu: &str| json!({"containers": [{"resources": {"requests": {"cpu": cpu}}}]});
        let mut objects = Objects::default();
        objects.apply(&change(Kind::Node, "n", "", json!({"status": {"allocatable": {"cpu": "1"}}})));
        objects.apply(&change(Kind::Pod, "small", "", json!({"spec": requesting("500m")})));
        assert!(pending_that_fits(&objects).is_some());
        let nominated = json!({"spec": requesting("600m"), "status": {"nominatedNodeName": "n"}});
        objects.apply(&change(Kind::Pod, "urgent", "", nominated));
        let mut bound = requesting("450m");
        bound["nodeName"] = json!("n");
        objects.apply(&change(Kind::Pod, "victim", "", json!({"spec": bound})));
        assert_eq!(pending_that_fits(&objects), None);
    }
}
