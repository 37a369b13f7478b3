//! Members of one cluster as processes: what etcdctl does with them, and what becomes of writes when the leader is
//! killed.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use history::{Request, Txn};
use recorder::{Load, Recorder, prove};
use store_etcd::{Remote, RemoteConfig};
use testkit::{Service, wait_for};

use crate::service::{Authority, COX, PATIENCE, etcdctl, free_port, wait_healthy};

pub struct Member {
    pub name: &'static str,
    pub client: u16,
    pub peer: u16,
    pub service: Option<Service>,
}

impl Member {
    pub fn new(name: &'static str) -> Self {
        Member { name, client: free_port(), peer: free_port(), service: None }
    }
}

pub struct Cluster<'a> {
    pub dir: &'a Path,
    pub members: Vec<Member>,
    /// Signs a new certificate for a member at each start; without one, members speak plainly.
    authority: Option<Authority>,
}

impl<'a> Cluster<'a> {
    pub fn new(dir: &'a Path, names: &[&'static str]) -> Self {
        Self::with(dir, names, None)
    }

    pub fn secure(dir: &'a Path, names: &[&'static str]) -> Self {
        Self::with(dir, names, Some(Authority::new(dir, "peers")))
    }

    fn with(dir: &'a Path, names: &[&'static str], authority: Option<Authority>) -> Self {
        let members = names.iter().copied().map(Member::new).collect();
        let mut cluster = Cluster { dir, members, authority };
        (0..names.len()).for_each(|at| cluster.start(at, "new"));
        cluster.wait(0);
        cluster
    }

    pub fn start(&mut self, at: usize, state: &str) {
        let named = |at: usize| format!("{}={}", self.members[at].name, self.peer_url(at));
        let all: Vec<String> = (0..self.members.len()).map(named).collect();
        let member = &self.members[at];
        let mut command = Command::new(COX);
        command.args(["store", "--name", member.name, "--initial-cluster-state", state]);
        command.args(["--listen-client-urls", &format!("http://127.0.0.1:{}", member.client)]);
        command.args(["--listen-peer-urls", &self.peer_url(at)]);
        if let Some(authority) = &self.authority {
            let pair = authority.pair(member.name);
            command.arg("--peer-cert-file").arg(pair.certificate).arg("--peer-key-file").arg(pair.key);
            command.arg("--peer-trusted-ca-file").arg(&authority.file);
        }
        command.args(["--initial-cluster", &all.join(",")]).env("COX_LOG", "info");
        command.arg("--data-dir").arg(self.dir.join(member.name));
        let log = self.log(at);
        self.members[at].service = Some(Service::start(&mut command, &log).unwrap());
    }

    pub fn log(&self, at: usize) -> PathBuf {
        self.dir.join(format!("{}.log", self.members[at].name))
    }

    /// Waits until a member has said this.
    pub fn wait_for_word(&self, at: usize, word: &str) {
        let said = wait_for(word, PATIENCE, || Ok(std::fs::read_to_string(self.log(at))?.contains(word).then_some(())));
        said.unwrap_or_else(|error| panic!("{error:#}: {}", std::fs::read_to_string(self.log(at)).unwrap()));
    }

    pub fn wait(&self, at: usize) {
        let log = self.log(at);
        wait_healthy(|| self.command(at, &["endpoint", "health"]), &log);
    }

    pub fn peer_url(&self, at: usize) -> String {
        let scheme = if self.authority.is_some() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{}", self.members[at].peer)
    }

    /// Lets the new member `at` learn; its id.
    fn add_learner(&mut self, at: usize) -> String {
        let (name, url) = (self.members[at].name, self.peer_url(at));
        self.ask(0, &["member", "add", name, "--learner", "--peer-urls", &url]);
        self.start(at, "existing");
        let joined = wait_for("the new member to learn", PATIENCE, || {
            let list = self.ask(0, &["member", "list"]);
            Ok(list
                .lines()
                .any(|line| line.contains(&format!(", started, {name}, ")) && line.ends_with("true"))
                .then_some(()))
        });
        joined.unwrap();
        refuses_as_a_learner(self, at);
        self.id(0, name)
    }

    /// Lets the new member `at` learn, and then vote.
    pub fn grow(&mut self, at: usize) {
        let new = self.add_learner(at);
        let promoted = wait_for("the new member to vote", PATIENCE, || {
            Ok(self.command(0, &["member", "promote", &new]).output()?.status.success().then_some(()))
        });
        promoted.unwrap();
    }

    pub fn endpoint(&self, at: usize) -> String {
        format!("127.0.0.1:{}", self.members[at].client)
    }

    /// How clients reach these members.
    pub fn config(&self, members: &[usize]) -> RemoteConfig {
        let endpoints = members.iter().map(|at| format!("http://{}", self.endpoint(*at))).collect();
        RemoteConfig { endpoints, ..Default::default() }
    }

    pub fn command(&self, at: usize, words: &[&str]) -> Command {
        let mut command = etcdctl(&self.endpoint(at));
        command.args(words);
        command
    }

    pub fn ask(&self, at: usize, words: &[&str]) -> String {
        let output = self.command(at, words).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{words:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
        text
    }

    /// The id of the member of this name.
    pub fn id(&self, at: usize, name: &str) -> String {
        let list = self.ask(at, &["member", "list"]);
        let line = list.lines().find(|line| line.split(", ").nth(2) == Some(name));
        line.unwrap_or_else(|| panic!("no {name} in {list}")).split(", ").next().unwrap().to_owned()
    }

    pub fn metrics(&self, at: usize) -> String {
        let mut stream = TcpStream::connect(self.endpoint(at)).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).unwrap();
        page
    }

    pub fn leader(&self) -> usize {
        let leads = |at: &usize| {
            let status = self.ask(*at, &["endpoint", "status", "--write-out", "fields"]);
            let field = |name: &str| {
                let line = status.lines().find(|line| line.starts_with(&format!("\"{name}\"")));
                line.and_then(|line| line.split(" : ").nth(1)).unwrap().to_owned()
            };
            field("MemberID") == field("Leader")
        };
        let running = (0..self.members.len()).filter(|at| self.members[*at].service.is_some());
        wait_for("a leader", PATIENCE, || Ok(running.clone().find(leads))).unwrap()
    }
}

