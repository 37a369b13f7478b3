//! Tests from log files on disk, through nodes, to the server's response.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use extension::{Access, Body, Caller, Epoch, Error, Node, Query};
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use monitor_api::Limits;
use monitor_api::logs::Item;
use serde_json::json;

use super::*;

const LIMITS: Limits = Limits { retention: Duration::from_secs(100 * 365 * 86_400), max_bytes: 64 << 20 };
/// 2026-01-01, in seconds.
const START: i64 = 1_767_225_600;

struct TestNode {
    dir: tempfile::TempDir,
    logs: Arc<Logs>,
}

impl TestNode {
    fn new(limits: Limits) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { logs: Logs::open(&dir.path().join("history"), limits), dir }
    }

    fn restart(&mut self) {
        self.logs = Logs::open(&self.dir.path().join("history"), LIMITS);
    }

    /// Starts a Pod in `shop`, and returns the path of its container's log.
    fn pod(&self, name: &str, owner: &str, revision: i64) -> PathBuf {
        let (kind, owner) = owner.split_once('/').unwrap();
        let metadata = json!({
            "namespace": "shop", "name": name, "uid": format!("uid-{name}-{revision}"),
            "resourceVersion": revision.to_string(), "creationTimestamp": "2026-01-01T00:00:00Z",
            "labels": {"pod": name, "pod-template-hash": "5d8"},
            "ownerReferences": [{"apiVersion": "v1", "kind": kind, "name": owner, "uid": "u", "controller": true}],
        });
        let dir = self.dir.path().join(format!("pods/shop_{name}_uid-{name}-{revision}"));
        fs::create_dir_all(dir.join("main")).unwrap();
        self.logs.observe(&serde_json::from_value(metadata).unwrap(), dir.clone());
        dir.join("main/0.log")
    }

    /// Removes a Pod as the kubelet does.
    fn delete(&self, log: &Path) {
        let dir = log.ancestors().nth(2).unwrap();
        self.logs.keep(dir);
        fs::remove_dir_all(dir).unwrap();
        self.logs.forget(dir.to_str().unwrap().rsplit('_').next().unwrap());
    }
}

/// Appends lines, each at so many seconds after [`START`].
fn write(log: &Path, lines: impl IntoIterator<Item = (i64, impl AsRef<str>)>) {
    let mut content = String::new();
    for (second, text) in lines {
        let time = jiff::Timestamp::from_second(START + second).unwrap();
        writeln!(content, "{time} stdout F {}", text.as_ref()).unwrap();
    }
    fs::File::options().create(true).append(true).open(log).unwrap().write_all(content.as_bytes()).unwrap();
}

/// Nodes without [`Logs`] fail as their name says.
#[derive(Clone, Default)]
struct Cluster {
    nodes: Vec<(&'static str, Option<Arc<Logs>>)>,
    namespace_revision: i64,
    only_pod: Option<&'static str>,
}

impl Cluster {
    fn of(node: &TestNode) -> Self {
        Self { nodes: vec![("a", Some(node.logs.clone()))], ..Self::default() }
    }

    /// The texts of the lines, and the warnings.
    async fn request(&self, query: &str) -> Result<(Vec<String>, Vec<String>), Error> {
        let response = serve(Arc::new(self.clone()), &Query::parse(&format!("{query}&namespace=shop"))).await?;
        let (mut lines, mut warnings) = (Vec::new(), Vec::new());
        for item in monitor_api::logs::decode(response.body).try_collect::<Vec<_>>().await.unwrap() {
            match item {
                Item::Line(line) => lines.push(line.text),
                Item::Warning(warning) => warnings.push(warning.to_string()),
            }
        }
        Ok((lines, warnings))
    }

    async fn lines(&self, query: &str) -> Vec<String> {
        let (lines, warnings) = self.request(query).await.unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        lines
    }
}

impl Caller for Cluster {
    fn user(&self) -> &'static str {
        "user"
    }

    fn authorize<'a>(&'a self, access: Access<'a>) -> BoxFuture<'a, Result<(), Error>> {
        let is_allowed = self.only_pod.is_none_or(|pod| (access.subresource, access.name) == ("log", pod));
        Box::pin(async move { is_allowed.then_some(()).ok_or(Error { code: 403, message: "forbidden".into() }) })
    }

