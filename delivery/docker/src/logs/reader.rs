//! Reads the lines of a log that the shim rotates meanwhile.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use kubelet_runtime::shim::{RotationLock, compressed_log, inode_before_compression, rotated_log};

const BLOCK: usize = 128 << 10;
/// The shim writes far shorter lines, so a longer one is damage.
const LONGEST_LINE: usize = 1 << 20;
/// Each rotation during a search can make it miss one name, so the log ends only after more than this many in a row.
const MAX_UNUSED_NAMES: u32 = 8;

/// A position in a log. All methods block.
pub(super) struct Reader {
    path: PathBuf,
    follows: bool,
    /// Oldest first. The last one stays open, so its inode is not reused.
    files: VecDeque<Part>,
    /// The start of a line whose end has not been read.
    pending: Vec<u8>,
}

/// An open file of a log.
struct Found {
    file: File,
    inode: u64,
    is_compressed: bool,
}

/// What is left to read of one file.
struct Part {
    content: Box<dyn Read + Send>,
    inode: u64,
}

/// Ends where the content is damaged. A power cut can truncate a compressed file, which must not hide the newer ones.
struct Decompressed<R>(GzDecoder<R>);

impl<R: Read> Read for Decompressed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).or_else(|error| if error.raw_os_error().is_some() { Err(error) } else { Ok(0) })
    }
}

impl Found {
    /// Starts at the last `tail` lines, and reduces `tail` by as many as the file has.
    fn into_part(self, tail: Option<&mut u64>, follows: bool) -> io::Result<Part> {
        let Self { mut file, inode, is_compressed } = self;
        if !is_compressed {
            let length = file.metadata()?.len();
            let start = tail.map_or(Ok(0), |lines| start_of_last_lines(&file, length, lines))?;
            file.seek(SeekFrom::Start(start))?;
            return Ok(Part { content: Box::new(file.take(if follows { u64::MAX } else { length - start })), inode });
        }
        let mut skipped = 0;
        if let Some(lines) = tail {
            let (mut content, mut count) = (BufReader::new(Decompressed(GzDecoder::new(&file))), 0u64);
            while content.skip_until(b'\n')? > 0 {
                count += 1;
            }
            (skipped, *lines) = (count.saturating_sub(*lines), lines.saturating_sub(count));
            (&file).rewind()?;
        }
        let mut content = BufReader::new(Decompressed(GzDecoder::new(file)));
        (0..skipped).try_for_each(|_| content.skip_until(b'\n').map(drop))?;
        Ok(Part { content: Box::new(content), inode })
    }
}

impl Reader {
    /// Starts at the last `tail` lines, or at the oldest. Unless it `follows`, the log ends where it ends now.
    pub(super) fn open(path: &Path, tail: Option<u64>, follows: bool) -> io::Result<Self> {
        let mut files = VecDeque::new();
        let mut wanted = tail;
        for found in open_newer_than(path, None)? {
            files.push_front(found.into_part(wanted.as_mut(), follows)?);
            if wanted == Some(0) {
                break;
            }
        }
        Ok(Self { path: path.to_owned(), follows, files, pending: Vec::new() })
    }

    /// Returns some more whole lines, or `None` if there are no more now.
    pub(super) fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            if let Some(part) = self.files.front_mut()
                && (&mut part.content).take(BLOCK as u64).read_to_end(&mut self.pending)? > 0
            {
                let end = self.pending.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
                let lines = self.pending.drain(..end).collect();
                if self.pending.len() > LONGEST_LINE {
                    self.pending.clear();
                }
                return Ok(Some(lines));
            }
            if self.files.len() > 1 {
                self.files.pop_front();
                self.pending.clear();
            } else if !self.follows || !self.find_newer_files()? {
                return Ok(None);
            }
        }
    }

    /// The current file stays first, because it may have grown before it was rotated.
    fn find_newer_files(&mut self) -> io::Result<bool> {
        let newer = open_newer_than(&self.path, self.files.back().map(|part| part.inode))?;
        let found = !newer.is_empty();
        for file in newer.into_iter().rev() {
            self.files.push_back(file.into_part(None, true)?);
        }
        Ok(found)
    }
}

/// Opens the files that are newer than the one with this inode, newest first. A rotation moves files in the direction
/// of this search, so it can show a file twice or leave one name unused, but not hide a file.
fn open_newer_than(path: &Path, inode: Option<u64>) -> io::Result<Vec<Found>> {
    let (mut files, mut unused_names) = (Vec::<Found>::new(), 0);
    let _lock = match RotationLock::for_reader(path) {
        // The container was removed.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
        lock => lock?,
    };
    for age in 0.. {
        let found = match open_rotated(path, age) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && unused_names >= MAX_UNUSED_NAMES => break,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                unused_names += 1;
                continue;
            }
            found => found?,
        };
        unused_names = 0;
        let is_copy = found.is_compressed && inode.is_some() && inode_before_compression(&found.file)? == inode;
        if Some(found.inode) == inode || is_copy {
            break;
        }
        if let Some(position) = files.iter().position(|known| known.inode == found.inode) {
            // Files that were opened since its first appearance are newer than it, so they are out of order.
            files.truncate(position + 1);
        } else {
            files.push(found);
        }
    }
    Ok(files)
}

