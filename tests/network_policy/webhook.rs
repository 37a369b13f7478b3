//! An admission webhook in an isolated Pod on the agent. It matches every request, also while the cluster reboots.

use apiserver_webhook::testing::Authority;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE;
use testkit::{debian, wait_for};

use crate::lab::Lab;

const PORT: u16 = 8443;

/// A v1beta1 response need not repeat the request's UID, so nginx can be the webhook.
const NGINX: &str = r#"
daemon off;
user root;
pid /tmp/nginx.pid;
events {}
http {
    access_log off;
    server {
        listen 8443 ssl;
        ssl_certificate /webhook/tls.crt;
        ssl_certificate_key /webhook/tls.key;
        default_type application/json;
        location /allow { return 200 '{"response": {"allowed": true}}'; }
        location /deny { return 200 '{"response": {"allowed": false, "status": {"message": "from the Pod"}}}'; }
    }
}
"#;

#[test]
#[ignore = "needs root, 2 nodes, nft, nginx"]
fn a_webhook_on_another_node_is_reached_and_returns_after_a_reboot() {
    let mut lab = Lab::start();
    let image = lab.machines.home().join("nginx.tar");
    debian::nginx().unwrap().write(&image).unwrap();
    lab.cox(2, &["image", "load", image.to_str().unwrap()]);
    let authority = Authority::new();
    lab.apply(&workload(&authority));
    lab.kubectl.wait_ready("guard").unwrap();
    assert!(lab.table(2).is_some(), "the NetworkPolicy is not enforced");
    lab.apply(&[configuration(&authority)]);
    wait_until_in_force(&lab, "before");

    for number in [2, 1] {
        lab.machines.cut_power(number);
    }
    lab.machines.boot(1).unwrap();
    lab.cox(1, &["server", "--detach"]);
    lab.kubectl = lab.machines.kubectl().unwrap();
    let refused = lab.kubectl.kubectl_fails(&["create", "configmap", "during"]).unwrap();
    assert!(refused.contains("failed calling webhook \"allow.example.com\""), "{refused}");
    let events = ["events", "--field-selector", "reason=FailedCallingWebhook"];
    let count = |events: &Value| events["items"].as_array().map_or(0, Vec::len);
    lab.kubectl.wait(&events, "an Event about the webhook", |events| count(events) == 1).unwrap();
    wait_for("cox status to report the webhook", PATIENCE, || {
        let status = String::from_utf8(lab.machines.cox(1, &["status"])?.output()?.stdout)?;
        anyhow::ensure!(status.contains("webhook allow.example.com is down"), "{status}");
        Ok(Some(()))
    })
    .unwrap();

    lab.machines.boot(2).unwrap();
    lab.start_agent(&[]);
    wait_until_in_force(&lab, "after");
    lab.kubectl.wait(&events, "the Event to be deleted", |events| count(events) == 0).unwrap();
}

/// Waits until the webhook denies a Secret and allows a ConfigMap.
fn wait_until_in_force(lab: &Lab, name: &str) {
    wait_for("the webhook to deny a Secret", PATIENCE, || {
        let refused = lab.kubectl.kubectl_fails(&["create", "secret", "generic", name, "--dry-run=server"])?;
        anyhow::ensure!(refused.contains("\"deny.example.com\" denied the request: from the Pod"), "{refused}");
        Ok(Some(()))
    })
    .unwrap();
    wait_for("a write", PATIENCE, || lab.kubectl.kubectl(&["create", "configmap", name]).map(Some)).unwrap();
}

fn workload(authority: &Authority) -> [Value; 4] {
    let (certificate, key) = authority.issue(&["guard.default.svc"]);
    let metadata = json!({"name": "guard", "labels": {"app": "guard"}});
    [
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata,
            "spec": {"podSelector": {"matchLabels": {"app": "guard"}}, "ingress": [{"ports": [{"port": PORT}]}]}}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata,
            "stringData": {"tls.crt": certificate, "tls.key": key, "nginx.conf": NGINX}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata,
            "spec": {"selector": {"app": "guard"}, "ports": [{"port": 443, "targetPort": PORT}]}}),
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {
            "nodeName": "m2",
            "volumes": [{"name": "files", "secret": {"secretName": "guard"}}],
            "containers": [{"name": "nginx", "image": "nginx:dev",
                "command": ["/usr/sbin/nginx", "-e", "stderr", "-c", "/webhook/nginx.conf"],
                "volumeMounts": [{"name": "files", "mountPath": "/webhook"}]}],
        }}),
    ]
}

fn configuration(authority: &Authority) -> Value {
    let hook = |path: &str, resource: &str| {
        json!({
            "name": format!("{path}.example.com"), "admissionReviewVersions": ["v1beta1"], "sideEffects": "None",
            "timeoutSeconds": 3,
            "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]}],
            "clientConfig": {"service": {"namespace": "default", "name": "guard", "path": format!("/{path}")},
                "caBundle": STANDARD.encode(authority.pem())},
        })
    };
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "guard"}, "webhooks": [hook("allow", "*/*"), hook("deny", "secrets")]})
}
