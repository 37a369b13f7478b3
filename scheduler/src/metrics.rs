//! The scheduler's metrics, under upstream's names. They belong to the process, so they outlast a change of leader.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use metrics::{Buckets, Histogram, Kind, Text, doubling};
use tokio::time::Instant;

const LATENCY: Buckets = Buckets::new(&doubling::<15>(0.001));
const END_TO_END: Buckets = Buckets::new(&doubling::<20>(0.01));
const VICTIM_COUNTS: Buckets = Buckets::new(&doubling::<7>(1.0));
/// From this number on, attempts share one label value, as upstream.
const MANY_ATTEMPTS: usize = 15;
const RESULTS: [&str; 3] = ["scheduled", "unschedulable", "error"];
const QUEUES: [&str; 3] = ["active", "backoff", "unschedulable"];

/// Time to filter and score the nodes for one Pod.
pub static ALGORITHM: Histogram = Histogram::new(LATENCY);
/// Time to bind or provision a Pod's claims that waited for their first consumer.
pub static VOLUME_BINDING: Histogram = Histogram::new(LATENCY);
static ATTEMPTS: [Histogram; RESULTS.len()] = [const { Histogram::new(LATENCY) }; RESULTS.len()];
/// By the number of attempts, starting at one.
static SCHEDULED: [Histogram; MANY_ATTEMPTS] = [const { Histogram::new(END_TO_END) }; MANY_ATTEMPTS];
static PREEMPTIONS: AtomicU64 = AtomicU64::new(0);
static VICTIMS: Histogram = Histogram::new(VICTIM_COUNTS);
static PENDING: [AtomicUsize; QUEUES.len()] = [const { AtomicUsize::new(0) }; QUEUES.len()];

/// How an attempt ended, in the order of [`RESULTS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptResult {
    Scheduled,
    Unschedulable,
    Error,
}

/// One attempt to schedule a Pod.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    /// When the Pod entered the queue.
    pub queued: Instant,
    pub started: Instant,
    /// 1 for the Pod's first attempt.
    pub number: u32,
}

impl Attempt {
    /// Records the attempt as ending now.
    pub fn finish(self, result: AttemptResult) {
        ATTEMPTS[result as usize].observe_duration(self.started.elapsed());
        if result == AttemptResult::Scheduled {
            SCHEDULED[(self.number as usize).clamp(1, MANY_ATTEMPTS) - 1].observe_duration(self.queued.elapsed());
        }
    }
}

/// The number of Pods in each part of the queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pending {
    pub active: usize,
    pub backoff: usize,
    pub unschedulable: usize,
}

impl Pending {
    pub fn publish(self) {
        for (gauge, pods) in PENDING.iter().zip([self.active, self.backoff, self.unschedulable]) {
            gauge.store(pods, Ordering::Relaxed);
        }
    }
}

/// Counts a search for victims, and how many it selected if it succeeded.
pub fn record_preemption(victims: Option<usize>) {
    PREEMPTIONS.fetch_add(1, Ordering::Relaxed);
    if let Some(victims) = victims {
        VICTIMS.observe(victims as f64);
    }
}

/// All metrics in Prometheus text format.
pub fn render() -> String {
    let mut text = Text::default();
    let results = || RESULTS.iter().map(|result| format!("profile=\"default-scheduler\",result=\"{result}\""));
    let name = "scheduler_schedule_attempts_total";
    text.family(name, Kind::Counter, "[STABLE] Attempts to schedule a Pod, by result.");
    results().zip(&ATTEMPTS).for_each(|(labels, attempts)| text.sample(name, &labels, attempts.count()));
    let name = "scheduler_scheduling_attempt_duration_seconds";
    text.family(name, Kind::Histogram, "[STABLE] Duration of one attempt, including the binding.");
    results().zip(&ATTEMPTS).for_each(|(labels, attempts)| text.histogram(name, &labels, &attempts.snapshot()));

    let name = "scheduler_pod_scheduling_sli_duration_seconds";
    text.family(name, Kind::Histogram, "[BETA] Time from entering the queue to the binding, over all attempts.");
    for (attempts, times) in (1..).zip(&SCHEDULED).filter(|(attempts, times)| *attempts == 1 || times.count() > 0) {
        let more = if attempts == MANY_ATTEMPTS { "+" } else { "" };
        text.histogram(name, &format!("attempts=\"{attempts}{more}\""), &times.snapshot());
    }
    let name = "scheduler_scheduling_algorithm_duration_seconds";
    text.family(name, Kind::Histogram, "[BETA] Time to filter and score the nodes for a Pod.");
    text.histogram(name, "", &ALGORITHM.snapshot());
    let name = "scheduler_volume_scheduling_duration_seconds";
    text.family(name, Kind::Histogram, "[ALPHA] Time to bind the claims that waited for a Pod.");
    text.histogram(name, "operation=\"bind\"", &VOLUME_BINDING.snapshot());

    let name = "scheduler_pending_pods";
    text.family(name, Kind::Gauge, "[STABLE] Pods that wait for a node, by queue.");
    for (queue, pods) in QUEUES.iter().zip(&PENDING) {
        text.sample(name, &format!("queue=\"{queue}\""), pods.load(Ordering::Relaxed));
    }
    let name = "scheduler_preemption_attempts_total";
    text.family(name, Kind::Counter, "[STABLE] Searches for Pods to preempt.");
    text.sample(name, "", PREEMPTIONS.load(Ordering::Relaxed));
    let name = "scheduler_preemption_victims";
    text.family(name, Kind::Histogram, "[STABLE] Pods selected by one preemption.");
    text.histogram(name, "", &VICTIMS.snapshot());
    text.finish()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use api::NamespacedName;
    use serde_json::json;

    use super::*;
    use crate::decide::tests::pod;
    use crate::queue::Queue;

    #[tokio::test(start_paused = true)]
    async fn a_pod_is_timed_over_all_its_attempts() {
        let (mut queue, key) = (Queue::default(), NamespacedName::new("ns", "p"));
        queue.put(pod("p", json!({})).into(), Instant::now());
        for _ in 0..MANY_ATTEMPTS {
            queue.pop(Instant::now()).unwrap();
            queue.failed(&key, Instant::now());
            assert_eq!(queue.pending().backoff, 1);
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        queue.pop(Instant::now()).unwrap();
        tokio::time::advance(Duration::from_secs(2)).await;
        queue.attempt().unwrap().finish(AttemptResult::Scheduled);
        let line = "scheduler_pod_scheduling_sli_duration_seconds_sum{attempts=\"15+\"} 152\n";
        assert!(render().contains(line), "{}", render());
    }
}
