//! The process that kills a Pod's processes when its lease ends. It outlives `cox`, as the Pods do, and renews the
//! leases with the standbys' nodes itself. So stopping `cox` neither stops an app nor lifts its fence.
//!
//! It kills and does not freeze, because several things thaw a Pod, among them its graceful termination.

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use extension::Query;
use kubelet::Config;
use kubelet_runtime::cgroup::{Layout, kill_all, processes};
use nix::sys::signal::SigSet;
use volume_transfer::node::{TlsConnector, connect_directly};

use crate::lease::{self, Grantor, Lease};

/// The first argument with which `cox` runs [`main`].
pub const COMMAND: &str = "lease-guard";
const OWNER: &str = "guard";
/// The leases are checked when the first would end, within these limits.
const SHORTEST_WAIT: Duration = Duration::from_millis(50);
const LONGEST_WAIT: Duration = Duration::from_millis(500);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const RENEW_TIMEOUT: Duration = Duration::from_secs(4);

/// Starts a guard for the leases in `dir`. An earlier one exits when this one is at work.
pub(crate) fn spawn(config: &Config, dir: &Path) -> Result<Child> {
    let files = config.sharing.as_ref().context("this kubelet has no certificate for other nodes")?;
    let mut command = Command::new(util::program::path());
    command.arg0(COMMAND).arg(COMMAND).arg(dir).args([&files.authority, &files.certificate, &files.key]);
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let layout = Layout::detect().context("find the cgroups")?;
    let guard = command.spawn().context("start the guard of the volumes' leases")?;
    // It joins the containers' shims, so that it goes on when the service is frozen or killed. With another container
    // runtime their cgroup does not exist.
    for directory in layout.marker_directories(&format!("{}/shims", config.cgroup_root)) {
        drop(fs::write(directory.join("cgroup.procs"), guard.id().to_string()));
    }
    Ok(guard)
}

/// Whether this guard has started to enforce the leases in `dir`.
pub(crate) fn is_at_work(guard: &Child, dir: &Path) -> bool {
    owner(dir) == Some(guard.id())
}

fn owner(dir: &Path) -> Option<u32> {
    fs::read_to_string(dir.join(OWNER)).ok()?.parse().ok()
}

/// The guard. Its arguments are the node's directory of leases, and its files for TLS: authority, certificate and key.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<PathBuf> = args.map(PathBuf::from).collect();
    let outcome = <[PathBuf; 4]>::try_from(args).ok().map(|[dir, files @ ..]| run(&dir, files));
    if matches!(outcome, Some(Ok(()))) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run(dir: &Path, tls: [PathBuf; 3]) -> Result<()> {
    // Neither a signal or `pkill` that is meant for cox, nor a lack of memory or CPU, may end it before the Pods.
    SigSet::all().thread_block()?;
    drop(fs::write("/proc/self/comm", COMMAND));
    drop(fs::write("/proc/self/oom_score_adj", "-1000"));
    // SAFETY: the call takes no pointer.
    unsafe { nix::libc::setpriority(nix::libc::PRIO_PROCESS, 0, -20) };
    let (layout, parent, own) = (Layout::detect()?, parent_id(), std::process::id());
    let (runtime, renewed) = (tokio::runtime::Builder::new_current_thread().enable_all().build()?, dir.to_owned());
    std::thread::Builder::new().spawn(move || runtime.block_on(keep_renewing(&renewed, &tls)))?;
    lease::replace(&dir.join(OWNER), own.to_string().as_bytes())?;
    while owner(dir) == Some(own) {
        let (leases, mut wait, mut has_processes) = (Lease::all(dir), LONGEST_WAIT, false);
        let is_orphan = parent_id() != parent;
        for lease in &leases {
            let remaining = lease.remaining();
            for pod in if remaining < LONGEST_WAIT || is_orphan { lease.pods() } else { Vec::new() } {
                let directories = layout.directories(&pod.cgroup);
                has_processes |= directories.first().is_some_and(|first| !processes(first).is_empty());
                wait = wait.min(remaining);
                if remaining.is_zero() {
                    kill_all(&directories);
                }
            }
        }
        // Without cox no container starts, and the next cox publishes the leases again.
        if is_orphan && !has_processes && owner(dir) == Some(own) {
            return Ok(fs::remove_dir_all(dir)?);
        }
        std::thread::sleep(wait.max(SHORTEST_WAIT));
    }
    Ok(())
}

async fn keep_renewing(dir: &Path, [authority, certificate, key]: &[PathBuf; 3]) {
    loop {
        let next = tokio::time::Instant::now() + RENEW_INTERVAL;
        // The files are read each time, because the certificate is renewed.
        if let Ok(tls) = kubelet::sharing::connector(authority, certificate, key) {
            let leases = Lease::all(dir);
            let renewals = leases.iter().map(|lease| tokio::time::timeout(RENEW_TIMEOUT, renew(lease, &tls)));
            futures::future::join_all(renewals).await;
        }
        tokio::time::sleep_until(next).await;
    }
}

async fn renew(lease: &Lease, tls: &TlsConnector) -> Result<()> {
    let (fence, asked) = (lease.fence().context("the lease has no fence")?, lease::now());
    let query = Query::default().with("set", &fence.set).with("lease", &fence.lease);
    connect_directly(tls, &fence.standby, "fetch", &query).await?.receive(&|_| ()).await?;
    Ok(lease.grant(Grantor::Standby, asked)?)
}
