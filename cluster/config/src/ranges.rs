//! Decides a cluster's network settings from the flags, the cluster's record and the host's networks. Does no IO.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result, bail};
use util::addresses::HostNetwork;
use util::cidr::{IpNet, Ipv4Net};

use crate::args::network::{ListenArgs, RangeArgs};
use crate::network::{self, ClusterNetwork, Ranges};

const fn range(a: u8, b: u8, prefix: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, 0, 0), prefix)
}

const fn range_v6(first: u16, prefix: u8) -> IpNet {
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0)), prefix)
}

/// "This network", loopback, link-local, and multicast with everything above it.
pub const RESERVED: [Ipv4Net; 4] = [range(0, 0, 8), range(127, 0, 8), range(169, 254, 16), range(224, 0, 3)];
/// The same for IPv6: the block with loopback and IPv4-mapped addresses, link-local, and multicast.
const RESERVED_V6: [IpNet; 3] = [range_v6(0, 8), range_v6(0xfe80, 10), range_v6(0xff00, 8)];
/// Where a free /16 is searched for, in this order. Each pool is searched from its end, because networks are usually
/// numbered from the start. The first is next to our defaults, and the third is rarely reached by Docker's networks.
const POOLS: [Ipv4Net; 7] = [
    range(10, 240, 13),
    range(10, 0, 8),
    range(172, 24, 14),
    range(172, 16, 12),
    range(100, 64, 10),
    range(198, 18, 15),
    range(192, 168, 16),
];

/// One of a cluster's two ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Pod,
    Service,
}

impl Kind {
    const ALL: [Self; 2] = [Self::Pod, Self::Service];

    fn name(self) -> &'static str {
        match self {
            Self::Pod => "Pod",
            Self::Service => "Service",
        }
    }

    fn flag(self) -> &'static str {
        match self {
            Self::Pod => "--cluster-cidr",
            Self::Service => "--service-cidr",
        }
    }

    fn of(self, network: &ClusterNetwork) -> Ranges {
        match self {
            Self::Pod => network.cluster_cidr,
            Self::Service => network.service_cidr,
        }
    }

    fn given(self, flags: &RangeArgs) -> Option<Ranges> {
        match self {
            Self::Pod => flags.cluster_cidr,
            Self::Service => flags.service_cidr,
        }
    }
}

/// The settings of a new cluster.
#[derive(Debug)]
pub struct Choice {
    pub network: ClusterNetwork,
    /// What the user must be told: ranges that were picked, and routes that a requested range hides.
    pub notices: Vec<String>,
}

/// Chooses the settings of a new cluster: the flags, or else the defaults, or else ranges that the host does not use.
///
/// # Errors
/// The ranges are invalid, a requested one contains an address of the host, or none is free.
pub fn choose(flags: &RangeArgs, host: &[HostNetwork]) -> Result<Choice> {
    let mut network = with_flags(flags);
    let mut notices = Vec::new();
    for kind in Kind::ALL {
        let (name, flag) = (kind.name(), kind.flag());
        let Some(wanted) = kind.of(&network).v4().map(IpNet::V4) else { continue };
        let Some(used) = host.iter().find(|used| overlap(used.range(), wanted)) else { continue };
        if kind.given(flags).is_some() {
            continue;
        }
        let mut taken: Vec<IpNet> = host.iter().map(HostNetwork::range).collect();
        taken.extend(network.all_ranges());
        let free = free_range(&taken).with_context(|| {
            format!(
                "the default {name} range {wanted} overlaps {used}, and no other private range is free\n\
                 hint: choose one with {flag}"
            )
        })?;
        notices.push(format!("using {free} for {name}s, because the default {wanted} overlaps {used}"));
        let ranges = kind.of(&network).map(|range| if range == wanted { free } else { range });
        match kind {
            Kind::Pod => network.cluster_cidr = ranges,
            Kind::Service => network.service_cidr = ranges,
        }
    }
    check_masks(flags, &network)?;
    validate(&network)?;
    check_free(&each(&network), host)?;
    notices.extend(collisions(&network, host).into_iter().map(|collision| format!("warning: {collision}")));
    Ok(Choice { network: ClusterNetwork { listen_ipv6: true, ..network }, notices })
}

