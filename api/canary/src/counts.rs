//! The requests of a canary and of the old replicas, and the statistics that compare them.

use std::ops::AddAssign;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Bucket `i` starts at √2 to the power of `i` milliseconds, except that the first starts at zero.
const BUCKETS: usize = 32;
/// The bucket that starts at 32 ms. Nobody notices a faster response, and another node may be that much further away.
const NOTICEABLE: usize = 10;
/// The bucket that starts at about a second.
const STALLED: usize = 20;
/// This many buckets are a factor of four.
const SLOWER: usize = 4;
/// The evidence that ends a canary at any moment. Two equal versions reach it about once in 20,000 releases.
pub(crate) const CERTAIN: f64 = 11.5;

/// The requests that one version has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    pub failures: u64,
    /// The requests that have been in flight for longer than [`Self::delay`]. They are not counted yet.
    pub overdue: u64,
    durations: [u64; BUCKETS],
}

fn bucket(duration: Duration) -> usize {
    let index = 2.0 * (duration.as_secs_f64() * 1000.0).max(1.0).log2();
    (index as usize).min(BUCKETS - 1)
}

impl Counts {
    /// Counts a request that has ended.
    pub fn count(&mut self, duration: Duration, is_failure: bool) {
        self.durations[bucket(duration)] += 1;
        self.failures += u64::from(is_failure);
    }

    pub fn requests(&self) -> u64 {
        self.at_least(0)
    }

    fn at_least(&self, bucket: usize) -> u64 {
        self.durations[bucket..].iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// A time that this share of the requests stayed below.
    pub fn quantile(&self, share: f64) -> Duration {
        let slower = (self.requests() as f64 * (1.0 - share)) as u64;
        let bucket = (1..BUCKETS).find(|bucket| self.at_least(*bucket) <= slower).unwrap_or(BUCKETS);
        Duration::from_secs_f64((bucket as f64 / 2.0).exp2() / 1000.0)
    }

    /// For the old version's counts: the time after which a request to either version is overdue.
    ///
    /// A request that is given up then has already taken long enough to count as slower.
    pub fn delay(&self) -> Duration {
        (self.quantile(0.75) * 5).max(Duration::from_millis(1025))
    }

    fn failed(&self) -> Share {
        Share { part: self.failures.min(self.requests()) as f64, whole: self.requests() as f64 }
    }

    /// The requests that reached a bucket. An overdue one has reached the bucket `overdue`.
    fn reached(&self, bucket: usize, overdue: usize) -> Share {
        let waiting = if bucket <= overdue { self.overdue as f64 } else { 0.0 };
        Share { part: self.at_least(bucket) as f64 + waiting, whole: self.requests() as f64 + self.overdue as f64 }
    }

    fn since(&self, earlier: &Self) -> Self {
        let durations = std::array::from_fn(|index| self.durations[index].saturating_sub(earlier.durations[index]));
        Self { failures: self.failures.saturating_sub(earlier.failures), overdue: self.overdue, durations }
    }
}

impl AddAssign<&Self> for Counts {
    fn add_assign(&mut self, other: &Self) {
        self.failures = self.failures.saturating_add(other.failures);
        self.overdue = self.overdue.saturating_add(other.overdue);
        for (sum, count) in self.durations.iter_mut().zip(other.durations) {
            *sum = sum.saturating_add(count);
        }
    }
}

/// The counts of a canary and of the old replicas, over the same time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    pub new: Counts,
    pub old: Counts,
}

impl Comparison {
    /// Whether the canary certainly fails more of its requests than the old replicas do.
    pub fn is_failing(&self) -> bool {
        self.evidence_of_failures() >= CERTAIN
    }

    /// Whether it probably does. Chance alone gets there in about one of a hundred releases.
    pub fn is_suspect(&self) -> bool {
        self.evidence_of_failures() >= 4.0
    }

    pub(crate) fn evidence_of_failures(&self) -> f64 {
        self.new.failed().exceeds(self.old.failed(), 0.01)
    }

    /// Whether the canary certainly fails fewer requests, as the fix of an outage does.
    pub(crate) fn is_better(&self) -> bool {
        self.old.failed().exceeds(self.new.failed(), 0.1) >= CERTAIN
    }

    /// Whether the counts are a thousand times likelier for equal versions than if the canary failed a tenth more.
    pub(crate) fn is_equal(&self) -> bool {
        let (new, old) = (self.new.failed(), self.old.failed());
        let equal = (old.part + 0.5) / (old.whole + 1.0);
        let worse = equal + 0.1 * (1.0 - equal);
        new.log_likelihood(equal) - new.log_likelihood(worse) >= 1000f64.ln()
    }

    /// The evidence that a fifth of the canary's requests take four times as long, or that a twentieth stall.
    pub(crate) fn evidence_of_slowness(&self) -> f64 {
        let evidence = |bucket: usize| self.slower(bucket, if bucket < STALLED { 0.2 } else { 0.05 });
        (NOTICEABLE..BUCKETS).map(evidence).fold(0.0, f64::max)
    }

    /// Whether most of the canary's requests certainly get no response in time.
    pub(crate) fn is_hanging(&self) -> bool {
        self.slower(bucket(self.old.delay()), 0.5) >= CERTAIN
    }

    fn slower(&self, reached: usize, margin: f64) -> f64 {
        let overdue = bucket(self.old.delay());
        self.new.reached(reached, overdue).exceeds(self.old.reached(reached - SLOWER, overdue), margin)
    }

    pub(crate) fn since(&self, earlier: &Self) -> Self {
        Self { new: self.new.since(&earlier.new), old: self.old.since(&earlier.old) }
    }
}

impl AddAssign<&Self> for Comparison {
    fn add_assign(&mut self, other: &Self) {
        self.new += &other.new;
        self.old += &other.old;
    }
}

/// How many of some requests were bad.
#[derive(Clone, Copy)]
struct Share {
    part: f64,
    whole: f64,
}

impl Share {
    fn rate(self) -> f64 {
        self.part / self.whole
    }

    fn log_likelihood(self, rate: f64) -> f64 {
        let term = |count: f64, chance: f64| if count > 0.0 { count * chance.ln() } else { 0.0 };
        term(self.part, rate) + term(self.whole - self.part, 1.0 - rate)
    }

    /// The evidence that this rate is the higher one: the log-likelihood ratio of two rates against a common one, as in
    /// a G-test. It is zero if the rates differ by less than `margin`.
    fn exceeds(self, other: Self, margin: f64) -> f64 {
        if self.whole == 0.0 || other.whole == 0.0 || self.rate() < other.rate() + margin {
            return 0.0;
        }
        let both = Self { part: self.part + other.part, whole: self.whole + other.whole };
        self.log_likelihood(self.rate()) + other.log_likelihood(other.rate()) - both.log_likelihood(both.rate())
    }
}
