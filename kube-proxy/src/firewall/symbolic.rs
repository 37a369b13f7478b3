//! Finds all the connections that one rule matches, by running it on a packet whose protocol, addresses and port are
//! variables. Pure.

use std::collections::BTreeSet;

use super::model::{Element, Field, Range, Rule, Step, Verdict};
use super::region::{self, Axis, Region, Span};
use super::trace::{Link, Packet};

/// A rule that matches more separate regions than this counts as not understood.
const MAX_REGIONS: usize = 256;
const REGISTER_BYTES: usize = 64;

/// The start of a link's name. A whole name ends with NUL.
pub type LinkPattern = Vec<u8>;

/// The connections for which a rule gives one verdict.
pub struct Case<'a> {
    pub regions: Vec<Region>,
    pub verdict: &'a Verdict,
    /// If not, the rule has a match that is not understood, and applies to an unknown part of the regions.
    pub is_certain: bool,
}

/// One byte of a register.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cell {
    Constant(u8),
    LinkName(u8),
    LinkIndex(u8),
    Variable { axis: Axis, position: usize, mask: u8 },
    Unknown,
}

impl Cell {
    fn bitwise(self, mask: u8, xor: u8) -> Self {
        match self {
            Self::Constant(byte) => Self::Constant((byte & mask) ^ xor),
            _ if (mask, xor) == (0xff, 0) => self,
            Self::Variable { axis, position, mask: earlier } if xor == 0 => {
                Self::Variable { axis, position, mask: earlier & mask }
            }
            _ if mask == 0 => Self::Constant(xor),
            _ => Self::Unknown,
        }
    }

    /// Whether `next` is the following byte of the same value.
    fn is_followed_by(&self, next: &Self) -> bool {
        match (*self, *next) {
            (Self::Variable { axis, position, .. }, Self::Variable { axis: other, position: next, .. }) => {
                axis == other && position + 1 == next
            }
            _ => std::mem::discriminant(self) == std::mem::discriminant(next),
        }
    }
}

/// The result of a comparison that cannot be expressed as regions.
struct NotUnderstood;

/// Evaluates rules for the packets that arrive on one link.
pub struct Evaluator<'a> {
    /// Has the values of all fields that are not variables.
    pub packet: &'a Packet,
    /// The machine's links, for rules that name one by its index.
    pub links: &'a [Link],
    /// Collects the links that rules name, for which the results may differ.
    pub patterns: &'a mut BTreeSet<LinkPattern>,
}

