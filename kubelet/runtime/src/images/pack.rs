//! Writes a directory tree as a tar stream. Equal trees give equal streams.
//!
//! A running container may change the tree during the walk. Each entry is therefore opened relative to its parent's
//! descriptor, and no link is followed.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use tar::{EntryType, Header};
use tar_stream::Extent;

use super::recipe::{BUFFER, Recorder};
use crate::syscall::xattr;

const BLOCK: u64 = 512;
const WHITEOUT: &str = ".wh.";
const OPAQUE: &[u8] = b"trusted.overlay.opaque";
/// Attributes that belong to this machine and not to the file.
const LOCAL_XATTRS: [&[u8]; 3] = [b"trusted.overlay.", b"user.overlay.", b"security.selinux"];

/// Writes `root` and all below it as a complete tar archive, with hard links, devices and extended attributes.
///
/// `name` is the root's name in the archive. If it is empty, only the contents of the directory are written. A link at
/// `root` is not followed. Sockets are left out, as tar has no type for them.
pub fn pack_tree(root: &Path, name: &Path, out: &mut dyn Write) -> io::Result<()> {
    pack(root, name, Options::default(), out).map(drop)
}

/// How a tree is packed.
#[derive(Default)]
pub struct Options<'a> {
    /// Whether overlayfs's whiteouts and opaque directories become the `.wh.` entries of an image layer.
    pub is_layer: bool,
    /// Is told where file contents are in the stream. The tree then becomes a layer, so its sockets are deleted.
    pub recorder: Option<&'a Recorder>,
    /// Selects paths to leave out, with all below them.
    pub skip: Option<&'a (dyn Fn(&Path) -> bool + Sync)>,
}

/// Returns the total size of the files.
pub fn pack(root: &Path, name: &Path, options: Options<'_>, out: &mut dyn Write) -> io::Result<u64> {
    let out = BufWriter::with_capacity(BUFFER, out);
    let mut packer = Packer { out, options, links: HashMap::new(), size: 0 };
    let mut stack = Vec::from_iter(packer.add(root, name)?);
    while let Some(directory) = stack.last_mut() {
        let Some(child) = directory.remaining.pop() else {
            stack.pop();
            continue;
        };
        let (source, name) = (path_of(&directory.handle).join(&child), directory.name.join(&child));
        if packer.options.skip.is_some_and(|skip| skip(&name)) {
            continue;
        }
        match packer.add(&source, &name) {
            Ok(below) => stack.extend(below),
            // It was deleted after its directory was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io::Error::new(error.kind(), format!("pack /{}: {error}", name.display()))),
        }
    }
    write_end(&mut packer.out)?;
    packer.out.flush()?;
    Ok(packer.size)
}

/// A directory whose entries are being written.
struct Directory {
    handle: File,
    name: PathBuf,
    /// In descending order.
    remaining: Vec<OsString>,
}

struct Packer<'a, W: Write> {
    out: BufWriter<W>,
    options: Options<'a>,
    /// The first name of each file with several links, by device and inode.
    links: HashMap<(u64, u64), PathBuf>,
    size: u64,
}

fn path_of(handle: &File) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into()
}

