//! Two mutations that libFuzzer lacks: long repetitions, which nest deeply, and changes that leave JSON valid.

use fastrand::Rng;
use serde_json::{Value, json};

/// A repetition adds at most this much, so that most results fit the limit for an input.
const MAX_REPEATED_BYTES: usize = 128 << 10;

/// A changed input, or `None` if libFuzzer should change it. `words` is the target's dictionary.
pub fn mutate(input: &[u8], words: &[&str], seed: u32) -> Option<Vec<u8>> {
    let mut rng = Rng::with_seed(seed.into());
    match rng.u8(..32) {
        0 => Some(repeat(input, words, &mut rng)),
        1..16 if matches!(input.first(), Some(b'{' | b'[')) => {
            let mut value = serde_json::from_slice(input).ok()?;
            let donor = somewhere(&mut value, &mut rng).clone();
            change(somewhere(&mut value, &mut rng), donor, &mut rng);
            serde_json::to_vec(&value).ok()
        }
        _ => None,
    }
}

fn repeat(input: &[u8], words: &[&str], rng: &mut Rng) -> Vec<u8> {
    let (before, after) = input.split_at(rng.usize(..=input.len()));
    let own = &after[..after.len().min(rng.usize(1..=8))];
    let unit = rng.choice(words).filter(|_| rng.bool()).map_or(own, |word| word.as_bytes());
    let times = (1 << rng.u8(1..15)).min(MAX_REPEATED_BYTES / unit.len().max(1));
    [before, &unit.repeat(times), after].concat()
}

fn somewhere<'a>(value: &'a mut Value, rng: &mut Rng) -> &'a mut Value {
    let children = value.as_object().map(|map| map.len()).or(value.as_array().map(Vec::len)).unwrap_or_default();
    if children == 0 || rng.u8(..6) == 0 {
        return value;
    }
    let index = rng.usize(..children);
    match value.as_object().and_then(|map| map.keys().nth(index).cloned()) {
        Some(key) => somewhere(&mut value[key], rng),
        None => somewhere(&mut value[index], rng),
    }
}

fn change(value: &mut Value, donor: Value, rng: &mut Rng) {
    const KEYS: [&str; 6] = ["", "$patch", "$setElementOrder/containers", "a/b", "~1", "metadata"];
    match (rng.u8(..8), value) {
        (0, Value::Object(map)) => map.retain(|_, _| rng.u8(..4) > 0),
        (1, Value::Object(map)) => map.extend(rng.choice(KEYS).map(|key| (key.to_owned(), donor))),
        (0 | 1, Value::Array(items)) => {
            let item = items.last().cloned().unwrap_or(donor);
            let times = (1 << rng.u8(..10)).min(MAX_REPEATED_BYTES / item.to_string().len());
            items.extend(std::iter::repeat_n(item, times));
        }
        (2, value) => *value = donor,
        (3, value) => {
            for depth in 0..rng.u8(1..120) {
                let inner = value.take();
                *value = if depth % 2 == 0 { Value::from_iter([inner]) } else { Value::from_iter([("a", inner)]) };
            }
        }
        (_, value) => {
            let long = "x".repeat(1 << rng.u8(..14));
            let extremes = json!([null, i64::MIN, u64::MAX, -1, 0, 1.5e300, "", long, [], {}]);
            *value = rng.choice(extremes.as_array().map_or(&[][..], Vec::as_slice)).cloned().unwrap_or_default();
        }
    }
}
