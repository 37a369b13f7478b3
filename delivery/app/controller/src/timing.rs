//! Delays between polls and retries.

use std::time::Duration;

use client::Retry;
use tokio::time::Instant;

/// For a failed reconcile, and for each of the steps that it starts.
pub const RETRY: Retry = Retry::seconds(2, 120);

/// The delay after `failures` failures in a row: from 2 s, doubling up to 2 minutes.
pub fn back_off(failures: u32) -> Duration {
    RETRY.delay(failures)
}

/// The time after about `delay`. Up to a tenth is added or taken off, so that Apps do not stay in step.
pub fn after(delay: Duration) -> Instant {
    Instant::now() + delay * fastrand::u32(900..=1100) / 1000
}

/// Something that is due at a time, and backs off while it fails.
#[derive(Debug, Default)]
pub struct Timer {
    pub at: Option<Instant>,
    /// In a row.
    pub failures: u32,
}

impl Timer {
    pub fn is_due(&self, now: Instant) -> bool {
        self.at.is_some_and(|at| at <= now)
    }

    /// Makes it due at `at`, unless it is due earlier.
    pub fn request(&mut self, at: Instant) {
        self.at = Some(self.at.map_or(at, |earlier| earlier.min(at)));
    }

    /// The time at which it is due, if that is in the future.
    pub fn pending(&self) -> Option<Instant> {
        self.at.filter(|at| *at > Instant::now())
    }

    /// As [`Self::fail`], and replaces an earlier time.
    pub fn postpone(&mut self) {
        self.at = None;
        self.fail();
    }

    /// Counts a failure, and schedules the retry.
    pub fn fail(&mut self) {
        self.failures = self.failures.saturating_add(1);
        self.request(after(back_off(self.failures)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_back_off_doubles_up_to_its_limit() {
        assert_eq!([1, 2, 3, 7, u32::MAX].map(|failures| back_off(failures).as_secs()), [2, 4, 8, 120, 120]);
    }

    #[tokio::test(start_paused = true)]
    async fn jitter_stays_within_a_tenth() {
        let delays: Vec<u64> = (0..200).map(|_| (after(Duration::from_secs(100)) - Instant::now()).as_secs()).collect();
        assert!(delays.iter().all(|delay| (90..=110).contains(delay)));
        assert!(delays.iter().any(|delay| *delay != delays[0]));
    }
}
