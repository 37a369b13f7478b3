//! Puts stand-ins into the `:path` of HPACK header blocks (RFC 7541). Of the other fields, only
//! `content-length` is decoded.
//!
//! A changed path has another size. If the client adds it to the dynamic table, hyper's table would evict other entries
//! than the client's. From then on, every field reaches hyper as a literal, from the copy of the table here.

use std::borrow::Cow;
use std::collections::VecDeque;

use super::{HashInPath, huffman, stand_in};

/// The size of the dynamic table that the server allows.
const TABLE_BYTES: usize = 4096;
const CONTENT_LENGTH_INDEX: usize = 28;
const FIRST_DYNAMIC_INDEX: usize = 62;
/// One byte can refer to a large entry.
const MAX_OUTPUT_BYTES: usize = 256 * 1024;

#[derive(Default)]
pub(super) struct Rewriter {
    hash: HashInPath,
    /// The newest is first, as indexes count. So it does no harm that some entries outlast those of the client.
    table: VecDeque<Field<'static>>,
    table_bytes: usize,
    has_diverged: bool,
    /// Of the latest block.
    pub content_length: Option<u64>,
}

/// A field as its name and value are encoded.
struct Field<'a> {
    name: Name<'a>,
    value: Cow<'a, [u8]>,
}

enum Name<'a> {
    Static(usize),
    Literal(Cow<'a, [u8]>),
}

impl Rewriter {
    pub fn new(hash: HashInPath) -> Self {
        Self { hash, ..Self::default() }
    }

    /// Whether hyper's table lacks entries, so that it must not get an original block again.
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// `None` if the block is invalid or too large, and `Some(None)` if it can stay as it is.
    pub fn rewrite(&mut self, block: &[u8]) -> Option<Option<Vec<u8>>> {
        let (mut rest, mut output) = (block, None::<Vec<u8>>);
        self.content_length = None;
        while let Some(&first) = rest.first() {
            let start = block.len() - rest.len();
            let is_added = first & 0xC0 == 0x40;
            let field = match first {
                0x80.. => match integer(&mut rest, 7)?.checked_sub(FIRST_DYNAMIC_INDEX) {
                    Some(position) => Some(self.table.get(position)?.borrowed()),
                    None => None,
                },
                // A new size for the table.
                0x20..0x40 => integer(&mut rest, 5).map(|_| None)?,
                _ => Some(self.literal(&mut rest, if is_added { 6 } else { 4 })?),
            };
            let path = field.as_ref().and_then(|field| field.replaced_path(self.hash));
            let (has_diverged, original) = (self.has_diverged, &block[start..block.len() - rest.len()]);
            match field.as_ref().filter(|_| has_diverged || path.is_some()) {
                Some(field) => field.write(path.as_deref(), output.get_or_insert_with(|| block[..start].to_vec())),
                None => output.iter_mut().for_each(|output| output.extend_from_slice(original)),
            }
            let length = field.as_ref().and_then(Field::content_length);
            if let Some(field) = field.filter(|_| is_added).map(Field::into_owned) {
                self.has_diverged |= path.is_some();
                self.add(field);
            }
            self.content_length = self.content_length.or(length);
            if output.as_ref().is_some_and(|output| output.len() > MAX_OUTPUT_BYTES) {
                return None;
            }
        }
        Some(output)
    }

    fn literal<'a, 'b: 'a>(&'a self, rest: &mut &'b [u8], prefix_bits: u32) -> Option<Field<'a>> {
        let name = match integer(rest, prefix_bits)? {
            0 => Name::Literal(string(rest)?.into()),
            index @ ..FIRST_DYNAMIC_INDEX => Name::Static(index),
            index => self.table.get(index - FIRST_DYNAMIC_INDEX)?.borrowed().name,
        };
        Some(Field { name, value: string(rest)?.into() })
    }

    fn add(&mut self, field: Field<'static>) {
        self.table_bytes += field.least_size();
        self.table.push_front(field);
        while self.table_bytes > TABLE_BYTES
            && let Some(oldest) = self.table.pop_back()
        {
            self.table_bytes -= oldest.least_size();
        }
    }
}