/// As [`choose`], for when the host's networks are not known. A default range may still move out of a given one's way.
pub fn choose_without_host(flags: &RangeArgs) -> Result<ClusterNetwork> {
    let network = with_flags(flags);
    let has_default = flags.cluster_cidr.is_none() || flags.service_cidr.is_none();
    let overlaps_services = |pods: IpNet| network.service_cidr.iter().any(|services| overlap(pods, services));
    let may_move = has_default && network.cluster_cidr.iter().any(overlaps_services);
    if may_move { Ok(network) } else { choose(flags, &[]).map(|choice| choice.network) }
}

fn each(network: &ClusterNetwork) -> Vec<(Kind, IpNet)> {
    Kind::ALL.into_iter().flat_map(|kind| kind.of(network).iter().map(move |range| (kind, range))).collect()
}

fn check_free(ranges: &[(Kind, IpNet)], host: &[HostNetwork]) -> Result<()> {
    for (kind, wanted) in ranges {
        if let Some(used) = host.iter().find(|used| is_essential(used) && overlap(used.range(), *wanted)) {
            let flag = kind.flag();
            let or_omit =
                if wanted.addr().is_ipv4() { format!(", or omit {flag} to get a free one") } else { "".into() };
            bail!("{flag} {wanted} overlaps {used}\nhint: choose another range{or_omit}");
        }
    }
    Ok(())
}

fn check_masks(flags: &RangeArgs, network: &ClusterNetwork) -> Result<()> {
    let pods = network.cluster_cidr;
    if flags.node_cidr_mask_size.is_some() && pods.v4().is_none() {
        bail!("--node-cidr-mask-size is set, but {pods} has no IPv4 range\nhint: use --node-cidr-mask-size-ipv6");
    }
    if flags.node_cidr_mask_size_ipv6.is_some() && pods.v6().is_none() {
        bail!("--node-cidr-mask-size-ipv6 is set, but {pods} has no IPv6 range\nhint: add one to --cluster-cidr");
    }
    Ok(())
}

/// The defaults, overridden by the flags that are given. A range that is not given has the families of the other.
pub fn with_flags(flags: &RangeArgs) -> ClusterNetwork {
    let default = ClusterNetwork::default();
    let families = flags.cluster_cidr.or(flags.service_cidr).unwrap_or(default.cluster_cidr);
    let like = |ipv4, ipv6| families.map(|range| if range.addr().is_ipv4() { ipv4 } else { ipv6 });
    let pods = like(network::DEFAULT_CLUSTER_CIDR, network::DEFAULT_CLUSTER_CIDR_V6);
    let services = like(network::DEFAULT_SERVICE_CIDR, network::DEFAULT_SERVICE_CIDR_V6);
    ClusterNetwork {
        cluster_cidr: flags.cluster_cidr.unwrap_or(pods),
        service_cidr: flags.service_cidr.unwrap_or(services),
        node_cidr_mask_size: flags.node_cidr_mask_size.unwrap_or(default.node_cidr_mask_size),
        node_cidr_mask_size_ipv6: flags.node_cidr_mask_size_ipv6,
        cluster_domain: flags.cluster_domain.clone().unwrap_or(default.cluster_domain),
        https_port: default.https_port,
        listen_ipv6: families.v6().is_some(),
    }
}

/// The settings of an existing cluster, with the second IP family if the flags add one.
///
/// # Errors
/// A flag asks for any other change, or an added range is unusable.
pub fn extend(flags: &RangeArgs, cluster: &ClusterNetwork, host: &[HostNetwork]) -> Result<ClusterNetwork> {
    let extension = |kind: Kind| {
        kind.given(flags)
            .filter(|given| given.secondary().is_some() && Ranges::single(given.primary()) == kind.of(cluster))
    };
    let mut network = cluster.clone();
    match Kind::ALL.map(extension) {
        [None, None] => {}
        [Some(pods), Some(services)] => {
            (network.cluster_cidr, network.service_cidr, network.listen_ipv6) = (pods, services, true);
            if cluster.cluster_cidr.v6().is_none() {
                network.node_cidr_mask_size_ipv6 = flags.node_cidr_mask_size_ipv6;
            } else {
                network.node_cidr_mask_size = flags.node_cidr_mask_size.unwrap_or(cluster.node_cidr_mask_size);
            }
            validate(&network)?;
            let known = each(cluster);
            check_free(&each(&network).into_iter().filter(|it| !known.contains(it)).collect::<Vec<_>>(), host)?;
        }
        _ => bail!(
            "cannot add an IP family to only one of the Pod and Service ranges\n\
             hint: pass both --cluster-cidr {},RANGE and --service-cidr {},RANGE",
            cluster.cluster_cidr,
            cluster.service_cidr
        ),
    }
    check_unchanged(flags, &network)?;
    check_masks(flags, &network).map(|()| network)
}