impl<W: Write> Packer<'_, W> {
    /// Writes one entry. A directory is returned, so that its entries follow.
    fn add(&mut self, source: &Path, name: &Path) -> io::Result<Option<Directory>> {
        let handle = File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(source)?;
        let metadata = handle.metadata()?;
        let base = name.file_name().unwrap_or_default();
        if self.options.is_layer && base.as_bytes().starts_with(WHITEOUT.as_bytes()) {
            return Err(invalid("an image layer cannot contain a name that begins with .wh."));
        }
        if name.as_os_str().len() >= libc::PATH_MAX as usize {
            return Err(invalid("the path is too long"));
        }
        let kind = match metadata.mode() & libc::S_IFMT {
            libc::S_IFDIR => return self.add_directory(handle, &metadata, name).map(Some),
            libc::S_IFCHR if self.options.is_layer && metadata.rdev() == 0 => {
                let mut marker = OsString::from(WHITEOUT);
                marker.push(base);
                return self.add_marker(&name.with_file_name(marker)).map(|()| None);
            }
            libc::S_IFREG => EntryType::Regular,
            libc::S_IFLNK => EntryType::Symlink,
            libc::S_IFCHR => EntryType::Char,
            libc::S_IFBLK => EntryType::Block,
            libc::S_IFIFO => EntryType::Fifo,
            _ if self.options.recorder.is_some() => return fs::remove_file(source).map(|()| None),
            _ => return Ok(None),
        };
        self.add_file(&handle, &metadata, kind, name).map(|()| None)
    }

    fn add_marker(&mut self, name: &Path) -> io::Result<()> {
        write_header(&mut self.out, new_header(EntryType::Regular, 0, 0), name.as_os_str().as_bytes(), &[], &[])
    }

    #[expect(clippy::disallowed_methods, reason = "keeps only the names of any number of entries")]
    fn add_directory(&mut self, handle: File, metadata: &Metadata, name: &Path) -> io::Result<Directory> {
        let entries = fs::read_dir(path_of(&handle))?.map(|entry| Ok(entry?.file_name()));
        let mut remaining = entries.collect::<io::Result<Vec<_>>>()?;
        remaining.sort_unstable_by(|a, b| b.cmp(a));
        if !name.as_os_str().is_empty() {
            let xattrs = xattr::all(&path_of(&handle))?;
            let header = header_of(metadata, EntryType::Directory)?;
            write_header(&mut self.out, header, name.join("").as_os_str().as_bytes(), &[], &xattrs)?;
            if self.options.is_layer && xattrs.iter().any(|(key, value)| key == OPAQUE && value == b"y") {
                self.add_marker(&name.join(".wh..wh..opq"))?;
            }
        }
        Ok(Directory { handle, name: name.to_owned(), remaining })
    }

    fn add_file(&mut self, handle: &File, metadata: &Metadata, kind: EntryType, name: &Path) -> io::Result<()> {
        let (path, identity) = (name.as_os_str().as_bytes(), (metadata.dev(), metadata.ino()));
        if let Some(first) = self.links.get(&identity) {
            let header = header_of(metadata, EntryType::Link)?;
            // containerd sets the owner again for each link, which clears the file's capabilities.
            let xattrs = if kind == EntryType::Regular { xattr::all(&path_of(handle))? } else { Vec::new() };
            return write_header(&mut self.out, header, path, first.as_os_str().as_bytes(), &xattrs);
        }
        if metadata.nlink() > 1 {
            self.links.insert(identity, name.to_owned());
        }
        let header = header_of(metadata, kind)?;
        if kind == EntryType::Symlink {
            let target = nix::fcntl::readlinkat(handle, "")?.into_vec();
            return write_header(&mut self.out, header, path, &target, &[]);
        }
        let length = if kind == EntryType::Regular { metadata.len() } else { 0 };
        self.size = self.size.saturating_add(length);
        if self.options.is_layer && self.size > super::layer::BYTES_LIMIT {
            return Err(invalid("the layer is too large"));
        }
        let content = (length > 0).then(|| File::open(path_of(handle))).transpose()?;
        write_header(&mut self.out, header, path, &[], &xattr::all(&path_of(handle))?)?;
        let Some(content) = content else { return Ok(()) };
        if let Some(recorder) = self.options.recorder {
            self.out.flush()?;
            recorder.content(name, metadata.ino(), Extent { offset: 0, length });
        }
        // A file that has shrunk is filled up, because its header is already written.
        let copied = io::copy(&mut content.take(length), &mut self.out)?;
        io::copy(&mut io::repeat(0).take(length - copied), &mut self.out)?;
        write_padding(&mut self.out, length)
    }
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

/// A header that is owned by root and has no time.
pub fn new_header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

fn header_of(metadata: &Metadata, kind: EntryType) -> io::Result<Header> {
    let size = if kind == EntryType::Regular { metadata.len() } else { 0 };
    let mut header = new_header(kind, metadata.mode() & 0o7777, size);
    header.set_uid(metadata.uid().into());
    header.set_gid(metadata.gid().into());
    header.set_mtime(u64::try_from(metadata.mtime()).unwrap_or(0));
    header.set_device_major(libc::major(metadata.rdev()))?;
    header.set_device_minor(libc::minor(metadata.rdev()))?;
    Ok(header)
}

/// Writes `header`, after a PAX header if a name is too long for it or there are attributes.
pub fn write_header(
    out: &mut dyn Write,
    mut header: Header,
    path: &[u8],
    link: &[u8],
    xattrs: &[(Vec<u8>, Vec<u8>)],
) -> io::Result<()> {
    let mut records = Vec::new();
    let fields = header.as_old_mut();
    for (key, value, field) in [("path", path, &mut fields.name), ("linkpath", link, &mut fields.linkname)] {
        if value.len() > field.len() {
            records.extend(pax_record(key.as_bytes(), value));
        }
        field.iter_mut().zip(value).for_each(|(slot, byte)| *slot = *byte);
    }
    for (key, value) in xattrs {
        if !LOCAL_XATTRS.iter().any(|prefix| key.starts_with(prefix)) && !key.contains(&b'=') {
            records.extend(pax_record(&[b"SCHILY.xattr.", key.as_slice()].concat(), value));
        }
    }
    if !records.is_empty() {
        let length = records.len() as u64;
        write_header(out, new_header(EntryType::XHeader, 0o644, length), b"PaxHeaders.0/entry", &[], &[])?;
        out.write_all(&records)?;
        write_padding(out, length)?;
    }
    header.set_cksum();
    out.write_all(header.as_bytes())
}

/// `LENGTH KEY=VALUE\n`, where the length counts its own digits.
fn pax_record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let rest = key.len() + value.len() + 3;
    let digits = |number: usize| number.to_string().len();
    let length = rest + digits(rest + digits(rest));
    [format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat()
}

/// Fills the last block of an entry with `length` bytes of content.
pub fn write_padding(out: &mut dyn Write, length: u64) -> io::Result<()> {
    let padding = (BLOCK - length % BLOCK) % BLOCK;
    out.write_all([0; BLOCK as usize].get(..padding as usize).unwrap_or(&[]))
}

/// Ends an archive.
pub fn write_end(out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&[0; 2 * BLOCK as usize])
}
