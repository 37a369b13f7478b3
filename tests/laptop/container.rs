//! Nodes as containers of Debian's Docker and podman.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::engines::{Engine, IMAGE, Kind};
use testkit::kubectl::condition;
use testkit::net::run;
use testkit::{Kubectl, images, wait_for};

const TIMEOUT: Duration = Duration::from_secs(120);
/// For `run`. With the default of 10 s, a graceful stop would depend on the machine's speed.
const SLOW_STOP: &str = "--stop-timeout 120 -e COX_STOP_TIMEOUT=120";
const CLONE_CHECK: &str = "checking that it has stopped";
const PROGRAM: &str = "trap 'echo $HOSTNAME >>/notes/stopped; exit 0' TERM; hostname >/tmp/index.html; \
    httpd -h /tmp; sleep 9999 & wait";

fn engine(kind: Kind) -> Engine {
    let engine = Engine::start(kind, env!("CARGO_BIN_EXE_cox")).unwrap();
    fs::create_dir(engine.file("notes")).unwrap();
    fs::create_dir(engine.file("images")).unwrap();
    images::shell().unwrap().resolver().unwrap().write(&engine.file("images/shell.tar")).unwrap();
    engine
}

/// Starts a node that has the image `shell:dev`, and the test's folder `notes` at /notes.
fn start(engine: &Engine, name: &str, flags: &str, command: &str) {
    let home = engine.machines.home().display();
    let mounts = format!("-v {home}/notes:/notes -v {home}/images:/var/lib/cox/images:ro");
    engine.run(&format!("run -d --privileged --name {name} {mounts} {flags} {IMAGE} {command}")).unwrap();
}

/// Runs a Pod that serves its name, and notes when it gets SIGTERM. `adjust` changes its spec.
fn run_pod(kubectl: &Kubectl, name: &str, adjust: impl FnOnce(&mut Value)) -> Value {
    let mut spec = json!({
        "containers": [{
            "name": "main", "image": "shell:dev", "imagePullPolicy": "Never", "command": ["sh", "-c", PROGRAM],
            "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1},
            "volumeMounts": [{"name": "notes", "mountPath": "/notes", "mountPropagation": "HostToContainer"}],
        }],
        "volumes": [{"name": "notes", "hostPath": {"path": "/notes"}}],
    });
    adjust(&mut spec);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    kubectl.apply(&pod.to_string()).unwrap();
    kubectl.wait_ready(name).unwrap()
}

fn status(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]
}

fn restarted(kubectl: &Kubectl, name: &str, count: u32) -> Value {
    let is_back = |pod: &Value| status(pod)["restartCount"] == count && status(pod)["ready"] == true;
    kubectl.wait(&["pod", name], "the Pod to return", is_back).unwrap()
}

/// Retries a script in a Pod until it prints `expected`.
fn wait_for_output(kubectl: &Kubectl, pod: &str, script: &str, expected: &str) {
    let run = || Ok(kubectl.kubectl(&["exec", pod, "--", "sh", "-c", script])?.contains(expected).then_some(()));
    wait_for(script, TIMEOUT, run).unwrap();
}

fn stopped_pods(engine: &Engine) -> String {
    fs::read_to_string(engine.file("notes/stopped")).unwrap_or_default()
}

fn node_status(kubectl: &Kubectl) -> Value {
    let nodes = kubectl.get(&["nodes"]).unwrap();
    assert_eq!(nodes["items"].as_array().unwrap().len(), 1, "{nodes}");
    nodes["items"][0]["status"].clone()
}

