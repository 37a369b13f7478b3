//! The little of Kubernetes' protobuf encoding that the benchmarks need, without decoding whole objects.

use anyhow::{Context, Result, ensure};

/// The media type of objects and lists. That of a watch starts with it.
pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";
/// Precedes the envelope, a `runtime.Unknown`.
const MAGIC: &[u8] = b"k8s\0";

fn varint(mut value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

fn field(number: usize, content: impl AsRef<[u8]>) -> Vec<u8> {
    [&varint(number << 3 | 2), &varint(content.as_ref().len()), content.as_ref()].concat()
}

/// A field with a message that has the fields 1 and 2, as the entry of a map does.
fn pair(number: usize, first: &str, second: impl AsRef<[u8]>) -> Vec<u8> {
    field(number, [field(1, first), field(2, second)].concat())
}

/// The body of a request that creates the Pod of [`crate::rows::api::object`].
pub fn pod(name: &str) -> Vec<u8> {
    // The numbers are those of `generated.proto` in k8s.io/api and k8s.io/apimachinery.
    let metadata = [field(1, name), pair(11, "app", "load"), pair(11, "tier", "bench")].concat();
    let port = [varint(3 << 3), varint(80)].concat();
    let requests = [pair(2, "cpu", field(1, "10m")), pair(2, "memory", field(1, "16Mi"))].concat();
    let container = [field(1, "c"), field(2, "nginx:1.25"), field(6, port), pair(7, "A", "b"), field(8, requests)];
    let spec = [field(2, container.concat()), field(19, "none")].concat();
    let pod = [field(1, metadata), field(2, spec)].concat();
    [MAGIC.to_vec(), pair(1, "v1", "Pod"), field(2, pod)].concat()
}

fn take_varint(input: &mut &[u8]) -> Result<usize> {
    let length = 1 + input.iter().take(10).position(|byte| *byte < 0x80).context("a varint has no end")?;
    let bytes = input.split_off(..length).unwrap_or_default();
    Ok(bytes.iter().rev().fold(0, |value, byte| value << 7 | usize::from(byte & 0x7f)))
}

/// The first length-delimited field with this number, which is empty if there is none.
fn find(mut message: &[u8], number: usize) -> Result<&[u8]> {
    while !message.is_empty() {
        let (tag, value) = (take_varint(&mut message)?, take_varint(&mut message)?);
        if tag & 7 == 0 {
            continue;
        }
        ensure!(tag & 7 == 2, "field {} has the unexpected wire type {}", tag >> 3, tag & 7);
        let content = message.split_off(..value).with_context(|| format!("field {} is truncated", tag >> 3))?;
        if tag >> 3 == number {
            return Ok(content);
        }
    }
    Ok(&[])
}

/// The `metadata.continue` of a list, which is empty on the last page.
pub fn continue_token(list: &[u8]) -> Result<&[u8]> {
    let envelope = list.strip_prefix(MAGIC).context("the list is not protobuf")?;
    find(find(find(envelope, 2)?, 1)?, 3)
}

/// The type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    Added,
    Bookmark,
    /// Including ERROR.
    Other,
}

/// A frame's length, and enough of its `WatchEvent` to hold the longest type.
const HEAD_BYTES: usize = 4 + 2 + "BOOKMARK".len();

/// Splits a watch into events, and skips their objects.
#[derive(Default)]
pub struct Frames {
    /// The start of the next frame, up to [`HEAD_BYTES`].
    head: Vec<u8>,
    /// The bytes of the current frame that are still to come.
    remaining: usize,
}

impl Frames {
    /// Consumes `input` up to the start of the next event, and returns its type. `None` means that it needs more input.
    pub fn next(&mut self, input: &mut &[u8]) -> Result<Option<EventType>> {
        let mut take = |wanted: usize| input.split_off(..wanted.min(input.len())).unwrap_or_default();
        self.remaining -= take(self.remaining).len();
        self.head.extend_from_slice(take(HEAD_BYTES - self.head.len()));
        let Some((length, event)) = self.head.split_first_chunk().filter(|_| self.head.len() == HEAD_BYTES) else {
            return Ok(None);
        };
        let remaining = (u32::from_be_bytes(*length) as usize).checked_sub(event.len());
        self.remaining = remaining.context("a frame is too short for a watch event")?;
        let event_type = match event {
            b"\x0a\x08BOOKMARK" => EventType::Bookmark,
            _ if event.starts_with(b"\x0a\x05ADDED") => EventType::Added,
            _ => EventType::Other,
        };
        self.head.clear();
        Ok(Some(event_type))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_token_is_found_in_a_list() {
        let list = |metadata: Vec<u8>| {
            let raw = [field(1, metadata), field(2, [7; 300])].concat();
            [MAGIC.to_vec(), pair(1, "v1", "PodList"), field(2, raw)].concat()
        };
        let page = list([field(2, "17"), varint(4 << 3), varint(2500), field(3, "next")].concat());
        assert_eq!(continue_token(&page).unwrap(), b"next");
        assert_eq!(continue_token(&list(field(2, "17"))).unwrap(), b"");
        assert!(continue_token(&page[..page.len() - 1]).is_err());
        assert!(continue_token(b"{}").is_err());
    }

    #[test]
    fn events_are_found_wherever_reads_end() {
        let frame = |event_type| {
            let event = [field(1, event_type), field(2, [0; 200])].concat();
            [(event.len() as u32).to_be_bytes().to_vec(), event].concat()
        };
        let stream = ["ADDED", "ERROR", "BOOKMARK"].map(frame).concat();
        for size in 1..=stream.len() {
            let (mut frames, mut types) = (Frames::default(), Vec::new());
            for mut input in stream.chunks(size) {
                types.extend(std::iter::from_fn(|| frames.next(&mut input).unwrap()));
            }
            assert_eq!(types, [EventType::Added, EventType::Other, EventType::Bookmark], "reads of {size} bytes");
        }
    }
}
