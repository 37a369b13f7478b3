//! Pure: keeps a workload that has just woken awake until the client that woke it has had time to connect.
//!
//! A client doubles the time between its SYNs, so the next may come as long after the Pod is ready as the Pod took to
//! start. With a short stabilization window, it would find the workload asleep again each time.

use std::time::{Duration, Instant};

use crate::sleep::Template;

/// A client's longest pause between two SYNs within the first minute.
const LONGEST_PAUSE: Duration = Duration::from_secs(32);

/// The last start of a workload that traffic has woken.
#[derive(Clone, Copy, Debug, Default)]
pub enum Start {
    #[default]
    Over,
    Began(Instant),
    /// The Pod has been seen starting since this time.
    Starting(Instant),
    /// The Pod is available, and must stay until this time.
    Lingers(Instant),
}

impl Start {
    /// Returns `template`, except that it is unproven while the workload must stay awake.
    pub fn observe(&mut self, template: Template, now: Instant) -> Template {
        *self = match (*self, template) {
            (Self::Began(at), Template::Unproven) => Self::Starting(at),
            (Self::Starting(at), Template::Works) => Self::Lingers(now + LONGEST_PAUSE.min(now - at)),
            (Self::Lingers(until), _) if now >= until => Self::Over,
            // The start was too quick to be seen.
            (Self::Began(at), _) if now - at >= demand::WINDOW => Self::Over,
            (same, _) => same,
        };
        if matches!(self, Self::Lingers(_)) && template == Template::Works { Template::Unproven } else { template }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_stays_awake_for_as_long_as_it_took_to_start() {
        let began = Instant::now();
        let mut start = Start::Began(began);
        for (second, template, expected) in [
            (0, Template::Works, Template::Works),
            (1, Template::Unproven, Template::Unproven),
            (8, Template::Works, Template::Unproven),
            (15, Template::Works, Template::Unproven),
            (16, Template::Works, Template::Works),
        ] {
            assert_eq!(start.observe(template, began + Duration::from_secs(second)), expected, "at {second} s");
        }
    }
}
