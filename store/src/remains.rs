//! What can still be read of a store that is damaged: whose it was, and where its cluster's other members are.

use std::io;
use std::path::{Path, PathBuf};

use crate::core::cluster::Member;
use crate::disk::{Disk, RealDisk};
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

/// Whose store is in `dir`, from whatever is whole; nothing where nothing is.
pub fn remains(dir: &Path) -> Remains {
    let disk = RealDisk::default();
    let log = dir.join("log");
    // Each segment repeats it.
    let segments = disk.list(&log).unwrap_or_default();
    let identity = segments.iter().rev().find_map(|name| identity(&disk, &log.join(name)));
    let snapshots = dir.join("snapshots");
    let mut described = snapshot::list(&disk, &snapshots).unwrap_or_default().into_iter().rev();
    let described =
        described.find_map(|index| snapshot::description(&disk, &snapshots.join(snapshot::file_name(index))).ok());
    let members = described.map(|state| state.cluster.members.values().cloned().collect());
    Remains {
        ids: identity.as_ref().map(|identity| Ids { cluster: identity.cluster, member: identity.member }),
        members: members.or(identity.map(|identity| identity.founders)).unwrap_or_default(),
    }
}

fn identity(disk: &dyn Disk, path: &Path) -> Option<Identity> {
    segment::number_of(path.file_name()?.to_str()?)?;
    let file = disk.read(path).ok()?;
    let header = Header::decode(&file).ok()?;
    match record::parse(&file, header.salt, header.number, segment::HEADER) {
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
    let parts = [dir.join("log"), dir.join("snapshots"), sled_state::path(dir)];
    if !parts.iter().any(|part| part.exists()) {
        return Ok(None);
    }
    let unused = (1..).map(|number: u32| dir.join(format!("damaged-{number}"))).find(|aside| !aside.exists());
    let Some(aside) = unused else { unreachable!("numbers do not end") };
    let moved = || -> io::Result<()> {
        disk.create_dir(&aside)?;
        for part in parts.iter().filter(|part| part.exists()) {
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
        assert!(remains(dir.path()).ids.is_none() && set_aside(dir.path()).unwrap().is_none());
        Store::open(config.clone()).unwrap().close().await;
        let segment = dir.path().join("log").join(segment::file_name(1));
        let mut bytes = std::fs::read(&segment).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        bytes[end] ^= 1;
        std::fs::write(&segment, bytes).unwrap();
        let found = remains(dir.path());
        assert_eq!(found.ids, Some(Ids { cluster: 7, member: 2 }));
        assert_eq!(found.members, [member(2), member(3)]);
        let aside = set_aside(dir.path()).unwrap().unwrap();
        assert!(aside.join("log").is_dir() && remains(dir.path()).ids.is_none());
        assert!(!crate::is_there(dir.path()).unwrap());
    }
}
