//! The only place where the pipeline writes to the store.

use std::sync::Arc;
use std::time::Instant;

use api::{Object, Reason, Status};
use bytes::Bytes;
use store::{Compare, CompareResult, CompareTarget, Op, PutRequest, TxnRequest};

use super::Call;
use super::along::{self, Along};
use crate::cache::{Cached, Facts, Hint};
use crate::metrics::Write;
use crate::rows::Row;
use crate::server::Shared;
use crate::storage::{self, Layout};
use crate::{conversion, convert};

/// A store that cannot answer, as the client sees it.
pub fn unavailable(error: store::Error) -> Status {
    match error {
        store::Error::RequestTooLarge => {
            Status::failure(Reason::RequestEntityTooLarge, format!("Request entity too large: {error}"))
        }
        store::Error::NoLeader | store::Error::Stopped | store::Error::Unavailable { .. } => {
            let mut status = Status::failure(Reason::ServerTimeout, error.to_string());
            status.details.get_or_insert_default().retry_after_seconds = 1;
            status
        }
        // Upstream hands on what etcd says, without a reason: `Error from server: etcdserver: mvcc: database space
        // exceeded`.
        _ => Status { reason: None, ..Status::failure(Reason::InternalError, error.to_string()) },
    }
}

fn sealing(error: apiserver_auth::seal::SealError) -> Status {
    tracing::error!(%error, "encryption at rest failed");
    Status::internal(error)
}

/// The largest object that the store takes, in bytes: etcd's limit of a request, less what stands around the object.
const MOST_STORED: usize = (1536 << 10) - 1024;

/// An object about to be written, in the row's form, and its bytes as they are stored.
pub struct Prepared {
    pub(super) key: Bytes,
    /// Key within the cache.
    pub(super) short: String,
    plain: Bytes,
    pub(super) value: Bytes,
    /// As it is stored.
    pub(super) object: Arc<Object>,
}

impl Prepared {
    /// As [`Self::new`], for any resource: it calls the conversion webhook if there is one.
    pub async fn converted(call: &Call<'_>, object: Object) -> Result<Self, Status> {
        Self::new(call.server, call.row, conversion::to_storage(call, object).await?)
    }

    /// Encodes an object; it is handed to the feed so that it need not be decoded again. One that is too large for the
    /// store is stored without its managedFields, which its writer did not write.
    pub fn new(server: &Shared, row: &Row, object: Object) -> Result<Self, Status> {
        let (namespace, name) = (api::object::namespace(&object).to_owned(), api::object::name(&object).to_owned());
        let mut object = if row.is_storage() { object } else { convert::object_to_storage(row, object) };
        let key = Bytes::from(row.storage_key(&namespace, &name));
        let mut plain = Bytes::from(storage::encode(&object));
        if plain.len() > MOST_STORED && api::object::metadata_mut(&mut object).remove("managedFields").is_some() {
            plain = storage::encode(&object).into();
        }
        let value = server.caches.seal_value(&row.storage.storage_prefix, &key, plain.clone()).map_err(sealing)?;
        // A custom resource gets defaults when it is read, also for a status that the write has dropped. They are not
        // stored, so the feed must then read the stored bytes itself.
        let is_custom = row.storage.custom.is_some();
        let is_defaulted = is_custom && api::defaults::apply_missing(&mut object, &row.storage.schema);
        let object = Arc::new(object);
        if is_defaulted {
            plain = storage::encode(&object).into();
        } else {
            server.caches.hints.put(&key, &value, Hint { object: object.clone(), schema: row.resource.schema.clone() });
        }
        Ok(Self { key, short: row.key(&namespace, &name), plain, value, object })
    }

    /// What writes it under a lease (0 for none).
    pub(super) fn put(&self, lease: i64) -> Op {
        Op::Put(PutRequest { key: self.key.clone(), value: self.value.clone(), lease, ..Default::default() })
    }

    /// Forgets what was left for the feed: these bytes are not written after all.
    pub(super) fn give_up(&self, server: &Shared) {
        server.caches.hints.take(&self.key, &self.value);
    }

    /// The entry that the cache will hold, for an answer that need not wait for it or that is never stored.
    fn entry(&self, row: &Row, revision: i64) -> Result<Arc<Cached>, Status> {
        let facts = Facts::none();
        if revision == 0 {
            let layout = storage::layout(&self.plain).unwrap_or(Layout { metadata: 0 });
            return Ok(Arc::new(Cached::new(
                &self.short,
                row.resource.namespaced,
                0,
                self.plain.clone(),
                layout,
                facts,
            )));
        }
        let mut wire = Vec::new();
        let layout = storage::splice_into(&mut wire, &self.plain, revision).map_err(Status::internal)?;
        Ok(Arc::new(Cached::new(&self.short, row.resource.namespaced, revision, wire.into(), layout, facts)))
    }

    /// The entry of a dry run: as it would have been stored, at the revision that it had.
    pub fn dry(self, server: &Shared, row: &Row, revision: i64) -> Result<Arc<Cached>, Status> {
        self.give_up(server);
        self.entry(row, revision)
    }
}

/// The committed entry, once readers see it too.
pub(super) async fn committed(
    server: &Shared,
    row: &Row,
    prepared: &Prepared,
    revision: i64,
) -> Result<Arc<Cached>, Status> {
    server.visible(revision).await;
    match row.cache.get(&prepared.short) {
        Some(cached) if cached.revision == revision => Ok(cached),
        _ => prepared.entry(row, revision),
    }
}

