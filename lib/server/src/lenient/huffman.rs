//! Decodes HPACK's Huffman code. It is canonical: the codes of one length are consecutive, in the order of their bytes.

const MAX_BITS: usize = 30;

/// The length of each byte's code, from appendix B of RFC 7541.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28,
    28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12,
    10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6,
    5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22,
    22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20,
    22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28,
    27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28,
    27, 27, 27, 27, 27, 26,
];

/// The codes up to this length, which cover letters and digits, take one lookup.
const SHORT_BITS: usize = 8;

struct Table {
    /// The bytes in the order of their codes.
    bytes: [u8; 256],
    /// The number of codes of each length.
    counts: [u32; MAX_BITS + 1],
    /// By the next [`SHORT_BITS`] bits: the byte whose code they start with, and its length. That is 0 for a long code.
    short: [(u8, u8); 1 << SHORT_BITS],
}

static TABLE: Table = {
    let mut table = Table { bytes: [0; 256], counts: [0; MAX_BITS + 1], short: [(0, 0); 1 << SHORT_BITS] };
    let (mut filled, mut filled_short, mut step) = (0, 0, 0);
    while filled < 256 {
        let (length, byte) = (step / 256, step % 256);
        if LENGTHS[byte] as usize == length {
            table.bytes[filled] = byte as u8;
            table.counts[length] += 1;
            filled += 1;
            let end = filled_short + ((1 << SHORT_BITS) >> length);
            while filled_short < end {
                table.short[filled_short] = (byte as u8, length as u8);
                filled_short += 1;
            }
        }
        step += 1;
    }
    table
};

/// Yields the decoded bytes. It ends early at the end-of-string code, and does not check the padding.
pub(super) struct Decoder<'a> {
    rest: &'a [u8],
    /// The next bits, from the highest. The others are 0.
    window: u64,
    window_bits: u32,
}

impl<'a> Decoder<'a> {
    pub fn new(input: &'a [u8]) -> Self {
        Self { rest: input, window: 0, window_bits: 0 }
    }

    /// The byte whose code starts the window, and the code's length.
    fn long_code(&self) -> Option<(u8, u8)> {
        // `offset` is the current code's distance from the first one of its length, whose byte is at `first`.
        let (mut offset, mut first) = (0, 0);
        for (length, count) in TABLE.counts.iter().enumerate().skip(1) {
            offset = offset << 1 | (self.window >> (64 - length)) as u32 & 1;
            if offset < *count {
                return Some((TABLE.bytes[(first + offset) as usize], length as u8));
            }
            (offset, first) = (offset - count, first + count);
        }
        None
    }
}

impl Iterator for Decoder<'_> {
    type Item = u8;

    fn next(&mut self) -> Option<u8> {
        if self.window_bits < MAX_BITS as u32 {
            while self.window_bits <= 56
                && let Some(byte) = self.rest.split_off_first()
            {
                self.window |= u64::from(*byte) << (56 - self.window_bits);
                self.window_bits += 8;
            }
        }
        let (byte, length) = match TABLE.short[(self.window >> (64 - SHORT_BITS)) as usize] {
            (_, 0) => self.long_code()?,
            code => code,
        };
        self.window_bits = self.window_bits.checked_sub(length.into())?;
        self.window <<= length;
        Some(byte)
    }
}

/// `None` if the input has the end-of-string code or invalid padding.
pub(super) fn decode(input: &[u8]) -> Option<Vec<u8>> {
    let (mut decoder, mut output) = (Decoder::new(input), Vec::with_capacity(input.len() * 8 / 5));
    output.extend(&mut decoder);
    (decoder.window_bits < 8 && decoder.window.leading_ones() == decoder.window_bits).then_some(output)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn strings_are_decoded() {
        let example = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(decode(example).as_deref(), Some(&b"www.example.com"[..]));
        assert_eq!(decode(b"\xff\xff\xfb\xbf"), Some(vec![255]));
        assert_eq!(decode(b"\xff\xff\xff\xff"), None);
        assert_eq!(decode(b"\x00"), None);
    }

    #[test]
    fn every_byte_is_decoded_at_every_bit_position() {
        let (mut bits, mut code, mut previous) = (String::new(), 0u32, 0);
        for byte in TABLE.bytes {
            let length = usize::from(LENGTHS[usize::from(byte)]);
            code <<= length - previous;
            bits += &format!("{code:0length$b}");
            (code, previous) = (code + 1, length);
        }
        for zeros in 0..8 {
            // The code of `0` has five bits.
            let bits = "00000".repeat(zeros) + &bits + "1111111";
            let byte = |index: usize| u8::from_str_radix(&bits[index * 8..][..8], 2).unwrap();
            let input: Vec<u8> = (0..bits.len() / 8).map(byte).collect();
            assert_eq!(decode(&input), Some([&b"0".repeat(zeros)[..], &TABLE.bytes].concat()));
        }
    }
}
