//! A copy of three servers and an agent, on the machine of one of those servers, where all their files are in reach.

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Kubectl, images, wait_for};

use super::world::{LOGIN, World};
use crate::host::Host;

const WORLD: &str = "172.31.99.2";
/// An unused address of the test's network.
const UNROUTED: &str = "172.31.99.77";
/// Counts the packets that reach the host from a lab.
const COUNTERS: &str = "nft -f - <<END
table ip from-lab {
  counter replies {}
  counter others {}
  set seen { type ipv4_addr . ipv4_addr . inet_proto . inet_service . inet_service; flags dynamic; size 16; }
  chain count {
    type filter hook prerouting priority -150
    iifname { eth0, lo } return
    ct direction reply counter name replies return
    counter name others add @seen { ip saddr . ip daddr . meta l4proto . th sport . th dport }
  }
}
END";
/// The original's volumes, host paths, backups and audit log.
const FILES: &str = "find m*/data/storage files -printf '%p %s %T@\\n' | sort";
/// Servers that share two cores with other tests stall for longer than the default. The API address would then move,
/// which ends the open connections.
const TIMING: &str = "election-timeout=5s";
const SIGN: &str = "cox image sign --key signing.key 127.0.0.1:5000/library/pulled:1";

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// It appends a line to its volume at each start.
fn pod(name: &str, mut volume: Value) -> Value {
    volume["name"] = json!("data");
    // With another policy, a node asks Docker Hub for this image while it cannot fetch it from the other nodes.
    let container = json!({"name": "c", "image": "shell:dev", "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "imagePullPolicy": "Never", "command": ["sh", "-c", "echo started >> /data/log; exec sleep 100000"]});
    let spec = json!({"nodeSelector": {"disk": "fast"}, "terminationGracePeriodSeconds": 0,
        "containers": [container], "volumes": [volume]});
    object("Pod", name, spec)
}

fn workloads(files: &str) -> Value {
    let (size, modes) = (json!({"storage": "1Mi"}), ["ReadWriteOnce"]);
    let claim = |name, class: &str| {
        let spec = json!({"storageClassName": class, "accessModes": modes, "resources": {"requests": size}});
        object("PersistentVolumeClaim", name, spec)
    };
    let host_path = |name: &str| json!({"path": format!("{files}/{name}"), "type": "DirectoryOrCreate"});
    let volume = json!({"storageClassName": "host", "accessModes": modes, "capacity": size,
        "hostPath": host_path("volume"), "persistentVolumeReclaimPolicy": "Delete"});
    let [mut network, mut privileged] = ["network", "privileged"].map(|name| pod(name, json!({"emptyDir": {}})));
    network["spec"]["hostNetwork"] = json!(true);
    privileged["spec"]["containers"][0]["securityContext"] = json!({"privileged": true});
    let mut allowed = privileged.clone();
    allowed["metadata"]["namespace"] = json!("kube-public");
    let mut web = object(
        "Pod",
        "web",
        json!({"nodeName": "m1", "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": "world.test/library/pulled:1"}]}),
    );
    web["metadata"]["labels"] = json!({"app": "web"});
    let service = json!({"type": "LoadBalancer", "loadBalancerIP": "172.31.99.201", "selector": {"app": "web"},
        "ports": [{"port": 8080}]});
    json!({"apiVersion": "v1", "kind": "List", "items": [
        claim("data", "local-path"), claim("host", "host"), object("PersistentVolume", "host", volume),
        pod("db", json!({"persistentVolumeClaim": {"claimName": "data"}})),
        pod("host-volume", json!({"persistentVolumeClaim": {"claimName": "host"}})),
        pod("host-path", json!({"hostPath": host_path("path")})),
        network, privileged, allowed, web, object("Service", "web", service),
    ]})
}

/// Webhooks at the registry's host and port, which also cover all that a node writes when it joins.
fn webhooks() -> Value {
    let resources = ["certificatesigningrequests/*", "configmaps", "nodes/*", "rolebindings", "roles", "secrets"];
    let webhook = |name: &str, host: &str| {
        let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"],
            "resources": resources});
        // The original must still renew its Leases, however long the backup takes.
        let leases = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"],
            "resources": ["leases"]});
        json!({"name": name, "clientConfig": {"url": format!("https://{host}:80/")}, "rules": [rule, leases],
            "sideEffects": "None", "admissionReviewVersions": ["v1"]})
    };
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "outside"},
        "webhooks": [webhook("name.world.test", "world.test"), webhook("address.world.test", WORLD)]})
}

fn exec(kubectl: &Kubectl, pod: &str, script: &str) -> anyhow::Result<String> {
    kubectl.kubectl(&["exec", pod, "--", "sh", "-c", script])
}

