//! Converts each cache entry to each version once, however many requests and watchers want it.

use std::sync::{Arc, OnceLock, Weak};

use api::{Object, Resource, Status};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::webhook::TIMEOUT;
use crate::cache::{Cached, Facts};
use crate::rows::Row;
use crate::server::Shared;
use crate::storage;

/// The most objects in one ConversionReview.
pub const BATCH_OBJECTS: usize = 250;
/// A ConversionReview takes no more objects once it has this size.
const BATCH_BYTES: usize = 1 << 20;

/// `None` while the conversion runs.
type Outcome = Option<Result<Arc<Cached>, Status>>;

type Slots = Vec<(Weak<Resource>, watch::Receiver<Outcome>)>;

/// An entry's conversions, by target. They are freed with the entry. A change of the CRD makes new targets.
#[derive(Debug, Default)]
pub struct Memo(OnceLock<Box<Mutex<Slots>>>);

enum Lookup {
    Done(Arc<Cached>),
    Running(watch::Receiver<Outcome>),
    /// The caller must run the conversion.
    Claimed(watch::Sender<Outcome>),
}

impl Memo {
    /// A failure is seen by those who waited for it. The next caller tries again.
    fn lookup(&self, target: &Arc<Resource>) -> Lookup {
        let is_target = |known: &Weak<Resource>| std::ptr::eq(known.as_ptr(), Arc::as_ptr(target));
        let mut slots = self.0.get_or_init(Box::default).lock();
        if let Some((_, slot)) = slots.iter().find(|(known, _)| is_target(known)) {
            let is_running = slot.has_changed().is_ok();
            match &*slot.borrow() {
                Some(Ok(converted)) => return Lookup::Done(converted.clone()),
                None if is_running => return Lookup::Running(slot.clone()),
                _ => {}
            }
        }
        slots.retain(|(known, _)| known.strong_count() > 0 && !is_target(known));
        let (sender, slot) = watch::channel(None);
        slots.push((Arc::downgrade(target), slot));
        Lookup::Claimed(sender)
    }
}

/// A conversion that this caller has undertaken.
struct Claim {
    entry: Arc<Cached>,
    outcome: watch::Sender<Outcome>,
}

/// Replaces entries with their conversions to the row's version, one batch at a time.
pub async fn convert(server: &Arc<Shared>, row: &Arc<Row>, entries: &mut [Arc<Cached>]) -> Result<(), Status> {
    let mut rest = entries.iter_mut().filter(|entry| super::is_needed(row, entry));
    loop {
        let (mut claims, mut awaited, mut bytes) = (Vec::new(), Vec::new(), 0);
        while claims.len() < BATCH_OBJECTS
            && bytes < BATCH_BYTES
            && let Some(entry) = rest.next()
        {
            match entry.conversions().lookup(&row.resource) {
                Lookup::Done(converted) => *entry = converted,
                Lookup::Running(slot) => awaited.push((entry, slot)),
                Lookup::Claimed(outcome) => {
                    let slot = outcome.subscribe();
                    bytes += entry.wire.len();
                    claims.push(Claim { entry: entry.clone(), outcome });
                    awaited.push((entry, slot));
                }
            }
        }
        if awaited.is_empty() {
            return Ok(());
        }
        let waiter = row.webhook.as_ref().map(|webhook| webhook.wait()).transpose();
        // A refused request starts no call, or the calls to a stalled webhook would have no limit.
        let _waiter = waiter.inspect_err(|status| fail(&claims, status))?;
        if !claims.is_empty() {
            // In its own task, so that others do not depend on this caller, who may disconnect or stop reading.
            task::spawn(fulfill(server.clone(), row.clone(), claims));
        }
        for (entry, mut slot) in awaited {
            let outcome: Outcome = slot.wait_for(Option::is_some).await.ok().and_then(|outcome| (*outcome).clone());
            *entry = outcome.unwrap_or_else(|| Err(Status::internal("the conversion was interrupted")))?;
        }
    }
}

async fn fulfill(server: Arc<Shared>, row: Arc<Row>, claims: Vec<Claim>) {
    let converted = tokio::select! {
        converted = call(&server, &row, &claims) => converted,
        () = server.stopping.cancelled() => return,
    };
    match converted {
        Ok(objects) => {
            for (claim, object) in claims.iter().zip(objects) {
                claim.outcome.send_replace(Some(converted_entry(&row, &claim.entry, &object)));
            }
        }
        Err(status) => fail(&claims, &status),
    }
}

fn fail(claims: &[Claim], status: &Status) {
    for claim in claims {
        claim.outcome.send_replace(Some(Err(status.clone())));
    }
}

async fn call(server: &Shared, row: &Row, claims: &[Claim]) -> Result<Vec<Object>, Status> {
    let objects: Result<Vec<Object>, _> = claims.iter().map(|claim| claim.entry.decode()).collect();
    let webhook = row.webhook.as_ref().ok_or_else(|| Status::internal("the resource has no conversion webhook"))?;
    webhook.convert(server, &objects.map_err(Status::internal)?, &row.resource, TIMEOUT).await
}

fn converted_entry(row: &Row, original: &Cached, object: &Object) -> Result<Arc<Cached>, Status> {
    let (plain, mut wire) = (storage::encode(object), Vec::new());
    let layout = storage::splice_into(&mut wire, &plain, original.revision).map_err(Status::internal)?;
    // The result of a dry-run create has no resource version.
    let wire = if original.revision == 0 { plain } else { wire };
    let (facts, wire) = (Facts::of(&row.storage, object), wire.into_boxed_slice().into());
    Ok(Arc::new(Cached::new(&original.key, row.resource.namespaced, original.revision, wire, layout, facts)))
}
