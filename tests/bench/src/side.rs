//! One side of the comparison: clusters of ours, a new one for each row, each in its namespaces; or another cluster by
//! its kubeconfig.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::sched::{CloneFlags, setns};
use testkit::net::run;
use testkit::{Cluster, Image, Machines};

use crate::daemon::{Daemon, ETCD_URL};
use crate::http::{Access, Verb};
use crate::process;
use crate::rows::{Needs, Row};

/// Ends a run that hangs.
const PATIENCE: Duration = Duration::from_secs(300);

/// What a side measured.
#[derive(Default)]
pub struct Figures {
    measured: BTreeMap<&'static str, f64>,
    /// Rows that could not be measured, and why.
    pub failed: BTreeMap<&'static str, String>,
}

impl Figures {
    pub fn of(&self, row: &str) -> Option<f64> {
        self.measured.get(row).copied()
    }
}

/// Who made the cluster that a row loads.
enum Made {
    Alone(Cluster),
    /// A server, and the node that is looked at.
    Two(Machines),
    /// Somebody else; its nodes have what images a row wants.
    Elsewhere,
}

/// Programs of a node that are not containers: ours, and those of the reference.
const AGENTS: [&str; 8] =
    ["cox", "cox-shim", "kubelet", "containerd", "containerd-shim", "crio", "conmon", "kube-proxy"];

/// The cluster that a row loads.
pub struct Target {
    pub kubeconfig: PathBuf,
    /// How long a load lasts.
    pub time: Duration,
    made: Made,
    namespaces: Cell<u32>,
}

impl Target {
    /// How the API server is reached.
    pub fn access(&self) -> Result<Access> {
        Access::read(&self.kubeconfig)
    }

    /// The cluster that was made for the row.
    pub fn own(&self) -> Result<&Cluster> {
        match &self.made {
            Made::Alone(cluster) => Ok(cluster),
            Made::Two(_) | Made::Elsewhere => bail!("only for a cluster that was made for the row"),
        }
    }

    /// Loads an image where Pods will run.
    pub fn load(&self, image: &Image) -> Result<()> {
        match &self.made {
            Made::Alone(cluster) => cluster.load(image),
            Made::Two(machines) => {
                let file = machines.home().join("image.tar");
                image.write(&file)?;
                run(&mut machines.cox(NODE, &["image", "load", &file.to_string_lossy()])?).map(drop)
            }
            Made::Elsewhere => Ok(()),
        }
    }

