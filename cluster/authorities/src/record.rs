//! The record of the last rotation in the store, and the requests with which the command changes it.
//!
//! Every change is a compare-and-swap, so concurrent commands agree on one rotation without a lock.

use anyhow::{Context as _, Result, bail};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use store::{Compare, CompareResult, CompareTarget, Kv, Op, PutRequest, RangeRequest, TxnRequest};

use crate::{Directory, Phase, Rotation, Staged, State};

const KEY: &str = "/registry/cox/ca-rotation";
/// A write is repeated only after another command has moved the record forward.
const ATTEMPTS: usize = 5;

/// It holds no key and no certificate.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Record {
    /// See [`Rotation::id`].
    pub id: String,
    /// See [`Rotation::former`].
    pub former: Vec<String>,
    pub phase: Phase,
    /// When all machines had finished [`Phase::Issue`]. Containers that started later never had an old token.
    pub reissued: Option<Timestamp>,
}

impl Record {
    pub fn new(rotation: &Rotation, phase: Phase) -> Self {
        Self { id: rotation.id.clone(), former: rotation.former.clone(), phase, reissued: None }
    }

    /// The key hashes of the CAs that the cluster no longer trusts.
    pub fn dropped(mut self) -> Vec<String> {
        if self.phase < Phase::Drop {
            self.former.pop();
        }
        self.former
    }
}

/// A request to one server. Each returns the record that is in effect afterwards, if there is one.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    Read,
    /// Saves the keys on this server, without using them.
    Stage(Box<Staged>),
    /// Writes `new` if the record is still `old`.
    Replace {
        old: Option<Record>,
        new: Box<Record>,
    },
}

/// Carries out an action on the server that has `directory`.
pub async fn handle(kv: &dyn Kv, directory: &Directory, action: Action) -> Result<Option<Record>> {
    if let Action::Stage(staged) = &action {
        directory.stage(staged)?;
    }
    for _ in 0..ATTEMPTS {
        // Read first, because a machine enters a phase only after the record has.
        let state = directory.state()?;
        let (stored, revision) = read(kv).await?;
        let current = effective(stored, state.as_ref());
        let new = match &action {
            Action::Replace { old, new } if *old == current => new,
            _ => return Ok(current),
        };
        let target = CompareTarget::ModRevision(revision);
        let unchanged = Compare { key: KEY.into(), end: "".into(), result: CompareResult::Equal, target };
        let put = PutRequest { key: KEY.into(), value: serde_json::to_vec(new)?.into(), ..PutRequest::default() };
        let txn = TxnRequest { compare: vec![unchanged], success: vec![Op::Put(put)], failure: Vec::new() };
        if kv.txn(txn).await.context("write the CA rotation's state")?.succeeded {
            return Ok(Some(Record::clone(new)));
        }
    }
    bail!("other commands keep changing the CA rotation's state")
}

/// Returns the stored record and its revision.
pub async fn read(kv: &dyn Kv) -> Result<(Option<Record>, i64)> {
    let found = kv.range(RangeRequest { start: KEY.into(), ..RangeRequest::default() }).await;
    let Some(found) = found.context("read the CA rotation's state")?.kvs.pop() else { return Ok((None, 0)) };
    Ok((Some(serde_json::from_slice(&found.value).context("parse the CA rotation's state")?), found.mod_revision))
}

/// After a restore, the store can be behind the machines. Their rotation then counts as unfinished, because the restore
/// brought back the tokens and the encryption key that it had replaced.
pub(crate) fn effective(stored: Option<Record>, state: Option<&State>) -> Option<Record> {
    let Some(State { rotation, phase }) = state else { return stored };
    let is_current = |it: &Record| (it.id == rotation.id && it.phase >= *phase) || it.former.contains(&rotation.ca);
    stored.filter(is_current).or_else(|| Some(Record::new(rotation, *phase)))
}
