//! Backups, restores and scheduled snapshots. A snapshot holds only the store; a backup also holds the keys, the
//! configuration and optionally volumes.

pub mod archive;
pub mod capture;
pub mod control;
pub mod control_server;
pub mod encryption;
pub mod faults;
pub mod history;
pub mod lineage;
pub mod local_volumes;
pub mod location;
mod output;
pub mod registry;
mod repository;
pub mod restore;
pub mod s3;
pub mod save;
pub mod schedule;
pub mod snapshots;

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::{Context, Result};
use config::backup_target::Location;
use datadir::layout::Layout;
pub use volume_transfer::count;

/// Precedes a claim's name in the notes of a manifest. A restore finds them by it, so it is part of the format.
const CLAIM_LABEL: &str = "claim";

/// The default directory for scheduled backups, in the data directory.
const FOLDER: &str = "backups";
/// What the directory of a local-path volume begins with.
const VOLUME_PREFIX: &str = "pvc-";
pub const MAY_BE_BEHIND: &str =
    "the server was one of several and was stopped or had no quorum, so the others may have later changes";

pub fn default_folder(layout: &Layout) -> Location {
    Location::Path(layout.dir().join(FOLDER))
}

/// The names of the local-path volumes in `storage`, sorted.
pub fn volume_names(storage: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(storage) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.and_then(Iterator::collect::<io::Result<Vec<_>>>),
    };
    let entries = entries.with_context(|| format!("list {}", storage.display()))?;
    // A volume whose size is enforced is a file.
    let is_volume = |path: &Path| path.is_dir() || path.is_file() && path.extension().is_none();
    let names = entries.iter().filter(|it| is_volume(&it.path())).filter_map(|it| it.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| name.starts_with(VOLUME_PREFIX)).collect();
    names.sort();
    Ok(names)
}

/// Eight hex digits that identify a cluster by its first CA's public key, which no renewal or rotation changes.
fn cluster_fingerprint(lineage: &[String]) -> Option<String> {
    let hash = lineage.first()?;
    Some(hash.trim_start_matches("sha256:").chars().take(8).collect())
}

/// Makes a file's content, or the names in a directory, durable.
fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
