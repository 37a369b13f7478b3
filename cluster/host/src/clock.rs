//! The wall clock: whether it is synchronized, and its jumps. Timers measure elapsed time, so whatever waits for a time
//! of day must look again after one.

use std::time::{Duration, Instant};

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use tokio_util::sync::CancellationToken;

/// The period of the node's lease, so that an idle process does not wake more often.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
/// Certificates and tokens tolerate smaller corrections.
const SMALLEST_JUMP: SignedDuration = SignedDuration::from_mins(5);
/// After a larger step back, the API server rejects recent tokens as not yet valid.
const SMALLEST_JUMP_BACK: SignedDuration = SignedDuration::from_mins(-1);

/// Returns after the clock was set, in either direction, or the machine was suspended.
pub async fn jumped() {
    jumped_past(|| Timestamp::UNIX_EPOCH).await;
}

async fn jumped_past(latest_reading: fn() -> Timestamp) {
    loop {
        let (start, time) = (Instant::now(), Timestamp::now());
        client::beat::next(CHECK_PERIOD).await;
        let was_ahead = latest_reading().duration_until(Timestamp::now()) < SMALLEST_JUMP_BACK;
        if was_ahead || is_jump(time.duration_until(Timestamp::now()), start.elapsed()) {
            return;
        }
    }
}

/// Whether an NTP client keeps the kernel's clock. `None` if the kernel does not say.
pub fn is_synchronized() -> Option<bool> {
    use nix::libc;
    // SAFETY: all zeroes is a valid `timex`. With no mode bit set, the call only reads the clock's state into it.
    let state = unsafe { libc::adjtimex(&mut std::mem::zeroed()) };
    (state >= 0).then_some(state != libc::TIME_ERROR)
}

fn is_jump(by_clock: SignedDuration, elapsed: Duration) -> bool {
    let elapsed = SignedDuration::try_from(elapsed).unwrap_or(SignedDuration::MAX);
    !(SMALLEST_JUMP_BACK..SMALLEST_JUMP).contains(&by_clock.saturating_sub(elapsed))
}

/// Runs a component until `stop` is cancelled, and restarts it after each jump.
///
/// `latest_reading` returns the latest time that the component has read since the last call. That reveals a clock that
/// was ahead only between two checks.
pub async fn restart_on_jump<F>(
    stop: CancellationToken,
    latest_reading: fn() -> Timestamp,
    start: impl Fn(CancellationToken) -> F,
) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    while !stop.is_cancelled() {
        let run = stop.child_token();
        let mut running = std::pin::pin!(start(run.clone()));
        tokio::select! {
            result = &mut running => return result,
            () = jumped_past(latest_reading) => run.cancel(),
        }
        running.await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reading_from_the_future_reveals_a_jump_between_two_checks() {
        let is_noticed = async |reading| tokio::time::timeout(CHECK_PERIOD * 3, jumped_past(reading)).await.is_ok();
        assert!(is_noticed(|| Timestamp::now() + SignedDuration::from_mins(3)).await);
        assert!(!is_noticed(Timestamp::now).await);
    }

    #[test]
    fn only_a_difference_from_the_elapsed_time_is_a_jump() {
        for (by_clock, elapsed, expected) in [
            (10, 10, false),
            (70, 10, false),
            (3600, 3600, false),
            (3600, 10, true),
            (-30, 10, false),
            (-170, 10, true),
        ] {
            let got = is_jump(SignedDuration::from_secs(by_clock), Duration::from_secs(elapsed));
            assert_eq!(got, expected, "{by_clock} {elapsed}");
        }
    }
}
