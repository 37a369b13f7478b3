//! Alerts on real clusters, sent to mock receivers on loopback.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Arc, Mutex};

use anyhow::Result;
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, Image, Machines, wait_for};

use crate::COX;

const ADDRESS: &str = "127.0.0.1:9400";

struct Received {
    /// The request line and the headers.
    head: String,
    body: String,
}

/// Accepts any request, except those for the paths in `down`.
#[derive(Clone, Default)]
struct Mock {
    received: Arc<Mutex<Vec<Received>>>,
    down: Arc<Mutex<Vec<&'static str>>>,
}

impl Mock {
    fn listen(&self, network: File) {
        let bind = std::thread::spawn(move || {
            testkit::load::enter(&network).unwrap();
            TcpListener::bind(ADDRESS).unwrap()
        });
        let (listener, mock) = (bind.join().unwrap(), self.clone());
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(mock.serve(&stream))));
    }

    fn serve(&self, mut stream: &TcpStream) -> std::io::Result<()> {
        let mut reader = BufReader::new(stream);
        let head: Vec<String> = reader.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let (head, mut body) = (head.join("\n"), String::new());
        reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
        let is_down = self.down.lock().unwrap().iter().any(|path| head.contains(&format!(" {path}")));
        let reply = if head.contains(" /mistyped/") { "OK (not found)" } else { "" };
        if !is_down {
            self.received.lock().unwrap().push(Received { head, body });
        }
        let status = if is_down { "503 Service Unavailable" } else { "200 OK" };
        write!(stream, "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{reply}", reply.len())
    }

    /// Waits for a request that contains all of `parts`.
    fn wait(&self, parts: &[&str]) {
        let has_all = |it: &Received| parts.iter().all(|part| it.head.contains(part) || it.body.contains(part));
        let look = || Ok(self.received.lock().unwrap().iter().any(has_all).then_some(()));
        wait_for(&format!("a request with {parts:?}"), TIMEOUT, look).unwrap();
    }

    /// The alerts that the webhook at `path` got, for which `label` has `value`.
    fn alerts(&self, path: &str, label: &str, value: &str) -> Vec<Value> {
        let received = self.received.lock().unwrap();
        let bodies = received.iter().filter(|it| it.head.starts_with(&format!("POST {path}")));
        let alerts = bodies.map(|it| serde_json::from_str::<Value>(&it.body).unwrap()["alerts"][0].clone());
        alerts.filter(|alert| alert["labels"][label] == value).collect()
    }
}

type Alerts<'a> = &'a dyn Fn(&[&str]) -> Result<String>;

/// Waits until `find` returns something from `cox alerts list -o json`.
fn wait_listed(alerts: Alerts<'_>, what: &str, find: impl Fn(&Value) -> Option<Value>) -> Value {
    let list = || alerts(&["list", "-o", "json"]).ok().and_then(|text| serde_json::from_str(&text).ok());
    wait_for(what, TIMEOUT, || Ok(list().and_then(|list| find(&list)))).unwrap()
}

fn listed(list: &Value, name: &str) -> Option<Value> {
    list["alerts"].as_array()?.iter().find(|alert| alert["object"]["name"] == name).cloned()
}

fn image() -> Image {
    Image::named("docker.io/library/shell:dev").busybox().unwrap().entrypoint(&["/bin/sh", "-c"])
}

/// A Deployment on one node, behind a Service. Its Pod is ready once `script` has created /ready.
fn app(name: &str, node: &str, script: &str) -> String {
    let (metadata, labels) = (json!({"name": name}), json!({"app": name}));
    let probe = json!({"exec": {"command": ["/bin/sh", "-c", "test -e /ready"]}, "periodSeconds": 2,
        "timeoutSeconds": 60});
    let container = json!({"name": "app", "image": "shell:dev", "imagePullPolicy": "Never", "args": [script],
        "readinessProbe": probe});
    let pod = json!({"nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 1,
        "containers": [container]});
    let spec = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec});
    let spec = json!({"selector": labels, "clusterIP": "None"});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec});
    json!({"apiVersion": "v1", "kind": "List", "items": [service, deployment]}).to_string()
}

