//! The API server on three members of a real etcd, and of `cox store`, whose leader is killed again and again while
//! clients write and watch.

use std::process::{Command, Stdio};
use std::sync::Arc;

use serde_json::Value;
use testkit::cluster::PATIENCE;
use testkit::{Kubectl, Network, Service, wait_for};

use crate::api::Server;
use crate::ledger::{self, Ledger, Writer};
use crate::watcher::Watcher;
use crate::{CONFIG_MAPS, COX};

const ROUNDS: usize = 5;
const MEMBERS: usize = 3;

/// Where a member is asked.
fn client(at: usize) -> String {
    format!("127.0.0.1:{}", 23790 + at)
}

fn peer(at: usize) -> String {
    format!("http://127.0.0.1:{}", 23800 + at)
}

struct Place {
    /// What runs a member: it takes etcd's flags.
    store: &'static [&'static str],
    network: Network,
    home: tempfile::TempDir,
}

impl Place {
    fn service(&self, mut command: Command, name: &str) -> Service {
        Service::start(&mut command, &self.home.path().join(format!("{name}.log"))).unwrap()
    }

    fn member(&self, at: usize) -> Service {
        let name = format!("s{at}");
        let all: Vec<String> = (0..MEMBERS).map(|at| format!("s{at}={}", peer(at))).collect();
        let mut command = self.network.command(self.store[0]);
        command.args(&self.store[1..]).args(["--name", &name, "--initial-cluster", &all.join(","), "--data-dir"]);
        command.arg(self.home.path().join(&name));
        let url = format!("http://{}", client(at));
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", &peer(at), "--initial-advertise-peer-urls", &peer(at)]);
        self.service(command, &name)
    }

    /// Whether a member leads; nothing when it does not answer.
    fn leads(&self, at: usize) -> Option<bool> {
        let mut command = self.network.command("etcdctl");
        command.env("ETCDCTL_API", "3").args(["--endpoints", &client(at), "endpoint", "status", "-w", "json"]);
        let said = command.stderr(Stdio::null()).output().unwrap().stdout;
        let status = &serde_json::from_slice::<Value>(&said).ok()?[0]["Status"];
        Some(status["leader"] == status["header"]["member_id"] && status["leader"] != 0)
    }

    fn leader(&self) -> usize {
        wait_for("a leader", PATIENCE, || Ok((0..MEMBERS).find(|at| self.leads(*at) == Some(true)))).unwrap()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(self.home.path().join("api.log")).unwrap_or_default());
        }
    }
}

#[test]
#[ignore = "long; needs root, 1 node, etcd"]
fn on_etcd_the_api_loses_and_repeats_nothing() {
    kill_leaders(&["etcd"]);
}

#[test]
#[ignore = "needs root, 1 node, etcd"]
fn on_members_of_ours_the_api_loses_and_repeats_nothing() {
    kill_leaders(&[COX, "store"]);
}

fn kill_leaders(store: &'static [&'static str]) {
    let place = Place { store, network: Network::lonely().unwrap(), home: tempfile::tempdir().unwrap() };
    let mut members: Vec<Option<Service>> = (0..MEMBERS).map(|at| Some(place.member(at))).collect();
    place.leader();
    let data = place.home.path().join("api");
    let mut command = place.network.command(COX);
    let servers = (0..MEMBERS).map(|at| format!("http://{}", client(at))).collect::<Vec<_>>().join(",");
    command.args(["apiserver", "--node-name", "n1", "--node-ip", &place.network.ip, "--etcd-servers", &servers]);
    command.arg("--data-dir").arg(&data);
    let _api = place.service(command, "api");
    let home = place.home.path().to_owned();
    let kubectl = Kubectl { entry: place.network.entry(), kubeconfig: data.join("kubeconfig"), home };
    wait_for("the API server", PATIENCE, || kubectl.kubectl(&["get", "--raw", "/readyz"]).map(Some)).unwrap();

    let server = Server { network: &place.network, kubectl: &kubectl };
    let ledger = Arc::new(Ledger::default());
    let watcher = Watcher::start(server, CONFIG_MAPS).unwrap();
    let writers = ["a", "b", "c", "d"].map(|name| Writer::start(server, name, Arc::clone(&ledger)));
    for round in 0..ROUNDS {
        let leader = place.leader();
        let kept = ledger.done();
        members[leader].take().unwrap().kill().unwrap();
        // A list is never older than what was acknowledged before it, whoever answers.
        let listed = wait_for("a list without the leader", PATIENCE, || ledger::listed(&kubectl).map(Some)).unwrap();
        ledger.check(&kept, &listed).unwrap();
        wait_for("writes without the leader", PATIENCE, || Ok((ledger.done().len() >= kept.len() + 20).then_some(())))
            .unwrap_or_else(|error| panic!("round {round}: {error:#}"));
        members[leader] = Some(place.member(leader));
        wait_for("the member to be back", PATIENCE, || Ok(place.leads(leader))).unwrap();
    }
    let acknowledged: Vec<_> = writers.into_iter().flat_map(|writer| writer.end().unwrap()).collect();
    let kept = ledger.done();
    ledger.check(&kept, &ledger::listed(&kubectl).unwrap()).unwrap();
    let seen = watcher.end().unwrap();
    eprintln!("{} acknowledged writes, {} events", acknowledged.len(), seen.events.len());
    ledger::all_seen(&acknowledged, &seen.events).unwrap();
}
