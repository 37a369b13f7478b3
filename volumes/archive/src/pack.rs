//! Walks a volume while Pods may be writing to it.
//!
//! A Pod controls its volume's content, so no symbolic link is followed, not even one that replaces a directory during
//! the walk.

use std::collections::{BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::source::{self, Extents, Root};
use super::{Entry, Kind, MAX_DEPTH, Sink, count, open_no_follow, within};

/// The memory for the names of files that have several. Further ones are stored once per name.
const MAX_LINK_BYTES: usize = 32 << 20;
/// What a name costs beside its bytes.
const LINK_OVERHEAD: usize = 96;
/// How many names of one directory are held in memory. A larger directory is listed again for each such batch.
const BATCH_NAMES: usize = 200_000;

/// What could not be copied faithfully.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct Packed {
    /// Files that were written to while they were read, or removed before that.
    pub changed: usize,
    /// Device nodes other than whiteouts, which are left out.
    pub devices: usize,
    /// Sockets, which are left out.
    pub sockets: usize,
    /// Extended attributes that are left out.
    pub attributes: usize,
    /// Hard links that became separate files.
    pub links: usize,
}

impl Packed {
    /// Whether the copy lacks something that an app may need. A socket is of no use without its process.
    pub fn is_lossy(&self) -> bool {
        self.devices > 0 || self.attributes > 0 || self.links > 0
    }

    /// Adds the counts of `other`.
    pub fn include(&mut self, other: &Self) {
        self.changed += other.changed;
        self.devices += other.devices;
        self.sockets += other.sockets;
        self.attributes += other.attributes;
        self.links += other.links;
    }

    /// One line for each kind of loss.
    pub fn warnings(&self) -> Vec<String> {
        let Self { changed, devices, sockets, attributes, links } = *self;
        let all = [
            (changed, format!("{} changed while being copied", count(changed, "file"))),
            (devices, format!("left out {}", count(devices, "device node"))),
            (sockets, format!("left out {}", count(sockets, "socket"))),
            (attributes, format!("left out {}", count(attributes, "extended attribute"))),
            (links, format!("copied {} as separate files, because there are too many", count(links, "hard link"))),
        ];
        all.into_iter().filter(|(number, _)| *number > 0).map(|(_, text)| text).collect()
    }
}

/// Passes the entries of the volume `name` in `storage` to `sink`. Fails if the volume is moved or deleted meanwhile,
/// because its files would only seem to be fewer.
pub fn pack(storage: &Path, name: &str, sink: &mut dyn Sink) -> Result<Packed> {
    pack_unchanged(&Root::open(storage, name)?, name, i128::MAX, sink)
}

/// As [`pack`], but [`Packed::changed`] also counts each entry whose ctime, after it was read, is later than `since`.
pub fn pack_unchanged(root: &Root, name: &str, since: i128, sink: &mut dyn Sink) -> Result<Packed> {
    let (first_names, packed) = (HashMap::new(), Packed::default());
    let mut packer = Packer { sink, since, first_names, link_bytes: 0, buffer: Vec::new(), packed };
    packer.add_directory(&root.dir, Path::new(name), 1)?;
    root.ensure_in_place()?;
    Ok(packer.packed)
}

struct Packer<'a> {
    sink: &'a mut dyn Sink,
    since: i128,
    /// The first name of each file that has several, by device and inode.
    first_names: HashMap<(u64, u64), PathBuf>,
    link_bytes: usize,
    buffer: Vec<u8>,
    packed: Packed,
}