#[test]
#[ignore = "long; needs root, 1 node, engines"]
fn a_podman_container_offers_its_limits_and_keeps_its_pods_through_stops() {
    let engine = engine(Kind::Podman);
    let flags = format!("-p 6443:6443 -p 80:80 -v cox:/var/lib/cox {SLOW_STOP}");
    start(&engine, "cox", &format!("{flags} --hostname first --memory 700m --cpus 0.9 --pids-limit 999"), "");
    let kubectl = engine.kubectl("cox", "").unwrap();
    let first = node_status(&kubectl);
    let above_quota = json!({"requests": {"cpu": "10m"}, "limits": {"cpu": "2"}});
    let pod = run_pod(&kubectl, "app", |spec| spec["containers"][0]["resources"] = above_quota);
    assert_eq!([&first["capacity"]["cpu"], &first["capacity"]["memory"]], ["900m", "700Mi"]);
    let summary = kubectl.kubectl(&["get", "--raw", "/api/v1/nodes/first/proxy/stats/summary"]).unwrap();
    let node = &serde_json::from_str::<Value>(&summary).unwrap()["node"];
    assert!((1..=700 << 20).contains(&node["memory"]["usageBytes"].as_u64().unwrap()), "{node}");
    assert_eq!(node["rlimit"]["maxpid"], 999);

    for line in ["label pod app app=app", "expose pod app --port 80", "create ingress app --rule /*=app:80"] {
        kubectl.kubectl(&Vec::from_iter(line.split(' '))).unwrap();
    }
    let mut curl = engine.machines.machine(1).command("curl").unwrap();
    curl.args(["-fsS", "--noproxy", "*", "--max-time", "30", "http://127.0.0.1"]);
    assert_eq!(wait_for("the published Ingress", TIMEOUT, || run(&mut curl).map(Some)).unwrap().trim(), "app");

    let orphan = engine.shell("cox", "sleep 999 >/dev/null 2>&1 & echo $!").unwrap();
    engine.shell("cox", &format!("kill {orphan}")).unwrap();
    let is_reaped = || engine.shell("cox", &format!("test ! -e /proc/{orphan}")).map(Some);
    wait_for("the orphan to be reaped", TIMEOUT, is_reaped).unwrap();
    engine.shell("cox", "mkdir /notes/late; mount -t tmpfs late /notes/late; echo shared >/notes/late/file").unwrap();
    wait_for_output(&kubectl, "app", "cat /notes/late/file", "shared");

    // Like a power cut.
    engine.run("stop --time 0 cox").unwrap();
    engine.run("start cox").unwrap();
    let back = restarted(&kubectl, "app", 1);
    assert_eq!(status(&back)["lastState"]["terminated"]["startedAt"], status(&pod)["state"]["running"]["startedAt"]);

    fs::write(engine.file("notes/stopped"), "").unwrap();
    engine.run("stop cox").unwrap();
    assert_eq!(stopped_pods(&engine), "app\n");
    assert_eq!(engine.run("inspect --format {{.State.ExitCode}} cox").unwrap(), "0");
    let log = engine.logs("cox").unwrap();
    assert!(!log.contains("cache::feed"), "{log}");
    engine.run("rm cox").unwrap();
    let cpu = fs::read_to_string("/proc/self/status").unwrap();
    let cpu = cpu.split("Cpus_allowed_list:").nth(1).unwrap().trim().split(['-', ',', '\n']).next().unwrap();
    start(&engine, "cox", &format!("{flags} --hostname second --memory 700m --cpuset-cpus {cpu} --init"), "");
    let back = restarted(&kubectl, "app", 2);
    assert_eq!(back["metadata"]["uid"], pod["metadata"]["uid"]);
    assert_eq!(status(&back)["lastState"]["terminated"]["exitCode"], 0);
    kubectl.wait(&["node", "first"], "the cpuset's size", |node| node["status"]["capacity"]["cpu"] == "1").unwrap();
    let second = node_status(&kubectl);
    for id in ["bootID", "machineID", "systemUUID"] {
        assert_ne!(first["nodeInfo"][id], second["nodeInfo"][id]);
    }

    // The container ends with its node, so the Pods must stop then too.
    engine.shell("cox", "kill -9 $(cat /var/lib/cox/cox.pid)").ok();
    assert_eq!(engine.run("wait cox").unwrap(), "137");
    assert_eq!(stopped_pods(&engine), "app\napp\n");
}

