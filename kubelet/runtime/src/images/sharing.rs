//! Lets concurrent pulls of one reference share a result, and exposes their progress.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::cri::{self, Auth, PullProgress};

/// A caller shares a running pull only if that began at most this long before. The tag may have moved during an older
/// one, and `imagePullPolicy: Always` must notice.
const WINDOW: Duration = Duration::from_secs(1);

/// The references that are being pulled.
#[derive(Default)]
pub struct Pulls(Mutex<BTreeMap<String, Weak<Slot>>>);

/// The pulls of one reference, which run one at a time.
#[derive(Default)]
pub struct Slot {
    last: tokio::sync::Mutex<Option<Outcome>>,
    pub progress: Mutex<PullProgress>,
    pub layers: Mutex<Vec<LayerProgress>>,
}

/// One layer of a running pull. It counts compressed bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayerProgress {
    /// The digest of its blob.
    pub digest: String,
    pub bytes: u64,
    pub total_bytes: u64,
    pub state: LayerState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayerState {
    /// The store had the layer before.
    Exists,
    Waiting,
    /// It is unpacked while it arrives.
    Downloading,
    Complete,
}

struct Outcome {
    auth: Option<Auth>,
    started: Instant,
    finished: Instant,
    result: cri::Result<String>,
}

impl Outcome {
    fn serves(&self, auth: Option<&Auth>, arrived: Instant) -> bool {
        self.auth.as_ref() == auth && arrived <= self.finished && arrived <= self.started + WINDOW
    }
}

impl Pulls {
    pub fn slot(&self, reference: &str) -> Arc<Slot> {
        let mut slots = self.0.lock();
        slots.retain(|_, slot| slot.strong_count() > 0);
        if let Some(slot) = slots.get(reference).and_then(Weak::upgrade) {
            return slot;
        }
        let slot = Arc::default();
        slots.insert(reference.to_owned(), Arc::downgrade(&slot));
        slot
    }

    /// `None` unless the reference is being pulled.
    pub fn progress(&self, reference: &str) -> Option<PullProgress> {
        let slot = self.0.lock().get(reference)?.upgrade()?;
        let progress = *slot.progress.lock();
        Some(progress)
    }

    /// Empty unless the reference is being pulled.
    pub fn layers(&self, reference: &str) -> Vec<LayerProgress> {
        let slot = self.0.lock().get(reference).and_then(Weak::upgrade);
        slot.map(|slot| slot.layers.lock().clone()).unwrap_or_default()
    }
}

impl Slot {
    /// Sets the state of the layer at `position`, and counts `bytes` more of it.
    pub fn advance(&self, position: usize, state: LayerState, bytes: u64) {
        if let Some(layer) = self.layers.lock().get_mut(position) {
            layer.state = state;
            layer.bytes += bytes;
        }
        let mut progress = self.progress.lock();
        progress.bytes += bytes;
        progress.layers += usize::from(state == LayerState::Complete);
    }

    /// Runs `pull`, or returns the result of a concurrent pull with the same credentials. If that one is cancelled,
    /// the next caller runs its own.
    pub async fn share(
        &self,
        auth: Option<&Auth>,
        pull: impl Future<Output = cri::Result<String>>,
    ) -> cri::Result<String> {
        let arrived = Instant::now();
        let mut last = self.last.lock().await;
        if let Some(outcome) = last.as_ref().filter(|outcome| outcome.serves(auth, arrived)) {
            return outcome.result.clone();
        }
        let started = Instant::now();
        let result = pull.await;
        *last = Some(Outcome { auth: auth.cloned(), started, finished: Instant::now(), result: result.clone() });
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_concurrent_pull_with_the_same_credentials_is_shared() {
        let base = Instant::now();
        let at = |milliseconds| base + Duration::from_millis(milliseconds);
        let user = Auth { username: "me".into(), ..Auth::default() };
        for (finished, arrived, auth, expected) in [
            (5200, 0, Some(&user), true),
            (5200, 5100, Some(&user), true),
            (5200, 5100, None, false),
            (5200, 5300, Some(&user), false),
            (60_000, 7000, Some(&user), false),
        ] {
            let result = Ok(String::new());
            let outcome = Outcome { auth: Some(user.clone()), started: at(5000), finished: at(finished), result };
            assert_eq!(outcome.serves(auth, at(arrived)), expected, "{finished} {arrived}");
        }
    }
}
