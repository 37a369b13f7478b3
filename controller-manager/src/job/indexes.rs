//! Sets of completion indexes, and their text form in a Job's status (`1,3-5`).

use std::fmt;
use std::ops::RangeInclusive;

use util::sort::Sort;

/// A set of indexes, stored as sorted ranges that neither touch nor overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes(Vec<RangeInclusive<i32>>);

impl Indexes {
    /// Parses the text form. Drops malformed parts, and indexes from `completions` up: an elastic Job can shrink.
    pub fn parse(text: Option<&str>, completions: i32) -> Self {
        let ranges = text.unwrap_or_default().split(',').filter_map(|part| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some(first.parse().ok()?..=last.parse::<i32>().ok()?.min(completions - 1))
        });
        Self::merged(ranges.filter(|range| !range.is_empty()).collect())
    }

    fn merged(mut ranges: Vec<RangeInclusive<i32>>) -> Self {
        ranges.order_by_key(|range| *range.start());
        let mut merged: Vec<RangeInclusive<i32>> = Vec::with_capacity(ranges.len());
        for range in ranges {
            match merged.last_mut() {
                Some(last) if *range.start() - 1 <= *last.end() => *last = *last.start()..=*last.end().max(range.end()),
                _ => merged.push(range),
            }
        }
        Self(merged)
    }

    /// This set plus `more`.
    pub fn with(&self, more: impl Iterator<Item = i32>) -> Self {
        Self::merged(self.0.iter().cloned().chain(more.map(|index| index..=index)).collect())
    }

    pub fn union(&self, other: &Self) -> Self {
        Self::merged(self.0.iter().chain(&other.0).cloned().collect())
    }

    pub fn count(&self) -> i32 {
        self.0.iter().map(|range| range.end() - range.start() + 1).sum()
    }

    /// The number of indexes that are in both sets.
    pub fn count_common(&self, other: &Self) -> i32 {
        self.count() - (self.union(other).count() - other.count())
    }

    pub fn contains(&self, index: i32) -> bool {
        let position = self.0.partition_point(|range| *range.end() < index);
        self.0.get(position).is_some_and(|range| range.contains(&index))
    }

    /// The indexes below `completions` that are not in the set, in ascending order.
    pub fn missing(&self, completions: i32) -> impl Iterator<Item = i32> {
        let starts = std::iter::once(0).chain(self.0.iter().map(|range| range.end().saturating_add(1)));
        let ends = self.0.iter().map(|range| *range.start()).chain([completions]);
        starts.zip(ends).flat_map(move |(start, end)| start..end.min(completions))
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, range) in self.0.iter().enumerate() {
            let (first, last) = (range.start(), range.end());
            f.write_str(if position == 0 { "" } else { "," })?;
            match last - first {
                0 => write!(f, "{first}")?,
                1 => write!(f, "{first},{last}")?,
                _ => write!(f, "{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_normalized_and_cut_to_completions() {
        let cases = [
            ("", 5, ""),
            ("0,1,2", 5, "0-2"),
            ("0-1,3", 5, "0,1,3"),
            ("0,2-9,12", 5, "0,2-4"),
            ("x,1,4-2,-3", 5, "1"),
            ("0-3", 0, ""),
        ];
        for (text, completions, expected) in cases {
            assert_eq!(Indexes::parse(Some(text), completions).to_string(), expected, "{text}");
        }
    }

    #[test]
    fn set_operations() {
        let set = Indexes::parse(Some("1,3-5"), 9);
        assert_eq!(set.missing(8).collect::<Vec<_>>(), [0, 2, 6, 7]);
        assert_eq!((0..9).filter(|index| set.contains(*index)).collect::<Vec<_>>(), [1, 3, 4, 5]);
        assert_eq!(set.with([8, 2, 4].into_iter()).to_string(), "1-5,8");
        assert_eq!(set.count_common(&Indexes::parse(Some("0-3"), 9)), 2);
    }
}
