//! The store as somebody may use it: what is asked is checked in the same state in which it is answered, or in the
//! log's order.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{REST_EVERY, Store, reads_only};
use crate::check;
use crate::command::Command;
use crate::core::apply::Applied;
use crate::core::auth::{Auth, Caller, Change};
use crate::core::mvcc::Count;
use crate::core::state::State;
use crate::kv::{Error, Op, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use crate::quota;

/// See [`Store::by`].
#[derive(Clone, Copy)]
pub struct Access<'a> {
    store: &'a Store,
    caller: &'a Caller,
}

impl Store {
    /// The store as `caller` may use it. What it may not is refused with [`Error::Auth`].
    pub fn by<'a>(&'a self, caller: &'a Caller) -> Access<'a> {
        Access { store: self, caller }
    }

    /// Users and roles as this member has them.
    pub fn auth(&self) -> Arc<Auth> {
        self.states.borrow().auth.clone()
    }

    /// Whether clients must say who they are.
    pub fn is_auth_enabled(&self) -> bool {
        self.states.borrow().auth.enabled
    }
}

/// Whether a transaction that only reads need not see the newest: as etcd, when all its reads say so.
fn is_serializable(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match op {
        Op::Range(range) => range.serializable,
        Op::Txn(nested) => is_serializable(nested),
        Op::Put(_) | Op::Delete { .. } => false,
    })
}

impl Access<'_> {
    /// What a read is answered from.
    async fn state(&self, serializable: bool) -> Result<Arc<State>, Error> {
        if serializable { self.store.newest() } else { self.store.latest().await }
    }

    /// As [`crate::Kv::range`].
    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.read(request, Count::All).await
    }

    pub(super) async fn read(&self, request: &RangeRequest, count: Count) -> Result<RangeResponse, Error> {
        check::range(request)?;
        let state = self.state(request.serializable).await?;
        state.auth.may_read(self.caller, &request.start, &request.end)?;
        let response = state.mvcc.read(request, count)?;
        let read = self.store.read.fetch_add(response.kvs.len(), Ordering::Relaxed) + response.kvs.len();
        if read >= REST_EVERY {
            self.store.read.store(0, Ordering::Relaxed);
            self.store.disk.rest();
        }
        Ok(response)
    }

    /// As [`crate::Kv::txn`].
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        check::txn(&request, self.store.config.max_txn_ops)?;
        let applied = if reads_only(&request) {
            State::clone(&*self.state(is_serializable(&request)).await?)
                .apply_for(self.caller, Command::Txn(request))?
        } else {
            let cost = quota::cost(&request);
            let command = Command::Txn(request);
            let state = self.store.newest()?;
            if state.auth.enabled && *self.caller != Caller::Own {
                // Who may not write must not raise the alarm either.
                state.may(self.caller, &command)?;
            }
            drop(state);
            self.store.room_for(cost).await?;
            self.store.propose(self.caller, &command).await?
        };
        match applied {
            Applied::Txn(response) => Ok(response),
            Applied::Done => unreachable!("a transaction is answered by its response"),
        }
    }

    /// As [`crate::Kv::compact`].
    pub async fn compact(&self, revision: i64) -> Result<(), Error> {
        self.store.propose(self.caller, &Command::Compact { revision }).await.map(|_| ())
    }

    /// As [`crate::Kv::lease_revoke`].
    pub async fn lease_revoke(&self, id: i64) -> Result<(), Error> {
        self.store.propose(self.caller, &Command::LeaseRevoke { id }).await.map(|_| ())
    }

    /// Changes users and roles.
    pub async fn change_auth(&self, change: Change) -> Result<(), Error> {
        self.store.propose(self.caller, &Command::Auth(Box::new(change))).await.map(|_| ())
    }
}
