//! Rotates a container's log in the shim, so that it stays bounded while no core runs.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The name of the log file that was rotated `age` times. Age 0 is the current file.
pub fn rotated_log(path: &Path, age: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    if age > 0 {
        name.push(format!(".{age}"));
    }
    name.into()
}

/// Frees `path` for a new file. Files are renamed or removed, never truncated, so readers can finish them.
pub fn rotate(path: &Path, max_files: u32) -> io::Result<()> {
    if max_files <= 1 {
        return crate::files::remove(path);
    }
    let existing = (0..max_files - 1).take_while(|age| rotated_log(path, *age).exists()).count() as u32;
    (0..existing).rev().try_for_each(|age| fs::rename(rotated_log(path, age), rotated_log(path, age + 1)))
}

/// The length of the shortest run of whole entries that fills `room` bytes, or of all entries.
pub fn fitting_length(entries: &[u8], room: u64) -> usize {
    let last = usize::try_from(room.saturating_sub(1)).unwrap_or(usize::MAX);
    let end = entries.get(last..).and_then(|rest| rest.iter().position(|byte| *byte == b'\n'));
    end.map_or(entries.len(), |end| last + end + 1)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::cri::LogRotation;
    use crate::shim::log::LogFile;

    #[test]
    fn the_newest_whole_entries_remain_across_restarts() {
        for (max_files, expected) in [(1, &["g\n"][..]), (3, &["g\n", "e\nf\n", "c\nd\n"])] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("log");
            for entries in ["a\nb\nc\n", "d\ne\nf\ng\n"] {
                let rotation = Some(LogRotation { max_bytes: 3, max_files });
                LogFile::open(path.clone()).unwrap().with_rotation(rotation).write(entries.as_bytes()).unwrap();
            }
            let files: Vec<_> = (0..9).filter_map(|age| fs::read_to_string(rotated_log(&path, age)).ok()).collect();
            assert_eq!(files, expected);
        }
    }
}
