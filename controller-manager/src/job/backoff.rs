//! The delay before a failed Pod is replaced: 10 s, doubled with each failure, at most 10 minutes.

use jiff::{SignedDuration, Timestamp};

use super::pod::finished_at;
use crate::pods::{Phase, Pod};

const FIRST_SECONDS: i64 = 10;
const MAX_SECONDS: i64 = 600;
/// A failure further in the future was dated by a wrong clock. Waiting for it would stop the Job for that long.
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// A run of failures without a success in between.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backoff {
    pub failures: i32,
    pub last_failure: Timestamp,
}

impl Backoff {
    /// The state after these Pods ended. A Pod that has not succeeded is a failure.
    pub fn after<'a>(mut self, ended: impl Iterator<Item = &'a Pod>) -> Self {
        let mut ended: Vec<_> = ended.map(|pod| (finished_at(pod), pod.phase == Phase::Succeeded)).collect();
        ended.sort_unstable();
        for (time, succeeded) in ended {
            self = if succeeded {
                Self::default()
            } else {
                Self { failures: self.failures.saturating_add(1), last_failure: self.last_failure.max(time) }
            };
        }
        self
    }

    /// How long a replacement must still wait, if at all.
    pub fn remaining(self, now: Timestamp) -> Option<SignedDuration> {
        if self.failures == 0 || now.duration_until(self.last_failure) > MAX_SKEW {
            return None;
        }
        let delay = SignedDuration::from_secs((FIRST_SECONDS << (self.failures - 1).min(16)).min(MAX_SECONDS));
        Some(delay - now.duration_since(self.last_failure)).filter(SignedDuration::is_positive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_ten_minutes() {
        let cases = [(0, 0, None), (1, 0, Some(10)), (1, 10, None), (3, 5, Some(35)), (i32::MAX, 0, Some(600))];
        let skewed = [(1, -5, Some(15)), (1, -7200, None)];
        for (failures, elapsed, expected) in cases.into_iter().chain(skewed) {
            let backoff = Backoff { failures, last_failure: Timestamp::UNIX_EPOCH };
            let remaining = backoff.remaining(Timestamp::UNIX_EPOCH + SignedDuration::from_secs(elapsed));
            assert_eq!(remaining.map(|left| left.as_secs()), expected, "{failures} failures, {elapsed} s ago");
        }
    }
}
