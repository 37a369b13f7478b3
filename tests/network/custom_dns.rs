//! Pods on a server and on an agent resolve names as the ConfigMap `coredns-custom` says. The client is busybox's
//! nslookup, and the upstream servers are dnsmasq.

use anyhow::ensure;
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE;
use testkit::{Kubectl, Machines, Service, wait_for};

use super::{COX, assert_contains, cox, shell};

const OFFICE: &str = "172.31.99.53";
/// The nodes' name server. It has an address for every name, so a leaked query does not fail.
const PUBLIC: &str = "172.31.99.54";
const PUBLIC_ANSWER: &str = "Address: 203.0.113.7";

fn dnsmasq(machines: &Machines, ip: &str, records: &str) -> Service {
    shell(machines, 1, &format!("ip address add {ip}/24 dev eth0"));
    let mut command = machines.machine(1).command("/usr/sbin/dnsmasq").unwrap();
    command.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces"]);
    command.args(["--log-queries", &format!("--listen-address={ip}"), &format!("--address={records}")]);
    Service::start(&mut command, &machines.home().join(ip)).unwrap()
}

fn apply(api: &Kubectl, name: &str, data: &Value) {
    let metadata = json!({"name": name, "namespace": "kube-system"});
    api.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}).to_string())
        .unwrap();
}

/// Waits until nslookup prints `expected` in the Pods of both nodes.
#[track_caller]
fn resolves(api: &Kubectl, name: &str, expected: &str) {
    let script = format!("/bin/busybox nslookup -type=a {name}. 2>&1 || true");
    for pod in ["idle-1", "idle-2"] {
        let lookup = || {
            let output = api.kubectl(&["exec", pod, "--", "/bin/busybox", "sh", "-c", &script])?;
            ensure!(output.contains(expected), "{output}");
            Ok(Some(()))
        };
        wait_for(&format!("{name} to give {expected} in {pod}"), PATIENCE, lookup).unwrap();
    }
}

#[track_caller]
fn has_event(api: &Kubectl, config_map: &str, text: &str) {
    let selector = format!("--field-selector=involvedObject.kind=ConfigMap,involvedObject.name={config_map}");
    api.wait(&["events", "--namespace=kube-system", &selector], text, |all| all.to_string().contains(text)).unwrap();
}

#[test]
#[ignore = "needs root, 2 nodes, dnsmasq"]
fn zones_hosts_and_rewrites_apply_live_on_every_node() {
    let machines = Machines::new(COX, 2).unwrap();
    let _servers = [dnsmasq(&machines, OFFICE, "/office.test/10.1.2.9"), dnsmasq(&machines, PUBLIC, "/#/203.0.113.7")];
    let resolv_conf = machines.home().join("resolv.conf");
    std::fs::write(&resolv_conf, format!("nameserver {PUBLIC}\n")).unwrap();
    let flags = format!("--detach --kubelet-arg=resolv-conf={}", resolv_conf.display());
    cox(&machines, 1, &format!("server {flags}"));
    let (api, token) = (machines.kubectl().unwrap(), cox(&machines, 1, "token create"));
    let mut data = json!({
        "office.server": format!("office.test:53 {{\n  errors\n  cache 30\n  forward . {OFFICE}\n}}\n"),
        "home.server": "home.test:53 {\n  hosts {\n    10.1.2.4 nas.home.test\n  }\n  prometheus :9153\n}\n",
        "lab.server": "lab.test:53 {\n  file lab.db\n  forward . /etc/resolv.conf\n}\n",
        "names.override": "rewrite name api.test kubernetes.default.svc.cluster.local\n\
                           rewrite name suffix .work.test .office.test answer auto\n",
    });
    // The server sees it appear, and the agent finds it at its start.
    apply(&api, "coredns-custom", &data);
    let error = "lab.server, line 2: the directive `file` is not supported";
    has_event(&api, "coredns-custom", error);
    cox(&machines, 2, &format!("agent --server https://{}:6443 --token {token} {flags}", machines.machine(1).ip));
    machines.start_idle_pods(2).unwrap();

    resolves(&api, "git.office.test", "Address: 10.1.2.9");
    resolves(&api, "nas.home.test", "Address: 10.1.2.4");
    resolves(&api, "api.test", "api.test\nAddress: 10.96.0.1");
    resolves(&api, "wiki.work.test", "wiki.work.test\nAddress: 10.1.2.9");
    resolves(&api, "secret.lab.test", "SERVFAIL");
    resolves(&api, "public.test", PUBLIC_ANSWER);
    let log = std::fs::read_to_string(machines.home().join(PUBLIC)).unwrap();
    assert!(log.contains("public.test") && !log.contains("lab.test") && !log.contains("office.test"), "{log}");

    has_event(&api, "coredns-custom", "home.server, line 5: the directive `prometheus`");
    assert_contains(&cox(&machines, 2, "status"), error);
    apply(&api, "coredns", &json!({"Corefile": ".:53 {\n}\n"}));
    has_event(&api, "coredns", "does not read the ConfigMap kube-system/coredns");

    data["lab.server"] = "lab.test {\n  hosts {\n    10.1.2.5 secret.lab.test\n  }\n}\n".into();
    apply(&api, "coredns-custom", &data);
    resolves(&api, "secret.lab.test", "Address: 10.1.2.5");
    api.kubectl(&["delete", "configmap", "--namespace=kube-system", "coredns-custom"]).unwrap();
    resolves(&api, "nas.home.test", PUBLIC_ANSWER);
    let is_cleared = || Ok((!cox(&machines, 2, "status").contains(error)).then_some(()));
    wait_for("the problem to leave `cox status`", PATIENCE, is_cleared).unwrap();
}
