//! A deadline that also passes while the machine is suspended, when the monotonic clock stands still.

use std::time::Duration;

use tokio::time::Instant;

#[cfg(target_os = "linux")]
const BOOT_CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
#[cfg(not(target_os = "linux"))]
const BOOT_CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;

/// A time on both tokio's clock and the boot clock. Setting the date does not affect it.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    monotonic: Instant,
    since_boot: Duration,
}

impl Deadline {
    /// The deadline `duration` from now.
    pub fn after(duration: Duration) -> Self {
        Self { monotonic: Instant::now() + duration, since_boot: since_boot() + duration }
    }

    /// The time that is left by the clock that is further ahead.
    pub fn remaining(self) -> Duration {
        self.monotonic.saturating_duration_since(Instant::now()).min(self.since_boot.saturating_sub(since_boot()))
    }

    /// Whether either clock has reached it.
    pub fn has_passed(self) -> bool {
        self.remaining().is_zero()
    }
}

/// Zero if the clock cannot be read, which leaves the decision to the monotonic clock.
fn since_boot() -> Duration {
    // SAFETY: all zeros are a valid `timespec`, and `clock_gettime` writes only to it.
    let time = unsafe {
        let mut time: libc::timespec = std::mem::zeroed();
        libc::clock_gettime(BOOT_CLOCK, &raw mut time);
        time
    };
    Duration::new(time.tv_sec.try_into().unwrap_or(0), time.tv_nsec.try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_passes_while_the_monotonic_clock_stands_still() {
        let (start, deadline) = (Instant::now(), Deadline::after(Duration::from_millis(5)));
        std::thread::sleep(Duration::from_millis(6));
        assert_eq!(start.elapsed(), Duration::ZERO);
        assert!(deadline.has_passed());
    }
}