fn open_rotated(path: &Path, age: u32) -> io::Result<Found> {
    let (file, is_compressed) = match File::open(rotated_log(path, age)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => (File::open(compressed_log(path, age))?, true),
        file => (file?, false),
    };
    Ok(Found { inode: file.metadata()?.ino(), file, is_compressed })
}

/// The offset of the last `lines` whole lines. `lines` is reduced by as many as the file has.
fn start_of_last_lines(file: &File, length: u64, lines: &mut u64) -> io::Result<u64> {
    let (mut block, mut end, mut line_ends) = (vec![0; BLOCK], length, 0);
    while end > 0 {
        let start = end.saturating_sub(BLOCK as u64);
        let block = &mut block[..(end - start) as usize];
        file.read_exact_at(block, start)?;
        for (offset, _) in block.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            if line_ends == *lines {
                *lines = 0;
                return Ok(start + offset as u64 + 1);
            }
            line_ends += 1;
        }
        end = start;
    }
    *lines -= line_ends;
    Ok(0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs;
    use std::io::Write as _;

    use super::*;

    fn available(reader: &mut Reader) -> String {
        String::from_utf8(std::iter::from_fn(|| reader.read().unwrap()).flatten().collect()).unwrap()
    }

    fn append(path: &Path, text: &str) {
        File::options().append(true).create(true).open(path).unwrap().write_all(text.as_bytes()).unwrap();
    }

    #[test]
    fn the_tail_spans_rotated_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        assert_eq!(available(&mut Reader::open(&path, None, false).unwrap()), "");
        for (age, text) in [(2, "a\nb\n"), (1, "c\nd\n"), (0, "e\nunfinished")] {
            append(&rotated_log(&path, age), text);
        }
        let all = "a\nb\nc\nd\ne\n";
        for (tail, expected) in [(None, all), (Some(9), all), (Some(4), &all[2..]), (Some(1), "e\n"), (Some(0), "")] {
            assert_eq!(available(&mut Reader::open(&path, tail, false).unwrap()), expected, "{tail:?}");
        }
    }

    #[test]
    fn rotations_during_the_search_do_not_reorder_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        // What the search sees if the log is rotated twice after the first file was opened.
        for (age, text) in [(0, "b\n"), (1, "c\n"), (3, "a\n")] {
            append(&rotated_log(&path, age), text);
        }
        fs::hard_link(&path, rotated_log(&path, 2)).unwrap();
        assert_eq!(available(&mut Reader::open(&path, None, false).unwrap()), "a\nb\n");
    }

    #[test]
    fn the_gaps_of_several_rotations_hide_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        append(&path, "b\n");
        append(&rotated_log(&path, 3), "a\n");
        assert_eq!(available(&mut Reader::open(&path, None, false).unwrap()), "a\nb\n");
    }

    #[test]
    fn compressed_files_are_read_and_followed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let rotate = |text: &str| {
            append(&path, text);
            kubelet_runtime::shim::rotate_compressed(&path, 4).unwrap();
        };
        // The follower's file may get the inode of one of these.
        rotate("dropped\n");
        rotate("a\nb\n");
        append(&path, "c\n");
        let mut follower = Reader::open(&path, Some(2), true).unwrap();
        assert_eq!(available(&mut follower), "b\nc\n");
        rotate("d\n");
        rotate("e\n");
        assert_eq!(available(&mut follower), "d\ne\n");
        append(&path, "f\n");
        assert_eq!(available(&mut follower), "f\n");
        let all = || available(&mut Reader::open(&path, None, false).unwrap());
        assert_eq!(all(), "a\nb\nc\nd\ne\nf\n");
        fs::write(compressed_log(&path, 2), "").unwrap();
        assert_eq!(all(), "a\nb\ne\nf\n");
    }

    #[test]
    fn a_follower_misses_nothing_over_several_rotations() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        append(&path, "a\nb");
        let mut follower = Reader::open(&path, None, true).unwrap();
        let mut snapshot = Reader::open(&path, None, false).unwrap();
        assert_eq!(available(&mut follower), "a\n");
        append(&path, "b\n");
        fs::rename(&path, rotated_log(&path, 2)).unwrap();
        append(&rotated_log(&path, 1), "c\n");
        append(&path, "d\n");
        assert_eq!(available(&mut follower), "bb\nc\nd\n");
        assert_eq!(available(&mut follower), "");
        assert_eq!(available(&mut snapshot), "a\n");
    }
}
