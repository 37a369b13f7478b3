//! The usage of mounted PersistentVolumeClaims. It is measured on demand and cached, so nothing runs while nobody asks.

mod plan;
mod scan;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client::Api;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::{Instant, timeout, timeout_at};

use super::inventory::{self, Claim};
use crate::agent::Agent;
use crate::spec;

pub use plan::VolumeUsage;
use scan::Used;

/// How long a measurement is reused.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// An older measurement is not reported, as when an NFS server hangs.
const MAX_AGE: Duration = Duration::from_secs(10 * 60);
/// How long callers wait for a measurement before they take the previous one.
const MAX_WAIT: Duration = Duration::from_secs(2);
const API_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_SCAN_ENTRIES: u64 = 5_000_000;

/// A claim that a Pod has mounted, and its usage.
#[derive(Clone, Debug)]
pub struct ClaimUsage {
    pub pod: Arc<Pod>,
    /// The volume's name in the Pod.
    pub volume: String,
    pub claim: String,
    pub usage: VolumeUsage,
}

/// The latest measurements, by the claims' UIDs.
#[derive(Default)]
pub struct Cache {
    entries: Mutex<HashMap<String, Arc<Entry>>>,
    /// Held during a scan, so that the disk sees one at a time.
    scanning: AsyncMutex<()>,
}

#[derive(Default)]
struct Entry {
    /// Locked by the one refresh that is in progress.
    directory: Arc<AsyncMutex<Directory>>,
    refresh_started: Mutex<Option<Instant>>,
    latest: Mutex<Option<(Instant, VolumeUsage)>>,
}

/// What is remembered about a `local-path` volume.
#[derive(Default)]
struct Directory {
    size: Option<u64>,
    scanned: Option<(Instant, Used)>,
}

/// The usage of each claim of each active Pod, whether or not its containers run. Takes at most [`MAX_WAIT`], and
/// leaves out a volume that has no recent measurement by then.
pub async fn claims(agent: &Arc<Agent>) -> Vec<ClaimUsage> {
    let snapshots: Vec<_> = agent.pods.all().iter().map(|entry| entry.snapshot()).filter(|pod| pod.active).collect();
    let mut mounted = Vec::new();
    let count = {
        let mut entries = agent.volume_stats.entries.lock();
        let mut previous = std::mem::take(&mut *entries);
        for snapshot in &snapshots {
            for volume in snapshot.volumes.iter() {
                let Some(claim) = &volume.claim else { continue };
                let carried_over = || previous.remove(&claim.uid).unwrap_or_default();
                let entry = entries.entry(claim.uid.clone()).or_insert_with(carried_over);
                mounted.push((&snapshot.pod, &volume.name, claim, Arc::clone(entry)));
            }
        }
        entries.len()
    };
    for (pod, _, claim, entry) in &mounted {
        let Some(directory) = entry.start_refresh() else { continue };
        let refresh = Refresh {
            agent: Arc::clone(agent),
            namespace: spec::namespace(pod).to_owned(),
            claim: Claim::clone(claim),
            volumes: count,
        };
        client::spawn(refresh.run(Arc::clone(entry), directory));
    }
    let mut found = Vec::new();
    for (pod, volume, claim, entry) in mounted {
        if let Some(usage) = entry.usage().await {
            found.push(ClaimUsage { pod: Arc::clone(pod), volume: volume.clone(), claim: claim.name.clone(), usage });
        }
    }
    found
}

impl Entry {
    /// The lock for a refresh, if one is due and none is in progress.
    fn start_refresh(&self) -> Option<OwnedMutexGuard<Directory>> {
        let mut started = self.refresh_started.lock();
        if started.is_some_and(|started| started.elapsed() < MIN_INTERVAL) {
            return None;
        }
        let directory = Arc::clone(&self.directory).try_lock_owned().ok()?;
        *started = Some(Instant::now());
        Some(directory)
    }

