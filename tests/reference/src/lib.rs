//! The reference: upstream's control plane on etcd, without a kubelet, in a network namespace with no route out.

pub mod access;
pub mod daemon;
pub mod https;
pub mod pki;
mod programs;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;
use testkit::Network;

pub use self::programs::Programs;
use crate::daemon::{Daemon, ETCD_URL};

const SERVER_URL: &str = "https://127.0.0.1:6443";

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

    /// The file that has the scheduler's log.
    pub fn scheduler_log(&self) -> PathBuf {
        self.home.path().join("kube-scheduler.log")
    }

    /// Starts everything, with further flags for two of the programs, and returns when Pods can be created.
    pub fn start(&mut self, manager_flags: &[&str], scheduler_flags: &[&str]) -> Result<()> {
        self.start_api()?;
        // The default rate limits would decide the results.
        let shared = ["--kube-api-qps=5000", "--kube-api-burst=5000", "--leader-elect=false", "--secure-port=0"];
        let with = |own: &[&str]| -> Vec<String> {
            let flags = shared.iter().chain(own).map(|flag| (*flag).to_owned());
            flags.chain([self.file_flag("kubeconfig", "kubeconfig")]).collect()
        };
        let (scheduler, mut flags) = (with(scheduler_flags), with(manager_flags));
        self.controllers.push(Daemon::start(&self.network, &self.programs.scheduler, &scheduler, self.home.path())?);
        flags.extend([
            "--concurrent-job-syncs=16".to_owned(),
            self.file_flag("root-ca-file", "ca.crt"),
            self.file_flag("service-account-private-key-file", "accounts.key"),
            // It creates this directory, by default in /usr/libexec.
            self.file_flag("flex-volume-plugin-dir", "flex-volumes"),
        ]);
        let manager = Daemon::start(&self.network, &self.programs.controller_manager, &flags, self.home.path())?;
        self.controllers.push(manager);
        self.wait_for_path("/api/v1/namespaces/default/serviceaccounts/default")
    }

    /// Starts only etcd and the API server, and returns when `/readyz` succeeds.
    pub fn start_api(&mut self) -> Result<()> {
        self.servers.push(Daemon::etcd(&self.network, &self.programs.etcd, self.home.path())?);
        let flags = api_server_flags(&self.programs, self.home.path(), "127.0.0.1", &self.network.ip);
        self.servers.push(Daemon::start(&self.network, &self.programs.api_server, &flags, self.home.path())?);
        self.wait_for_path("/readyz")
    }

    fn file_flag(&self, flag: &str, file: &str) -> String {
        file_flag(self.home.path(), flag, file)
    }

    /// Fails with the end of its log if one of the programs has exited.
    pub fn check_running(&mut self) -> Result<()> {
        self.servers.iter_mut().chain(&mut self.controllers).try_for_each(Daemon::check_running)
    }

    fn wait_for_path(&mut self, path: &str) -> Result<()> {
        let kubeconfig = self.kubeconfig();
        let check = || self.servers.iter_mut().chain(&mut self.controllers).try_for_each(Daemon::check_running);
        access::block_on(&self.network, async || access::wait_for_path(&kubeconfig, path, check).await)
    }
}

/// The flags of an API server on [`ETCD_URL`], with the files that [`pki::write`] has put into `home`.
pub fn api_server_flags(programs: &Programs, home: &Path, bind_address: &str, advertise_address: &str) -> Vec<String> {
    vec![
        format!("--etcd-servers={ETCD_URL}"),
        format!("--bind-address={bind_address}"),
        format!("--advertise-address={advertise_address}"),
        "--service-cluster-ip-range=10.96.0.0/12".to_owned(),
        "--authorization-mode=Node,RBAC".to_owned(),
        "--enable-admission-plugins=NodeRestriction".to_owned(),
        "--allow-privileged=true".to_owned(),
        format!("--feature-gates=WatchList={}", programs.has_watch_list),
        format!("--service-account-issuer={SERVER_URL}"),
        file_flag(home, "service-account-key-file", "accounts.pub"),
        file_flag(home, "service-account-signing-key-file", "accounts.key"),
        file_flag(home, "client-ca-file", "ca.crt"),
        file_flag(home, "tls-cert-file", "server.crt"),
        file_flag(home, "tls-private-key-file", "server.key"),
    ]
}

fn file_flag(home: &Path, flag: &str, file: &str) -> String {
    format!("--{flag}={}", home.join(file).display())
}
