//! Addresses of the node's Pod CIDR: who has which, kept in a file, the one that was given back longest ago first.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use util::cidr::{IpNet, Ipv4Net};

use crate::files;

/// Parses a node's Pod CIDR: an IPv4 network with a prefix of 8 to 30 bits. Host bits are cleared.
pub fn parse_pod_cidr(text: &str) -> Result<Ipv4Net, String> {
    match util::cidr::parse(text) {
        Ok(IpNet::V4(network)) if (8..=30).contains(&network.prefix_len()) => Ok(network),
        _ => Err(format!("invalid Pod CIDR {text:?}: expected an IPv4 network with a prefix of 8 to 30 bits")),
    }
}

/// The node's own address in a Pod CIDR: the first host. Pods get the others.
pub fn gateway(cidr: Ipv4Net) -> Ipv4Addr {
    cidr.hosts().next().unwrap_or(cidr.network())
}

/// The Pod CIDR as the state file stores it: `{"base": "10.244.0.0", "prefix": 24}`.
mod stored_cidr {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Ipv4Addr, Ipv4Net};

    #[derive(Serialize, Deserialize)]
    struct Stored {
        base: Ipv4Addr,
        prefix: u8,
    }

    pub fn serialize<S: Serializer>(cidr: &Option<Ipv4Net>, serializer: S) -> Result<S::Ok, S::Error> {
        cidr.map(|cidr| Stored { base: cidr.network(), prefix: cidr.prefix_len() }).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Ipv4Net>, D::Error> {
        let stored = Option::<Stored>::deserialize(deserializer)?;
        stored.map(|stored| Ipv4Net::new(stored.base, stored.prefix)).transpose().map_err(serde::de::Error::custom)
    }
}

/// Addresses and their owners. Pure but for [`Ipam::save`].
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ipam {
    #[serde(default, with = "stored_cidr")]
    pub cidr: Option<Ipv4Net>,
    taken: BTreeMap<Ipv4Addr, String>,
    /// When an address was given back, as a number that only grows.
    released: BTreeMap<Ipv4Addr, u64>,
    clock: u64,
}

impl Ipam {
    /// The owner's address: the one it has, else the free one that nobody had for longest. And whether somebody had it
    /// before.
    pub fn allocate(&mut self, owner: &str) -> Result<(Ipv4Addr, bool), String> {
        let cidr = self.cidr.ok_or("the node has no Pod CIDR yet")?;
        if let Some((address, _)) = self.taken.iter().find(|(_, of)| *of == owner) {
            return Ok((*address, false));
        }
        let free = cidr.hosts().skip(1).filter(|address| !self.taken.contains_key(address));
        let oldest = free.min_by_key(|address| self.released.get(address).copied().unwrap_or(0));
        let address = oldest.ok_or_else(|| format!("no free address in Pod CIDR {cidr}"))?;
        let used_before = self.released.remove(&address).is_some();
        self.taken.insert(address, owner.to_owned());
        Ok((address, used_before))
    }

    /// Gives back what the owner has; false when that is nothing.
    pub fn release(&mut self, owner: &str) -> bool {
        let of_owner: Vec<Ipv4Addr> =
            self.taken.iter().filter(|(_, of)| *of == owner).map(|(address, _)| *address).collect();
        for address in &of_owner {
            self.taken.remove(address);
            self.clock += 1;
            self.released.insert(*address, self.clock);
        }
        !of_owner.is_empty()
    }

    /// Gives back what belongs to owners that are not there any more.
    pub fn retain(&mut self, is_there: impl Fn(&str) -> bool) {
        let gone: Vec<String> = self.taken.values().filter(|owner| !is_there(owner)).cloned().collect();
        for owner in gone {
            self.release(&owner);
        }
    }

    /// A file that cannot be read is as none: sandboxes say which addresses are in use.
    pub fn load(path: &Path) -> Ipam {
        std::fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// A sandbox that is there has this address, whatever the file said.
    pub fn claim(&mut self, address: Ipv4Addr, owner: &str) {
        self.released.remove(&address);
        self.taken.insert(address, owner.to_owned());
    }

    pub fn save(&self, path: &Path) -> std::io::Result<()> {
        files::replace(path, &serde_json::to_vec(self)?)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn ipam(cidr: &str) -> Ipam {
        Ipam { cidr: Some(parse_pod_cidr(cidr).unwrap()), ..Ipam::default() }
    }

    #[test]
    fn addresses_are_given_once_and_reused_last() {
        let mut ipam = ipam("10.244.3.0/29");
        let (first, used_before) = ipam.allocate("a").unwrap();
        assert!(!used_before);
        assert_eq!(first, Ipv4Addr::new(10, 244, 3, 2));
        assert_eq!(ipam.allocate("a").unwrap().0, first, "a repeated request has the same answer");
        assert_eq!(ipam.allocate("b").unwrap().0, Ipv4Addr::new(10, 244, 3, 3));
        assert!(ipam.release("a") && ipam.release("b") && !ipam.release("b"));
        let later: Vec<u8> = ["c", "d", "e"].iter().map(|who| ipam.allocate(who).unwrap().0.octets()[3]).collect();
        assert_eq!(later, [4, 5, 6], "those never used come before those given back");
        assert_eq!(ipam.allocate("f").unwrap(), (first, true), "the one given back longest ago comes next");
        ipam.allocate("g").unwrap();
        assert_eq!(ipam.allocate("h").unwrap_err(), "no free address in Pod CIDR 10.244.3.0/29");
    }

    #[test]
    fn owners_that_are_gone_lose_their_addresses() {
        let mut ipam = ipam("10.0.0.0/24");
        ipam.allocate("a").unwrap();
        let (b, _) = ipam.allocate("b").unwrap();
        ipam.retain(|owner| owner == "b");
        assert_eq!(ipam.taken.into_iter().collect::<Vec<_>>(), [(b, "b".to_owned())]);
    }

    #[test]
    fn the_state_file_keeps_its_format() {
        let text = r#"{"cidr":{"base":"10.244.3.0","prefix":24},"taken":{"10.244.3.2":"a"},"released":{},"clock":0}"#;
        let mut expected = ipam("10.244.3.0/24");
        expected.allocate("a").unwrap();
        assert_eq!(serde_json::from_str::<Ipam>(text).unwrap(), expected);
        assert_eq!(serde_json::to_string(&expected).unwrap(), text);
        assert_eq!(expected.cidr.map(gateway), Some(Ipv4Addr::new(10, 244, 3, 1)));
        let empty = r#"{"cidr":null,"taken":{},"released":{},"clock":0}"#;
        assert_eq!(serde_json::from_str::<Ipam>(empty).unwrap(), Ipam::default());
    }

    #[test]
    fn bad_networks_are_refused() {
        for text in ["", "10.0.0.0", "10.0.0.0/33", "10.0.0.0/31", "fd00::/64", "x/24"] {
            assert!(parse_pod_cidr(text).is_err(), "{text}");
        }
        assert_eq!(parse_pod_cidr("10.1.2.3/24").unwrap().to_string(), "10.1.2.0/24");
    }
}
