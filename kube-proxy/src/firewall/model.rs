//! Other programs' filter tables, in one form for nftables, iptables-nft and iptables-legacy.

use std::collections::BTreeMap;
use std::sync::Arc;

use nft::{Family, Hook};

/// The prefix of our tables' names and of our rules' comments, whichever cluster they belong to.
pub const OWN_PREFIX: &str = "cox-";

/// A table with at least one filter chain on the input, forward or output hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    pub id: nft::Table,
    pub backend: Backend,
    pub chains: BTreeMap<String, Chain>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    Nftables,
    /// An nftables table that only its creator may change.
    Owned,
    Legacy,
}

/// The program that a user manages a table with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    Ufw,
    Firewalld,
    Iptables,
    IptablesLegacy,
    Nft,
}

impl Table {
    pub fn is_firewalld(&self) -> bool {
        self.id.family == Family::Inet && self.id.name == "firewalld"
    }

    /// Whether `iptables` lists this table, so that it must be able to parse every rule.
    pub fn is_iptables(&self) -> bool {
        matches!(self.id.family, Family::Ip | Family::Ip6)
            && ["filter", "mangle", "raw", "security"].contains(&self.id.name.as_str())
            && ["INPUT", "FORWARD", "OUTPUT"].iter().any(|name| self.chains.contains_key(*name))
    }

    pub fn manager(&self) -> Manager {
        if self.chains.contains_key("ufw-user-input") {
            Manager::Ufw
        } else if self.is_firewalld() || self.chains.contains_key("INPUT_ZONES") {
            Manager::Firewalld
        } else if self.backend == Backend::Legacy {
            Manager::IptablesLegacy
        } else if self.is_iptables() {
            Manager::Iptables
        } else {
            Manager::Nft
        }
    }

    /// The firewall's name, for messages.
    pub fn title(&self) -> String {
        match self.manager() {
            Manager::Ufw => "ufw".to_owned(),
            Manager::Firewalld => "firewalld".to_owned(),
            Manager::Iptables if self.id.family == Family::Ip6 => "ip6tables".to_owned(),
            Manager::IptablesLegacy if self.id.family == Family::Ip6 => "ip6tables-legacy".to_owned(),
            Manager::Iptables => "iptables".to_owned(),
            Manager::IptablesLegacy => "iptables-legacy".to_owned(),
            Manager::Nft => format!("nftables table {} {}", self.id.family.name(), self.id.name),
        }
    }

    /// Whether it has a filter chain on this hook.
    pub fn filters(&self, hook: Hook) -> bool {
        self.chains.values().any(|chain| chain.base.is_some_and(|base| base.hook == hook))
    }

    /// The chains that a hook calls, with their names.
    pub fn base_chains(&self) -> impl Iterator<Item = (&str, &Chain)> {
        self.chains.iter().filter(|(_, chain)| chain.base.is_some()).map(|(name, chain)| (name.as_str(), chain))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    pub base: Option<Base>,
    pub rules: Vec<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Base {
    pub hook: Hook,
    pub policy: nft::Policy,
}

/// The hook with this number, if Pod traffic is filtered there.
pub fn filter_hook(number: u32) -> Option<Hook> {
    [Hook::Input, Hook::Forward, Hook::Output].into_iter().find(|hook| *hook as u32 == number)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// 0 in a legacy table.
    pub handle: u64,
    pub comment: Option<String>,
    pub steps: Vec<Step>,
}

/// What can be read from a packet or its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Network {
        offset: usize,
        len: usize,
    },
    Transport {
        offset: usize,
        len: usize,
    },
    InName,
    OutName,
    InIndex,
    OutIndex,
    EtherType,
    Family,
    Protocol,
    Mark,
    PacketType,
    State,
    Status,
    /// The state together with the bits for NAT, as `-m conntrack` has it.
    XtState,
    /// `RTN_LOCAL` or `RTN_UNICAST`.
    DestinationType,
    /// The same as a bit, as `-m addrtype` has it.
    XtDestinationType,
}

/// One step of a rule. Registers are byte offsets into nftables' 64 bytes of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Load {
        field: Field,
        register: usize,
    },
    Bitwise {
        from: usize,
        to: usize,
        mask: Vec<u8>,
        xor: Vec<u8>,
    },
    /// Matches if the register is in the range.
    Compare {
        register: usize,
        range: Range,
        invert: bool,
    },
    /// Matches if the set contains the register's value. An element's verdict applies.
    Lookup {
        register: usize,
        set: Arc<[Element]>,
        invert: bool,
    },
    /// Matches if the field, masked, is in one of the ranges. A shorter mask compares a prefix.
    Match {
        field: Field,
        mask: Vec<u8>,
        ranges: Vec<Range>,
        invert: bool,
    },
    /// Matches no ordinary packet, such as `limit rate over`.
    Never,
    Log,
    Verdict(Verdict),
    /// Something that may or may not match. It makes the rest of the rule uncertain.
    Unknown,
}

impl Step {
    /// Matches if the field equals `value` under `mask`.
    pub fn equals(field: Field, value: &[u8], mask: &[u8], invert: bool) -> Self {
        let value: Vec<u8> = value.iter().zip(mask).map(|(value, mask)| value & mask).collect();
        Self::Match { field, mask: mask.to_vec(), ranges: vec![Range::only(&value)], invert }
    }

    /// Matches if a 32-bit field has one of the bits.
    pub fn any_bit(field: Field, bits: u32, invert: bool) -> Self {
        Self::equals(field, &[0; 4], &bits.to_ne_bytes(), !invert)
    }
}

/// An inclusive range of big-endian values of one length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    pub first: Vec<u8>,
    pub last: Vec<u8>,
}

impl Range {
    pub fn only(value: &[u8]) -> Self {
        Self { first: value.to_vec(), last: value.to_vec() }
    }

    /// Whether it contains the value at the start of `bytes`.
    pub fn contains(&self, bytes: &[u8]) -> bool {
        bytes.get(..self.first.len()).is_some_and(|value| *self.first <= *value && *value <= *self.last)
    }
}

/// An element of a set or verdict map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    /// One for each part of a concatenation. None for the catch-all element, which comes last.
    pub parts: Vec<Range>,
    pub verdict: Option<Verdict>,
    /// Whether it has a timeout.
    pub expires: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Accept,
    /// Drop or reject.
    Deny,
    /// A program decides.
    Queue,
    Return,
    Jump(String),
    Goto(String),
}
