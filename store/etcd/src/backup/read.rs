//! Reading bbolt's files. They come from elsewhere: nothing in them is believed before it was checked.

use bytes::Bytes;

use super::bolt::{BRANCH, BUCKET, ELEMENT, FORMAT, HEAD, LEAF, MAGIC, META, fnv};

/// Sizes that pages have on the machines that etcd runs on.
const PAGES: [usize; 5] = [4 << 10, 8 << 10, 16 << 10, 32 << 10, 64 << 10];

/// What is wrong with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid etcd snapshot: {0}")]
pub struct Malformed(pub &'static str);

type Result<T> = std::result::Result<T, Malformed>;

/// An open file.
pub struct Reader {
    file: Bytes,
    page: usize,
    root: u64,
}

/// A tree is never so deep: each level has at least twice as many pages.
const DEEPEST: usize = 64;

/// Takes an entry's flags, key and value.
type Take<'a> = &'a mut dyn FnMut(u32, Bytes, Bytes) -> Result<()>;

impl Reader {
    pub fn open(file: Bytes) -> Result<Self> {
        let metas = [0].into_iter().chain(PAGES).filter_map(|at| Meta::read(&file, at));
        let meta = metas.max_by_key(|meta| meta.transaction).ok_or(Malformed("both meta pages are damaged"))?;
        Ok(Reader { file, page: meta.page, root: meta.root })
    }

    /// Shows a bucket's entries in the order of their keys; none when there is no such bucket.
    pub fn each(&self, bucket: &str, mut take: impl FnMut(Bytes, Bytes) -> Result<()>) -> Result<()> {
        let mut found = None;
        let mut steps = Steps { left: self.file.len() / self.page, depth: 0, bytes: self.file.len() };
        self.walk(self.root, &mut steps, &mut |flags, key, value| {
            if flags & BUCKET != 0 && key == bucket {
                found = Some(value);
            }
            Ok(())
        })?;
        let Some(tree) = found else { return Ok(()) };
        let take: Take<'_> = &mut |_, key, value| take(key, value);
        match long(&tree, 0)? {
            // A small bucket is a page within its entry.
            0 => self.page(part(&tree, HEAD, tree.len())?, &mut steps, take),
            root => self.walk(root, &mut steps, take),
        }
    }

    fn walk(&self, id: u64, steps: &mut Steps, take: Take<'_>) -> Result<()> {
        steps.left = steps.left.checked_sub(1).ok_or(Malformed("a page is in the tree twice"))?;
        let start = usize::try_from(id).ok().and_then(|id| id.checked_mul(self.page));
        let start =
            start.filter(|start| *start < self.file.len()).ok_or(Malformed("a page is beyond the end of the file"))?;
        if long(&self.file, start)? != id {
            return Err(Malformed("a page has the wrong page number"));
        }
        steps.depth += 1;
        if steps.depth > DEEPEST {
            return Err(Malformed("a tree is too deep"));
        }
        self.page(self.file.slice(start..), steps, take)?;
        steps.depth -= 1;
        Ok(())
    }

    /// Goes through a page, of which `page` is the beginning.
    fn page(&self, page: Bytes, steps: &mut Steps, take: Take<'_>) -> Result<()> {
        let (kind, count) = (short(&page, 8)?, usize::from(short(&page, 10)?));
        for element in (0..count).map(|at| HEAD + at * ELEMENT) {
            match kind {
                LEAF => {
                    let key = element + word(&page, element + 4)?;
                    let value = key + word(&page, element + 8)?;
                    let end = value + word(&page, element + 12)?;
                    let length = end - key;
                    steps.bytes = steps.bytes.checked_sub(length).ok_or(Malformed("entries overlap"))?;
                    take(word(&page, element)? as u32, part(&page, key, value)?, part(&page, value, end)?)?;
                }
                BRANCH => self.walk(long(&page, element + 8)?, steps, take)?,
                _ => return Err(Malformed("a page in the tree has an unexpected type")),
            }
        }
        Ok(())
    }
}

/// So many steps go through all pages of a file; more only go round in circles.
struct Steps {
    left: usize,
    depth: usize,
    /// What entries may still have: together no more than the file.
    bytes: usize,
}

struct Meta {
    page: usize,
    root: u64,
    transaction: u64,
}

impl Meta {
    /// The page of metadata at this offset, if one is there.
    fn read(file: &Bytes, start: usize) -> Option<Meta> {
        let meta = part(file, start + HEAD, start + HEAD + 64).ok()?;
        let page = word(&meta, 8).ok()?;
        let known = short(file, start + 8) == Ok(META)
            && word(&meta, 0) == Ok(MAGIC as usize)
            && word(&meta, 4) == Ok(FORMAT as usize)
            && long(&meta, 56) == Ok(fnv(&meta[..56]))
            && PAGES.contains(&page)
            && (start == 0 || start == page);
        known.then_some(Meta { page, root: long(&meta, 16).ok()?, transaction: long(&meta, 48).ok()? })
    }
}

fn part(bytes: &Bytes, from: usize, to: usize) -> Result<Bytes> {
    if from <= to && to <= bytes.len() { Ok(bytes.slice(from..to)) } else { Err(Malformed("the file is truncated")) }
}

fn fixed<const N: usize>(bytes: &Bytes, at: usize) -> Result<[u8; N]> {
    let found = bytes.get(at..).and_then(|rest| rest.first_chunk());
    found.copied().ok_or(Malformed("the file is truncated"))
}

fn short(bytes: &Bytes, at: usize) -> Result<u16> {
    fixed(bytes, at).map(u16::from_le_bytes)
}

fn word(bytes: &Bytes, at: usize) -> Result<usize> {
    fixed(bytes, at).map(|word| u32::from_le_bytes(word) as usize)
}

fn long(bytes: &Bytes, at: usize) -> Result<u64> {
    fixed(bytes, at).map(u64::from_le_bytes)
}

/// Whatever else a file has that it should not.
pub fn malformed<E>(what: &'static str) -> impl FnOnce(E) -> Malformed {
    move |_| Malformed(what)
}
