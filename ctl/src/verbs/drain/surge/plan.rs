//! Decides which Pods a drain can move, which workloads they belong to, and how far a move is. No IO.

use std::collections::HashMap;
use std::fmt;

use json::Value;
use semantics::moves::{CONDITION, Obstacle, REQUEST, State, Storage};
use semantics::replicas::RollingUpdate;
use views::Object;
use views::apps::v1::Deployment;
use views::core::v1::Pod;
use views::meta::v1::ObjectMeta;

/// What Pods are replicas of. It displays as in `Deployment shop/web`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Workload {
    pub namespace: String,
    pub name: String,
    pub kind: String,
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind, self.namespace, self.name)
    }
}

/// ReplicaSets, Deployments and StatefulSets, by UID.
#[derive(Default)]
pub(super) struct Owners(HashMap<String, Value>);

impl Owners {
    pub(super) fn add<'a>(&mut self, objects: impl Iterator<Item = &'a Value>) {
        self.0.extend(objects.map(|object| (Object::of(object).metadata().uid().to_owned(), object.clone())));
    }

    fn controller(&self, metadata: ObjectMeta<'_>, kind: &str) -> Option<&Value> {
        self.0.get(metadata.controller().filter(|owner| owner.kind() == kind)?.uid())
    }

    fn deployment(&self, pod: Pod<'_>) -> Option<Deployment<'_>> {
        let replica_set = self.controller(pod.metadata(), "ReplicaSet")?;
        self.controller(Object::of(replica_set).metadata(), "Deployment").map(Deployment::of)
    }

    /// `None` if the Pod can move.
    pub(super) fn obstacle(&self, pod: Pod<'_>) -> Option<Obstacle> {
        match self.deployment(pod) {
            Some(deployment) => Obstacle::of(RollingUpdate::of(deployment.spec()), Storage::of(pod.spec())),
            None => Some(Obstacle::NoDeployment),
        }
    }

    /// Whether the Pod ends anyway, as when its Deployment has just gone to sleep.
    pub(super) fn is_scaled_to_zero(&self, pod: Pod<'_>) -> bool {
        self.deployment(pod).is_some_and(|deployment| deployment.spec().replicas() == Some(0))
    }

    /// The Pod's ReplicaSet or StatefulSet.
    pub(super) fn set(&self, pod: Pod<'_>) -> Option<&Value> {
        self.0.get(pod.metadata().controller()?.uid())
    }

    /// Whether the Pod's replacement bypasses the scheduler, and so runs on the same node.
    pub(super) fn names_node(&self, pod: Pod<'_>) -> bool {
        self.set(pod).is_some_and(|set| !Pod::of(&set["spec"]["template"]).spec().node_name().is_empty())
    }

    /// `None` for a Job's Pod, which serves nobody.
    pub(super) fn workload(&self, pod: Pod<'_>) -> Option<Workload> {
        let (kind, name) = match (self.deployment(pod), pod.metadata().controller()) {
            (Some(deployment), _) => ("Deployment", deployment.metadata().name()),
            (None, Some(owner)) if owner.kind() == "Job" => return None,
            (None, Some(owner)) => (owner.kind(), owner.name()),
            (None, None) => ("Pod", pod.metadata().name()),
        };
        Some(Workload {
            namespace: pod.metadata().namespace().to_owned(),
            name: name.to_owned(),
            kind: kind.to_owned(),
        })
    }
}

/// Whether the Pod has neither ended nor been deleted.
pub(super) fn is_active(pod: Pod<'_>) -> bool {
    !pod.is_finished() && !pod.metadata().is_terminating()
}

/// Whether Services send the Pod requests.
pub(super) fn is_serving(pod: Pod<'_>) -> bool {
    pod.is_ready() && is_active(pod)
}

/// How far a requested move is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress<'a> {
    /// No controller has taken up the request.
    Unacknowledged,
    /// With the controller's message.
    Running(&'a str),
    /// The Pod stays, for this reason.
    Failed(&'a str),
    Gone,
}

/// `pod` is what now has the name of the Pod with this UID. It must have been read after the request was written.
pub(super) fn progress<'a>(pod: Option<&'a Value>, uid: &str) -> Progress<'a> {
    let Some(pod) = pod.map(Pod::of).filter(|pod| pod.metadata().uid() == uid) else { return Progress::Gone };
    if pod.metadata().is_terminating() {
        return Progress::Running("the Pod is terminating");
    }
    if pod.is_finished() {
        return Progress::Failed("the Pod has ended");
    }
    let condition = pod.status().conditions().find(CONDITION);
    let state = condition.and_then(|condition| Some((State::parse(condition.reason())?, condition.message())));
    // A failure may be left from an earlier request, so only the annotation shows that this one has ended.
    match (pod.metadata().annotations().contains_key(REQUEST), state) {
        (true, Some((State::Waiting | State::Replacing, message))) => Progress::Running(message),
        (true, _) => Progress::Unacknowledged,
        (false, Some((State::Failed, message))) => Progress::Failed(message),
        (false, _) => Progress::Failed("the request was withdrawn"),
    }
}
