//! Starts the cluster with its workload and observers, and gives the other modules blocking access to its API.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use client::Objects;
use json::Value;
use parking_lot::Mutex;
use testkit::topology::{AGENT, NODES};
use testkit::{git, wait_for};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use views::List;

use crate::clients::{API_ADDRESS, Clients};
use crate::hosts::{self, Hosts, System};
use crate::ledger::Ledger;
use crate::{audit, converge, observers, workload};

/// How long the test retries a step of its own. It outlasts the longest fault and the time to converge.
const STEP_TIMEOUT: Duration = Duration::from_secs(200);
/// By upstream's default, which is also ours, a node reports disk pressure for five minutes after it has ended.
const NODE_FLAG: &str = "--kubelet-arg=eviction-pressure-transition-period=10s";

views::view! {
    pub struct Members<'a> {
        members: List<'a, Member<'a>>,
    }

    pub struct Member<'a> {
        name: &'a str,
        role: &'a str,
    }
}

pub struct Cluster {
    /// Dropped first, which ends the observers.
    pub runtime: Runtime,
    pub clients: watch::Sender<Clients>,
    pub ledger: Arc<Mutex<Ledger>>,
    pub repository: git::Repository,
    _client_machine: git::Server,
    pub hosts: Hosts,
}

/// Repeats a step until it succeeds, as a client does during an outage.
pub fn retry<T>(what: &str, mut step: impl FnMut() -> Result<T>) -> Result<T> {
    wait_for(what, STEP_TIMEOUT, || step().map(Some))
}

/// Starts `cox` on a machine, and joins it through the server `through`, if any.
pub fn install(hosts: &Hosts, number: usize, through: Option<usize>) -> Result<()> {
    let (role, create_token, url_flag) = match number {
        AGENT => ("agent", "token create", "--server"),
        _ => ("server", "token create --server", "--join"),
    };
    let mut flags = vec![role.to_owned(), NODE_FLAG.to_owned()];
    if number != AGENT {
        flags.push(format!("--load-balancer-range={}/32", workload::ADDRESS));
        flags.push(format!("--api-address={API_ADDRESS}"));
        flags.push(format!("--audit-policy-file={}", hosts.logs.join("audit-policy.yaml").display()));
        flags.push(format!("--audit-log-path={}", hosts.file(number, "audit.log").display()));
        flags.push("--audit-log-maxsize=0".to_owned());
    }
    if let Some(server) = through {
        flags.push(format!("--token={}", retry("a token", || hosts.cox(server, create_token))?.trim()));
        flags.push(format!("{url_flag}=https://{}:6443", hosts::address(server)));
    }
    hosts.install(number, &flags.iter().map(String::as_str).collect::<Vec<_>>())?;
    let wait = format!("wait node/m{number} --for=condition=Ready --timeout=5s");
    retry("the node to be Ready", || hosts.cox(through.unwrap_or(number), &wait)).map(drop)
}

/// Whether `program` is linked statically, as the packages' binary is. It then loads no preloaded library.
pub fn is_static(program: &Path) -> Result<bool> {
    let headers = testkit::net::run(std::process::Command::new("readelf").arg("--program-headers").arg(program))?;
    Ok(!headers.contains("INTERP"))
}

impl Cluster {
    /// Returns when the workload runs. The calling thread moves to the client's machine, which has no route out.
    pub fn start(cox: &Path, logs: &Path, system: System) -> Result<Self> {
        let hosts = Hosts::start(cox, logs, system)?;
        let client_machine = hosts.with_machines(git::Server::on_switch)?;
        testkit::load::enter(&client_machine.network.open()?)?;
        std::fs::write(logs.join("audit-policy.yaml"), audit::POLICY)?;
        NODES.into_iter().try_for_each(|number| install(&hosts, number, (number > 1).then_some(1)))?;
        let is_preloaded = hosts.shell(1, "grep -q preload.so /proc/$(cat /run/cox.pid)/maps").is_ok();
        ensure!(is_preloaded || is_static(cox)?, "{} has not loaded preload.so", cox.display());

        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let cluster = Self {
            clients: watch::Sender::new(runtime.block_on(Clients::new(hosts.kubeconfig(1)?))?),
            ledger: Arc::default(),
            repository: client_machine.repository("public-shop")?,
            _client_machine: client_machine,
            runtime,
            hosts,
        };
        cluster.runtime.block_on(observers::start(&cluster))?;
        workload::deploy(&cluster)?;
        let start = Instant::now();
        let started = retry("the workload to start", || converge::workload(&cluster, start));
        started.or_else(|error| cluster.save_evidence().and(Err(error)))?;
        Ok(cluster)
    }

