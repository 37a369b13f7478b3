//! Delays that end on time when the wall clock is corrected.
//!
//! Controllers compute most delays from an object's timestamp. If the clock is an hour behind, such a delay is an hour
//! too long, and a timer alone would still wait for all of it after the clock was set.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

/// The period of the node's lease, so that an idle process does not wake more often.
const CHECK_PERIOD: Duration = Duration::from_secs(10);

/// Ends at `deadline`, or earlier once `clock` has advanced by the time that is left at this call.
pub(crate) fn until(deadline: Instant, clock: impl Fn() -> SystemTime) -> impl Future<Output = ()> {
    let due = clock().checked_add(deadline.saturating_duration_since(Instant::now()));
    async move {
        while deadline > Instant::now() + CHECK_PERIOD {
            crate::beat::next(CHECK_PERIOD).await;
            if due.is_some_and(|due| clock() >= due) {
                return;
            }
        }
        tokio::time::sleep_until(deadline).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_step_forward_shortens_a_delay_and_a_step_back_does_not_extend_it() {
        for (step, expected) in [(0, 185..=185), (-180, 185..=185), (180, 12..=22), (100, 85..=95)] {
            let start = Instant::now();
            let clock = || {
                let offset = 1000_u64.saturating_add_signed(if start.elapsed().as_secs() < 12 { 0 } else { step });
                SystemTime::UNIX_EPOCH + Duration::from_secs(offset) + start.elapsed()
            };
            until(start + Duration::from_secs(185), clock).await;
            assert!(expected.contains(&start.elapsed().as_secs()), "{step}: {:?}", start.elapsed());
        }
    }
}
