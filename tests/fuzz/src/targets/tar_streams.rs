//! Tar streams, as the lenient and the strict reader take them.

use std::io::{self, Cursor, Read as _};

use tar::{EntryType, Header};
use tar_stream::Reader;

use super::{Target, must, seen};

pub const TARGETS: &[Target] = &[Target { name: "tar-stream", words: WORDS, inputs: 1000, corpus, run }];

#[rustfmt::skip]
const WORDS: &[&str] = &[
    "ustar\0", "ustar  \0", "tar\0", "77777777777", "18446744073709551615", "size=", "uid=-", "mtime=", "linkpath=",
    "GNU.sparse.name=", "GNU.sparse.offset=", "GNU.sparse.numbytes=", "SCHILY.xattr.", ",",
];
const BLOCK: usize = 512;
/// In the place of a checksum, this stands for the correct one. So a mutation of a header gets past the check.
const ANY_CHECKSUM: [u8; 8] = *b"checksum";
/// Holes can make a file of any size.
const MAX_EXPANDED_BYTES: u64 = 64 << 10;

fn member(mut header: Header, kind: EntryType, content: &[u8]) -> Vec<u8> {
    must(header.set_path("a/b"));
    header.set_entry_type(kind);
    header.set_size(content.len() as u64);
    header.as_old_mut().cksum = ANY_CHECKSUM;
    let mut bytes = [header.as_bytes(), content].concat();
    bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
    bytes
}

fn corpus() -> Vec<Vec<u8>> {
    let file = |content: &[u8]| member(Header::new_ustar(), EntryType::Regular, content);
    // Each record's length has two digits.
    let pax = |records: &[&str], content: &[u8]| {
        let records: String = records.iter().map(|record| format!("{} {record}\n", record.len() + 4)).collect();
        [member(Header::new_ustar(), EntryType::XHeader, records.as_bytes()), file(content)].concat()
    };
    let gnu = |kind, content: &[u8]| member(Header::new_gnu(), kind, content);
    let mut sparse = Header::new_gnu();
    if let Some(header) = sparse.as_gnu_mut() {
        header.set_real_size(99);
        header.sparse[0].set_offset(7);
        header.sparse[0].set_length(2);
        header.set_is_extended(false);
    }
    let all = vec![
        [file(b"hi"), member(Header::new_old(), EntryType::Directory, b""), vec![0; 2 * BLOCK]].concat(),
        [gnu(EntryType::GNULongName, b"c\0"), gnu(EntryType::GNULongLink, b"d\0"), gnu(EntryType::Link, b"")].concat(),
        member(sparse, EntryType::GNUSparse, b"hi"),
        pax(&["path=c/d", "size=2", "uid=1000", "mtime=1.5", "SCHILY.xattr.user.a=b"], b"hi"),
        pax(&["GNU.sparse.size=99", "GNU.sparse.offset=7", "GNU.sparse.numbytes=2"], b"hi"),
        pax(&["GNU.sparse.size=99", "GNU.sparse.map=7,1,20,1"], b"hi"),
        pax(&["GNU.sparse.major=1", "GNU.sparse.realsize=99"], format!("{:\0<BLOCK$}hi", "1\n7\n2\n").as_bytes()),
    ];
    all.iter().for_each(|seed| must(read(Reader::strict(&with_checksums(seed)[..]))));
    all
}

fn with_checksums(input: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for block in bytes.as_chunks_mut::<BLOCK>().0 {
        let mut header = Header::from_byte_slice(block).clone();
        if header.as_old().cksum == ANY_CHECKSUM {
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    bytes
}

fn run(input: &[u8]) {
    let bytes = with_checksums(input);
    seen((read(Reader::new(&bytes[..])), read(Reader::strict(&bytes[..]))));
    let mut reader = Reader::new(Cursor::new(&bytes));
    while matches!(reader.next_entry(), Ok(Some(_))) && reader.seek_past_content().is_ok() {}
}

fn read(mut reader: Reader<&[u8]>) -> io::Result<()> {
    while let Some(entry) = reader.next_entry()? {
        let mut end = 0;
        for extent in &entry.extents {
            assert!(extent.offset >= end, "extents overlap");
            end = extent.offset + extent.length;
        }
        assert!(end <= entry.size, "an extent is outside of its file");
        seen((entry.device(), entry.pax.xattrs().count()));
        if entry.size <= MAX_EXPANDED_BYTES {
            assert_eq!(io::copy(&mut reader.file(&entry).take(entry.size + 1), &mut io::sink())?, entry.size);
        } else {
            assert_eq!(io::copy(&mut reader, &mut io::sink())?, entry.stored());
        }
    }
    Ok(())
}