#[test]
#[ignore = "needs root, 1 node"]
fn alerts_reach_every_receiver_through_an_outage_and_a_restart() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.load(&image()).unwrap();
    let mock = Mock::default();
    mock.listen(cluster.network.open().unwrap());
    let alerts = |words: &[&str]| run(cluster.verb(&["alerts"]).args(words));
    assert!(alerts(&["list"]).unwrap().starts_with("Alerts are off"));
    assert!(cluster.get(&["lease", "cox-alerts", "-n", "kube-system"]).is_err());

    // A shell writes it: a file that this process has open for writing can be busy when another thread forks.
    let plugin = cluster.home().join("kubectl-alerts");
    run(std::process::Command::new("sh").args(["-c", r#"printf '#!/bin/sh\necho plugin $1' >"$0""#]).arg(&plugin))
        .unwrap();
    std::fs::set_permissions(&plugin, std::fs::Permissions::from_mode(0o755)).unwrap();
    let path = testkit::tools::search_path(&[cluster.home()]);
    assert_eq!(run(cluster.verb(&["alerts", "list"]).env("PATH", path)).unwrap().trim(), "plugin list");

    // Before there is a receiver: on a slow machine, a Service would otherwise fire while it waits for its first Pod.
    for name in ["web", "quiet"] {
        cluster.apply(&app(name, "node-1", "echo private-$((6 * 7)); exit 3")).unwrap();
    }
    let has_crashed = |pods: &Value| {
        (0..2).all(|at| pods["items"][at]["status"]["containerStatuses"][0]["restartCount"].as_u64() > Some(0))
    };
    cluster.wait(&["pods"], "both Pods to crash", has_crashed).unwrap();
    alerts(&["silence", "deploy/quiet", "--comment=known"]).unwrap();
    mock.down.lock().unwrap().push("/late");

    let token = cluster.home().join("token");
    std::fs::write(&token, "hunter2\n").unwrap();
    let url = |name: &str| format!("http://{ADDRESS}/{name}/hunter2");
    let mut printed = alerts(&["set", "--grace=2s", "--cluster-name=lab"]).unwrap();
    for kind in ["webhook", "alertmanager", "slack", "ntfy", "heartbeat"] {
        printed += &alerts(&["add", kind, &url(kind), "--token-file", token.to_str().unwrap()]).unwrap();
    }
    printed += &alerts(&["add", "webhook", &url("late"), "--name=late"]).unwrap();
    let taken = alerts(&["add", "webhook", &url("other")]).unwrap_err().to_string();
    assert!(taken.contains("receiver webhook already exists"), "{taken}");
    let failed = format!("{:#}", alerts(&["test"]).unwrap_err());
    assert!(failed.contains("cannot send to receiver late: it responded with 503"), "{failed}");
    assert_eq!(alerts(&["test", "ntfy"]).unwrap().trim(), "receiver ntfy accepted the test");
    mock.wait(&["POST /ntfy/hunter2 ", "authorization: Bearer hunter2", "x-title: FIRING in lab: Test"]);
    mock.wait(&["GET /heartbeat/hunter2 "]);
    alerts(&["add", "heartbeat", &url("mistyped"), "--name=mistyped"]).unwrap();
    let failed = format!("{:#}", alerts(&["test", "mistyped"]).unwrap_err());
    assert!(failed.contains("200 OK, but the monitor has no check with this URL"), "{failed}");
    alerts(&["remove", "mistyped"]).unwrap();

    mock.wait(&["POST /slack/", "Deployment default/web"]);
    mock.wait(&["POST /ntfy/", "Deployment default/web"]);
    mock.wait(&["POST /alertmanager/hunter2/api/v2/alerts ", r#""name":"web""#]);
    mock.wait(&["POST /webhook/", r#""name":"web""#, "Service default/web has no ready endpoints"]);
    // The leader then has stored that only one receiver is still owed the alert.
    let is_stored = |list: &Value| {
        let owed = list["receivers"].as_array()?.iter().filter(|it| it["queued"] != 0).map(|it| &it["name"]);
        (owed.eq(["late"].iter()) && listed(list, "quiet")?["state"] == "silenced").then(|| listed(list, "web"))?
    };
    let firing = wait_listed(&alerts, "the deliveries to be stored", is_stored);
    let status = cluster.cox(&["status"]).output().unwrap();
    let status = String::from_utf8_lossy(&status.stdout);
    assert!(status.contains("problems: alert receiver late fails since"), "{status}");
    printed += &(alerts(&["list", "-o", "wide"]).unwrap() + &status);

    cluster.kill().unwrap();
    cluster.start().unwrap();
    cluster.kubectl(&["delete", "service,deployment", "web", "quiet"]).unwrap();
    mock.wait(&["POST /webhook/", r#""name":"web""#, r#""status":"resolved""#]);
    mock.down.lock().unwrap().clear();
    alerts(&["test", "late"]).unwrap();
    mock.wait(&["POST /late/", r#""name":"web""#, r#""status":"resolved""#]);
    for path in ["/webhook/", "/late/"] {
        let sent = mock.alerts(path, "name", "web");
        let sent: Vec<Value> = sent.iter().map(|it| json!([it["status"], it["fingerprint"]])).collect();
        assert_eq!(sent, ["firing", "resolved"].map(|status| json!([status, firing["fingerprint"]])), "{path}");
        assert!(mock.alerts(path, "name", "quiet").is_empty(), "{path}");
    }
    printed += &(cluster.kubectl(&["get", "configmaps", "-n", "kube-system", "-o", "yaml"]).unwrap() + &cluster.log());
    assert!(!printed.contains("hunter2"), "{printed}");
    assert!(mock.received.lock().unwrap().iter().all(|it| !it.body.contains("private-42")));

    for name in ["webhook", "alertmanager", "slack", "ntfy", "heartbeat", "late"] {
        alerts(&["remove", name]).unwrap();
    }
    let lease = ["lease", "cox-alerts", "-n", "kube-system"];
    cluster.wait(&lease, "the leader to stop", |lease| lease["spec"]["holderIdentity"] == "").unwrap();
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn the_death_of_the_leader_is_one_alert_and_loses_none() {
    let mut machines = Machines::new(COX, 3).unwrap();
    let cox = |machines: &Machines, number: usize, words: &[&str]| run(&mut machines.cox(number, words)?);
    cox(&machines, 1, &["server", "--detach"]).unwrap();
    let file = machines.home().join("image.tar");
    image().write(&file).unwrap();
    cox(&machines, 1, &["image", "load", file.to_str().unwrap()]).unwrap();
    let kubectl = machines.kubectl().unwrap();
    for (name, image) in [("healthy", "shell:dev"), ("broken", "missing:dev")] {
        kubectl.apply(&app(name, "m1", ": >/ready; sleep 100000").replace("shell:dev", image)).unwrap();
    }
    // Alerts start only now, because a slow start could outlast the grace period. The only server becomes the leader.
    kubectl.wait(&["deployment", "healthy"], "a ready Pod", |it| it["status"]["readyReplicas"] == 1).unwrap();
    let has_status = |pods: &Value| pods["items"][0]["status"]["containerStatuses"].is_array();
    kubectl.wait(&["pods", "-l", "app=broken"], "the Pod's status", has_status).unwrap();
    cox(&machines, 1, &["alerts", "set", "--grace=4s"]).unwrap();
    cox(&machines, 1, &["alerts", "add", "webhook", &format!("http://{ADDRESS}/webhook")]).unwrap();
    let token = cox(&machines, 1, &["token", "create", "--server"]).unwrap();
    let first = format!("https://{}:6443", machines.machine(1).ip);
    for number in [2, 3] {
        cox(&machines, number, &["server", "--join", &first, "--token", token.trim(), "--detach"]).unwrap();
    }
    // Nothing listens on the loopback of m1, so the alert stays in the queue.
    let alerts = |words: &[&str]| cox(&machines, 2, &[&["alerts"], words].concat());
    let is_firing = |list: &Value| listed(list, "broken").filter(|alert| alert["state"] == "firing");
    let queued = wait_listed(&alerts, "the alert to fire", is_firing);

    let mock = Mock::default();
    [2, 3].into_iter().for_each(|number| mock.listen(machines.machine(number).network().unwrap()));
    machines.cut_power(1);
    mock.wait(&[r#""alertname":"NodeNotReady""#, r#""name":"m1""#]);
    mock.wait(&[r#""status":"firing""#, queued["fingerprint"].as_str().unwrap()]);
    let sent = mock.alerts("/webhook", "namespace", "default");
    assert!(sent.iter().all(|it| it["fingerprint"] == queued["fingerprint"] && it["status"] == "firing"), "{sent:?}");
}
