//! Encodes bytes as their difference from similar bytes, the base.
//!
//! A delta is the total length, followed by steps. A step is a literal's length in one byte, the literal, and the
//! length of a run of the base. The run continues in step, as if the literal had replaced as many bytes, unless its
//! length has the flag [`JUMP`] and is followed by an offset. The other numbers are little-endian `u16`s.

use std::sync::Arc;

/// The largest base or target, in bytes.
pub const MAX_BYTES: usize = JUMP - 1;

const JUMP: usize = 1 << 15;
/// A longer literal takes several steps, with empty runs between them.
const MAX_LITERAL: usize = u8::MAX as usize;
/// Runs are found by the hash of this many bytes. Only every `WORD`th position of a base is indexed.
const WORD: usize = size_of::<u64>();
/// A shorter run elsewhere in the base saves too little to pay for the jump and the way back.
const MIN_JUMP_RUN: usize = 16;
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
    if target.len() > MAX_BYTES {
        return None;
    }
    let mut delta = Vec::with_capacity(limit);
    put_number(&mut delta, target.len());
    // `done` bytes of the target are encoded, and the last run ended at `base_done`.
    let (mut done, mut base_done, mut at) = (0, 0, 0);
    while let Some(word) = target[at..].first_chunk() {
        if delta.len() + at - done > limit {
            return None;
        }
        // Most differences, such as UIDs and times, keep their length. The base then continues in step.
        let in_step = base_done + at - done;
        let found = [in_step, usize::from(index.0[slot(*word)])].into_iter().find_map(|offset| {
            let rest = base.get(offset..).filter(|rest| rest.first_chunk() == Some(word))?;
            let before = common_suffix(&base[..offset], &target[done..at]);
            let length = before + common_prefix(rest, &target[at..]);
            (offset == in_step || length >= MIN_JUMP_RUN).then_some((before, offset - before, length))
        });
        let Some((before, offset, length)) = found else {
            at += 1;
            continue;
        };
        put_step(&mut delta, &target[done..at - before], length, (offset + before != in_step).then_some(offset));
        (done, base_done) = (at - before + length, offset + length);
        at = done;
    }
    if done < target.len() {
        put_step(&mut delta, &target[done..], 0, None);
    }
    (delta.len() <= limit).then(|| delta.into())
}

fn put_step(delta: &mut Vec<u8>, literal: &[u8], length: usize, jump: Option<usize>) {
    let (head, rest) = literal.split_at(literal.len().min(MAX_LITERAL));
    delta.push(head.len() as u8);
    delta.extend_from_slice(head);
    if !rest.is_empty() {
        put_number(delta, 0);
        return put_step(delta, rest, length, jump);
    }
    put_number(delta, if jump.is_some() { length | JUMP } else { length });
    jump.into_iter().for_each(|offset| put_number(delta, offset));
}

fn put_number(delta: &mut Vec<u8>, number: usize) {
    delta.extend_from_slice(&(number as u16).to_le_bytes());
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
    let mut offset = 0;
    while let Some((&length, rest)) = delta.split_first() {
        let literal;
        (literal, delta) = rest.split_at(length.into());
        visit(literal);
        let run = take_number(&mut delta).unwrap_or(0);
        offset = if run & JUMP == 0 { offset + literal.len() } else { take_number(&mut delta).unwrap_or(0) };
        // An empty run may lie beyond the base's end.
        let end = offset + (run & !JUMP);
        visit(base.get(offset..end).unwrap_or_default());
        offset = end;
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
        assert!(round_trip(&base, &target) < 36 + 11 + 20);
    }

    #[test]
    fn limits_are_kept() {
        let mut random = Random(3);
        let (base, other) = (random.bytes(MAX_BYTES, 256), random.bytes(MAX_BYTES, 256));
        assert_eq!(round_trip(&base, &base), 5);
        round_trip(&base, &other);
        assert!(encode(&base, &Index::of(&base), &other, MAX_BYTES / 2).is_none());
        assert!(encode(&base, &Index::of(&base), &[&base[..], b"x"].concat(), MAX_BYTES).is_none());
    }
}
