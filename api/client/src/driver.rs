//! Runs a controller over a work queue. Each reconcile gets a span, queue metrics, a recorded result and a retry.
//!
//! A controller with independent keys calls [`Driver::run`]. One that owns mutable state takes each [`Turn`] from
//! [`Driver::next`] in its own task, beside its sources of events. An idle driver has no timer.

use std::fmt::Display;
use std::hash::Hash;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tracing::Instrument as _;

use crate::WorkQueue;

/// The retry rule of all controllers: the delay doubles with each failure in a row, up to a limit.
#[derive(Clone, Copy, Debug)]
pub struct Retry {
    pub first: Duration,
    pub longest: Duration,
}

impl Retry {
    /// The delays of client-go's default rate limiter.
    pub const DEFAULT: Self = Self { first: Duration::from_millis(5), longest: Duration::from_secs(1000) };

    /// A rule with both delays in seconds.
    pub const fn seconds(first: u64, longest: u64) -> Self {
        Self { first: Duration::from_secs(first), longest: Duration::from_secs(longest) }
    }

    /// The delay after `failures` failures in a row, counted from 1.
    pub fn delay(self, failures: u32) -> Duration {
        self.first.saturating_mul(1 << failures.saturating_sub(1).min(20)).min(self.longest)
    }
}

/// What a queue can hold. Its text appears in the span.
pub trait Key: Clone + Eq + Hash + Send + Display + 'static {}

impl<T: Clone + Eq + Hash + Send + Display + 'static> Key for T {}

/// Reconciles one key. Boxed, so that all controllers with the same type of key share the driver's code.
pub type Work<T> = Arc<dyn Fn(T) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// Drives one controller. Dropping it closes the queue, which ends its timers and removes its metrics.
pub struct Driver<T: Key> {
    name: &'static str,
    queue: WorkQueue<T>,
    retry: Option<Retry>,
}

impl<T: Key> Driver<T> {
    /// A driver with [`Retry::DEFAULT`]. `name` labels its spans and metrics.
    pub fn new(name: &'static str, queue: WorkQueue<T>) -> Self {
        Self::with_queue_name(name, name, queue)
    }

    /// As [`Self::new`], for a controller whose metrics have a different name in upstream's dashboards.
    pub fn with_queue_name(name: &'static str, queue_name: &'static str, queue: WorkQueue<T>) -> Self {
        queue.publish_metrics(queue_name);
        Self { name, queue, retry: Some(Retry::DEFAULT) }
    }

    /// Sets the delays before a failed key is retried.
    pub fn retry(mut self, retry: Retry) -> Self {
        self.retry = Some(retry);
        self
    }

    /// Only records failures. For a controller whose plan decides whether a retry can help, and queues it.
    pub fn without_retry(mut self) -> Self {
        self.retry = None;
        self
    }

    /// The queue, for adding keys.
    pub fn queue(&self) -> &WorkQueue<T> {
        &self.queue
    }

    /// Waits for a key, or returns `None` once the queue is closed and empty. Cancelling it loses no key.
    pub async fn next(&self) -> Option<Turn<T>> {
        let key = self.queue.next().await?;
        Some(Turn { name: self.name, queue: self.queue.clone(), retry: self.retry, key })
    }

    /// Reconciles up to `workers` keys at a time, until the queue is closed or the future is dropped.
    pub async fn run(self, workers: usize, work: Work<T>) {
        let (driver, mut tasks) = (Arc::new(self), JoinSet::new());
        for _ in 0..workers {
            let (driver, work) = (Arc::clone(&driver), Arc::clone(&work));
            tasks.spawn(task::boxed(async move {
                while let Some(turn) = driver.next().await {
                    let key = turn.key.clone();
                    turn.reconcile(async { work(key).await }).await;
                }
            }));
        }
        while tasks.join_next().await.is_some() {}
    }
}

impl<T: Key> Drop for Driver<T> {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// The exclusive right to work on a key. Dropping it frees the key and leaves the last result as it is.
pub struct Turn<T: Key> {
    name: &'static str,
    queue: WorkQueue<T>,
    retry: Option<Retry>,
    key: T,
}

impl<T: Key> Turn<T> {
    /// The key to reconcile.
    pub fn key(&self) -> &T {
        &self.key
    }

    /// Runs `work` in the key's span and records its result. A failure, which includes a panic, is retried.
    pub async fn reconcile(self, work: impl Future<Output = Result<()>>) {
        let span = tracing::info_span!("reconcile", controller = self.name, key = %self.key);
        let result = AssertUnwindSafe(work).catch_unwind().instrument(span).await;
        self.record(result.unwrap_or_else(|_| Err(anyhow!("the controller crashed"))));
    }

    fn record(&self, result: Result<()>) {
        let Self { name, queue, retry, key } = self;
        queue.record_result(result.is_ok());
        let Err(error) = result else { return queue.forget(key) };
        let failures = retry.map_or(0, |retry| queue.add_rate_limited(key.clone(), retry));
        let error = crate::error::message(&*error);
        if deserves_warning(failures) {
            tracing::warn!(controller = name, %key, failures, error, "reconcile keeps failing");
        } else {
            tracing::debug!(controller = name, %key, error, "reconcile failed");
        }
    }
}

impl<T: Key> Drop for Turn<T> {
    fn drop(&mut self) {
        self.queue.done(&self.key);
    }
}

/// A few conflicts with other writers are normal. A lasting failure is logged at growing intervals.
fn deserves_warning(failures: u32) -> bool {
    failures >= 8 && failures.is_power_of_two()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use tokio::time::{Instant, timeout};

    use super::*;

    fn last_success(name: &str) -> Option<String> {
        let prefix = format!("cox_reconcile_last_success{{name=\"{name}\"}} ");
        crate::queue_metrics::render().lines().find_map(|line| Some(line.strip_prefix(&prefix)?.to_owned()))
    }

    #[test]
    fn a_lasting_failure_is_logged_at_growing_intervals() {
        assert_eq!((0..40).filter(|failures| deserves_warning(*failures)).collect::<Vec<_>>(), [8, 16, 32]);
    }

    #[tokio::test(start_paused = true)]
    async fn failures_and_panics_are_recorded_and_retried_until_a_success() {
        let (driver, start) = (Driver::new("retried", WorkQueue::new()).retry(Retry::seconds(2, 5)), Instant::now());
        driver.queue().add("a");
        assert_eq!(last_success("retried"), None);
        driver.next().await.unwrap().reconcile(async { panic!("on purpose") }).await;
        for expected in [2, 6, 11] {
            assert_eq!(last_success("retried").as_deref(), Some("0"));
            driver.next().await.unwrap().reconcile(async { Err(anyhow!("refused")) }).await;
            assert_eq!(start.elapsed().as_secs(), expected);
        }
        driver.next().await.unwrap().reconcile(async { Ok(()) }).await;
        assert_eq!(last_success("retried").as_deref(), Some("1"));
        assert!(timeout(Duration::from_secs(3600), driver.next()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_reconcile_frees_its_key_and_a_dropped_driver_leaves_nothing() {
        let queue = WorkQueue::new();
        let driver = Driver::new("dropped", queue.clone());
        queue.add("a");
        assert!(driver.next().await.unwrap().reconcile(std::future::pending()).now_or_never().is_none());
        queue.add("a");
        driver.next().now_or_never().flatten().unwrap().reconcile(async { Ok(()) }).await;
        queue.add_after("a", Duration::from_secs(3600));
        drop(driver);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
        assert_eq!(last_success("dropped"), None);
    }
}
