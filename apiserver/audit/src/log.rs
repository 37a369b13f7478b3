//! Writes events as lines, to a file that is rotated by size or to standard output.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use crate::backend::{Failure, Sink};
use crate::{Rotation, retention};

const RETRY: Duration = Duration::from_secs(1);

/// The log. `None` is standard output.
pub(crate) struct Log(Option<Arc<Mutex<LogFile>>>);

impl Log {
    /// Creates the file and its directory if they do not exist.
    ///
    /// A full disk is not an error here: it must not keep the server from starting, and each write tries again.
    pub fn open(path: Option<&Path>, rotation: Rotation) -> io::Result<Self> {
        let Some(path) = path else { return Ok(Self(None)) };
        let mut file = LogFile::new(path, rotation)?;
        match file.current() {
            Err(error) if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                return Err(error);
            }
            _ => file.clean_up(),
        }
        Ok(Self(Some(Arc::new(Mutex::new(file)))))
    }
}

impl Sink for Log {
    async fn store(&mut self, events: &[Vec<u8>]) -> Result<(), Failure> {
        let mut lines = events.join(&b'\n');
        lines.push(b'\n');
        let file = self.0.clone();
        let written = tokio::task::spawn_blocking(move || match file {
            Some(file) => file.lock().append(&lines),
            None => io::stdout().lock().write_all(&lines),
        });
        let written = written.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|error| Failure { cause: error.to_string(), is_permanent: false })
    }

    /// A batch cannot be at fault, so it is kept until the disk works again.
    fn backoff(&self, _: u32) -> Option<Duration> {
        Some(RETRY)
    }
}

struct LogFile {
    path: PathBuf,
    rotation: Rotation,
    /// The file, with its device and inode numbers.
    open: Option<(File, (u64, u64))>,
    /// Wakes the thread that removes and compresses backups. The thread ends when this is dropped.
    cleaner: mpsc::SyncSender<()>,
    last_rotation: Timestamp,
}

impl LogFile {
    fn new(path: &Path, rotation: Rotation) -> io::Result<Self> {
        let (cleaner, requests) = mpsc::sync_channel(1);
        let log = path.to_owned();
        std::thread::Builder::new().name("audit-cleanup".to_owned()).spawn(move || {
            for () in requests {
                if let Err(error) = retention::apply(&log, rotation, Timestamp::now()) {
                    tracing::warn!(%error, "failed to remove or compress old files of the audit log {}", log.display());
                }
            }
        })?;
        Ok(Self { path: path.to_owned(), rotation, open: None, cleaner, last_rotation: Timestamp::UNIX_EPOCH })
    }

    fn clean_up(&self) {
        // If the channel is full, a run is pending already.
        _ = self.cleaner.try_send(());
    }

    /// The file that is at the path now, and its metadata. Another program may have moved or deleted the open one.
    fn current(&mut self) -> io::Result<(&File, fs::Metadata)> {
        let identity = |metadata: &fs::Metadata| (metadata.dev(), metadata.ino());
        let (open, metadata) = match (self.open.take(), fs::metadata(&self.path)) {
            (Some(open), Ok(metadata)) if open.1 == identity(&metadata) => (open, metadata),
            _ => {
                if let Some(directory) = self.path.parent() {
                    util::fs::create_dir_all_with_mode(directory, 0o700)?;
                }
                let file = File::options().append(true).create(true).mode(0o600).open(&self.path)?;
                let metadata = file.metadata()?;
                ((file, identity(&metadata)), metadata)
            }
        };
        Ok((&self.open.insert(open).0, metadata))
    }

    /// Appends all of the lines or none.
    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let (max_bytes, metadata) = (self.rotation.max_bytes, self.current()?.1);
        let overflows = max_bytes > 0 && metadata.len() + lines.len() as u64 > max_bytes;
        // /dev/stdout can lead to a regular file, and must not be renamed.
        if overflows && metadata.is_file() && metadata.len() > 0 && self.path.parent() != Some(Path::new("/dev")) {
            // Two rotations in one millisecond must not get the same name.
            let earliest = self.last_rotation + SignedDuration::from_millis(1);
            self.last_rotation = Timestamp::now().max(earliest);
            fs::rename(&self.path, retention::backup_path(&self.path, self.last_rotation))?;
            self.clean_up();
        }
        let (mut file, metadata) = self.current()?;
        // A partial write would leave half a line, and the retry would repeat events. A device cannot be truncated.
        file.write_all(lines).inspect_err(|_| _ = file.set_len(metadata.len()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use std::io::Read as _;

    use super::*;

    const ROTATION: Rotation = Rotation { max_bytes: 4, max_backups: 0, max_age_days: 0, compress: false };

    fn contents(directory: &Path) -> Vec<String> {
        let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        let read = |path: &PathBuf| {
            let (mut file, mut text) = (File::open(path).unwrap(), String::new());
            assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
            if path.extension().unwrap() == "gz" {
                flate2::read::GzDecoder::new(file).read_to_string(&mut text).unwrap();
                return format!("gzip {text}");
            }
            file.read_to_string(&mut text).unwrap();
            text
        };
        paths.iter().map(read).collect()
    }

    #[test]
    fn rotation_keeps_every_line_and_cleanup_applies_the_limits() {
        let dir = tempfile::tempdir().unwrap();
        let (directory, path) = (dir.path().join("new"), dir.path().join("new/audit.log"));
        let mut file = LogFile::new(&path, ROTATION).unwrap();
        for lines in ["a\n", "b\n", "c\n", "too long\n", "d\n"] {
            file.append(lines.as_bytes()).unwrap();
        }
        assert_eq!(contents(&directory), ["a\nb\n", "c\n", "too long\n", "d\n"]);
        retention::apply(&path, Rotation { max_backups: 2, compress: true, ..ROTATION }, Timestamp::now()).unwrap();
        assert_eq!(contents(&directory), ["gzip c\n", "gzip too long\n", "d\n"]);
    }

    #[test]
    fn a_file_that_was_moved_away_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("b.log");
        let mut file = LogFile::new(&path, ROTATION).unwrap();
        file.append(b"1\n").unwrap();
        fs::rename(&path, dir.path().join("a.log")).unwrap();
        file.append(b"2\n").unwrap();
        assert_eq!(contents(dir.path()), ["1\n", "2\n"]);
    }
}