/// Applies `--https-port` and `--listen-ipv6`, which the cluster keeps and a server's start may change.
pub fn with_listeners(flags: &ListenArgs, network: ClusterNetwork) -> Result<ClusterNetwork> {
    if let (Some(false), Some(range)) = (flags.listen_ipv6, network.cluster_cidr.v6()) {
        bail!("--listen-ipv6=false cannot be used with the IPv6 range {range}\nhint: remove the setting");
    }
    let https_port = flags.https_port.unwrap_or(network.https_port);
    Ok(ClusterNetwork { https_port, listen_ipv6: flags.listen_ipv6.unwrap_or(network.listen_ipv6), ..network })
}

/// Whether the machine itself depends on the network. A route, such as a VPN's to all of 10.0.0.0/8, may cover
/// addresses that nobody uses.
fn is_essential(used: &HostNetwork) -> bool {
    !matches!(used, HostNetwork::Route(_))
}

fn overlap(a: IpNet, b: IpNet) -> bool {
    a.contains(&b.network()) || b.contains(&a.network())
}

fn free_range(taken: &[IpNet]) -> Option<IpNet> {
    let from_end = |pool: &Ipv4Net| pool.subnets(16).into_iter().flatten().collect::<Vec<_>>().into_iter().rev();
    let mut candidates = POOLS.iter().flat_map(from_end).map(IpNet::V4);
    candidates.find(|candidate| !taken.iter().any(|taken| overlap(*taken, *candidate)))
}

fn validate(network: &ClusterNetwork) -> Result<()> {
    validate_each(network)?;
    let (pods, services) = (network.cluster_cidr, network.service_cidr);
    let is_ipv4 = |range: IpNet| range.addr().is_ipv4();
    if !pods.iter().map(is_ipv4).eq(services.iter().map(is_ipv4)) {
        bail!(
            "--cluster-cidr {pods} and --service-cidr {services} must have the same IP families, in the same order\n\
             hint: omit one of them to get its default"
        );
    }
    if let Some((pods, services)) = pods.iter().zip(services.iter()).find(|(a, b)| overlap(*a, *b)) {
        bail!(
            "the Pod range {pods} overlaps the Service range {services}\n\
             hint: set --cluster-cidr and --service-cidr to separate ranges"
        );
    }
    Ok(())
}

/// Checks each range by itself. That is all a component can do that is told only one of them.
pub fn validate_each(network: &ClusterNetwork) -> Result<()> {
    for (pods, mask) in network.pod_ranges() {
        // As upstream, an IPv6 range has parts for at most 65536 nodes.
        let (shortest, suffix) = if pods.addr().is_ipv4() { (8, "") } else { (mask.saturating_sub(16), "-ipv6") };
        if pods.prefix_len() < shortest {
            bail!("--cluster-cidr {pods} is too large\nhint: use a /{shortest} or a smaller range");
        }
        if pods.prefix_len() > mask {
            bail!(
                "--cluster-cidr {pods} is too small: each node needs a /{mask}\n\
                 hint: use a larger range, or raise --node-cidr-mask-size{suffix}"
            );
        }
    }
    for services in network.service_cidr.iter() {
        // The lower limits are upstream's. The first 16 addresses are reserved for Services that ask for one.
        let (shortest, longest) = if services.addr().is_ipv4() { (12, 27) } else { (64, 123) };
        if !(shortest..=longest).contains(&services.prefix_len()) {
            let problem = if services.prefix_len() < shortest { "large" } else { "small" };
            bail!("--service-cidr {services} is too {problem}\nhint: use a prefix length from {shortest} to {longest}");
        }
    }
    for (kind, wanted) in each(network) {
        let mut reserved = RESERVED.into_iter().map(IpNet::V4).chain(RESERVED_V6);
        if let Some(reserved) = reserved.find(|reserved| overlap(*reserved, wanted)) {
            bail!("{} {wanted} overlaps the reserved range {reserved}\nhint: use a private range", kind.flag());
        }
    }
    Ok(())
}

