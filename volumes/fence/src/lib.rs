//! Keeps a node that is cut off from writing to a volume that has failed over automatically.
//!
//! The Pods of such a volume run only while the node has a lease. The [`guard`] renews it with the standby's node, and
//! kills the Pods' processes when it ends. This module gives the guard its orders, renews a lease with the servers when
//! the standby's node does not, and keeps containers from starting without one. A node without a fence runs none of it.

mod group;
pub mod guard;
mod lease;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::objects::Objects;
use kubelet::{Config, Inspector};
use parking_lot::Mutex;
use tokio::sync::Notify;
use util::file::{Durability, Replace, Temporary, sync_parent};
use views::core::v1::PersistentVolume;
use volume_api::transfer::{LEASES_ANNOTATION, Transfer};
use volume_copy::{MOUNTS, mounted_by};
use volume_machine::lease::{DURATION, Grantor, State, is_renewed_by};
use volume_transfer::objects::hostname_of;
use volume_transfer::standby::may_have_lease;

pub use self::lease::Fence;
use self::lease::Lease;

const TICK: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);
/// The wait after they have not renewed a lease that may still be saved.
const RENEWAL_RETRY: Duration = Duration::from_millis(200);
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a container waits for a lease. Its start is retried after that.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Names the work for `cox status`.
const DETACH: &str = "keep the guard of the volumes' leases running when cox stops";

struct Guard {
    process: Child,
    /// Whether [`guard::detach`] has succeeded.
    is_detached: bool,
}

/// The guard that this process has started. The lock also orders the changes of fences.
static GUARD: Mutex<Option<Guard>> = Mutex::new(None);
static ADDED: Notify = Notify::const_new();

/// Holds a file for each fence, so that it applies after a reboot too.
fn stored_in(config: &Config) -> PathBuf {
    config.pods_dir().with_file_name("volume-fences")
}

fn stored(config: &Config) -> Result<Vec<Fence>> {
    let mut fences = Vec::new();
    for entry in util::fs::list(stored_in(config))?.iter().filter(|entry| entry.path.extension().is_none()) {
        let Some(bytes) = util::fs::read(&entry.path)? else { continue };
        fences.push(serde_json::from_slice(&bytes).with_context(|| format!("read {}", entry.path.display()))?);
    }
    Ok(fences)
}

fn lease_of(config: &Config, fence: &Fence) -> Lease {
    Lease(lease::directory_of(&config.stored_pods_dir()).join(&fence.lease))
}

fn remove(config: &Config, fence: &Fence) -> Result<()> {
    let path = stored_in(config).join(&fence.lease);
    fs::remove_file(&path).and_then(|()| sync_parent(&path)).with_context(|| format!("remove {}", path.display()))
}

/// Lifts the fence of a set of volumes, if it has one. Blocks.
pub fn unset(kubelet: &Inspector, set: &str) -> Result<()> {
    let (mut guard, config) = (GUARD.lock(), kubelet.config());
    stored(config)?.iter().filter(|fence| fence.set == set).try_for_each(|fence| remove(config, fence))?;
    enforce(kubelet, &mut guard).map(drop)
}

/// Enforces `fence` in the place of any other that has one of `volumes`. With `None` it only lifts those. When this
/// returns, the guard is at work. Blocks.
pub fn set(kubelet: &Inspector, volumes: &[String], fence: Option<&Fence>) -> Result<()> {
    let (mut guard, config) = (GUARD.lock(), kubelet.config());
    let known = stored(config)?;
    let is_replaced = |other: &&Fence| {
        fence.is_none_or(|fence| fence.lease != other.lease) && other.volumes.iter().any(|it| volumes.contains(it))
    };
    if let Some(fence) = fence.filter(|fence| !known.contains(fence)) {
        let (lease, path) = (lease_of(config, fence), stored_in(config).join(&fence.lease));
        let store = || {
            lease.publish(fence)?;
            // No failover relies on a lease before this node has confirmed it. One may rely on the lease that it
            // replaces, which a late assignment must not prolong.
            if !util::fs::exists(&path)? {
                let earlier =
                    known.iter().find(|it| is_replaced(it)).map(|it| lease_of(config, it).read()).transpose()?;
                lease
                    .grant(Grantor::Standby, earlier.map_or_else(lease::now, |it| it.end().saturating_sub(DURATION)))?;
            }
            util::fs::create_dir_all(stored_in(config)).and_then(|()| sync_parent(&stored_in(config)))?;
            let replace = Replace::private(Temporary::Reused(path.with_extension("new")), Durability::FileAndDirectory);
            replace.write(&path, &serde_json::to_vec(fence)?)
        };
        // A write that fails may still leave the fence stored.
        ADDED.notify_one();
        store().with_context(|| format!("store the fence {}", path.display()))?;
    }
    known.iter().filter(is_replaced).try_for_each(|other| remove(config, other))?;
    enforce(kubelet, &mut guard).map(drop)
}

