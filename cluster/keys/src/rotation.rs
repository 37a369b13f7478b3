//! The record of the last key rotation, in the store. It holds the key's ID, and never the key.
//!
//! Every change is a compare-and-swap, so concurrent commands agree on one rotation without a lock that a killed
//! command could leave behind.

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use store::{
    Compare, CompareResult, CompareTarget, Kv, Op, PutRequest, RangeRequest, TxnRequest, WatchRequest, WatchStream,
};

const RECORD: &str = "/registry/cox/key-rotation";

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Rotation {
    /// The ID of the new key.
    pub key: String,
    pub phase: Phase,
}

/// A rotation goes through these in order, and never back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Phase {
    /// At least one server has the key on disk. No server encrypts with it.
    Distributing,
    /// Every server has the key on disk. They switch to it, and then the Secrets are re-encrypted.
    Activating,
    Complete,
}

/// Reads the record with a linearizable read. `None` if the key was never rotated.
pub async fn read(kv: &dyn Kv) -> Result<Option<Rotation>> {
    let found = kv.range(RangeRequest { start: RECORD.into(), ..RangeRequest::default() }).await;
    let found = found.context("read the key rotation's state")?;
    found.kvs.first().map(|kv| serde_json::from_slice(&kv.value)).transpose().context("parse the key rotation's state")
}

/// Yields an item for each later change of the record.
pub async fn watch(kv: &dyn Kv) -> Result<WatchStream> {
    kv.watch(WatchRequest { start: RECORD.into(), ..WatchRequest::default() }).await.context("watch the key rotation")
}

/// Writes `new` if the record is still `old`, and returns whether it was. After an error, it may have been written.
pub async fn replace(kv: &dyn Kv, old: Option<&Rotation>, new: &Rotation) -> Result<bool> {
    // Comparing values is enough, because a record never returns to an earlier one.
    let target = match old {
        Some(old) => CompareTarget::Value(serde_json::to_vec(old)?.into()),
        None => CompareTarget::ModRevision(0),
    };
    let compare = Compare { key: RECORD.into(), end: "".into(), result: CompareResult::Equal, target };
    let put = PutRequest { key: RECORD.into(), value: serde_json::to_vec(new)?.into(), ..PutRequest::default() };
    let txn = TxnRequest { compare: vec![compare], success: vec![Op::Put(put)], failure: Vec::new() };
    Ok(kv.txn(txn).await.context("write the key rotation's state")?.succeeded)
}

/// Moves the rotation to the phase of `to`, unless it is there or beyond. Fails if another rotation has replaced it.
pub async fn advance(kv: &dyn Kv, to: &Rotation) -> Result<()> {
    // A write fails only if another command has moved the record forward, which can happen twice.
    for _ in 0..3 {
        let Some(current) = read(kv).await?.filter(|current| current.key == to.key) else { break };
        if current.phase >= to.phase || replace(kv, Some(&current), to).await? {
            return Ok(());
        }
    }
    bail!("another rotation has started since")
}
