//! A reader's list of segments. It includes those in packs, which the archive does not keep in memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::{Bound, ControlFlow, RangeInclusive};

use crate::format::SegmentHeader;
use crate::index::{Segment, is_internal};
use crate::pack::Place;
use crate::read::SegmentReader;
use crate::{Archive, Partition, Visitor};

/// The segments that [`Archive::view`] selected. It holds no lock, and later appends are not in it.
pub struct View<'a> {
    archive: &'a Archive,
    /// Oldest first.
    partitions: BTreeMap<String, Vec<Member>>,
    /// One for each pack whose segments are missing because it is damaged.
    pub warnings: Vec<String>,
}

struct Member {
    segment: Segment,
    /// `None` if it has its own file.
    place: Option<Place>,
}

fn overlaps(range: &RangeInclusive<i64>, first: i64, last: i64) -> bool {
    first <= *range.end() && last >= *range.start()
}

fn with_prefix<'a, T>(map: &'a BTreeMap<String, T>, prefix: &str) -> Vec<(&'a String, &'a T)> {
    let from_prefix = map.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    from_prefix.take_while(|(name, _)| name.starts_with(prefix)).collect()
}

impl Archive {
    /// Lists the segments that overlap `range`, of the partitions whose names start with `prefix`. This reads the
    /// directories of packs, so use one view for all partitions of a request.
    pub fn view(&self, prefix: &str, range: RangeInclusive<i64>) -> View<'_> {
        let (mut partitions, mut warnings) = (BTreeMap::<String, Vec<Member>>::new(), Vec::new());
        // A file in the directory's place hides no history.
        let failure = self.build_index().err().filter(|error| error.kind() != io::ErrorKind::NotADirectory);
        warnings.extend(failure.map(|error| format!("cannot read history: {error}")));
        let mut add = |partition: &str, segment: Segment, place: Option<Place>| {
            if partition.starts_with(prefix) && overlaps(&range, segment.first, segment.last) {
                let members = partitions.entry(partition.to_owned()).or_insert_with(|| Vec::with_capacity(1));
                members.push(Member { segment, place });
            }
        };
        let index = self.index.lock();
        for (name, segments) in with_prefix(&index.partitions, prefix) {
            if !is_internal(name) {
                segments.iter().for_each(|segment| add(name, *segment, None));
            }
        }
        let packs: Vec<u64> = index
            .packs()
            .filter(|(group, _)| group.starts_with(prefix) || prefix.starts_with(*group))
            .filter(|(_, pack)| overlaps(&range, pack.first, pack.last))
            .map(|(_, pack)| pack.id)
            .collect();
        let expired_before = index.expired_before;
        drop(index);
        for pack in packs {
            let listed = self.members(pack, &mut |partition, segment, place| {
                if expired_before.is_none_or(|oldest| segment.last >= oldest) {
                    add(partition, segment, Some(place));
                }
            });
            match listed {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    warnings.push(self.problems.failed_read(&self.path(pack), &error));
                }
                _ => {}
            }
        }
        for members in partitions.values_mut() {
            // A crash while packing leaves two copies, of which one may have grown since.
            members.sort_by_key(|member| (member.segment.id, Reverse(member.segment.length)));
            members.dedup_by_key(|member| member.segment.id);
        }
        View { archive: self, partitions, warnings }
    }

    /// Opens the file that has a segment now, and returns the segment's place if that is a pack.
    pub(crate) fn open_segment(&self, id: u64, place: Option<Place>) -> io::Result<(File, Option<Place>)> {
        match File::open(self.path(place.map_or(id, |place| place.pack))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && place.is_none() => {
                let place = self.find_packed(id).ok_or(error)?;
                Ok((File::open(self.path(place.pack))?, Some(place)))
            }
            opened => Ok((opened?, place)),
        }
    }
}

impl View<'_> {
    /// The partitions whose names start with `prefix`, sorted by name. They summarize the view's segments only.
    pub fn partitions(&self, prefix: &str) -> Vec<Partition> {
        let summary = |(name, members): (&String, &Vec<Member>)| {
            let size = |it: &Member| if it.place.is_some() { it.segment.length } else { it.segment.disk_bytes() };
            Partition {
                name: name.clone(),
                bytes: members.iter().map(size).sum(),
                first: members.iter().map(|member| member.segment.first).min().unwrap_or(0),
                last: members.iter().map(|member| member.segment.last).max().unwrap_or(0),
            }
        };
        with_prefix(&self.partitions, prefix).into_iter().map(summary).collect()
    }

    /// Visits the records of a partition that overlap `range`, in the order of their appends, and returns a warning
    /// for each damaged file.
    pub fn scan(&self, partition: &str, range: RangeInclusive<i64>, visit: &mut Visitor<'_>) -> Vec<String> {
        let (archive, mut warnings) = (self.archive, Vec::new());
        let members = self.partitions.get(partition).into_iter().flatten();
        for Member { segment, place } in members.filter(|it| overlaps(&range, it.segment.first, it.segment.last)) {
            let (file, place) = match archive.open_segment(segment.id, *place) {
                Ok(opened) => opened,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => {
                    let path = archive.path(place.map_or(segment.id, |place| place.pack));
                    warnings.push(archive.problems.failed_read(&path, &error));
                    continue;
                }
            };
            let (file_id, start) = place.map_or((segment.id, 0), |place| (place.pack, place.offset));
            let mut reader = SegmentReader::new(file, start.saturating_add(SegmentHeader::size(partition)));
            let flow = reader.visit(file_id, start.saturating_add(segment.length), &mut |entry| {
                if overlaps(&range, entry.first, entry.last) { visit(entry) } else { ControlFlow::Continue(()) }
            });
            if let Some(error) = reader.damage {
                warnings.push(archive.problems.failed_read(&archive.path(file_id), &error));
                // Records behind a damaged header would be unreachable.
                archive.seal(&mut archive.index.lock(), partition, segment.id);
            }
            if flow.is_break() {
                break;
            }
        }
        warnings
    }
}
