//! Follows the first packet of a connection through a firewall's chains, without sending it. Pure.

use std::net::Ipv4Addr;

use nft::expr::{ct_state, ct_status};
use nft::{Hook, Policy};

use super::model::{Chain, Element, Field, Rule, Step, Table, Verdict};

/// nftables allows 16 levels of jumps; iptables-legacy has no limit.
pub const MAX_DEPTH: usize = 32;
/// Jumps can multiply the work, so one trace evaluates at most this many rules.
const MAX_RULES: usize = 1_000_000;
const SOURCE_PORT: u16 = 45_678;
const SYN: u8 = 2;
const XT_STATE_DNAT: u32 = 1 << 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Tcp,
    Udp,
}

impl Protocol {
    pub(super) fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub name: String,
    pub index: u32,
}

impl Link {
    /// A link that no rule knows by its index.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), index: u32::MAX }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    pub hook: Hook,
    pub input: Link,
    pub output: Link,
    pub source: Ipv4Addr,
    pub destination: Ipv4Addr,
    pub protocol: Protocol,
    pub port: u16,
    pub is_dnat: bool,
    pub mark: u32,
    /// An IPv6 packet has public addresses that are made from `source` and `destination`.
    pub is_ipv6: bool,
}

impl Packet {
    /// A packet that no rule is written for, so its fate shows a chain's default. Its addresses are public, because
    /// firewalls list the reserved ones, and its port is unassigned.
    pub fn arbitrary(hook: Hook, protocol: Protocol) -> Self {
        Self {
            hook,
            input: Link::named("?in"),
            output: Link::named("?out"),
            source: Ipv4Addr::new(11, 22, 33, 44),
            destination: Ipv4Addr::new(22, 33, 44, 55),
            protocol,
            port: 4,
            is_dnat: false,
            mark: 0,
            is_ipv6: false,
        }
    }

    /// `None` for a part of the packet that is not modelled.
    pub fn field(&self, field: Field) -> Option<Vec<u8>> {
        let word = |value: u32| value.to_ne_bytes().to_vec();
        let name = |link: &Link| link.name.bytes().chain(std::iter::repeat(0)).take(16).collect();
        let route_type = if self.hook == Hook::Input { libc::RTN_LOCAL } else { libc::RTN_UNICAST };
        Some(match field {
            Field::Network { offset, len } if self.is_ipv6 => {
                let address = |ip: Ipv4Addr| [&[0x2a, 0][..], &ip.octets(), &[1; 10]].concat();
                let start = vec![0x60, 0, 0, 0, 0, 40, self.protocol.number(), 64];
                [start, address(self.source), address(self.destination)].concat().get(offset..)?.get(..len)?.into()
            }
            Field::EtherType if self.is_ipv6 => vec![0x86, 0xdd],
            Field::Family if self.is_ipv6 => vec![nft::Family::Ip6.number()],
            Field::Network { offset, len } => {
                let start = [0x45, 0, 0, 60, 0, 1, 0x40, 0, 64, self.protocol.number(), 0, 0];
                [&start[..], &self.source.octets(), &self.destination.octets()]
                    .concat()
                    .get(offset..)?
                    .get(..len)?
                    .into()
            }
            Field::Transport { offset, len } => {
                let rest = [0, 0, 0, 1, 0, 0, 0, 0, 0x50, SYN];
                [&SOURCE_PORT.to_be_bytes()[..], &self.port.to_be_bytes(), &rest]
                    .concat()
                    .get(offset..)?
                    .get(..len)?
                    .into()
            }
            Field::InName => name(&self.input),
            Field::OutName => name(&self.output),
            Field::InIndex => word(self.input.index),
            Field::OutIndex => word(self.output.index),
            Field::EtherType => vec![8, 0],
            Field::Family => vec![nft::Family::Ip.number()],
            Field::Protocol => vec![self.protocol.number()],
            Field::Mark => word(self.mark),
            Field::PacketType => vec![libc::PACKET_HOST],
            Field::State => word(ct_state::NEW),
            Field::Status => word(if self.is_dnat { ct_status::DNAT } else { 0 }),
            Field::XtState => word(ct_state::NEW | if self.is_dnat { XT_STATE_DNAT } else { 0 }),
            Field::DestinationType => word(route_type.into()),
            Field::XtDestinationType => word(1 << route_type),
        })
    }
}

/// What to assume about a rule with a match that is not understood. It never denies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uncertain {
    Skipped,
    /// It accepts if it can, so that a packet is reported as denied only if it certainly is.
    Accepts,
}

/// Where a packet is dropped or rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The base chain's rule that led to it, or the number of its rules if the policy did.
    pub index: usize,
    /// The chain that has the denying rule or policy.
    pub chain: String,
}