/// Refuses a flag that asks an existing cluster for another value than it has.
pub fn check_unchanged(flags: &RangeArgs, cluster: &ClusterNetwork) -> Result<()> {
    let pods = "nodes and Pods have their addresses from it";
    unchanged("--cluster-cidr", flags.cluster_cidr.as_ref(), &cluster.cluster_cidr, pods)?;
    let services = "Services have their addresses from it (a ServiceCIDR object adds a further range)";
    unchanged("--service-cidr", flags.service_cidr.as_ref(), &cluster.service_cidr, services)?;
    let mask = "a node keeps the Pod range that it was given";
    unchanged("--node-cidr-mask-size", flags.node_cidr_mask_size.as_ref(), &cluster.node_cidr_mask_size, mask)?;
    let current = cluster.node_cidr_mask_size_ipv6.unwrap_or(network::DEFAULT_NODE_MASK_SIZE_V6);
    unchanged("--node-cidr-mask-size-ipv6", flags.node_cidr_mask_size_ipv6.as_ref(), &current, mask)?;
    let domain = "it is part of running Pods' DNS settings and of service account tokens";
    unchanged("--cluster-domain", flags.cluster_domain.as_ref(), &cluster.cluster_domain, domain)
}

/// Refuses another API port in a cluster that has other servers.
pub fn check_same_port(requested: Option<u16>, cluster: &ClusterNetwork) -> Result<()> {
    let reason = "all of its servers must use the same port";
    unchanged("--https-port", requested.as_ref(), &cluster.https_port, reason)
}

fn unchanged<T: PartialEq + Display>(flag: &str, requested: Option<&T>, current: &T, reason: &str) -> Result<()> {
    match requested {
        Some(requested) if requested != current => bail!(
            "cannot change {flag} to {requested}: the cluster uses {current}, and {reason}\n\
             hint: remove the setting, or set it to {current}"
        ),
        _ => Ok(()),
    }
}

/// Refuses an address that the cluster would take for a Pod's or a Service's. `what` names it, as in "node address".
pub fn check_outside(network: &ClusterNetwork, what: &str, ip: IpAddr) -> Result<()> {
    match Kind::ALL.into_iter().find(|kind| kind.of(network).iter().any(|range| range.contains(&ip))) {
        Some(kind) => bail!(
            "the {what} {ip} is inside the cluster's {} range {}\n\
             hint: use another address (--node-ip), or create a cluster with another {}",
            kind.name(),
            kind.of(network),
            kind.flag()
        ),
        None => Ok(()),
    }
}

/// Describes, for each of the cluster's ranges, the first network of the host that it hides.
pub fn collisions(network: &ClusterNetwork, host: &[HostNetwork]) -> Vec<String> {
    let collision = |(kind, range): (Kind, IpNet)| {
        let used = host.iter().find(|used| overlap(used.range(), range))?;
        Some(format!(
            "the cluster's {} range {range} overlaps {used}; this machine and its Pods may not reach other hosts in \
             the overlap",
            kind.name()
        ))
    };
    each(network).into_iter().filter_map(collision).collect()
}

