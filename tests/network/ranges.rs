//! A cluster's ranges and domain: how they are chosen, and that they reach every machine and component.

use testkit::kubectl::PATIENCE;
use testkit::{Image, Machines, Service, wait_for};

use crate::{COX, assert_contains, cox, refused, shell};

#[test]
#[ignore = "needs root, 3 nodes"]
fn joining_machines_learn_the_settings_of_the_cluster() {
    let mut machines = Machines::new(COX, 3).unwrap();
    shell(&machines, 1, "ip address add 10.100.0.5/24 dev eth0");
    let flags = "--cluster-cidr 10.42.0.0/16 --node-cidr-mask-size 25 --cluster-domain k8s.example --https-port 7443";
    let started = cox(&machines, 1, &format!("server --detach {flags}"));
    assert_contains(&started, "using 10.247.0.0/16 for Services, because the default 10.96.0.0/12 overlaps");
    assert_contains(&started, "cox agent --server https://172.31.99.1:7443 ");
    assert!(!shell(&machines, 1, "ip route").contains("10.96.0.0"));

    let kubectl = machines.kubectl().unwrap();
    kubectl.kubectl(&["delete", "-n", "kube-system", "configmap,role,rolebinding", "cox-cluster"]).unwrap();
    let restored =
        || Ok(kubectl.kubectl(&["get", "-n", "kube-system", "configmap,role,rolebinding", "cox-cluster"]).ok());
    wait_for("the published settings to be restored", PATIENCE, restored).unwrap();

    let token = cox(&machines, 1, "token create --server");
    let join = format!("--detach --server https://172.31.99.1:7443 --token {token}");
    refused(&machines, 2, &format!("server {join} --cluster-domain other"), "the cluster uses k8s.example");
    refused(&machines, 2, &format!("server {join} --https-port 6443"), "must use the same port");
    refused(&machines, 2, &format!("server {join} --etcd-servers http://127.0.0.1:2379"), "uses the embedded store");
    refused(&machines, 3, &format!("agent {join} --node-ip 10.42.9.9"), "inside the cluster's Pod range 10.42.0.0/16");
    assert!(!machines.machine(2).data().exists() && !machines.machine(3).data().exists());
    cox(&machines, 2, &format!("server {join}"));
    assert_contains(&cox(&machines, 2, "status"), "Pod range 10.42.0.0/16 (/25 per node), Service range 10.247.0.0/16");
    shell(&machines, 3, "ip route add 10.247.200.0/24 via 172.31.99.254");
    let collision = "Service range 10.247.0.0/16 overlaps this machine's route to 10.247.200.0/24";
    assert_contains(&cox(&machines, 3, &format!("agent {join}")), collision);
    assert_contains(&cox(&machines, 3, "status"), collision);

    let archive = machines.home().join("idle.tar");
    let image = Image::named("docker.io/library/idle:dev").busybox().unwrap().entrypoint(&["/bin/sleep", "100000"]);
    image.write(&archive).unwrap();
    cox(&machines, 3, &format!("image load {}", archive.display()));
    let on_agent = r#"--overrides={"spec":{"nodeName":"m3"}}"#;
    kubectl.kubectl(&["run", "idle", "--image=idle:dev", "--image-pull-policy=Never", on_agent]).unwrap();
    let pod = kubectl.wait_ready("idle").unwrap();
    assert_eq!(pod["status"]["podIP"], "10.42.1.2");
    let in_pod = |script: &str| kubectl.kubectl(&["exec", "idle", "--", "sh", "-ec", script]);
    let resolver = in_pod("cat /etc/resolv.conf").unwrap();
    assert_contains(&resolver, "nameserver 10.247.0.10");
    assert_contains(&resolver, "search default.svc.k8s.example svc.k8s.example k8s.example");
    let connect = "busybox nslookup -type=a kubernetes.default.svc.k8s.example; busybox nc -w 5 10.247.0.1 443 -e true";
    let answer = wait_for("the Pod to resolve and reach the API", PATIENCE, || Ok(in_pod(connect).ok())).unwrap();
    assert_contains(&answer, "Address: 10.247.0.1\n");
    let on_agent = testkit::Kubectl { entry: machines.kubectl_on(3).unwrap().entry, ..kubectl.clone() };
    let by_service = ["get", "--raw=/.well-known/openid-configuration", "--server=https://10.247.0.1"];
    assert_contains(&on_agent.kubectl(&by_service).unwrap(), "https://kubernetes.default.svc.k8s.example");
    on_agent.kubectl(&[&by_service[..], &["--tls-server-name=kubernetes.default.svc.k8s.example"]].concat()).unwrap();

    // Without its peer a server cannot read the store, and still refuses at once. The agent starts without servers.
    (1..=3).for_each(|number| machines.cut_power(number));
    (2..=3).for_each(|number| machines.boot(number).unwrap());
    refused(&machines, 2, "server --detach --service-cidr 10.96.0.0/12", "the cluster uses 10.247.0.0/16");
    let log = machines.home().join("agent.log");
    let mut agent = machines.cox(3, &["agent", "--server", "https://172.31.99.1:7443"]).unwrap();
    let _agent = Service::start(&mut agent, &log).unwrap();
    let listening = || Ok(shell(&machines, 3, "ss -Htln").contains(":10250").then_some(()));
    wait_for("the agent's kubelet to listen", PATIENCE, listening).unwrap();
    assert_contains(&cox(&machines, 3, "status"), "10.247.0.10, domain k8s.example");
}

