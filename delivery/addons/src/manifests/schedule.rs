//! Pure: when an object is applied next, after failures and after other clients changed it.

use std::time::Duration;

use client::Retry;
use tokio::time::Instant;

const RETRY: Retry = Retry { first: Duration::from_millis(250), longest: Duration::from_secs(30) };
/// Earlier failures are expected, as while a CustomResourceDefinition becomes established.
const REPORT_AFTER_FAILURES: u32 = 3;
/// Status updates also trigger a check, and can be frequent.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds a fight with a controller that keeps setting a field of the manifest.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(300);
const REPAIR: Retry = Retry { first: MIN_CHECK_INTERVAL, longest: MAX_CHECK_INTERVAL };

/// The timing of one object.
#[derive(Debug, Default)]
pub struct Schedule {
    /// `None` while the object is known to match its manifest.
    pub due: Option<Instant>,
    failures: u32,
    checked: Option<Instant>,
    /// Repairs in a row, and the time of the last.
    repairs: u32,
    repaired: Option<Instant>,
}

impl Schedule {
    pub fn due_at(now: Instant) -> Self {
        Self { due: Some(now), ..Self::default() }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    pub fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Whether the failure has lasted long enough to be reported.
    pub fn is_failure_persistent(&self) -> bool {
        self.failures >= REPORT_AFTER_FAILURES
    }

    pub fn failed(&mut self, now: Instant) {
        self.failures = self.failures.saturating_add(1);
        self.due = Some(now + RETRY.delay(self.failures));
    }

    pub fn succeeded(&mut self, now: Instant) {
        (self.due, self.failures, self.checked) = (None, 0, Some(now));
    }

    /// Records that the last apply undid another client's change.
    pub fn repaired(&mut self, now: Instant) {
        let is_recent = self.repaired.is_some_and(|last| now - last < 2 * MAX_CHECK_INTERVAL);
        self.repairs = if is_recent { self.repairs.saturating_add(1) } else { 0 };
        self.repaired = Some(now);
    }

    /// Records that the object changed in the cluster.
    pub fn changed(&mut self, now: Instant) {
        let after_check = self.checked.map(|time| time + MIN_CHECK_INTERVAL);
        let after_repair = self.repaired.map(|time| time + REPAIR.delay(self.repairs.saturating_add(1)));
        let time = after_check.max(after_repair).map_or(now, |time| time.max(now));
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// The delay in milliseconds before each of 11 attempts, with `step` after each.
    fn delays(step: impl Fn(&mut Schedule, Instant)) -> Vec<u128> {
        let mut schedule = Schedule::due_at(Instant::now());
        let attempt = |_| {
            let now = schedule.due.unwrap();
            step(&mut schedule, now);
            (schedule.due.unwrap() - now).as_millis()
        };
        (0..11).map(attempt).collect()
    }

    #[test]
    fn failures_and_fights_back_off_but_status_updates_do_not() {
        assert_eq!(delays(Schedule::failed)[..9], [250, 500, 1000, 2000, 4000, 8000, 16_000, 30_000, 30_000]);
        let fight = delays(|schedule, now| {
            schedule.succeeded(now);
            schedule.repaired(now);
            schedule.changed(now);
        });
        assert_eq!(fight, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300].map(|seconds| seconds * 1000));
        let status = delays(|schedule, now| {
            schedule.succeeded(now);
            schedule.changed(now);
        });
        assert_eq!(status, [1000; 11]);
    }
}
