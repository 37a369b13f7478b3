//! The replica count of one metric.

use super::*;
use crate::autoscaler::calculator::{Calculator, Proposal, Tolerance};
use crate::autoscaler::metric::{Level, Metric};
use crate::autoscaler::pod::{Class, classify, request};

fn propose(spec: &Value, replicas: i32, pods: &[Pod], samples: &[Sample]) -> Result<Proposal, String> {
    let tolerance = Tolerance { down: 0.1, up: 0.1 };
    let calculator = Calculator { replicas, running: replicas, pods, tolerance, now: at(0) };
    calculator.propose(&Metric::parse(&metric(spec))?, samples)
}

/// One word for each Pod: its sample, or `?` for none. A prefix makes it unready (`u`), pending (`p`), failed (`f`) or
/// terminating (`t`).
fn fleet(words: &str) -> (Vec<Pod>, Vec<Sample>) {
    let (mut pods, mut samples) = (Vec::new(), Vec::new());
    for (index, word) in words.split_whitespace().enumerate() {
        let changes = match &word[..1] {
            "u" => readiness("False", -60, -60),
            "p" => json!({"status": {"phase": "Pending"}}),
            "f" => json!({"status": {"phase": "Failed"}}),
            "t" => json!({"metadata": {"deletionTimestamp": at(0)}}),
            _ => json!({}),
        };
        pods.push(pod(index, changes));
        samples.extend(word.trim_start_matches(char::is_alphabetic).parse().ok().map(|value| sample(index, value)));
    }
    (pods, samples)
}

#[test]
fn replica_counts() {
    let cpu = utilization("cpu", 50);
    let cpu_average = json!({"type": "Resource", "resource": {"name": "cpu", "target": average("50m")}});
    let custom = pods_metric(average("50m"));
    let object = |target| object_metric("v1", "Service", target);
    for (case, spec, replicas, pods, expected) in [
        ("up", &cpu, 2, "100 110", 5),
        ("down", &cpu, 4, "10 20 30 20", 2),
        ("idle", &cpu, 2, "0 0", 0),
        ("at the upper tolerance", &cpu, 2, "55 55", 2),
        ("above it", &cpu, 2, "56 56", 3),
        ("at the lower tolerance", &cpu, 10, "45 45 45 45 45 45 45 45 45 45", 10),
        ("unready Pods count as idle on the way up", &cpu, 3, "150 u900 150", 6),
        ("unready Pods cancel a small increase", &cpu, 3, "70 u900 p?", 3),
        ("unready Pods do not count on the way down", &cpu, 4, "20 20 u900 p?", 1),
        ("missing Pods count as idle on the way up", &cpu, 3, "100 100 ?", 4),
        ("missing Pods use their request on the way down", &cpu, 5, "5 5 5 5 ?", 3),
        ("missing Pods never reverse a decrease", &cpu, 2, "30 ?", 2),
        ("missing Pods use a target above 100%", &utilization("cpu", 300), 4, "10 10 ? ?", 3),
        ("surge Pods never reverse a decrease", &cpu, 2, "10 10 10 10 10 ?", 2),
        ("too few Pods never reverse an increase", &cpu, 9, "150 ?", 9),
        ("failed and terminating Pods are ignored", &cpu, 2, "100 100 f900 t900 f?", 4),
        ("readiness matters for CPU only", &custom, 2, "100 u100", 4),
        ("an average value", &cpu_average, 2, "100 150", 5),
        ("missing Pods use the average value", &custom, 4, "10 10 10 ?", 2),
        ("a value scales the ready Pods", &object(value("50m")), 3, "100 ? u?", 4),
        ("a value within tolerance", &object(value("50m")), 3, "52 ? u?", 3),
        ("an object's value is shared", &object(average("50m")), 2, "260", 6),
        ("a shared value within tolerance", &object(average("50m")), 2, "105", 2),
        ("external values add up", &external_metric(average("50m")), 2, "100 100 20", 5),
        ("a huge value saturates", &external_metric(value("1m")), 2, "9223372036854775807 5", i32::MAX),
        ("a huge usage saturates", &cpu, 2, "9223372036854775807 9223372036854775807", 85_899_346),
    ] {
        let (pods, samples) = fleet(pods);
        assert_eq!(propose(spec, replicas, &pods, &samples).map(|it| it.replicas), Ok(expected), "{case}");
    }
}