    /// Uses any server that responds.
    pub fn api(&self) -> Objects {
        self.clients.borrow().any.clone()
    }

    /// Replaces the clients if a server's kubeconfig differs from theirs.
    pub fn reload_kubeconfig(&self, server: usize) -> Result<()> {
        let kubeconfig = self.hosts.kubeconfig(server)?;
        if kubeconfig != self.clients.borrow().kubeconfig {
            self.clients.send_replace(self.runtime.block_on(Clients::new(kubeconfig))?);
        }
        Ok(())
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        self.runtime.block_on(self.api().get(path)).with_context(|| format!("get {path}"))
    }

    pub fn list(&self, path: &str) -> Result<Vec<Value>> {
        self.runtime.block_on(self.api().list(path)).with_context(|| format!("list {path}"))
    }

    /// Like the other writes, it retries. An attempt that timed out may have created the object.
    pub fn create(&self, path: &str, object: &Value) -> Result<()> {
        retry(&format!("a create in {path}"), || match self.runtime.block_on(self.api().create(path, object)) {
            Err(error) if !client::error::has_code(&error, 409) => Err(error.into()),
            _ => Ok(()),
        })
    }

    pub fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        retry(&format!("a patch of {path}"), || Ok(self.runtime.block_on(self.api().merge_patch(path, patch))?))
            .map(drop)
    }

    pub fn delete(&self, path: &str) -> Result<()> {
        retry(&format!("the deletion of {path}"), || Ok(self.runtime.block_on(self.api().delete(path))?))
    }

    /// Waits until the observers have seen something.
    pub fn until(&self, what: &str, is_seen: impl Fn(&Ledger) -> bool) -> Result<()> {
        wait_for(what, STEP_TIMEOUT, || Ok(is_seen(&self.ledger.lock()).then_some(())))
    }

    /// What [`Members`] reads, as one server sees it.
    pub fn members(&self, server: usize) -> Result<Value> {
        Ok(json::from_str(&self.hosts.cox(server, "member list -o json")?)?)
    }

    /// The machine that runs the StatefulSet's Pod.
    pub fn volume_node(&self) -> Result<usize> {
        let pod = self.get("/api/v1/namespaces/default/pods/records-0")?;
        hosts::number(views::core::v1::Pod::of(&pod).spec().node_name()).context("Pod records-0 has no node")
    }

    /// Writes the cluster's state beside its logs.
    pub fn save_evidence(&self) -> Result<()> {
        let save =
            |file: &Path, text: Result<String>| std::fs::write(file, text.unwrap_or_else(|it| format!("{it:#}")));
        let kinds = "nodes,ns,pods,deploy,sts,ds,jobs,cronjobs,hpa,pv,pvc,endpointslices,leases,apps,sharedimages";
        for (file, line) in [
            ("objects.txt", format!("get {kinds} -A -o wide").as_str()),
            ("objects.yaml", &format!("get {kinds},configmaps -A -o yaml")),
            ("events.txt", "events -A"),
            ("why.txt", "why -A"),
            ("changes.txt", "changes -A --since 5m"),
        ] {
            save(&self.hosts.logs.join(file), self.hosts.cox(1, line))?;
        }
        for number in NODES {
            save(&self.hosts.file(number, "status.txt"), self.hosts.cox(number, "status"))?;
            let data = self.hosts.data(number);
            let script = format!("ps -ef; ip route; ss -tn; nft list ruleset; find '{}' -ls || true", data.display());
            save(&self.hosts.file(number, "machine.txt"), self.hosts.shell(number, &script))?;
        }
        Ok(())
    }
}
