//! A server that loses its Leases through a pause or a partition does no more of a leader's work, and can lead again.
//!
//! Components use the API server of their own process, so a server's audit log shows the work that it did. On a busy
//! machine a Lease can change hands at any time. The test therefore reads from that log whether the server led.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::elections::Election;
use testkit::kubectl::condition;
use testkit::net::run;
use testkit::topology::{self, NODES, SERVERS, holder};
use testkit::{Machines, wait_for};

use super::COX;

/// The server that is deposed.
const LEADER: usize = 1;
/// A server that stays healthy.
const WITNESS: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(300);
/// Longer than the 50 s after which a node controller with a frozen cache marks nodes NotReady.
const OBSERVATION: Duration = Duration::from_secs(60);
/// The time that a leader gets for its work before it is given more.
const WORK_INTERVAL: Duration = Duration::from_secs(3);
/// A port on each machine's own loopback. The leaders record failures too, so they need no real peers.
const CLOSED_PORT: &str = "127.0.0.1:9";
const AUDIT_POLICY: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], \
    rules: [{level: Metadata, verbs: [create, update, patch, delete, deletecollection]}]}";

fn is_work(election: Election, write: &Value) -> bool {
    write["user"]["username"].as_str().and_then(Election::of_user) == Some(election) && !is_about_lease(election, write)
}

fn is_about_lease(election: Election, write: &Value) -> bool {
    write["objectRef"]["resource"] == "leases" && write["objectRef"]["name"] == election.lease()
}

/// Whether a candidate took or renewed the Lease. The test itself only patches it.
fn is_won_by(election: Election, write: &Value) -> bool {
    is_about_lease(election, write) && write["verb"] == "update" && write["responseStatus"]["code"] == 200
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Pause,
    Partition,
}

fn cox(machines: &Machines, server: usize, line: &str) -> Result<String> {
    run(&mut machines.cox(server, &line.split(' ').collect::<Vec<_>>())?)
}

/// Repeats a step until it succeeds. Any request can fail while the store elects its leader.
#[track_caller]
fn eventually<T>(what: &str, mut step: impl FnMut() -> Result<T>) -> T {
    wait_for(what, TIMEOUT, || step().map(Some)).unwrap()
}

/// Gives the leader of an election a reason to write. The first call also switches its feature on.
fn create_work(machines: &Machines, server: usize, election: Election, name: &str) -> Result<()> {
    let line = match election {
        Election::Controllers => format!("create deployment {name} --image=shell:dev --replicas=0"),
        Election::Scheduler => {
            format!("run {name} --image=shell:dev --overrides={}", json!({"spec": {"nodeSelector": {"no": "node"}}}))
        }
        Election::Apps => format!("app create {name} --repo http://{CLOSED_PORT}/{name}.git"),
        Election::Scan => format!("scan enable --image {CLOSED_PORT}/trivy"),
        Election::Ingress => format!("create ingress {name} --rule={name}.test/*=absent:80"),
        Election::Alerts => format!("alerts add heartbeat http://{CLOSED_PORT}/{name} --replace"),
    };
    cox(machines, server, &line).map(drop)
}

struct Cluster {
    machines: Machines,
    /// The identity of [`LEADER`] in each of [`Election::ALL`].
    identities: Vec<Value>,
    names: Cell<u32>,
}

impl Cluster {
    fn start(policy: &str) -> Self {
        let mut identities = Vec::new();
        let machines = topology::start_with(COX, &["--audit-policy-file", policy], |machines| {
            let kubectl = machines.kubectl_on(LEADER)?;
            kubectl.wait(&["serviceaccount", "default"], "to exist", |_| true)?;
            for election in Election::ALL {
                create_work(machines, LEADER, election, "first")?;
                let lease = ["lease", election.lease(), "-n", "kube-system"];
                let mut lease = kubectl.wait(&lease, "a leader", |lease| holder(lease) == Some(LEADER))?;
                identities.push(lease["spec"]["holderIdentity"].take());
            }
            Ok(())
        });
        Self { machines: machines.unwrap(), identities, names: Cell::new(0) }
    }

    fn new_name(&self) -> String {
        format!("object-{}", self.names.replace(self.names.get() + 1))
    }

    fn cox(&self, line: &str) -> Result<String> {
        cox(&self.machines, WITNESS, line)
    }

