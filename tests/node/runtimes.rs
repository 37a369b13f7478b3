//! The same Pod, and what people do with it, on each runtime and each network.

use serde_json::{Value, json};
use testkit::containerd::ctr;
use testkit::kubectl::PATIENCE;
use testkit::wait_for;

use crate::node::{FOREVER, Node, Runtime, assert_untouched, class, first, plain, pod};

/// A confined server with a port of the node, which logs as nginx does.
fn web(class: Option<&str>) -> Value {
    let script = format!("hostname > /www/index.html; httpd -p 8080 -h /www; echo serves > /dev/stdout; {FOREVER}");
    let container = json!({
        "ports": [{"containerPort": 8080, "hostPort": 8081}],
        "resources": {"limits": {"memory": "64Mi"}, "requests": {"memory": "16Mi"}},
        "readinessProbe": {"httpGet": {"port": 8080}, "periodSeconds": 1},
        "securityContext": {"runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
        "volumeMounts": [{"name": "www", "mountPath": "/www"}],
    });
    pod("web", &script, container, json!({"runtimeClassName": class, "volumes": [{"name": "www", "emptyDir": {}}]}))
}

fn says(node: &Node, words: &[&str], wanted: &str) {
    let look = || {
        let said = node.api().kubectl(words)?;
        anyhow::ensure!(said.contains(wanted), "{said}");
        Ok(Some(()))
    };
    wait_for(wanted, PATIENCE, look).unwrap();
}

/// Gives the machine its own /dev/null, so that a runtime that changes its owner does not change this host's.
fn replace_null(node: &Node) {
    node.sh("mknod -m 666 /run/null c 1 3; mount --bind /run/null /dev/null");
}

fn assert_null_is_unchanged(node: &Node) {
    assert_eq!(node.sh("stat -c '%a %u:%g' /dev/null").trim(), "666 0:0");
}

/// Logs, exec, ports, a Service, debugging, resize, a new kubelet, ends of all kinds.
fn tour(node: &Node, class: Option<&str>) {
    let (api, before) = (node.api(), node.run(&web(class)));
    says(node, &["logs", "web"], "serves");
    let look = "id -u > /dev/stdout; grep Seccomp: /proc/1/status; stat -fc %T /var/run/secrets/kubernetes.io/*/token";
    assert_eq!(node.exec("web", look), "1000\nSeccomp:\t2\ntmpfs\n");
    assert_eq!(api.feed(&["exec", "-i", "web", "--", "cat"], "echo").unwrap(), "echo");
    assert!(api.kubectl_fails(&["exec", "web", "--", "sh", "-c", "kill -40 $$"]).unwrap().contains("code 168"));
    assert!(api.kubectl_fails(&["exec", "web", "--", "nothing"]).unwrap().contains("not found"));
    let terminal =
        format!("KUBECONFIG=data/kubeconfig script -qec '{} exec -it web -- stty -a' /dev/null", crate::node::COX);
    assert!(node.sh(&terminal).contains("speed"));
    assert_eq!(node.until(&format!("curl -sfm 5 {}:8081", node.machine().ip)), "web\n");
    api.kubectl(&["expose", "pod", "web"]).unwrap();
    let service = api.get(&["service", "web"]).unwrap()["spec"]["clusterIP"].as_str().unwrap().to_owned();
    says(node, &["exec", "web", "--", "nslookup", "-type=a", "web.default.svc.cluster.local"], &service);
    says(node, &["exec", "web", "--", "wget", "-qO-", &format!("http://{service}:8080")], "web");
    api.kubectl(&["delete", "service", "web"]).unwrap();
    api.kubectl(&["debug", "web", "--image=shell:dev", "--target=main", "-c", "look", "--", "ps"]).unwrap();
    says(node, &["logs", "web", "-c", "look"], "httpd");
    says(node, &["top", "pod", "web"], "Mi");
    let more = r#"{"spec":{"containers":[{"name":"main","resources":{"limits":{"memory":"96Mi"}}}]}}"#;
    api.kubectl(&["patch", "pod", "web", "--subresource=resize", "-p", more]).unwrap();
    let limit = "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes";
    says(node, &["exec", "web", "--", "sh", "-c", limit], &(96 << 20).to_string());
    testkit::net::run(&mut node.machines.cox(1, &["down"]).unwrap()).unwrap();
    node.start_kubelet();
    says(node, &["exec", "web", "--", "hostname"], "web");
    assert_untouched(&api, &before);
    ends(node, class);
    node.clear();
}

fn ends(node: &Node, class: Option<&str>) {
    let waits = "trap 'exit 7' TERM; touch /hears; while :; do sleep 1000 & wait; done";
    let unfit = json!({"livenessProbe": {"exec": {"command": ["test", "!", "-e", "/hears"]}, "periodSeconds": 1}});
    let cases = [
        ("terminal", "test -t 0 && exit 3", json!({"tty": true, "stdin": true}), (3, "Error")),
        ("missing", "", json!({"command": ["nothing"]}), (128, "StartError")),
        ("stopped", waits, unfit, (7, "Error")),
    ];
    let spec = json!({"runtimeClassName": class, "restartPolicy": "Never", "terminationGracePeriodSeconds": 60});
    cases.iter().for_each(|(name, script, more, _)| node.apply(&pod(name, script, more.clone(), spec.clone())));
    for (name, _, _, (code, reason)) in cases {
        let ended = node.api().wait(&["pod", name], "its end", |pod| pod["status"]["phase"] == "Failed").unwrap();
        let end = &first(&ended)["state"]["terminated"];
        assert!(end["exitCode"] == code && end["reason"] == reason, "{name}: {end}");
    }
}

#[test]
#[ignore = "needs root, 1 node, crun, iptables, runc"]
fn runc_and_crun_run_the_pods_of_their_classes() {
    let flags = ["--runtime-handler=runc=/usr/sbin/runc"];
    let node = Node::prepare(Runtime::Within, &flags);
    // crun refuses machines that have controllers of both versions.
    node.sh("umount /sys/fs/cgroup/unified || true");
    replace_null(&node);
    let node = node.started();
    node.apply(&class("runc"));
    for name in ["runc", "crun"] {
        node.api().wait(&["runtimeclass", name], "its handler", |class| class["handler"] == name).unwrap();
        node.run(&pod("own", FOREVER, json!({}), json!({"runtimeClassName": name, "shareProcessNamespace": true})));
        assert!(node.sh(&format!("{name} --root data/runtime/containers/*/oci list")).contains("running"));
        assert_eq!(node.exec("own", "cat /proc/1/comm"), "pause\n");
        tour(&node, Some(name));
        assert_null_is_unchanged(&node);
    }
    node.apply(&class("kata"));
    node.apply(&pod("unknown", FOREVER, json!({}), json!({"runtimeClassName": "kata"})));
    node.event("unknown", "FailedCreatePodSandBox", "no runtime for \"kata\" is configured");
    node.clear();
}

#[test]
#[ignore = "needs root, 1 node, iptables, runsc"]
fn gvisor_runs_a_pod_in_one_sandbox() {
    let node = Node::prepare(Runtime::Within, &[]);
    replace_null(&node);
    let node = node.started();
    let api = node.api();
    api.wait(&["runtimeclass", "runsc"], "its handler", |class| class["handler"] == "runsc").unwrap();
    let mut sandboxed = web(Some("runsc"));
    let limits = json!({"limits": {"memory": "128Mi"}});
    let mut side = plain("side")["spec"]["containers"][0].clone();
    (side["name"], side["resources"]) = (json!("side"), limits.clone());
    side["volumeMounts"] = json!([{"name": "www", "mountPath": "/shared"}]);
    side["livenessProbe"] = json!({"exec": {"command": ["test", "!", "-e", "/sick"]}, "timeoutSeconds": 60,
        "periodSeconds": 2, "failureThreshold": 1});
    sandboxed["spec"]["containers"].as_array_mut().unwrap().push(side);
    sandboxed["spec"]["containers"][0]["resources"] = limits;
    let before = node.run(&sandboxed);
    says(&node, &["logs", "web", "-c", "main"], "serves");
    assert!(node.exec("web", "busybox dmesg").contains("gVisor"));
    assert_eq!(api.feed(&["exec", "-i", "web", "--", "cat"], "echo").unwrap(), "echo");
    assert!(api.kubectl_fails(&["exec", "web", "--", "sh", "-c", "exit 5"]).unwrap().contains("code 5"));
    let in_side = |script| api.kubectl(&["exec", "web", "-c", "side", "--", "sh", "-c", script]).unwrap();
    assert_eq!(in_side("wget -qO- 127.0.0.1:8080; cat /shared/index.html; busybox pidof httpd || true"), "web\nweb\n");
    assert_eq!(node.until(&format!("curl -sfm 5 {}:8081", node.machine().ip)), "web\n");
    api.kubectl(&["expose", "pod", "web"]).unwrap();
    let service = api.get(&["service", "web"]).unwrap()["spec"]["clusterIP"].as_str().unwrap().to_owned();
    says(&node, &["exec", "web", "--", "nslookup", "-type=a", "web.default.svc.cluster.local"], &service);
    says(&node, &["exec", "web", "--", "wget", "-qO-", &format!("http://{service}:8080")], "web");
    api.kubectl(&["delete", "service", "web"]).unwrap();
    let mut forward = node.machines.cox(1, &["port-forward", "web", "9090:8080"]).unwrap();
    let forward = testkit::Service::start(&mut forward, &node.path("forward.log")).unwrap();
    assert_eq!(node.until("curl -sfm 5 127.0.0.1:9090"), "web\n");
    drop(forward);
    let has_usage = || Ok(Some(api.kubectl(&["top", "pod", "web"])?).filter(|top| !top.contains(" 0Mi")));
    wait_for("the sandbox's memory in kubectl top", PATIENCE, has_usage).unwrap();
    api.kubectl(&["debug", "web", "--image=shell:dev", "--target=main", "-c", "look", "--", "ps"]).unwrap();
    says(&node, &["logs", "web", "-c", "look"], "httpd");

    // Neither a restart of cox nor of its neighbour disturbs a container.
    testkit::net::run(&mut node.machines.cox(1, &["down"]).unwrap()).unwrap();
    node.start_kubelet();
    says(&node, &["exec", "web", "-c", "side", "--", "touch", "/sick"], "");
    let restarted = |pod: &Value| pod["status"]["containerStatuses"][1]["restartCount"] == 1;
    api.wait(&["pod", "web"], "a restart of side", restarted).unwrap();
    assert_untouched(&api, &before);

    // The Pod's limit ends gVisor's kernel, and the Pod gets a new sandbox.
    api.kubectl_fails(&["exec", "web", "--", "dd", "if=/dev/zero", "of=/dev/null", "bs=600M", "count=1"]).unwrap();
    let recovered = |pod: &Value| first(pod)["restartCount"] == 1 && first(pod)["ready"] == true;
    let after = api.wait(&["pod", "web"], "a new sandbox", recovered).unwrap();
    assert_eq!(first(&after)["lastState"]["terminated"]["reason"], "OOMKilled");

    ends(&node, Some("runsc"));
    node.apply(&pod("host", FOREVER, json!({}), json!({"runtimeClassName": "runsc", "hostNetwork": true})));
    node.event("host", "FailedCreatePodSandBox", "does not support hostNetwork");
    assert_null_is_unchanged(&node);
    node.clear();
}

#[test]
#[ignore = "needs root, 1 node, cni, iptables"]
fn plugins_connect_pods_while_their_configuration_is_there() {
    let node = Node::up(Runtime::Apart, &[]);
    node.sh(r#"echo '{"name": "pods", "type": "flannel"}' > net.d/10-pods.conflist"#);
    assert!(node.is("Ready", "False").to_string().contains("failed to find plugin"));
    let wrong = json!({"cniVersion": "1.0.0", "name": "pods", "type": "ptp", "ipam": {"type": "host-local"}});
    node.sh(&format!("echo '{wrong}' > net.d/10-pods.conflist"));
    node.apply(&plain("early"));
    node.event("early", "FailedCreatePodSandBox", "plugin type=\"ptp\" failed (add): no IP ranges specified");
    node.use_plugins();
    let early = node.api().wait_ready("early").unwrap();
    assert!(node.path("ipam/pods").join(early["status"]["podIP"].as_str().unwrap()).exists());
    tour(&node, None);
    // They are asked to undo what they did, whatever the directory says by then.
    node.run(&plain("late"));
    node.sh("rm net.d/*");
    node.clear();
}

#[test]
#[ignore = "needs root, 1 node, cni, containerd, iptables, runc"]
fn containerd_runs_them_and_may_hang_or_be_killed() {
    let mut node = Node::up(Runtime::Containerd, &["--kubelet-arg=runtime-request-timeout=10s"]);
    tour(&node, None);
    let before = node.run(&plain("bystander"));
    assert!(first(&before)["containerID"].as_str().unwrap().starts_with("containerd://"));
    node.sh("pkill -STOP -x containerd");
    node.apply(&pod("meanwhile", FOREVER, json!({}), json!({"nodeName": "m1"})));
    assert!(node.is("Ready", "False").to_string().contains("container runtime is down"));
    node.sh("pkill -KILL -x containerd");
    node.start_runtime();
    node.is("Ready", "True");
    node.api().wait_ready("meanwhile").unwrap();
    assert_untouched(&node.api(), &before);
    node.clear();
    node.run(&plain("last"));
    testkit::net::run(&mut node.machines.cox(1, &["reset", "--yes"]).unwrap()).unwrap();
    assert_eq!(ctr(node.machine(), &["containers", "list", "--quiet"]).unwrap(), "");
}

#[test]
#[ignore = "needs root, 1 node, iptables"]
fn kubectl_debug_has_all_its_profiles_on_pods_and_nodes() {
    let node = Node::up(Runtime::Within, &[]);
    let (api, custom) = (node.api(), node.path("user.json"));
    node.run(&plain("app"));
    std::fs::write(&custom, json!({"securityContext": {"runAsUser": 1000}}).to_string()).unwrap();
    let (ptrace, net_admin, sys_admin) = (1 << 19, 1 << 12, 1 << 21);
    let all = ptrace | net_admin | sys_admin;
    // What each may do in a Pod, and whether it sees the node's files when it is on that.
    let profiles = [
        ("general", ptrace, true),
        ("baseline", 0, false),
        ("restricted", 0, false),
        ("netadmin", net_admin, false),
        ("sysadmin", all, true),
    ];
    for (profile, capabilities, sees_node) in profiles {
        let debug = |target: &str, script: &str| {
            let mut command =
                api.kubectl_command(&["debug", target, "--image=shell:dev", "--profile", profile, "-c", profile]);
            command.args((profile == "restricted").then(|| format!("--custom={}", custom.display())));
            testkit::net::run(command.args(["--", "sh", "-c", script])).unwrap()
        };
        debug("app", &format!("echo has $((0x$(awk '/CapEff/ {{print $2}}' /proc/self/status) & {all}))."));
        says(&node, &["logs", "app", "-c", profile], &format!("has {capabilities}."));
        let said = debug("node/m1", &format!("test -e /host{} && echo true || echo false", custom.display()));
        let name = said.split(' ').find(|word| word.starts_with("node-debugger-")).unwrap();
        says(&node, &["logs", name], &sees_node.to_string());
    }
    node.clear();
}