    fn namespace<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Option<Epoch>, Error>> {
        Box::pin(async move { Ok(Some(Epoch { created: START, revision: self.namespace_revision })) })
    }

    fn object(&self, _: &str, _: &str, _: &str, name: &str) -> Option<serde_json::Value> {
        (name == "front").then(|| json!({"spec": {"selector": {"pod": "web-1"}}}))
    }

    fn nodes(&self) -> Vec<Node> {
        self.nodes.iter().map(|(name, _)| Node { name: (*name).to_owned(), is_ready: *name != "down" }).collect()
    }

    fn ask_node(&self, node: &str, route: &str) -> BoxFuture<'static, Result<Body, Error>> {
        let (name, logs) = self.nodes.iter().find(|(name, _)| *name == node).cloned().unwrap();
        let query = Query::parse(route.strip_prefix("logs?").unwrap());
        Box::pin(async move {
            match logs {
                Some(logs) => Ok(logs.serve(&query).await?.body),
                None if name == "broken" => Ok(futures::stream::iter([Err(std::io::Error::other("reset"))]).boxed()),
                None => Err(Error::unavailable("connection refused".into())),
            }
        })
    }
}

#[tokio::test]
async fn each_line_appears_once_at_every_stage_of_a_files_life() {
    let mut node = TestNode::new(LIMITS);
    let log = node.pod("web-1", "ReplicaSet/web-5d8", 5);
    // Many lines share a time, also across blocks.
    let lines: Vec<(i64, String)> = (0..12_000).map(|n| (n / 4000, format!("line {n} {}", "x".repeat(30)))).collect();
    let expected: Vec<String> = lines.iter().map(|(_, text)| text.clone()).collect();
    let check = async |node: &TestNode, stage: &str| {
        assert!(Cluster::of(node).lines("").await == expected, "{stage}");
        assert!(Cluster::of(node).lines("tail=4100").await == expected[7900..], "{stage}");
    };
    let rotated = log.with_extension("log.20260101-000000");
    write(&rotated, lines[..7000].to_vec());
    node.logs.keep(&rotated);
    node.logs.flush();
    // The runtime writes on until it has reopened the log.
    write(&rotated, lines[7000..8000].to_vec());
    write(&log, lines[8000..].to_vec());
    fs::write(log.with_extension("log.20250101-000000.gz"), "2025-01-01T00:00:00Z stdout F compressed\n").unwrap();
    check(&node, "rotated").await;
    node.delete(&log);
    check(&node, "pending").await;
    node.restart();
    check(&node, "pending after a restart").await;
    node.logs.flush();
    check(&node, "archived").await;
    node.restart();
    check(&node, "archived after a restart").await;
    assert_eq!(fs::read_dir(node.dir.path().join("history/pending")).unwrap().count(), 0);
}

