//! Extracts volumes into an empty directory that nobody else can enter.
//!
//! Each entry is created exclusively, in a directory that this extraction made and still has open. So nothing is
//! written outside the directory, whatever the archive holds.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;

use super::{Attributes, BUFFER, Data, Entry, Kind, NANOS, Sink, open_no_follow, within, xattr};

/// In a file that hides its holes, runs of zeros of this length become holes.
const HOLE: usize = 64 << 10;
static ZEROS: [u8; HOLE] = [0; HOLE];
/// The disk starts on a file's data after this many bytes, so that it works while the rest arrives.
const WRITE_BACK: u64 = 8 << 20;

pub struct Unpacker {
    root: File,
    /// The directories that are being filled, outermost first. Each gets its attributes when it is complete.
    open: Vec<(File, Attributes)>,
    has_written: bool,
    lost_attributes: usize,
    buffer: Vec<u8>,
}

impl Unpacker {
    pub fn new(dir: &Path) -> io::Result<Self> {
        let root = File::open(dir)?;
        Ok(Self { root, open: Vec::new(), has_written: false, lost_attributes: 0, buffer: vec![0; BUFFER] })
    }

    /// Completes the directories, and waits until everything is on the disk. Returns how many extended attributes the
    /// file system did not take.
    pub fn finish(mut self) -> io::Result<usize> {
        self.close_down_to(0)?;
        if self.has_written {
            // One call is much faster than an fsync for each of many files.
            nix::unistd::syncfs(&self.root)?;
        }
        Ok(self.lost_attributes)
    }

    /// Adds a regular file as a hard link to `content`, which gets the entry's attributes.
    pub fn link(&mut self, entry: &Entry, content: &Path) -> io::Result<()> {
        let path = self.place(entry)?;
        fs::hard_link(content, &path)?;
        self.set(&path, &entry.attributes, Some(entry.attributes.mode))
    }

    /// Completes the directories that the entry is not in, and returns where to create it.
    fn place(&mut self, entry: &Entry) -> io::Result<PathBuf> {
        self.close_down_to(entry.path.iter().count().saturating_sub(1))?;
        self.has_written = true;
        let parent = self.open.last().map_or(&self.root, |(dir, _)| dir);
        Ok(within(parent, entry.path.file_name().ok_or(io::ErrorKind::InvalidInput)?))
    }

    fn close_down_to(&mut self, depth: usize) -> io::Result<()> {
        while self.open.len() > depth
            && let Some((dir, attributes)) = self.open.pop()
        {
            self.set(&within(&dir, "."), &attributes, Some(attributes.mode))?;
        }
        Ok(())
    }

    /// The owner is set first, because that clears the setuid bit and capabilities. A symbolic link has no `mode`.
    fn set(&mut self, path: &Path, attributes: &Attributes, mode: Option<u32>) -> io::Result<()> {
        lchown(path, Some(attributes.uid), Some(attributes.gid))?;
        for attribute in &attributes.extended {
            self.lost_attributes += usize::from(!xattr::set(path, attribute)?);
        }
        if let Some(mode) = mode {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        let time =
            |nanos: i128| TimeSpec::new(nanos.div_euclid(NANOS).try_into().unwrap_or(0), nanos.rem_euclid(NANOS) as _);
        let (accessed, modified) = (time(attributes.accessed), time(attributes.modified));
        Ok(utimensat(AT_FDCWD, path, &accessed, &modified, UtimensatFlags::NoFollowSymlink)?)
    }

    fn write(&mut self, file: &File, data: &Data, content: &mut dyn Read) -> io::Result<()> {
        let (most, mut started) = (if data.hides_holes { HOLE } else { BUFFER }, 0);
        for extent in &data.extents {
            let (mut offset, end) = (extent.offset, extent.offset + extent.length);
            while offset < end {
                let piece = &mut self.buffer[..(end - offset).min(most as u64) as usize];
                content.read_exact(piece)?;
                if !data.hides_holes || *piece != ZEROS[..piece.len()] {
                    file.write_all_at(piece, offset)?;
                }
                offset += piece.len() as u64;
                if offset - started >= WRITE_BACK {
                    start_writing(file, started, offset - started);
                    started = offset;
                }
            }
        }
        if data.hides_holes || data.stored() != data.size { file.set_len(data.size) } else { Ok(()) }
    }
}

impl Sink for Unpacker {
    fn add(&mut self, entry: &Entry, content: &mut dyn Read) -> io::Result<()> {
        let (path, Entry { kind, attributes, .. }) = (self.place(entry)?, entry);
        match kind {
            Kind::Directory => {
                fs::create_dir(&path)?;
                self.open.push((open_no_follow(&path)?, attributes.clone()));
                Ok(())
            }
            Kind::File(data) => {
                self.write(&File::create_new(&path)?, data, content)?;
                self.set(&path, attributes, Some(attributes.mode))
            }
            Kind::Fifo | Kind::Whiteout => {
                mknod(&path, if *kind == Kind::Fifo { SFlag::S_IFIFO } else { SFlag::S_IFCHR }, Mode::S_IRUSR, 0)?;
                self.set(&path, attributes, Some(attributes.mode))
            }
            Kind::SymbolicLink(target) => {
                symlink(target, &path)?;
                self.set(&path, attributes, None)
            }
            Kind::HardLink(target) => {
                let mut dir = self.root.try_clone()?;
                for component in target.parent().unwrap_or(Path::new("")) {
                    dir = open_no_follow(&within(&dir, component))?;
                }
                fs::hard_link(within(&dir, target.file_name().unwrap_or_default()), &path)
            }
        }
    }
}

/// Has the disk start on a range of a file, or with the length 0 on its rest. A failure shows at the next sync.
pub fn start_writing(file: &File, offset: u64, length: u64) {
    let (offset, length) = (offset.cast_signed(), length.cast_signed());
    // SAFETY: the call takes no pointer, and the descriptor is open.
    unsafe { nix::libc::sync_file_range(file.as_raw_fd(), offset, length, nix::libc::SYNC_FILE_RANGE_WRITE) };
}
