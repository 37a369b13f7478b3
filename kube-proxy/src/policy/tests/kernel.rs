//! A model of nftables on node `n1`: it applies changes as strictly as the kernel, and evaluates rules.

use std::collections::BTreeMap;
use std::net::IpAddr;

use nft::expr::{Cmp, CtKey, Header, MetaKey, SetRef, ct_state};
use nft::{Chain, Data, Element, Expr, Hook, Reg, Rule, Verdict, octets};

use super::{CLUSTER_ID, ip, tail};
use crate::model::Protocol;
use crate::policy::diff::Changes;

#[derive(Clone, Debug)]
pub struct Packet {
    pub source: IpAddr,
    pub destination: IpAddr,
    pub protocol: u8,
    /// For ICMPv6, the type.
    pub port: u16,
    pub mark: u32,
    /// Empty for this node's own processes.
    pub from_link: String,
    pub is_established: bool,
    /// The link that the output hook shows, if the destination was translated.
    pub first_link: Option<String>,
}

/// The link that an address is routed through. Empty for this node's own addresses.
pub fn link_to(address: IpAddr) -> String {
    match tail(address) {
        [192, 0, 2, 1] | [10, 244, 1, 0 | 1] => String::new(),
        [10, 244, 1, host] => format!("cox{CLUSTER_ID}01{host:02x}"),
        [10, 244, _, _] => format!("cox{CLUSTER_ID}vx"),
        _ => "eth0".to_owned(),
    }
}

impl Packet {
    pub fn parse(text: &str) -> Self {
        let [source, destination, protocol, port] = text.split(' ').collect::<Vec<_>>()[..] else { panic!("{text}") };
        Self {
            source: ip(source),
            destination: ip(destination),
            protocol: match protocol {
                "ICMP" => 1,
                "ICMPv6" => 58,
                other => Protocol::parse(Some(other)).unwrap().number(),
            },
            port: port.parse().unwrap(),
            from_link: link_to(ip(source)),
            mark: 0,
            is_established: false,
            first_link: None,
        }
    }

    /// What an expression loads into a register.
    fn load(&self, expr: &Expr) -> Option<(Reg, Vec<u8>)> {
        let name = |link: &str| link.bytes().chain(std::iter::repeat(0)).take(16).collect();
        Some(match *expr {
            Expr::Payload { dreg, header: Header::Network, offset, len } => {
                let before = vec![0; if self.source.is_ipv4() { 12 } else { 8 }];
                let header = [before, octets(self.source), octets(self.destination)].concat();
                (dreg, header[offset as usize..][..len as usize].into())
            }
            Expr::Payload { dreg, header: Header::Transport, offset: 0, len: 1 } => (dreg, vec![self.port as u8]),
            Expr::Payload { dreg, header: Header::Transport, offset: 2, len: 2 } => {
                (dreg, self.port.to_be_bytes().into())
            }
            Expr::Meta { dreg, key: MetaKey::Nfproto } => (dreg, vec![if self.source.is_ipv6() { 10 } else { 2 }]),
            Expr::Meta { dreg, key: MetaKey::L4proto } => (dreg, vec![self.protocol]),
            Expr::Meta { dreg, key: MetaKey::IifName } => (dreg, name(&self.from_link)),
            Expr::Meta { dreg, key: MetaKey::OifName } => {
                (dreg, name(&self.first_link.clone().unwrap_or_else(|| link_to(self.destination))))
            }
            Expr::Meta { dreg, key: MetaKey::Mark } => (dreg, self.mark.to_ne_bytes().into()),
            Expr::Ct { dreg, key: CtKey::Direction } => (dreg, vec![0]),
            Expr::Ct { dreg, key: CtKey::State } => {
                let state = if self.is_established { ct_state::ESTABLISHED } else { ct_state::NEW };
                (dreg, state.to_ne_bytes().into())
            }
            Expr::FibReversePath { dreg } => (dreg, vec![u8::from(link_to(self.source) == self.from_link)]),
            _ => return None,
        })
    }
}

#[derive(Default)]
pub struct Kernel {
    chains: BTreeMap<String, (Chain, Vec<Rule>)>,
    sets: BTreeMap<String, Vec<Element>>,
}

impl Kernel {
    pub fn apply(&mut self, changes: &Changes) {
        for set in &changes.new_sets {
            assert!(self.sets.insert(set.name.clone(), Vec::new()).is_none(), "set {} exists", set.name);
        }
        for filled in &changes.chains {
            assert!(filled.chain.name.len() <= 255);
            self.chains.insert(filled.chain.name.clone(), (filled.chain.clone(), filled.rules.clone()));
        }
        for (name, elements) in &changes.elements {
            let set = self.sets.get_mut(name).unwrap();
            for removed in &elements.removed {
                set.remove(set.iter().position(|element| element == removed).unwrap());
            }
            for added in &elements.added {
                assert!(set.iter().all(|element| element.key != added.key), "duplicate key in {name}");
                set.push(added.clone());
            }
        }
        changes.removed_chains.iter().for_each(|name| drop(self.chains.remove(name).unwrap()));
        changes.removed_sets.iter().for_each(|name| drop(self.sets.remove(name).unwrap()));
        self.check_references();
    }