#[test]
fn the_reported_level_counts_measured_pods_only() {
    for (spec, level) in [
        (utilization("cpu", 50), Level::Utilization { percent: 125, average: 125 }),
        (pods_metric(average("1")), Level::AverageValue(125)),
        (external_metric(value("1")), Level::Value(250)),
        (external_metric(average("1")), Level::AverageValue(63)),
    ] {
        let (pods, samples) = fleet("100 150 ? p?");
        assert_eq!(propose(&spec, 4, &pods, &samples).unwrap().level, level, "{spec}");
    }
}

#[test]
fn errors() {
    for (spec, pods, expected) in [
        (utilization("cpu", 50), "", "no pods returned by selector"),
        (utilization("cpu", 50), "u100 ? t100", "did not receive metrics for targeted pods"),
        (utilization("example.com/gpu", 50), "1", "missing request for example.com/gpu in container app of Pod p0"),
        (container_utilization("db", 50), "?", "container db not found in Pod p0"),
        (external_metric(value("1")), "", "unable to calculate ready pods"),
        (pods_metric(value("1")), "1", "invalid Pods metric source"),
        (json!({"type": "Other"}), "1", "unknown metric source type"),
    ] {
        let (pods, samples) = fleet(pods);
        let error = propose(&spec, 2, &pods, &samples).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
    let zero = pod(0, json!({"spec": {"containers": [container("app", "0")]}}));
    assert!(propose(&utilization("cpu", 50), 1, &[zero], &[sample(0, 5)]).unwrap_err().contains("zero"));
}

#[test]
fn cpu_samples_of_starting_pods_are_not_trusted() {
    for (case, changes, expected) in [
        ("ready for a whole window", readiness("True", -60, -15), Class::Measured(7)),
        ("ready within the window", readiness("True", -60, -14), Class::Unready),
        ("ready after the sample", readiness("True", -60, 1), Class::Unready),
        ("unready while starting", readiness("False", -299, -100), Class::Unready),
        ("never ready", readiness("False", -600, -571), Class::Unready),
        ("ready once", readiness("False", -600, -570), Class::Measured(7)),
        ("ready again long after the start", readiness("True", -600, -1), Class::Measured(7)),
        ("no Ready condition", json!({"status": {"conditions": []}}), Class::Unready),
        ("no start time", json!({"status": {"startTime": null}}), Class::Unready),
    ] {
        assert_eq!(classify(&pod(0, changes), Some(&sample(0, 7)), Some("cpu"), at(0)), expected, "{case}");
    }
    let brief = Sample { window: Duration::from_millis(500), ..sample(0, 7) };
    assert_eq!(classify(&pod(0, json!({})), Some(&brief), Some("cpu"), at(0)), Class::Missing);
    assert_eq!(classify(&pod(0, json!({})), Some(&brief), Some("memory"), at(0)), Class::Measured(7));
}

#[test]
fn requests() {
    let mut sidecar = container("proxy", "20m");
    sidecar["restartPolicy"] = "Always".into();
    let inits = json!({"initContainers": [container("setup", "900m"), sidecar]});
    let partial = json!({"containers": [container("app", "100m"), {"name": "bare"}]});
    let pod_level = |requests: Value| json!({"resources": {"requests": requests}});
    let mut only_pod_level = pod_level(json!({"memory": "1Gi"}));
    only_pod_level["containers"] = json!([{"name": "bare"}]);
    for (spec, container, expected) in [
        (inits.clone(), None, Ok(120)),
        (inits.clone(), Some("proxy"), Ok(20)),
        (inits, Some("setup"), Err("container setup not found in Pod p0")),
        (partial.clone(), None, Err("missing request for cpu in container bare of Pod p0")),
        (partial, Some("app"), Ok(100)),
        (pod_level(json!({"cpu": "2"})), None, Ok(2000)),
        (pod_level(json!({"cpu": "2"})), Some("app"), Ok(100)),
        (pod_level(json!({"memory": "1Gi"})), None, Ok(100)),
        (only_pod_level, None, Err("missing pod-level request for cpu in Pod p0")),
    ] {
        let pod = pod(0, json!({"spec": spec}));
        assert_eq!(request(&pod, "cpu", container), expected.map_err(str::to_owned), "{spec}");
    }
}