/// Brings the guard and its orders in line with the stored fences, and returns those.
fn enforce(kubelet: &Inspector, guard: &mut Option<Guard>) -> Result<Vec<Fence>> {
    let (config, mut fences, mut outcome) = (kubelet.config(), Vec::new(), Ok(()));
    let dir = lease::directory_of(&config.stored_pods_dir());
    let known = match stored(config) {
        Ok(known) => known,
        Err(error) if Lease::all(&dir)?.is_empty() => return Err(error),
        // The leases that were published still need their guard.
        Err(error) => return keep_guard(config, guard, &dir).and(Err(error)),
    };
    for fence in known {
        // A fence that fails stays, and the others still get their guard.
        let published = publish(kubelet, &fence);
        if !matches!(published, Ok(false)) {
            fences.push(fence);
        }
        outcome = outcome.and(published.map(drop));
    }
    if !fences.is_empty() {
        keep_guard(config, guard, &dir)?;
    }
    for lease in Lease::all(&dir)?.iter().filter(|it| !fences.iter().any(|fence| it.0.ends_with(&fence.lease))) {
        util::fs::remove_dir_all(&lease.0)?;
    }
    if fences.is_empty() {
        // That ends a guard of an earlier process too.
        drop(fs::remove_dir_all(&dir));
        stop(guard);
        config.failures.clear(DETACH);
    }
    outcome.map(|()| fences)
}

/// Writes a fence and its Pods for the guard. If its volumes have left the node, removes it and returns false.
fn publish(kubelet: &Inspector, fence: &Fence) -> Result<bool> {
    let (config, mut users, mut has_volume) = (kubelet.config(), Vec::new(), false);
    for volume in &fence.volumes {
        users.extend(mounted_by(&config.pods_dir(), volume)?);
        has_volume = has_volume || !users.is_empty() || util::fs::exists(config.storage_dir.join(volume))?;
    }
    if !has_volume {
        return remove(config, fence).map(|()| false);
    }
    let lease = lease_of(config, fence);
    let write = || {
        lease.publish(fence)?;
        for uid in &users {
            kubelet.pausable(uid).map_or(Ok(()), |pod| lease.add_pod(uid, &pod.cgroup))?;
        }
        lease.pods()?.iter().filter(|pod| !users.contains(&pod.uid)).try_for_each(|pod| lease.remove_pod(&pod.uid))
    };
    write().map(|()| true).with_context(|| format!("write to {}", lease.0.display()))
}

