//! Numbers to give out, with upstream's bands: the lower part of a range is left for those who choose themselves.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use util::cidr::IpNet;

/// An address as a pool's number. An IPv4 address has that of its IPv4-mapped form, so one pool holds both families.
pub fn number_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// The inverse of [`number_of`].
pub fn address_of(number: u128) -> IpAddr {
    Ipv6Addr::from_bits(number).to_canonical()
}

/// Numbers `first..=last`; free ones are picked from `dynamic` on, and below only when nothing is left above.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    first: u128,
    last: u128,
    dynamic: u128,
}

impl Range {
    /// The addresses of a network without its first, and for IPv4 its last. The static band is a 16th, at least 16 and
    /// at most 256. `None` for an IPv6 network that covers the numbers of IPv4.
    pub fn of(network: IpNet) -> Option<Self> {
        if network.contains(&IpAddr::V6(Ipv4Addr::UNSPECIFIED.to_ipv6_mapped())) {
            return None;
        }
        let (base, end) = (number_of(network.network()), number_of(network.broadcast()));
        let first = base.checked_add(1)?;
        let last = if network.addr().is_ipv4() { end - 1 } else { end };
        Some(Self { first, last, dynamic: first.saturating_add(band(end - base + 1, 16, 256)) })
    }

    fn scan(self, pool: &Pool, random: u128) -> Option<u128> {
        let among = |low: u128, high: u128| {
            let size = high.checked_sub(low)?.saturating_add(1);
            let start = random % size;
            (0..size).map(|n| low + (start + n) % size).find(|n| pool.is_free(*n))
        };
        among(self.dynamic, self.last).or_else(|| among(self.first, self.last.min(self.dynamic.checked_sub(1)?)))
    }
}

/// Its own ranges, and others that may come and go.
pub struct Pool {
    own: Vec<Range>,
    more: Vec<Range>,
    /// How many users each number has; more than one after a repair of what others wrote.
    taken: HashMap<u128, u128>,
    reserved: HashSet<u128>,
}

/// Why a chosen number cannot be had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    OutOfRange,
    InUse,
}

impl Pool {
    /// The addresses of these networks.
    pub fn addresses(networks: &[IpNet]) -> Self {
        Self::new(networks.iter().copied().filter_map(Range::of).collect())
    }

    /// Node ports. The static band is a 32nd, at least 16 and at most 128.
    pub fn ports((first, last): (u16, u16)) -> Self {
        let size = u128::from(last - first) + 1;
        let first = u128::from(first);
        Self::new(vec![Range { first, last: last.into(), dynamic: first + band(size, 32, 128) }])
    }

    fn new(own: Vec<Range>) -> Self {
        Self { own, more: Vec::new(), taken: HashMap::new(), reserved: HashSet::new() }
    }

    /// Numbers are given out of these ranges too, and of no others any more.
    pub fn extend(&mut self, more: impl IntoIterator<Item = Range>) {
        self.more.clear();
        for range in more {
            if !self.own.contains(&range) && !self.more.contains(&range) {
                self.more.push(range);
            }
        }
    }

    fn ranges(&self) -> impl Iterator<Item = Range> {
        self.own.iter().chain(&self.more).copied()
    }

    pub fn take(&mut self, number: u128) {
        *self.taken.entry(number).or_default() += 1;
    }

    pub fn release(&mut self, number: u128) {
        if let Some(users) = self.taken.get_mut(&number) {
            *users -= 1;
            if *users == 0 {
                self.taken.remove(&number);
            }
        }
    }

    pub fn unreserve(&mut self, number: u128) {
        self.reserved.remove(&number);
    }

    fn is_free(&self, number: u128) -> bool {
        !self.taken.contains_key(&number) && !self.reserved.contains(&number)
    }

    /// Reserves a chosen number.
    pub fn reserve(&mut self, number: u128) -> Result<(), Refused> {
        if !self.ranges().any(|range| (range.first..=range.last).contains(&number)) {
            return Err(Refused::OutOfRange);
        }
        if !self.is_free(number) {
            return Err(Refused::InUse);
        }
        self.reserved.insert(number);
        Ok(())
    }

    /// Reserves any free number, looking from a random place on; `None` when the pool is empty.
    pub fn pick(&mut self, random: u128) -> Option<u128> {
        self.pick_among(random, &|_| true)
    }

    /// As [`Self::pick`], for an address of one IP family.
    pub fn pick_address(&mut self, random: u128, family: &str) -> Option<u128> {
        self.pick_among(random, &|range| super::family_of(address_of(range.first)) == family)
    }

    fn pick_among(&mut self, random: u128, is_wanted: &dyn Fn(&Range) -> bool) -> Option<u128> {
        let found = self.ranges().filter(is_wanted).find_map(|range| range.scan(self, random))?;
        self.reserved.insert(found);
        Some(found)
    }

    /// The range in upstream's words for ports.
    pub fn range(&self) -> String {
        self.own.first().map(|own| format!("{}-{}", own.first, own.last)).unwrap_or_default()
    }
}

fn band(size: u128, part: u128, most: u128) -> u128 {
    if size <= 16 { 0 } else { (size / part).clamp(16, most) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn gives_each_number_once_and_the_static_band_last() {
        let mut pool = Pool::addresses(&["10.96.0.0/26".parse().unwrap()]);
        let base = number_of([10, 96, 0, 0].into());
        let given: Vec<u128> = std::iter::from_fn(|| pool.pick(7)).collect();
        assert_eq!(given.len(), 62);
        assert_eq!(given.iter().collect::<HashSet<_>>().len(), 62);
        assert!(given[..46].iter().all(|n| *n >= base + 17), "the dynamic band goes first");
        assert_eq!(pool.reserve(given[0]), Err(Refused::InUse));
        pool.unreserve(given[0]);
        assert_eq!(pool.reserve(given[0]), Ok(()));
        assert_eq!(pool.reserve(base), Err(Refused::OutOfRange));
    }

    #[test]
    fn ranges_come_and_go() {
        let network = |last: u8, prefix: u8| IpNet::new([10, 9, 8, last].into(), prefix).unwrap();
        let mut pool = Pool::addresses(&[network(0, 30)]);
        let given = |pool: &mut Pool| std::iter::from_fn(|| pool.pick(1)).map(|n| n & 0xff).collect::<Vec<_>>();
        assert_eq!(given(&mut pool), [2, 1]);
        let added = [network(0, 30), network(9, 29), network(8, 29), network(255, 32), network(7, 31)];
        pool.extend(added.into_iter().filter_map(Range::of));
        assert_eq!(pool.more.len(), 3);
        let mut more = given(&mut pool);
        more.sort_unstable();
        assert_eq!(more, [9, 10, 11, 12, 13, 14], "of networks of one or two addresses there is none");
        pool.unreserve(number_of([10, 9, 8, 9].into()));
        pool.extend([]);
        assert!(given(&mut pool).is_empty());
    }

    #[test]
    fn counts_users() {
        let mut pool = Pool::ports((30000, 32767));
        assert_eq!((pool.range().as_str(), pool.own[0].dynamic), ("30000-32767", 30086));
        pool.take(30001);
        pool.take(30001);
        pool.release(30001);
        assert_eq!(pool.reserve(30001), Err(Refused::InUse));
        pool.release(30001);
        assert_eq!(pool.reserve(30001), Ok(()));
    }
}
