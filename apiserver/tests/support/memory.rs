//! A small in-memory `Kv`: etcd's model without disk, leases that never end by themselves.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::Mutex;
use store::*;
use tokio::sync::{broadcast, watch};

#[derive(Clone, Default)]
struct State {
    revision: i64,
    compacted: i64,
    keys: BTreeMap<Bytes, KeyValue>,
    history: Vec<Event>,
    leases: i64,
}

type Hook = Box<dyn FnOnce(&mut State) + Send>;

/// The store double.
pub struct Memory {
    state: Mutex<State>,
    /// Writing this key panics.
    bomb: Mutex<String>,
    /// Runs once, when the whole registry is being read and its first page has been returned.
    after_first_page: Mutex<Option<Hook>>,
    /// Nothing instead of a batch: history is gone, and with it the watch.
    batches: broadcast::Sender<Option<WatchBatch>>,
    /// While it is true, watches deliver nothing.
    paused: watch::Sender<bool>,
}

fn in_range(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}

impl State {
    fn at(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        if revision == 0 || revision == self.revision {
            return self.keys.clone();
        }
        let mut keys = BTreeMap::new();
        for event in self.history.iter().filter(|e| e.kv.mod_revision <= revision) {
            match event.kind {
                EventKind::Put => drop(keys.insert(event.kv.key.clone(), event.kv.clone())),
                EventKind::Delete => drop(keys.remove(&event.kv.key)),
            }
        }
        keys
    }

    fn apply_and_compact(&mut self, writes: Vec<Op>) {
        self.revision += 1;
        self.compacted = self.revision;
        let mut events = Vec::new();
        writes.into_iter().for_each(|op| drop(self.apply(op, self.revision, &mut events)));
        self.history.extend(events);
    }

    fn holds(&self, compare: &Compare) -> bool {
        if compare.end.is_empty() {
            return Self::satisfies(compare, self.keys.get(&compare.key));
        }
        let mut keys = self.keys.range(compare.key.clone()..compare.end.clone()).peekable();
        match keys.peek() {
            None => Self::satisfies(compare, None),
            Some(_) => keys.all(|(_, found)| Self::satisfies(compare, Some(found))),
        }
    }

    fn satisfies(compare: &Compare, found: Option<&KeyValue>) -> bool {
        let order = match &compare.target {
            CompareTarget::ModRevision(v) => found.map_or(0, |k| k.mod_revision).cmp(v),
            CompareTarget::CreateRevision(v) => found.map_or(0, |k| k.create_revision).cmp(v),
            CompareTarget::Version(v) => found.map_or(0, |k| k.version).cmp(v),
            CompareTarget::Lease(v) => found.map_or(0, |k| k.lease).cmp(v),
            CompareTarget::Value(v) => found.map_or(&b""[..], |k| &k.value).cmp(&v[..]),
        };
        match compare.result {
            CompareResult::Equal => order.is_eq(),
            CompareResult::NotEqual => order.is_ne(),
            CompareResult::Greater => order.is_gt(),
            CompareResult::Less => order.is_lt(),
        }
    }

    fn apply(&mut self, op: Op, revision: i64, events: &mut Vec<Event>) -> OpResponse {
        match op {
            Op::Put(PutRequest { key, value, lease, .. }) => {
                let old = self.keys.get(&key);
                let kv = KeyValue {
                    key: key.clone(),
                    value,
                    create_revision: old.map_or(revision, |o| o.create_revision),
                    mod_revision: revision,
                    version: old.map_or(1, |o| o.version + 1),
                    lease,
                };
                let prev = self.keys.insert(key, kv.clone());
                events.push(Event { kind: EventKind::Put, kv, prev: prev.clone() });
                OpResponse::Put { prev }
            }
            Op::Delete { start, end, .. } => {
                let gone: Vec<Bytes> = self.keys.keys().filter(|k| in_range(k, &start, &end)).cloned().collect();
                for key in &gone {
                    let prev = self.keys.remove(key);
                    let kv = KeyValue {
                        key: key.clone(),
                        value: Bytes::new(),
                        create_revision: 0,
                        mod_revision: revision,
                        version: 0,
                        lease: 0,
                    };
                    events.push(Event { kind: EventKind::Delete, kv, prev });
                }
                OpResponse::Delete { deleted: gone.len() as i64, prev: Vec::new() }
            }
            Op::Range(asked) => {
                let kvs: Vec<KeyValue> =
                    self.keys.values().filter(|kv| in_range(&kv.key, &asked.start, &asked.end)).cloned().collect();
                OpResponse::Range(RangeResponse { revision, count: kvs.len() as i64, more: false, kvs })
            }
            Op::Txn(_) => unreachable!("the API server nests no transactions"),
        }
    }
}

impl Memory {
    pub fn new() -> Arc<Self> {
        let state = State { revision: 1, ..State::default() };
        let (bomb, after_first_page, paused) = Default::default();
        let batches = broadcast::channel(65536).0;
        Arc::new(Self { state: Mutex::new(state), bomb, after_first_page, batches, paused })
    }

    pub fn revision(&self) -> i64 {
        self.state.lock().revision
    }

    /// The keys that were put or deleted after a revision, in order.
    pub fn keys_written_after(&self, revision: i64) -> Vec<String> {
        let state = self.state.lock();
        let later = state.history.iter().filter(|event| event.kv.mod_revision > revision);
        later.map(|event| String::from_utf8_lossy(&event.kv.key).into_owned()).collect()
    }

    /// Where history begins.
    pub fn compacted(&self) -> i64 {
        self.state.lock().compacted
    }

    /// Holds back the events of all watches, or delivers them again.
    pub fn pause_watches(&self, paused: bool) {
        self.paused.send_replace(paused);
    }