    /// What chooses the node that is looked at, as a part of a Pod's spec.
    pub fn place(&self) -> String {
        match &self.made {
            Made::Two(machines) => {
                format!(r#""nodeSelector":{{"kubernetes.io/hostname":"{}"}},"#, machines.machine(NODE).name)
            }
            Made::Alone(_) | Made::Elsewhere => String::new(),
        }
    }

    /// The processes of the node's agents: those that have the right names, on its machine.
    pub fn agents(&self) -> Result<Vec<i32>> {
        let machine = match &self.made {
            Made::Two(machines) => machines.machine(NODE).processes()?,
            Made::Alone(_) | Made::Elsewhere => std::fs::read_link("/proc/self/ns/pid").context("find this machine")?,
        };
        let kubelets = process::named(&["cox", "kubelet"], &machine)?;
        ensure!(!kubelets.is_empty(), "agents are known by their names, and none is called `cox` or `kubelet`");
        process::named(&AGENTS, &machine)
    }

    /// A new namespace for a row's objects.
    pub async fn namespace(&self) -> Result<String> {
        let name = namespace_name(self.namespaces.get());
        self.namespaces.set(self.namespaces.get() + 1);
        let mut connection = self.access()?.connect().await?;
        let body = format!(r#"{{"metadata":{{"name":"{name}"}}}}"#);
        connection.json(Verb::Post, "/api/v1/namespaces", body.as_bytes()).await?;
        // Pods can be created as soon as the namespace has its service account.
        let account = format!("/api/v1/namespaces/{name}/serviceaccounts/default");
        let start = Instant::now();
        while connection.request(Verb::Get, &account, b"", None).await?.0 != 200 {
            ensure!(start.elapsed() < PATIENCE, "namespace {name} got no service account");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(name)
    }

    /// Deletes a row's namespace and waits until it is gone, so that the next row finds a quiet cluster. A cluster of
    /// ours goes with the row.
    pub async fn remove(&self, namespace: &str) -> Result<()> {
        if !matches!(self.made, Made::Elsewhere) {
            return Ok(());
        }
        let mut connection = self.access()?.connect().await?;
        let path = format!("/api/v1/namespaces/{namespace}");
        let code = connection.request(Verb::Delete, &path, b"", None).await?.0;
        ensure!(matches!(code, 200 | 404), "delete namespace {namespace}: status {code}");
        let start = Instant::now();
        while connection.request(Verb::Get, &path, b"", None).await?.0 != 404 {
            ensure!(start.elapsed() < PATIENCE, "namespace {namespace} is not gone after {PATIENCE:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}

fn namespace_name(number: u32) -> String {
    format!("bench-{}-{number}", std::process::id())
}

/// Measures the rows on clusters of ours. `cox` is the program's file.
pub fn ours(cox: &Path, rows: &[&'static Row], time: Duration) -> Figures {
    measure_all(rows, |row| {
        let made = if matches!(row.needs, Needs::Node | Needs::OwnNode) {
            Made::Two(two(cox)?)
        } else {
            Made::Alone(alone(cox, row.needs)?)
        };
        let kubeconfig = match &made {
            Made::Two(machines) => machines.machine(1).data(),
            Made::Alone(cluster) => cluster.dir.clone(),
            Made::Elsewhere => unreachable!("it is one of ours"),
        };
        Ok(Target { kubeconfig: kubeconfig.join("kubeconfig"), time, made, namespaces: Cell::new(0) })
    })
}

fn alone(cox: &Path, needs: Needs) -> Result<Cluster> {
    let cluster = Cluster::prepare(cox, &[])?;
    if needs != Needs::Prepared {
        cluster.start()?;
    }
    Ok(cluster)
}

/// The number of the machine that is a node alone.
const NODE: usize = 2;

fn two(cox: &Path) -> Result<Machines> {
    let machines = Machines::new(cox, NODE)?;
    run(&mut machines.cox(1, &["server", "--detach"])?)?;
    let token = run(&mut machines.cox(1, &["token", "create"])?)?;
    let server = format!("https://{}:6443", machines.machine(1).ip);
    run(&mut machines.cox(NODE, &["agent", "--server", &server, "--token", token.trim(), "--detach"])?)?;
    let is_ready = |node: &serde_json::Value| testkit::kubectl::condition(node, "Ready") == Some("True");
    machines.kubectl()?.wait(&["node", &machines.machine(NODE).name], "Ready", is_ready)?;
    Ok(machines)
}

/// Measures on another cluster the rows that can be.
pub fn theirs(kubeconfig: &Path, rows: &[&'static Row], time: Duration) -> Figures {
    let rows: Vec<_> = rows.iter().copied().filter(|row| matches!(row.needs, Needs::Any | Needs::Node)).collect();
    measure_all(&rows, |_| {
        Ok(Target { kubeconfig: kubeconfig.to_owned(), time, made: Made::Elsewhere, namespaces: Cell::new(0) })
    })
}

fn measure_all(rows: &[&'static Row], target: impl Fn(&Row) -> Result<Target> + Sync) -> Figures {
    let mut figures = Figures::default();
    for row in rows {
        eprintln!("measuring {}", row.name);
        // A thread of its own, because it enters the cluster's network namespace for good.
        let done = std::thread::scope(|scope| {
            scope.spawn(|| measure(&target(row)?, async |target| (row.measure)(target).await)).join()
        });
        match done.unwrap_or_else(|_| Err(anyhow!("the row panicked"))) {
            Ok(figure) => drop(figures.measured.insert(row.name, figure)),
            Err(error) => drop(figures.failed.insert(row.name, format!("{error:#}"))),
        }
    }
    figures
}

/// Runs `work` in the network namespace of a new single-node cluster.
pub fn on_new_cluster<T: Send>(cox: &Path, work: impl AsyncFnOnce(&Target) -> Result<T> + Send) -> Result<T> {
    on_cluster_with(cox, &[], work)
}

/// As [`on_new_cluster`], with flags for `cox up`.
pub fn on_cluster_with<T: Send>(
    cox: &Path,
    flags: &[&str],
    work: impl AsyncFnOnce(&Target) -> Result<T> + Send,
) -> Result<T> {
    let run = || {
        let cluster = Cluster::prepare(cox, flags)?;
        cluster.start()?;
        let kubeconfig = cluster.dir.join("kubeconfig");
        measure(
            &Target { kubeconfig, time: Duration::ZERO, made: Made::Alone(cluster), namespaces: Cell::new(0) },
            work,
        )
    };
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|_| Err(anyhow!("the benchmark panicked")))
}

/// As [`on_new_cluster`], but the cluster's store is an etcd in the same namespace. `work` also gets etcd's process ID.
pub fn on_etcd_cluster<T: Send>(
    cox: &Path,
    etcd: &Path,
    work: impl AsyncFnOnce(&Target, i32) -> Result<T> + Send,
) -> Result<T> {
    let start = || {
        // Declared first, so that etcd and its data outlive the cluster.
        let (home, daemon);
        home = tempfile::tempdir().context("create a directory for etcd")?;
        let cluster = Cluster::prepare(cox, &[])?;
        daemon = Daemon::etcd(&cluster.network, etcd, home.path())?;
        // `cox up` has no external store.
        let mut server = cluster.cox(&["server", "--detach", "--etcd-servers", ETCD_URL]);
        run(server.args(["--node-name", "node-1", "--node-ip", &cluster.network.ip]))?;
        let kubeconfig = cluster.dir.join("kubeconfig");
        let target = Target { kubeconfig, time: Duration::ZERO, made: Made::Alone(cluster), namespaces: Cell::new(0) };
        measure(&target, async |target| work(target, daemon.pid).await)
    };
    std::thread::scope(|scope| scope.spawn(start).join()).unwrap_or_else(|_| Err(anyhow!("the benchmark panicked")))
}

fn measure<T>(target: &Target, work: impl AsyncFnOnce(&Target) -> Result<T>) -> Result<T> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.enable_all().worker_threads(2);
    let network = match &target.made {
        Made::Alone(cluster) => Some(cluster.network.open()?),
        Made::Two(machines) => Some(machines.machine(1).network()?),
        Made::Elsewhere => None,
    };
    if let Some(network) = network {
        setns(&network, CloneFlags::CLONE_NEWNET).context("enter the cluster's network")?;
    }
    // Threads of the runtime are made by this one, and inherit its network.
    let runtime = runtime.build().context("start a runtime")?;
    let figure = runtime.block_on(work(target));
    for number in 0..target.namespaces.get() {
        runtime.block_on(target.remove(&namespace_name(number)))?;
    }
    figure
}
