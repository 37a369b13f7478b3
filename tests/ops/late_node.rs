//! A server keeps running while a dead webhook keeps its node from registering.

use serde_json::json;
use testkit::Machines;

use crate::support::{COX, assert_contains, command, cox, eventually, output};

#[test]
#[ignore = "needs root, 1 node"]
fn the_api_stays_up_so_that_the_webhook_can_be_deleted() {
    let machines = Machines::new(COX, 1).unwrap();
    cox(&machines, 1, "up --detach");
    let admin = machines.kubectl().unwrap();
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "dead"},
        "webhooks": [{
            "name": "dead.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["nodes"]}],
            "clientConfig": {"service": {"namespace": "default", "name": "missing"}},
        }],
    });
    admin.feed(&["create", "-f", "-"], &configuration.to_string()).unwrap();
    admin.kubectl(&["delete", "node", "m1", "--wait=false"]).unwrap();
    cox(&machines, 1, "down");

    let cause = "failed calling webhook \"dead.example.com\"";
    let error = output(command(&machines, 1, "up --detach").env("COX_READY_TIMEOUT", "1s"), false);
    for part in ["error: node m1 is not Ready after 1 s", cause, "the API server is running"] {
        assert_contains(&error, part);
    }
    let status = || String::from_utf8(command(&machines, 1, "status").output().unwrap().stdout).unwrap();
    assert_contains(&status(), "node m1 has not become Ready: the API server rejects its Node");

    admin.kubectl(&["delete", "validatingwebhookconfiguration", "dead"]).unwrap();
    // The start completes: it is what sets the role label.
    eventually("the node is Ready and has its role", || {
        let nodes = admin.kubectl(&["get", "nodes", "--no-headers"]).unwrap();
        nodes.contains(" Ready ") && nodes.contains("control-plane")
    });
    assert!(!status().contains("has not become Ready"));
}
