//! The process that kills a Pod's processes when its lease ends. It outlives `cox`, as the Pods do, and renews the
//! leases with the standbys' nodes itself. So stopping `cox` neither stops an app nor lifts its fence.
//!
//! It kills and does not freeze, because several things thaw a Pod, among them its graceful termination.
//!
//! It remembers the leases and their Pods. While it cannot read them, it enforces what it read last. Its own renewals
//! count even if it cannot write them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, Result};
use extension::Query;
use kubelet::Config;
use kubelet_runtime::cgroup::{Layout, kill_all};
use nix::sys::signal::SigSet;
use volume_api::operation::FETCH;
use volume_machine::lease::{DURATION, Grantor};
use volume_transfer::node::{TlsConnector, connect_directly};

use crate::group::Group;
use crate::lease::{self, Fence, Lease};

/// The first argument with which `cox` runs [`main`].
pub const COMMAND: &str = "lease-guard";
const OWNER: &str = "guard";
/// The leases are checked when the first would end, within these limits.
const SHORTEST_WAIT: Duration = Duration::from_millis(50);
const LONGEST_WAIT: Duration = Duration::from_millis(500);
/// A lease that was never read counts as ended, so one failed read must not decide that.
const READ_ATTEMPTS: usize = 3;
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const RENEW_TIMEOUT: Duration = Duration::from_secs(4);
/// Several for each lease that a node can have.
const MAX_QUEUED_RENEWALS: usize = 1024;

/// Starts a guard for the leases in `dir`. An earlier one exits when this one is at work.
pub(crate) fn spawn(config: &Config, dir: &Path) -> Result<Child> {
    let files = config.sharing.as_ref().context("this kubelet has no certificate for other nodes")?;
    let mut command = Command::new(util::program::path());
    command.arg0(COMMAND).arg(COMMAND).arg(dir).args([&files.authority, &files.certificate, &files.key]);
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().context("start the guard of the volumes' leases")
}

/// Has the guard join the containers' shims, so that it goes on when the service is frozen or killed.
pub(crate) fn detach(config: &Config, guard: &Child) -> Result<()> {
    let layout = Layout::detect().context("find the cgroups")?;
    for directory in layout.marker_directories(&format!("{}/shims", config.cgroup_root)) {
        // With another container runtime their cgroup does not exist.
        let joined = util::fs::optional(fs::write(directory.join("cgroup.procs"), guard.id().to_string()));
        joined.with_context(|| format!("join {}", directory.display()))?;
    }
    Ok(())
}

/// Whether this guard runs, and has started to enforce the leases in `dir`.
pub(crate) fn is_at_work(guard: &mut Child, dir: &Path) -> io::Result<bool> {
    Ok(guard.try_wait()?.is_none() && owner(dir)? == Some(guard.id()))
}

fn owner(dir: &Path) -> io::Result<Option<u32>> {
    Ok(util::fs::read_to_string(dir.join(OWNER))?.and_then(|text| text.parse().ok()))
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
    let (sender, renewals) = sync_channel(MAX_QUEUED_RENEWALS);
    std::thread::Builder::new().spawn(move || runtime.block_on(keep_renewing(&renewed, &tls, &sender)))?;
    let (mut leases, mut is_owner) = (BTreeMap::new(), false);
    while !is_owner || owner(dir).map_or(true, |owner| owner == Some(own)) {
        let is_orphan = parent_id() != parent;
        let is_current = (0..READ_ATTEMPTS).any(|_| refresh(&mut leases, dir, &layout));
        // An earlier guard exits now, so this one must know all that it does.
        if is_current && !is_owner {
            lease::replace(&dir.join(OWNER), own.to_string().as_bytes())?;
            is_owner = true;
        }
        for Renewal { lease, end } in renewals.try_iter() {
            leases.entry(lease).and_modify(|known| known.end = known.end.max(end));
        }
        let mut wait = LONGEST_WAIT;
        for Known { end, pods } in leases.values_mut() {
            let remaining = end.saturating_sub(lease::now());
            for (cgroup, group) in pods {
                wait = wait.min(remaining);
                if remaining.is_zero() {
                    group.kill();
                    kill_all(&layout.directories(cgroup));
                }
            }
        }
        // Without cox no container starts, and the next cox publishes the leases again.
        let is_idle = || leases.values().flat_map(|lease| lease.pods.values()).all(Group::is_empty);
        if is_orphan && is_current && is_idle() && owner(dir).is_ok_and(|owner| owner == Some(own)) {
            return Ok(fs::remove_dir_all(dir)?);
        }
        std::thread::sleep(wait.max(SHORTEST_WAIT));
    }
    Ok(())
}