impl Packer<'_> {
    fn add_directory(&mut self, dir: &File, path: &Path, depth: usize) -> Result<()> {
        if depth > MAX_DEPTH {
            bail!("its directories are nested more than {MAX_DEPTH} deep");
        }
        let entry = self.describe(&within(dir, "."), path, Kind::Directory, &dir.metadata()?)?;
        self.sink.add(&entry, &mut io::empty())?;
        let mut last = OsString::new();
        loop {
            let names = self.unless_gone(next_names(dir, &last, BATCH_NAMES));
            let names = names.with_context(|| format!("list {}", path.display()))?.unwrap_or_default();
            let is_complete = names.len() < BATCH_NAMES;
            for name in names {
                let (source, path) = (within(dir, &name), path.join(&name));
                if let Some(dir) = self.add_entry(&source, &path).with_context(|| format!("copy {}", path.display()))? {
                    self.add_directory(&dir, &path, depth + 1)?;
                }
                last = name;
            }
            if is_complete {
                self.packed.changed += usize::from(source::change_time(&dir.metadata()?) > self.since);
                return Ok(());
            }
        }
    }

    /// Adds anything but a directory, which is opened and returned.
    fn add_entry(&mut self, source: &Path, path: &Path) -> io::Result<Option<File>> {
        let Some(metadata) = self.unless_gone(fs::symlink_metadata(source))? else { return Ok(None) };
        if !metadata.is_dir() && !metadata.is_file() {
            let kind = source::special_kind(source, &metadata, &mut self.packed);
            if let Some(kind) = self.unless_gone(kind)?.flatten() {
                self.add_empty(source, path, kind, &metadata)?;
            }
        } else if let Some(file) = self.unless_gone(open_no_follow(source))? {
            // The name may lead to another file by now.
            let metadata = file.metadata()?;
            if metadata.is_dir() {
                return Ok(Some(file));
            } else if metadata.is_file() {
                self.add_file(&file, source, path, &metadata)?;
            }
        }
        Ok(None)
    }

    fn add_empty(&mut self, source: &Path, path: &Path, kind: Kind, metadata: &Metadata) -> io::Result<()> {
        self.packed.changed += usize::from(source::change_time(metadata) > self.since);
        let kind = self.earlier_name(path, metadata).unwrap_or(kind);
        let entry = self.describe(source, path, kind, metadata)?;
        self.sink.add(&entry, &mut io::empty())
    }

    fn add_file(&mut self, file: &File, source: &Path, path: &Path, metadata: &Metadata) -> io::Result<()> {
        if let Some(link) = self.earlier_name(path, metadata) {
            let entry = self.describe(source, path, link, metadata)?;
            return self.sink.add(&entry, &mut io::empty());
        }
        let data = source::find_data(file, metadata)?;
        let mut content = Extents::new(file, &data);
        let entry = self.describe(source, path, Kind::File(data), metadata)?;
        self.sink.add(&entry, &mut content)?;
        let after = file.metadata()?;
        let is_written = after.len() != metadata.len() || after.modified()? != metadata.modified()?;
        self.packed.changed += usize::from(is_written || source::change_time(&after) > self.since);
        Ok(())
    }

    /// A link to the file's first name, if this is not the first.
    fn earlier_name(&mut self, path: &Path, metadata: &Metadata) -> Option<Kind> {
        let id = (metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()))?;
        if let Some(first) = self.first_names.get(&id) {
            return Some(Kind::HardLink(first.clone()));
        }
        self.link_bytes = self.link_bytes.saturating_add(path.as_os_str().len() + LINK_OVERHEAD);
        if self.link_bytes <= MAX_LINK_BYTES {
            self.first_names.insert(id, path.to_owned());
        } else {
            self.packed.links += 1;
        }
        None
    }

    fn describe(&mut self, source: &Path, path: &Path, kind: Kind, metadata: &Metadata) -> io::Result<Entry> {
        let attributes = match kind {
            Kind::HardLink(_) => source::attributes(metadata),
            _ => source::all_attributes(source, metadata, &mut self.buffer, &mut self.packed)?,
        };
        Ok(Entry { path: path.to_owned(), kind, attributes })
    }

    fn unless_gone<T>(&mut self, result: io::Result<T>) -> io::Result<Option<T>> {
        source::unless_gone(result).inspect(|found| self.packed.changed += usize::from(found.is_none()))
    }
}

/// The first `limit` names in `dir` that sort after `after`, each once: a listing can repeat a name that is deleted and
/// created meanwhile, and a restore refuses a repeated entry.
#[expect(clippy::disallowed_methods, reason = "a Pod's directory can have any size")]
pub(super) fn next_names(dir: &File, after: &OsStr, limit: usize) -> io::Result<BTreeSet<OsString>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(within(dir, ""))? {
        names.extend(Some(entry?.file_name()).filter(|name| **name > *after));
        if names.len() > limit {
            names.pop_last();
        }
    }
    Ok(names)
}
