//! Volumes as tar archives. [`pack`] and [`Parents`] produce entries, and a [`Sink`] takes them.
//!
//! The format is pax, with GNU tar's records for extended attributes and sparse files. Each directory comes before its
//! content. Neither a volume nor an archive is trusted.

mod pack;
mod read;
pub mod source;
#[cfg(test)]
mod tests;
mod unpack;
mod write;
mod xattr;

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

pub use self::pack::{Packed, pack, pack_unchanged};
pub use self::read::{Member, Parents, Reader, is_plain, read_volume, read_volumes};
pub use self::unpack::{Unpacker, start_writing};
pub use self::write::Writer;

/// The directory that holds the volumes, in an archive and in a data directory.
pub const STORAGE: &str = "storage";
/// How deep directories in a volume may be nested. Each level holds a file descriptor.
pub const MAX_DEPTH: usize = 400;
/// The limit for the names and values of one file's extended attributes.
const MAX_XATTR_BYTES: usize = 128 << 10;
/// The limit for the runs of data in one sparse file.
pub const MAX_EXTENTS: usize = tar_stream::MAX_EXTENTS;
/// Large enough that system calls cost little, and small enough to stay in the CPU's cache.
pub const BUFFER: usize = 256 << 10;
const BLOCK: u64 = 512;
/// In a second.
pub const NANOS: i128 = 1_000_000_000;

/// One file, directory or link of a volume.
#[derive(Clone, Debug)]
pub struct Entry {
    /// It begins with the volume's name, and has no `..`.
    pub path: PathBuf,
    pub kind: Kind,
    pub attributes: Attributes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File(Data),
    Fifo,
    /// The character device 0:0, with which overlayfs marks a deleted file. It gives access to nothing.
    Whiteout,
    SymbolicLink(PathBuf),
    /// The target has the form of [`Entry::path`].
    HardLink(PathBuf),
}

/// Where a file has data. An entry's content is that of its extents, without the holes between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    pub size: u64,
    /// Ascending, and within `size`.
    pub extents: Vec<Extent>,
    /// Whether the extents may include holes, so that long runs of zeros should become holes.
    pub hides_holes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    pub offset: u64,
    pub length: u64,
}

impl Data {
    fn dense(size: u64) -> Self {
        Self { size, extents: vec![Extent { offset: 0, length: size }], hides_holes: false }
    }

    /// The length of the entry's content.
    pub fn stored(&self) -> u64 {
        self.extents.iter().map(|extent| extent.length).sum()
    }
}

#[derive(Clone, Debug, Default)]
pub struct Attributes {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Nanoseconds since 1970.
    pub modified: i128,
    pub accessed: i128,
    pub extended: Vec<ExtendedAttribute>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtendedAttribute {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
}

impl Entry {
    /// The name of the volume that it is in.
    pub fn volume(&self) -> &str {
        self.path.iter().next().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// The same entry in a volume of another name.
    pub fn renamed(&self, volume: &str) -> io::Result<Self> {
        let rename = |path: &Path| match path.strip_prefix(self.volume()) {
            Ok(rest) => Ok(Path::new(volume).iter().chain(rest).collect::<PathBuf>()),
            Err(_) => Err(io::Error::other("it is a hard link to a file of another volume")),
        };
        let kind = match &self.kind {
            Kind::HardLink(target) => Kind::HardLink(rename(target)?),
            other => other.clone(),
        };
        Ok(Self { path: rename(&self.path)?, kind, attributes: self.attributes.clone() })
    }
}

/// Takes the entries of volumes, in order.
pub trait Sink {
    /// `content` need not be read.
    fn add(&mut self, entry: &Entry, content: &mut dyn Read) -> io::Result<()>;
}

impl<F: FnMut(&Entry, &mut dyn Read) -> io::Result<()>> Sink for F {
    fn add(&mut self, entry: &Entry, content: &mut dyn Read) -> io::Result<()> {
        self(entry, content)
    }
}

/// A checksum of a volume's structure, which needs none of its files' content.
#[derive(Default)]
pub struct Inventory {
    hasher: crc32fast::Hasher,
}

impl Inventory {
    /// A checksum of all names, types, sizes, owners, modes and links: what every file system stores alike.
    pub fn checksum(&self) -> u32 {
        self.hasher.clone().finalize()
    }

    pub fn note(&mut self, entry: &Entry) {
        let Attributes { mode, uid, gid, .. } = entry.attributes;
        let (tag, size, target) = match &entry.kind {
            Kind::Directory => (0, 0, Path::new("")),
            Kind::File(data) => (1, data.size, Path::new("")),
            Kind::Fifo => (2, 0, Path::new("")),
            Kind::SymbolicLink(target) => (3, 0, &**target),
            Kind::HardLink(target) => (4, 0, &**target),
            Kind::Whiteout => (5, 0, Path::new("")),
        };
        for number in [tag, size, mode.into(), uid.into(), gid.into()] {
            self.hasher.update(&u64::to_le_bytes(number));
        }
        for bytes in [entry.path.as_os_str().as_bytes(), &[0], target.as_os_str().as_bytes(), &[0]] {
            self.hasher.update(bytes);
        }
    }

    /// Walks the volume `name` in `storage`.
    pub fn of(storage: &Path, name: &str) -> anyhow::Result<Self> {
        let mut inventory = Self::default();
        pack(storage, name, &mut |entry: &Entry, _: &mut dyn Read| {
            inventory.note(entry);
            Ok(())
        })?;
        Ok(inventory)
    }
}

/// `1 volume`, `2 volumes`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// A path that reaches `name` through an open directory. It is short at any depth, and no symbolic link that appears
/// above the directory later can redirect it.
pub fn within(dir: &File, name: impl AsRef<Path>) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name)
}

/// Opens a file or directory for reading. Fails on a symbolic link, and does not wait for the writer of a FIFO.
pub fn open_no_follow(path: &Path) -> io::Result<File> {
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK | nix::libc::O_NOCTTY;
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}