/// What was last read of a lease.
#[derive(Default)]
struct Known {
    end: Duration,
    /// By the path of the cgroup.
    pods: BTreeMap<String, Group>,
}

/// Updates what can be read of the leases in `dir`, and keeps the rest. Returns whether all could be read.
fn refresh(known: &mut BTreeMap<PathBuf, Known>, dir: &Path, layout: &Layout) -> bool {
    let Ok(leases) = Lease::all(dir) else { return false };
    known.retain(|path, _| leases.iter().any(|lease| lease.0 == *path));
    let mut is_current = true;
    for lease in leases {
        let known = known.entry(lease.0.clone()).or_default();
        // The Pods come first, because a new lease is granted before it gets any.
        let pods = lease.pods();
        // A grant is never taken back. Its file goes when the fence is lifted, perhaps before those of the Pods.
        is_current &= lease.read().map(|lease| known.end = known.end.max(lease.end())).is_ok();
        let Ok(pods) = pods else {
            is_current = false;
            continue;
        };
        known.pods.retain(|cgroup, _| pods.iter().any(|pod| pod.cgroup == *cgroup));
        for pod in pods {
            let Some(directory) = layout.directories(&pod.cgroup).into_iter().next() else { continue };
            let group = known.pods.entry(pod.cgroup).or_default();
            is_current &= Group::open(&directory).map(|opened| *group = opened).is_ok();
        }
    }
    is_current
}

/// A grant of the standby's node.
struct Renewal {
    lease: PathBuf,
    end: Duration,
}

/// What cannot be read stays as it was read last.
async fn keep_renewing(dir: &Path, [authority, certificate, key]: &[PathBuf; 3], granted: &SyncSender<Renewal>) {
    let (mut tls, mut fences) = (None, BTreeMap::new());
    loop {
        let next = tokio::time::Instant::now() + RENEW_INTERVAL;
        // The files are read each time, because the certificate is renewed.
        tls = kubelet::sharing::connector(authority, certificate, key).ok().or(tls);
        if let Ok(leases) = Lease::all(dir) {
            let with_fence = |lease: Lease| lease.fence().or(fences.remove(&lease.0)).map(|fence| (lease.0, fence));
            fences = leases.into_iter().filter_map(with_fence).collect();
        }
        if let Some(tls) = &tls {
            let renewals = fences.iter().map(|(lease, fence)| renew(Lease(lease.clone()), fence, tls, granted));
            futures::future::join_all(renewals.map(|renewal| tokio::time::timeout(RENEW_TIMEOUT, renewal))).await;
        }
        tokio::time::sleep_until(next).await;
    }
}

async fn renew(lease: Lease, fence: &Fence, tls: &TlsConnector, granted: &SyncSender<Renewal>) -> Result<()> {
    let (query, asked) = (Query::default().with("set", &fence.set).with("lease", &fence.lease), lease::now());
    connect_directly(tls, &fence.standby, FETCH, &query).await?.receive(&|_| ()).await?;
    let sent = granted.try_send(Renewal { lease: lease.0.clone(), end: asked + DURATION });
    // `cox` and the next guard read the file.
    lease.grant(Grantor::Standby, asked)?;
    Ok(sent?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_lease_that_cannot_be_read_keeps_its_end_and_its_pods() {
        let dir = tempfile::tempdir().unwrap();
        let (node, layout) = (dir.path().join("node"), Layout::V2 { root: dir.path().join("cgroups") });
        let (lease, mut known) = (Lease(node.join("lease")), BTreeMap::new());
        util::fs::create_dir_all(&lease.0).unwrap();
        lease.grant(Grantor::Server, lease::now()).unwrap();
        lease.add_pod("a", "/pod-a").unwrap();
        let end = lease.read().unwrap().end();
        assert!(refresh(&mut known, &node, &layout));
        fs::rename(lease.0.join("server"), lease.0.join("lifted")).unwrap();
        assert!(refresh(&mut known, &node, &layout) && known[&lease.0].end == end);
        fs::rename(lease.0.join("lifted"), lease.0.join("server")).unwrap();
        for path in [lease.0.join("server"), lease.0.join("pod-a"), node.clone()] {
            fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
            std::os::unix::fs::symlink(&path, &path).unwrap();
            assert!(!refresh(&mut known, &node, &layout));
            assert_eq!((known[&lease.0].end, known[&lease.0].pods.len()), (end, 1));
        }
        assert!(owner(&node).is_err());
    }
}
