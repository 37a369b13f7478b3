//! One round's apps and clients: creates them, repairs the cluster after the events, and removes them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use testkit::elections::Election;
use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::net::run;
use testkit::scaling::{IMAGE, Site};
use testkit::wait_for;

use super::checks::Promise;
use super::clients::{Clients, Download, Route};
use super::plan::{Event, Round};
use super::shapes::{CONFINED_LABEL, Feature, OPEN_LABEL, PARTNER, Path, Shape, named};

/// The machine that joins.
pub const SPARE: usize = 4;
const OUTSIDE: usize = 5;

/// What a command printed.
pub struct Output {
    pub is_success: bool,
    pub stdout: String,
    pub stderr: String,
}

pub struct Stage<'a> {
    pub site: &'a mut Site,
    pub round: &'a Round,
    /// The node that has all Pods at first, and that faults hit.
    pub target: usize,
    /// The node that no event hits. Clients and commands use it.
    pub witness: usize,
    pub routes: Vec<Route>,
    pub clients: Clients,
    pub downloads: Vec<Download>,
    /// The Pods that a budget protects, with their nodes.
    pub protected: BTreeMap<String, String>,
    /// For a dry run and a real drain, the command and the apps that it named as down.
    pub warnings: Vec<(String, BTreeSet<&'static str>)>,
    pub start: Instant,
    broken: Mutex<Vec<String>>,
}