    /// Makes the write of a key panic.
    pub fn explode_at(&self, key: &str) {
        key.clone_into(&mut self.bomb.lock());
    }

    fn defuse(&self, ops: &[Op]) {
        let bomb = self.bomb.lock().clone();
        let explodes = |op: &Op| matches!(op, Op::Put(put) if put.key == bomb.as_bytes());
        assert!(bomb.is_empty() || !ops.iter().any(explodes), "the store double explodes, as it was told to");
    }

    /// Deletes a key that is there while nobody watches, and forgets that it was: all watches end as compacted.
    pub fn lose(&self, key: &str) {
        let mut state = self.state.lock();
        assert!(state.keys.remove(key.as_bytes()).is_some(), "{key}");
        state.revision += 1;
        state.compacted = state.revision;
        assert!(self.batches.send(None).is_ok(), "the API server watches");
    }

    /// Applies writes that no watch reports, and compacts, in the middle of the next read of the whole registry.
    pub fn compact_during_next_load(&self, writes: Vec<Op>) {
        *self.after_first_page.lock() = Some(Box::new(|state| state.apply_and_compact(writes)));
    }

    /// Applies writes that no watch reports, and compacts.
    pub fn write_unwatched(&self, writes: Vec<Op>) {
        self.state.lock().apply_and_compact(writes);
    }

    /// A store with the same content, which no server uses yet.
    pub fn copy(&self) -> Arc<Self> {
        let copy = Self::new();
        *copy.state.lock() = self.state.lock().clone();
        copy
    }

    /// The stored bytes of a key.
    pub fn value(&self, key: &str) -> Option<Bytes> {
        self.state.lock().keys.get(key.as_bytes()).map(|kv| kv.value.clone())
    }
}

#[async_trait]
impl Kv for Memory {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        let mut state = self.state.lock();
        if request.end == "/registry0"
            && request.start != "/registry/"
            && let Some(hook) = self.after_first_page.lock().take()
        {
            hook(&mut state);
        }
        if request.revision > state.revision {
            return Err(Error::FutureRevision);
        }
        if request.revision > 0 && request.revision < state.compacted {
            return Err(Error::Compacted { compact_revision: state.compacted });
        }
        if request.count_only {
            return Ok(RangeResponse { revision: state.revision, ..RangeResponse::default() });
        }
        let all: Vec<KeyValue> = state
            .at(request.revision)
            .into_values()
            .filter(|kv| in_range(&kv.key, &request.start, &request.end))
            .collect();
        let count = all.len();
        let limit = if request.limit == 0 { count } else { request.limit as usize };
        let kvs: Vec<_> = all.into_iter().take(limit).collect();
        Ok(RangeResponse { revision: state.revision, more: kvs.len() < count, kvs, count: count as i64 })
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        self.defuse(&request.success);
        let mut state = self.state.lock();
        let succeeded = request.compare.iter().all(|c| state.holds(c));
        let ops = if succeeded { request.success } else { request.failure };
        let revision = state.revision + 1;
        let mut events = Vec::new();
        let responses = ops.into_iter().map(|op| state.apply(op, revision, &mut events)).collect();
        if !events.is_empty() {
            state.revision = revision;
            state.history.extend(events.iter().cloned());
            // Nobody may be watching.
            let _ = self.batches.send(Some(WatchBatch { revision, events }));
        }
        Ok(TxnResponse { revision: state.revision, succeeded, responses })
    }

    async fn compact(&self, revision: i64) -> Result<(), Error> {
        self.state.lock().compacted = revision;
        Ok(())
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, Error> {
        let state = self.state.lock();
        if request.start_revision > 0 && request.start_revision < state.compacted {
            let error = Error::Compacted { compact_revision: state.compacted };
            return Ok(futures::stream::iter([Err(error)]).boxed());
        }
        let live = self.batches.subscribe();
        let mut past: BTreeMap<i64, Vec<Event>> = BTreeMap::new();
        if request.start_revision > 0 {
            for event in state.history.iter().filter(|e| e.kv.mod_revision >= request.start_revision) {
                past.entry(event.kv.mod_revision).or_default().push(event.clone());
            }
        }
        let compacted = state.compacted;
        drop(state);
        let past = past.into_iter().map(|(revision, events)| Ok(WatchBatch { revision, events }));
        let live = futures::stream::unfold(live, move |mut live| async move {
            match live.recv().await {
                Ok(batch) => Some((batch.ok_or(Error::Compacted { compact_revision: compacted }), live)),
                Err(broadcast::error::RecvError::Lagged(_)) => Some((Err(Error::Lagging), live)),
                Err(broadcast::error::RecvError::Closed) => None,
            }
        });
        let paused = self.paused.subscribe();
        let live = live.then(move |batch| {
            let mut paused = paused.clone();
            async move {
                // An error means that the store is gone.
                drop(paused.wait_for(|paused| !paused).await);
                batch
            }
        });
        Ok(futures::stream::iter(past).chain(live).boxed())
    }

    async fn lease_grant(&self, _: i64, _: i64) -> Result<i64, Error> {
        let mut state = self.state.lock();
        state.leases += 1;
        Ok(state.leases)
    }

    async fn lease_revoke(&self, _: i64) -> Result<(), Error> {
        Ok(())
    }

    async fn lease_keep_alive(&self, _: i64) -> Result<i64, Error> {
        Ok(60)
    }

    async fn lease_time_to_live(&self, id: i64, _: bool) -> Result<LeaseInfo, Error> {
        Ok(LeaseInfo { id, granted_ttl: 60, ttl: 60, keys: Vec::new() })
    }
}
