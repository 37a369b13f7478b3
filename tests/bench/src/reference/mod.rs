//! The reference: upstream's control plane on etcd, without a kubelet, in a network namespace with no route out.

mod pki;
mod programs;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use tempfile::TempDir;
use testkit::Network;

pub use self::programs::Programs;
use crate::daemon::{Daemon, ETCD_URL};
use crate::http::{Access, Verb};
use crate::process;

const SERVER_URL: &str = "https://127.0.0.1:6443";
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Each failed check of readiness costs the starting API server a handshake.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The controllers have started once the control plane uses less than this share of a core for an interval.
const IDLE_SHARE: f64 = 0.1;
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// A control plane. Dropping it kills its processes and removes its data.
pub struct Reference {
    /// The controller manager and the scheduler.
    controllers: Vec<Daemon>,
    /// etcd and the API server.
    servers: Vec<Daemon>,
    pub programs: Programs,
    pub network: Network,
    home: TempDir,
}

impl Reference {
    /// Creates the namespace and the keys, and starts nothing.
    pub fn prepare(programs: &Programs) -> Result<Self> {
        let home = tempfile::Builder::new().prefix("cox-reference-").tempdir();
        let home = home.context("create a directory for the reference")?;
        pki::write(home.path(), SERVER_URL).context("create the reference's certificates")?;
        let (controllers, servers) = (Vec::new(), Vec::new());
        Ok(Self { controllers, servers, programs: programs.clone(), network: Network::lonely()?, home })
    }

    /// For a user in `system:masters`, inside [`Self::network`].
    pub fn kubeconfig(&self) -> PathBuf {
        self.home.path().join("kubeconfig")
    }

    /// The process IDs of etcd and the API server.
    pub fn servers(&self) -> Vec<i32> {
        self.servers.iter().map(|daemon| daemon.pid).collect()
    }

    /// The IDs of all processes.
    pub fn processes(&self) -> Vec<i32> {
        self.servers.iter().chain(&self.controllers).map(|daemon| daemon.pid).collect()
    }

    /// Starts everything, and returns when the controllers have finished their initial work.
    pub fn start(&mut self) -> Result<()> {
        self.start_api()?;
        // The default rate limits would decide the results.
        let shared = ["--kube-api-qps=5000", "--kube-api-burst=5000", "--leader-elect=false", "--secure-port=0"];
        let mut flags = shared.map(str::to_owned).to_vec();
        flags.push(self.file_flag("kubeconfig", "kubeconfig"));
        self.controllers.push(Daemon::start(&self.network, &self.programs.scheduler, &flags, self.home.path())?);
        flags.extend([
            "--concurrent-job-syncs=16".to_owned(),
            // The nodes of `schedule` renew no Lease, and the row can outlast the default of 50 s.
            "--node-monitor-grace-period=1h".to_owned(),
            self.file_flag("root-ca-file", "ca.crt"),
            self.file_flag("service-account-private-key-file", "accounts.key"),
            // It creates this directory, by default in /usr/libexec.
            self.file_flag("flex-volume-plugin-dir", "flex-volumes"),
        ]);
        let manager = Daemon::start(&self.network, &self.programs.controller_manager, &flags, self.home.path())?;
        self.controllers.push(manager);
        self.wait_for_path("/api/v1/namespaces/default/serviceaccounts/default")?;
        self.wait_until_idle()
    }

    /// Starts only etcd and the API server, and returns when `/readyz` succeeds.
    pub fn start_api(&mut self) -> Result<()> {
        self.servers.push(Daemon::etcd(&self.network, &self.programs.etcd, self.home.path())?);
        let flags = [
            format!("--etcd-servers={ETCD_URL}"),
            "--bind-address=127.0.0.1".to_owned(),
            format!("--advertise-address={}", self.network.ip),
            "--service-cluster-ip-range=10.96.0.0/12".to_owned(),
            "--authorization-mode=Node,RBAC".to_owned(),
            "--enable-admission-plugins=NodeRestriction".to_owned(),
            "--allow-privileged=true".to_owned(),
            format!("--feature-gates=WatchList={}", self.programs.has_watch_list),
            format!("--service-account-issuer={SERVER_URL}"),
            self.file_flag("service-account-key-file", "accounts.pub"),
            self.file_flag("service-account-signing-key-file", "accounts.key"),
            self.file_flag("client-ca-file", "ca.crt"),
            self.file_flag("tls-cert-file", "server.crt"),
            self.file_flag("tls-private-key-file", "server.key"),
        ];
        self.servers.push(Daemon::start(&self.network, &self.programs.api_server, &flags, self.home.path())?);
        self.wait_for_path("/readyz")
    }

    fn file_flag(&self, flag: &str, file: &str) -> String {
        format!("--{flag}={}", self.home.path().join(file).display())
    }

    fn check_running(&mut self) -> Result<()> {
        self.servers.iter_mut().chain(&mut self.controllers).try_for_each(Daemon::check_running)
    }

    /// Returns when a GET of `path` has status 200.
    fn wait_for_path(&mut self, path: &str) -> Result<()> {
        let (access, namespace, start) = (Access::read(&self.kubeconfig())?, self.network.open()?, Instant::now());
        let get = async || access.connect().await?.request(Verb::Get, path, b"", None).await;
        let poll = async {
            loop {
                let response = tokio::time::timeout(START_TIMEOUT, get()).await;
                if let Ok(Ok((200, _))) = response {
                    return Ok(());
                }
                self.check_running()?;
                ensure!(
                    start.elapsed() < START_TIMEOUT,
                    "GET {path} still fails after {START_TIMEOUT:?}: {response:?}"
                );
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // Entering a namespace affects the whole thread.
        let wait = || {
            testkit::load::enter(&namespace)?;
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .context("start a runtime")?
                .block_on(poll)
        };
        std::thread::scope(|scope| scope.spawn(wait).join()).map_err(|_| anyhow!("waiting for {path} panicked"))?
    }

    fn wait_until_idle(&mut self) -> Result<()> {
        let (processes, start) = (self.processes(), Instant::now());
        let cpu = || processes.iter().map(|pid| process::cpu_with_children(*pid)).sum::<Result<f64>>();
        loop {
            let before = cpu()?;
            std::thread::sleep(IDLE_INTERVAL);
            self.check_running()?;
            if cpu()? - before < IDLE_SHARE * IDLE_INTERVAL.as_secs_f64() {
                return Ok(());
            }
            ensure!(start.elapsed() < START_TIMEOUT, "the reference is still busy {START_TIMEOUT:?} after its start");
        }
    }
}
