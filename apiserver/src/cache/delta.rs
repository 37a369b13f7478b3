//! Encodes bytes as their difference from similar bytes, the base.
//!
//! A delta is the total length, followed by steps. A step is a literal's length, the literal, and then the offset and
//! length of a run of the base. Each number is a little-endian `u16`.

use std::sync::Arc;

/// The largest base or target, in bytes.
pub const MAX_BYTES: usize = u16::MAX as usize;

/// Runs are found by the hash of this many bytes. Only every `WORD`th position of a base is indexed.
const WORD: usize = size_of::<u64>();
/// A shorter run saves too little to pay for its step.
const MIN_RUN: usize = 16;
const INDEX_BITS: u32 = 10;

/// Finds where a base has given bytes.
pub struct Index(Box<[u16; 1 << INDEX_BITS]>);

impl Index {
    /// `base` has at most [`MAX_BYTES`].
    pub fn of(base: &[u8]) -> Self {
        let mut offsets = Box::new([0; 1 << INDEX_BITS]);
        for (number, word) in base.as_chunks().0.iter().enumerate() {
            offsets[slot(*word)] = (number * WORD) as u16;
        }
        Self(offsets)
    }
}

fn slot(word: [u8; WORD]) -> usize {
    (u64::from_le_bytes(word).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - INDEX_BITS)) as usize
}

/// The delta that turns `base` into `target`, or `None` if it would be larger than `limit` or `target` is too long.
pub fn encode(base: &[u8], index: &Index, target: &[u8], limit: usize) -> Option<Arc<[u8]>> {
    let mut delta = Vec::with_capacity(limit);
    delta.extend_from_slice(&u16::try_from(target.len()).ok()?.to_le_bytes());
    // `done` bytes of the target are encoded, and the last run ended at `base_done`.
    let (mut done, mut base_done, mut at) = (0, 0, 0);
    while let Some(word) = target[at..].first_chunk() {
        if delta.len() + at - done > limit {
            return None;
        }
        // Most differences, such as UIDs and times, keep their length. The base then continues in step.
        let candidates = [base_done + at - done, usize::from(index.0[slot(*word)])];
        let found = candidates.into_iter().find_map(|offset| {
            let rest = base.get(offset..).filter(|rest| rest.first_chunk() == Some(word))?;
            let before = common_suffix(&base[..offset], &target[done..at]);
            let length = before + common_prefix(rest, &target[at..]);
            (length >= MIN_RUN).then_some((before, offset - before, length))
        });
        let Some((before, offset, length)) = found else {
            at += 1;
            continue;
        };
        put_step(&mut delta, &target[done..at - before], offset, length);
        (done, base_done) = (at - before + length, offset + length);
        at = done;
    }
    if done < target.len() {
        put_step(&mut delta, &target[done..], 0, 0);
    }
    (delta.len() <= limit).then(|| delta.into())
}

fn put_step(delta: &mut Vec<u8>, literal: &[u8], offset: usize, length: usize) {
    delta.extend_from_slice(&(literal.len() as u16).to_le_bytes());
    delta.extend_from_slice(literal);
    delta.extend_from_slice(&(offset as u16).to_le_bytes());
    delta.extend_from_slice(&(length as u16).to_le_bytes());
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let words = a.as_chunks::<WORD>().0.iter().zip(b.as_chunks().0);
    let whole = WORD * words.take_while(|(a, b)| a == b).count();
    whole + a[whole..].iter().zip(&b[whole..]).take_while(|(a, b)| a == b).count()
}

fn common_suffix(a: &[u8], b: &[u8]) -> usize {
    a.iter().rev().zip(b.iter().rev()).take_while(|(a, b)| a == b).count()
}

fn take_number(rest: &mut &[u8]) -> Option<usize> {
    let (number, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(u16::from_le_bytes(*number).into())
}

/// The length of the target that a delta encodes.
pub fn target_len(mut delta: &[u8]) -> usize {
    take_number(&mut delta).unwrap_or(0)
}

/// Calls `visit` with the target's consecutive parts. `delta` is a result of [`encode`] for this base.
pub fn decode(base: &[u8], mut delta: &[u8], mut visit: impl FnMut(&[u8])) {
    take_number(&mut delta);
    while let Some(length) = take_number(&mut delta) {
        let literal;
        (literal, delta) = delta.split_at(length);
        visit(literal);
        if let (Some(offset), Some(length)) = (take_number(&mut delta), take_number(&mut delta)) {
            visit(&base[offset..offset + length]);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    struct Random(u64);

    impl Random {
        fn below(&mut self, bound: usize) -> usize {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (self.0 >> 33) as usize % bound
        }

        fn bytes(&mut self, length: usize, alphabet: usize) -> Vec<u8> {
            (0..length).map(|_| self.below(alphabet) as u8).collect()
        }
    }

    fn round_trip(base: &[u8], target: &[u8]) -> usize {
        let delta = encode(base, &Index::of(base), target, 2 * target.len() + 8).unwrap();
        let mut decoded = Vec::new();
        decode(base, &delta, |part| decoded.extend_from_slice(part));
        assert!(decoded == target && target_len(&delta) == target.len());
        delta.len()
    }

    #[test]
    fn any_edits_are_restored() {
        let mut random = Random(1);
        for round in 0..3000 {
            let (alphabet, length) = ([1, 2, 256][round % 3], random.below(600));
            let base = random.bytes(length, alphabet);
            let mut target = base.clone();
            for _ in 0..random.below(6) {
                let start = random.below(target.len() + 1);
                let (end, length) = ((start + random.below(40)).min(target.len()), random.below(40));
                target.splice(start..end, random.bytes(length, alphabet));
            }
            round_trip(&base, &target);
        }
    }

    #[test]
    fn a_delta_has_little_more_than_what_differs() {
        let mut random = Random(2);
        let base = random.bytes(4000, 256);
        let mut target = base.clone();
        target.splice(3000..3036, random.bytes(36, 256));
        target.splice(2000..2100, []);
        target.splice(1000..1000, random.bytes(11, 256));
        assert!(round_trip(&base, &target) < 36 + 11 + 30);
    }

    #[test]
    fn limits_are_kept() {
        let mut random = Random(3);
        let (base, other) = (random.bytes(MAX_BYTES, 256), random.bytes(MAX_BYTES, 256));
        assert_eq!(round_trip(&base, &base), 8);
        round_trip(&base, &other);
        assert!(encode(&base, &Index::of(&base), &other, MAX_BYTES / 2).is_none());
        assert!(encode(&base, &Index::of(&base), &[&base[..], b"x"].concat(), MAX_BYTES).is_none());
    }
}
