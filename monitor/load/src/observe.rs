//! The replicas, CPU usage and autoscaler of the Pods behind a Service, to show beside the latency.

use std::time::Duration;

use api::quantity::Quantity;
use client::objects::{self, Objects, collection};
use json::Value;
use views::autoscaling::v2::HorizontalPodAutoscaler;
use views::core::v1::{Pod, Service};
use views::metrics::v1beta1::PodMetrics;

use crate::resolve::pod_query;

/// The Pods at one moment of a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sample {
    /// Since the start of the run.
    pub time: Duration,
    pub ready: usize,
    pub pods: usize,
    /// Millicores of all Pods. `None` without the metrics API.
    pub cpu: Option<i64>,
    /// Such as `cpu 80%/50%, wants 4 of 1-10`.
    pub autoscaler: Option<String>,
}

/// Reads the Pods of `service`. `None` if it has no selector, or if the user may not read it or its Pods.
pub async fn sample(client: &kube::Client, namespace: &str, service: &str, time: Duration) -> Option<Sample> {
    let objects = Objects::new(client.clone());
    let path = |api_version: &str, plural: &str| collection(api_version, Some(namespace), plural);
    let service = objects.get(&objects::path("v1", Some(namespace), "services", service)).await.ok()?;
    let query = pod_query(Service::of(&service))?;
    let pods = objects.list(&(path("v1", "pods") + &query)).await.ok()?;
    let usage = objects.list(&(path("metrics.k8s.io/v1beta1", "pods") + &query)).await.unwrap_or_default();
    let scalers = objects.list(&path("autoscaling/v2", "horizontalpodautoscalers")).await.unwrap_or_default();
    Some(summarize(&pods, &usage, &scalers, time))
}

fn summarize(pods: &[Value], usage: &[Value], scalers: &[Value], time: Duration) -> Sample {
    let containers = usage.iter().flat_map(|pod| PodMetrics::of(pod).containers());
    let cpu = containers.filter_map(|container| Quantity::parse(container.usage().get("cpu")?).ok());
    let pods = || pods.iter().map(Pod::of);
    let live = || pods().filter(|pod| !pod.metadata().is_terminating());
    let scales = |scaler: &HorizontalPodAutoscaler<'_>| {
        pods().any(|pod| workload(pod) == scaler.spec().scale_target_ref().name())
    };
    Sample {
        time,
        ready: live().filter(|pod| pod.is_ready()).count(),
        pods: live().count(),
        cpu: cpu.map(|cpu| cpu.milli_value()).reduce(i64::saturating_add),
        autoscaler: scalers.iter().map(HorizontalPodAutoscaler::of).find(scales).map(describe),
    }
}

/// The name of a Pod's Deployment, or else of its owner.
fn workload(pod: Pod<'_>) -> &str {
    let owner = pod.metadata().owner_references().first().map_or("", |owner| owner.name());
    let hash = pod.metadata().labels().get("pod-template-hash").unwrap_or_default();
    owner.strip_suffix(hash).and_then(|rest| rest.strip_suffix('-')).unwrap_or(owner)
}

fn describe(scaler: HorizontalPodAutoscaler<'_>) -> String {
    let (spec, status) = (scaler.spec(), scaler.status());
    let (min, max) = (spec.min_replicas().unwrap_or(1), spec.max_replicas().unwrap_or(0));
    let wants = format!("wants {} of {min}-{max}", status.desired_replicas().unwrap_or(0));
    let Some(resource) = spec.metrics().first().map(|metric| metric.resource()) else { return wants };
    let Some(target) = resource.target().average_utilization() else { return wants };
    let current = status.current_metrics().first().and_then(|it| it.resource().current().average_utilization());
    let current = current.map_or("?".to_owned(), |percent| format!("{percent}%"));
    format!("{} {current}/{target}%, {wants}", util::terminal::escape_line(resource.name()))
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn a_sample_finds_the_autoscaler_of_the_pods_deployment() {
        let pod = |ready: &str| {
            json!({
                "metadata": {"labels": {"pod-template-hash": "abc"}, "ownerReferences": [{"name": "web-abc"}]},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        let usage = json!({"containers": [{"usage": {"cpu": "250000000n"}}, {"usage": {"cpu": "50m"}}]});
        let scaler = |name: &str, max: u32| {
            json!({
                "spec": {"scaleTargetRef": {"name": name}, "maxReplicas": max,
                    "metrics": [{"resource": {"name": "cpu", "target": {"averageUtilization": 50}}}]},
                "status": {"desiredReplicas": 4,
                    "currentMetrics": [{"resource": {"current": {"averageUtilization": 80}}}]},
            })
        };
        let found =
            summarize(&[pod("True"), pod("False")], &[usage], &[scaler("db", 2), scaler("web", 9)], Duration::ZERO);
        assert_eq!((found.ready, found.pods, found.cpu), (1, 2, Some(300)));
        assert_eq!(found.autoscaler.as_deref(), Some("cpu 80%/50%, wants 4 of 1-9"));
    }
}
