//! Finds the objects that would break in a release that serves Kubernetes 1.36, which cannot report them itself.

use anyhow::{Context as _, Result, ensure};
use client::objects::{Objects, collection};
use json::Value;
use util::terminal::escape_line;

use crate::session::Session;

const PAGE_SIZE: u32 = 500;
/// How many objects the error names.
const MAX_NAMED: usize = 20;
/// The API version, plural and kind of what is checked. ReplicaSets are found through their Pods.
const RESOURCES: [(&str, &str, &str); 7] = [
    ("apps/v1", "deployments", "Deployment"),
    ("apps/v1", "statefulsets", "StatefulSet"),
    ("apps/v1", "daemonsets", "DaemonSet"),
    ("batch/v1", "cronjobs", "CronJob"),
    ("batch/v1", "jobs", "Job"),
    ("v1", "pods", "Pod"),
    ("autoscaling/v2", "horizontalpodautoscalers", "HorizontalPodAutoscaler"),
];

const PROJECTS: &str = "has a podCertificate or clusterTrustBundle source, which the older version would delete";
const CANNOT_WAKE: &str = "names a kind in lower case, so the older version could not wake its target";

/// Fails, and names the objects, if any needs a feature that came with Kubernetes 1.37.
pub(super) async fn check(session: &Session) -> Result<()> {
    let api = Objects::new(session.client.api(&session.url).await?);
    let (mut named, mut count) = (String::new(), 0_usize);
    for (api_version, plural, kind) in RESOURCES {
        let mut visit = |object: &Value| {
            let Some(problem) = problem(kind, object) else { return };
            count += 1;
            if count <= MAX_NAMED {
                let [namespace, name] =
                    ["namespace", "name"].map(|key| object["metadata"][key].as_str().unwrap_or_default());
                named.push_str(&format!("\n  {kind} {namespace}/{} {problem}", escape_line(name)));
            }
        };
        let path = collection(api_version, None, plural);
        let listed = api.for_each(&path, PAGE_SIZE, &mut visit).await;
        client::objects::optional(listed).with_context(|| format!("list {plural}"))?;
    }
    ensure!(
        count == 0,
        "objects that need Kubernetes 1.37 prevent the downgrade ({count} in all):{named}\nhint: change or delete \
         them, and run the command again"
    );
    Ok(())
}

/// Why the object would not work after the downgrade.
fn problem(kind: &str, object: &Value) -> Option<&'static str> {
    let spec = &object["spec"];
    let pod_spec = match kind {
        "HorizontalPodAutoscaler" => return cannot_wake(spec).then_some(CANNOT_WAKE),
        "Pod" if matches!(object["status"]["phase"].as_str(), Some("Succeeded" | "Failed")) => return None,
        "Job" if items(&object["status"]["conditions"]).any(ends_job) => return None,
        "Pod" => spec,
        "CronJob" => &spec["jobTemplate"]["spec"]["template"]["spec"],
        _ => &spec["template"]["spec"],
    };
    let mut sources = items(&pod_spec["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]));
    let is_new = |source: &Value| !source["podCertificate"].is_null() || !source["clusterTrustBundle"].is_null();
    sources.any(is_new).then_some(PROJECTS)
}

fn ends_job(condition: &Value) -> bool {
    matches!(condition["type"].as_str(), Some("Complete" | "Failed")) && condition["status"].as_str() == Some("True")
}

fn cannot_wake(spec: &Value) -> bool {
    let is_lower_case =
        |reference: &Value| reference["kind"].as_str().is_some_and(|kind| kind.starts_with(char::is_lowercase));
    let mut described = items(&spec["metrics"]).map(|metric| &metric["object"]["describedObject"]);
    spec["minReplicas"].as_i64() == Some(0) && (is_lower_case(&spec["scaleTargetRef"]) || described.any(is_lower_case))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn only_objects_that_would_break_prevent_a_downgrade() {
        let pod =
            |source: Value| json!({"spec": {"volumes": [{"emptyDir": {}}, {"projected": {"sources": [source]}}]}});
        let workload = |source: Value| json!({"spec": {"template": pod(source)}});
        let (bundle, certificate) = (|| json!({"clusterTrustBundle": {}}), || json!({"podCertificate": {}}));
        let mut ended = pod(certificate());
        ended["status"] = json!({"phase": "Succeeded"});
        let job = |condition: &str| {
            let mut job = workload(bundle());
            job["status"] = json!({"conditions": [{"type": condition, "status": "True"}]});
            job
        };
        let autoscaler = |min: i64, target: &str, described: &str| {
            let metrics = json!([{"object": {"describedObject": {"kind": described}}}]);
            json!({"spec": {"minReplicas": min, "scaleTargetRef": {"kind": target}, "metrics": metrics}})
        };
        for (kind, object, expected) in [
            ("Pod", pod(certificate()), Some(PROJECTS)),
            ("Pod", pod(json!({"serviceAccountToken": {}})), None),
            ("Pod", ended, None),
            ("Deployment", workload(bundle()), Some(PROJECTS)),
            ("Deployment", json!({"spec": {}}), None),
            ("Job", job("Suspended"), Some(PROJECTS)),
            ("Job", job("Complete"), None),
            ("CronJob", json!({"spec": {"jobTemplate": workload(bundle())}}), Some(PROJECTS)),
            ("HorizontalPodAutoscaler", autoscaler(0, "Deployment", "Service"), None),
            ("HorizontalPodAutoscaler", autoscaler(0, "deployment", "Service"), Some(CANNOT_WAKE)),
            ("HorizontalPodAutoscaler", autoscaler(0, "Deployment", "service"), Some(CANNOT_WAKE)),
            ("HorizontalPodAutoscaler", autoscaler(1, "deployment", "Service"), None),
        ] {
            assert_eq!(problem(kind, &object), expected, "{kind} {object}");
        }
    }
}
