//! Shows how far a copy has come, on standard error: in one line that a terminal overwrites, or else now and then.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use util::size;

/// Seconds between lines in a log.
const LOG_INTERVAL: u64 = 10;
const CLEAR_LINE: &str = "\r\x1b[K";

/// Clears its line when it is dropped.
pub struct Meter {
    started: Instant,
    /// When the last line was logged, in seconds since the start.
    logged: AtomicU64,
}

impl Meter {
    pub fn start() -> Self {
        Self { started: Instant::now(), logged: AtomicU64::new(0) }
    }

    /// `total` is 0 if it is unknown.
    pub fn show(&self, bytes: u64, total: u64) {
        let of = if total == 0 { String::new() } else { format!(" of {}", size::display(total.max(bytes))) };
        let (text, now) = (format!("  {}{of}", size::display(bytes)), self.started.elapsed().as_secs());
        if io::stderr().is_terminal() {
            drop(write!(io::stderr(), "{CLEAR_LINE}{text}"));
        } else if now >= self.logged.load(Relaxed) + LOG_INTERVAL {
            self.logged.store(now, Relaxed);
            eprintln!("{text}");
        }
    }

    /// Makes room for another line.
    pub fn clear(&self) {
        if io::stderr().is_terminal() {
            drop(write!(io::stderr(), "{CLEAR_LINE}"));
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.clear();
    }
}
