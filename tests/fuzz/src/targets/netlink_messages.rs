//! The datagrams of a netlink socket: messages, errors and nested attributes.

use netlink::{Attrs, Writer, messages};

use super::{Target, seen};

pub const TARGETS: &[Target] = &[Target { name: "netlink", words: &[], inputs: 4000, corpus, run }];

const HEADER_BYTES: usize = 16;
const ERROR: u16 = 2;
const CAPPED: u16 = 0x100;
/// The callers know how deep their attributes are nested.
const MAX_DEPTH: usize = 4;

fn corpus() -> Vec<Vec<u8>> {
    let mut request = Writer::default();
    request.begin(0x0a00, 5, 7, 2, 0);
    request.attr_str(1, "table");
    request.nested(4, |inner| inner.attr_u32(1, 9));
    request.end();
    let error = |flags: u16, echoed: &[u8]| {
        let mut writer = Writer::default();
        writer.begin_message(ERROR, flags, 7);
        writer.append(&(-17_i32).to_ne_bytes());
        writer.append(echoed);
        writer.attr_str(1, "taken");
        writer.end();
        writer.bytes().to_vec()
    };
    vec![request.bytes().repeat(2), error(0, request.bytes()), error(CAPPED, &request.bytes()[..HEADER_BYTES])]
}

fn run(input: &[u8]) {
    let mut total = 0;
    for message in messages(input) {
        total += HEADER_BYTES + message.body.len();
        assert!(message.error().is_none() || message.kind == ERROR);
        attributes(message.attrs(), 0);
    }
    assert!(total <= input.len(), "messages overlap");
}

fn attributes(attrs: Attrs<'_>, depth: usize) {
    seen((attrs.get_str(1), attrs.get_u16(1), attrs.get_u32(1)));
    let mut writer = Writer::default();
    for (kind, value) in attrs {
        writer.attr(kind, value);
        if depth < MAX_DEPTH {
            attributes(Attrs(value), depth + 1);
        }
    }
    assert!(Attrs(writer.bytes()).eq(attrs), "attributes change when they are written again");
}
