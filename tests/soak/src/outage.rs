//! From the results of the client's requests to the length of an outage.

use std::fmt;
use std::time::{Duration, Instant};

/// A request that takes longer counts as failed.
pub const TIMEOUT: Duration = Duration::from_secs(1);
/// Failures that are closer than this are one outage, as when one of several backends is dead.
const GAP: Duration = Duration::from_secs(2);

/// What the client sends requests to. The numbers are machines.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    Api(usize),
    ApiAddress,
    Ingress(usize),
    LoadBalancer,
}

impl fmt::Display for Route {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Api(number) => write!(out, "the API on m{number}"),
            Self::ApiAddress => write!(out, "the API address"),
            Self::Ingress(number) => write!(out, "the Ingress on m{number}"),
            Self::LoadBalancer => write!(out, "the load balancer"),
        }
    }
}

/// One request.
#[derive(Clone, Copy)]
pub struct Sample {
    pub sent: Instant,
    pub ended: Instant,
    pub succeeded: bool,
}

impl Sample {
    fn is_good(&self) -> bool {
        self.succeeded && self.ended - self.sent <= TIMEOUT
    }
}

/// The sum of all outages. Each lasts from its first failed request to the first response after its last one.
pub fn total(samples: &mut [Sample]) -> Duration {
    samples.sort_by_key(|sample| sample.sent);
    let failed: Vec<usize> = (0..samples.len()).filter(|index| !samples[*index].is_good()).collect();
    let outages = failed.chunk_by(|one, next| samples[*next].sent - samples[*one].sent < GAP);
    let length = |outage: &[usize]| {
        let recovery = samples.get(outage.last()? + 1).or(samples.last())?;
        Some(recovery.ended - samples[*outage.first()?].sent)
    };
    outages.filter_map(length).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_failures_are_one_outage_and_slow_responses_fail() {
        let start = Instant::now();
        for (results, expected) in [("....", 0), (".xx.", 1100), (".x..x.", 2100), ("x....x.", 1200), (".s.", 600)] {
            let sample = |(index, result)| {
                let sent = start + Duration::from_millis(500) * index;
                let ended = sent + Duration::from_millis(if result == 's' { 1500 } else { 100 });
                Sample { sent, ended, succeeded: result != 'x' }
            };
            let mut samples: Vec<Sample> = (0..).zip(results.chars()).map(sample).collect();
            assert_eq!(total(&mut samples).as_millis(), expected, "{results}");
        }
    }
}
