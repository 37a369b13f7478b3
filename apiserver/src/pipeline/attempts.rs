//! Runs a write against the cached state of its object, and makes sure that the outcome holds for the stored state.
//!
//! A write that reaches the store proves its own premise, because its transaction compares the object's revision. Every
//! other outcome (an error, a dry run, a write that changes nothing) stands only once the cache has caught up with the
//! store, and still has that revision.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{Reason, Status};

use super::Call;
use crate::cache::Cached;
use crate::rows::Row;

/// How often in a row a transaction may fail although its object is unchanged, because of other keys that it compares.
const MAX_FRUITLESS: usize = 12;

/// An attempt that takes longer gives up its turn. It may be waiting for a webhook that writes the same object.
const MAX_TURN: Duration = Duration::from_secs(1);

/// How an attempt ended, unless it was refused before it reached the store.
pub enum Attempt<T> {
    /// There was nothing to write.
    Unwritten(T),
    /// The result of the transaction: `None` if another write came first.
    Sent(Result<Option<T>, Status>),
}

/// Calls `attempt` with the object `name` of `row` in the request's namespace, or with `None` if it does not exist,
/// until an outcome stands. A write that loses a race is repeated until the request's timeout.
pub async fn run<T, F>(
    call: &Call<'_>,
    row: &Row,
    name: &str,
    attempt: impl Fn(Option<Arc<Cached>>) -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<Attempt<T>, Status>>,
{
    let (server, key, began) = (call.server, row.key(call.namespace, name), Instant::now());
    let revision = |cached: &Option<Arc<Cached>>| cached.as_ref().map(|cached| cached.revision);
    let warnings = call.warnings.lock().len();
    // Whether the cache has had all that was stored when the request began. It then stays recent enough.
    let mut is_fresh = false;
    let mut fruitless = 0;
    let mut turn = server.turns.take_if_contended(row, &key).await;
    loop {
        let cached = row.cache.get(&key);
        let examined = revision(&cached);
        // A dry run also depends on the ports and quotas that its transaction would have compared.
        if (cached.is_none() || call.params.dry_run) && !is_fresh {
            server.fresh_for_write().await?;
            is_fresh = true;
            continue;
        }
        call.warnings.lock().truncate(warnings);
        let ended = {
            let mut running = pin!(attempt(cached));
            let in_turn = if turn.is_some() { tokio::time::timeout(MAX_TURN, &mut running).await.ok() } else { None };
            match in_turn {
                Some(ended) => ended,
                None => {
                    turn = None;
                    running.await
                }
            }
        };
        let unproven = match ended {
            Ok(Attempt::Sent(Ok(Some(done)))) => return Ok(done),
            // The write may have been applied, so it must not be repeated.
            Ok(Attempt::Sent(Err(status))) if status.code >= 500 => return Err(status),
            Ok(Attempt::Sent(Ok(None))) => None,
            Ok(Attempt::Unwritten(done)) => Some(Ok(done)),
            Ok(Attempt::Sent(Err(status))) | Err(status) => Some(Err(status)),
        };
        match unproven {
            Some(outcome) if is_fresh => return outcome,
            None if turn.is_none() => turn = Some(server.turns.take(row, &key).await),
            _ => {}
        }
        server.fresh_for_write().await?;
        is_fresh = true;
        let is_unchanged = revision(&row.cache.get(&key)) == examined;
        if let Some(outcome) = unproven.filter(|_| is_unchanged) {
            return outcome;
        }
        fruitless = if is_unchanged { fruitless + 1 } else { 0 };
        if fruitless == MAX_FRUITLESS || began.elapsed() > server.settings.limits.request_timeout {
            let message = format!("cannot write {} {name:?}: other writes keep coming first", row.gvr.resource);
            let mut status = Status::failure(Reason::ServerTimeout, message);
            status.details.get_or_insert_default().retry_after_seconds = 1;
            return Err(status);
        }
    }
}
