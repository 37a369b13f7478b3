//! The reader's limits, its strict mode, holes and seeking.
#![allow(clippy::unwrap_used)]

use super::*;

fn member(kind: EntryType, content: &[u8]) -> Vec<u8> {
    let mut header = Header::new_ustar();
    header.set_path("f").unwrap();
    header.set_entry_type(kind);
    header.set_size(content.len() as u64);
    header.set_cksum();
    let mut bytes = [header.as_bytes().as_slice(), content].concat();
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

/// A PAX header. Each record is `KEY=VALUE`, with a length of two digits.
fn pax(records: &[&[u8]]) -> Vec<u8> {
    let mut content = Vec::new();
    for record in records {
        content.extend(format!("{} ", record.len() + 4).bytes());
        content.extend_from_slice(record);
        content.push(b'\n');
    }
    member(EntryType::XHeader, &content)
}

/// A sparse file of 8 bytes in format 1.0.
fn sparse(map: &str, data: &[u8]) -> Vec<u8> {
    let mut content = map.as_bytes().to_vec();
    content.resize(content.len().next_multiple_of(512), 0);
    content.extend_from_slice(data);
    [pax(&[b"GNU.sparse.major=1", b"GNU.sparse.realsize=8"]), member(EntryType::Regular, &content)].concat()
}

/// The number of entries, or the error.
fn count(mut reader: Reader<&[u8]>) -> Result<usize, String> {
    let mut entries = 0;
    while reader.next_entry().map_err(|error| error.to_string())?.is_some() {
        entries += 1;
    }
    Ok(entries)
}

#[test]
fn headers_are_limited_for_each_entry_and_content_is_not() {
    let (half, file) = (vec![b'a'; 1 << 19], member(EntryType::Regular, &vec![1; 2 << 20]));
    for kind in [EntryType::GNULongName, EntryType::GNULongLink, EntryType::XGlobalHeader] {
        let extension = member(kind, &half);
        let apart = [&extension[..], &file[..]].concat().repeat(3);
        assert_eq!(count(Reader::new(&apart[..])), Ok(3));
        for together in [extension.repeat(2), member(kind, b"").repeat(2049)] {
            let error = count(Reader::new(&together[..])).unwrap_err();
            assert_eq!(error, "the headers of an entry are larger than 1048576 bytes");
        }
    }
}

#[test]
fn a_sparse_map_is_limited_by_its_extents() {
    let map = |extents: usize| sparse(&format!("{extents}\n{}", "000000000000\n0\n".repeat(extents)), b"");
    assert_eq!(count(Reader::new(&map(MAX_EXTENTS)[..])), Ok(1));
    assert!(count(Reader::new(&map(MAX_EXTENTS + 1)[..])).unwrap_err().contains("more than 100000 extents"));
    assert_eq!(count(Reader::new(&sparse(&"0".repeat(600), b"")[..])).unwrap_err(), "malformed sparse map");
}

#[test]
fn holes_are_read_as_zeros() {
    let bytes = sparse("3\n1\n2\n4\n0\n5\n1\n", b"abc");
    let (mut reader, mut file) = (Reader::new(&bytes[..]), Vec::new());
    let entry = reader.next_entry().unwrap().unwrap();
    reader.file(&entry).read_to_end(&mut file).unwrap();
    assert_eq!(file, b"\0ab\0\0c\0\0");
    assert_eq!((entry.stored(), entry.has_holes()), (3, true));
}

#[test]
fn only_a_strict_reader_refuses_a_partial_block_and_a_negative_owner() {
    let file = member(EntryType::Regular, b"abc");
    let partial_end = [&file[..], &[0; 100][..]].concat();
    let negative_owner = [&pax(&[b"uid=-20"])[..], &file[..]].concat();
    for bytes in [&file[..515], &partial_end[..], &negative_owner[..]] {
        assert_eq!(count(Reader::new(bytes)), Ok(1));
        assert!(count(Reader::strict(bytes)).is_err());
    }
    assert_eq!(count(Reader::strict(&file[..])), Ok(1));
}

#[test]
fn only_a_strict_reader_refuses_an_extension_header_that_is_zeroed_or_last() {
    let file = member(EntryType::Regular, b"abc");
    for (kind, content) in [
        (EntryType::XHeader, &b"13 path=name\n"[..]),
        (EntryType::GNULongName, &b"name\0"[..]),
        (EntryType::GNULongLink, &b"name\0"[..]),
    ] {
        let (intact, zeroed) = (member(kind, content), member(kind, &vec![0; content.len()]));
        assert_eq!(count(Reader::strict(&[&intact[..], &file[..]].concat()[..])), Ok(1));
        for damaged in [[&zeroed[..], &file[..]].concat(), [&file[..], &intact[..]].concat()] {
            assert_eq!(count(Reader::new(&damaged[..])), Ok(1));
            assert!(count(Reader::strict(&damaged[..])).is_err(), "{kind:?}");
        }
    }
}

#[test]
fn records_keep_every_byte() {
    let bytes = [pax(&[b"SCHILY.xattr.\xff=a\nb"]), member(EntryType::Regular, b"")].concat();
    let entry = Reader::new(&bytes[..]).next_entry().unwrap().unwrap();
    assert_eq!(Vec::from_iter(entry.pax.records()), [(&b"SCHILY.xattr.\xff"[..], &b"a\nb"[..])]);
}

#[test]
fn seeking_finds_the_content_of_each_entry() {
    let mut reader = Reader::new(io::Cursor::new(member(EntryType::Regular, &[1; 600]).repeat(2)));
    let mut starts = Vec::new();
    while reader.next_entry().unwrap().is_some() {
        starts.push(reader.seek_past_content().unwrap());
    }
    assert_eq!(starts, [512, 2048]);
}
