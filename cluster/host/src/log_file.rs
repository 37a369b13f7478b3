//! Rotates the log of a detached process, which is its standard error. One older file is kept.

use std::fs::{self, File, TryLockError};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// The size at which a log is rotated.
const LIMIT: u64 = 4 << 20;

/// The file with the lines before the last rotation.
pub fn previous(path: &Path) -> PathBuf {
    path.with_extension("log.1")
}

/// Standard error, for one line. It must be open for appending to `path`, which is rotated first if it is full.
pub fn rotated_stderr(path: &Path) -> io::Stderr {
    static ROTATING: Mutex<()> = Mutex::new(());
    let _one_at_a_time = ROTATING.lock();
    // A failure cannot be logged.
    drop(rotate(path, LIMIT));
    io::stderr()
}

/// Copies and truncates, because child processes may have the file open too.
fn rotate(path: &Path, limit: u64) -> io::Result<()> {
    if fs::metadata(path)?.len() < limit {
        return Ok(());
    }
    // A second process that rotates now would replace the older file with the truncated log.
    let log = File::options().write(true).open(path)?;
    if matches!(log.try_lock(), Err(TryLockError::WouldBlock)) {
        return Ok(());
    }
    let length = log.metadata()?.len();
    if length < limit {
        return Ok(());
    }
    // The log of a release that did not rotate it can have any size.
    let copied = copy_from(path, length.saturating_sub(2 * limit));
    log.set_len(0)?;
    // A child that is being forked shares the lock, so closing the file would not release it.
    copied.and(log.unlock())
}

fn copy_from(path: &Path, offset: u64) -> io::Result<()> {
    let mut log = File::open(path)?;
    log.seek(SeekFrom::Start(offset))?;
    let mut copy = File::options().write(true).create(true).truncate(true).mode(0o600).open(previous(path))?;
    io::copy(&mut log, &mut copy).map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::*;

    #[test]
    fn the_end_of_a_full_log_is_moved_aside() {
        let directory = tempfile::tempdir().unwrap();
        let (path, older) = (directory.path().join("cox.log"), directory.path().join("cox.log.1"));
        for (limit, current, moved) in [(6, "12345", ""), (5, "", "12345"), (2, "", "2345")] {
            fs::write(&path, "12345").unwrap();
            rotate(&path, limit).unwrap();
            let text = |path: &Path| fs::read_to_string(path).unwrap_or_default();
            assert_eq!([text(&path), text(&older)], [current, moved], "{limit}");
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_log_that_another_process_rotates_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cox.log");
        fs::write(&path, "12345").unwrap();
        let other = File::open(&path).unwrap();
        other.lock().unwrap();
        rotate(&path, 5).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"12345");
        assert!(!previous(&path).exists());
    }
}
