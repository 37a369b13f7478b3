//! What can still be read of a store that is damaged: whose it was, and where its cluster's other members are.

use std::io;
use std::path::{Path, PathBuf};

use crate::core::cluster::Member;
use crate::disk::{Disk as _, RealDisk, is_dir};
use crate::kv::Error;
use crate::store::{Ids, lock};
use crate::wal::record::{self, Kind, Parsed};
use crate::wal::recover::io_error;
use crate::wal::segment::{self, Header};
use crate::wal::{Identity, decode_identity};
use crate::{sled_state, snapshot};

/// See [`remains`].
#[derive(Clone, Debug, Default)]
pub struct Remains {
    pub ids: Option<Ids>,
    /// The members as they were at one time or another.
    pub members: Vec<Member>,
}

/// Whose store is in `dir`, from whatever is whole; nothing where nothing is. A failed read is an error.
pub fn remains(dir: &Path) -> Result<Remains, Error> {
    let disk = RealDisk::default();
    let (log, snapshots) = (dir.join("log"), dir.join("snapshots"));
    let (mut identity, mut described) = (None, None);
    if is_dir(&log)? {
        let names = disk.list(&log).map_err(io_error(format!("list {}", log.display())))?;
        // Each segment repeats it.
        let mut segments = names.iter().filter(|name| segment::number_of(name).is_some()).map(|name| log.join(name));
        while let (None, Some(path)) = (&identity, segments.next_back()) {
            identity = identity_in(&disk.read(&path).map_err(io_error(format!("read {}", path.display())))?);
        }
    }
    let mut indexes = if is_dir(&snapshots)? { snapshot::list(&disk, &snapshots)? } else { Vec::new() };
    while let (None, Some(index)) = (&described, indexes.pop()) {
        described = match snapshot::description(&disk, &snapshots.join(snapshot::file_name(index))) {
            Err(error @ Error::Io { .. }) => return Err(error),
            other => other.ok(),
        };
    }
    let members = described.map(|state| state.cluster.members.values().cloned().collect());
    Ok(Remains {
        ids: identity.as_ref().map(|identity| Ids { cluster: identity.cluster, member: identity.member }),
        members: members.or(identity.map(|identity| identity.founders)).unwrap_or_default(),
    })
}

fn identity_in(file: &[u8]) -> Option<Identity> {
    let header = Header::decode(file).ok()?;
    match record::parse(file, header.salt, header.number, segment::HEADER) {
        Parsed::Record(record) if record.kind == Kind::Identity => {
            decode_identity(record.payload).ok().map(|(identity, _)| identity)
        }
        _ => None,
    }
}

/// Moves all that a store has in `dir` to a directory in it that did not exist yet, and returns that; `None` when there
/// was nothing.
pub fn set_aside(dir: &Path) -> Result<Option<PathBuf>, Error> {
    let disk = RealDisk::default();
    let _lock = lock(dir)?;
    // The log goes first: without one there is no store.
    let mut parts = Vec::new();
    for part in [dir.join("log"), dir.join("snapshots"), sled_state::path(dir)] {
        if part.try_exists().map_err(io_error(format!("inspect {}", part.display())))? {
            parts.push(part);
        }
    }
    if parts.is_empty() {
        return Ok(None);
    }
    let names = disk.list(dir).map_err(io_error(format!("list {}", dir.display())))?;
    let unused = (1..).map(|number: u32| format!("damaged-{number}")).find(|name| !names.contains(name));
    let Some(aside) = unused.map(|name| dir.join(name)) else { unreachable!("numbers do not end") };
    let moved = || -> io::Result<()> {
        disk.create_dir(&aside)?;
        for part in &parts {
            disk.rename(part, &aside.join(part.file_name().unwrap_or_default()))?;
        }
        disk.sync_dir(&aside)?;
        disk.sync_dir(dir)
    };
    moved().map_err(io_error(format!("move aside the contents of {}", dir.display())))?;
    Ok(Some(aside))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;
    use crate::{Beginning, Config, Store};

    #[tokio::test]
    async fn a_damaged_store_still_says_whose_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let member = |id: u64| Member { id, peer_urls: vec![format!("http://h:{id}")], ..Default::default() };
        let beginning = Beginning::Founder { cluster: 7, member: 2, members: vec![member(2), member(3)] };
        let config = Config { dir: dir.path().to_owned(), beginning, ..Config::default() };
        assert!(remains(dir.path()).unwrap().ids.is_none() && set_aside(dir.path()).unwrap().is_none());
        Store::open(config.clone()).unwrap().close().await;
        let segment = dir.path().join("log").join(segment::file_name(1));
        let mut bytes = std::fs::read(&segment).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        bytes[end] ^= 1;
        std::fs::write(&segment, bytes).unwrap();
        let found = remains(dir.path()).unwrap();
        assert_eq!(found.ids, Some(Ids { cluster: 7, member: 2 }));
        assert_eq!(found.members, [member(2), member(3)]);
        let aside = set_aside(dir.path()).unwrap().unwrap();
        assert!(aside.join("log").is_dir() && remains(dir.path()).unwrap().ids.is_none());
        assert!(!crate::is_there(dir.path()).unwrap());
    }

    #[test]
    fn a_store_that_cannot_be_read_is_neither_empty_nor_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, snapshots) = (RealDisk::default(), dir.path().join("snapshots"));
        std::os::unix::fs::symlink(&snapshots, &snapshots).unwrap();
        assert!(crate::has_data(dir.path()).is_err() && remains(dir.path()).is_err());
        std::fs::remove_file(&snapshots).unwrap();
        crate::restore(dir.path(), crate::core::state::State::default()).unwrap();
        let newer = snapshots.join(snapshot::file_name(1));
        std::os::unix::fs::symlink(&newer, &newer).unwrap();
        assert!(matches!(snapshot::newest(&disk, &snapshots), Err(Error::Io { .. })));
        assert_eq!(snapshot::list(&disk, &snapshots).unwrap(), [0, 1]);
    }
}
