//! The in-memory list of segments, and the choice of which one the size cap removes. No IO.

use std::collections::{BTreeMap, BTreeSet};

/// A file occupies whole blocks, which also bounds the number of files under a size cap.
const BLOCK: u64 = 4096;
const MAX_EVICTED: usize = 1024;
/// Choosing a victim examines all partitions. With more than this many, small files are therefore removed together.
const MANY_PARTITIONS: usize = 512;

/// One file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Segment {
    pub id: u64,
    pub first: i64,
    pub last: i64,
    pub length: u64,
    /// Whether records may be appended.
    pub is_open: bool,
}

impl Segment {
    pub fn disk_bytes(&self) -> u64 {
        self.length.max(1).next_multiple_of(BLOCK)
    }
}

/// The segments of each partition, oldest first. No list is empty.
#[derive(Default)]
pub(crate) struct Index {
    pub partitions: BTreeMap<String, Vec<Segment>>,
    pub bytes: u64,
    pub next_id: u64,
    /// The latest time that the size cap removed, by partition.
    pub evicted: BTreeMap<String, i64>,
}

impl Index {
    /// Adds a segment, or updates the partition's newest one.
    pub fn put(&mut self, partition: &str, segment: Segment) {
        let segments = self.partitions.entry(partition.to_owned()).or_insert_with(|| Vec::with_capacity(1));
        if let Some(old) = segments.pop_if(|newest| newest.id == segment.id) {
            self.bytes -= old.disk_bytes();
        }
        segments.push(segment);
        self.bytes += segment.disk_bytes();
        self.next_id = self.next_id.max(segment.id.saturating_add(1));
    }

    /// Notes in `evicted` that these segments are about to be removed.
    pub fn note_evictions(&mut self, ids: &BTreeSet<u64>) {
        for (name, segments) in &self.partitions {
            let removed = segments.iter().filter(|segment| ids.contains(&segment.id));
            let Some(last) = removed.map(|segment| segment.last).max() else { continue };
            let name = if self.evicted.len() < MAX_EVICTED { name.clone() } else { String::new() };
            let latest = self.evicted.entry(name).or_insert(last);
            *latest = last.max(*latest);
        }
    }

    /// Removes the segments that `matches` selects, and returns their IDs.
    pub fn take(&mut self, matches: &dyn Fn(&str, &Segment) -> bool) -> Vec<u64> {
        let mut taken = Vec::new();
        self.partitions.retain(|name, segments| {
            for segment in segments.extract_if(.., |segment| matches(name, segment)) {
                self.bytes -= segment.disk_bytes();
                taken.push(segment.id);
            }
            !segments.is_empty()
        });
        taken
    }

    /// The segment to remove first: the oldest of the partition reached by descending into the largest group at each
    /// level of the names. Many small partitions of one group thus count as one large one.
    ///
    /// Among [many](MANY_PARTITIONS) partitions, the descent ends where no group has `step` bytes. The result is then
    /// the oldest `step` bytes of that level.
    pub fn victims(&self, step: u64) -> Option<BTreeSet<u64>> {
        let mut candidates: Vec<(Option<&str>, &[Segment])> =
            self.partitions.iter().map(|(name, segments)| (Some(name.as_str()), segments.as_slice())).collect();
        while candidates.len() > 1 {
            // The size and the oldest segment of each group.
            let mut groups: BTreeMap<Option<&str>, (u64, u64)> = BTreeMap::new();
            for (rest, segments) in &candidates {
                let (bytes, oldest) = groups.entry(split(*rest).0).or_insert((0, u64::MAX));
                *bytes += segments.iter().map(Segment::disk_bytes).sum::<u64>();
                *oldest = segments.first()?.id.min(*oldest);
            }
            // Among groups of about the same size, such as a CronJob's runs, the oldest loses.
            let most = groups.values().map(|(bytes, _)| *bytes).max()?;
            if most < step && self.partitions.len() > MANY_PARTITIONS {
                return Some(oldest(candidates.iter().flat_map(|(_, segments)| *segments), step));
            }
            let large = groups.into_iter().filter(|(_, (bytes, _))| *bytes >= most - most / 8);
            let (largest, _) = large.min_by_key(|(_, (_, oldest))| *oldest)?;
            candidates.retain_mut(|(rest, _)| {
                let (group, below) = split(*rest);
                *rest = below;
                group == largest
            });
        }
        Some(BTreeSet::from([candidates.first()?.1.first()?.id]))
    }
}

/// The IDs of the oldest segments, which together have at least `bytes` if all do.
fn oldest<'a>(segments: impl Iterator<Item = &'a Segment>, bytes: u64) -> BTreeSet<u64> {
    let mut sizes: Vec<(u64, u64)> = segments.map(|segment| (segment.id, segment.disk_bytes())).collect();
    sizes.sort_unstable();
    let mut sum = 0;
    sizes
        .into_iter()
        .take_while(|(_, size)| {
            sum += size;
            sum - size < bytes
        })
        .map(|(id, _)| id)
        .collect()
}

/// The first level of a name and the remaining levels. A name that has ended has neither.
fn split(name: Option<&str>) -> (Option<&str>, Option<&str>) {
    match name.and_then(|name| name.split_once('/')) {
        Some((group, below)) => (Some(group), Some(below)),
        None => (name, None),
    }
}