impl Field<'_> {
    fn borrowed(&self) -> Field<'_> {
        let name = match &self.name {
            Name::Static(index) => Name::Static(*index),
            Name::Literal(name) => Name::Literal(Cow::Borrowed(name)),
        };
        Field { name, value: Cow::Borrowed(&self.value) }
    }

    fn into_owned(self) -> Field<'static> {
        let name = match self.name {
            Name::Static(index) => Name::Static(index),
            Name::Literal(name) => Name::Literal(name.into_owned().into()),
        };
        Field { name, value: self.value.into_owned().into() }
    }

    /// At most its size in the client's table: 32 plus the decoded lengths. A Huffman code is shorter than 4 bytes.
    fn least_size(&self) -> usize {
        let name = if let Name::Literal(name) = &self.name { name.len() } else { 0 };
        24 + (name + self.value.len()) / 4
    }

    fn content_length(&self) -> Option<u64> {
        let value = matches!(self.name, Name::Static(CONTENT_LENGTH_INDEX)).then(|| decode(&self.value))??;
        str::from_utf8(&value).ok()?.parse().ok()
    }

    /// The value with stand-ins, if this is a path that needs any.
    fn replaced_path(&self, hash: HashInPath) -> Option<Vec<u8>> {
        let is_path = match &self.name {
            Name::Static(index) => matches!(index, 4 | 5),
            Name::Literal(name) => name.len() <= 10 && is_path_name(name),
        };
        if !is_path || is_plain(&self.value) {
            return None;
        }
        let path = decode(&self.value)?;
        let query = memchr::memchr(b'?', &path).unwrap_or(path.len());
        let needs_one = |(index, byte): (usize, &u8)| hash.replaces(*byte, index > query);
        path.iter().enumerate().find(|entry| needs_one(*entry))?;
        let mut replaced = Vec::new();
        for (index, byte) in path.iter().enumerate() {
            if needs_one((index, byte)) { replaced.extend(stand_in(*byte)) } else { replaced.push(*byte) }
        }
        Some(replaced)
    }

    /// Writes a literal that is not added to the table, with `path` as its value if there is one.
    fn write(&self, path: Option<&[u8]>, output: &mut Vec<u8>) {
        match &self.name {
            Name::Static(index) => write_integer(*index, 4, output),
            Name::Literal(name) => {
                output.push(0);
                output.extend_from_slice(name);
            }
        }
        if let Some(path) = path {
            write_integer(path.len(), 7, output);
        }
        output.extend_from_slice(path.unwrap_or(&self.value));
    }
}

fn integer(rest: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        value += usize::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn write_integer(value: usize, prefix_bits: u32, output: &mut Vec<u8>) {
    let mask = (1 << prefix_bits) - 1;
    output.push(value.min(mask) as u8);
    let Some(mut rest) = value.checked_sub(mask) else {
        return;
    };
    while rest >= 0x80 {
        output.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    output.push(rest as u8);
}

/// Takes an encoded string, with its length.
fn string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let start = *rest;
    let length = integer(rest, 7)?;
    *rest = rest.get(length..)?;
    Some(&start[..start.len() - rest.len()])
}

/// Whether a result of [`string`] certainly needs no stand-in. It is quicker than [`decode`], and allocates nothing.
fn is_plain(encoded: &[u8]) -> bool {
    let is_plain = |byte: u8| !HashInPath::Ordinary.replaces(byte, true);
    text(encoded).is_some_and(|(is_huffman, text)| {
        if is_huffman { huffman::Decoder::new(text).all(is_plain) } else { text.iter().copied().all(is_plain) }
    })
}

/// Whether a result of [`string`] is `:path`.
fn is_path_name(encoded: &[u8]) -> bool {
    text(encoded).is_some_and(
        |(is_huffman, text)| {
            if is_huffman { huffman::Decoder::new(text).eq(*b":path") } else { text == b":path" }
        },
    )
}

/// The text of a result of [`string`].
fn decode(encoded: &[u8]) -> Option<Cow<'_, [u8]>> {
    let (is_huffman, text) = text(encoded)?;
    if is_huffman { huffman::decode(text).map(Cow::Owned) } else { Some(text.into()) }
}

/// Whether a result of [`string`] is in Huffman code, and its bytes after the length.
fn text(mut encoded: &[u8]) -> Option<(bool, &[u8])> {
    let is_huffman = encoded.first()? & 0x80 != 0;
    integer(&mut encoded, 7)?;
    Some((is_huffman, encoded))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn after_an_indexed_path_all_fields_become_literals() {
        let mut rewriter = Rewriter::default();
        let mut rewrite = |block: &[u8]| rewriter.rewrite(block).unwrap();
        assert_eq!(rewrite(b"\x82\x44\x02/a\x40\x01n\x01<"), None);
        // A path that is not added leaves the rest alone. Its name comes from the table.
        assert_eq!(rewrite(b"\x0F\x30\x02/<\xBE").unwrap(), b"\x04\x04/\xEF\x9C\xBC\xBE");
        assert_eq!(rewrite(b"\xBE\xBF"), None);
        let path = b"\0\x05:path\x04/\xEF\x9C\xBC";
        assert_eq!(rewrite(b"\xBE\x40\x05:path\x02/<\xBF").unwrap(), [b"\xBE", &path[..], b"\0\x01n\x01<"].concat());
        assert_eq!(rewrite(b"\x20\x82\xBE\xC0").unwrap(), [b"\x20\x82", &path[..], b"\x04\x02/a"].concat());
    }

    #[test]
    fn the_table_and_the_output_are_bounded() {
        let mut rewriter = Rewriter::default();
        assert_eq!(rewriter.rewrite(&b"\x41\0".repeat(10_000)), Some(None));
        assert!((128..200).contains(&rewriter.table.len()));
        let large = [&b"\x44\x7F\xE9\x06"[..], &[b'<'; 1000]].concat();
        assert_eq!(rewriter.rewrite(&large).unwrap().unwrap()[..4], *b"\x04\x7F\xB9\x16");
        assert_eq!(rewriter.rewrite(&[0xBE; 100]), None);
    }
}