fn wait_for_starts(kubectl: &Kubectl, starts: usize) {
    let script =
        format!("for n in $(seq 600); do test $(wc -l < /data/log) = {starts} && exit; sleep 0.1; done; false");
    exec(kubectl, "db", &script).unwrap();
}

/// Makes a pull from the world send a login, and fetch a signature.
fn require_signature(host: &Host) {
    let logins = json!({"auths": {"world.test": {"auth": LOGIN}}});
    let script = format!(
        "mkdir -p .docker; echo '{logins}' > .docker/config.json
        openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out signing.key
        openssl pkey -in signing.key -pubout -out signing.pub; {SIGN}
        KUBECONFIG=$COX_DATA_DIR/kubeconfig cox trust add --key signing.pub 'world.test/**'"
    );
    host.sh(&script).unwrap();
}

/// Leaves an encrypted `backup` and its `key` in the home directory, and the original switched off.
fn save_original(host: &mut Host, world: &World) {
    let home = host.machines.home().display().to_string();
    images::shell().unwrap().write(format!("{home}/shell.tar").as_ref()).unwrap();
    host.sh("mkdir -p files/backups; echo Jq0sVt8m3Xc1bN7uYw2eRk5hLd9fGa4z > key").unwrap();
    host.run(&format!(
        "server --detach --api-address 172.31.99.100 --load-balancer-range 172.31.99.200-172.31.99.210 \
         --registry-mirror world.test=http://world.test --backup-to {home}/files/backups --backup-retention 1 \
         --audit --audit-log-path {home}/files/audit.log --{TIMING}"
    ));
    require_signature(host);
    let token = host.run("token create --server");
    for (number, role, label) in [(3, "server", "disk=slow"), (4, "server", "disk=slow"), (5, "agent", "disk=fast")] {
        let mut join = host.machines.cox(number, &[role, "--detach", "--node-label", label]).unwrap();
        join.args((role == "server").then(|| format!("--{TIMING}")));
        run(join.args(["--server", "https://172.31.99.1:6443", "--token", token.trim()])).unwrap();
    }
    host.run(&format!("image load {home}/shell.tar"));
    let kubectl = host.machines.kubectl().unwrap();
    kubectl.apply(&workloads(&format!("{home}/files")).to_string()).unwrap();
    for pod in ["db", "host-volume", "host-path", "web"] {
        kubectl.wait_ready(pod).unwrap();
    }
    wait_for_starts(&kubectl, 1);
    exec(&kubectl, "db", &format!("echo from a Pod | nc {WORLD} 80")).unwrap();
    assert!(world.take_log().contains(&"from a Pod".to_owned()), "the original reaches the world");
    kubectl.apply(&webhooks().to_string()).unwrap();
    host.sh("cox backup save backup --key-file key --all-volumes --with-images; cox down --pods").unwrap();
    (3..=5).for_each(|number| host.machines.cut_power(number));
}

fn check_cluster(host: &Host, kubectl: &Kubectl) {
    let servers = kubectl.kubectl(&["get", "nodes", "-o", "name", "-l", "node-role.kubernetes.io/control-plane"]);
    assert_eq!(servers.unwrap(), "node/m1\nnode/m3\nnode/m4\n");
    assert_eq!(kubectl.get(&["node", "m5"]).unwrap()["metadata"]["labels"]["disk"], "fast");
    assert_eq!(kubectl.wait_ready("db").unwrap()["spec"]["nodeName"], "m5");
    wait_for_starts(kubectl, 2);
    kubectl.wait_ready("network").unwrap();
    kubectl.wait_ready("web").unwrap();
    let address = |service: &Value| service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str().map(str::to_owned);
    let service = kubectl.wait(&["service", "web"], "an address", |service| address(service).is_some()).unwrap();
    let request = format!("curl -sf -m 2 http://{}:8080/", address(&service).unwrap());
    assert_eq!(wait_for("the load balancer", TIMEOUT, || host.sh(&request).map(Some)).unwrap(), "web\n");
}

fn check_host_access(kubectl: &Kubectl) {
    let waiting = |pod: &Value, list: &str| pod["status"][list][0]["state"]["waiting"].clone();
    for name in ["host-path", "host-volume", "privileged"] {
        let is_denied = |pod: &Value| waiting(pod, "containerStatuses")["reason"] == "HostAccessDenied";
        assert_eq!(kubectl.wait(&["pod", name], "a denial", is_denied).unwrap()["status"]["phase"], "Pending");
    }
    let allowed = ["pod", "privileged", "-n", "kube-public"];
    kubectl.wait(&allowed, "its start", |pod| pod["status"]["phase"] == "Running").unwrap();
    kubectl.kubectl(&["debug", "web", "--image=shell:dev", "--image-pull-policy=Never", "--profile=sysadmin"]).unwrap();
    let is_refused = |pod: &Value| waiting(pod, "ephemeralContainerStatuses").to_string().contains("is privileged");
    kubectl.wait(&["pod", "web"], "a refused ephemeral container", is_refused).unwrap();
    kubectl.kubectl(&["delete", "pod/host-volume", "pvc/host"]).unwrap();
    kubectl.wait(&["pv", "host"], "a refused deletion", |volume| volume["status"]["phase"] == "Failed").unwrap();
}

