//! Another network plugin in the place of the built-in Pod network. Debian's `bridge` plugin stands in for it.

use serde_json::{Value, json};
use testkit::kubectl::{Kubectl, PATIENCE as TIMEOUT, condition};
use testkit::{Machines, containerd, images, wait_for};

use super::{COX, assert_contains, cox, shell};

const WAITING: &str = "waits for a network plugin";
const DNS_SERVICE: &str = "10.96.0.10";

fn pod(name: &str, node: Option<&str>, host_network: bool) -> String {
    let container = json!({"name": "main", "image": "shell:dev", "command": ["sleep", "86400"]});
    let spec = json!({"nodeName": node, "hostNetwork": host_network, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}

#[test]
#[ignore = "needs root, 2 nodes, cni"]
fn nodes_wait_for_their_network_plugin() {
    let machines = Machines::new(COX, 2).unwrap();
    let directory = |number| machines.machine(number).dir.join("net.d");
    let flags = |number| {
        format!("--detach --without-pod-network --wait-for-cni --cni-conf-dir {}", directory(number).display())
    };
    assert_contains(&cox(&machines, 1, &format!("server {}", flags(1))), WAITING);
    let (api, token) = (machines.kubectl().unwrap(), cox(&machines, 1, "token create"));
    let join = format!("agent --server https://{}:6443 --token {token} {}", machines.machine(1).ip, flags(2));
    assert_contains(&cox(&machines, 2, &join), WAITING);
    assert_contains(&cox(&machines, 2, "status"), WAITING);
    assert_contains(&cox(&machines, 1, "settings"), "wait-for-cni");
    let node = api.get(&["node", "m2"]).unwrap();
    assert_eq!(condition(&node, "Ready"), Some("False"));
    assert_contains(&node.to_string(), "NetworkPluginNotReady message:cni plugin not initialized");
    let why = machines.cox(1, &["why", "node/m2"]).unwrap().output().unwrap();
    assert_contains(&String::from_utf8_lossy(&why.stdout), "cni plugin not initialized");

    let image = machines.home().join("shell.tar");
    images::shell().unwrap().write(&image).unwrap();
    cox(&machines, 2, &format!("image load {}", image.display()));
    for pod in [pod("plugin", Some("m2"), true), pod("bound", Some("m2"), false), pod("unbound", None, false)] {
        api.apply(&pod).unwrap();
    }
    api.wait_ready("plugin").unwrap();
    // A plugin's own Pods must be open to troubleshooting meanwhile.
    wait_for("exec", TIMEOUT, || api.kubectl(&["exec", "plugin", "--", "true"]).map(Some)).unwrap();
    let is_held = |events: &Value| events.to_string().contains("network is not ready");
    api.wait(&["events", "--field-selector=involvedObject.name=bound"], "the Pod to be held", is_held).unwrap();

    let (draft, network) = (directory(2).join("draft"), containerd::network(machines.machine(2), "10.77.0.0/24"));
    std::fs::create_dir(directory(2)).unwrap();
    std::fs::write(&draft, network.to_string()).unwrap();
    std::fs::rename(draft, directory(2).join("10-pods.conflist")).unwrap();
    for name in ["bound", "unbound"] {
        assert_contains(&api.wait_ready(name).unwrap()["status"]["podIP"].to_string(), "10.77.0.");
    }
    let is_cleared = || Ok((!cox(&machines, 2, "status").contains(WAITING)).then_some(()));
    wait_for("the problem to leave `cox status`", TIMEOUT, is_cleared).unwrap();
    wait_resolves(&api, "bound", DNS_SERVICE);
    assert!(!shell(&machines, 2, "ip address").contains("10.244."));
}

/// Waits until a Pod gets the API's address from a name server.
fn wait_resolves(api: &Kubectl, pod: &str, server: &str) {
    let lookup = ["exec", pod, "--", "nslookup", "-type=a", "kubernetes.default.svc.cluster.local.", server];
    let resolves = || Ok(api.kubectl(&lookup)?.contains("Address: 10.96.0.1\n").then_some(()));
    wait_for(&format!("{pod} to get a response from {server}"), TIMEOUT, resolves).unwrap();
}

/// Waits until a Pod runs with an address that has the prefix, and returns the address.
fn wait_address(api: &Kubectl, pod: &str, prefix: &str) -> String {
    let address = |pod: &Value| pod["status"]["podIP"].as_str().unwrap_or_default().to_owned();
    let runs = |pod: &Value| address(pod).starts_with(prefix) && condition(pod, "Ready") == Some("True");
    address(&api.wait(&["pod", pod], &format!("an address in {prefix}"), runs).unwrap())
}

/// The ready endpoints of cluster DNS, as `ADDRESS:PORT`, once there is one with the prefix for each of two nodes.
fn wait_dns_endpoints(api: &Kubectl, prefix: &str) -> Vec<String> {
    let endpoints = |slices: &Value| {
        let mut all = Vec::new();
        for slice in slices["items"].as_array().unwrap() {
            let ready = slice["endpoints"].as_array().into_iter().flatten();
            let ready = ready.filter(|endpoint| endpoint["conditions"]["ready"] == true);
            all.extend(
                ready.map(|it| format!("{}:{}", it["addresses"][0].as_str().unwrap(), slice["ports"][0]["port"])),
            );
        }
        all
    };
    let is_complete = |slices: &Value| {
        let all = endpoints(slices);
        all.len() == 2 && all.iter().all(|endpoint| endpoint.starts_with(prefix))
    };
    let slices = ["endpointslices", "-n", "kube-system", "-l", "kubernetes.io/service-name=kube-dns"];
    endpoints(&api.wait(&slices, &format!("DNS endpoints in {prefix}"), is_complete).unwrap())
}

/// A Pod whose page shows the client's address, and whose container stops at once.
fn web_pod(name: &str, node: &str) -> String {
    let script = "mkdir -p /tmp/www/cgi-bin; cd /tmp/www; \
                  printf '#!/bin/sh\\necho; echo $REMOTE_ADDR\\n' > cgi-bin/client; chmod +x cgi-bin/client; \
                  trap exit TERM; httpd -f -p 8080 & wait";
    let container = json!({"name": "main", "image": "shell:dev", "command": ["sh", "-c", script]});
    let metadata = json!({"name": name, "labels": {"app": name}});
    let spec = json!({"nodeName": node, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string()
}

/// What the page of [`web_pod`] shows to the Pod `client`.
fn fetch(api: &Kubectl, host: &str) -> anyhow::Result<String> {
    let url = format!("http://{host}:8080/cgi-bin/client");
    api.kubectl(&["exec", "client", "--", "busybox", "timeout", "2", "wget", "-qO-", &url])
}

/// Does what a plugin's agent does: it configures a pool of its own, and routes to the other node's.
fn install_plugin(machines: &Machines, number: usize) {
    let mut network = containerd::network(machines.machine(number), &format!("10.77.{number}.0/24"));
    network["plugins"].as_array_mut().unwrap().truncate(1);
    let other = 3 - number;
    let script = format!(
        "ip route add 10.77.{other}.0/24 via 172.31.99.{other}; mkdir -p /etc/cni/net.d; cd /etc/cni/net.d; \
         echo '{network}' > draft; mv draft 10-pods.conflist"
    );
    shell(machines, number, &script);
}

#[test]
#[ignore = "needs root, 2 nodes, cni"]
fn one_setting_moves_a_cluster_to_a_plugin_and_back() {
    let mut machines = Machines::new(COX, 2).unwrap();
    (1..=2).for_each(|number| machines.own_cni_directories(number).unwrap());
    cox(&machines, 1, "server --detach --pod-network vxlan");
    let (api, token) = (machines.kubectl().unwrap(), cox(&machines, 1, "token create"));
    cox(&machines, 2, &format!("agent --detach --server https://{}:6443 --token {token}", machines.machine(1).ip));
    let image = machines.home().join("shell.tar");
    images::shell().unwrap().write(&image).unwrap();
    for (number, name) in [(1, "client"), (2, "web")] {
        cox(&machines, number, &format!("image load {}", image.display()));
        api.apply(&web_pod(name, &format!("m{number}"))).unwrap();
        wait_address(&api, name, "10.244.");
    }
    api.kubectl(&["expose", "pod", "web", "--port=8080"]).unwrap();
    let service = api.get(&["service", "web"]).unwrap()["spec"]["clusterIP"].as_str().unwrap().to_owned();
    let wait_reaches_web = |client: &str| {
        let sees_client = || Ok(fetch(&api, &service)?.replace(']', "").trim().ends_with(client).then_some(()));
        wait_for("the Service to keep the client's address", TIMEOUT, sees_client).unwrap();
    };

    cox(&machines, 1, "down");
    assert_contains(&cox(&machines, 1, "server --detach --pod-network cni"), WAITING);
    let waits = |node: &Value| node.to_string().contains("no network configuration in /etc/cni/net.d");
    for number in [1, 2] {
        api.wait(&["node", &format!("m{number}")], "the node to wait for the plugin", waits).unwrap();
        let is_gone = || {
            let found = shell(&machines, number, "ip address; ip route show proto 203; find /etc/cni /opt/cni -type f");
            Ok((!found.contains("cox") && !found.contains("10.244.")).then_some(()))
        };
        wait_for("the built-in network to go", TIMEOUT, is_gone).unwrap();
        // Flannel's tunnel has the port and the VNI that ours had.
        shell(&machines, number, "ip link add flannel.1 up type vxlan id 1 dstport 8472; ip link delete flannel.1");
        install_plugin(&machines, number);
    }
    let (client, web) = (wait_address(&api, "client", "10.77.1."), wait_address(&api, "web", "10.77.2."));
    // A plugin's own Service implementation may choose any endpoint, and its policies see the endpoint's port.
    for endpoint in wait_dns_endpoints(&api, "10.77.") {
        wait_resolves(&api, "client", endpoint.strip_suffix(":53").unwrap());
    }
    wait_reaches_web(&client);
    // The plugin's agent reaches Services from the host, although these machines have no default route.
    shell(&machines, 2, "timeout 10 bash -c ': < /dev/tcp/10.96.0.1/443'");
    cox(&machines, 1, "check --network");

    // Like Flannel, this plugin has no NetworkPolicies of its own.
    let dns = json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
        "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
    });
    let egress = json!([{"to": [dns], "ports": [{"protocol": "UDP", "port": 53}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "client"}}, "policyTypes": ["Egress"], "egress": egress});
    let kind = "NetworkPolicy";
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": kind, "metadata": {"name": "dns"}, "spec": spec});
    api.apply(&policy.to_string()).unwrap();
    wait_for("the policy to apply", TIMEOUT, || Ok(fetch(&api, &web).is_err().then_some(()))).unwrap();
    wait_resolves(&api, "client", DNS_SERVICE);
    assert!(!cox(&machines, 1, "status").contains("NetworkPolicies"));
    api.kubectl(&["delete", "networkpolicy", "dns"]).unwrap();

    // Uninstalling a plugin leaves its configuration behind.
    cox(&machines, 1, "down");
    cox(&machines, 1, "server --detach --pod-network auto");
    let client = wait_address(&api, "client", "10.244.");
    wait_address(&api, "web", "10.244.");
    wait_dns_endpoints(&api, "10.244.");
    wait_reaches_web(&client);
    let is_empty = |list: &Value| list["items"] == json!([]);
    api.wait(&["daemonsets", "-n", "kube-system"], "the DNS Pods to go", is_empty).unwrap();
}
