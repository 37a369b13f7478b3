//! `local-path` claims that hold more than their size. They get an event, and when the disk runs short, the Pods that
//! still fill them are evicted first. Only directories are measured: an image cannot exceed its size.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use reasons::volumes::OversizedClaim;
use util::size;

use crate::agent::Agent;
use crate::spec;
use crate::volumes::inventory::Claim;
use crate::volumes::{self, stats};

const PERIOD: Duration = Duration::from_secs(30);
/// Keeps periodic scans under 0.5% of the time.
const PAUSE_PER_SCAN_TIME: u32 = 200;
/// Events expire after an hour.
const EVENT_INTERVAL: Duration = Duration::from_secs(50 * 60);
/// Between two scans of a claim whose growth is not known yet.
const GROWTH_WINDOW: Duration = Duration::from_secs(2);
/// How long a claim counts as growing. The periodic scan may be the first to see the write that caused a shortage.
const GROWTH_MEMORY: Duration = Duration::from_secs(20);

/// The latest measurements: of the claims of this node's Pods, and of those that were over their size when last used.
#[derive(Default)]
pub struct Claims {
    measured: Mutex<Vec<Measured>>,
}

#[derive(Clone)]
struct Measured {
    namespace: String,
    claim: Claim,
    /// UIDs of the running Pods that may write to it.
    writers: Vec<String>,
    bytes: u64,
    /// Whether the node has a Pod with the claim, even an ended one. Only then may it read the claim.
    has_pod: bool,
    /// The writers at the last scan, if there was one.
    scanned_with: Option<Vec<String>>,
    /// When a scan last found more than the one before.
    grew: Option<Instant>,
    reported: Option<Instant>,
}

impl Measured {
    /// Records a scan. Growth is forgotten when a writer has ended, because it may have been that one's.
    fn record(&mut self, bytes: u64, now: Instant) {
        let before = self.scanned_with.replace(self.writers.clone());
        let has_same_writers = before.is_some_and(|before| before.iter().all(|uid| self.writers.contains(uid)));
        self.grew = (bytes > self.bytes).then_some(now).or(self.grew).filter(|_| has_same_writers);
        self.bytes = bytes;
    }

    fn is_growing(&self, now: Instant) -> bool {
        self.grew.is_some_and(|grew| now.saturating_duration_since(grew) < GROWTH_MEMORY)
    }

    /// It is within its size, and no Pod can have written to it since the last scan.
    fn is_settled(&self) -> bool {
        self.excess() == 0 && self.writers.is_empty() && self.scanned_with.as_ref().is_some_and(Vec::is_empty)
    }

    fn excess(&self) -> u64 {
        self.claim.size.map_or(0, |size| self.bytes.saturating_sub(size))
    }

    fn describe(&self) -> String {
        let (held, size) = (size::display(self.bytes), size::display(self.claim.size.unwrap_or(0)));
        OversizedClaim { namespace: &self.namespace, name: &self.claim.name, held: &held, size: &size }.to_string()
    }
}

/// A claim that held more than its size at the last scan.
#[derive(Clone, Debug)]
pub struct ExceededClaim {
    pub namespace: String,
    pub name: String,
    /// As this node last read it.
    pub size_bytes: u64,
    pub used_bytes: u64,
}

/// A claim over its size, on the disk that runs short.
#[derive(Clone, Debug)]
pub struct Oversized {
    pub excess_bytes: u64,
    /// UIDs of the Pods that may write to it. Empty unless it still grows.
    pub growing_in: Vec<String>,
    /// A sentence without its period.
    pub description: String,
}

/// Reports claims over their size until the task is dropped. It shares its timer with the node's lease.
pub async fn run(agent: Arc<Agent>) {
    let mut due = Instant::now();
    loop {
        client::beat::next(PERIOD).await;
        let began = Instant::now();
        if began >= due {
            agent.evictions.claims.measure(&agent).await;
            due = began + began.elapsed() * PAUSE_PER_SCAN_TIME;
        }
    }
}

impl Claims {
    /// The claims to measure, with their previous results.
    fn subjects(&self, agent: &Agent) -> Vec<Measured> {
        let mut subjects: Vec<Measured> = Vec::new();
        let mut add = |namespace: &str, claim: &Claim, writer: Option<String>| match subjects
            .iter_mut()
            .find(|known| known.claim.uid == claim.uid)
        {
            Some(known) => known.writers.extend(writer),
            None => subjects.push(Measured {
                namespace: namespace.to_owned(),
                claim: claim.clone(),
                writers: writer.into_iter().collect(),
                bytes: 0,
                has_pod: true,
                scanned_with: None,
                grew: None,
                reported: None,
            }),
        };
        for snapshot in agent.pods.all().into_iter().map(|entry| entry.snapshot()) {
            for volume in snapshot.volumes.iter() {
                let Some(claim) = volume.claim.as_ref().filter(|claim| claim.is_local_path) else { continue };
                let writer = Some(spec::uid(&snapshot.pod).to_owned());
                let writer = writer.filter(|_| snapshot.active && !volumes::is_read_only(&snapshot.pod, &volume.name));
                add(spec::namespace(&snapshot.pod), claim, writer);
            }
        }
        for pod in agent.pods.finished() {
            for claim in pod.volumes.iter().filter_map(|volume| volume.claim.as_ref()) {
                add(&pod.namespace, claim, None);
            }
        }
        for previous in self.measured.lock().iter() {
            match subjects.iter_mut().find(|subject| subject.claim.uid == previous.claim.uid) {
                Some(subject) => {
                    (subject.bytes, subject.grew, subject.reported) =
                        (previous.bytes, previous.grew, previous.reported);
                    subject.scanned_with.clone_from(&previous.scanned_with);
                    subject.claim.size = subject.claim.size.max(previous.claim.size);
                }
                None if previous.excess() > 0 => {
                    subjects.push(Measured { writers: Vec::new(), has_pod: false, ..previous.clone() })
                }
                None => {}
            }
        }
        subjects
    }

