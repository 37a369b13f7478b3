//! A cluster whose [`App`]s have standby copies: its faults, and what it reports about the copies.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::databases::{self, App, Engine, Log, now};
use crate::kubectl::{PATIENCE as TIMEOUT, condition};
use crate::loop_disk::{Disk, visible};
use crate::net::run;
use crate::{Kubectl, Machines, wait_for};

/// The taint with which a user declares that a machine is off.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute";
const LISTING: &str = "/cox/monitor/volumes/standbys?namespace=default";
/// The machines share a disk, which may be fuller than the default threshold allows.
const NODE_FLAGS: [&str; 3] = ["--detach", "--kubelet-arg", "eviction-hard=nodefs.available<1%"];

/// The name of a machine's node.
pub fn node(number: usize) -> String {
    format!("m{number}")
}

/// The machines of a cluster: servers first, then agents.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub servers: usize,
    pub agents: usize,
}

/// A whole standby copy, as the cluster reports it.
#[derive(Clone, Copy, Debug)]
pub struct Standby {
    /// The number of its machine.
    pub node: usize,
    pub age_seconds: u64,
    /// By its age, it has all that was committed before this time of [`now`].
    pub covers: f64,
}

/// The cluster. Machines are known by their numbers.
pub struct Site {
    pub machines: Machines,
    pub kubectl: Kubectl,
    size: Size,
    /// The server on which commands run.
    client: usize,
    token: String,
    /// By the number of the agent, if the agents have disks of their own.
    disks: Option<BTreeMap<usize, Disk>>,
}

impl Site {
    /// Every node gets the image for these engines. An only server is cordoned, so it gets neither Pods nor copies.
    pub fn start(cox: impl AsRef<Path>, size: Size, engines: &[Engine]) -> Result<Self> {
        Self::start_on(cox.as_ref(), size, engines, None)
    }

    /// As [`Self::start`]. The agents' volumes are on disks that lose what is not synced in a power cut, and that the
    /// test does not see at [`Self::directory`].
    pub fn start_with_disks(cox: impl AsRef<Path>, size: Size, engines: &[Engine]) -> Result<Self> {
        Self::start_on(cox.as_ref(), size, engines, Some(BTreeMap::new()))
    }

    fn start_on(cox: &Path, size: Size, engines: &[Engine], disks: Option<BTreeMap<usize, Disk>>) -> Result<Self> {
        let machines = Machines::new(cox, size.servers + size.agents)?;
        let kubectl = machines.kubectl()?;
        let mut site = Self { machines, kubectl, size, client: 1, token: String::new(), disks };
        site.start_cox(1)?;
        for number in 2..=size.servers {
            let token = site.cox("token create --server")?;
            let join = ["server", "--join", &site.url(), "--token", token.trim()];
            run(site.machines.cox(number, &join)?.args(NODE_FLAGS))?;
        }
        site.token = site.cox("token create")?.trim().to_owned();
        for number in size.servers + 1..=size.servers + size.agents {
            site.mount_disk(number)?;
            site.start_cox(number)?;
        }
        let archive = site.machines.home().join("image.tar");
        databases::image(engines)?.write(&archive)?;
        for number in 1..=size.servers + size.agents {
            run(site.machines.cox(number, &["image", "load"])?.arg(&archive))?;
            site.wait_schedulable(number)?;
        }
        if size.servers == 1 {
            site.cox("cordon m1")?;
        }
        fs::create_dir(site.logs()).context("create the directory of the apps' logs")?;
        fs::set_permissions(site.logs(), fs::Permissions::from_mode(0o777))?;
        Ok(site)
    }

    fn mount_disk(&mut self, number: usize) -> Result<()> {
        if let Some(disks) = self.disks.as_mut().filter(|_| number > self.size.servers) {
            disks.insert(number, Disk::mount(self.machines.machine(number))?);
        }
        Ok(())
    }

    /// The machine stays up.
    pub fn kill_disk(&self, number: usize) -> Result<()> {
        self.disks.as_ref().and_then(|disks| disks.get(&number)).context("the machine has no disk")?.shut_down()
    }

    fn url(&self) -> String {
        format!("https://{}:6443", self.machines.machine(1).ip)
    }

    fn logs(&self) -> PathBuf {
        self.machines.home().join("commits")
    }

    /// Sends all further commands and requests to this server.
    pub fn use_server(&mut self, number: usize) -> Result<()> {
        (self.client, self.kubectl) = (number, self.machines.kubectl_on(number)?);
        Ok(())
    }

