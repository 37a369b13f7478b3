//! The state of a store that another process may have open. Nothing of the store is changed: what is read is a copy.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;

use crate::core::state::State;
use crate::core::ticks::Timing;
use crate::disk::{Disk as _, RealDisk, is_dir};
use crate::engine::{Engine, Nobody, Start};
use crate::kv::Error;
use crate::snapshot;
use crate::survivor::Survivor;
use crate::wal::recover::{Opening, io_error};
use crate::wal::{Identity, Options};

/// How often it is begun anew when the owner of the store cleared something away meanwhile.
const TRIES: usize = 5;

/// The state of the store in `dir` with all that was acknowledged before the call. `scratch` names a directory for a
/// copy, which is made and removed.
///
/// # Errors
/// There is no store, it is one of several members, it is damaged, or there is no room for a copy of its log.
pub fn look(dir: &Path, scratch: &Path) -> Result<State, Error> {
    let MemberState { state, may_be_behind } = look_at_member(dir, scratch)?;
    if may_be_behind {
        let why = "this is one member of a multi-member cluster, and its files alone may be out of date; use \
             --endpoints to read from a running member";
        return Err(io_error(format!("read {}", dir.display()))(io::Error::new(io::ErrorKind::Unsupported, why)));
    }
    Ok(state)
}

/// What the files of one member hold.
pub struct MemberState {
    /// Includes the whole log, because its last entries may have been acknowledged.
    pub state: State,
    /// Whether there are other voters, which may have later writes.
    pub may_be_behind: bool,
}

/// As [`look`], but also for one of several members.
pub fn look_at_member(dir: &Path, scratch: &Path) -> Result<MemberState, Error> {
    if !is_dir(&dir.join("log"))? && !is_dir(&dir.join("snapshots"))? {
        let missing = io::Error::new(io::ErrorKind::NotFound, "no store found");
        return Err(io_error(format!("read {}", dir.display()))(missing));
    }
    // Whatever is there already is somebody else's.
    let made = fs::DirBuilder::new().mode(0o700).create(scratch);
    made.map_err(io_error(format!("create {}", scratch.display())))?;
    let mut tries = 0..TRIES;
    loop {
        tries.next();
        let looked =
            copy(dir, scratch).map_err(io_error(format!("copy {}", dir.display()))).and_then(|()| read(scratch));
        if let Err(error) = fs::remove_dir_all(scratch) {
            tracing::warn!(%error, path = %scratch.display(), "failed to remove a temporary copy of the store");
        }
        match looked {
            Err(error) if !tries.is_empty() => tracing::debug!(%error, "the store changed while it was read"),
            done => return done,
        }
    }
}

/// Snapshots first: the log that is there afterwards continues them.
fn copy(dir: &Path, scratch: &Path) -> io::Result<()> {
    let disk = RealDisk::default();
    for (sub, ending) in [("snapshots", ".snap"), ("log", ".wal")] {
        let (from, to) = (dir.join(sub), scratch.join(sub));
        disk.create_dir(&to)?;
        let mut names = if from.try_exists()? { disk.list(&from)? } else { Vec::new() };
        names.retain(|name| name.ends_with(ending));
        // The last segment may still grow: it is read when the ones before it are.
        names.sort();
        for name in names {
            let (from, to) = (from.join(&name), to.join(&name));
            // A snapshot never changes.
            if ending == ".wal" || fs::hard_link(&from, &to).is_err() {
                fs::copy(&from, &to)?;
            }
        }
    }
    Ok(())
}

fn read(dir: &Path) -> Result<MemberState, Error> {
    let disk = Arc::new(RealDisk::default());
    let snapshots = snapshot::prepare(&*disk, &dir.join("snapshots"))?;
    let state = snapshot::newest(&*disk, &snapshots)?.unwrap_or_default();
    if !crate::is_there(dir)? && crate::has_data(dir)? {
        // Restored, and not opened since: it has no members yet.
        return Ok(MemberState { state, may_be_behind: false });
    }
    let opening = Opening {
        disk,
        dir: &dir.join("log"),
        options: Options { segment_bytes: 1 << 20 },
        seed: 1,
        // The log has its own.
        identity: Identity { member: 1, ..Identity::default() },
        after: state.applied_index,
    };
    let start = Start { opening, state, timing: Timing::default(), outbox: Box::new(Nobody), now: 0 };
    let engine = Engine::open(start)?;
    if engine.state().cluster.decides_alone(engine.identity().member) {
        return Ok(MemberState { state: engine.state().clone(), may_be_behind: false });
    }
    drop(engine);
    Ok(MemberState { state: Survivor::open(dir)?.into_state(), may_be_behind: true })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;
    use crate::kv::{Kv as _, Op, PutRequest, TxnRequest};
    use crate::{Config, Store};

    #[tokio::test]
    async fn an_open_store_is_read_while_it_is_written_to() {
        let dir = tempfile::tempdir().unwrap();
        let (place, scratch) = (dir.path().join("store"), dir.path().join("scratch"));
        let config =
            Config { dir: place.clone(), segment_bytes: 64 << 10, snapshot_bytes: 128 << 10, ..Config::default() };
        let store = Store::open(config).unwrap();
        let put = |number: usize| {
            let put = PutRequest {
                key: format!("{}", number % 50).into(),
                value: vec![1; 1000].into(),
                ..Default::default()
            };
            TxnRequest { success: vec![Op::Put(put)], ..Default::default() }
        };
        for round in 0..8 {
            let mut revision = 0;
            for number in 0..100 {
                revision = store.txn(put(number)).await.unwrap().revision;
            }
            let writing = tokio::spawn({
                let (store, more) = (store.clone(), (0..50).map(put).collect::<Vec<_>>());
                async move {
                    for txn in more {
                        store.txn(txn).await.unwrap();
                    }
                }
            });
            let (place, scratch) = (place.clone(), scratch.clone());
            let state = tokio::task::spawn_blocking(move || look(&place, &scratch)).await.unwrap().unwrap();
            assert!(state.mvcc.revision() >= revision && state.mvcc.len() == 50, "round {round}");
            writing.await.unwrap();
        }
        assert!(!scratch.exists());
        store.close().await;
        assert!(look(dir.path(), &scratch).err().unwrap().to_string().contains("no store found"));
    }
}