impl Evaluator<'_> {
    /// Where cases overlap, the first one applies.
    pub fn cases<'r>(&mut self, rule: &'r Rule) -> Vec<Case<'r>> {
        let mut registers = [Cell::Unknown; REGISTER_BYTES];
        let (mut regions, mut is_certain) = (vec![Region::everything()], true);
        for step in &rule.steps {
            let at = |register: &usize| registers.get(*register..).unwrap_or_default();
            let (matched, invert) = match step {
                Step::Load { field, register } => {
                    store(&mut registers, *register, self.load(*field));
                    continue;
                }
                Step::Bitwise { from, to, mask, xor } => {
                    let cells = at(from).iter().zip(mask).zip(xor).map(|((cell, mask), xor)| cell.bitwise(*mask, *xor));
                    let cells = cells.collect();
                    store(&mut registers, *to, Some(cells));
                    continue;
                }
                Step::Compare { register, range, invert } => (self.any(at(register), [range.clone()]), *invert),
                Step::Match { field, mask, ranges, invert } => {
                    let cells = self.load(*field).unwrap_or_default();
                    let cells: Vec<Cell> = cells.iter().zip(mask).map(|(cell, mask)| cell.bitwise(*mask, 0)).collect();
                    (self.any(&cells, ranges.iter().cloned()), *invert)
                }
                Step::Lookup { register, set, .. } if set.iter().any(|element| element.verdict.is_some()) => {
                    let case = |element| self.map_case(at(register), element, &regions, is_certain);
                    return set.iter().filter_map(case).collect();
                }
                Step::Lookup { register, set, invert } => {
                    // No notification reports that an element has expired.
                    is_certain &= !set.iter().any(|element| element.expires);
                    let elements = set.iter().filter(|element| !(*invert && element.expires));
                    (self.any(at(register), elements.map(key)), *invert)
                }
                Step::Never => return Vec::new(),
                Step::Log => continue,
                Step::Unknown => {
                    (registers, is_certain) = ([Cell::Unknown; REGISTER_BYTES], false);
                    continue;
                }
                Step::Verdict(verdict) => return vec![Case { regions, verdict, is_certain }],
            };
            let narrowed = matched.ok().and_then(|matched| match invert {
                true => region::difference(regions.clone(), &matched, MAX_REGIONS),
                false => Some(region::intersection(&regions, &matched)),
            });
            match narrowed.filter(|narrowed| narrowed.len() <= MAX_REGIONS) {
                Some(narrowed) if narrowed.is_empty() => return Vec::new(),
                Some(narrowed) => regions = narrowed,
                None => is_certain = false,
            }
        }
        Vec::new()
    }

    fn map_case<'r>(
        &mut self,
        key: &[Cell],
        element: &'r Element,
        within: &[Region],
        certain: bool,
    ) -> Option<Case<'r>> {
        let verdict = element.verdict.as_ref()?;
        Some(match self.any(key, [self::key(element)]) {
            Ok(matched) => {
                let regions = region::intersection(within, &matched);
                Case { regions, verdict, is_certain: certain && !element.expires }
            }
            Err(NotUnderstood) => Case { regions: within.to_vec(), verdict, is_certain: false },
        })
    }

    fn load(&self, field: Field) -> Option<Vec<Cell>> {
        let variable = |axis, position| Cell::Variable { axis, position, mask: 0xff };
        let cell = |(index, byte): (usize, u8)| match field {
            Field::Protocol => variable(Axis::Protocol, 0),
            Field::InName => Cell::LinkName(byte),
            Field::InIndex => Cell::LinkIndex(byte),
            // A region cannot hold IPv6 addresses, so a rule that names one opens nothing, and may close its ports.
            Field::Network { offset, .. } if self.packet.is_ipv6 => match offset + index {
                6 => variable(Axis::Protocol, 0),
                8.. => Cell::Unknown,
                _ => Cell::Constant(byte),
            },
            Field::Network { offset, .. } => match offset + index {
                9 => variable(Axis::Protocol, 0),
                at @ 12..16 => variable(Axis::Source, at - 12),
                at @ 16..20 => variable(Axis::Destination, at - 16),
                _ => Cell::Constant(byte),
            },
            Field::Transport { offset, .. } if (2..4).contains(&(offset + index)) => {
                variable(Axis::Port, offset + index - 2)
            }
            _ => Cell::Constant(byte),
        };
        Some(self.packet.field(field)?.into_iter().enumerate().map(cell).collect())
    }

    /// The connections for which the cells are in one of the ranges.
    fn any(&mut self, cells: &[Cell], ranges: impl IntoIterator<Item = Range>) -> Result<Vec<Region>, NotUnderstood> {
        let mut regions = Vec::new();
        for range in ranges {
            regions.extend(self.compare(cells, &range)?);
        }
        Ok(region::merged(regions))
    }

    /// Compares each value in the cells with its part of the range, as the kernel does with a concatenation.
    fn compare(&mut self, cells: &[Cell], range: &Range) -> Result<Option<Region>, NotUnderstood> {
        let cells = cells.get(..range.first.len()).filter(|cells| cells.len() == range.last.len());
        let (mut region, mut start, mut is_understood) = (Some(Region::everything()), 0, true);
        for value in cells.ok_or(NotUnderstood)?.chunk_by(Cell::is_followed_by) {
            let (first, last) = (&range.first[start..][..value.len()], &range.last[start..][..value.len()]);
            start += value.len();
            match value[0] {
                Cell::Variable { axis, .. } => match span(axis, value, first, last) {
                    Some(span) => region = region.and_then(|it| it.limited(axis, &std::iter::once(span).collect())),
                    None => is_understood = false,
                },
                Cell::Unknown => is_understood = false,
                kind => {
                    self.note_link(kind, first, last);
                    let bytes = value.iter().filter_map(|cell| match cell {
                        Cell::Constant(byte) | Cell::LinkName(byte) | Cell::LinkIndex(byte) => Some(*byte),
                        _ => None,
                    });
                    let bytes: Vec<u8> = bytes.collect();
                    region = region.filter(|_| (first..=last).contains(&bytes.as_slice()));
                }
            }
        }
        if is_understood || region.is_none() { Ok(region) } else { Err(NotUnderstood) }
    }

    fn note_link(&mut self, kind: Cell, first: &[u8], last: &[u8]) {
        let pattern = match kind {
            Cell::LinkName(_) => {
                let common = first.iter().zip(last).take_while(|(first, last)| first == last).count();
                first[..common].split_inclusive(|byte| *byte == 0).next().map(<[u8]>::to_vec)
            }
            Cell::LinkIndex(_) => {
                let link = self.links.iter().find(|link| link.index.to_ne_bytes() == first);
                link.map(|link| link.name.bytes().chain([0]).collect())
            }
            _ => None,
        };
        self.patterns.extend(pattern);
    }
}

/// The values of an axis whose masked bytes are in a range. `None` unless the bytes and their mask are a prefix.
fn span(axis: Axis, cells: &[Cell], first: &[u8], last: &[u8]) -> Option<Span> {
    let masks = cells.iter().enumerate().map(|(index, cell)| match cell {
        Cell::Variable { position, mask, .. } if *position == index => Some(*mask),
        _ => None,
    });
    let masks: Vec<u8> = masks.collect::<Option<_>>()?;
    let number = |bytes: &[u8]| {
        let padded = bytes.iter().copied().chain(std::iter::repeat(0)).take(axis.size());
        padded.fold(0u32, |number, byte| number << 8 | u32::from(byte))
    };
    let (ignored, first) = (!number(&masks) & axis.max(), number(first));
    let is_prefix = ignored & ignored.wrapping_add(1) == 0;
    (is_prefix && first & ignored == 0).then(|| Span { first, last: number(last) | ignored })
}

/// As in the kernel, a value is padded with zeros to whole registers. `None` is a value of unknown length.
fn store(registers: &mut [Cell], at: usize, value: Option<Vec<Cell>>) {
    let mut value = value.unwrap_or_else(|| vec![Cell::Unknown; REGISTER_BYTES]);
    value.resize(value.len().next_multiple_of(4), Cell::Constant(0));
    registers.iter_mut().skip(at).zip(value).for_each(|(register, cell)| *register = cell);
}

fn key(element: &Element) -> Range {
    let first = element.parts.iter().flat_map(|part| part.first.iter().copied()).collect();
    Range { first, last: element.parts.iter().flat_map(|part| part.last.iter().copied()).collect() }
}
