//! An HPACK encoder (RFC 7541) that chooses at random among the valid representations of a field.

use std::collections::VecDeque;

use super::{Choices, choose};

const STATIC_NAMES: [(&str, usize); 6] =
    [(":authority", 1), (":method", 2), (":path", 4), (":path", 5), (":scheme", 6), ("content-length", 28)];
const FIRST_DYNAMIC_INDEX: usize = 62;
/// The Huffman codes of the characters that most paths here consist of.
const CODES: [(char, &str); 4] = [('/', "011000"), ('a', "00011"), ('"', "1111111001"), ('?', "1111111100")];

pub struct Encoder {
    /// Names and values, the newest first.
    table: VecDeque<(String, String)>,
    capacity: usize,
}

impl Encoder {
    pub fn new() -> Self {
        Self { table: VecDeque::new(), capacity: 4096 }
    }

    pub fn block(&mut self, rng: &mut Choices, fields: &[(&str, &str)]) -> Vec<u8> {
        let mut block = Vec::new();
        if rng.one_in(8) {
            self.capacity = choose(rng, &[0, 100, 300, 4096]);
            integer(0x20, 5, self.capacity, &mut block);
            self.evict();
        }
        for (name, value) in fields {
            self.field(rng, name, value, &mut block);
        }
        block
    }

    fn field(&mut self, rng: &mut Choices, name: &str, value: &str, block: &mut Vec<u8>) {
        let entry = (name.to_owned(), value.to_owned());
        if let Some(position) = self.table.iter().position(|known| *known == entry).filter(|_| !rng.one_in(4)) {
            return integer(0x80, 7, FIRST_DYNAMIC_INDEX + position, block);
        }
        let names = self.table.iter().map(|(name, _)| name.as_str()).zip(FIRST_DYNAMIC_INDEX..).chain(STATIC_NAMES);
        let indexes: Vec<usize> =
            names.filter_map(|(known, index)| (known == name).then_some(index)).chain([0]).collect();
        let index = choose(rng, &indexes);
        if rng.one_in(2) {
            integer(0x40, 6, index, block);
            self.table.push_front(entry);
            self.evict();
        } else {
            integer(choose(rng, &[0, 0x10]), 4, index, block);
        }
        if index == 0 {
            string(rng, name, block);
        }
        string(rng, value, block);
    }

    fn evict(&mut self) {
        while self.table.iter().map(|(name, value)| 32 + name.len() + value.len()).sum::<usize>() > self.capacity {
            self.table.pop_back();
        }
    }
}

fn integer(flags: u8, prefix_bits: u32, value: usize, block: &mut Vec<u8>) {
    let limit = (1 << prefix_bits) - 1;
    block.push(flags | value.min(limit) as u8);
    let mut rest = value.checked_sub(limit);
    while let Some(number) = rest {
        rest = Some(number / 128).filter(|rest| *rest > 0);
        block.push((number % 128) as u8 | if rest.is_some() { 0x80 } else { 0 });
    }
}

fn string(rng: &mut Choices, text: &str, block: &mut Vec<u8>) {
    let code = |character| CODES.iter().find(|(known, _)| *known == character).map(|(_, code)| *code);
    if rng.one_in(2)
        && let Some(bits) = text.chars().map(code).collect::<Option<String>>()
    {
        integer(0x80, 7, bits.len().div_ceil(8), block);
        let byte = |bits: &[u8]| (0..8).fold(0, |byte, index| byte << 1 | u8::from(bits.get(index) != Some(&b'0')));
        block.extend(bits.as_bytes().chunks(8).map(byte));
    } else {
        integer(0, 7, text.len(), block);
        block.extend_from_slice(text.as_bytes());
    }
}
