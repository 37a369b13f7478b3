//! A new store whose first state comes from elsewhere.

use std::io;
use std::path::Path;

use crate::core::state::State;
use crate::disk::{Disk as _, RealDisk, is_dir};
use crate::kv::Error;
use crate::snapshot;
use crate::store::lock;
use crate::wal::recover::io_error;

/// Makes a store with this state in `dir`, durable when this returns. [`crate::Store::open`] begins a log behind it, as
/// a cluster and member of its own.
///
/// # Errors
/// There is a store already, or the disk says no: what was written by then is no store, and does not keep the next try.
pub fn restore(dir: &Path, mut state: State) -> Result<(), Error> {
    let disk = RealDisk::default();
    disk.create_dir(dir).map_err(io_error(format!("create {}", dir.display())))?;
    let _lock = lock(dir)?;
    let snapshots = snapshot::prepare(&disk, &dir.join("snapshots"))?;
    let names = disk.list(dir).map_err(io_error(format!("list {}", dir.display())))?;
    if names.iter().any(|name| name == "log" || name == "state") || !snapshot::list(&disk, &snapshots)?.is_empty() {
        let taken = io::Error::new(io::ErrorKind::AlreadyExists, "a store already exists there");
        return Err(io_error(format!("create a store in {}", dir.display()))(taken));
    }
    (state.applied_index, state.applied_term) = (0, 0);
    snapshot::save(&disk, &snapshots, &state)?;
    disk.sync_dir(dir).map_err(io_error(format!("sync {}", dir.display())))
}

/// Whether `dir` has a store, counting one that [`restore`] made and that has not been opened yet, so has no log.
pub fn has_data(dir: &Path) -> Result<bool, Error> {
    let snapshots = dir.join("snapshots");
    // A later snapshot without a log is what remains of a store that lost its log.
    Ok(crate::is_there(dir)? || (is_dir(&snapshots)? && snapshot::list(&RealDisk::default(), &snapshots)? == [0]))
}
