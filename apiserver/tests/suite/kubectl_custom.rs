//! Custom resources with the real kubectl, where there is one: what upstream's conformance suite does with it.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::support::listening::{Listening, listening};
use json::{Value, json};

/// Runs kubectl with something on its standard input; whether it succeeded, and its output.
async fn kubectl(c: &Listening, args: &[&str], input: &str) -> (bool, String) {
    let (kubeconfig, cache) = (c.dir.path().join("kubeconfig"), c.dir.path().join("cache"));
    if !kubeconfig.exists() {
        std::fs::write(&kubeconfig, c.kubeconfig()).unwrap();
    }
    let mut command = Command::new(testkit::tools::program("kubectl"));
    command.arg("--kubeconfig").arg(kubeconfig).arg("--cache-dir").arg(cache).arg("--request-timeout=50s").args(args);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let input = input.to_owned();
    let run = move || {
        let mut child = command.spawn().expect("start kubectl (scripts/install test)");
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

/// The definition of the suite's `works for CRD with validation schema`, in our words.
fn definition() -> Value {
    let text = |description: &str| json!({"type": "string", "description": description});
    let bar = json!({"type": "object", "required": ["name"], "properties": {"name": text("How it is called."),
        "age": text("How old it is."), "feeling": {"type": "string", "enum": ["Great", "Down"]},
        "bazs": {"type": "array", "description": "What it has.", "items": {"type": "string"}}}});
    let number = json!({"type": "integer"});
    let spec = json!({"type": "object", "description": "What is wanted.", "properties": {"replicas": number,
        "bars": {"type": "array", "description": "All bars.", "items": bar}}});
    let status = json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
    let schema =
        json!({"type": "object", "description": "A Foo for tests.", "properties": {"spec": spec, "status": status}});
    let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "foos.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced",
        "names": {"plural": "foos", "singular": "foo", "kind": "Foo", "listKind": "FooList", "shortNames": ["fo"]},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
            "subresources": {"status": {}, "scale": scale},
            "additionalPrinterColumns": [{"name": "Wanted", "type": "integer", "jsonPath": ".spec.replicas"}]}]}})
}

fn foo(spec: &str) -> String {
    format!(r#"{{"apiVersion":"example.com/v1","kind":"Foo","metadata":{{"name":"test"}},"spec":{spec}}}"#)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs kubectl"]
async fn kubectl_works_with_custom_resources() {
    let c = listening().await;
    let good = foo(r#"{"replicas":1,"bars":[{"name":"b"}]}"#);
    let steps: &[(&[&str], String, bool, &str)] = &[
        (&["create", "-f", "-"], definition().to_string(), true, "customresourcedefinition.apiextensions.k8s.io/foos"),
        (&["wait", "--for=condition=Established", "crd/foos.example.com"], String::new(), true, "condition met"),
        (&["create", "-f", "-"], good.clone(), true, "foo.example.com/test created"),
        (&["delete", "foos", "test"], String::new(), true, "\"test\" deleted"),
        (&["apply", "-f", "-"], good.clone(), true, "foo.example.com/test created"),
        (&["apply", "-f", "-"], good.replace(":1", ":2"), true, "foo.example.com/test configured"),
        (&["apply", "--server-side", "--force-conflicts", "-f", "-"], good, true, "serverside-applied"),
        (&["scale", "foo/test", "--replicas=7"], String::new(), true, "scaled"),
        (&["get", "fo"], String::new(), true, "WANTED"),
        (&["get", "fo", "test", "-o", "jsonpath={.spec.replicas}"], String::new(), true, "7"),
        (&["create", "-f", "-"], foo(r#"{"bars":[{"name":"b","feeling":"X"}]}"#), false, "Unsupported value: \"X\""),
        (&["create", "-f", "-"], foo(r#"{"foo":true}"#), false, "unknown field \"spec.foo\""),
        (&["apply", "-f", "-"], foo(r#"{"foo":true}"#), false, "unknown field \"spec.foo\""),
        (&["create", "-f", "-"], foo(r#"{"bars":[{"age":"1"}]}"#), false, "spec.bars[0].name: Required value"),
        (&["explain", "foos"], String::new(), true, "A Foo for tests."),
        (&["explain", "foos.metadata"], String::new(), true, "Standard object's metadata"),
        (&["explain", "foos.spec.bars"], String::new(), true, "bazs\t<[]string>"),
        (&["explain", "foos.spec.bars2"], String::new(), false, "field \"bars2\" does not exist"),
        (&["get", "apiservices", "v1.example.com"], String::new(), true, "Local"),
        (&["delete", "crd", "foos.example.com"], String::new(), true, "deleted"),
        (&["get", "foos"], String::new(), false, "could not find the requested resource"),
    ];
    for (args, input, succeeds, expected) in steps {
        let (good, text) = kubectl(&c, args, input).await;
        assert!(good == *succeeds && text.contains(expected), "kubectl {args:?}: {text}");
    }
    c.stop.cancel();
    c.serving.await.unwrap();
}
