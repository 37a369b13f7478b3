//! Static Pods as operators treat them: edited, moved away and back, served by a server that is down at times.

use serde_json::{Value, json};
use testkit::Service;

use crate::node::{KUBELET, Node, Runtime, assert_untouched, first, plain, pod};

const WEB: &str = "data/kubelet/manifests/web.json";

/// The mirror of the Pod with this label, once a container runs other than that of `before`.
fn next(node: &Node, app: &str, before: &Value) -> Value {
    let is_new = |pod: &Value| first(pod)["ready"] == true && first(pod)["containerID"] != first(before)["containerID"];
    let pods = node.api().wait(&["pods", "-l", &format!("app={app}")], "a new one", |pods| is_new(&pods["items"][0]));
    pods.unwrap()["items"][0].take()
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_static_pod_begins_when_the_one_before_it_has_ended() {
    let node = Node::up(Runtime::Within, &[]);
    let write = |version: u32| {
        let script = format!(
            "trap 'echo ending >> /host/life; sleep 1; echo ended >> /host/life; exit' TERM; \
             echo {version} >> /host/life; while :; do sleep 1000 & wait; done"
        );
        let container = json!({"ports": [{"containerPort": 80, "hostPort": 8080}],
            "volumeMounts": [{"name": "host", "mountPath": "/host"}]});
        let spec =
            json!({"terminationGracePeriodSeconds": 30, "volumes": [{"name": "host", "hostPath": {"path": "/run"}}]});
        std::fs::write(node.path("web.json"), pod("web", &script, container, spec).to_string()).unwrap();
    };
    let begun = |version: u32, before: &Value| {
        node.until(&format!("tail -n 1 /run/life | grep -x {version}"));
        next(&node, "web", before)
    };
    write(1);
    node.sh(&format!("ln -s $PWD/web.json {WEB}"));
    let linked = begun(1, &Value::Null);
    node.sh(&format!("mv {WEB} away"));
    node.until("grep ending /run/life");
    node.sh(&format!("mv away {WEB}"));
    let back = begun(1, &linked);
    write(2);
    let edited = begun(2, &back);
    node.kill(KUBELET);
    write(3);
    node.start_kubelet();
    begun(3, &edited);
    assert_eq!(node.sh("xargs < /run/life").trim(), "1 ending ended 1 ending ended 2 ending ended 3");
}

#[test]
#[ignore = "needs root, 1 node"]
fn pods_of_a_server_outlive_its_silence() {
    let node = Node::prepare(Runtime::Within, &[]);
    node.configure(json!({"staticPodURL": "http://127.0.0.1:8000/pods", "httpCheckFrequency": "200ms",
        "staticPodURLHeader": {"Authorization": ["Basic YTpi"]}, "readOnlyPort": 10255}));
    node.sh("mkdir /run/www; echo /:a:b > /run/httpd.conf");
    let node = node.started();
    let publish = |items: &[Value]| {
        let list = json!({"apiVersion": "v1", "kind": "PodList", "items": items});
        std::fs::write(node.path("pods"), list.to_string()).unwrap();
        node.sh("cp pods /run/www/next; mv /run/www/next /run/www/pods");
    };
    let words = ["httpd", "-f", "-p", "127.0.0.1:8000", "-h", "/run/www", "-c", "/run/httpd.conf"];
    let _server =
        Service::start(node.machine().command("busybox").unwrap().args(words), &node.path("httpd.log")).unwrap();
    publish(&[plain("stays"), plain("goes")]);
    let stays = next(&node, "stays", &Value::Null);
    next(&node, "goes", &Value::Null);

    let code = |path: &str| node.sh(&format!("curl -s -o /dev/null -w '%{{http_code}}' 127.0.0.1:10255/{path}"));
    assert_eq!(["pods", "metrics/resource", "configz", "logs/"].map(code), ["200", "200", "404", "404"]);

    node.sh("rm /run/www/pods");
    node.kill(KUBELET);
    node.start_kubelet();
    node.run(&plain("later"));
    publish(&[plain("stays")]);
    node.until("! grep -rs '\"goes-' data/runtime/sandboxes/*/state.json");
    assert_untouched(&node.api(), &stays);
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_static_pod_and_one_of_the_api_with_its_name_leave_each_other_alone() {
    let node = Node::up(Runtime::Within, &[]);
    let namesake = node.run(&plain(&format!("web-{}", node.machine().name)));
    std::fs::write(node.path(WEB), pod("web", "exec sleep 4321", json!({}), json!({})).to_string()).unwrap();
    let process = node.until("pgrep -fx 'sleep 4321'");
    node.kill(KUBELET);
    node.start_kubelet();
    node.run(&plain("first"));
    // The directory tells of a change, and cannot be read then.
    node.sh("cd data/kubelet; mv manifests moved; touch manifests moved/news");
    node.until("grep -q 'reading static Pods failed' data/log/cox.log");
    node.run(&plain("later"));
    node.exec(namesake["metadata"]["name"].as_str().unwrap(), "true");
    assert_untouched(&node.api(), &namesake);
    assert_eq!(node.sh("pgrep -fx 'sleep 4321'"), process);
}

#[test]
#[ignore = "needs root, 1 node"]
fn the_directory_may_be_unreadable_at_the_start_replaced_and_moved_away() {
    let node = Node::prepare(Runtime::Within, &[]);
    node.configure(json!({"staticPodPath": node.path("manifests")}));
    node.sh("mkdir manifests");
    let node = node.started();
    std::fs::write(node.path("manifests/web.json"), pod("web", "exec sleep 4321", json!({}), json!({})).to_string())
        .unwrap();
    let before = next(&node, "web", &Value::Null);
    node.kill(KUBELET);
    node.sh("mv manifests old; ln -s manifests manifests");
    node.start_kubelet();
    node.run(&plain("meanwhile"));

    node.sh("cp -r old new; ln -s new link; mv -T link manifests");
    std::fs::write(node.path("new/more.json"), plain("more").to_string()).unwrap();
    next(&node, "more", &Value::Null);
    assert_eq!(first(&next(&node, "web", &Value::Null))["containerID"], first(&before)["containerID"]);

    node.sh("mv manifests away");
    node.until("! pgrep -fx 'sleep 4321'");
    node.sh("mv old manifests");
    next(&node, "web", &before);
}
