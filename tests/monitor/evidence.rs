//! What a node reports about its Pods and itself, and who may read it.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::{Cluster, images, wait_for};

use crate::COX;

fn pod(name: &str, command: &[&str]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "main", "image": "shell:dev", "command": command}],
        },
    })
}

/// Waits until a Pod's evidence has this value at a JSON pointer, and returns all of it.
fn wait_for_evidence(cluster: &Cluster, name: &str, pointer: &str, expected: &Value) -> Result<Value> {
    let path = format!("/cox/monitor/evidence/pod?namespace=default&name={name}");
    wait_for(pointer, TIMEOUT, || {
        let evidence: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", &path])?)?;
        ensure!(evidence.pointer(pointer) == Some(expected), "{name}: {evidence}");
        Ok(Some(evidence))
    })
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_node_reports_sockets_lookups_drops_and_failed_execs_to_those_who_may_see_the_pod() -> Result<()> {
    let cluster = Cluster::up(COX, &["--disable=history"])?;
    let image = images::shell()?.file("/crlf.sh", b"#!/bin/sh\r\n", 0o755).file("/app/run", b"#!/bin/sh\n", 0o755);
    cluster.load(&image.file("/opt/tool", b"#!/bin/sh\n", 0o644))?;
    let deny = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"},
        "spec": {"podSelector": {"matchLabels": {"app": "server"}}},
    });
    let mut hidden = pod("hidden", &["/app/run"]);
    hidden["spec"]["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
    hidden["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/app"}]);
    let server = pod("server", &["httpd", "-f", "-p", "127.0.0.1:8080"]);
    // The volume is not to blame for a program that lies elsewhere in PATH.
    let mut plain = hidden.clone();
    plain["metadata"]["name"] = "plain".into();
    plain["spec"]["containers"][0]["command"] = json!(["tool"]);
    plain["spec"]["containers"][0]["env"] = json!([{"name": "PATH", "value": "/app/bin:/opt"}]);
    for object in [deny, server, hidden, plain, pod("crlf", &["/crlf.sh"])] {
        cluster.apply(&object.to_string())?;
    }
    let server_ip = cluster.wait_ready("server")?["status"]["podIP"].as_str().unwrap().to_owned();
    let script = format!(
        "while true; do nslookup -type=a kubernetes.default.svc.cluster.local; \
         nslookup -type=a nobody.default.svc.cluster.local; nc -w 1 {server_ip} 8080; sleep 1; done"
    );
    cluster.apply(&pod("client", &["sh", "-c", &script]).to_string())?;
    let client_ip = cluster.wait_ready("client")?["status"]["podIP"].clone();

    let drops = json!([{"direction": "Ingress", "peer": client_ip, "protocol": "TCP", "port": 8080}]);
    wait_for_evidence(&cluster, "server", "/drops", &drops)?;
    let sockets = json!([{"protocol": "TCP", "address": "127.0.0.1", "port": 8080}]);
    wait_for_evidence(&cluster, "server", "/sockets", &sockets)?;
    let client =
        wait_for_evidence(&cluster, "client", "/failedLookups/0/name", &json!("nobody.default.svc.cluster.local"))?;
    assert_eq!(client["failedLookups"].as_array().map(Vec::len), Some(1), "{client}");
    for (name, reason) in [("crlf", "CrlfLineEnds"), ("hidden", "HiddenByMount"), ("plain", "NotExecutable")] {
        wait_for_evidence(&cluster, name, "/containers/0/execFailure/reason", &json!(reason))?;
    }
    // A node that responds late is left out.
    let node = wait_for("the node's evidence", TIMEOUT, || {
        let all: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", "/cox/monitor/evidence/nodes"])?)?;
        Ok(all["nodes"].get(0).cloned())
    })?;
    assert!(node["disks"][0]["space"]["capacity"].as_u64() > Some(0), "{node}");
    assert!(node["certificates"].as_array().unwrap().iter().any(|it| it["name"] == "pki/ca.crt"), "{node}");

    for route in ["pod?namespace=default&name=server", "nodes", "ingresses?namespace=default"] {
        let refused =
            cluster.kubectl_fails(&["--as=nobody", "get", "--raw", &format!("/cox/monitor/evidence/{route}")])?;
        assert!(refused.contains("(Forbidden)") && refused.contains("User \"nobody\" cannot"), "{refused}");
    }
    refused_requests_become_events_of_their_pod(&cluster)?;
    let disabled = cluster.kubectl_fails(&["get", "--raw", "/cox/monitor/logs?namespace=default"])?;
    assert!(disabled.contains("--disable history"), "{disabled}");
    assert!(!cluster.dir.join("history").exists());
    Ok(())
}

fn refused_requests_become_events_of_their_pod(cluster: &Cluster) -> Result<()> {
    let bound = ["create", "token", "default", "--bound-object-kind=Pod", "--bound-object-name=client"];
    let token = format!("--token={}", cluster.kubectl(&bound)?.trim());
    cluster.kubectl(&["config", "set-credentials", "pod", &token])?;
    for _ in 0..3 {
        cluster.kubectl_fails(&["--user=pod", "get", "deployments", "-n", "kube-system"])?;
    }
    let selected = ["events", "--field-selector=reason=RequestForbidden,involvedObject.name=client"];
    let events = cluster.wait(&selected, "the refusal", |list| list["items"][0].is_object())?;
    let [event] = events["items"].as_array().unwrap().as_slice() else { anyhow::bail!("not one event: {events}") };
    let request = r#"{"group":"apps","namespace":"kube-system","resource":"deployments","verb":"list"}"#;
    assert_eq!(event["metadata"]["annotations"]["coxswain.io/request"], request);
    Ok(())
}
