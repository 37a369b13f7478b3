//! Addresses of the node's Pod CIDR: who has which, kept in a file, the one that was given back longest ago first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use serde::{Deserialize, Serialize};
use util::cidr::IpNet;

use crate::files;

/// The state file, in the runtime's directory.
pub const FILE: &str = "ipam.json";

/// How much of an IPv6 Pod CIDR is used. The state file remembers every address that was given back.
const MAX_IPV6_ADDRESSES: u32 = 2048;

/// Parses a node's Pod CIDRs: one, or one of each family with a comma between them. Host bits are cleared.
pub fn parse_pod_cidrs(text: &str) -> Result<(IpNet, Option<IpNet>), String> {
    let parse = |text: &str| {
        let is_usable = |cidr: &IpNet| (8..=cidr.max_prefix_len() - 2).contains(&cidr.prefix_len());
        util::cidr::parse(text.trim()).ok().filter(is_usable).ok_or_else(|| {
            format!("invalid Pod CIDR {text:?}: expected a network with a prefix of 8 to 30 bits, or to 126 for IPv6")
        })
    };
    let Some((first, second)) = text.split_once(',') else { return Ok((parse(text)?, None)) };
    let (first, second) = (parse(first)?, parse(second)?);
    if first.addr().is_ipv4() == second.addr().is_ipv4() {
        return Err(format!("invalid Pod CIDRs {text:?}: expected one of each IP family"));
    }
    Ok((first, Some(second)))
}

