//! The archives of volumes that nodes send, and that backups hold.

use std::io::{self, Read};

use volume_transfer::archive::{Attributes, Data, Entry, ExtendedAttribute, Extent, Kind, Sink as _, Writer};
use volume_transfer::archive::{is_plain, read_volume};

use super::Target;

pub const TARGETS: &[Target] =
    &[Target { name: "volume-archive", words: &[], inputs: 2000, corpus: archives, run: archive }];

fn archives() -> Vec<Vec<u8>> {
    let sparse = Data { size: 1 << 40, extents: vec![Extent { offset: 4096, length: 9 }], hides_holes: false };
    let long = format!("pvc-1/{}", "n".repeat(120));
    let extended = vec![ExtendedAttribute { name: b"user.a=b".to_vec(), value: b"c\n".to_vec() }];
    let attributes = Attributes { extended, ..Attributes::default() };
    let archive = |kind: Kind| {
        let mut bytes = Vec::new();
        for (path, kind) in [("pvc-1", Kind::Directory), (&long, kind)] {
            let entry = Entry { path: path.into(), kind, attributes: attributes.clone() };
            assert!(Writer::new(&mut bytes).add(&entry, &mut io::repeat(1)).is_ok());
        }
        bytes
    };
    [Kind::File(sparse), Kind::HardLink(long.clone().into()), Kind::SymbolicLink("/etc".into())].map(archive).into()
}

fn archive(mut input: &[u8]) {
    let mut check = |entry: &Entry, _: &mut dyn Read| {
        assert!(is_plain(&entry.path) && entry.path.starts_with("pvc-1"));
        if let Kind::HardLink(target) = &entry.kind {
            assert!(is_plain(target) && target.starts_with("pvc-1"));
        }
        Ok(())
    };
    drop(read_volume(&mut input, "pvc-1", &mut check));
}
