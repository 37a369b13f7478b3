//! What `cox apply` and `cox edit` confirm is what the server stores, also where kubectl's patches go wrong.

use serde_json::{Value, json};
use testkit::net::run;

use crate::api_server::Machine;

fn service(ports: &[&Value]) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "resolver"},
        "spec": {"type": "NodePort", "selector": {"app": "resolver"}, "ports": ports}})
}

fn deployment(spec: Value) -> Value {
    let labels = json!({"app": "web"});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}})
}

/// Applies a manifest, checks that `diff` and a second apply find no change, and returns the stored object.
fn apply(machine: &Machine, manifest: &Value) -> Value {
    machine.write("manifest.json", &manifest.to_string());
    run(&mut machine.cox("apply -f manifest.json")).unwrap();
    run(&mut machine.cox("diff -f manifest.json")).unwrap();
    let again = run(&mut machine.cox("apply -f manifest.json")).unwrap();
    assert!(again.contains("unchanged"), "{again}");
    stored(machine)
}

fn stored(machine: &Machine) -> Value {
    serde_json::from_str(&run(&mut machine.cox("get -f manifest.json -o json")).unwrap()).unwrap()
}

fn port_names(service: &Value) -> Vec<&Value> {
    service["spec"]["ports"].as_array().unwrap().iter().map(|port| &port["name"]).collect()
}

#[test]
#[ignore = "needs root"]
fn applied_and_edited_objects_are_stored_as_written() {
    let machine = Machine::new();
    let _server = machine.start();
    ports_with_one_number(&machine);
    variables_with_one_name(&machine);
    copied_fields_go_with_their_source(&machine);
    force_keeps_the_object_if_the_manifest_is_invalid(&machine);
}

fn ports_with_one_number(machine: &Machine) {
    let (tcp, udp) = (json!({"name": "tcp", "port": 53}), json!({"name": "udp", "port": 53, "protocol": "UDP"}));
    let node_port = apply(machine, &service(&[&tcp]))["spec"]["ports"][0]["nodePort"].clone();
    for ports in [&[&tcp, &udp][..], &[&udp, &tcp], &[&tcp]] {
        let manifest = service(ports);
        let stored = apply(machine, &manifest);
        assert_eq!(port_names(&stored), port_names(&manifest));
        let ports = stored["spec"]["ports"].as_array().unwrap();
        assert_eq!(ports.iter().find(|port| port["name"] == "tcp").unwrap()["nodePort"], node_port);
    }
    apply(machine, &service(&[&tcp, &udp]));

    // The editor changes the second port, while someone else runs another command.
    let edit = |name: &str, meanwhile: &str| {
        let script = format!("sed -i 's/name: udp.*/name: {name}/' \"$1\"\n{} {meanwhile} || true\n", crate::COX);
        machine.write("editor.sh", &script);
        run(machine.cox("edit service resolver").env("KUBE_EDITOR", "sh editor.sh").env("TMPDIR", "."))
    };
    edit("udp2", "label service resolver a=b").unwrap();
    assert_eq!(port_names(&stored(machine)), ["tcp", "udp2"]);
    assert_eq!(stored(machine)["metadata"]["labels"]["a"], "b");
    let rename = r#"patch service resolver --type=json -p '[{"op":"add","path":"/spec/ports/0/name","value":"t"}]'"#;
    edit("udp3", rename).unwrap_err();
    assert_eq!(port_names(&stored(machine)), ["t", "udp2"]);

    // A template can render a key without a value.
    run(&mut machine.cox("delete service resolver")).unwrap();
    let manifest = service(&[&json!({"name": "tcp", "port": 53, "protocol": null}), &udp]);
    machine.write("manifest.json", &manifest.to_string());
    for _ in 0..2 {
        run(&mut machine.cox("apply --server-side -f manifest.json")).unwrap();
        assert_eq!(port_names(&stored(machine)), ["tcp", "udp"]);
    }
}

fn variables_with_one_name(machine: &Machine) {
    let variable = |name: &str, value: &str| json!({"name": name, "value": value});
    let env = |object: Value| object["spec"]["template"]["spec"]["containers"][0]["env"].clone();
    let (first, middle) = (variable("A", "1"), variable("B", "$(A)"));
    for list in [json!([first, middle]), json!([first, middle, variable("A", "2")])] {
        let manifest = deployment(json!({"containers": [{"name": "c", "image": "i", "env": list}]}));
        assert_eq!(env(apply(machine, &manifest)), list);
    }
    run(&mut machine.cox("set env deployment/web A=3")).unwrap();
    assert_eq!(env(stored(machine)), json!([first, middle, variable("A", "3")]));
}

fn copied_fields_go_with_their_source(machine: &Machine) {
    let containers = json!([{"name": "c", "image": "i"}]);
    apply(machine, &deployment(json!({"containers": containers, "serviceAccountName": "admin"})));
    let stored = apply(machine, &deployment(json!({"containers": containers})));
    assert_eq!(stored["spec"]["template"]["spec"]["serviceAccountName"], Value::Null);

    let secret = |data| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": data});
    apply(machine, &secret(json!({"a": "1", "b": "2"})));
    run(&mut machine.cox(r#"patch secret s -p {"stringData":{"other":"3"}}"#)).unwrap();
    let left = json!({"a": "MQ==", "other": "Mw=="});
    assert_eq!(apply(machine, &secret(json!({"a": "1"})))["data"], left);
    let without_values = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}});
    assert_eq!(apply(machine, &without_values)["data"], left);
}

fn force_keeps_the_object_if_the_manifest_is_invalid(machine: &Machine) {
    let force = |manifest: &Value| {
        machine.write("manifest.json", &manifest.to_string());
        run(&mut machine.cox("apply --force -f manifest.json"))
    };
    let before = apply(machine, &deployment(json!({"containers": [{"name": "c", "image": "i"}]})));
    force(&deployment(json!({"containers": [{"name": "Not a name", "image": "i"}]}))).unwrap_err();
    force(&deployment(json!({"containers": [{"name": "c", "imag": "i"}]}))).unwrap_err();
    assert_eq!(stored(machine), before);

    let mut other_selector = deployment(json!({"containers": [{"name": "c", "image": "i"}]}));
    other_selector["spec"]["selector"]["matchLabels"]["tier"] = json!("a");
    other_selector["spec"]["template"]["metadata"]["labels"]["tier"] = json!("a");
    force(&other_selector).unwrap();
    assert_eq!(stored(machine)["spec"]["selector"], other_selector["spec"]["selector"]);

    let before = apply(machine, &service(&[&json!({"name": "tcp", "port": 53})]));
    force(&service(&[&json!({"name": "tcp", "port": 70000})])).unwrap_err();
    assert_eq!(stored(machine)["spec"], before["spec"]);
}