    fn get(&self, line: &str) -> Result<Value> {
        self.machines.kubectl_on(WITNESS)?.get(&line.split(' ').collect::<Vec<_>>())
    }

    /// The server that holds each of [`Election::ALL`].
    fn holders(&self) -> Result<[Option<usize>; 6]> {
        let list = self.get("leases -n kube-system")?;
        let find = |name: &str| list["items"].as_array()?.iter().find(|lease| lease["metadata"]["name"] == name);
        Ok(Election::ALL.map(|election| find(election.lease()).and_then(holder)))
    }

    /// The audit events of the writes that a server has received after a time.
    fn writes(&self, server: usize, since: &str) -> Vec<Value> {
        let log = std::fs::read_to_string(self.machines.machine(server).data().join("audit/audit.log")).unwrap();
        let lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let events = lines.map(|line| serde_json::from_str::<Value>(line).unwrap());
        events.filter(|event| received(event) > since).collect()
    }

    /// Waits until a write through [`LEADER`] has succeeded and is in its audit log. Returns the time of that write.
    fn mark(&self) -> String {
        let name = eventually("the server to accept a write", || {
            let name = self.new_name();
            cox(&self.machines, LEADER, &format!("create configmap {name}")).map(|_| name)
        });
        let find = || Ok(self.writes(LEADER, "").into_iter().find(|write| write["objectRef"]["name"] == name));
        received(&wait_for("the audit event", TIMEOUT, find).unwrap()).to_owned()
    }

    /// Fails unless one of `servers` has done work for every election since a time. Creates work where none was done.
    fn ensure_work(&self, servers: &[usize], since: &str) -> Result<()> {
        let writes: Vec<Value> = servers.iter().flat_map(|server| self.writes(*server, since)).collect();
        let succeeded = || writes.iter().filter(|write| write["responseStatus"]["code"].as_u64() < Some(300));
        let idle: Vec<_> = Election::ALL.iter().filter(|it| !succeeded().any(|write| is_work(**it, write))).collect();
        // The scanner retries by itself, and new settings would end its term.
        for election in idle.iter().filter(|election| ***election != Election::Scan) {
            create_work(&self.machines, WITNESS, **election, &self.new_name())?;
        }
        if !idle.is_empty() {
            std::thread::sleep(WORK_INTERVAL);
        }
        ensure!(idle.is_empty(), "the servers {servers:?} did no work for {idle:?}");
        Ok(())
    }

    /// Assigns every Lease to [`LEADER`], and waits until it has done the work of each since a time.
    fn lead(&self, since: &str) {
        eventually("the server to lead every election", || {
            for ((election, identity), holder) in Election::ALL.iter().zip(&self.identities).zip(self.holders()?) {
                if holder != Some(LEADER) {
                    let patch = json!({"spec": {"holderIdentity": identity, "leaseDurationSeconds": 15}});
                    self.cox(&format!("patch lease {} -n kube-system --type=merge -p {patch}", election.lease()))?;
                }
            }
            let writes = self.writes(LEADER, since);
            for election in Election::ALL {
                ensure!(writes.iter().any(|write| is_won_by(election, write)), "it has not won {election:?}");
            }
            self.ensure_work(&[LEADER], since)
        });
    }

    fn signal(&self, name: &str) -> Result<()> {
        let machine = self.machines.machine(LEADER);
        run(machine.command("sh")?.args(["-c", "kill -$0 $(cat \"$1/cox.pid\")", name]).arg(machine.data())).map(drop)
    }

    /// Keeps the fault up until other servers hold every Lease. Returns a time at which none was [`LEADER`]'s.
    fn depose(&self, fault: Fault) -> String {
        match fault {
            Fault::Pause => self.signal("STOP").unwrap(),
            Fault::Partition => self.machines.unplug(LEADER).unwrap(),
        }
        eventually("other servers to take over", || {
            let holders = self.holders()?;
            ensure!(holders.iter().all(|holder| holder.is_some_and(|it| it != LEADER)), "the leaders are {holders:?}");
            Ok(())
        });
        let now = run(std::process::Command::new("date").args(["-u", "+%FT%T.%6NZ"])).unwrap();
        match fault {
            Fault::Pause => self.signal("CONT").unwrap(),
            Fault::Partition => self.machines.plug(LEADER).unwrap(),
        }
        now.trim().to_owned()
    }

