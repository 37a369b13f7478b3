//! Pure: the endpoints of a Service that get no new requests, because their Pods are about to be deleted.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Instant;

use crate::PAUSE;

/// The most addresses that one pause names. A workload with more is paused as [`Endpoints::All`].
const MAX_ADDRESSES: usize = 64;

/// What a pause applies to. Its text is the addresses with commas between them, or `all`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoints {
    All,
    /// The Service may have others, which belong to another workload.
    Only(Vec<IpAddr>),
}

impl Endpoints {
    /// These addresses, or all if there are too many to name.
    pub fn of(addresses: impl Iterator<Item = IpAddr>) -> Self {
        let addresses: Vec<IpAddr> = addresses.take(MAX_ADDRESSES + 1).collect();
        if addresses.len() > MAX_ADDRESSES { Self::All } else { Self::Only(addresses) }
    }

    /// `None` if the text is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        if text == "all" {
            return Some(Self::All);
        }
        let addresses = text.split(',').filter(|it| !it.is_empty()).map(|it| it.parse().ok());
        Some(Self::of(addresses.take(MAX_ADDRESSES + 1).collect::<Option<Vec<IpAddr>>>()?.into_iter()))
    }

    /// `None` stands for all.
    fn keys(&self) -> Vec<Option<IpAddr>> {
        match self {
            Self::All => vec![None],
            Self::Only(addresses) => addresses.iter().copied().map(Some).collect(),
        }
    }
}

impl fmt::Display for Endpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Only(addresses) => f.write_str(&Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(",")),
        }
    }
}

/// The pauses of one Service, each with its end.
#[derive(Clone, Debug, Default)]
pub struct Pauses(HashMap<Option<IpAddr>, Instant>);

impl Pauses {
    pub(crate) fn begin(&mut self, endpoints: &Endpoints, now: Instant) {
        self.expire(now);
        self.0.extend(endpoints.keys().into_iter().map(|key| (key, now + PAUSE)));
    }

    pub(crate) fn end(&mut self, endpoints: &Endpoints) {
        for key in endpoints.keys() {
            self.0.remove(&key);
        }
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, until| *until > now);
        self.0.shrink_to_fit();
    }

    /// Whether requests must not go to this endpoint.
    pub fn covers(&self, address: IpAddr) -> bool {
        !self.0.is_empty() && (self.0.contains_key(&None) || self.0.contains_key(&Some(address)))
    }

    /// When the first of them ends, unless it is extended.
    pub fn first_end(&self) -> Option<Instant> {
        self.0.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_pause_covers_only_its_own_endpoints_and_ends_by_itself() {
        let (mut pauses, now) = (Pauses::default(), Instant::now());
        let [first, second] = ["10.0.0.1", "fd00::2"].map(|text| Endpoints::parse(text).unwrap());
        let covered = |pauses: &Pauses| ["10.0.0.1", "fd00::2"].map(|text| pauses.covers(text.parse().unwrap()));
        pauses.begin(&first, now);
        assert_eq!(covered(&pauses), [true, false]);
        pauses.begin(&second, now + PAUSE / 2);
        pauses.expire(now + PAUSE);
        assert_eq!(covered(&pauses), [false, true]);
        pauses.begin(&Endpoints::All, now + PAUSE);
        pauses.end(&second);
        assert_eq!(covered(&pauses), [true, true]);
    }

    #[test]
    fn endpoints_survive_their_text() {
        for text in ["", "all", "10.0.0.1,fd00::2"] {
            assert_eq!(Endpoints::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(Endpoints::parse(&"10.0.0.1,".repeat(1000)), Some(Endpoints::All));
        assert_eq!(Endpoints::parse("web"), None);
    }
}