    async fn usage(&self) -> Option<VolumeUsage> {
        let started = (*self.refresh_started.lock())?;
        // The deadline counts from the start of the refresh, so that one which hangs delays only the first callers.
        drop(timeout_at(started + MAX_WAIT, self.directory.lock()).await);
        let (measured, usage) = (*self.latest.lock())?;
        (measured.elapsed() < MAX_AGE).then_some(usage)
    }
}

struct Refresh {
    agent: Arc<Agent>,
    namespace: String,
    claim: Claim,
    /// How many claims the node has mounted.
    volumes: usize,
}

impl Refresh {
    async fn run(self, entry: Arc<Entry>, mut directory: OwnedMutexGuard<Directory>) {
        match self.measure(&mut directory).await {
            Ok(usage) => *entry.latest.lock() = Some((Instant::now(), usage)),
            Err(error) => tracing::debug!(self.namespace, self.claim.name, error, "measuring a volume failed"),
        }
    }

    async fn measure(&self, directory: &mut Directory) -> Result<VolumeUsage, String> {
        if let Some(usage) = super::csi::usage(&self.agent, &self.claim.path).await {
            return usage;
        }
        let path = self.claim.path.clone();
        let disk = super::blocking(move || file_system(&path)).await?;
        if !self.claim.is_local_path {
            return Ok(disk);
        }
        // The claim may have been expanded since it was mounted.
        let size = claim_size(&self.agent, &self.namespace, &self.claim.name).await;
        directory.size = size.or(directory.size).or(self.claim.size);
        let used = match directory.scanned {
            Some((at, used)) if at.elapsed() < plan::scan_interval(used, self.volumes) => used,
            _ => {
                let _scanning = self.agent.volume_stats.scanning.lock().await;
                let path = self.claim.path.clone();
                let scan = move || scan::scan(&path, MAX_SCAN_ENTRIES).map_err(|error| error.to_string());
                let used = super::blocking(scan).await?;
                directory.scanned = Some((Instant::now(), used));
                used
            }
        };
        Ok(plan::of_directory(disk, used, directory.size))
    }
}

/// A claim's present capacity in bytes, if the API responds soon.
pub async fn claim_size(agent: &Agent, namespace: &str, name: &str) -> Option<u64> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(agent.client.clone(), namespace);
    inventory::size(&timeout(API_TIMEOUT, claims.get(name)).await.ok()?.ok()?)
}

/// Scans a directory now, and returns the disk space of its files. Blocks.
pub fn directory_bytes(path: &Path) -> std::io::Result<u64> {
    scan::scan(path, MAX_SCAN_ENTRIES).map(|used| used.bytes)
}

fn file_system(path: &Path) -> Result<VolumeUsage, String> {
    let stat = statvfs(path).map_err(|error| format!("read the file system of {}: {error}", path.display()))?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
    Ok(VolumeUsage {
        capacity_bytes: bytes(stat.blocks()),
        used_bytes: bytes(stat.blocks().saturating_sub(stat.blocks_free())),
        available_bytes: bytes(stat.blocks_available()),
        inodes: stat.files(),
        inodes_used: stat.files().saturating_sub(stat.files_free()),
        inodes_free: stat.files_free(),
        time: Timestamp::now(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hanging_refresh_delays_one_caller_and_is_not_repeated() {
        let entry = Entry::default();
        drop(entry.start_refresh().unwrap());
        *entry.latest.lock() = Some((Instant::now(), VolumeUsage::default()));
        assert!(entry.start_refresh().is_none());
        tokio::time::advance(MIN_INTERVAL).await;
        let _hanging = entry.start_refresh().unwrap();
        let started = Instant::now();
        assert!(entry.usage().await.is_some() && entry.usage().await.is_some());
        assert!((MAX_WAIT..MAX_WAIT * 2).contains(&started.elapsed()));
        tokio::time::advance(MAX_AGE).await;
        assert!(entry.start_refresh().is_none() && entry.usage().await.is_none());
    }
}
