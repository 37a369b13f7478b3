//! Pauses the Pods that can write to volumes, for the last round of a copy.

pub mod timer;

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use api::local_path::MAX_PAUSE;
use kube::ResourceExt as _;
use kubelet::{Inspector, PausablePod};
use parking_lot::{Mutex, MutexGuard};
use volume_copy::{Failure, Pause, writers};

use self::timer::Timer;

/// The longest pause of a Pod without the annotation, and the most that the annotation allows.
const DEFAULT_LIMIT: Duration = Duration::from_secs(2);
const MAX_LIMIT: Duration = Duration::from_secs(30);

/// A node has one pause at a time. Two would share the cores, and one could resume the Pod of the other.
static PAUSING: Mutex<()> = Mutex::new(());

/// The order of the fields is the order in which a pause ends.
struct Paused<'a> {
    pods: Vec<PausablePod>,
    _timer: Timer,
    _pausing: MutexGuard<'static, ()>,
    kubelet: &'a Inspector,
    volumes: &'a [String],
    writers: BTreeSet<String>,
    started: Instant,
    limit: Duration,
    /// How long the Pods took to stop.
    stopping: Duration,
}

/// Pauses all Pods that have one of the volumes mounted for writing. Blocks. See [`volume_copy::Host::pause`].
pub fn pause<'a>(kubelet: &'a Inspector, volumes: &'a [String]) -> Result<Box<dyn Pause + 'a>> {
    let pausing = PAUSING.lock();
    let writers = writers(&kubelet.config().pods_dir(), volumes)?;
    let pods: Vec<PausablePod> = writers.iter().filter_map(|uid| kubelet.pausable(uid)).collect();
    let limits = pods.iter().map(|it| limit_of(&it.pod.name_any(), it.pod.annotations().get(MAX_PAUSE)));
    let Some(limit) = limits.collect::<Result<Vec<Duration>, Failure>>()?.into_iter().min() else {
        bail!(Failure::NoPause("no running Pod can write to it; stop the process that does".to_owned()));
    };
    let mut timer = Timer::spawn(limit, pods.iter().map(|pod| pod.cgroup.as_str()))?;
    let started = timer.start()?;
    let mut paused = Paused {
        pods,
        _timer: timer,
        _pausing: pausing,
        kubelet,
        volumes,
        writers,
        started,
        limit,
        stopping: Duration::ZERO,
    };
    for pod in &mut paused.pods {
        match pod.pause(started + limit) {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => bail!(Failure::SlowFreeze(limit)),
            Err(error) => bail!(Failure::NoPause(format!("Pod {} cannot be paused: {error}", pod.pod.name_any()))),
            Ok(()) => {}
        }
    }
    paused.stopping = started.elapsed();
    // Tests kill the node here.
    kubelet_runtime::faults::hold("volume paused");
    Ok(Box::new(paused))
}

impl Pause for Paused<'_> {
    fn started(&self) -> Instant {
        self.started
    }

    fn limit(&self) -> Duration {
        self.limit
    }

    fn resume(self: Box<Self>) -> Result<()> {
        let mut were_paused = true;
        for pod in &self.pods {
            were_paused &= pod.is_still_paused()?;
        }
        let has_new_writer = !writers(&self.kubelet.config().pods_dir(), self.volumes)?.is_subset(&self.writers);
        let (volumes, limit, elapsed) = (self.volumes.join(","), self.limit, self.started.elapsed());
        let stopping_ms = self.stopping.as_millis();
        drop(self);
        tracing::info!(volumes, total_ms = elapsed.as_millis(), stopping_ms, "paused Pods for a copy");
        ensure!(elapsed < limit, Failure::SlowRead(limit));
        ensure!(were_paused && !has_new_writer, Failure::OtherWriter);
        Ok(())
    }
}

/// The longest pause that a Pod's annotation allows.
fn limit_of(pod: &str, annotation: Option<&String>) -> Result<Duration, Failure> {
    let Some(text) = annotation else { return Ok(DEFAULT_LIMIT) };
    let why = match util::duration::parse_flag(text).ok().filter(|limit| *limit <= MAX_LIMIT) {
        Some(limit) if !limit.is_zero() => return Ok(limit),
        Some(_) => format!("Pod {pod} forbids a pause with {MAX_PAUSE}; allow one, or stop the Pod for the copy"),
        None => format!("the annotation {MAX_PAUSE} of Pod {pod} must be 0, or a duration of at most 30s"),
    };
    Err(Failure::NoPause(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_annotation_that_is_not_valid_allows_no_pause() {
        let of = |text: &str| limit_of("db-0", Some(&text.to_owned())).map_err(|failure| failure.to_string());
        assert_eq!(limit_of("db-0", None), Ok(DEFAULT_LIMIT));
        assert_eq!(of("250ms"), Ok(Duration::from_millis(250)));
        for text in ["0", "0s"] {
            assert!(of(text).is_err_and(|why| why.contains("Pod db-0 forbids a pause")), "{text}");
        }
        for text in ["", "false", "31s", "-1s", "\u{1b}[2J"] {
            assert!(of(text).is_err_and(|why| why.ends_with("at most 30s")), "{text}");
        }
    }
}