/// Holds while the key's last write was at `revision`; 0 expects no key.
pub(super) fn compare(key: &Bytes, revision: i64) -> Compare {
    Compare {
        key: key.clone(),
        end: Bytes::new(),
        result: CompareResult::Equal,
        target: CompareTarget::ModRevision(revision),
    }
}

/// Writes if the key's revision is still the expected one; 0 expects no key. `None` when it is not.
pub async fn put(server: &Shared, row: &Row, prepared: Prepared, expected: i64) -> Result<Option<Arc<Cached>>, Status> {
    put_along(server, row, prepared, expected, &mut Along::default()).await
}

/// As [`put`], with other keys in the same transaction. `None` also when one of them is not as expected, which
/// [`Along::overtaken`] tells.
pub async fn put_along(
    server: &Shared,
    row: &Row,
    prepared: Prepared,
    expected: i64,
    along: &mut Along,
) -> Result<Option<Arc<Cached>>, Status> {
    let lease = server.leases.lease_for(&row.storage.storage_prefix).await.map_err(unavailable)?;
    let mut txn = TxnRequest {
        compare: vec![compare(&prepared.key, expected)],
        success: vec![prepared.put(lease)],
        failure: Vec::new(),
    };
    if !along.is_empty() {
        txn.failure.push(along::look(&prepared.key));
        along.join(&mut txn);
    }
    let began = Instant::now();
    let answer = server.commit(txn).await;
    server.metrics.wrote(if expected == 0 { Write::Create } else { Write::Update }, began.elapsed());
    match answer {
        Ok(done) if done.succeeded => return committed(server, row, &prepared, done.revision).await.map(Some),
        Ok(done) => {
            let (found, others) = along::failed(&done);
            if found == expected {
                along.is_overtaken(others);
            }
        }
        Err(error) => {
            give_up(server, &prepared, along);
            return Err(unavailable(error));
        }
    }
    give_up(server, &prepared, along);
    Ok(None)
}

/// Forgets what was left for the feed of a write that did not happen.
pub(super) fn give_up(server: &Shared, prepared: &Prepared, along: &Along) {
    prepared.give_up(server);
    along.give_up(server);
}

/// Removes an object if its revision is still the expected one, and other keys with it; `None` when one of them is not
/// as expected. Returns the deletion's revision.
pub async fn delete(
    server: &Shared,
    row: &Row,
    namespace: &str,
    name: &str,
    expected: i64,
    along: &Along,
) -> Result<Option<i64>, Status> {
    let key = Bytes::from(row.storage_key(namespace, name));
    let mut txn = TxnRequest {
        compare: vec![compare(&key, expected)],
        success: vec![Op::Delete { start: key, end: Bytes::new(), prev_kv: false }],
        failure: Vec::new(),
    };
    along.join(&mut txn);
    let began = Instant::now();
    let done = server.commit(txn).await;
    server.metrics.wrote(Write::Delete, began.elapsed());
    let done = done.map_err(unavailable)?;
    if !done.succeeded {
        return Ok(None);
    }
    server.visible(done.revision).await;
    Ok(Some(done.revision))
}

/// What a deletion has stored.
pub enum Removal {
    Marked(Arc<Cached>),
    /// With the revision of the removal.
    Removed(i64),
    /// The same, but a competing deletion had stored an identical mark first. It is that one which has succeeded.
    ForAnother(i64),
}

/// Writes a marked Pod as [`put`] does, and removes it in the next revision. Both transactions are sent at once, so
/// that they share a sync. It stays marked if they arrive out of order, or another write comes between.
pub async fn put_and_delete(call: &Call<'_>, marked: Prepared, expected: i64) -> Result<Option<Removal>, Status> {
    let (server, row, key) = (call.server, call.row, &marked.key);
    let txn = |compare, write| TxnRequest { compare: vec![compare], success: vec![write], failure: Vec::new() };
    let is_marked = Compare { target: CompareTarget::Value(marked.value.clone()), ..compare(key, 0) };
    let mark = txn(compare(key, expected), marked.put(0));
    let remove = txn(is_marked, Op::Delete { start: key.clone(), end: Bytes::new(), prev_kv: false });
    let began = Instant::now();
    let (mark, remove) = futures::future::join(server.commit(mark), server.commit(remove)).await;
    server.metrics.wrote(Write::Delete, began.elapsed());
    if !mark.as_ref().is_ok_and(|done| done.succeeded) {
        marked.give_up(server);
    }
    match (mark, remove) {
        (Ok(done), Ok(removed)) if removed.succeeded => {
            server.visible(removed.revision).await;
            let removal = if done.succeeded { Removal::Removed } else { Removal::ForAnother };
            Ok(Some(removal(removed.revision)))
        }
        // A full store still takes deletions, which are the way to make room.
        (Err(store::Error::NoSpace), _) => {
            Ok(delete(server, row, call.namespace, call.name, expected, &Along::default()).await?.map(Removal::Removed))
        }
        (Err(error), _) | (_, Err(error)) => Err(unavailable(error)),
        (Ok(done), Ok(_)) if done.succeeded => {
            committed(server, row, &marked, done.revision).await.map(|marked| Some(Removal::Marked(marked)))
        }
        (Ok(_), Ok(_)) => Ok(None),
    }
}
