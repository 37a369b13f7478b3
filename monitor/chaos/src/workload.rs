//! The Pods of a workload, and the Service in front of them.

use anyhow::{Context as _, Result, bail, ensure};
use api::labels::Selector;
use client::objects::{self, Objects, collection, with_query};
use json::Value;
use kube::Client;
use semantics::autoscaling::is_asleep;
use semantics::selectors::map_selects;
use views::ConditionType;
use views::apps::v1::{DaemonSet, Deployment};
use views::autoscaling::v2::HorizontalPodAutoscaler;
use views::core::v1::{Pod, Service};

/// The names of each kind on the command line. The last is its resource.
const KINDS: [[&str; 3]; 4] = [
    ["deploy", "deployment", "deployments"],
    ["sts", "statefulset", "statefulsets"],
    ["ds", "daemonset", "daemonsets"],
    ["rs", "replicaset", "replicasets"],
];

/// A Deployment, StatefulSet, DaemonSet or ReplicaSet, as it was last read.
#[derive(Clone, Debug)]
pub struct Workload {
    path: String,
    object: Value,
}

impl Workload {
    /// The resource and name in a text such as `deploy/web`.
    pub fn parse(target: &str) -> Result<(&'static str, &str)> {
        let (kind, name) = target.split_once('/').unwrap_or_default();
        let kind = kind.to_ascii_lowercase();
        let Some(names) = KINDS.iter().find(|names| names.contains(&kind.trim_end_matches(".apps"))) else {
            bail!("{target:?} is not a workload: expected deploy/NAME, statefulset/NAME, daemonset/NAME or rs/NAME");
        };
        ensure!(api::names::dns1123_subdomain(name).is_empty(), "invalid name {name:?}");
        Ok((names[2], name))
    }

    /// Reads the workload that `target` names, such as `deploy/web`.
    pub async fn read(client: &Client, namespace: &str, target: &str) -> Result<Self> {
        let (resource, name) = Self::parse(target)?;
        let path = objects::path("apps/v1", Some(namespace), resource, name);
        Ok(Self { object: Objects::new(client.clone()).get(&path).await?, path })
    }

    /// Reads it again, because an autoscaler may change its replicas.
    pub(crate) async fn refresh(&mut self, client: &Client) -> Result<()> {
        self.object = Objects::new(client.clone()).get(&self.path).await?;
        Ok(())
    }

