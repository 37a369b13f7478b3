//! Decodes iptables' matches and targets. Their binary layout is the same in legacy tables and in iptables-nft's rules.

use super::model::{Field, Range, Rule, Step, Verdict};

const SOURCE_PORT: Field = Field::Transport { offset: 0, len: 2 };
const DESTINATION_PORT: Field = Field::Transport { offset: 2, len: 2 };
const TCP_FLAGS: Field = Field::Transport { offset: 13, len: 1 };

pub fn u16_at(data: &[u8], at: usize) -> Option<u16> {
    data.get(at..)?.first_chunk().copied().map(u16::from_ne_bytes)
}

pub fn u32_at(data: &[u8], at: usize) -> Option<u32> {
    data.get(at..)?.first_chunk().copied().map(u32::from_ne_bytes)
}

/// The text up to the first NUL.
pub fn text(data: &[u8]) -> String {
    String::from_utf8_lossy(data.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}

/// Adds a match to a rule.
pub fn add_match(rule: &mut Rule, name: &str, revision: u8, data: &[u8]) {
    match name {
        "comment" => rule.comment = Some(text(data)),
        _ => rule.steps.extend(steps(name, revision, data).unwrap_or_else(|| vec![Step::Unknown])),
    }
}

/// `None` for a target after which the next rule runs, such as `MARK`.
pub fn target(name: &str) -> Option<Step> {
    match name {
        "REJECT" | "TARPIT" => Some(Step::Verdict(Verdict::Deny)),
        "NFQUEUE" => Some(Step::Verdict(Verdict::Queue)),
        "LOG" | "NFLOG" => Some(Step::Log),
        _ => None,
    }
}

fn steps(name: &str, revision: u8, data: &[u8]) -> Option<Vec<Step>> {
    Some(match (name, revision) {
        ("limit", _) => Vec::new(),
        // An ordinary packet has no IPv6 routing header.
        ("rt", _) => vec![Step::Never],
        ("tcp", 0) => {
            let &[option, mask, flags, invert] = data.get(8..)?.first_chunk()?;
            let mut steps = ports(data, invert)?;
            steps.push(Step::equals(TCP_FLAGS, &[flags], &[mask], invert & 4 != 0));
            steps.extend((option != 0).then_some(Step::Unknown));
            steps
        }
        ("udp", 0) => ports(data, *data.get(8)?)?,
        ("multiport", 1) => vec![multiport(data)?],
        ("conntrack", 1..=3) => conntrack(revision, data)?,
        ("state", 0) => vec![Step::any_bit(Field::State, u32_at(data, 0)?, false)],
        ("mark", 1) => vec![Step::equals(Field::Mark, data.get(..4)?, data.get(4..8)?, *data.get(8)? != 0)],
        ("pkttype", 0) => {
            let kind = u8::try_from(u32_at(data, 0)?).ok()?;
            vec![Step::equals(Field::PacketType, &[kind], &[0xff], u32_at(data, 4)? != 0)]
        }
        ("addrtype", 1) if u16_at(data, 0)? == 0 => {
            vec![Step::any_bit(Field::XtDestinationType, u16_at(data, 2)?.into(), u32_at(data, 4)? & 2 != 0)]
        }
        _ => return None,
    })
}

fn port_range(data: &[u8], first: usize, last: usize) -> Option<Range> {
    let port = |at| Some(u16_at(data, at)?.to_be_bytes().to_vec());
    Some(Range { first: port(first)?, last: port(last)? })
}

/// The start of `struct xt_tcp` and `struct xt_udp`.
fn ports(data: &[u8], invert: u8) -> Option<Vec<Step>> {
    let step = |field, at: usize, flag: u8| {
        let ranges = vec![port_range(data, at, at + 2)?];
        Some(Step::Match { field, mask: vec![0xff; 2], ranges, invert: invert & flag != 0 })
    };
    Some(vec![step(SOURCE_PORT, 0, 1)?, step(DESTINATION_PORT, 4, 2)?])
}

/// `struct xt_multiport_v1`: the side, a count, 15 ports, 15 flags that mark the start of a range, and an inversion.
fn multiport(data: &[u8]) -> Option<Step> {
    let &[side, count] = data.first_chunk()?;
    let (mut ranges, mut index) = (Vec::new(), 0);
    while index < usize::from(count) {
        let last = index + usize::from(*data.get(32 + index)? != 0);
        ranges.push(port_range(data, 2 + 2 * index, 2 + 2 * last)?);
        index = last + 1;
    }
    // `--ports` also matches the source port, which is random for the connections in question.
    let field = if side == 0 { SOURCE_PORT } else { DESTINATION_PORT };
    Some(Step::Match { field, mask: vec![0xff; 2], ranges, invert: *data.get(47)? != 0 })
}

/// `struct xt_conntrack_mtinfo1` to `3`, of which only the state is understood.
fn conntrack(revision: u8, data: &[u8]) -> Option<Vec<Step>> {
    const STATE: u16 = 1;
    const STATE_ALIAS: u16 = 1 << 13;
    let (flags, invert) = (u16_at(data, 146)?, u16_at(data, 148)?);
    let states = if revision == 1 { u16::from(*data.get(150)?) } else { u16_at(data, 150)? };
    let state = (flags & STATE != 0).then(|| Step::any_bit(Field::XtState, states.into(), invert & STATE != 0));
    Some(state.into_iter().chain((flags & !(STATE | STATE_ALIAS) != 0).then_some(Step::Unknown)).collect())
}
