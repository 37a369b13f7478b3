//! Pure: how much longer a Pod tolerates the `NoExecute` taints of its node.
//!
//! A toleration starts when this process first sees the Pod and the taint together. The taint's `timeAdded` is not
//! used: it is optional, comes from another clock, and may be older than the Pod.

use std::time::{Duration, Instant};

use client::taints::tolerates;
use k8s_openapi::api::core::v1::{Taint, Toleration};

use super::plan::{NO_EXECUTE, NOT_READY, UNREACHABLE};

/// One Pod's running tolerations.
#[derive(Debug, Default)]
pub struct Countdown(Vec<Timer>);

#[derive(Debug)]
struct Timer {
    key: String,
    started: Instant,
    length: Duration,
}

impl Countdown {
    /// Follows the node's current taints. Returns the time until the eviction, or `None` if the Pod may stay.
    ///
    /// A running timer is never shortened. Not-ready and unreachable share one, so that a node which alternates
    /// between them still loses its Pods.
    pub fn update(&mut self, tolerations: &[Toleration], taints: &[Taint], now: Instant) -> Option<Duration> {
        let running = std::mem::take(&mut self.0);
        for taint in taints.iter().filter(|taint| taint.effect == NO_EXECUTE) {
            // As upstream, the first match decides, even if a later one is shorter.
            let Some(toleration) = tolerations.iter().find(|toleration| tolerates(toleration, taint)) else {
                return Some(Duration::ZERO);
            };
            let Some(seconds) = toleration.toleration_seconds else { continue };
            let key = if taint.key == UNREACHABLE { NOT_READY } else { taint.key.as_str() };
            let mut timer =
                Timer { key: key.to_owned(), started: now, length: Duration::from_secs(seconds.max(0).unsigned_abs()) };
            if let Some(old) = running.iter().find(|old| old.key == key) {
                (timer.started, timer.length) = (old.started, timer.length.max(old.length));
            }
            self.0.push(timer);
        }
        self.0.iter().map(|timer| timer.length.saturating_sub(now.saturating_duration_since(timer.started))).min()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    /// A key, which is empty for all keys, and `tolerationSeconds`.
    type Tolerated<'a> = &'a [(&'a str, Option<i64>)];
    /// The second, the keys of the node's taints then, and the seconds that the Pod has left.
    type Steps<'a> = &'a [(u64, &'a [&'a str], Option<u64>)];

    #[test]
    fn each_pod_gets_its_whole_toleration() {
        let both = |not_ready, unreachable| [(NOT_READY, not_ready), (UNREACHABLE, unreachable)];
        let cases: &[(&str, Tolerated<'_>, Steps<'_>)] = &[
            ("no taint", &[], &[(0, &[], None)]),
            ("not tolerated", &[("a", None)], &[(0, &["a"], None), (1, &["a", "b"], Some(0))]),
            ("zero or less", &[("a", Some(0)), ("b", Some(-1))], &[(0, &["a"], Some(0)), (0, &["b"], Some(0))]),
            ("runs out", &[("a", Some(9))], &[(5, &["a"], Some(9)), (9, &["a"], Some(5)), (15, &["a"], Some(0))]),
            ("starts again", &[("a", Some(9))], &[(0, &["a"], Some(9)), (8, &[], None), (9, &["a"], Some(9))]),
            ("the first match is endless", &[("", None), ("a", Some(9))], &[(0, &["a"], None)]),
            ("the first match is longer", &[("a", Some(60)), ("", Some(9))], &[(0, &["a"], Some(60))]),
            ("the longest possible", &[("a", Some(i64::MAX))], &[(0, &["a"], Some(i64::MAX.unsigned_abs()))]),
            (
                "each taint has a timer",
                &[("a", Some(60)), ("b", Some(9))],
                &[(0, &["a"], Some(60)), (20, &["a", "b"], Some(9)), (25, &["a"], Some(35))],
            ),
            (
                "a node alternates",
                &both(Some(300), Some(300)),
                &[(0, &[NOT_READY], Some(300)), (200, &[UNREACHABLE], Some(100)), (300, &[NOT_READY], Some(0))],
            ),
            (
                "the longer of the two applies",
                &both(Some(300), Some(900)),
                &[(0, &[NOT_READY], Some(300)), (200, &[UNREACHABLE], Some(700)), (800, &[NOT_READY], Some(100))],
            ),
            (
                "one of the two is endless",
                &both(Some(300), None),
                &[(0, &[NOT_READY], Some(300)), (200, &[UNREACHABLE], None), (800, &[NOT_READY], Some(300))],
            ),
        ];
        let start = Instant::now();
        for (name, tolerated, steps) in cases {
            let tolerations = tolerated.iter().map(|(key, seconds)| {
                json!({"key": key, "operator": "Exists", "effect": NO_EXECUTE, "tolerationSeconds": seconds})
            });
            let tolerations: Vec<Toleration> = serde_json::from_value(tolerations.collect()).unwrap();
            for added in [None, Some("2020-01-01T00:00:00Z")] {
                let mut countdown = Countdown::default();
                for (second, keys, expected) in *steps {
                    let taints = keys.iter().map(|key| json!({"key": key, "effect": NO_EXECUTE, "timeAdded": added}));
                    let taints = taints.chain([json!({"key": "other", "effect": "NoSchedule"})]);
                    let taints: Vec<Taint> = serde_json::from_value(taints.collect()).unwrap();
                    let left = countdown.update(&tolerations, &taints, start + Duration::from_secs(*second));
                    assert_eq!(left, expected.map(Duration::from_secs), "{name}, at {second} s");
                }
            }
        }
    }
}
