//! Fixtures for the autoscaler's tests.

#![allow(clippy::unwrap_used)]

mod calculator;
mod plan;
mod requests;

use std::time::Duration;

use client::FromJson as _;
use client::sparse::Pod;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::MetricSpec;
use serde_json::{Value, json};

use super::pod::Sample;

/// A time relative to the start of a test.
fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + seconds).unwrap()
}

fn merge(base: &mut Value, changes: Value) {
    match (base.as_object_mut(), changes) {
        (Some(base), Value::Object(changes)) => {
            changes.into_iter().for_each(|(key, value)| merge(base.entry(key).or_insert(Value::Null), value));
        }
        (_, changes) => *base = changes,
    }
}

fn container(name: &str, cpu: &str) -> Value {
    json!({"name": name, "resources": {"requests": {"cpu": cpu, "memory": "100Mi"}}})
}

/// The status of a running Pod that started at `started` and whose readiness last changed at `changed`.
fn readiness(status: &str, started: i64, changed: i64) -> Value {
    json!({"status": {"phase": "Running", "startTime": at(started),
        "conditions": [{"type": "Ready", "status": status, "lastTransitionTime": at(changed)}]}})
}

/// Pod `p<index>`, ready for an hour and requesting 100m of CPU, with `changes` merged in.
fn pod(index: usize, changes: Value) -> Pod {
    let mut pod = json!({"metadata": {"name": format!("p{index}"), "labels": {"app": "web"}},
        "spec": {"containers": [container("app", "100m")]}});
    merge(&mut pod, readiness("True", -3600, -3600));
    merge(&mut pod, changes);
    Pod::from_json(&pod.to_string()).unwrap()
}

fn sample(index: usize, value: i64) -> Sample {
    Sample { name: format!("p{index}"), value, at: at(0), window: Duration::from_secs(15) }
}

fn metric(spec: &Value) -> MetricSpec {
    serde_json::from_value(spec.clone()).unwrap()
}

fn utilization(resource: &str, percent: i32) -> Value {
    json!({"type": "Resource",
        "resource": {"name": resource, "target": {"type": "Utilization", "averageUtilization": percent}}})
}

fn container_utilization(container: &str, percent: i32) -> Value {
    json!({"type": "ContainerResource", "containerResource": {"name": "cpu", "container": container,
        "target": {"type": "Utilization", "averageUtilization": percent}}})
}

fn average(value: &str) -> Value {
    json!({"type": "AverageValue", "averageValue": value})
}

fn value(value: &str) -> Value {
    json!({"type": "Value", "value": value})
}

fn pods_metric(target: Value) -> Value {
    json!({"type": "Pods", "pods": {"metric": {"name": "rps"}, "target": target}})
}

fn object_metric(api_version: &str, kind: &str, target: Value) -> Value {
    json!({"type": "Object", "object": {"metric": {"name": "rps"}, "target": target,
        "describedObject": {"apiVersion": api_version, "kind": kind, "name": "main"}}})
}

fn external_metric(target: Value) -> Value {
    json!({"type": "External",
        "external": {"metric": {"name": "queue", "selector": {"matchLabels": {"topic": "a"}}}, "target": target}})
}
