//! Decides from the counts over time whether a canary has passed, has failed, or needs more requests.

use std::collections::VecDeque;
use std::time::Duration;

use crate::counts::{CERTAIN, Comparison};

/// A program may take this long to respond to its first requests.
const START: Duration = Duration::from_secs(10);
/// A program may be slow for this long while it warms up. Too few requests for a verdict are accepted then, too.
const WARM_UP: Duration = Duration::from_secs(30);
/// The end of a trial whose canary has failed more requests than its share, but too few to be certain.
const LONGEST: Duration = Duration::from_secs(60);
/// The evidence that is worth waiting for more.
const SUSPECT: f64 = 1.5;
/// The evidence that fails a canary whose time is up. It is looked at only then, so less is enough.
const LIKELY: f64 = 6.0;

/// How a canary is worse than the old replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Fails,
    Hangs,
    IsSlow,
}

/// What the counts show so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Undecided,
    /// There is less than a request a second, and nothing suspect among them.
    Idle,
    NoWorse,
    /// The old replicas fail more, so every moment of waiting does harm.
    Better,
    Worse(Fault),
}

/// The counts of one canary over time. A verdict is never [`Verdict::Undecided`] after a minute.
#[derive(Default)]
pub struct Trial {
    /// One for each second of the later half of the time.
    snapshots: VecDeque<(Duration, Comparison)>,
    recent: Comparison,
}

impl Trial {
    /// Judges the counts of the `elapsed` time since the canary became ready.
    pub fn judge(&mut self, elapsed: Duration, total: &Comparison) -> Verdict {
        self.note(elapsed, total);
        let (failures, slowness) = (total.evidence_of_failures(), self.recent.evidence_of_slowness());
        let requests = total.new.requests().saturating_add(total.old.requests());
        let fails_alone = total.new.failures >= total.new.requests().max(2) && total.old.failures == 0;
        let is_likely = failures >= LIKELY || (fails_alone && failures >= SUSPECT);
        if failures >= CERTAIN || (elapsed >= LONGEST && is_likely) {
            Verdict::Worse(Fault::Fails)
        } else if elapsed >= START && self.recent.is_hanging() {
            Verdict::Worse(Fault::Hangs)
        } else if total.is_better() && slowness < SUSPECT {
            Verdict::Better
        } else if elapsed >= WARM_UP && slowness >= LIKELY {
            Verdict::Worse(Fault::IsSlow)
        } else if elapsed >= LONGEST {
            Verdict::NoWorse
        } else if slowness >= SUSPECT || (failures >= SUSPECT && !total.is_equal()) {
            Verdict::Undecided
        } else if total.is_equal() || elapsed >= WARM_UP {
            Verdict::NoWorse
        } else if requests < elapsed.as_secs().max(1) && total.new.failures + total.new.overdue == 0 {
            Verdict::Idle
        } else {
            Verdict::Undecided
        }
    }

    /// The counts of the later half of the time, by which speed is judged. They leave out a slow start.
    pub fn recent(&self) -> &Comparison {
        &self.recent
    }