/// A member without a vote answers what etcd's does.
fn refuses_as_a_learner(cluster: &Cluster, at: usize) {
    let learnt = wait_for("the member to learn", PATIENCE, || {
        let output = cluster.command(at, &["get", "k", "--consistency", "s"]).output()?;
        Ok(String::from_utf8_lossy(&output.stdout).contains('1').then_some(()))
    });
    learnt.unwrap();
    for words in [&["get", "k"][..], &["put", "k", "0"], &["member", "list"]] {
        let refused = cluster.command(at, words).output().unwrap();
        let said = String::from_utf8_lossy(&refused.stderr).into_owned() + &String::from_utf8_lossy(&refused.stdout);
        assert!(said.contains("rpc not supported for learner"), "{words:?}: {said}");
    }
    assert!(cluster.ask(at, &["endpoint", "status", "--write-out", "fields"]).contains("\"IsLearner\" : true"));
}

#[test]
#[ignore = "needs etcd, procps"]
fn a_killed_leader_loses_nothing_and_its_clients_need_not_ask_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(dir.path(), &["a", "b", "c"]);
    for round in 0..3 {
        cluster.ask(0, &["put", &format!("before{round}"), "1"]);
        let leader = cluster.leader();
        cluster.members[leader].service.take().unwrap().kill().unwrap();
        cluster.ask((leader + 1) % 3, &["put", &format!("after{round}"), "1"]);
        cluster.start(leader, "new");
        cluster.wait(leader);
        for at in 0..3 {
            let kept = cluster.ask(at, &["get", "", "--from-key", "--keys-only"]);
            let expected = (0..=round).flat_map(|round| [format!("after{round}"), format!("before{round}")]);
            assert!(expected.clone().all(|key| kept.contains(&key)), "member {at} has {kept}");
        }
    }
}

/// Who is left alone knows what it has, and says nothing that others might know better. Nor does it go on with watches
/// of those who want to hear all that happens, as etcdctl and Kubernetes do.
#[test]
#[ignore = "needs etcd, procps"]
fn without_a_quorum_only_serializable_reads_are_answered() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(dir.path(), &["a", "b"]);
    cluster.ask(0, &["put", "k", "1"]);
    assert!(cluster.ask(1, &["get", "k"]).contains('1'));
    let heard = dir.path().join("watch.log");
    let _watch = Service::start(&mut cluster.command(1, &["watch", "k"]), &heard).unwrap();
    cluster.members[0].service.take().unwrap().kill().unwrap();
    let words = ["get", "k", "--command-timeout", "3s"];
    assert!(!cluster.command(1, &words).output().unwrap().status.success());
    assert!(cluster.ask(1, &["get", "k", "--consistency", "s"]).contains('1'));
    let ended = || Ok(std::fs::read_to_string(&heard)?.contains("etcdserver: no leader").then_some(()));
    wait_for("the watch to end", PATIENCE, ended).unwrap();
}

