//! Metrics of this process's work queues, in Prometheus text format and under client-go's names.

use std::collections::BTreeMap;
use std::time::Duration;

use metrics::{Buckets, Histogram, Kind, Text};
use parking_lot::Mutex;

/// Upper bounds of the histogram buckets in seconds, with the rounding errors of client-go's.
const BUCKETS: Buckets =
    Buckets::new(&[1e-8, 1e-7, 1e-6, 9.999999999999999e-6, 9.999999999999999e-5, 0.001, 0.01, 0.1, 1.0, 10.0]);

/// How and when the most recent reconcile of any key ended.
#[derive(Clone, Copy)]
pub(crate) struct LastResult {
    pub is_success: bool,
    pub at: jiff::Timestamp,
}

/// What a queue counts as it runs.
pub(crate) struct Counters {
    pub last_result: Option<LastResult>,
    pub adds: u64,
    pub retries: u64,
    pub queue_duration: Histogram,
    pub work_duration: Histogram,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            last_result: None,
            adds: 0,
            retries: 0,
            queue_duration: Histogram::new(BUCKETS),
            work_duration: Histogram::new(BUCKETS),
        }
    }
}

/// A queue's state at one moment. Gauges are computed on each scrape, so that no timer has to update them.
pub(crate) struct Snapshot {
    pub depth: usize,
    pub unfinished_work: Duration,
    pub longest_running: Duration,
    pub last_result: Option<LastResult>,
    pub adds: u64,
    pub retries: u64,
    pub queue_duration: metrics::Snapshot,
    pub work_duration: metrics::Snapshot,
}

/// Returns `None` once the queue is closed or dropped.
type Source = Box<dyn Fn() -> Option<Snapshot> + Send>;

static QUEUES: Mutex<BTreeMap<&'static str, Source>> = Mutex::new(BTreeMap::new());

pub(crate) fn register(name: &'static str, source: Source) {
    QUEUES.lock().insert(name, source);
}

enum Value {
    /// Absent until a reconcile has ended.
    LastResult(fn(LastResult) -> i64),
    Counter(fn(&Snapshot) -> u64),
    Gauge(fn(&Snapshot) -> f64),
    Histogram(fn(&Snapshot) -> &metrics::Snapshot),
}

struct Family {
    name: &'static str,
    help: &'static str,
    value: Value,
}

const FAMILIES: [Family; 9] = [
    Family {
        name: "cox_reconcile_last_success",
        help: "1 if the last reconcile succeeded, 0 if it failed.",
        value: Value::LastResult(|last| last.is_success.into()),
    },
    Family {
        name: "cox_reconcile_last_timestamp_seconds",
        help: "When the last reconcile ended.",
        value: Value::LastResult(|last| last.at.as_second()),
    },
    Family {
        name: "workqueue_adds_total",
        help: "Keys added to the queue.",
        value: Value::Counter(|queue| queue.adds),
    },
    Family { name: "workqueue_depth", help: "Keys that wait.", value: Value::Gauge(|queue| queue.depth as f64) },
    Family {
        name: "workqueue_longest_running_processor_seconds",
        help: "Age of the oldest reconcile in progress.",
        value: Value::Gauge(|queue| queue.longest_running.as_secs_f64()),
    },
    Family {
        name: "workqueue_queue_duration_seconds",
        help: "Time from adding a key until a worker takes it.",
        value: Value::Histogram(|queue| &queue.queue_duration),
    },
    Family {
        name: "workqueue_retries_total",
        help: "Keys added again after a failed reconcile.",
        value: Value::Counter(|queue| queue.retries),
    },
    Family {
        name: "workqueue_unfinished_work_seconds",
        help: "Total age of the reconciles in progress.",
        value: Value::Gauge(|queue| queue.unfinished_work.as_secs_f64()),
    },
    Family {
        name: "workqueue_work_duration_seconds",
        help: "Time that a reconcile takes.",
        value: Value::Histogram(|queue| &queue.work_duration),
    },
];

impl Family {
    fn write(&self, text: &mut Text, queues: &[(&str, Snapshot)]) {
        let Self { name, help, value } = self;
        let kind = match value {
            Value::Counter(_) => Kind::Counter,
            Value::Gauge(_) | Value::LastResult(_) => Kind::Gauge,
            Value::Histogram(_) => Kind::Histogram,
        };
        text.family(name, kind, &format!("[ALPHA] {help}"));
        for (queue, snapshot) in queues {
            let labels = format!("name=\"{queue}\"");
            match value {
                Value::LastResult(read) => {
                    if let Some(last) = snapshot.last_result {
                        text.sample(name, &labels, read(last));
                    }
                }
                Value::Counter(read) => text.sample(name, &labels, read(snapshot)),
                Value::Gauge(read) => text.sample(name, &labels, read(snapshot)),
                Value::Histogram(read) => text.histogram(name, &labels, read(snapshot)),
            }
        }
    }
}

/// The metrics of all open queues that were published; empty if there is none.
pub fn render() -> String {
    let queues: Vec<_> = QUEUES.lock().iter().filter_map(|(name, source)| Some((*name, source()?))).collect();
    let mut text = Text::default();
    if !queues.is_empty() {
        FAMILIES.iter().for_each(|family| family.write(&mut text, &queues));
    }
    text.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WorkQueue;

    #[tokio::test(start_paused = true)]
    async fn a_published_queue_is_reported_until_it_closes() {
        let queue = WorkQueue::new();
        queue.publish_metrics("test");
        for key in ["a", "a", "b", "c"] {
            queue.add(key);
        }
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!((queue.next().await, queue.next().await), (Some("a"), Some("b")));
        tokio::time::advance(Duration::from_secs(20)).await;
        queue.add_rate_limited("a", crate::Retry::DEFAULT);
        queue.done(&"a");
        let text = render();
        for line in [
            "# TYPE workqueue_depth gauge",
            r#"workqueue_depth{name="test"} 1"#,
            r#"workqueue_adds_total{name="test"} 3"#,
            r#"workqueue_retries_total{name="test"} 1"#,
            r#"workqueue_queue_duration_seconds_bucket{name="test",le="9.999999999999999e-05"} 0"#,
            r#"workqueue_queue_duration_seconds_bucket{name="test",le="1"} 0"#,
            r#"workqueue_queue_duration_seconds_bucket{name="test",le="10"} 2"#,
            r#"workqueue_work_duration_seconds_bucket{name="test",le="10"} 0"#,
            r#"workqueue_work_duration_seconds_bucket{name="test",le="+Inf"} 1"#,
            r#"workqueue_work_duration_seconds_sum{name="test"} 20"#,
            r#"workqueue_unfinished_work_seconds{name="test"} 20"#,
            r#"workqueue_longest_running_processor_seconds{name="test"} 20"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing from\n{text}");
        }
        queue.close();
        assert!(!render().contains(r#"name="test""#));
    }
}
