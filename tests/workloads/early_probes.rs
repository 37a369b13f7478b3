//! Probes just after a container starts. No check needs more than the three extra attempts that a slow node makes too.

use serde_json::{Value, json};

use crate::{cluster, wait};

/// An exec probe that fails until its attempt number `attempt`. Its second regular run is an hour away.
fn succeeds_at(attempt: u32) -> Value {
    let script = format!("echo >> /tmp/attempts; test $(wc -l < /tmp/attempts) -ge {attempt}");
    json!({"exec": {"command": ["sh", "-c", script]}, "periodSeconds": 3600, "timeoutSeconds": 60,
        "failureThreshold": 1})
}

fn pod(name: &str, script: &str, kind: &str, probe: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": [
            {"name": "main", "image": "shell:dev", "command": ["sh", "-c", script], kind: probe}]}})
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_pod_is_ready_without_waiting_for_the_second_regular_probe() {
    const IDLE: &str = "touch /tmp/attempts; exec sleep 3600";
    let cluster = cluster();
    let (mut twice, mut delayed) = (succeeds_at(2), succeeds_at(1));
    twice["successThreshold"] = json!(2);
    delayed["initialDelaySeconds"] = json!(3600);
    let pods = [
        pod("twice", IDLE, "readinessProbe", twice),
        pod("delayed", IDLE, "readinessProbe", delayed),
        // One counted failure would restart these two.
        pod("startup", IDLE, "startupProbe", succeeds_at(3)),
        pod("liveness", IDLE, "livenessProbe", succeeds_at(2)),
        pod("readiness", IDLE, "readinessProbe", succeeds_at(3)),
    ];
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": pods}).to_string()).unwrap();
    wait(&cluster, &["pod/readiness", "pod/startup", "--for=condition=Ready"]);
    wait(&cluster, &["pod/twice", "pod/delayed", "pod/liveness", "--for=jsonpath={.status.phase}=Running"]);

    let probed = "until test -s /tmp/attempts; do sleep 0.1; done";
    cluster.kubectl(&["exec", "liveness", "--", "busybox", "timeout", "100", "sh", "-c", probed]).unwrap();

    // Only the regular readiness probes are reported.
    let failed = ["readiness", "twice"];
    let failures = |events: &Value, pod: &str| -> i64 {
        let own = events["items"].as_array().unwrap().iter().filter(|event| event["involvedObject"]["name"] == pod);
        own.map(|event| event["count"].as_i64().unwrap_or(1)).sum()
    };
    let reported = |events: &Value| failed.iter().all(|pod| failures(events, pod) > 0);
    let events = cluster.wait(&["events", "--field-selector=reason=Unhealthy"], "probe failures", reported).unwrap();
    let counts = ["readiness", "twice", "liveness", "startup"].map(|pod| failures(&events, pod));
    assert_eq!(counts, [1, 1, 0, 0], "{events:#}");

    for (pod, want) in [("readiness", 3), ("startup", 3), ("twice", 1), ("liveness", 1), ("delayed", 0)] {
        let attempts = cluster.kubectl(&["exec", pod, "--", "sh", "-c", "touch /tmp/attempts; wc -l < /tmp/attempts"]);
        assert_eq!(attempts.unwrap().trim(), want.to_string(), "attempts of {pod}");
    }
}