/// Grows by a member that begins with nothing, and shrinks by the leader, while clients write.
#[test]
#[ignore = "needs etcd"]
fn members_are_added_promoted_moved_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(dir.path(), &["a", "b"]);
    cluster.ask(0, &["put", "k", "1"]);
    cluster.members.push(Member::new("c"));
    cluster.grow(2);
    let new = cluster.id(0, "c");
    let leader = cluster.leader();
    if leader != 2 {
        cluster.ask(leader, &["move-leader", &new]);
    }
    assert_eq!(cluster.leader(), 2);
    cluster.ask(1, &["put", "k", "2"]);
    cluster.ask(0, &["member", "remove", &new]);
    cluster.wait_for_word(2, "was removed from its cluster");
    assert!(cluster.ask(1, &["get", "k"]).contains('2'));
    cluster.ask(0, &["put", "k", "3"]);
    assert_eq!(cluster.ask(0, &["member", "list"]).lines().count(), 2);
    // What one member's files hold, the others may have refused.
    let mut save = Command::new(COX);
    save.args(["snapshot", "save"]).arg(dir.path().join("saved")).arg("--data-dir").arg(dir.path().join("a"));
    let refused = save.output().unwrap();
    assert!(
        !refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("--endpoints"),
        "{refused:?}"
    );
}

/// One member takes another's place, moves to another address, and all show new certificates, while clients write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd, procps"]
async fn members_addresses_and_certificates_change_under_load() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::secure(dir.path(), &["a", "b", "c"]);
    let recorder = Recorder::start(1, &cluster.config(&[0, 1]), Load::light()).await;
    assert!(matches!(recorder.ask(0, Request::Txn(Txn::put("k", "1"))).await, Some(Ok(_))));
    cluster.members.push(Member::new("d"));
    let (old, new) = (cluster.id(0, "c"), cluster.add_learner(3));
    let replace = |old: &str, new: &str| {
        let endpoint = format!("--endpoints=http://{}", cluster.endpoint(0));
        Command::new(COX).args(["store", "replace", old, new, &endpoint]).output()
    };
    let refused = replace(&old, &cluster.id(0, "b")).unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("can only promote a learner member"), "{refused:?}");
    wait_for("the learner to be ready", PATIENCE, || Ok(replace(&old, &new)?.status.success().then_some(()))).unwrap();
    let members = cluster.ask(0, &["member", "list"]);
    assert!(members.matches(", false\n").count() == 3 && !members.contains(&old), "{members}");
    cluster.wait_for_word(2, "was removed from its cluster");

    let moved = cluster.id(0, "d");
    cluster.members[3].service.take().unwrap().stop().unwrap();
    cluster.members[3].peer = free_port();
    cluster.ask(0, &["member", "update", &moved, "--peer-urls", &cluster.peer_url(3)]);
    cluster.start(3, "existing");
    cluster.wait(3);

    // Each start brings a new certificate.
    for at in [0, 1, 3] {
        cluster.members[at].service.take().unwrap().stop().unwrap();
        if at < 2 {
            recorder.restarts(at);
        }
        cluster.start(at, "new");
        cluster.wait(at);
    }
    let metrics = cluster.metrics(3);
    let count = |family: &str| metrics.matches(&format!("\netcd_network_{family}")).count();
    assert_eq!(count("known_peers{Local="), 2, "{metrics}");
    // Who follows speaks to its leader alone.
    for family in ["peer_sent_bytes_total{To=", "peer_received_bytes_total{From="] {
        assert!(count(family) > 0, "{family}: {metrics}");
    }
    cluster.members[0].service.take().unwrap().stop().unwrap();
    let new = Remote::new(&cluster.config(&[3])).unwrap();
    let written = recorder.ask_through(&new, Request::Txn(Txn::put("k", "2"))).await;
    assert!(matches!(written, Some(Ok(_))), "{written:?}");
    assert!(cluster.ask(1, &["get", "k"]).contains('2'));
    prove(&recorder.end().await);
}