#[test]
#[ignore = "needs root, 3 nodes, engines"]
fn docker_containers_form_a_cluster_that_survives_new_addresses() {
    let engine = engine(Kind::Docker);
    engine.run("network create --subnet 172.30.0.0/24 nodes").unwrap();
    let flags = |name: &str| format!("--network nodes --hostname {name} -v {name}:/var/lib/cox {SLOW_STOP}");
    start(&engine, "server", &format!("{} -p 7443:6443", flags("server")), "server");
    let kubectl = engine.kubectl("server", "--server https://127.0.0.1:7443").unwrap();
    let token = engine.run("exec server cox token create").unwrap();
    let join = format!("agent --server https://server:6443 --token {token}");
    start(&engine, "agent", &format!("{} --init", flags("agent")), &join);
    run_pod(&kubectl, "one", |spec| spec["nodeSelector"] = json!({"kubernetes.io/hostname": "server"}));
    run_pod(&kubectl, "two", |spec| {
        spec["nodeSelector"] = json!({"kubernetes.io/hostname": "agent"});
        spec["dnsPolicy"] = "Default".into();
    });
    assert!(engine.shell("agent", "cat /etc/resolv.conf").unwrap().contains("127.0.0.11"));
    for pod in ["one", "two"] {
        wait_for_output(&kubectl, pod, "nslookup -type=a agent.nodes.", "172.30.0.3");
    }

    // The agent stops without a server, and then gets the server's address.
    for line in ["stop server", "stop agent", "start agent", "start server"] {
        engine.run(line).unwrap();
    }
    assert_eq!(stopped_pods(&engine), "one\ntwo\n");
    let [one, two] = ["one", "two"].map(|pod| restarted(&kubectl, pod, 1));
    assert_eq!([&one["status"]["hostIP"], &two["status"]["hostIP"]], ["172.30.0.3", "172.30.0.2"]);
    wait_for_output(&kubectl, "two", &format!("wget -qO- {}", one["status"]["podIP"]), "one");
    let log = engine.logs("agent").unwrap();
    assert!(!log.contains(CLONE_CHECK), "{log}");

    // A copy of the volume gets the stopped agent's address. The agent's own volume proves nothing then.
    engine.run("stop agent").unwrap();
    let boot_id = |node: &Value| node["status"]["nodeInfo"]["bootID"].clone();
    let original = boot_id(&kubectl.get(&["node", "agent"]).unwrap());
    engine.run(&format!("run --rm -v agent:/from -v copy:/to --entrypoint busybox {IMAGE} cp -a /from/. /to")).unwrap();
    start(&engine, "copy", &format!("{} --ip 172.30.0.2", flags("copy")), &join);
    kubectl.wait(&["node", "agent"], "the copy's status", |node| boot_id(node) != original).unwrap();
    engine.run("start agent").unwrap();
    wait_for("the check for a clone", TIMEOUT, || Ok(engine.logs("agent")?.contains(CLONE_CHECK).then_some(())))
        .unwrap();
}

#[test]
#[ignore = "long; needs root, 2 nodes, engines"]
fn clusters_without_volumes_run_side_by_side_within_their_parents_limits() {
    let engine = engine(Kind::Docker);
    for (line, expected) in [
        (IMAGE.to_owned(), "with --privileged"),
        (format!("{IMAGE} check"), "with --privileged"),
        (format!("--privileged {IMAGE} up --detach"), "pass --detach to `docker run`"),
    ] {
        let error = format!("{:#}", engine.run(&format!("run --rm {line}")).unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
    let limits =
        [("memory.limit_in_bytes", "2G"), ("memory.max", "2G"), ("cpu.cfs_quota_us", "95000"), ("cpu.max", "95000")];
    for (file, value) in limits {
        for path in engine.parent_groups().iter().map(|group| group.join(file)).filter(|path| path.exists()) {
            fs::write(path, value).unwrap();
        }
    }
    // Both have the same data directory path. The volume shows the host's cgroups also on cgroup v1.
    let flags = "--cgroupns host -v /sys/fs/cgroup:/sys/fs/cgroup";
    let threshold = "up --kubelet-arg eviction-hard=memory.available<690Mi";
    start(&engine, "two", &format!("{flags} --hostname two -p 7443:6443 --memory 700m"), threshold);
    // `cox kubeconfig print` must outlast a slow wrapper script.
    fs::write(engine.file("notes/wrapper"), "test -e /slept || sleep 8; touch /slept; exec cox up").unwrap();
    start(&engine, "one", "--cgroupns host -p 6443:6443 --entrypoint sh", "/notes/wrapper");
    let one = engine.kubectl("one", "").unwrap();
    let two = engine.kubectl("two", &format!("--server https://{}:7443", engine.machines.machine(1).ip)).unwrap();
    two.wait(&["node", "two"], "memory pressure", |node| condition(node, "MemoryPressure") == Some("True")).unwrap();
    assert_eq!(node_status(&two)["capacity"]["cpu"], "950m");
    let ignores_sigterm = json!(["sh", "-c", "httpd; exec sleep 9999"]);
    run_pod(&one, "slow", |spec| {
        spec["containers"][0]["command"] = ignores_sigterm;
        spec["terminationGracePeriodSeconds"] = 9999.into();
    });
    assert_eq!(node_status(&one)["capacity"]["cpu"], "950m");
    assert!(engine.logs("one").unwrap().contains("in memory"));
    assert_eq!(engine.shell("two", "find /sys/fs/cgroup -name 'pod*'").unwrap(), "");

    // The container's own timeout ends the Pod, not Docker's.
    engine.run("stop --time 120 one").unwrap();
    assert_eq!(engine.run("inspect --format {{.State.ExitCode}} one").unwrap(), "0");
    engine.run("start one").unwrap();
    restarted(&one, "slow", 1);
}