    fn note(&mut self, elapsed: Duration, total: &Comparison) {
        if self.snapshots.back().is_none_or(|(last, _)| elapsed >= *last + Duration::from_secs(1)) {
            self.snapshots.push_back((elapsed, total.clone()));
        }
        let start = elapsed.saturating_sub((elapsed / 2).min(WARM_UP));
        while self.snapshots.get(1).is_some_and(|(time, _)| *time <= start) {
            self.snapshots.pop_front();
        }
        let earlier = self.snapshots.front().filter(|(time, _)| *time <= start);
        self.recent = earlier.map_or_else(|| total.clone(), |(_, earlier)| total.since(earlier));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How a version responds: its time in milliseconds, and whether it fails. It gets the seconds since the start.
    type Version = fn(f64, &mut fastrand::Rng) -> (f64, bool);

    const GOOD: Version = |_, rng| (10.0 + 10.0 * rng.f64(), false);
    const FLAKY: Version = |_, rng| (10.0 + 10.0 * rng.f64(), rng.f64() < 0.02);

    struct Outcome {
        verdict: Verdict,
        seconds: f64,
        failures: u64,
    }

    /// Sends `rate` requests a second, and looks four times a second. A pass counts after the default settling time.
    fn simulate(seed: u64, rate: f64, replicas: u32, new: Version, old: Version) -> Outcome {
        let (mut rng, mut trial, mut total) = (fastrand::Rng::with_seed(seed), Trial::default(), Comparison::default());
        let mut next = rng.f64() / rate;
        for seconds in (0..=240).map(|tick| f64::from(tick) / 4.0) {
            while next < seconds {
                let delay = total.old.delay();
                let (version, counts) =
                    if rng.u32(..=replicas) == 0 { (new, &mut total.new) } else { (old, &mut total.old) };
                let (millis, is_failure) = version(next, &mut rng);
                counts.count(Duration::from_secs_f64(millis / 1000.0).min(delay), is_failure);
                next += 1.0 / rate;
            }
            match trial.judge(Duration::from_secs_f64(seconds), &total) {
                Verdict::Undecided => {}
                Verdict::Idle | Verdict::NoWorse if seconds < 10.0 => {}
                verdict => return Outcome { verdict, seconds, failures: total.new.failures },
            }
        }
        Outcome { verdict: Verdict::Undecided, seconds: 60.0, failures: total.new.failures }
    }

    #[test]
    fn a_release_that_fails_every_request_ends_after_a_few() {
        for (seed, replicas) in (0..25).flat_map(|seed| [(seed, 1), (seed, 4)]) {
            let outcome = simulate(seed, 50.0, replicas, |_, _| (1.0, true), FLAKY);
            assert_eq!(outcome.verdict, Verdict::Worse(Fault::Fails));
            assert!(outcome.failures <= 20 && outcome.seconds <= 2.0, "{seed}: {}", outcome.failures);
        }
    }

    #[test]
    fn worse_releases_are_found() {
        let cases: [(&str, f64, Version, Version, Fault); 7] = [
            ("a tenth fails", 50.0, |_, rng| (15.0, rng.f64() < 0.1), GOOD, Fault::Fails),
            ("a tenth more fails", 50.0, |_, rng| (15.0, rng.f64() < 0.12), FLAKY, Fault::Fails),
            ("all fail, with little traffic", 3.0, |_, _| (15.0, true), GOOD, Fault::Fails),
            ("ten times slower", 50.0, |time, rng| (10.0 * GOOD(time, rng).0, false), GOOD, Fault::IsSlow),
            ("hangs", 50.0, |_, _| (60_000.0, false), GOOD, Fault::Hangs),
            ("hangs, and was slow before", 50.0, |_, _| (60_000.0, false), |_, _| (400.0, false), Fault::Hangs),
            ("a fifth hangs", 50.0, |_, rng| (if rng.f64() < 0.2 { 9e4 } else { 15.0 }, false), GOOD, Fault::IsSlow),
        ];
        for (name, rate, new, old, fault) in cases {
            let is_found = |seed: &u64| simulate(*seed, rate, 4, new, old).verdict == Verdict::Worse(fault);
            let found = (0..25).filter(is_found).count();
            assert_eq!(found, 25, "{name}");
        }
    }

    #[test]
    fn good_releases_pass() {
        let outage: Version = |time, _| (15.0, time > 2.0);
        let crowded: Version = |time, rng| (if time > 2.0 { 900.0 } else { 15.0 } * rng.f64(), false);
        let uneven: Version = |_, rng| (2000f64.powf(rng.f64()), false);
        let cases: [(&str, f64, Version, Version); 7] = [
            ("2% fail", 50.0, FLAKY, FLAKY),
            ("2% fail, with little traffic", 2.0, FLAKY, FLAKY),
            ("an outage hits both", 50.0, outage, outage),
            ("both become slow", 50.0, crowded, crowded),
            ("some requests are slow", 50.0, uneven, uneven),
            ("twice as slow", 50.0, |time, rng| (2.0 * GOOD(time, rng).0, false), GOOD),
            ("warms up", 50.0, |time, _| (15.0 + 3000.0 * (-time / 2.0).exp(), false), GOOD),
        ];
        for (name, rate, new, old) in cases {
            for (seed, replicas) in (0..25).flat_map(|seed| [(seed, 1), (seed, 4)]) {
                assert_eq!(simulate(seed, rate, replicas, new, old).verdict, Verdict::NoWorse, "{name}, seed {seed}");
            }
        }
    }

    #[test]
    fn nothing_waits_without_traffic_or_for_a_fix() {
        let idle = simulate(1, 0.1, 4, GOOD, GOOD);
        assert!(idle.verdict == Verdict::Idle && idle.seconds <= 10.0);
        let fix = simulate(1, 50.0, 4, GOOD, |_, _| (1.0, true));
        assert!(fix.verdict == Verdict::Better && fix.seconds <= 2.0);
    }

    #[test]
    fn requests_that_never_end_count() {
        let (mut trial, mut total) = (Trial::default(), Comparison::default());
        total.new.overdue = 10;
        let verdicts = (0..=10).map(|second| {
            (0..40).for_each(|_| total.old.count(Duration::from_millis(5), false));
            trial.judge(Duration::from_secs(second), &total)
        });
        let mut verdicts = Vec::from_iter(verdicts);
        assert_eq!(verdicts.pop(), Some(Verdict::Worse(Fault::Hangs)));
        assert!(verdicts.iter().all(|verdict| *verdict == Verdict::Undecided));
    }
}