#[test]
#[ignore = "needs root, 1 node"]
fn an_existing_cluster_keeps_its_ranges_and_can_change_port_and_names() {
    let machines = Machines::new(COX, 1).unwrap();
    refused(&machines, 1, "up --detach --service-cidr 172.31.0.0/16", "this machine's address 172.31.99.1/24 on eth0");
    // Neither half of a VPN's default route nor what an earlier cluster left is a collision.
    shell(
        &machines,
        1,
        "ip route add 0.0.0.0/1 via 172.31.99.254; ip route add 10.244.1.0/24 via 172.31.99.2 proto 203
         ip route add 10.96.0.0/12 dev eth0 proto 204
         ip link add cox0123abcdgw type bridge; ip address add 10.244.200.1/32 dev cox0123abcdgw",
    );
    cox(&machines, 1, "up --detach --tls-san old.example");
    let defaults = "Pod range 10.244.0.0/16 (/24 per node), Service range 10.96.0.0/12";
    assert_contains(&cox(&machines, 1, "status"), defaults);
    let kubectl = machines.kubectl().unwrap();
    let reach = |name: &str| kubectl.kubectl(&["get", "--raw=/livez", "--tls-server-name", name]);
    reach("old.example").unwrap();
    cox(&machines, 1, "down");

    // The directory of an earlier version has no copy of the settings.
    std::fs::remove_file(machines.machine(1).data().join("network.json")).unwrap();
    shell(&machines, 1, "ip address add 10.100.0.5/24 dev eth0");
    refused(&machines, 1, "up --detach --cluster-cidr 10.42.0.0/16", "the cluster uses 10.244.0.0/16");
    refused(&machines, 1, "server --detach --etcd-servers http://127.0.0.1:2379", "has an embedded store");
    let flags = "--https-port 7443 --bind-address 172.31.99.1 --tls-san new.example,192.0.2.7";
    let started = cox(&machines, 1, &format!("up --detach {flags}"));
    assert_contains(&started, "warning: the cluster's Service range 10.96.0.0/12 overlaps this machine's address");
    assert_contains(&cox(&machines, 1, "status"), defaults);
    reach("new.example").unwrap();
    reach("192.0.2.7").unwrap();
    assert_contains(&format!("{:#}", reach("old.example").unwrap_err()), "not old.example");
    let listening = shell(&machines, 1, "ss -Htln");
    assert_contains(&listening, "172.31.99.1:7443");
    assert_contains(&listening, "172.31.99.1:10250");
    assert_eq!(kubectl.get(&["service", "kubernetes"]).unwrap()["spec"]["ports"][0]["targetPort"], 7443);
    let by_service = || Ok(kubectl.kubectl(&["get", "--raw=/livez", "--server=https://10.96.0.1"]).ok());
    wait_for("the kubernetes Service to lead to the new port", PATIENCE, by_service).unwrap();

    // A server starts even if it cannot update what it publishes.
    kubectl.kubectl(&["patch", "-n", "kube-system", "configmap", "cox-cluster", r#"-p={"immutable":true}"#]).unwrap();
    cox(&machines, 1, "down");
    assert_contains(&cox(&machines, 1, "up --detach --https-port 8443"), "API ready at https://172.31.99.1:8443");
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_standalone_component_learns_the_settings_from_the_api_server() {
    let machines = Machines::new(COX, 1).unwrap();
    let start = |words: &[&str]| {
        Service::start(&mut machines.cox(1, words).unwrap(), &machines.home().join(format!("{}.log", words[0])))
            .unwrap()
    };
    let _api = start(&["apiserver", "--cluster-cidr=10.42.0.0/16", "--node-cidr-mask-size=26", "--https-port=7443"]);
    let kubectl = machines.kubectl().unwrap();
    let node = r#"{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}}"#;
    wait_for("the API server", PATIENCE, || {
        Ok(kubectl.kubeconfig.exists().then(|| kubectl.apply(node).ok()).flatten())
    })
    .unwrap();
    std::fs::remove_file(machines.machine(1).data().join("network.json")).unwrap();
    let kubeconfig = format!("--kubeconfig={}", kubectl.kubeconfig.display());
    refused(&machines, 1, &format!("proxy {kubeconfig} --cluster-cidr 10.1.0.0/16"), "the cluster uses 10.42.0.0/16");
    let _controllers = start(&["controller-manager", &kubeconfig]);
    let node = kubectl.wait(&["node", "n"], "a Pod range", |node| node["spec"]["podCIDR"].is_string()).unwrap();
    assert_eq!(node["spec"]["podCIDR"], "10.42.0.0/26");
}
