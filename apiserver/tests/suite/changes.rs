//! Patches, server-side apply, scale, eviction: changes that are not a whole object.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use crate::support::{Cluster, PATIENCE, cluster};
use json::{Value, json};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS: &str = "/api/v1/namespaces/default/pods";

async fn deployment(c: &Cluster) -> Value {
    let body = r#"{"metadata":{"name":"d"},"spec":{"selector":{"matchLabels":{"a":"b"}},"template":{
        "metadata":{"labels":{"a":"b"}},
        "spec":{"containers":[{"name":"c","image":"i:1"},{"name":"e","image":"j:1"}]}}}}"#;
    c.post(DEPLOYMENTS, body).await.expect(201)
}

#[tokio::test]
async fn each_kind_of_patch_changes_what_it_says() {
    let c = cluster().await;
    deployment(&c).await;
    let path = format!("{DEPLOYMENTS}/d");
    let strategic = r#"{"spec":{"template":{"spec":{"containers":[{"name":"c","image":"i:2"}]}}}}"#;
    let patched = c.patch(&path, "application/strategic-merge-patch+json", strategic).await.expect(200);
    let containers = &patched["spec"]["template"]["spec"]["containers"];
    assert_eq!((&containers[0]["image"], &containers[1]["image"]), (&json!("i:2"), &json!("j:1")));
    assert_eq!(patched["metadata"]["generation"], 2);
    let merge = r#"{"metadata":{"labels":{"x":"y"}}}"#;
    let patched = c.patch(&path, "application/merge-patch+json", merge).await.expect(200);
    assert_eq!((&patched["metadata"]["labels"]["x"], &patched["metadata"]["generation"]), (&json!("y"), &json!(2)));
    let operations = r#"[{"op":"replace","path":"/spec/replicas","value":4}]"#;
    let patched = c.patch(&path, "application/json-patch+json", operations).await.expect(200);
    assert_eq!(patched["spec"]["replicas"], 4);
    let failing = r#"[{"op":"test","path":"/spec/replicas","value":5}]"#;
    assert_eq!(c.patch(&path, "application/json-patch+json", failing).await.code, 422);
    assert_eq!(c.patch(&path, "application/merge-patch+json", "{").await.code, 400);
    assert_eq!(c.patch(&path, "text/plain", "{}").await.code, 415);
    assert_eq!(c.patch(&format!("{DEPLOYMENTS}/none"), "application/merge-patch+json", "{}").await.code, 404);
    let stale = r#"{"metadata":{"resourceVersion":"1"}}"#;
    assert_eq!(c.patch(&path, "application/merge-patch+json", stale).await.code, 409);
}

#[tokio::test]
async fn apply_owns_what_it_applied() {
    let c = cluster().await;
    let path = "/api/v1/namespaces/default/configmaps/a";
    let config = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\ndata:\n  k: v\n  l: w\n";
    let apply = "application/apply-patch+yaml";
    let missing = c.patch(path, apply, config).await;
    assert_eq!((missing.code.as_u16(), missing.message().contains("fieldManager: Required value")), (422, true));
    c.patch(&format!("{path}?fieldManager=one"), apply, config).await.expect(201);
    let other = config.replace("k: v", "k: x");
    let conflict = c.patch(&format!("{path}?fieldManager=two"), apply, &other).await;
    assert_eq!(conflict.code, 409);
    assert!(conflict.message().contains("conflict with \"one\""), "{}", conflict.message());
    let forced = c.patch(&format!("{path}?fieldManager=two&force=true"), apply, &other).await.expect(200);
    assert_eq!(forced["data"]["k"], "x");
    let less = config.replace("  l: w\n", "").replace("k: v", "k: x");
    c.patch(&format!("{path}?fieldManager=two&force=true"), apply, &less).await.expect(200);
    let left = c.patch(&format!("{path}?fieldManager=one&force=true"), apply, &less).await.expect(200);
    assert_eq!(left["data"], json!({"k": "x"}), "what nobody applies any more goes");
}