    fn check_references(&self) {
        let mut data: Vec<&Data> = self.sets.values().flatten().filter_map(|element| element.data.as_ref()).collect();
        for expr in self.chains.values().flat_map(|(_, rules)| rules).flat_map(|rule| &rule.exprs) {
            match expr {
                Expr::Verdict(verdict) => data.push(verdict),
                Expr::Lookup { set: SetRef::Named(name), .. } => assert!(self.sets.contains_key(name), "set {name}"),
                _ => {}
            }
        }
        for verdict in data {
            if let Data::Verdict(Verdict::Jump(chain) | Verdict::Goto(chain)) = verdict {
                assert!(self.chains.contains_key(chain), "chain {chain}");
            }
        }
    }

    /// The numbers of chains, sets and elements.
    pub fn size(&self) -> [usize; 3] {
        [self.chains.len(), self.sets.len(), self.sets.values().map(Vec::len).sum()]
    }

    pub fn accepts(&self, packet: &Packet) -> bool {
        let hooks: &[Hook] = match (packet.from_link.is_empty(), link_to(packet.destination).is_empty()) {
            (true, _) => &[Hook::Output],
            (false, true) => &[Hook::Prerouting, Hook::Input],
            (false, false) => &[Hook::Prerouting, Hook::Forward],
        };
        let chains = self.chains.values().map(|(chain, _)| chain);
        let mut hooked = chains.filter(|chain| chain.hook.is_some_and(|spec| hooks.contains(&spec.hook)));
        hooked.all(|chain| self.run(&chain.name, packet).unwrap_or(true))
    }

    /// `None` if the chain returns without a decision.
    fn run(&self, chain: &str, packet: &Packet) -> Option<bool> {
        for rule in &self.chains[chain].1 {
            match self.evaluate(rule, packet) {
                Some(Verdict::Accept) => return Some(true),
                Some(Verdict::Drop) => return Some(false),
                Some(Verdict::Return) => return None,
                Some(Verdict::Goto(next)) => return self.run(&next, packet),
                Some(Verdict::Jump(next)) => match self.run(&next, packet) {
                    None => {}
                    decided => return decided,
                },
                None => {}
            }
        }
        None
    }

    fn evaluate(&self, rule: &Rule, packet: &Packet) -> Option<Verdict> {
        let mut registers = [0u8; 64];
        let verdict = |data: &Data| if let Data::Verdict(verdict) = data { Some(verdict.clone()) } else { None };
        for expr in &rule.exprs {
            if let Some((register, mut value)) = packet.load(expr) {
                let at = 4 * (0..16).position(|index| Reg::at(index) == register).unwrap();
                value.resize(value.len().next_multiple_of(4), 0);
                registers[at..at + value.len()].copy_from_slice(&value);
                continue;
            }
            let find = |set: &str| self.sets[set].iter().find(|element| registers.starts_with(&element.key));
            match expr {
                Expr::Cmp { op, data, .. } => compare(*op, &registers[..data.len()], data).then_some(())?,
                Expr::Bitwise { mask, .. } => registers.iter_mut().zip(mask).for_each(|(byte, mask)| *byte &= mask),
                Expr::Lookup { set: SetRef::Named(set), invert: false, .. } => find(set).map(drop)?,
                Expr::Lookup { set: SetRef::Inline(set), invert: false, .. } if !set.set.interval => {
                    set.elements.iter().find(|element| registers.starts_with(&element.key)).map(drop)?;
                }
                Expr::Lookup { set: SetRef::Inline(set), invert: false, .. } => {
                    let bounds = set.elements.iter().filter(|bound| bound.key[..] <= registers[..bound.key.len()]);
                    (!bounds.max_by_key(|bound| &bound.key)?.interval_end).then_some(())?;
                }
                Expr::LookupVerdict { set: SetRef::Named(set), .. } => return verdict(find(set)?.data.as_ref()?),
                Expr::Verdict(data) => return verdict(data),
                Expr::Reject(_) => return Some(Verdict::Drop),
                Expr::Dynset { set, .. } => assert!(self.sets.contains_key(set), "set {set}"),
                Expr::Counter => {}
                other => panic!("the model lacks {other:?}"),
            }
        }
        None
    }
}

fn compare(op: Cmp, left: &[u8], right: &[u8]) -> bool {
    match op {
        Cmp::Eq => left == right,
        Cmp::Neq => left != right,
        Cmp::Lt => left < right,
        Cmp::Lte => left <= right,
        Cmp::Gt => left > right,
        Cmp::Gte => left >= right,
    }
}