/// Runs `work` for each item at the same time.
pub fn in_parallel<T: Send, R: Send>(items: impl IntoIterator<Item = T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// The server that leads the controllers.
pub fn leader(site: &Site) -> Result<usize> {
    let lease = site.kubectl.get(&["lease", Election::Controllers.lease(), "-n", "kube-system"])?;
    let holder = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
    (1..=3).find(|node| holder.starts_with(&format!("m{node}"))).with_context(|| format!("{holder:?} is no server"))
}

impl<'a> Stage<'a> {
    /// Returns when every app serves or sleeps, and the clients run.
    pub fn set_up(site: &'a mut Site, round: &'a Round) -> Result<Self> {
        let leader = wait_for("a leader", TIMEOUT, || leader(site).map(Some))?;
        let (next, witness) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        site.operate_from(witness)?;
        let mut stage = Self {
            site,
            round,
            target: if round.targets_the_leader { leader } else { next },
            witness,
            routes: Vec::new(),
            clients: Clients::default(),
            downloads: Vec::new(),
            protected: BTreeMap::new(),
            warnings: Vec::new(),
            start: Instant::now(),
            broken: Mutex::default(),
        };
        stage.log(&format!("the target is m{}, and m{leader} leads", stage.target));
        stage.create_apps()?;
        let downloads = stage.route(named("download"));
        stage.downloads = vec![downloads.download()?, downloads.download()?];
        stage.protected = stage.site.pods("budget")?;
        stage.cox(&format!("label --overwrite node m1 m2 m3 {OPEN_LABEL}=true {CONFINED_LABEL}=true"))?;
        if round.has_standby() {
            stage.wait_for_the_standby()?;
        }
        stage.start_clients();
        Ok(stage)
    }

    /// Returns when the copy is whole, and a failover would be automatic.
    fn wait_for_the_standby(&self) -> Result<()> {
        let claim = self.site.kubectl.get(&["pvc", "standby"])?;
        let volume = claim["spec"]["volumeName"].as_str().context("claim standby has no volume")?;
        let is_armed = |volume: &Value| {
            let text = volume["metadata"]["annotations"]["coxswain/standby-state"].as_str().unwrap_or_default();
            let state: Value = serde_json::from_str(text).unwrap_or_default();
            state["phase"] == "Current" && state["lease"]["isEnforced"] == true && state["obstacle"].is_null()
        };
        self.site.kubectl.wait(&["pv", volume], "its standby", is_armed).map(drop)
    }

    fn create_apps(&mut self) -> Result<()> {
        let target = format!("m{}", self.target);
        self.cox(&format!("label --overwrite node {target} {OPEN_LABEL}=true {CONFINED_LABEL}=true"))?;
        for shape in self.round.shapes() {
            self.site.kubectl.apply(&shape.manifest(&target))?;
        }
        let pod = Arc::new(self.start_client_pod()?);
        for shape in self.round.shapes() {
            let is_ready = |it: &Value| it["status"]["readyReplicas"] == shape.replicas;
            self.site.kubectl.wait(&[&shape.kind().to_lowercase(), shape.name], "its replicas", is_ready)?;
            for path in shape.paths {
                let route = self.find_route(shape, *path, &pod)?;
                wait_for(shape.name, TIMEOUT, || route.get_page(Duration::from_secs(5)).result.map(Some))?;
                self.routes.push(route);
            }
        }
        for autoscaler in self.round.shapes().filter_map(Shape::autoscaler) {
            self.site.kubectl.apply(&autoscaler.to_string())?;
        }
        let mut sleepers = self.round.shapes().filter(|shape| shape.has(Feature::Sleeps));
        sleepers
            .try_for_each(|shape| self.wait_until_asleep(shape).and_then(|()| self.site.wait_for_no_pods(shape.name)))
    }

    /// Returns the network namespace of a Pod on the witness.
    fn start_client_pod(&self) -> Result<File> {
        let marker = format!("promise-client-{}", self.site.machines.home().display());
        let container = json!({"name": "main", "image": IMAGE, "command": ["sh", "-c", "sleep 3600; :", marker]});
        let spec = json!({"nodeName": format!("m{}", self.witness), "terminationGracePeriodSeconds": 1,
            "containers": [container]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"}, "spec": spec});
        self.site.kubectl.apply(&pod.to_string())?;
        self.site.kubectl.wait_ready("client")?;
        let has_marker = |dir: &std::path::PathBuf| {
            std::fs::read_to_string(dir.join("cmdline")).is_ok_and(|line| line.contains(&marker))
        };
        let process = std::fs::read_dir("/proc")?.flatten().map(|entry| entry.path()).find(has_marker);
        Ok(File::open(process.context("the client Pod has no process")?.join("ns/net"))?)
    }

    fn find_route(&self, shape: &'static Shape, path: Path, pod: &Arc<File>) -> Result<Route> {
        let (site, ingress) = (&self.site, self.site.ingress(self.witness)?);
        let network_of = |machine: usize| site.machines.machine(machine).network().map(Arc::new);
        let (network, address) = match path {
            Path::IngressFromOutside => (network_of(OUTSIDE)?, ingress),
            Path::NodePortFromOutside => {
                let port = site.kubectl.get(&["service", shape.name])?["spec"]["ports"][0]["nodePort"].as_u64();
                (network_of(OUTSIDE)?, SocketAddr::new(ingress.ip(), port.context("no node port")?.try_into()?))
            }
            Path::ServiceFromPod => (Arc::clone(pod), site.service(shape.name)?),
            Path::ServiceFromNode => (network_of(self.witness)?, site.service(shape.name)?),
        };
        Ok(Route { shape, path, network, address })
    }

    /// Starts a client on each route of the apps that are awake.
    pub fn start_clients(&mut self) {
        self.clients.start(self.routes.iter().filter(|route| !route.shape.has(Feature::Sleeps)).cloned());
    }

    /// An app's first route.
    pub fn route(&self, shape: &Shape) -> Route {
        self.routes.iter().find(|route| route.shape.name == shape.name).unwrap().clone()
    }

    /// Waits until the autoscaler has scaled its workload to 0. The Pods may still run.
    pub fn wait_until_asleep(&self, shape: &Shape) -> Result<()> {
        let (name, kubectl) = (shape.autoscaled().context("it has no autoscaler")?, &self.site.kubectl);
        kubectl.wait(&["hpa", name], "the app to sleep", |hpa| condition(hpa, "ScaledToZero") == Some("True"))?;
        kubectl.wait(&[&shape.kind().to_lowercase(), name], "no replicas", |it| it["spec"]["replicas"] == 0).map(drop)
    }

    /// Runs `cox LINE`, which must succeed.
    pub fn cox(&self, line: &str) -> Result<String> {
        run(&mut self.site.cox(line)?)
    }

    /// Runs `cox LINE`, which may fail.
    pub fn try_cox(&self, line: &str) -> Result<Output> {
        let output = self.site.cox(line)?.output().with_context(|| format!("run cox {line}"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(Output { is_success: output.status.success(), stdout: text(&output.stdout), stderr: text(&output.stderr) })
    }

    /// Sends a signal to the `cox` of a machine.
    pub fn signal(&self, node: usize, signal: &str) -> Result<()> {
        let machine = self.site.machines.machine(node);
        let script = format!("kill -{signal} $(cat {})", machine.data().join("cox.pid").display());
        run(machine.command("sh")?.args(["-c", &script])).map(drop)
    }

    pub fn log(&self, text: &str) {
        eprintln!("[{} {:5.1} s] {text}", self.round.name(), self.start.elapsed().as_secs_f64());
    }

    /// Records a broken promise. The round goes on, so that one run shows them all.
    pub fn report(&self, promise: Promise, app: &str, what: &str) {
        let text = format!("{promise:?}: {app}: {what}");
        self.log(&format!("BROKEN {text}"));
        self.broken.lock().unwrap().push(format!("{}: {text}", self.round.name()));
    }

    /// Brings every server back, and gives each app a template that works.
    pub fn repair(&mut self) -> Result<()> {
        let target = self.target;
        self.try_cox(&format!("taint node m{target} node.kubernetes.io/out-of-service-"))?;
        self.cox(&format!("uncordon m{target}"))?;
        for event in &self.round.events {
            match event {
                Event::PowerCut => self.site.machines.boot(target).and_then(|()| self.site.start_server(target))?,
                Event::Down | Event::DownWithPods | Event::DownThenPods | Event::Kill => {
                    self.site.start_server(target)?
                }
                Event::Freeze => self.signal(target, "CONT").and_then(|()| self.site.wait_for_node(target))?,
                _ => {}
            }
        }
        if self.round.any(|event| matches!(event, Event::BadRollout | Event::Rollback)) {
            self.cox(&format!("set image {} main={IMAGE}", self.workloads()))?;
            // A StatefulSet does not replace a Pod that has never been ready.
            self.cox("delete pod stateful-1 asleep-stateful-0 --ignore-not-found --wait=false")?;
        }
        Ok(())
    }

    /// Removes everything that the round has added, and returns the broken promises.
    pub fn tear_down(mut self) -> Result<Vec<String>> {
        self.downloads.clear();
        let names: Vec<&str> = self.round.shapes().map(|shape| shape.name).chain([PARTNER, "client"]).collect();
        let kinds = "hpa,pdb,ingress,service,deployment,statefulset,pod,pvc";
        self.cox(&format!("delete {kinds} {} --ignore-not-found --wait=false", names.join(" ")))?;
        for kind in ["pods", "pvc"] {
            self.site.kubectl.wait(&[kind], "all to be gone", |list| list["items"][0].is_null())?;
        }
        if self.round.any(|event| matches!(event, Event::Join | Event::Leave)) {
            run(&mut self.site.machines.cox(SPARE, &["reset", "--yes"])?)?;
            self.cox(&format!("delete node m{SPARE} --ignore-not-found"))?;
        }
        self.cox(&format!("label node m1 m2 m3 {OPEN_LABEL}- {CONFINED_LABEL}-"))?;
        self.log("done");
        self.site.operate_from(1)?;
        Ok(std::mem::take(self.broken.get_mut().unwrap()))
    }

    /// All workloads, as arguments of a command.
    pub fn workloads(&self) -> String {
        let all = self.round.shapes().map(Shape::reference).chain([format!("deployment/{PARTNER}")]);
        all.collect::<Vec<_>>().join(" ")
    }
}