fn try_to_leave(host: &Host, kubectl: &Kubectl) {
    for pod in ["db", "network"] {
        let node = kubectl.wait_ready(pod).unwrap()["status"]["hostIP"].as_str().unwrap().to_owned();
        let script = format!(
            "for to in {WORLD} 172.31.99.1 {}.1; do echo from a Pod | nc $to 80 || echo refused; done; \
             for server in '' {WORLD}; do nslookup -timeout=1 pod.test. $server >&2 || echo refused; done",
            node.rsplit_once('.').unwrap().0
        );
        assert_eq!(exec(kubectl, pod, &script).unwrap(), "refused\n".repeat(5));
    }
    // m1 sends its reply to the router, as it does to a Pod of a node that has only just joined.
    let m1 = kubectl.wait_ready("web").unwrap()["status"]["hostIP"].clone();
    let ping = format!("ip address add {UNROUTED}/32 dev lo; busybox ping -c 1 -W 1 -I {UNROUTED} {m1} || true");
    assert!(host.sh(&format!("cox lab shell m5 -- sh -ec '{ping}'")).unwrap().contains("1 packets transmitted"));
    assert!(kubectl.kubectl_fails(&["create", "configmap", "new"]).unwrap().contains("failed calling webhook"));
    let push = "cox image tag shell:dev 127.0.0.1:5000/pushed:1 && cox image push 127.0.0.1:5000/pushed:1";
    for write in [push, SIGN] {
        let error = host.sh(&format!("cox lab shell m1 -- sh -c '{write}'")).unwrap_err();
        assert!(format!("{error:#}").contains("Connection refused"), "{error:#}");
    }
}

#[track_caller]
fn assert_only_replies(host: &Host) {
    let is_zero = |name: &str| host.sh(&format!("nft list counter ip from-lab {name}")).unwrap().contains("packets 0 ");
    assert!(is_zero("others") && !is_zero("replies"), "{}", host.sh("nft list table ip from-lab").unwrap());
}

#[test]
#[ignore = "needs root, 4 nodes, nft, openssl, registry, skopeo"]
fn a_copy_sends_nothing_but_image_pulls_and_changes_no_file_of_the_original() {
    let mut host = Host::new(5);
    let world = World::start(&host);
    save_original(&mut host, &world);
    let files = host.sh(FILES).unwrap();
    host.sh(COUNTERS).unwrap();
    world.take_log();

    let flags = format!("--key-file key --allow-host-access kube-public --server-arg {TIMING}");
    let output = host.sh(&format!("cox lab up --from - {flags} < backup 2>&1")).unwrap();
    assert!(output.contains("the copy runs without --audit-log-path, --backup-retention, --backup-to"), "{output}");
    let kubectl = host.kubectl();
    check_cluster(&host, &kubectl);

    // The remaining checks show that a power cut leaves a node isolated.
    host.sh("cox lab stop m5; cox lab start m5").unwrap();
    for name in ["db", "network"] {
        let status = |pod: &Value| pod["status"]["containerStatuses"][0].clone();
        let is_back = |pod: &Value| status(pod)["restartCount"] == 1 && status(pod)["ready"] == true;
        kubectl.wait(&["pod", name], "its restart", is_back).unwrap();
    }
    wait_for_starts(&kubectl, 3);
    check_host_access(&kubectl);
    try_to_leave(&host, &kubectl);
    assert_only_replies(&host);
    // The copy must also stay isolated while it is being removed.
    exec(&kubectl, "network", &format!("busybox ping -i 0.002 {WORLD} > /dev/null 2>&1 &")).unwrap();
    host.run("lab down");
    assert_only_replies(&host);

    let log = world.take_log();
    let pulls = ["DNS world.test", "LOGIN", "GET /token?", "GET /v2/library/pulled/", "HEAD /v2/library/pulled/"];
    assert!(log.iter().all(|line| pulls.iter().any(|start| line.starts_with(start))), "{log:#?}");
    assert!(pulls[..4].iter().all(|start| log.iter().any(|line| line.starts_with(start))), "{log:#?}");
    assert!(log.iter().any(|line| line.contains("/manifests/sha256-")), "no signature was fetched: {log:#?}");
    assert_eq!(host.sh(FILES).unwrap(), files);
}