#[tokio::test]
async fn nodes_are_merged_by_time_filtered_and_named_if_they_fail() {
    let (a, mut b) = (TestNode::new(LIMITS), TestNode::new(LIMITS));
    write(&a.pod("web-1", "ReplicaSet/web-5d8", 5), [(1, "w1"), (4, "w4 timeout")]);
    write(&a.pod("other", "ReplicaSet/web-api-5d8", 6), [(0, "api")]);
    write(&a.pod("nightly", &format!("Job/backup-{}", START / 60), 7), [(6, "cron")]);
    write(&a.pod("dated", "Job/backup-20260101", 8), [(7, "job")]);
    let deleted = b.pod("web-2", "ReplicaSet/web-5d8", 9);
    write(&deleted, [(2, "w2 timeout"), (3, "w3"), (5, "w5")]);
    // The Pod is deleted while its node is down.
    b.logs.flush();
    b.restart();
    b.delete(&deleted);
    b.logs.flush();

    let mut cluster = Cluster::of(&a);
    cluster.nodes.push(("b", Some(b.logs.clone())));
    for (query, expected) in [
        ("kind=Deployment&name=web", "w1,w2 timeout,w3,w4 timeout,w5"),
        ("kind=Deployment&name=web&grep=time.ut$", "w2 timeout,w4 timeout"),
        ("kind=Deployment&name=web&tail=3", "w3,w4 timeout,w5"),
        ("grep=timeout&tail=1", "w4 timeout"),
        ("tail=0", ""),
        (&format!("from={}&to={}", START + 3, START + 4), "w3,w4 timeout"),
        ("kind=ReplicaSet&name=web-api-5d8", "api"),
        ("kind=Pod&name=web-2&container=main", "w2 timeout,w3,w5"),
        ("kind=Pod&name=web-2&container=sidecar", ""),
        ("selector=pod in (other,web-2)", "api,w2 timeout,w3,w5"),
        ("kind=Service&name=front", "w1,w4 timeout"),
        ("kind=CronJob&name=backup", "cron"),
        ("kind=Job&name=backup-20260101", "job"),
    ] {
        assert_eq!(cluster.lines(query).await.join(","), expected, "{query}");
    }
    for (query, code) in [("grep=(", 400), ("selector=a in", 400), ("tail=100001", 400), ("kind=Pod", 400)] {
        assert_eq!(cluster.request(query).await.unwrap_err().code, code, "{query}");
    }
    assert_eq!(cluster.request("kind=Service&name=gone").await.unwrap_err().code, 404);

    cluster.nodes.extend([("down", None), ("refusing", None), ("broken", None)]);
    let (lines, warnings) = cluster.request("grep=w5").await.unwrap();
    assert_eq!(lines, ["w5"]);
    let expected = [
        "node down: it is not ready, so its logs are missing",
        "node refusing: its logs are missing: connection refused",
        "node broken: its logs are incomplete: read the logs: reset",
    ];
    assert_eq!(warnings, expected);
}

#[tokio::test]
async fn rights_and_the_namespaces_epoch_limit_what_is_read() {
    let node = TestNode::new(LIMITS);
    let earlier = node.pod("db-0", "StatefulSet/db", 5);
    write(&earlier, [(1, "archived predecessor")]);
    node.delete(&earlier);
    node.logs.flush();
    write(&node.pod("db-1", "StatefulSet/db", 6), [(2, "live predecessor")]);
    write(&node.pod("db-0", "StatefulSet/db", 20), [(3, "own")]);
    let mut cluster = Cluster { namespace_revision: 10, ..Cluster::of(&node) };
    assert_eq!(cluster.lines("").await, ["own"]);
    assert_eq!(cluster.lines("epochCreated=0&epochRevision=0").await, ["own"]);
    cluster.only_pod = Some("db-0");
    assert_eq!(cluster.lines("kind=Pod&name=db-0").await, ["own"]);
    for query in ["", "kind=Pod&name=db-1", "kind=StatefulSet&name=db-0"] {
        assert_eq!(cluster.request(query).await.unwrap_err().code, 403, "{query}");
    }
}

#[tokio::test]
async fn a_noisy_pod_loses_only_its_own_oldest_lines() {
    let node = TestNode::new(Limits { max_bytes: 1 << 20, ..LIMITS });
    let (quiet, noisy) = (node.pod("web-1", "ReplicaSet/web-5d8", 5), node.pod("web-2", "ReplicaSet/web-5d8", 6));
    write(&quiet, [(0, "quiet")]);
    write(&noisy, (1..=3000).map(|n| (n, format!("{n} {}", "x".repeat(1000)))));
    node.delete(&quiet);
    node.delete(&noisy);
    node.logs.flush();
    let lines = Cluster::of(&node).lines("").await;
    assert!(lines[0] == "quiet" && lines.last().unwrap().starts_with("3000 "));
    assert!((500..1000).contains(&lines.len()), "{}", lines.len());
}

#[tokio::test]
async fn long_lines_stay_whole_and_garbage_is_skipped() {
    let node = TestNode::new(LIMITS);
    let log = node.pod("web-1", "ReplicaSet/web-5d8", 5);
    let part = format!("2026-01-01T00:00:00Z stdout P {}\n", "x".repeat(16_384));
    fs::write(&log, format!("\0\0\0\n{}", part.repeat(20))).unwrap();
    write(&log, [(1, "end")]);
    fs::File::options().append(true).open(&log).unwrap().write_all(&vec![0; 3 << 20]).unwrap();
    write(&log, [(2, "joined to the garbage"), (3, "after")]);
    node.delete(&log);
    node.logs.flush();
    let lengths: Vec<usize> = Cluster::of(&node).lines("grep=xend|after").await.iter().map(String::len).collect();
    assert_eq!(lengths, [20 * 16_384 + 3, 5]);
}

