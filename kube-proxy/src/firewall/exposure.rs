//! Finds the ports that the host's firewalls open to other machines. Pure.
//!
//! A connection to a node port, load balancer or host port is translated before it reaches an input chain, so the rules
//! that an administrator wrote for that port never see it. `marks` applies the result of this module in their place.

use std::collections::{BTreeMap, BTreeSet};

use nft::{Hook, Policy};

use super::model::{Chain, Table, Verdict};
use super::region::{self, Axis, Region};
use super::symbolic::{Case, Evaluator, LinkPattern};
use super::trace::{self, Link, MAX_DEPTH, Packet, Protocol, Uncertain};

/// Limits for one link. A ruleset that exceeds one of them opens nothing.
const MAX_REGIONS: usize = 2_000;
const MAX_COMPARISONS: usize = 5_000_000;
/// With more links than this in the rules, nothing is open on the rest.
const MAX_LINKS: usize = 256;

/// The new connections that may arrive on a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Open {
    /// No firewall denies incoming connections by default.
    Everything,
    Only(Vec<Region>),
}

/// What is open on each link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exposure {
    /// The longest pattern that fits a link applies. The empty one is always present.
    by_link: BTreeMap<LinkPattern, Open>,
    /// Whether something is closed because the rules exceeded a limit.
    pub is_incomplete: bool,
}

impl Exposure {
    /// `links` are those of the machine.
    pub fn of(tables: &[Table], links: &[Link], is_ipv6: bool) -> Self {
        let mut exposure = Self { by_link: BTreeMap::new(), is_incomplete: false };
        let mut patterns = BTreeSet::from([LinkPattern::new()]);
        while let Some(pattern) = patterns.iter().find(|it| !exposure.by_link.contains_key(*it)).cloned() {
            let input = example(&pattern, links);
            let packet = Packet { input, is_ipv6, ..Packet::arbitrary(Hook::Input, Protocol::Tcp) };
            let evaluator = Evaluator { packet: &packet, links, patterns: &mut patterns };
            let open = if exposure.by_link.len() < MAX_LINKS { open(tables, evaluator) } else { None };
            exposure.is_incomplete |= open.is_none();
            exposure.by_link.insert(pattern, open.unwrap_or(Open::Only(Vec::new())));
        }
        exposure
    }

    /// Whether a firewall denies incoming connections by default on some link.
    pub fn is_limited(&self) -> bool {
        self.by_link.values().any(|open| *open != Open::Everything)
    }

    /// A pattern comes before the shorter ones that also fit its links, so the last one is empty.
    pub fn links(&self) -> impl Iterator<Item = (&LinkPattern, &Open)> {
        self.by_link.iter().rev()
    }

    pub fn admits(&self, packet: &Packet) -> bool {
        let name: Vec<u8> = packet.input.name.bytes().chain([0]).collect();
        let value = |axis| match axis {
            Axis::Protocol => packet.protocol.number().into(),
            Axis::Source => packet.source.into(),
            Axis::Destination => packet.destination.into(),
            Axis::Port => packet.port.into(),
        };
        self.links().find(|(pattern, _)| name.starts_with(pattern)).is_some_and(|(_, open)| match open {
            Open::Everything => true,
            Open::Only(regions) => regions.iter().any(|region| region.contains(value)),
        })
    }
}

/// A link that fits the pattern, and no longer one.
fn example(pattern: &[u8], links: &[Link]) -> Link {
    let text = String::from_utf8_lossy(pattern);
    let name = text.strip_suffix('\0').map_or_else(|| format!("{text}?"), str::to_owned);
    links.iter().find(|link| link.name == name).cloned().unwrap_or_else(|| Link::named(name))
}

/// `None` if a limit was exceeded.
fn open(tables: &[Table], mut evaluator: Evaluator<'_>) -> Option<Open> {
    let (mut regions, mut is_limited, mut budget) = (Some(vec![Region::everything()]), false, MAX_COMPARISONS);
    for table in tables {
        for (name, chain) in table.base_chains() {
            let Some(base) = chain.base.filter(|base| base.hook == Hook::Input) else { continue };
            let denies_by_default = [Protocol::Tcp, Protocol::Udp].into_iter().any(|protocol| {
                let packet = Packet { protocol, ..evaluator.packet.clone() };
                trace::denial(table, name, &packet, Uncertain::Skipped).is_some()
            });
            is_limited |= denies_by_default || base.policy == Policy::Drop;
            let mut walk = Walk { table, evaluator: &mut evaluator, denies_by_default, budget: &mut budget };
            regions = regions.and_then(|regions| walk.chain(chain, regions, 0)).map(|Passed { accepted, returned }| {
                region::merged(if base.policy == Policy::Accept { [accepted, returned].concat() } else { accepted })
            });
        }
    }
    if is_limited { regions.filter(|it| it.len() <= MAX_REGIONS).map(Open::Only) } else { Some(Open::Everything) }
}

/// The connections that a chain does not deny.
#[derive(Default)]
struct Passed {
    accepted: Vec<Region>,
    returned: Vec<Region>,
}

/// Follows all connections at once through one base chain.
struct Walk<'a, 'e> {
    table: &'a Table,
    evaluator: &'a mut Evaluator<'e>,
    /// In such a chain, whatever a rule might deny is closed. Other chains, such as those of blocklists, close only
    /// what they certainly deny.
    denies_by_default: bool,
    budget: &'a mut usize,
}

impl Walk<'_, '_> {
    fn chain(&mut self, chain: &Chain, mut pending: Vec<Region>, depth: usize) -> Option<Passed> {
        let mut passed = Passed::default();
        for rule in &chain.rules {
            *self.budget = self.budget.checked_sub(1).filter(|_| depth <= MAX_DEPTH)?;
            // What returns from a jump must not meet the other elements of the same verdict map.
            let mut resumed = Vec::new();
            for Case { regions, verdict, is_certain } in self.evaluator.cases(rule) {
                let is_in_doubt = !is_certain || *verdict == Verdict::Queue;
                if is_in_doubt && (!self.denies_by_default || *verdict == Verdict::Accept) {
                    continue;
                }
                *self.budget = self.budget.checked_sub(pending.len() * regions.len())?;
                let matched = region::intersection(&pending, &regions);
                if matched.is_empty() {
                    continue;
                }
                pending = region::difference(pending, &regions, MAX_REGIONS)?;
                match verdict {
                    Verdict::Accept => passed.accepted.extend(matched),
                    Verdict::Return if is_certain => passed.returned.extend(matched),
                    Verdict::Jump(to) if !is_certain => {
                        // The jump may not happen, so what it accepts must still pass the rules that follow.
                        let Passed { accepted, returned } = self.call(to, matched, depth)?;
                        pending.extend(accepted.into_iter().chain(returned));
                    }
                    Verdict::Jump(to) | Verdict::Goto(to) if is_certain => {
                        let Passed { accepted, returned } = self.call(to, matched, depth)?;
                        passed.accepted.extend(accepted);
                        let is_jump = matches!(verdict, Verdict::Jump(_));
                        if is_jump { &mut resumed } else { &mut passed.returned }.extend(returned);
                    }
                    _ => {}
                }
            }
            if !resumed.is_empty() {
                pending = region::merged([pending, resumed].concat());
            }
        }
        passed.returned.extend(pending);
        Some(passed)
    }

    fn call(&mut self, name: &str, regions: Vec<Region>, depth: usize) -> Option<Passed> {
        self.chain(self.table.chains.get(name)?, regions, depth + 1)
    }
}