    async fn measure(&self, agent: &Agent) -> Vec<Measured> {
        let mut results = Vec::new();
        for mut subject in self.subjects(agent) {
            if !subject.is_settled() {
                let path = subject.claim.path.clone();
                match task::spawn_blocking(move || stats::directory_bytes(&path)).await {
                    Ok(Ok(bytes)) => subject.record(bytes, Instant::now()),
                    Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound => continue,
                    // The last measurement stands, so that no other Pod is evicted in the place of the claim's writer.
                    _ => {}
                }
            }
            // It may have been expanded.
            if subject.excess() > 0 && subject.has_pod {
                let size = stats::claim_size(agent, &subject.namespace, &subject.claim.name).await;
                subject.claim.size = size.or(subject.claim.size);
            }
            if subject.excess() == 0 {
                subject.reported = None;
            } else if subject.has_pod && subject.reported.is_none_or(|at| at.elapsed() > EVENT_INTERVAL) {
                let message = format!("{}; expand the claim or remove files", subject.describe());
                agent.recorder.claim(&subject.namespace, &subject.claim, "VolumeOverSize", message);
                subject.reported = Some(Instant::now());
            }
            results.push(subject);
        }
        self.measured.lock().clone_from(&results);
        results
    }

    /// The claims that were over their size at their last scan, whether or not a Pod still uses them.
    pub fn exceeded(&self) -> Vec<ExceededClaim> {
        let describe = |measured: &Measured| ExceededClaim {
            namespace: measured.namespace.clone(),
            name: measured.claim.name.clone(),
            size_bytes: measured.bytes - measured.excess(),
            used_bytes: measured.bytes,
        };
        self.measured.lock().iter().filter(|measured| measured.excess() > 0).map(describe).collect()
    }

    /// Measures the claims, and returns those over their size on the file system of the kubelet's directory.
    pub async fn oversized(&self, agent: &Agent) -> Vec<Oversized> {
        let mut measured = self.measure(agent).await;
        let is_suspect = |claim: &Measured| claim.excess() > 0 && !claim.writers.is_empty();
        let has_culprit = measured.iter().any(|claim| is_suspect(claim) && claim.is_growing(Instant::now()));
        if !has_culprit && measured.iter().any(is_suspect) {
            tokio::time::sleep(GROWTH_WINDOW).await;
            measured = self.measure(agent).await;
        }
        let device = |path: &Path| std::fs::metadata(path).map(|metadata| metadata.dev()).ok();
        let is_elsewhere = |path: &Path| device(path).zip(device(&agent.config.root_dir)).is_some_and(|(a, b)| a != b);
        measured.retain(|claim| claim.excess() > 0 && !is_elsewhere(&claim.claim.path));
        let summarize = |claim: Measured| Oversized {
            excess_bytes: claim.excess(),
            description: claim.describe(),
            growing_in: if claim.is_growing(Instant::now()) { claim.writers } else { Vec::new() },
        };
        measured.into_iter().map(summarize).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_outlasts_the_next_scan_but_not_its_writer() {
        let claim = Claim { name: "c".into(), uid: "c".into(), path: "/".into(), is_local_path: true, size: Some(10) };
        let mut measured = Measured {
            namespace: "n".into(),
            claim,
            writers: Vec::new(),
            bytes: 0,
            has_pod: true,
            scanned_with: None,
            grew: None,
            reported: None,
        };
        let start = Instant::now();
        // The second of a scan, the writers, the bytes found, and whether the claim then counts as growing.
        for (second, writers, bytes, expected) in [
            (0, "a b", 20, false),
            (30, "a b", 50, true),
            (31, "a b", 50, true),
            (60, "a b", 50, false),
            (61, "a b", 60, true),
            (62, "b", 70, false),
        ] {
            let now = start + Duration::from_secs(second);
            measured.writers = writers.split(' ').map(str::to_owned).collect();
            measured.record(bytes, now);
            assert_eq!(measured.is_growing(now), expected, "at {second}s");
        }
    }
}
