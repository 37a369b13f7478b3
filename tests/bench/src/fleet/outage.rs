//! Outages that the benchmark causes, and how simulated nodes recover from them.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::sync::watch;

/// The shortest delay before a retry. client-go starts with about this, and then backs off, which is gentler.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a request is tried during an outage.
const MAX_ATTEMPTS: u32 = 300;

/// Until the first outage begins, a failed request fails the run.
#[derive(Default)]
pub struct Outages {
    begun: AtomicU32,
    /// How many clients have succeeded since the latest outage began.
    recovered: watch::Sender<u32>,
}

impl Outages {
    /// To be called right before a server is stopped.
    pub fn begin(&self) {
        self.recovered.send_replace(0);
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    /// How many outages have begun.
    pub fn count(&self) -> u32 {
        self.begun.load(Ordering::Relaxed)
    }

    /// Returns once this many clients have recovered from the latest outage.
    pub async fn recovered(&self, clients: u32) -> Result<()> {
        self.recovered.subscribe().wait_for(|count| *count >= clients).await.map(drop).context("wait for the nodes")
    }
}

/// One client's retries. A node has a client for its Lease, and one for each watch.
pub struct Recovery {
    delay: Duration,
    /// The number of the last outage that it has recovered from.
    outage: u32,
}

impl Recovery {
    /// The node's number spreads the retries over a second.
    pub fn new(node: u32) -> Self {
        Self { delay: RETRY_DELAY + Duration::from_millis(u64::from(node * 37 % 1000)), outage: 0 }
    }

    /// Runs `attempt` once, or after an outage has begun until it succeeds.
    pub async fn retry<T, F>(&mut self, outages: &Outages, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut attempts = 1;
        loop {
            let outage = outages.count();
            match attempt().await {
                Ok(value) => {
                    if std::mem::replace(&mut self.outage, outage) != outage {
                        outages.recovered.send_modify(|count| *count += 1);
                    }
                    return Ok(value);
                }
                Err(error) if outages.count() == 0 || attempts == MAX_ATTEMPTS => return Err(error),
                Err(_) => tokio::time::sleep(self.delay).await,
            }
            attempts += 1;
        }
    }
}
