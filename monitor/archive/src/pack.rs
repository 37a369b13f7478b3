//! Packs: files that hold many small segments, so that neither files nor memory grow with the number of partitions.
//!
//! A pack is a sealed segment of the partition [`UNREADABLE`], which releases without packs count and expire but never
//! read. Its one record has the group as metadata, and the directory as body. The segment files follow, unchanged.
//!
//! A directory entry is a segment's ID (u64), `first` and `last` (i64), its length (u64), the length of its partition's
//! name (u16), and that name. All numbers are little-endian.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::format::{self, RecordHeader, SegmentHeader};
use crate::index::{Index, Segment, Selection, pack_partition};
use crate::{Archive, Record, UNREADABLE};

/// Where a pack is written before it gets its name.
pub(crate) const TEMPORARY: &str = "pack.tmp";

/// Where a packed segment starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub pack: u64,
    pub offset: u64,
}

/// Called with the partition, the summary and the place of each segment in a pack.
pub(crate) type MemberVisitor<'a> = dyn FnMut(&str, Segment, Place) + 'a;

/// Reads the group of a pack from a file that is positioned behind its header.
pub(crate) fn read_group(file: &mut File) -> io::Result<String> {
    let mut group = Vec::new();
    RecordHeader::read(file, &mut group)?;
    Ok(String::from_utf8_lossy(&group).into_owned())
}

fn encode_entry(partition: &str, segment: &Segment, directory: &mut Vec<u8>) {
    directory.extend(segment.id.to_le_bytes());
    directory.extend(segment.first.to_le_bytes());
    directory.extend(segment.last.to_le_bytes());
    directory.extend(segment.length.to_le_bytes());
    // A name has at most `MAX_NAME` bytes.
    directory.extend((partition.len() as u16).to_le_bytes());
    directory.extend_from_slice(partition.as_bytes());
}

/// The first entry of a directory, and the rest.
fn decode_entry(bytes: &[u8]) -> Option<(&str, Segment, &[u8])> {
    let (id, bytes) = bytes.split_first_chunk::<8>()?;
    let (first, bytes) = bytes.split_first_chunk::<8>()?;
    let (last, bytes) = bytes.split_first_chunk::<8>()?;
    let (length, bytes) = bytes.split_first_chunk::<8>()?;
    let (name_length, bytes) = bytes.split_first_chunk::<2>()?;
    let (name, rest) = bytes.split_at_checked(usize::from(u16::from_le_bytes(*name_length)))?;
    let segment = Segment {
        id: u64::from_le_bytes(*id),
        first: i64::from_le_bytes(*first),
        last: i64::from_le_bytes(*last),
        length: u64::from_le_bytes(*length),
        is_open: false,
    };
    Some((std::str::from_utf8(name).ok()?, segment, rest))
}

impl Archive {
    /// Visits the directory of a pack.
    pub(crate) fn members(&self, pack: u64, visit: &mut MemberVisitor<'_>) -> io::Result<()> {
        let (mut input, mut directory) = (BufReader::new(File::open(self.path(pack))?), Vec::new());
        SegmentHeader::read(&mut input)?;
        let header = RecordHeader::read(&mut input, &mut Vec::new())?;
        header.body.read(&mut input, &mut directory)?;
        let mut offset = SegmentHeader::size(UNREADABLE) + header.size + u64::from(header.body.stored);
        let mut bytes = directory.as_slice();
        while let Some((partition, segment, rest)) = decode_entry(bytes) {
            visit(partition, segment, Place { pack, offset });
            (bytes, offset) = (rest, offset.saturating_add(segment.length));
        }
        Ok(())
    }

    /// Finds a segment that was packed after a reader learned of it.
    pub(crate) fn find_packed(&self, id: u64) -> Option<Place> {
        let mut packs: Vec<u64> = self.index.lock().packs().map(|(_, pack)| pack.id).collect();
        packs.sort_unstable();
        packs.into_iter().rev().take_while(|pack| *pack > id).find_map(|pack| {
            let mut found = None;
            let _ = self.members(pack, &mut |_, segment, place| {
                if segment.id == id {
                    found = Some(place);
                }
            });
            found
        })
    }

    /// Packs small segments until there is room for another, and removes surplus packs. After an error, the segments
    /// stay as they are.
    pub(crate) fn make_room(&self, index: &mut Index) -> io::Result<()> {
        while let Some(mut selection) = index.select_for_pack(self.options.segment_bytes()) {
            let ids: BTreeSet<u64> = selection.members.iter().map(|(_, segment)| segment.id).collect();
            selection.members.retain(|(_, segment)| !matches!(self.path(segment.id).try_exists(), Ok(false)));
            if !selection.members.is_empty() {
                let temporary = self.dir.join(TEMPORARY);
                let written = self.write_pack(index.next_id, &selection, &temporary);
                let pack = written.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
                index.put(&pack_partition(&selection.group), pack);
            }
            self.delete(index, &|_, segment| ids.contains(&segment.id));
            while let Some(pack) = index.surplus_pack(self.options.max_packs()) {
                self.evict(index, &BTreeSet::from([pack]));
            }
        }
        Ok(())
    }

    /// Writes a pack durably, because its members are removed next.
    fn write_pack(&self, id: u64, selection: &Selection, temporary: &Path) -> io::Result<Segment> {
        let (mut directory, mut first, mut last, mut length) = (Vec::new(), i64::MAX, i64::MIN, 0);
        for (partition, segment) in &selection.members {
            encode_entry(partition, segment, &mut directory);
            (first, last, length) = (first.min(segment.first), last.max(segment.last), length + segment.length);
        }
        let record = Record { first, last, meta: selection.group.as_bytes(), body: &directory };
        let record = format::encode_record(&record, false);
        length += SegmentHeader::size(UNREADABLE) + record.len() as u64;

        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(temporary)?;
        let (mut output, mut content) = (BufWriter::new(&file), Vec::new());
        output.write_all(&SegmentHeader { partition: UNREADABLE.to_owned(), first, last, length }.encode())?;
        output.write_all(&record)?;
        for (_, segment) in &selection.members {
            let mut read = || {
                content.clear();
                File::open(self.path(segment.id)).map(|file| file.take(segment.length).read_to_end(&mut content))
            };
            // What cannot be read twice becomes zeros, which a scan reports as damage.
            if read()?.is_err() {
                let _ = read()?;
            }
            content.resize(usize::try_from(segment.length).map_err(io::Error::other)?, 0);
            output.write_all(&content)?;
        }
        output.flush()?;
        file.sync_data()?;
        fs::rename(temporary, self.path(id))?;
        // Not all file systems can sync a directory.
        let _ = File::open(&self.dir).and_then(|dir| dir.sync_all());
        Ok(Segment { id, first, last, length, is_open: false })
    }
}
