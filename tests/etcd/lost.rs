//! Members that lost their data, and a cluster that lost its members.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use recorder::{Load, Recorder, prove};

use crate::cluster::Cluster;
use crate::service::COX;

fn recover(dir: &Path, words: &[&str]) -> Output {
    let mut command = Command::new(COX);
    command.args(["store", "recover", "--force-new-cluster", "--data-dir"]).arg(dir).args(words);
    command.stdin(std::process::Stdio::null()).output().unwrap()
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// The store's revision as a member has it.
fn revision(cluster: &Cluster, at: usize) -> i64 {
    let answer = cluster.ask(at, &["get", "k", "--write-out", "fields"]);
    let line = answer.lines().find(|line| line.starts_with("\"Revision\"")).unwrap();
    line.split(" : ").nth(1).unwrap().parse().unwrap()
}

#[test]
#[ignore = "needs etcd, procps"]
fn who_outlives_the_quorum_goes_on_alone_and_grows_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(dir.path(), &["a", "b", "c"]);
    (0..20).for_each(|number| drop(cluster.ask(number % 3, &["put", &format!("before{number}"), "1"])));
    let before = revision(&cluster, 0);
    for at in [1, 2] {
        cluster.members[at].service.take().unwrap().kill().unwrap();
    }
    fs::remove_dir_all(dir.path().join("b")).unwrap();
    let store = dir.path().join("a");
    let refused = recover(&store, &["--yes"]);
    assert!(!refused.status.success() && said(&refused).contains("is in use"), "{refused:?}");
    cluster.members[0].service.take().unwrap().stop().unwrap();

    let unsaid = recover(&store, &[]);
    let text = said(&unsaid);
    assert!(!unsaid.status.success() && text.contains("--yes"), "{text}");
    for part in ["b (http://127.0.0.1:", "c (http://127.0.0.1:", &format!("revision {before} "), "loses"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    // As if it were the store of a whole cluster's directory.
    let whole = dir.path().join("whole");
    fs::create_dir(&whole).unwrap();
    std::os::unix::fs::symlink(&store, whole.join("store")).unwrap();
    let done = recover(&whole, &["--yes"]);
    assert!(done.status.success(), "{}", said(&done));
    assert!(said(&recover(&store, &["--yes"])).contains("no other members"));

    cluster.start(0, "new");
    cluster.wait(0);
    cluster.ask(0, &["put", "k", "1"]);
    assert!(revision(&cluster, 0) > before + 1_000_000, "no revision that the others told comes again");
    assert_eq!(cluster.ask(0, &["get", "before", "--prefix", "--keys-only"]).matches("before").count(), 20);
    // One that was given up does no harm, and hears why.
    cluster.start(2, "new");
    cluster.wait_for_word(2, "was removed from its cluster");
    assert_eq!(cluster.ask(0, &["member", "list"]).lines().count(), 1);

    for (at, name) in [(1, "b"), (2, "c")] {
        drop(cluster.members[at].service.take());
        fs::remove_dir_all(dir.path().join(name)).ok();
        let url = format!("http://127.0.0.1:{}", cluster.members[at].peer);
        cluster.ask(0, &["member", "add", name, "--peer-urls", &url]);
        cluster.start(at, "existing");
        cluster.wait(at);
    }
    cluster.members[0].service.take().unwrap().kill().unwrap();
    cluster.ask(1, &["put", "k", "2"]);
    assert!(cluster.ask(2, &["get", "k"]).contains('2'));
}

/// Waits until a member votes again, and has what the others have.
fn wait_until_whole(cluster: &Cluster, at: usize) {
    cluster.wait_for_word(at, "has caught up and is a voter again");
    assert_eq!(cluster.ask(0, &["member", "list"]).lines().filter(|line| line.ends_with("false")).count(), 3);
    let hash = |at: usize, revision: &str| {
        let answer = cluster.ask(at, &["endpoint", "hashkv", "--rev", revision]);
        answer.rsplit(", ").next().unwrap().trim().to_owned()
    };
    // Whoever is asked for the newest has everything before it.
    let revision = [0, at].map(|at| revision(cluster, at))[0].to_string();
    assert_eq!(hash(0, &revision), hash(at, &revision));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd, procps"]
async fn a_damaged_member_comes_back_by_itself_under_load() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(dir.path(), &["a", "b", "c"]);
    let recorder = Recorder::start(1, &cluster.config(&[0, 1]), Load::light()).await;
    recorder.work(Duration::ZERO, 100).await;
    cluster.wait(2);
    let log = dir.path().join("c/log");
    let segments = fs::read_dir(&log).unwrap().map(|file| file.unwrap().path());
    let segment = segments.filter(|path| path.extension().is_some_and(|end| end == "wal")).min().unwrap();
    let middle = fs::read(&segment).unwrap().iter().rposition(|byte| *byte != 0).unwrap() / 2;
    // Damage in the last group counts as a torn write, so the member must write a later one.
    recorder.work(Duration::ZERO, 100).await;
    cluster.wait(2);
    cluster.members[2].service.take().unwrap().kill().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    bytes[middle..middle + 8].iter_mut().for_each(|byte| *byte ^= 0xff);
    fs::write(&segment, bytes).unwrap();
    let old = cluster.id(0, "c");
    cluster.start(2, "new");
    wait_until_whole(&cluster, 2);
    assert_ne!(cluster.id(0, "c"), old, "it does not know any more what it voted for");
    assert!(dir.path().join("c/damaged-1/log").is_dir());
    recorder.work(Duration::ZERO, 100).await;
    prove(&recorder.end().await);

    // All data gone: with the flags of a new cluster that is a mistake, else it comes back as well.
    cluster.members[2].service.take().unwrap().kill().unwrap();
    fs::remove_dir_all(dir.path().join("c")).unwrap();
    cluster.start(2, "new");
    cluster.wait_for_word(2, "has already been bootstrapped");
    fs::remove_file(cluster.log(2)).unwrap();
    cluster.start(2, "existing");
    wait_until_whole(&cluster, 2);
}
