//! Settings that have one value for each IP family: address ranges, and a node's addresses.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use util::cidr::{IpNet, Ipv4Net};

/// One range, or one of each IP family. Its text, in flags and in stored settings, is `PRIMARY[,SECONDARY]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ranges {
    primary: IpNet,
    secondary: Option<IpNet>,
}

impl Ranges {
    pub const fn single(primary: IpNet) -> Self {
        Self { primary, secondary: None }
    }

    pub fn primary(self) -> IpNet {
        self.primary
    }

    pub fn secondary(self) -> Option<IpNet> {
        self.secondary
    }

    /// The primary range first.
    pub fn iter(self) -> impl Iterator<Item = IpNet> {
        std::iter::once(self.primary).chain(self.secondary)
    }

    pub fn to_vec(self) -> Vec<IpNet> {
        self.iter().collect()
    }

    pub fn v4(self) -> Option<Ipv4Net> {
        self.iter().find_map(|range| if let IpNet::V4(range) = range { Some(range) } else { None })
    }

    pub fn v6(self) -> Option<IpNet> {
        self.iter().find(|range| range.addr().is_ipv6())
    }

    /// Replaces each range. `replace` must keep its family.
    pub(crate) fn map(self, replace: impl Fn(IpNet) -> IpNet) -> Self {
        Self { primary: replace(self.primary), secondary: self.secondary.map(replace) }
    }
}

impl FromStr for Ranges {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (primary, secondary) = split(text);
        let (primary, secondary) = (parse_range(primary)?, secondary.map(parse_range).transpose()?);
        if secondary.is_some_and(|secondary| secondary.addr().is_ipv4() == primary.addr().is_ipv4()) {
            return Err("expected at most one IPv4 range and one IPv6 range".to_owned());
        }
        Ok(Self { primary, secondary })
    }
}

fn split(text: &str) -> (&str, Option<&str>) {
    text.split_once(',').map_or((text, None), |(first, second)| (first.trim(), Some(second.trim())))
}

fn parse_range(text: &str) -> Result<IpNet, String> {
    let Ok(range) = util::cidr::parse(text) else {
        return Err("expected an IPv4 range such as 10.42.0.0/16, an IPv6 range such as fd00:42::/56, or one of each \
                    with a comma between"
            .to_owned());
    };
    if text.parse::<IpNet>().is_ok_and(|given| given != range) {
        return Err(format!("the address is not the first of its range; did you mean {range}?"));
    }
    Ok(range)
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.primary)?;
        self.secondary.map_or(Ok(()), |secondary| write!(f, ",{secondary}"))
    }
}

impl Serialize for Ranges {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Ranges {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

/// The value of `--node-ip`: one address, or one of each IP family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIps {
    pub first: IpAddr,
    pub second: Option<IpAddr>,
}

impl From<IpAddr> for NodeIps {
    fn from(first: IpAddr) -> Self {
        Self { first, second: None }
    }
}

impl FromStr for NodeIps {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "invalid IP address; expected one, or an IPv4 and an IPv6 address with a comma between";
        let parse = |text: &str| match text.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
            Ok(IpAddr::V6(ip)) if ip.is_unicast_link_local() => Err("a link-local IPv6 address cannot be a node's"),
            parsed => parsed.map_err(|_| EXPECTED),
        };
        let (first, second) = split(text);
        let (first, second) = (parse(first)?, second.map(parse).transpose()?);
        let is_unusable =
            |second: IpAddr| second.is_ipv4() == first.is_ipv4() || second.is_unspecified() || first.is_unspecified();
        if second.is_some_and(is_unusable) { Err(EXPECTED) } else { Ok(Self { first, second }) }
    }
}

/// The name of an address's family, for messages.
pub fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_list_has_at_most_one_value_of_each_family() {
        for text in ["10.42.0.0/16", "fd00:42::/56", "10.42.0.0/16,fd00:42::/56", "fd00:42::/56,10.42.0.0/16"] {
            assert_eq!(text.parse::<Ranges>().unwrap().to_string(), text);
        }
        for text in ["", "10.42.0.0/16,", "fd00:1::/56,fd00:2::/56", "10.0.0.0/16,fd00::/56,fd01::/56", "fd00::1/56"] {
            assert!(text.parse::<Ranges>().is_err(), "{text}");
        }
        assert_eq!("fd00::1, 10.0.0.1".parse::<NodeIps>().unwrap().second, Some([10, 0, 0, 1].into()));
        for text in ["", "10.0.0.1,10.0.0.2", "10.0.0.1,::ffff:10.0.0.2", "10.0.0.1,::", "fe80::1", "10.0.0.1,"] {
            assert!(text.parse::<NodeIps>().is_err(), "{text}");
        }
    }
}