/// How many addresses of `cidr` are used, counting from its first.
fn size(cidr: IpNet) -> u32 {
    let size = 1 << (cidr.max_prefix_len() - cidr.prefix_len()).min(24);
    if cidr.addr().is_ipv4() { size } else { MAX_IPV6_ADDRESSES.min(size) }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn nth(cidr: IpNet, offset: u32) -> IpAddr {
    match cidr.network() {
        IpAddr::V4(first) => Ipv4Addr::from_bits(first.to_bits() | offset).into(),
        IpAddr::V6(first) => Ipv6Addr::from_bits(first.to_bits() | u128::from(offset)).into(),
    }
}

/// The Pod CIDR as the state file stores it: `{"base": "10.244.0.0", "prefix": 24}`.
mod stored_cidr {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{IpAddr, IpNet};

    #[derive(Serialize, Deserialize)]
    struct Stored {
        base: IpAddr,
        prefix: u8,
    }

    pub fn serialize<S: Serializer>(cidr: &Option<IpNet>, serializer: S) -> Result<S::Ok, S::Error> {
        cidr.map(|cidr| Stored { base: cidr.network(), prefix: cidr.prefix_len() }).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<IpNet>, D::Error> {
        let stored = Option::<Stored>::deserialize(deserializer)?;
        stored.map(|stored| IpNet::new(stored.base, stored.prefix)).transpose().map_err(serde::de::Error::custom)
    }
}

/// Addresses and their owners. Pure but for [`Ipam::save`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ipam {
    #[serde(default, with = "stored_cidr")]
    pub cidr: Option<IpNet>,
    /// The Pod CIDR of the other family. A Pod has the same offset in both, so only its first address is recorded.
    #[serde(default, with = "stored_cidr", skip_serializing_if = "Option::is_none")]
    pub secondary: Option<IpNet>,
    taken: BTreeMap<IpAddr, String>,
    /// When an address was given back, as a number that only grows.
    released: BTreeMap<IpAddr, u64>,
    clock: u64,
    /// The free addresses that [`super::reservation`] has written to disk.
    #[serde(skip)]
    pub(super) reserved: BTreeSet<IpAddr>,
}

impl Ipam {
    /// The Pod CIDRs, the primary one first.
    pub fn cidrs(&self) -> impl Iterator<Item = IpNet> {
        self.cidr.into_iter().chain(self.secondary)
    }

    /// The address of the other family that goes with an allocated one.
    pub fn secondary_address(&self, address: IpAddr) -> Option<IpAddr> {
        let offset = bits(address).checked_sub(bits(self.cidr?.network()))?;
        Some(nth(self.secondary?, offset.try_into().ok()?))
    }

    /// The owner's address: the one it has, else the free one that nobody had for longest. And whether somebody had it
    /// before.
    pub fn allocate(&mut self, owner: &str) -> Result<(IpAddr, bool), String> {
        let cidr = self.cidr.ok_or("the node has no Pod CIDR yet")?;
        if let Some((address, _)) = self.taken.iter().find(|(_, of)| *of == owner) {
            return Ok((*address, false));
        }
        // The first two are the network's and the gateway's, and the last is the broadcast address.
        let offsets = 2..self.cidrs().map(size).min().unwrap_or(1) - 1;
        let free = offsets.map(|offset| nth(cidr, offset)).filter(|address| !self.taken.contains_key(address));
        let oldest = free.min_by_key(|address| self.released.get(address).copied().unwrap_or(0));
        let address = oldest.ok_or_else(|| format!("no free address in Pod CIDR {cidr}"))?;
        let used_before = self.released.remove(&address).is_some();
        self.taken.insert(address, owner.to_owned());
        Ok((address, used_before))
    }

    /// Gives back what the owner has; false when that is nothing.
    pub fn release(&mut self, owner: &str) -> bool {
        let of_owner: Vec<IpAddr> =
            self.taken.iter().filter(|(_, of)| *of == owner).map(|(address, _)| *address).collect();
        for address in &of_owner {
            self.taken.remove(address);
            self.clock += 1;
            self.released.insert(*address, self.clock);
        }
        !of_owner.is_empty()
    }

    /// The addresses that have an owner.
    pub(super) fn in_use(&self) -> impl Iterator<Item = IpAddr> {
        self.taken.keys().copied()
    }

    /// Treats a free address as if it had just been released.
    pub(super) fn use_last(&mut self, address: IpAddr) {
        if !self.taken.contains_key(&address) {
            self.clock += 1;
            self.released.insert(address, self.clock);
        }
    }

    /// Gives back what belongs to owners that are not there any more.
    pub fn retain(&mut self, is_there: impl Fn(&str) -> bool) {
        let gone: Vec<String> = self.taken.values().filter(|owner| !is_there(owner)).cloned().collect();
        for owner in gone {
            self.release(&owner);
        }
    }

    /// A damaged file counts as none: sandboxes say which addresses are in use.
    pub fn load(path: &Path) -> std::io::Result<Ipam> {
        Ok(files::read_json(path)?.unwrap_or_default())
    }

    /// A sandbox that is there has this address, whatever the file said.
    pub fn claim(&mut self, address: IpAddr, owner: &str) {
        self.released.remove(&address);
        self.taken.insert(address, owner.to_owned());
    }

    /// A full disk is no error: Pods must still stop, and the next process finds the addresses in the sandboxes.
    pub fn save(&self, path: &Path) -> std::io::Result<()> {
        match files::replace(path, &serde_json::to_vec(self)?) {
            Err(error) if files::is_full(&error) => {
                tracing::warn!(%error, "failed to save the allocated Pod addresses");
                Ok(())
            }
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn ipam(cidr: &str) -> Ipam {
        let (cidr, secondary) = parse_pod_cidrs(cidr).unwrap();
        Ipam { cidr: Some(cidr), secondary, ..Ipam::default() }
    }

    #[test]
    fn a_pod_has_the_same_offset_in_both_families_and_the_smaller_range_limits() {
        for (cidrs, first, count) in [
            ("10.244.3.0/24,fd00:0:0:3::/64", "10.244.3.2 fd00:0:0:3::2", 253),
            ("fd00::30/124, 10.244.3.128/25", "fd00::32 10.244.3.130", 13),
            ("fd00::/120", "fd00::2", 253),
        ] {
            let mut ipam = ipam(cidrs);
            let (address, _) = ipam.allocate("0").unwrap();
            let all = std::iter::once(address).chain(ipam.secondary_address(address));
            assert_eq!(all.map(|ip| ip.to_string()).collect::<Vec<_>>().join(" "), first);
            assert_eq!((0..300).filter(|owner| ipam.allocate(&owner.to_string()).is_ok()).count(), count);
            assert_eq!(serde_json::from_str::<Ipam>(&serde_json::to_string(&ipam).unwrap()).unwrap(), ipam);
        }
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
        let later = ["c", "d", "e"].map(|who| bits(ipam.allocate(who).unwrap().0) & 0xff);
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
        let empty = r#"{"cidr":null,"taken":{},"released":{},"clock":0}"#;
        assert_eq!(serde_json::from_str::<Ipam>(empty).unwrap(), Ipam::default());
    }

    #[test]
    fn bad_networks_are_refused() {
        for text in ["", "10.0.0.0", "10.0.0.0/33", "10.0.0.0/31", "fd00::/127", "x/24", "10.0.0.0/24,10.1.0.0/24"] {
            assert!(parse_pod_cidrs(text).is_err(), "{text}");
        }
        assert_eq!(parse_pod_cidrs("10.1.2.3/24").unwrap().0.to_string(), "10.1.2.0/24");
    }
}
