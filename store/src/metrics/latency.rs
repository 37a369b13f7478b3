//! Decides whether the log's disk is slow at present. A histogram cannot tell, because it never forgets.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A write with its sync is slow if it takes this long.
const SLOW: Duration = Duration::from_secs(1);
/// The disk is slow after this many slow writes within [`WINDOW`]. Any busy disk has an occasional one.
const REPEATS: usize = 3;
const WINDOW: Duration = Duration::from_secs(30);
/// A single write that takes this long is enough, even before it ends.
const STALLED: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Latency(Mutex<Recent>);

impl Latency {
    pub(crate) fn start(&self) {
        self.0.lock().running_since = Some(Instant::now());
    }

    pub(crate) fn finish(&self) {
        self.0.lock().finish(Instant::now());
    }

    /// The duration of the longest recent write, if the disk is slow.
    pub fn slow(&self) -> Option<Duration> {
        self.0.lock().slow(Instant::now())
    }
}

#[derive(Debug, Default)]
struct Recent {
    running_since: Option<Instant>,
    /// The last [`REPEATS`] slow writes, each from its start to its end.
    slow: VecDeque<std::ops::Range<Instant>>,
}

impl Recent {
    fn finish(&mut self, now: Instant) {
        if let Some(start) = self.running_since.take().filter(|start| now - *start >= SLOW) {
            self.slow.push_front(start..now);
            self.slow.truncate(REPEATS);
        }
    }

    fn slow(&self, now: Instant) -> Option<Duration> {
        let recent = self.slow.iter().filter(|write| now - write.end < WINDOW).map(|write| write.end - write.start);
        let longest = recent.clone().chain(self.running_since.map(|start| now - start)).max()?;
        (recent.count() == REPEATS || longest >= STALLED).then_some(longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_or_stalled_writes_are_reported_until_the_disk_recovers() {
        let (mut recent, mut now) = (Recent::default(), Instant::now());
        for expected in [None, None, Some(SLOW), Some(SLOW)] {
            recent.running_since = Some(now);
            now += SLOW;
            recent.finish(now);
            assert_eq!(recent.slow(now), expected);
        }
        now += WINDOW;
        recent.running_since = Some(now);
        assert_eq!((recent.slow(now + SLOW), recent.slow(now + STALLED)), (None, Some(STALLED)));
    }
}
