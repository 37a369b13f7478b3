//! A server's connection to the store, which a test can delay or cut.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use futures::StreamExt as _;
use store::{Error, Kv, LeaseInfo, RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchRequest, WatchStream};
use tokio::sync::watch;

use crate::support::memory::Memory;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Connected,
    /// The watch delivers nothing.
    Lagging,
    /// The watch resumes after the server's next read or write. A decision before that is from a stale cache.
    LaggingUntilUsed,
    /// The watch delivers nothing, and reads and writes fail.
    Cut,
    /// As `Connected`, but the store has no room: it refuses transactions that put a key.
    Full,
}

pub struct Link {
    store: Arc<Memory>,
    state: watch::Sender<State>,
    reads: AtomicUsize,
}

impl Link {
    pub fn new(store: Arc<Memory>) -> Arc<Self> {
        let state = watch::Sender::new(State::Connected);
        Arc::new(Self { store, state, reads: AtomicUsize::new(0) })
    }

    pub fn set(&self, state: State) {
        self.state.send_replace(state);
    }

    /// How often in-process `requests` read from the store.
    pub async fn reads_of(&self, requests: impl Future<Output = ()>) -> usize {
        self.reads.store(0, Ordering::Relaxed);
        requests.await;
        self.reads.load(Ordering::Relaxed)
    }

    async fn call<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if *self.state.borrow() == State::Cut {
            return Err(Error::NoLeader);
        }
        let response = call.await;
        self.state.send_if_modified(|state| {
            let resumes = *state == State::LaggingUntilUsed;
            if resumes {
                *state = State::Connected;
            }
            resumes
        });
        response
    }
}

#[async_trait]
impl Kv for Link {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        // The server's background work runs in tasks, and the test itself does not.
        if tokio::task::try_id().is_none() {
            self.reads.fetch_add(1, Ordering::Relaxed);
        }
        self.call(self.store.range(request)).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        if *self.state.borrow() == State::Full && request.success.iter().any(|op| matches!(op, store::Op::Put(_))) {
            return Err(Error::NoSpace);
        }
        self.call(self.store.txn(request)).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, Error> {
        let state = self.state.subscribe();
        let batches = self.store.watch(request).await?.then(move |batch| {
            let mut state = state.clone();
            async move {
                // An error means that the test is over.
                drop(state.wait_for(|state| matches!(state, State::Connected | State::Full)).await);
                batch
            }
        });
        Ok(batches.boxed())
    }

    async fn compact(&self, revision: i64) -> Result<(), Error> {
        self.store.compact(revision).await
    }

    async fn lease_grant(&self, id: i64, ttl_seconds: i64) -> Result<i64, Error> {
        self.store.lease_grant(id, ttl_seconds).await
    }

    async fn lease_revoke(&self, id: i64) -> Result<(), Error> {
        self.store.lease_revoke(id).await
    }

    async fn lease_keep_alive(&self, id: i64) -> Result<i64, Error> {
        self.store.lease_keep_alive(id).await
    }

    async fn lease_time_to_live(&self, id: i64, keys: bool) -> Result<LeaseInfo, Error> {
        self.store.lease_time_to_live(id, keys).await
    }
}