#[tokio::test]
async fn the_retention_applies_to_archived_lines() {
    let node = TestNode::new(Limits { retention: Duration::from_secs(3600), ..LIMITS });
    let (old, new) = (node.pod("old", "Job/old", 5), node.pod("new", "Job/new", 6));
    write(&old, [(now() / SECOND - START - 7200, "old")]);
    write(&new, [(now() / SECOND - START, "new")]);
    node.delete(&old);
    node.delete(&new);
    node.logs.flush();
    assert_eq!(Cluster::of(&node).lines("").await, ["new"]);
}

#[tokio::test]
async fn an_unwritable_history_is_a_warning() {
    let node = TestNode::new(LIMITS);
    fs::write(node.dir.path().join("history"), "not a directory").unwrap();
    let log = node.pod("web-1", "ReplicaSet/web-5d8", 5);
    write(&log, [(1, "held open")]);
    node.delete(&log);
    assert_eq!(Cluster::of(&node).request("").await.unwrap().0, ["held open"]);
    node.logs.flush();
    let (lines, warnings) = Cluster::of(&node).request("").await.unwrap();
    assert!(lines.is_empty() && warnings[0].starts_with("node a: history is not recorded in"), "{warnings:?}");
}

#[tokio::test]
async fn version_1_of_the_file_format_is_read_and_damage_is_a_warning() {
    let mut node = TestNode::new(LIMITS);
    let mut segment = include_bytes!("../testdata/version-1.seg").to_vec();
    let path = node.dir.path().join("history/000000000000.seg");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, &segment).unwrap();
    let query = "kind=Deployment&name=web&selector=app=web&container=main";
    assert_eq!(Cluster::of(&node).lines(query).await, ["listening", "timeout"]);

    *segment.last_mut().unwrap() ^= 1;
    fs::write(&path, &segment).unwrap();
    node.restart();
    let (lines, warnings) = Cluster::of(&node).request(query).await.unwrap();
    assert!(lines == ["listening"] && warnings[0].contains("000000000000.seg is damaged"), "{warnings:?}");
}

#[tokio::test(start_paused = true)]
async fn a_user_and_a_namespace_get_only_a_share_of_a_nodes_searches() {
    let (node, mut unread) = (TestNode::new(LIMITS), Vec::new());
    for (query, expected) in [
        ("namespace=a&user=system:serviceaccount:a:one", 4),
        ("namespace=b&user=system:serviceaccount:a:two", 0),
        ("namespace=a&user=jane", 4),
        ("namespace=a&user=john", 0),
        ("namespace=b", 8),
        ("namespace=c&user=john", 0),
    ] {
        let before = unread.len();
        while let Ok(response) = node.logs.clone().serve(&Query::parse(query)).await {
            unread.push(response);
        }
        assert_eq!(unread.len() - before, expected, "{query}");
    }
}

#[test]
fn one_namespace_fills_only_half_of_the_queue_for_archiving() {
    let node = TestNode::new(LIMITS);
    let log = node.pod("web-1", "ReplicaSet/web-5d8", 5);
    write(&log, [(1, "line")]);
    (0..1100).for_each(|_| node.logs.keep(&log));
    assert_eq!(fs::read_dir(node.dir.path().join("history/pending")).unwrap().count(), 1024);
}

#[tokio::test]
async fn deleted_pods_leave_a_bounded_number_of_files_and_all_their_lines() {
    let mut node = TestNode::new(LIMITS);
    for number in 0..800 {
        let log = node.pod(&format!("run-{number}"), &format!("Job/run-{number}"), 5);
        write(&log, [(number, number.to_string())]);
        node.delete(&log);
        node.logs.flush();
    }
    let count = |dir: &str| fs::read_dir(node.dir.path().join(dir)).unwrap().count();
    assert!(count("history") < 320, "{}", count("history"));
    assert_eq!(count("history/pending"), 0);
    node.restart();
    assert_eq!(Cluster::of(&node).lines("kind=Job&name=run-0").await, ["0"]);
    assert_eq!(Cluster::of(&node).lines("").await, (0..800).map(|number| number.to_string()).collect::<Vec<_>>());
}