#[tokio::test]
async fn a_scale_is_a_view_of_its_object() {
    let c = cluster().await;
    deployment(&c).await;
    let path = format!("{DEPLOYMENTS}/d/scale");
    let scale = c.get(&path).await.expect(200);
    assert_eq!((&scale["kind"], &scale["spec"]["replicas"]), (&json!("Scale"), &json!(1)));
    assert_eq!(scale["status"]["selector"], "a=b");
    let mut more = scale.clone();
    more["spec"]["replicas"] = json!(7);
    assert_eq!(c.put(&path, &more.to_string()).await.expect(200)["spec"]["replicas"], 7);
    assert_eq!(c.put(&path, &more.to_string()).await.code, 409, "of an older version");
    let patch = r#"{"spec":{"replicas":2}}"#;
    c.patch(&path, "application/merge-patch+json", patch).await.expect(200);
    let object = c.get(&format!("{DEPLOYMENTS}/d")).await.expect(200);
    assert_eq!((&object["spec"]["replicas"], &object["metadata"]["generation"]), (&json!(2), &json!(3)));
}

#[tokio::test]
async fn an_eviction_respects_the_budget() {
    let c = cluster().await;
    c.post("/api/v1/namespaces/default/serviceaccounts", r#"{"metadata":{"name":"default"}}"#).await.expect(201);
    let pod = r#"{"metadata":{"name":"p","labels":{"a":"b"}},"spec":{"containers":[{"name":"c","image":"i"}]}}"#;
    c.post(PODS, pod).await.expect(201);
    let running = r#"{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}"#;
    c.patch(&format!("{PODS}/p/status"), "application/merge-patch+json", running).await.expect(200);
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget = r#"{"metadata":{"name":"b"},"spec":{"minAvailable":1,"selector":{"matchLabels":{"a":"b"}}}}"#;
    c.post(budgets, budget).await.expect(201);
    let status = |allowed: i64| {
        format!(
            r#"{{"status":{{"observedGeneration":1,"disruptionsAllowed":{allowed},"currentHealthy":1,"desiredHealthy":1,
            "expectedPods":1}}}}"#
        )
    };
    c.patch(&format!("{budgets}/b/status"), "application/merge-patch+json", &status(0)).await.expect(200);
    let eviction = r#"{"metadata":{"name":"p"}}"#;
    let refused = c.post(&format!("{PODS}/p/eviction"), eviction).await;
    assert_eq!(refused.code, 429);
    assert_eq!(refused.json()["details"]["causes"][0]["reason"], "DisruptionBudget");
    c.patch(&format!("{budgets}/b/status"), "application/merge-patch+json", &status(1)).await.expect(200);
    c.post(&format!("{PODS}/p/eviction"), eviction).await.expect(201);
    assert_eq!(c.get(&format!("{PODS}/p")).await.code, 404);
    let spent = c.get(&format!("{budgets}/b")).await.expect(200);
    assert_eq!(spent["status"]["disruptionsAllowed"], 0);
    assert!(spent["status"]["disruptedPods"]["p"].is_string());
    let condition = &spent["status"]["conditions"][0];
    assert_eq!((&condition["status"], &condition["reason"]), (&json!("False"), &json!("InsufficientPods")));

    c.post(PODS, pod).await.expect(201);
    c.patch(&format!("{PODS}/p/status"), "application/merge-patch+json", running).await.expect(200);
    let corrupt = r#"{"metadata":{"name":"p"},
        "deleteOptions":{"ignoreStoreReadErrorWithClusterBreakingPotential":true}}"#;
    assert_eq!(c.post(&format!("{PODS}/p/eviction"), corrupt).await.code, 422);
    let unconfirmed: Vec<_> = (0..2001).map(|pod| format!(r#""p{pod}":"2026-01-01T00:00:00Z""#)).collect();
    let full = format!(r#"{{"status":{{"disruptionsAllowed":1,"disruptedPods":{{{}}}}}}}"#, unconfirmed.join(","));
    c.patch(&format!("{budgets}/b/status"), "application/merge-patch+json", &full).await.expect(200);
    assert_eq!(c.post(&format!("{PODS}/p/eviction"), eviction).await.code, 403);
}

#[tokio::test]
async fn an_eviction_marks_the_pod_as_a_disruption_target() {
    let c = cluster().await;
    c.post("/api/v1/namespaces/default/serviceaccounts", r#"{"metadata":{"name":"default"}}"#).await.expect(201);
    let pod = r#"{"metadata":{"name":"p"},"spec":{"nodeName":"n","containers":[{"name":"c","image":"i"}]}}"#;
    let created = c.post(PODS, pod).await.expect(201);
    let (path, eviction) = (format!("{PODS}/p"), format!("{PODS}/p/eviction"));
    let with = |options: Value| json!({"metadata": {"name": "p"}, "deleteOptions": options}).to_string();

    c.post(&eviction, &with(json!({"dryRun": ["All"]}))).await.expect(201);
    assert_eq!(c.post(&eviction, &with(json!({"preconditions": {"uid": "another"}}))).await.code, 409);
    assert_eq!(c.get(&path).await.expect(200), created);

    let version = created["metadata"]["resourceVersion"].clone();
    c.post(&eviction, &with(json!({"preconditions": {"resourceVersion": version}}))).await.expect(201);
    let evicted = c.get(&path).await.expect(200);
    assert!(evicted["metadata"]["deletionTimestamp"].is_string());
    let condition = &evicted["status"]["conditions"][0];
    assert_eq!((&condition["type"], &condition["status"]), (&json!("DisruptionTarget"), &json!("True")));
    assert_eq!(condition["reason"], "EvictionByEvictionAPI");
}

#[tokio::test]
async fn what_every_cluster_has_comes_back_when_it_is_deleted() {
    let c = cluster().await;
    let path = "/api/v1/namespaces/default/services/kubernetes";
    let before = c.get(path).await.expect(200);
    c.delete(path).await.expect(200);
    let back = async {
        loop {
            let answer = c.get(path).await;
            if answer.code == 200 {
                return answer.json();
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    let after = tokio::time::timeout(PATIENCE, back).await.expect("the Service comes back");
    assert_ne!(after["metadata"]["uid"], before["metadata"]["uid"]);
    assert_eq!(after["spec"]["clusterIP"], before["spec"]["clusterIP"]);
}

const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
const LEVELS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations";
const MERGE: &str = "application/merge-patch+json";

#[tokio::test]
async fn priorities_are_put_in_order_but_for_those_that_a_user_keeps() {
    let c = cluster().await;
    let probes = format!("{SCHEMAS}/probes");
    let (dangles, precedence) = ("/status/conditions/0/status", "/spec/matchingPrecedence");
    let before = c.until_is(&probes, dangles, &json!("False")).await;
    assert_eq!(before["spec"]["matchingPrecedence"], 2);
    c.delete(&probes).await.expect(200);
    let after = c.until_is(&probes, dangles, &json!("False")).await;
    assert_ne!(after["metadata"]["uid"], before["metadata"]["uid"]);
    // A change of what the server looks after does not last, one of what was taken from it does.
    c.patch(&probes, MERGE, r#"{"spec":{"matchingPrecedence":7}}"#).await.expect(200);
    c.until_is(&probes, precedence, &json!(2)).await;
    let mine = r#"{"metadata":{"annotations":{"apf.kubernetes.io/autoupdate-spec":"false"}},
        "spec":{"matchingPrecedence":7,"priorityLevelConfiguration":{"name":"mine"}}}"#;
    c.patch(&probes, MERGE, mine).await.expect(200);
    // The condition is written when all else was looked at.
    let kept = c.until_is(&probes, dangles, &json!("True")).await;
    assert_eq!(kept.pointer(precedence), Some(&json!(7)));
    let level =
        r#"{"metadata":{"name":"mine"},"spec":{"type":"Limited","limited":{"limitResponse":{"type":"Reject"}}}}"#;
    c.post(LEVELS, level).await.expect(201);
    c.until_is(&probes, dangles, &json!("False")).await;
}

#[tokio::test]
async fn every_group_version_has_its_apiservice_and_a_second_server_writes_none() {
    let c = cluster().await;
    let path = "/apis/apiregistration.k8s.io/v1/apiservices";
    let available = "/status/conditions/0/reason";
    let apps = c.until_is(&format!("{path}/v1.apps"), available, &json!("Local")).await;
    let spec = json!({"group": "apps", "version": "v1", "groupPriorityMinimum": 17800, "versionPriority": 15});
    assert_eq!(apps["spec"], spec);
    assert_eq!(apps["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"], "onstart");
    c.until_is(&format!("{SCHEMAS}/catch-all"), "/status/conditions/0/status", &json!("False")).await;
    let all = async |c: &Cluster| {
        let mut versions = Vec::new();
        for path in [path, SCHEMAS, LEVELS] {
            let list = c.get(path).await.expect(200);
            let items = list["items"].as_array().unwrap().clone();
            versions.extend(items.into_iter().map(|item| item["metadata"]["resourceVersion"].clone()));
        }
        versions
    };
    // The conditions of the FlowSchemas are the last that the server writes.
    for schema in c.get(SCHEMAS).await.expect(200)["items"].as_array().unwrap() {
        let name = schema["metadata"]["name"].as_str().unwrap();
        c.until_is(&format!("{SCHEMAS}/{name}"), "/status/conditions/0/type", &json!("Dangling")).await;
    }
    let before = all(&c).await;
    assert!(before.len() >= 40, "{} objects", before.len());
    let second = crate::support::over(c.store.clone()).await;
    let marker = format!("{SCHEMAS}/marker");
    second.post(SCHEMAS, r#"{"metadata":{"name":"marker"},"spec":{"priorityLevelConfiguration":{"name":"a"}}}"#).await;
    second.until_is(&marker, "/status/conditions/0/status", &json!("True")).await;
    second.delete(&marker).await.expect(200);
    assert_eq!(all(&second).await, before);
}

/// A path of the group that says which addresses Services can have.
fn networking(rest: &str) -> String {
    format!("/apis/networking.k8s.io/v1/{rest}")
}

#[tokio::test]
async fn services_have_their_addresses_from_networks_and_noted() {
    let c = cluster().await;
    let c = &c;
    let own = c.get(&networking("servicecidrs/kubernetes")).await.expect(200);
    assert_eq!(own["spec"]["cidrs"], json!(["10.96.0.0/12"]));
    c.until_is(&networking("servicecidrs/kubernetes"), "/status/conditions/0/status", &json!("True")).await;

    // An address of another network can be had as soon as there is the network, and not when it ends.
    let services = "/api/v1/namespaces/default/services";
    let create = |name: &str, ip: &str| {
        let body = json!({"metadata": {"name": name}, "spec": {"clusterIP": ip, "ports": [{"port": 80}]}});
        async move { c.post(services, &body.to_string()).await }
    };
    let outside = create("a", "203.0.113.10").await.expect(422)["message"].to_string();
    assert!(outside.contains("the provided network does not match the current range"), "{outside}");
    let network =
        r#"{"metadata":{"name":"more","finalizers":["example.com/held"]},"spec":{"cidrs":["203.0.113.0/24"]}}"#;
    c.post(&networking("servicecidrs"), network).await.expect(201);
    create("a", "203.0.113.10").await.expect(201);
    c.delete(&networking("servicecidrs/more")).await.expect(200);
    create("b", "203.0.113.11").await.expect(422);

    // Each Service's address is an object that says so, for as long as there is the Service.
    let address = networking("ipaddresses/203.0.113.10");
    let noted = c.until_is(&address, "/spec/parentRef/name", &json!("a")).await;
    assert_eq!(noted["spec"]["parentRef"], json!({"resource": "services", "namespace": "default", "name": "a"}));
    assert_eq!(noted["metadata"]["labels"]["ipaddress.kubernetes.io/managed-by"], "ipallocator.k8s.io");
    c.delete(&address).await.expect(200);
    c.until_is(&address, "/spec/parentRef/name", &json!("a")).await;
    c.delete(&format!("{services}/a")).await.expect(200);
    c.until_is(&address, "/code", &json!(404)).await;

    // What somebody else has noted is taken.
    let other = r#"{"metadata":{"name":"10.96.7.7"},"spec":{"parentRef":{"resource":"gateways","name":"g"}}}"#;
    c.post(&networking("ipaddresses"), other).await.expect(201);
    let taken = create("c", "10.96.7.7").await.expect(422)["message"].to_string();
    assert!(taken.contains("provided IP is already allocated"), "{taken}");
}
