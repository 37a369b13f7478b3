//! The names and attributes of a mirror's files.
//!
//! The list is cut into chunks at places that depend on the names, and each chunk is a file of the mirror. So an update
//! sends only the chunks in which something has changed.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use twox_hash::XxHash3_128;
use volume_archive::{Attributes, Data, Entry, ExtendedAttribute, Kind, MAX_DEPTH, is_plain};

use crate::tracker::{Body, Key, Tracker};
use crate::wire::{Decoder, Encoder};

/// One in this many names ends a chunk, within the limits below.
const NAMES_PER_CHUNK: u128 = 256;
const MIN_CHUNK: usize = 8 << 10;
const MAX_CHUNK: usize = 256 << 10;

/// A feed counts on from the number of the last file.
pub(crate) const MAX_FILE: u64 = u64::MAX / 2;

const DIRECTORY: u64 = 0;
const FILE: u64 = 1;
const FIFO: u64 = 2;
const WHITEOUT: u64 = 3;
const SYMBOLIC_LINK: u64 = 4;
const HARD_LINK: u64 = 5;

/// What a commit consists of.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    pub volumes: Vec<String>,
    /// The files that hold the list, in order.
    pub chunks: Vec<u64>,
    /// No file of the commit has a higher number.
    pub last_file: u64,
}

impl Index {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Encoder::default();
        out.number(self.last_file).bytes(self.volumes.join(",").as_bytes());
        self.chunks.iter().for_each(|chunk| _ = out.number(*chunk));
        out.0
    }

    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut input = Decoder(bytes);
        let (last_file, volumes) = (input.number()?, str::from_utf8(input.bytes()?)?);
        ensure!(last_file <= MAX_FILE, "the number of the last file is too large");
        let mut index =
            Self { volumes: volumes.split(',').map(str::to_owned).collect(), chunks: Vec::new(), last_file };
        while !input.is_empty() {
            index.chunks.push(input.number()?);
        }
        Ok(index)
    }
}

/// The path of each name of a list in which each directory comes before its content.
#[derive(Default)]
pub(crate) struct Cursor {
    pub path: PathBuf,
    length: usize,
}

impl Cursor {
    pub fn enter(&mut self, depth: usize, name: &OsStr) {
        for _ in depth..self.length {
            self.path.pop();
        }
        self.path.push(name);
        self.length = depth + 1;
    }
}

/// Passes each chunk of the tracker's list to `chunk`. No file may have been left in place.
pub(crate) fn encode(tracker: &Tracker, chunk: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let (mut out, mut cursor) = (Encoder::default(), Cursor::default());
    // The names of a regular file have its number in common. Other files need the path of their first name.
    let mut first_names: HashMap<Key, PathBuf> = HashMap::new();
    for name in &tracker.names {
        cursor.enter(name.depth, &name.name);
        if name.depth == 0 {
            first_names.clear();
        }
        let inode = tracker.inodes.get(&name.key).context("a file is missing from the copy")?;
        let (tag, file, target) = match (&inode.body, first_names.get(&name.key)) {
            (Body::Other(None), _) => continue,
            (Body::Replicated(content), _) => (FILE, content.file, Path::new("")),
            (Body::Other(Some(Kind::Directory)), _) => (DIRECTORY, 0, Path::new("")),
            (_, Some(first)) => (HARD_LINK, 0, &**first),
            (Body::Other(Some(Kind::Fifo)), _) => (FIFO, 0, Path::new("")),
            (Body::Other(Some(Kind::Whiteout)), _) => (WHITEOUT, 0, Path::new("")),
            (Body::Other(Some(Kind::SymbolicLink(target))), _) => (SYMBOLIC_LINK, 0, &**target),
            _ => bail!("a file is missing from the copy"),
        };
        out.number(name.depth as u64).bytes(name.name.as_bytes());
        out.number(tag).number(file).bytes(target.as_os_str().as_bytes());
        encode_attributes(&inode.attributes, &mut out);
        if [FIFO, WHITEOUT, SYMBOLIC_LINK].contains(&tag) {
            first_names.insert(name.key, cursor.path.clone());
        }
        let is_boundary = XxHash3_128::oneshot(name.name.as_bytes()).is_multiple_of(NAMES_PER_CHUNK);
        if out.0.len() >= if is_boundary { MIN_CHUNK } else { MAX_CHUNK } {
            chunk(&out.0)?;
            out.0.clear();
        }
    }
    if out.0.is_empty() { Ok(()) } else { chunk(&out.0) }
}

fn encode_attributes(attributes: &Attributes, out: &mut Encoder) {
    let Attributes { mode, uid, gid, modified, accessed, extended } = attributes;
    out.number((*mode).into()).number((*uid).into()).number((*gid).into());
    out.wide(modified.cast_unsigned()).wide(accessed.cast_unsigned()).number(extended.len() as u64);
    extended.iter().for_each(|it| _ = out.bytes(&it.name).bytes(&it.value));
}

fn decode_attributes(input: &mut Decoder<'_>) -> Result<Attributes> {
    let mut small = || anyhow::Ok(u32::try_from(input.number()?)?);
    let (mode, uid, gid) = (small()? & 0o7777, small()?, small()?);
    let (modified, accessed, mut extended) = (input.wide()?.cast_signed(), input.wide()?.cast_signed(), Vec::new());
    for _ in 0..input.number()? {
        extended.push(ExtendedAttribute { name: input.bytes()?.to_vec(), value: input.bytes()?.to_vec() });
    }
    Ok(Attributes { mode, uid, gid, modified, accessed, extended })
}

/// Decodes the chunks of one list, in order.
#[derive(Default)]
pub(crate) struct Reader {
    cursor: Cursor,
    /// How many directories the next name can be in.
    open: usize,
}

impl Reader {
    /// `visit` gets the number of a regular file too. Such an entry has no size.
    pub fn decode(&mut self, chunk: &[u8], visit: &mut dyn FnMut(&Entry, Option<u64>) -> Result<()>) -> Result<()> {
        let mut input = Decoder(chunk);
        while !input.is_empty() {
            let (depth, name) = (usize::try_from(input.number()?)?, input.bytes()?);
            let (tag, file, target) = (input.number()?, input.number()?, Path::new(OsStr::from_bytes(input.bytes()?)));
            let is_name = !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/');
            ensure!(is_name && depth <= self.open.min(MAX_DEPTH), "the list of files has an invalid path");
            self.cursor.enter(depth, OsStr::from_bytes(name));
            let is_in_volume = is_plain(target) && target.iter().next() == self.cursor.path.iter().next();
            let kind = match tag {
                DIRECTORY => Kind::Directory,
                _ if depth == 0 => bail!("the top of a volume is not a directory"),
                FILE => Kind::File(Data { size: 0, extents: Vec::new(), hides_holes: false }),
                FIFO => Kind::Fifo,
                WHITEOUT => Kind::Whiteout,
                SYMBOLIC_LINK => Kind::SymbolicLink(target.to_owned()),
                HARD_LINK if is_in_volume => Kind::HardLink(target.to_owned()),
                _ => bail!("the list of files has an invalid entry"),
            };
            self.open = depth + usize::from(tag == DIRECTORY);
            let entry = Entry { path: self.cursor.path.clone(), kind, attributes: decode_attributes(&mut input)? };
            visit(&entry, (tag == FILE).then_some(file))?;
        }
        Ok(())
    }
}