/// As [`collisions`], on a machine that has run Pods. A network inside the Pod range is then taken to be a CNI
/// plugin's bridge or route.
pub fn collisions_on_node(network: &ClusterNetwork, host: &[HostNetwork]) -> Vec<String> {
    let foreign = host.iter().filter(|used| !network.cluster_cidr.iter().any(|range| range.contains(&used.range())));
    collisions(network, &foreign.cloned().collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        ranges: RangeArgs,
    }

    fn flags(line: &str) -> RangeArgs {
        Command::parse_from(["cox"].into_iter().chain(line.split_whitespace())).ranges
    }

    /// Parses words such as `address=10.0.0.5/24`, `route=10.0.0.0/8` and `gateway=10.0.0.1`.
    fn host(line: &str) -> Vec<HostNetwork> {
        let parse = |word: &str| match word.split_once('=').unwrap() {
            ("address", text) => HostNetwork::Address { address: text.parse().unwrap(), link: "eth0".to_owned() },
            ("route", text) => HostNetwork::Route(text.parse().unwrap()),
            (_, text) => HostNetwork::Gateway(text.parse().unwrap()),
        };
        line.split_whitespace().map(parse).collect()
    }

    #[test]
    fn a_new_cluster_avoids_the_networks_of_its_host() {
        for (line, used, expected, notices) in [
            ("", "address=192.168.1.5/24 route=10.0.0.0/16", "10.244.0.0/16 10.96.0.0/12", 0),
            ("", "address=10.100.0.5/24", "10.244.0.0/16 10.247.0.0/16", 1),
            ("", "gateway=10.96.0.1", "10.244.0.0/16 10.247.0.0/16", 1),
            ("", "route=10.244.7.0/24 route=10.247.0.0/24", "10.246.0.0/16 10.96.0.0/12", 1),
            ("", "address=10.1.2.3/8", "172.27.0.0/16 172.26.0.0/16", 2),
            ("", "route=10.0.0.0/8 route=172.16.0.0/12", "100.127.0.0/16 100.126.0.0/16", 2),
            ("--cluster-cidr=10.247.0.0/16", "address=10.100.0.5/24", "10.247.0.0/16 10.246.0.0/16", 1),
            ("--cluster-cidr=10.42.0.0/16 --service-cidr=10.43.0.0/27", "", "10.42.0.0/16 10.43.0.0/27", 0),
            ("--cluster-cidr=fd00:1::/56", "address=10.100.0.5/24", "fd00:1::/56 fd00:10:96::/112", 0),
            (
                "--cluster-cidr=fd00:1::/56,10.42.0.0/16",
                "address=10.100.0.5/24",
                "fd00:1::/56,10.42.0.0/16 fd00:10:96::/112,10.247.0.0/16",
                1,
            ),
            ("--service-cidr=172.20.0.0/16", "route=172.16.0.0/12", "10.244.0.0/16 172.20.0.0/16", 1),
        ] {
            let choice = choose(&flags(line), &host(used)).unwrap();
            assert_eq!(format!("{} {}", choice.network.cluster_cidr, choice.network.service_cidr), expected, "{used}");
            assert_eq!(choice.notices.len(), notices, "{line} {used}: {:?}", choice.notices);
        }
    }

    #[test]
    fn unusable_ranges_are_refused() {
        let everything = "route=10.0.0.0/8 route=172.16.0.0/12 route=100.64.0.0/10 route=198.18.0.0/15 \
                          address=192.168.0.2/24";
        for (line, used, reason) in [
            ("--cluster-cidr=10.100.0.0/16", "", "overlaps the Service range 10.96.0.0/12"),
            ("--cluster-cidr=10.0.0.0/8 --service-cidr=10.43.0.0/16", "", "overlaps the Service range"),
            ("--cluster-cidr=10.42.0.0/25", "", "each node needs a /24"),
            ("--cluster-cidr=10.42.0.0/22 --node-cidr-mask-size=20", "", "each node needs a /20"),
            ("--cluster-cidr=0.0.0.0/0", "", "too large"),
            ("--service-cidr=10.43.0.0/28", "", "too small"),
            ("--service-cidr=10.0.0.0/11", "", "too large"),
            ("--service-cidr=127.1.0.0/16", "", "reserved range 127.0.0.0/8"),
            ("--cluster-cidr=240.0.0.0/16", "", "reserved"),
            ("--service-cidr=10.100.0.0/16", "route=10.0.0.0/9 address=10.100.0.5/24", "10.100.0.5/24 on eth0"),
            ("--cluster-cidr=fd00:1::/56 --service-cidr=10.43.0.0/16", "", "same IP families"),
            ("--cluster-cidr=fd00:1::/56,10.42.0.0/16 --service-cidr=10.43.0.0/16,fd00:2::/112", "", "same order"),
            ("--cluster-cidr=fd00:1::/47", "", "too large"),
            ("--cluster-cidr=fd00:1::/80", "", "each node needs a /64"),
            ("--cluster-cidr=fd00:1::/56 --node-cidr-mask-size=24", "", "no IPv4 range"),
            ("--node-cidr-mask-size-ipv6=80", "", "no IPv6 range"),
            ("--cluster-cidr=fd00:1::/56 --service-cidr=fd00:1::/112", "", "overlaps the Service range"),
            ("--service-cidr=fd00:2::/63", "", "too large"),
            ("--service-cidr=fd00:2::/124", "", "too small"),
            ("--service-cidr=fe80::/112", "", "reserved range fe80::/10"),
            ("--cluster-cidr=fd00:1::/56", "address=fd00:1::5/64", "fd00:1::5/64 on eth0"),
            ("", everything, "no other private range is free"),
        ] {
            let error = choose(&flags(line), &host(used)).unwrap_err().to_string();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }

    #[test]
    fn an_existing_cluster_accepts_only_its_own_values() {
        let cluster = ClusterNetwork::default();
        let same = "--cluster-cidr=10.244.0.0/16 --service-cidr=10.96.0.0/12 --node-cidr-mask-size=24 \
                    --cluster-domain=cluster.local";
        check_unchanged(&flags(same), &cluster).unwrap();
        check_unchanged(&flags(""), &cluster).unwrap();
        for (flag, value) in [
            ("--cluster-cidr", "10.244.0.0/15"),
            ("--service-cidr", "10.43.0.0/16"),
            ("--node-cidr-mask-size", "25"),
            ("--cluster-domain", "example"),
        ] {
            let error = check_unchanged(&flags(&format!("{flag}={value}")), &cluster).unwrap_err().to_string();
            assert!(error.starts_with(&format!("cannot change {flag} to {value}")), "{error}");
        }
    }

    #[test]
    fn a_cni_bridge_is_no_collision_on_a_node() {
        let (cluster, used) = (ClusterNetwork::default(), host("address=10.244.0.1/24 address=10.100.0.5/24"));
        assert_eq!(collisions(&cluster, &used).len(), 2);
        let found = collisions_on_node(&cluster, &used);
        assert!(matches!(found.as_slice(), [only] if only.contains("10.100.0.5/24")), "{found:?}");
    }

    #[test]
    fn an_existing_cluster_gains_a_family_only_in_both_ranges() {
        let cluster = ClusterNetwork::default();
        let both = "--cluster-cidr=10.244.0.0/16,fd00:1::/56 --service-cidr=10.96.0.0/12,fd00:2::/112";
        assert_eq!(extend(&flags(""), &cluster, &[]).unwrap(), cluster);
        let dual = extend(&flags(both), &cluster, &host("address=10.244.0.1/24")).unwrap();
        assert!(dual.listen_ipv6 && cluster.can_become(&dual) && !dual.can_become(&cluster));
        assert_eq!(extend(&flags(both), &dual, &[]).unwrap(), dual);
        let swapped = "--cluster-cidr=fd00:1::/56,10.244.0.0/16 --service-cidr=fd00:2::/112,10.96.0.0/12";
        for (line, from, used, reason) in [
            ("--cluster-cidr=10.244.0.0/16,fd00:1::/56", &cluster, "", "only one of"),
            (swapped, &cluster, "", "cannot change --cluster-cidr"),
            (both, &cluster, "address=fd00:2::5/64", "fd00:2::5/64 on eth0"),
            ("--cluster-cidr=10.244.0.0/16", &dual, "", "cannot change --cluster-cidr"),
            ("--node-cidr-mask-size-ipv6=72", &dual, "", "cannot change --node-cidr-mask-size-ipv6"),
        ] {
            let error = extend(&flags(line), from, &host(used)).unwrap_err().to_string();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }

    #[test]
    fn settings_from_before_ipv6_are_read_and_written_unchanged() {
        let stored = concat!(
            r#"{"cluster-cidr":"10.42.0.0/16","service-cidr":"10.43.0.0/16","node-cidr-mask-size":24,"#,
            r#""cluster-domain":"cluster.local","https-port":6443}"#
        );
        let network: ClusterNetwork = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&network).unwrap(), stored);
        assert!(!network.listen_ipv6 && choose(&flags(""), &[]).unwrap().network.listen_ipv6);
    }
}
