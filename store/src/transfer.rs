//! A snapshot on its way from the leader to a member whose log ends before the leader's begins: the same bytes as a
//! snapshot's file, kept as they come, so that a transfer that was cut short goes on where it ended.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::core::state::State;
use crate::disk::{Disk, DiskFile, RealDisk};
use crate::engine::name_snapshot;
use crate::kv::Error;
use crate::snapshot;
use crate::wal::recover::{self, io_error};
use crate::wal::segment;

/// What has begun to arrive.
const PART: &str = ".part";
/// What is whole, and waits for the log to say that it goes on behind it.
const RECEIVED: &str = ".received";

/// The receiving end. One transfer at a time; another one takes its place.
pub struct Receiver {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Index and term of the snapshot's last entry.
    name: (u64, u64),
    file: Option<Box<dyn DiskFile>>,
    at: u64,
}

impl Receiver {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Receiver { disk, dir, name: (0, 0), file: None, at: 0 }
    }

    fn path(&self, suffix: &str) -> PathBuf {
        self.dir.join(format!("{:016x}-{:x}{suffix}", self.name.0, self.name.1))
    }

    /// Begins or takes up the transfer of this snapshot. Returns how many bytes of it are here.
    pub fn begin(&mut self, index: u64, term: u64) -> Result<u64, Error> {
        if self.name != (index, term) || self.file.is_none() {
            self.abandon()?;
            self.name = (index, term);
            let path = self.path(PART);
            self.file = Some(self.disk.create(&path).map_err(io_error(format!("create {}", path.display())))?);
            self.at = 0;
        }
        Ok(self.at)
    }

    /// Keeps the next piece.
    pub fn take(&mut self, piece: &[u8]) -> Result<(), Error> {
        let path = self.path(PART);
        let Some(file) = &mut self.file else {
            return Err(Error::Corrupt("received a snapshot chunk outside a snapshot transfer".into()));
        };
        file.write_at(piece, self.at).map_err(io_error(format!("write {}", path.display())))?;
        self.at += piece.len() as u64;
        Ok(())
    }

    /// All has arrived: the state, and the file that has it, durable. What is not whole is thrown away.
    pub fn finish(&mut self) -> Result<(Arc<State>, PathBuf), Error> {
        let (part, whole) = (self.path(PART), self.path(RECEIVED));
        let Some(mut file) = self.file.take() else { return Err(Error::Corrupt("no snapshot was received".into())) };
        file.sync().map_err(io_error(format!("sync {}", part.display())))?;
        let state = snapshot::load_file(&*self.disk, &part, self.name.0);
        if state.is_err() {
            self.disk.remove(&part).map_err(io_error(format!("remove {}", part.display())))?;
        }
        let state = state?;
        name_snapshot(&*self.disk, &part, &whole).map_err(io_error(format!("rename {}", part.display())))?;
        Ok((Arc::new(state), whole))
    }

    /// Throws away what has arrived so far.
    fn abandon(&mut self) -> Result<(), Error> {
        match self.file.take() {
            Some(_) => {
                let path = self.path(PART);
                self.disk.remove(&path).map_err(io_error(format!("remove {}", path.display())))
            }
            None => Ok(()),
        }
    }
}

/// Whether there is a store in `dir`, and not only what a start left behind that failed.
pub fn is_there(dir: &Path) -> Result<bool, Error> {
    let log = dir.join("log");
    match RealDisk::default().list(&log) {
        Ok(names) => Ok(names.iter().any(|name| segment::number_of(name).is_some())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io_error(format!("list {}", log.display()))(error)),
    }
}

/// At a start: a snapshot that the log goes on behind gets its name, everything else that was on its way goes.
pub fn tidy(disk: &dyn Disk, snapshots: &Path, log: &Path) -> Result<(), Error> {
    let names = disk.list(snapshots).map_err(io_error(format!("list {}", snapshots.display())))?;
    let (received, parts): (Vec<_>, Vec<_>) = names
        .iter()
        .filter(|name| name.ends_with(PART) || name.ends_with(RECEIVED))
        .partition(|name| name.ends_with(RECEIVED));
    let wanted = if received.is_empty() { 0 } else { recover::installed(disk, log)? };
    for name in received.into_iter().chain(parts) {
        let path = snapshots.join(name);
        let index = name.split('-').next().and_then(|index| u64::from_str_radix(index, 16).ok());
        let done = if name.ends_with(RECEIVED) && wanted > 0 && index == Some(wanted) {
            name_snapshot(disk, &path, &snapshots.join(snapshot::file_name(wanted)))
        } else {
            disk.remove(&path)
        };
        done.map_err(io_error(format!("clean up {}", path.display())))?;
    }
    Ok(())
}