    /// Whether each node but [`LEADER`] is Ready, and since when. The time reveals a change that has been undone.
    fn readiness(&self) -> Vec<String> {
        let describe = |number: usize| {
            let node = eventually("the node", || self.get(&format!("node m{number}")));
            let ready = node["status"]["conditions"].as_array().unwrap().iter().find(|it| it["type"] == "Ready");
            format!("m{number} {} since {}", condition(&node, "Ready").unwrap(), ready.unwrap()["lastTransitionTime"])
        };
        NODES.into_iter().filter(|number| *number != LEADER).map(describe).collect()
    }

    fn replicas(&self) -> Value {
        eventually("the Deployment", || self.get("deployment scaled"))["spec"]["replicas"].take()
    }

    /// Creates the Deployment `scaled`, and waits until an autoscaler has raised it from one replica to two.
    fn start_autoscaler(&self) {
        let kubectl = self.machines.kubectl_on(WITNESS).unwrap();
        eventually("the autoscaler to be created", || kubectl.apply(AUTOSCALED));
        wait_for("the autoscaler to scale", TIMEOUT, || Ok((self.replicas() == 2).then_some(()))).unwrap();
    }

    /// The work that [`LEADER`] started after `recovered`, without having won its election since `deposed`.
    fn work_without_lease(&self, deposed: &str, recovered: &str) -> Vec<String> {
        let mut writes = self.writes(LEADER, deposed);
        writes.sort_by(|left, right| received(left).cmp(received(right)));
        let of_election = |election: Election| {
            let as_follower = writes.iter().take_while(move |write| !is_won_by(election, write));
            as_follower.filter(move |write| received(write) > recovered && is_work(election, write))
        };
        let describe = |it: &Value| format!("{} {} {}", it["user"]["username"], it["verb"], it["requestURI"]);
        Election::ALL.into_iter().flat_map(of_election).map(describe).collect()
    }
}

/// The Deployment is paused, so that it needs no Pods.
const AUTOSCALED: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: scaled}
spec:
  paused: true
  selector: {matchLabels: {app: scaled}}
  template: {metadata: {labels: {app: scaled}}, spec: {containers: [{name: main, image: 'shell:dev'}]}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: scaled}
spec: {minReplicas: 2, maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: scaled}}
";

/// When a request arrived. These times have a fixed length, so they compare as text.
fn received(event: &Value) -> &str {
    event["requestReceivedTimestamp"].as_str().unwrap()
}

#[test]
#[ignore = "needs root, 4 nodes, git"]
fn a_deposed_leader_stops_working_and_can_lead_again() {
    let policy = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&policy, AUDIT_POLICY).unwrap();
    let cluster = Cluster::start(policy.path().to_str().unwrap());
    cluster.lead("");
    for fault in [Fault::Pause, Fault::Partition] {
        cluster.start_autoscaler();
        let before = cluster.readiness();
        let deposed = cluster.depose(fault);
        // Requests that the server had begun before a pause arrive just after it, and do not count.
        let (recovered, observed) = (cluster.mark(), Instant::now());

        eventually("the autoscaler to be deleted", || cluster.cox("delete hpa scaled --ignore-not-found"));
        // Whatever makes the new leaders write would also make a former one write.
        for election in Election::ALL.into_iter().filter(|election| *election != Election::Scan) {
            eventually("new work", || create_work(&cluster.machines, WITNESS, election, &cluster.new_name()));
        }
        eventually("the new leaders to work", || cluster.ensure_work(&SERVERS, &recovered));
        eventually("the Deployment to be scaled", || cluster.cox("scale deployment scaled --replicas=1"));
        // An autoscaler runs every 15 s.
        std::thread::sleep(OBSERVATION.saturating_sub(observed.elapsed()).max(Duration::from_secs(20)));

        let end = cluster.mark();
        let mut faults = cluster.work_without_lease(&deposed, &recovered);
        let changed = cluster.readiness().into_iter().filter(|node| !before.contains(node));
        faults.extend(changed.map(|node| format!("a healthy node's Ready condition changed: {node}")));
        faults.extend((cluster.replicas() != 1).then(|| "the deleted autoscaler scaled its Deployment".to_owned()));
        assert!(faults.is_empty(), "after the {fault:?}:\n{}", faults.join("\n"));
        cluster.lead(&end);
    }
}