    /// All four kinds have a Deployment's metadata, selector and template.
    fn view(&self) -> Deployment<'_> {
        Deployment::of(&self.object)
    }

    /// Such as `Deployment shop/web`.
    pub fn title(&self) -> String {
        format!("{} {}/{}", self.kind(), self.namespace(), self.view().metadata().name())
    }

    pub fn kind(&self) -> &str {
        self.view().kind()
    }

    pub(crate) fn namespace(&self) -> &str {
        self.view().metadata().namespace()
    }

    pub(crate) fn replicas(&self) -> usize {
        let desired = DaemonSet::of(&self.object).status().desired_number_scheduled();
        desired.or(self.view().spec().replicas()).and_then(|count| usize::try_from(count).ok()).unwrap_or(0)
    }

    /// Whether an autoscaler scales it to 0 while it is idle, and back. False if the autoscalers cannot be read.
    pub(crate) async fn can_sleep(&self, client: &Client) -> bool {
        let path = collection("autoscaling/v2", Some(self.namespace()), "horizontalpodautoscalers");
        let autoscalers = Objects::new(client.clone()).list(&path).await.unwrap_or_default();
        autoscalers.iter().any(|autoscaler| self.sleeps_with(HorizontalPodAutoscaler::of(autoscaler)))
    }

    fn sleeps_with(&self, autoscaler: HorizontalPodAutoscaler<'_>) -> bool {
        let target = autoscaler.spec().scale_target_ref();
        semantics::autoscaling::names_kind(target.kind(), self.kind())
            && target.name() == self.view().metadata().name()
            && autoscaler.spec().min_replicas() == Some(0)
            && (self.replicas() > 0 || is_asleep(autoscaler))
    }

    /// Its Pods that have not ended, including those that are terminating.
    pub async fn pods(&self, client: &Client) -> Result<Vec<Value>> {
        let selector = Selector::from_label_selector(Some(self.view().spec().selector().json()));
        let selector = selector.ok().with_context(|| format!("{} has an invalid selector", self.title()))?;
        let path =
            with_query(&collection("v1", Some(self.namespace()), "pods"), "labelSelector", &selector.to_string());
        let mut pods = Objects::new(client.clone()).list(&path).await?;
        pods.retain(|pod| self.owns(Pod::of(pod)) && !Pod::of(pod).is_finished());
        Ok(pods)
    }

    /// A selector can also match the Pods of another workload, such as a canary.
    fn owns(&self, pod: Pod<'_>) -> bool {
        let hash = pod.metadata().labels().get("pod-template-hash").unwrap_or_default();
        let replica_set = format!("{}-{hash}", self.view().metadata().name());
        pod.metadata().owner_references().iter().any(|owner| match self.kind() {
            "Deployment" => owner.kind() == "ReplicaSet" && owner.name() == replica_set,
            _ => owner.uid() == self.view().metadata().uid(),
        })
    }

    /// The first Service with a cluster IP that selects its Pods.
    pub(crate) async fn service(&self, client: &Client) -> Result<Option<String>> {
        let list = Objects::new(client.clone()).list(&collection("v1", Some(self.namespace()), "services")).await?;
        let labels = self.view().spec().template().metadata().labels();
        let selects = |service: &Service<'_>| {
            !matches!(service.spec().cluster_ip(), "" | "None")
                && map_selects(service.spec().selector().iter(), &labels.json().as_object())
        };
        Ok(list.iter().map(Service::of).find(selects).map(|service| service.metadata().name().to_owned()))
    }
}

/// Whether the Pod is ready and not terminating.
pub fn is_ready(pod: Pod<'_>) -> bool {
    pod.is_ready() && !pod.metadata().is_terminating()
}

pub(crate) fn is_unschedulable(pod: Pod<'_>) -> bool {
    pod.status().conditions().is_false(ConditionType::PodScheduled)
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn a_workload_that_a_user_scaled_to_zero_is_not_asleep() {
        for (replicas, status, expected) in [(0, "True", true), (1, "False", true), (0, "False", false)] {
            let object = json!({"kind": "Deployment", "metadata": {"name": "web"}, "spec": {"replicas": replicas}});
            let spec = json!({"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "minReplicas": 0});
            let conditions = json!([{"type": "ScaledToZero", "status": status}]);
            let autoscaler = json!({"spec": spec, "status": {"conditions": conditions}});
            let web = Workload { path: String::new(), object };
            assert_eq!(web.sleeps_with(HorizontalPodAutoscaler::of(&autoscaler)), expected, "{replicas} {status}");
        }
    }

    #[test]
    fn a_deployment_does_not_own_the_pods_of_its_canary() {
        let web = Workload { path: String::new(), object: json!({"kind": "Deployment", "metadata": {"name": "web"}}) };
        let pod = |owner: &str| {
            let owners = json!([{"kind": "ReplicaSet", "name": owner}]);
            json!({"metadata": {"labels": {"pod-template-hash": "abc"}, "ownerReferences": owners}})
        };
        assert!(web.owns(Pod::of(&pod("web-abc"))) && !web.owns(Pod::of(&pod("web-canary-abc"))));
        assert_eq!(Workload::parse("Deployment.apps/web").ok(), Some(("deployments", "web")));
        assert!(["web", "service/web", "deploy/", "deploy/a/b"].iter().all(|it| Workload::parse(it).is_err()));
    }
}