    /// `cox` with the words of a line, on a server.
    pub fn command(&self, line: &str) -> Result<Command> {
        self.machines.cox(self.client, &line.split(' ').collect::<Vec<_>>())
    }

    /// Runs [`Self::command`], and returns its standard output followed by its standard error.
    pub fn cox(&self, line: &str) -> Result<String> {
        let output = self.command(line)?.output().with_context(|| format!("start cox {line}"))?;
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "the command failed: {printed}");
        Ok(printed)
    }

    /// Runs a script on a machine, in its data directory.
    pub fn shell(&self, number: usize, script: &str) -> Result<String> {
        let machine = self.machines.machine(number);
        run(machine.command("sh")?.args(["-ec", &format!("cd \"$0\"; {script}")]).arg(machine.data()))
    }

    /// Returns when the node is Ready. Its fault points are in the machines' home directory.
    pub fn start_cox(&self, number: usize) -> Result<()> {
        let agent = ["agent", "--server", &self.url(), "--token", &self.token];
        let words: &[&str] = if number <= self.size.servers { &["server"] } else { &agent };
        run(self.machines.cox(number, words)?.args(NODE_FLAGS).env("COX_HOLDS_AT", self.machines.home())).map(drop)
    }

    /// Leaves the node's Pods running.
    pub fn stop_cox(&self, number: usize) -> Result<()> {
        run(&mut self.machines.cox(number, &["down"])?).map(drop)
    }

    /// Sends a signal such as `STOP` to a machine's `cox`.
    pub fn signal_cox(&self, number: usize, signal: &str) -> Result<()> {
        self.shell(number, &format!("kill -{signal} $(cat cox.pid)")).map(drop)
    }

    /// The cable goes first, because killed processes would close their connections in order.
    pub fn cut_power(&mut self, number: usize) -> Result<()> {
        self.machines.unplug(number)?;
        self.machines.cut_power(number);
        // It was kept mounted, because an unmount would have written its cache.
        self.disks.as_mut().and_then(|disks| disks.remove(&number)).map_or(Ok(()), |disk| disk.shut_down())
    }

    /// Switches a machine on, and starts its node.
    pub fn boot(&mut self, number: usize) -> Result<()> {
        self.machines.boot(number)?;
        self.mount_disk(number)?;
        self.use_server(self.client)?;
        self.start_cox(number)
    }

    /// Waits until a node is Ready and has no taints.
    pub fn wait_schedulable(&self, number: usize) -> Result<()> {
        let takes_pods = |it: &Value| condition(it, "Ready") == Some("True") && it["spec"]["taints"][0].is_null();
        self.kubectl.wait(&["node", &node(number)], "the node to take Pods", takes_pods).map(drop)
    }

    /// Waits until the cluster has declared a node down.
    pub fn wait_down(&self, number: usize) -> Result<()> {
        let is_down = |it: &Value| condition(it, "Ready") == Some("Unknown");
        self.kubectl.wait(&["node", &node(number)], "the node to be down", is_down).map(drop)
    }

    pub fn log(&self, app: &App) -> Log {
        Log(self.logs().join(app.name))
    }

    /// Creates apps on a node, and returns when they commit.
    pub fn create(&self, apps: &[App], number: usize) -> Result<()> {
        for app in apps {
            self.kubectl.apply(&app.objects(&node(number), &self.logs()).to_string())?;
        }
        apps.iter().try_for_each(|app| self.wait_writing(app, number))
    }

    /// Waits for a new commit on a node.
    pub fn wait_writing(&self, app: &App, number: usize) -> Result<()> {
        self.log(app).wait_for_commit(&node(number), now()?).with_context(|| self.describe())
    }

    /// Sets `coxswain/standby` and its interval on an app's claims.
    pub fn set_standby(&self, app: &App, mode: &str, interval: &str) -> Result<()> {
        let annotations = format!("coxswain/standby={mode} coxswain/standby-interval={interval}");
        self.cox(&format!("annotate --overwrite pvc {} {annotations}", app.claims().join(" "))).map(drop)
    }

    /// A claim's PersistentVolume.
    pub fn volume(&self, claim: &str) -> Result<Value> {
        let found = self.kubectl.get(&["pvc", claim])?;
        let name = found["spec"]["volumeName"].as_str().with_context(|| format!("claim {claim} is not bound"))?;
        self.kubectl.get(&["pv", name])
    }

    /// The directory that a claim's volume has now.
    pub fn directory(&self, claim: &str) -> Result<PathBuf> {
        let volume = self.volume(claim)?;
        Ok(volume["spec"]["local"]["path"].as_str().with_context(|| format!("{claim} has no local path"))?.into())
    }

    /// The machine that has an app's first volume.
    pub fn home_of(&self, app: &App) -> Result<usize> {
        let directory = self.directory(app.name)?;
        let index = self.machines.all().iter().position(|machine| directory.starts_with(&machine.dir));
        Ok(index.with_context(|| format!("no machine has {}", directory.display()))? + 1)
    }

    /// What the cluster reports about the standbys of an app's claims, in their order. One without a report is null.
    pub fn reports(&self, app: &App) -> Result<Vec<Value>> {
        let listing = crate::reader::get_raw(&self.kubectl, LISTING)?;
        let all = listing["standbys"].as_array().with_context(|| format!("{LISTING} returns {listing}"))?;
        let of = |claim: &String| all.iter().find(|it| it["claim"] == **claim).cloned().unwrap_or_default();
        Ok(app.claims().iter().map(of).collect())
    }

    /// An app's standby. Fails unless it is whole and reachable, and is armed if it asks for automatic failover.
    pub fn standby(&self, app: &App) -> Result<Standby> {
        let (asked, reports) = (now()?, self.reports(app)?);
        let place = &reports[0]["state"]["place"];
        let mut age_seconds = 0;
        for report in &reports {
            let (state, age) = (&report["state"], report["ageSeconds"].as_u64());
            let is_armed = state["lease"]["isEnforced"] == true && state["obstacle"].is_null();
            let is_usable = report["isReachable"] == true && (is_armed || report["isAutomatic"] == false);
            let is_current = is_usable && state["phase"] == "Current" && state["place"] == *place;
            let age =
                age.filter(|_| is_current).with_context(|| format!("the reports are {}", Value::from(&reports[..])))?;
            age_seconds = age_seconds.max(age);
        }
        let node = place["node"].as_str().and_then(|name| name.strip_prefix('m')?.parse().ok());
        // The age is in whole seconds.
        let covers = asked - age_seconds as f64 - 1.0;
        Ok(Standby { node: node.with_context(|| format!("the copy is at {place}"))?, age_seconds, covers })
    }

    /// Waits for a standby that has all that the app has committed so far.
    pub fn wait_copied(&self, app: &App) -> Result<Standby> {
        let time = now()?;
        self.wait_standby(app, "a new copy", |standby| standby.covers >= time)
    }

    /// Waits until [`Self::standby`] satisfies a condition.
    pub fn wait_standby(&self, app: &App, what: &str, holds: impl Fn(&Standby) -> bool) -> Result<Standby> {
        let look = || {
            let standby = self.standby(app)?;
            ensure!(holds(&standby), "the copy is on m{} and {} s old", standby.node, standby.age_seconds);
            Ok(Some(standby))
        };
        wait_for(&format!("{what} of {}", app.name), TIMEOUT, look).with_context(|| self.describe())
    }

    /// Waits until a node has set aside what it had of an app before a failover. Returns a directory for each claim.
    pub fn wait_former(&self, app: &App, number: usize) -> Result<Vec<PathBuf>> {
        let path_in = |report: &Value| {
            let mut entries = report["state"]["former"].as_array().into_iter().flatten();
            let path = entries.rfind(|it| it["node"] == node(number)).and_then(|it| it["path"].as_str());
            let path = path.filter(|path| !path.is_empty()).with_context(|| format!("the report is {report}"))?;
            let machine = self.machines.machine(number);
            let path = visible(machine, &machine.data().join(path))?;
            ensure!(path.exists(), "{} does not exist", path.display());
            Ok(path)
        };
        let look = || self.reports(app)?.iter().map(path_in).collect::<Result<_>>().map(Some);
        wait_for(&format!("m{number} to report its data of {}", app.name), TIMEOUT, look)
    }

    /// The Pods, volumes and events, for an error message.
    pub fn describe(&self) -> String {
        let get = |what: &str| self.kubectl.kubectl(&["get", what, "--request-timeout=5s"]);
        let parts = [get("pods"), get("nodes"), get(&format!("--raw={LISTING}")), get("events")];
        parts.map(|part| part.unwrap_or_else(|error| format!("{error:#}"))).join("\n")
    }
}