/// Returns `None` if the base chain `name` lets the packet pass.
pub fn denial(table: &Table, name: &str, packet: &Packet, uncertain: Uncertain) -> Option<Denial> {
    let chain = table.chains.get(name)?;
    let base = chain.base.filter(|base| base.hook == packet.hook)?;
    let (index, outcome) = Trace { table, packet, uncertain, budget: MAX_RULES }.walk(name, chain, 0);
    match outcome {
        Outcome::Denied(chain) => Some(Denial { index, chain: chain.to_owned() }),
        Outcome::Returned if base.policy == Policy::Drop => Some(Denial { index, chain: name.to_owned() }),
        Outcome::Returned | Outcome::Accepted => None,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome<'a> {
    Accepted,
    Denied(&'a str),
    Returned,
}

struct Trace<'a> {
    table: &'a Table,
    packet: &'a Packet,
    uncertain: Uncertain,
    budget: usize,
}

impl<'a> Trace<'a> {
    /// The index of the rule at which the packet leaves the chain, and how.
    fn walk(&mut self, name: &'a str, chain: &'a Chain, depth: usize) -> (usize, Outcome<'a>) {
        for (index, rule) in chain.rules.iter().enumerate() {
            if self.budget == 0 || depth > MAX_DEPTH {
                return (index, Outcome::Accepted);
            }
            self.budget -= 1;
            let Some(Matched { verdict, is_certain }) = evaluate(rule, self.packet) else { continue };
            if !is_certain && self.uncertain == Uncertain::Skipped {
                continue;
            }
            let outcome = match verdict {
                Verdict::Accept | Verdict::Queue => Outcome::Accepted,
                Verdict::Deny => Outcome::Denied(name),
                Verdict::Return => Outcome::Returned,
                Verdict::Jump(to) | Verdict::Goto(to) => match self.table.chains.get(to) {
                    Some(next) => self.walk(to, next, depth + 1).1,
                    None => Outcome::Returned,
                },
            };
            let goes_on = outcome == Outcome::Returned && matches!(verdict, Verdict::Jump(_));
            if outcome == Outcome::Accepted || (is_certain && !goes_on) {
                return (index, outcome);
            }
        }
        (chain.rules.len(), Outcome::Returned)
    }
}

struct Matched<'a> {
    verdict: &'a Verdict,
    is_certain: bool,
}

/// `None` if the rule does not match or has no verdict.
fn evaluate<'a>(rule: &'a Rule, packet: &Packet) -> Option<Matched<'a>> {
    let mut registers = [0; 64];
    // After an unknown step, the registers may hold anything.
    let mut is_certain = true;
    for step in &rule.steps {
        let matches = match step {
            Step::Load { field, register } => {
                is_certain &= packet.field(*field).and_then(|value| store(&mut registers, *register, value)).is_some();
                true
            }
            Step::Bitwise { from, to, mask, xor } => {
                let bytes = registers.get(*from..)?.iter().zip(mask).zip(xor);
                let value = bytes.map(|((byte, mask), xor)| (byte & mask) ^ xor).collect();
                store(&mut registers, *to, value).is_some()
            }
            Step::Compare { register, range, invert } => {
                !is_certain || range.contains(registers.get(*register..)?) != *invert
            }
            Step::Lookup { set, .. } if !is_certain => {
                let verdicts = set.iter().filter_map(|element| element.verdict.as_ref());
                match verdicts.min_by_key(|verdict| (**verdict != Verdict::Accept, **verdict == Verdict::Deny)) {
                    Some(verdict) => return Some(Matched { verdict, is_certain }),
                    None => true,
                }
            }
            Step::Lookup { register, set, invert } => {
                let key = registers.get(*register..)?;
                match set.iter().find(|element| has_key(element, key)) {
                    Some(Element { verdict: Some(verdict), .. }) => return Some(Matched { verdict, is_certain }),
                    found => found.is_some() != *invert,
                }
            }
            Step::Match { field, mask, ranges, invert } => {
                let value: Vec<u8> = packet.field(*field)?.iter().zip(mask).map(|(byte, mask)| byte & mask).collect();
                ranges.iter().any(|range| range.contains(&value)) != *invert
            }
            Step::Never => false,
            Step::Log => true,
            Step::Unknown => {
                is_certain = false;
                true
            }
            Step::Verdict(verdict) => return Some(Matched { verdict, is_certain }),
        };
        if !matches {
            return None;
        }
    }
    None
}

/// As in the kernel, a value is padded with zeros to whole registers.
fn store(registers: &mut [u8], at: usize, mut value: Vec<u8>) -> Option<()> {
    value.resize(value.len().next_multiple_of(4), 0);
    registers.get_mut(at..at + value.len())?.copy_from_slice(&value);
    Some(())
}

fn has_key(element: &Element, mut key: &[u8]) -> bool {
    element.parts.iter().all(|part| {
        let matches = part.contains(key);
        key = key.get(part.first.len()..).unwrap_or_default();
        matches
    })
}
