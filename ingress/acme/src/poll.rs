//! The pauses between requests for an order's progress, which follow the CA's `Retry-After` (RFC 8555, 7.4 and 7.5.1).

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

/// For the CA's validation, and for its issuing. The order is continued later.
const TIMEOUT: Duration = Duration::from_secs(180);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(3);
/// An order occupies a worker while it waits, and its HTTP-01 tokens are served for a limited time.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);

tokio::task_local! {
    /// The latest time that a response has asked to wait for. The library does not pass that header on.
    static NOT_BEFORE: Cell<Option<Instant>>;
}

/// Runs one step of an order. Each [`Poll`] in it obeys the responses that this step receives.
pub(crate) async fn scope<T>(step: impl Future<Output = T>) -> T {
    NOT_BEFORE.scope(Cell::new(None), step).await
}

/// Records the `Retry-After` of a response. Does nothing outside a [`scope`].
pub(crate) fn record_retry_after(wait: Duration) {
    let time = Instant::now() + wait.min(MAX_RETRY_AFTER);
    let _ = NOT_BEFORE.try_with(|latest| latest.set(latest.get().max(Some(time))));
}

/// A growing pause, with a deadline.
pub(crate) struct Poll {
    pause: Duration,
    deadline: Instant,
}

impl Poll {
    pub fn new() -> Self {
        Self { pause: FIRST_PAUSE, deadline: Instant::now() + TIMEOUT }
    }

    /// Returns when the next request may be sent.
    ///
    /// # Errors
    /// The deadline has passed. The pause comes first even then, because the caller soon continues the order.
    pub async fn wait(&mut self, what: &str) -> anyhow::Result<()> {
        let (usual, asked) = (Instant::now() + self.pause, NOT_BEFORE.try_with(Cell::take).ok().flatten());
        tokio::time::sleep_until(asked.map_or(usual, |asked| asked.max(usual))).await;
        self.pause = self.pause.mul_f32(1.5).min(LONGEST_PAUSE);
        anyhow::ensure!(Instant::now() < self.deadline, "timed out waiting for the CA to {what}");
        Ok(())
    }
}