/// Returns when a guard of this process is at work. One that cannot be checked is left running.
fn keep_guard(config: &Config, slot: &mut Option<Guard>, dir: &Path) -> Result<()> {
    if let Some(guard) = slot
        && !guard::is_at_work(&mut guard.process, dir)?
    {
        stop(slot);
    }
    let (started, guard) = match slot {
        Some(guard) => (lease::now(), guard),
        None => (lease::now(), slot.insert(Guard { process: guard::spawn(config, dir)?, is_detached: false })),
    };
    if !guard.is_detached {
        guard.is_detached = config.failures.track(DETACH, guard::detach(config, &guard.process)).is_some();
    }
    while !guard::is_at_work(&mut guard.process, dir)? {
        if guard.process.try_wait()?.is_some() || lease::now() - started > START_TIMEOUT {
            bail!("the guard of the volumes' leases did not start");
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}

fn stop(guard: &mut Option<Guard>) {
    drop(guard.take().map(|Guard { mut process, .. }| process.kill().and_then(|()| process.wait())));
}

async fn enforce_now(kubelet: &Inspector) -> Result<Vec<Fence>> {
    let kubelet = kubelet.clone();
    task::spawn_blocking(move || enforce(&kubelet, &mut GUARD.lock())).await?
}

/// Sets or removes an annotation of this node.
pub async fn annotate(api: &Objects, config: &Config, key: &str, value: Option<&str>) -> Result<()> {
    let patch = json::json!({"metadata": {"annotations": {key: value}}});
    let written = api.merge_patch(&format!("/api/v1/nodes/{}", config.node_name), &patch).await;
    written.map(drop).with_context(|| format!("annotate node {}", config.node_name))
}

/// Runs while the kubelet does. Without a fence it wakes no timer.
pub async fn run(kubelet: Inspector) {
    let (api, mut fences) = (Objects::new(kubelet.client()).with_timeout(SERVER_TIMEOUT), Vec::new());
    // What the Node is known to list. An earlier process may have listed something.
    let mut listed = None;
    loop {
        let (config, enforced) = (kubelet.config(), enforce_now(&kubelet).await);
        let enforced = config.failures.track("enforce the leases of volumes", enforced);
        let is_idle = enforced.as_ref().is_some_and(Vec::is_empty) && listed.as_ref().is_none_or(String::is_empty);
        // One fence's failure must not let the leases of the others end.
        fences = enforced.unwrap_or_else(|| stored(config).unwrap_or(fences));
        if is_idle {
            ADDED.notified().await;
            continue;
        }
        let mut wait = TICK;
        if let Err(error) = renew_all(config, &api, &fences, &mut listed).await {
            tracing::debug!(error = client::error::message(&*error), "cannot renew a lease with the servers");
            let has_ended = |it| lease_of(config, it).read().is_ok_and(|it| it.state(lease::now()) == State::Ended);
            wait = if fences.iter().all(has_ended) { TICK } else { RENEWAL_RETRY };
        }
        tokio::time::sleep(wait).await;
    }
}

/// Lists on the Node the leases that rest on the servers, and renews those that are low.
async fn renew_all(config: &Config, api: &Objects, fences: &[Fence], listed: &mut Option<String>) -> Result<()> {
    let (mut alone, mut low) = (Vec::new(), Vec::new());
    for fence in fences {
        let is_unused = |volume: &String| mounted_by(&config.pods_dir(), volume).is_ok_and(|pods| pods.is_empty());
        // A lease that cannot be read may be about to end.
        match lease_of(config, fence).read().map_or(State::Low, |lease| lease.state(lease::now())) {
            State::Shared => continue,
            State::Ended if fence.volumes.iter().all(is_unused) => continue,
            State::Low | State::Ended => low.push(renew(config, api, fence)),
            State::Alone => {}
        }
        alone.push(&*fence.lease);
    }
    // It is written before each renewal, because the Node may have been deleted and have registered again.
    let list = alone.join(",");
    if !low.is_empty() || listed.as_ref() != Some(&list) {
        *listed = None;
        annotate(api, config, LEASES_ANNOTATION, Some(&*list).filter(|list| !list.is_empty())).await?;
        *listed = Some(list);
    }
    futures::future::join_all(low).await.into_iter().collect()
}

/// A read of the volumes renews the lease, because a failover changes them first and then waits for it to end. A node
/// may read only the volumes of its Pods.
async fn renew(config: &Config, api: &Objects, fence: &Fence) -> Result<()> {
    let (lease, asked) = (lease_of(config, fence), lease::now());
    let (mut is_mounted, mut is_needed) = (false, false);
    for name in &fence.volumes {
        if mounted_by(&config.pods_dir(), name)?.is_empty() {
            continue;
        }
        let stored = api.get(&format!("/api/v1/persistentvolumes/{name}")).await?;
        let volume = PersistentVolume::of(&stored);
        if !is_renewed_by(hostname_of(volume) == fence.hostname, &Transfer::of(volume)) {
            return Ok(());
        }
        is_mounted = true;
        is_needed |= may_have_lease(volume);
    }
    if is_needed {
        lease.grant(Grantor::Server, asked)?;
    } else if is_mounted {
        lift(config, fence)?;
    }
    Ok(())
}

fn lift(config: &Config, fence: &Fence) -> Result<()> {
    let _ordered = GUARD.try_lock().context("the fences are being changed")?;
    remove(config, fence)?;
    Ok(fs::remove_dir_all(lease_of(config, fence).0)?)
}

/// Returns when the guard knows the Pod with this UID, and the node has the leases of its volumes.
pub async fn admit_start(kubelet: Inspector, pod: String) -> Result<()> {
    let (config, deadline) = (kubelet.config(), tokio::time::Instant::now() + START_TIMEOUT);
    let mounts = util::fs::list(config.pods_dir().join(&pod).join(MOUNTS))?;
    let is_used = |fence: &Fence| mounts.iter().any(|mount| fence.volumes.iter().any(|it| mount.name == it.as_str()));
    // A fence that cannot be read may be that of any Pod with a volume.
    if mounts.is_empty() || !stored(config)?.iter().any(is_used) {
        return Ok(());
    }
    loop {
        let mut holds_all = true;
        for lease in enforce_now(&kubelet).await?.into_iter().filter(is_used).map(|fence| lease_of(config, &fence)) {
            holds_all &= lease.read()?.allows_start(lease::now()) && lease.pods()?.iter().any(|it| it.uid == pod);
        }
        if holds_all {
            return Ok(());
        } else if tokio::time::Instant::now() > deadline {
            bail!("its volume may have failed over: neither the standby's node nor a server renews this node's lease");
        }
        tokio::time::sleep(POLL * 5).await;
    }
}
