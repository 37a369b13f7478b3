//! Writes entries as members of a tar archive.

use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use tar::{EntryType, Header};

use super::{BLOCK, BUFFER, Data, Entry, Extent, Kind, NANOS, STORAGE, Sink};

/// The longest name or link target that fits in a header.
const SHORT_NAME: usize = 100;

/// Writes members below `storage/`, but not the end of the archive.
pub struct Writer<'a> {
    out: &'a mut dyn Write,
    buffer: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        Self { out, buffer: vec![0; BUFFER] }
    }

    fn write_header(&mut self, mut header: Header, kind: EntryType, name: &[u8], size: u64) -> io::Result<()> {
        let name = &name[..name.len().min(SHORT_NAME)];
        header.as_old_mut().name[..name.len()].copy_from_slice(name);
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_cksum();
        self.out.write_all(header.as_bytes())
    }

    fn pad(&mut self, length: u64) -> io::Result<()> {
        self.out.write_all(&[0; BLOCK as usize][..(length.next_multiple_of(BLOCK) - length) as usize])
    }

    fn copy(&mut self, content: &mut dyn Read, length: u64) -> io::Result<()> {
        let mut left = length;
        while left > 0 {
            let piece = &mut self.buffer[..left.min(BUFFER as u64) as usize];
            content.read_exact(piece)?;
            self.out.write_all(piece)?;
            left -= piece.len() as u64;
        }
        self.pad(length)
    }
}

impl Sink for Writer<'_> {
    fn add(&mut self, entry: &Entry, content: &mut dyn Read) -> io::Result<()> {
        let (path, attributes) = (Path::new(STORAGE).join(&entry.path), &entry.attributes);
        let name = path.as_os_str().as_bytes();
        let mut header = Header::new_ustar();
        header.set_mode(attributes.mode);
        header.set_uid(attributes.uid.into());
        header.set_gid(attributes.gid.into());
        header.set_mtime(u64::try_from(attributes.modified / NANOS).unwrap_or(0));
        let plain = header.clone();

        let mut records = Records::default();
        records.add(b"mtime", time(attributes.modified).as_bytes());
        records.add(b"atime", time(attributes.accessed).as_bytes());
        for attribute in &attributes.extended {
            let escaped = attribute.name.iter().flat_map(|byte| match byte {
                b'%' => &b"%25"[..],
                b'=' => &b"%3D"[..],
                other => std::slice::from_ref(other),
            });
            let key: Vec<u8> = b"SCHILY.xattr.".iter().chain(escaped).copied().collect();
            records.add(&key, &attribute.value);
        }
        let (kind, data, target) = match &entry.kind {
            Kind::Directory => (EntryType::Directory, None, None),
            Kind::File(data) => (EntryType::Regular, Some(data), None),
            Kind::Fifo => (EntryType::Fifo, None, None),
            Kind::Whiteout => {
                header.set_device_major(0)?;
                header.set_device_minor(0)?;
                (EntryType::Char, None, None)
            }
            Kind::SymbolicLink(target) => (EntryType::Symlink, None, Some(target.clone())),
            Kind::HardLink(target) => (EntryType::Link, None, Some(Path::new(STORAGE).join(target))),
        };
        match target.as_ref().map(|target| target.as_os_str().as_bytes()) {
            Some(target) if target.len() > SHORT_NAME => records.add(b"linkpath", target),
            Some(target) => header.set_link_name_literal(target)?,
            None => {}
        }
        let mut map = Vec::new();
        if let Some(data) = data.filter(|data| data.stored() != data.size) {
            records.add(b"GNU.sparse.major", b"1");
            records.add(b"GNU.sparse.minor", b"0");
            records.add(b"GNU.sparse.name", name);
            records.add(b"GNU.sparse.realsize", data.size.to_string().as_bytes());
            map = sparse_map(data);
        } else if name.len() > SHORT_NAME {
            records.add(b"path", name);
        }
        if data.is_some_and(|data| data.hides_holes) {
            records.add(b"comment", super::read::HIDES_HOLES);
        }

        self.write_header(plain, EntryType::XHeader, b"PaxHeader", records.0.len() as u64)?;
        self.out.write_all(&records.0)?;
        self.pad(records.0.len() as u64)?;
        let stored = data.map_or(0, Data::stored);
        self.write_header(header, kind, name, map.len() as u64 + stored)?;
        self.out.write_all(&map)?;
        self.copy(content, stored)
    }
}

/// The content of a pax header.
#[derive(Default)]
struct Records(Vec<u8>);

impl Records {
    /// A record is `LENGTH KEY=VALUE\n`, and the length counts its own digits.
    fn add(&mut self, key: &[u8], value: &[u8]) {
        let rest = key.len() + value.len() + 3;
        let digits = |number: usize| number.ilog10() as usize + 1;
        let length = rest + digits(rest + digits(rest));
        self.0.extend([format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat());
    }
}

fn time(nanos: i128) -> String {
    format!("{}{}.{:09}", if nanos < 0 { "-" } else { "" }, nanos.abs() / NANOS, nanos.abs() % NANOS)
}

/// The blocks that precede a sparse file's content. An empty extent at the end gives GNU tar the file's size.
fn sparse_map(data: &Data) -> Vec<u8> {
    let end = Extent { offset: data.size, length: 0 };
    let mut map = format!("{}\n", data.extents.len() + 1).into_bytes();
    for Extent { offset, length } in data.extents.iter().chain([&end]) {
        map.extend(format!("{offset}\n{length}\n").bytes());
    }
    map.resize(map.len().next_multiple_of(BLOCK as usize), 0);
    map
}
