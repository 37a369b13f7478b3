//! An object's encoded bytes in memory. Similar objects, such as the Pods of one template, share most of them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use store::Pinned;

use super::delta::{self, Index};
use crate::storage::{self, Layout};

/// Objects of other sizes are kept whole: small ones save too little, and large ones are rarely alike.
const SHARED_SIZES: Range<usize> = 256..32 << 10;
const _: () = assert!(SHARED_SIZES.end - 1 <= delta::MAX_BYTES);
/// Objects are compared with a base whose size is in the same interval of this width.
const SIZE_CLASS: usize = 128;
/// A base is replaced once its deltas add up to this many times its size. So a poor one does not last, and bases add
/// little to the deltas.
const DELTAS_PER_BASE: usize = 12;
/// The most bases of a resource that new objects are compared with.
const MAX_BASES: usize = 64;

/// Immutable bytes.
#[derive(Clone, Debug)]
pub enum Content {
    Whole(Bytes),
    Shared(Shared),
}

/// Bytes that are mostly elsewhere. A separate enum keeps `Content` as small as `Bytes`.
#[derive(Clone, Debug)]
pub enum Shared {
    Delta {
        base: Arc<Bytes>,
        delta: Arc<[u8]>,
    },
    /// The stored form in the store's files. Reading it inserts the resource version at the offset `metadata`.
    Stored {
        value: Pinned,
        metadata: u32,
        length: u32,
    },
}

impl Content {
    pub fn len(&self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Shared(Shared::Delta { delta, .. }) => delta::target_len(delta),
            Self::Shared(Shared::Stored { length, .. }) => *length as usize,
        }
    }

    /// The size of the delta, or 0 without one.
    pub fn delta_len(&self) -> usize {
        if let Self::Shared(Shared::Delta { delta, .. }) = self { delta.len() } else { 0 }
    }

    /// The bytes in one piece, which may take a copy.
    pub fn to_bytes(&self) -> Bytes {
        if let Self::Whole(bytes) = self {
            return bytes.clone();
        }
        let mut bytes = Vec::with_capacity(self.len());
        self.append_to(&mut bytes);
        bytes.into()
    }

    pub fn append_to(&self, out: &mut Vec<u8>) {
        out.reserve(self.len());
        self.visit(|part| out.extend_from_slice(part));
    }

    /// Appends the bytes in `range` that are outside `cut`. `cut` is empty or within `range`.
    pub fn append_part(&self, out: &mut Vec<u8>, range: Range<usize>, cut: Range<usize>) {
        let cut = if cut.is_empty() { range.end..range.end } else { cut };
        out.reserve(range.len() - cut.len());
        let mut at = 0;
        self.visit(|part| {
            for kept in [range.start..cut.start, cut.end..range.end] {
                let (start, end) = (kept.start.max(at), kept.end.min(at + part.len()));
                if start < end {
                    out.extend_from_slice(&part[start - at..end - at]);
                }
            }
            at += part.len();
        });
    }

    pub fn starts_with(&self, mut prefix: &[u8]) -> bool {
        let mut matches = prefix.len() <= self.len();
        self.visit(|part| {
            if matches && !prefix.is_empty() {
                let head;
                (head, prefix) = prefix.split_at(part.len().min(prefix.len()));
                matches = part.starts_with(head);
            }
        });
        matches
    }

    fn visit(&self, mut visit: impl FnMut(&[u8])) {
        match self {
            Self::Whole(bytes) => visit(bytes),
            Self::Shared(Shared::Delta { base, delta }) => delta::decode(base, delta, visit),
            Self::Shared(Shared::Stored { value, metadata, .. }) => {
                storage::visit_wire(&value.value(), Layout { metadata: *metadata as usize }, value.revision(), visit);
            }
        }
    }
}

/// Recent objects of one resource in one encoding, by size class. New objects are stored as deltas of them.
#[derive(Default)]
pub struct Bases(Mutex<BTreeMap<usize, Base>>);

struct Base {
    bytes: Arc<Bytes>,
    index: Index,
    delta_bytes: usize,
}

impl Bases {
    /// Returns the bytes as a delta if that at least halves them. So even a base that only one object still uses
    /// wastes only about half of that object's size.
    pub fn share(&self, bytes: Bytes) -> Content {
        if !SHARED_SIZES.contains(&bytes.len()) {
            return Content::Whole(bytes);
        }
        let (class, mut bases) = (bytes.len() / SIZE_CLASS, self.0.lock());
        if let Some(base) = bases.get_mut(&class).filter(|base| base.delta_bytes < DELTAS_PER_BASE * bytes.len())
            && let Some(delta) = delta::encode(&base.bytes, &base.index, &bytes, bytes.len() / 2)
        {
            base.delta_bytes += delta.len();
            return Content::Shared(Shared::Delta { base: base.bytes.clone(), delta });
        }
        if bases.len() == MAX_BASES && !bases.contains_key(&class) {
            bases.pop_last();
        }
        bases.insert(class, Base { index: Index::of(&bytes), bytes: Arc::new(bytes.clone()), delta_bytes: 0 });
        Content::Whole(bytes)
    }

    /// Frees the indexes, and the bases that no object uses.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(number: usize) -> Bytes {
        let fields: Vec<String> = (0..60).map(|field| format!(r#""field-{field}":"value-{}""#, field * 37)).collect();
        format!(r#"{{"name":"pod-{number:05}",{},"uid":"{:08x}"}}"#, fields.join(","), number * 7919).into()
    }

    #[test]
    fn similar_objects_take_a_fraction_of_their_size() {
        let (bases, mut stored) = (Bases::default(), 0);
        for number in 0..2000 {
            let content = bases.share(object(number));
            assert_eq!((content.to_bytes(), content.len()), (object(number), object(number).len()));
            stored += if content.delta_len() == 0 { content.len() } else { content.delta_len() };
        }
        assert!(stored < 2000 * object(0).len() / 20, "{stored}");
    }

    #[test]
    fn cuts_and_prefixes_cross_the_parts_of_a_delta() {
        let (bases, whole) = (Bases::default(), object(12_345));
        bases.share(object(1));
        let content = bases.share(whole.clone());
        assert!(content.delta_len() > 0);
        for start in 0..=whole.len() {
            for end in [start, (start + 21).min(whole.len()), whole.len()] {
                let mut out = b"before".to_vec();
                let range = start / 2..end.midpoint(whole.len());
                content.append_part(&mut out, range.clone(), start..end);
                assert_eq!(out, [b"before", &whole[range.start..start], &whole[end..range.end]].concat());
            }
            assert!(content.starts_with(&whole[..start]) && !content.starts_with(&[&whole[..start], b"\0"].concat()));
        }
    }

    #[test]
    fn bases_are_bounded() {
        let bases = Bases::default();
        (0..400).for_each(|class| drop(bases.share(vec![0; class * SIZE_CLASS].into())));
        assert!((1..=MAX_BASES).contains(&bases.0.lock().len()));
    }
}
