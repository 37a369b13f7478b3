//! Delays a start until the machine has the node's address, as when DHCP or a VPN is slower than the boot.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use anyhow::Result;
use config::args::node::NodeArgs;
use config::network::{ClusterNetwork, Ranges};
use config::setting::Source;
use datadir::layout::Layout;
use host::daemon;
use host::identity::Identity;
use host::netif::{self, Interfaces};
use host::node_address::{self, Choice, Family};
use host::progress::Progress;
use startup::start::{self, NODE_IP};
use startup::wait::Wait;
use util::cidr::Ipv4Net;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The addresses of carrier-grade NAT, which Tailscale uses too.
const SHARED_ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// What the last successful start knew of `--node-ip`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum History {
    New,
    /// It was on no interface.
    BehindNat,
    Local,
    /// It was local, and this start only remembers it.
    Remembered,
}

/// What the settings ask for.
#[derive(Default)]
struct Wanted {
    node_ip: Option<(IpAddr, History)>,
    bind_address: Option<IpAddr>,
    interface: Option<String>,
    /// The family of the node's address, if it is known yet.
    family: Option<Family>,
    /// The address that the node had last.
    last: Option<IpAddr>,
    /// Whether a missing interface or bind address may be a typo: a user has just typed it for the first time.
    may_be_typo: bool,
}

struct Host {
    interfaces: Interfaces,
    default: Option<Choice>,
    /// Whether `--node-interface` has an IPv6 address that is not temporary, tentative or link-local.
    interface_has_ipv6: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum OnTimeout {
    KeepWaiting,
    /// The start uses what there is, or fails with its own error.
    Continue,
    ForgetNodeIp,
}

#[derive(Debug, Eq, PartialEq)]
enum Step {
    Start,
    ForgetNodeIp,
    Wait { subject: String, hint: String, on_timeout: OnTimeout },
}

/// Returns when the start can go on. Takes a remembered `--node-ip` that does not return out of `args`.
///
/// The caller holds the data directory's lock and has installed no signal handler, so SIGTERM ends the wait.
/// `founding` is the Pod range of the cluster that this machine creates if it has none, or `None` if it joins one.
pub fn wait(
    layout: &Layout,
    args: &mut NodeArgs,
    bind_address: Option<IpAddr>,
    founding: Option<Ranges>,
    progress: &Progress,
) -> Result<()> {
    let mut wanted = Wanted::new(layout, args, bind_address)?;
    // One family is often up before the other, and the node must wait for its cluster's.
    let ranges = ClusterNetwork::saved(layout)?.map(|network| network.cluster_cidr).or(founding);
    let known = wanted.node_ip.map(|(ip, _)| ip).or(bind_address).or(wanted.last);
    let family = known.or(ranges.map(|ranges| ranges.primary().addr())).map(Family::of);
    wanted.family = family;
    let mut wait = Wait::new(layout, progress)?;
    let mut since = Instant::now();
    loop {
        let ipv6 = wanted.interface.as_ref().map(|name| node_address::on_link(name, Family::V6)).transpose()?.flatten();
        let (interfaces, default) = (netif::interfaces()?, node_address::find(family)?);
        let host = Host { interfaces, default, interface_has_ipv6: ipv6.is_some() };
        let step = match plan(&wanted, &host) {
            // The parent of a detached process has waited out the timeout already.
            Step::Wait { on_timeout: OnTimeout::Continue, .. } if daemon::is_child() => Step::Start,
            Step::Wait { on_timeout: OnTimeout::ForgetNodeIp, .. } if daemon::is_child() => Step::ForgetNodeIp,
            Step::Wait { subject, hint, on_timeout } => {
                let seconds = wait.timeout.as_secs();
                let limit = (on_timeout != OnTimeout::KeepWaiting).then(|| format!(", for at most {seconds} s"));
                if wait.report(&format!("waiting for {subject}{}; {hint}", limit.unwrap_or_default())) {
                    since = Instant::now();
                }
                if on_timeout == OnTimeout::KeepWaiting {
                    wait.release_boot();
                }
                match on_timeout {
                    OnTimeout::Continue if since.elapsed() >= wait.timeout => Step::Start,
                    OnTimeout::ForgetNodeIp if since.elapsed() >= wait.timeout => Step::ForgetNodeIp,
                    _ => {
                        std::thread::sleep(POLL_INTERVAL);
                        continue;
                    }
                }
            }
            step => step,
        };
        if step == Step::Start {
            warn_of_guest_link(&wanted, &host);
            return Ok(());
        }
        start::forget_node_ip();
        (args.node_ip, wanted.node_ip, wanted.last) = (None, None, None);
    }
}

impl Wanted {
    fn new(layout: &Layout, args: &NodeArgs, bind_address: Option<IpAddr>) -> Result<Self> {
        let is_remembered = start::setting(NODE_IP).is_some_and(|setting| setting.source == Source::Remembered);
        let history = match (start::is_unchanged(NODE_IP), start::node_ip_was_local()) {
            (false, _) => History::New,
            (true, false) => History::BehindNat,
            (true, true) if is_remembered => History::Remembered,
            (true, true) => History::Local,
        };
        let has_worked = start::is_unchanged("node-interface") && start::is_unchanged("bind-address");
        Ok(Self {
            node_ip: args.node_ip.map(|ips| (ips.first, history)),
            family: None,
            bind_address,
            interface: args.node_interface.clone(),
            last: Identity::load(layout)?.and_then(|identity| identity.address),
            may_be_typo: !has_worked && !daemon::is_service(),
        })
    }
}

impl Host {
    fn has(&self, ip: IpAddr) -> bool {
        ip.is_loopback() || self.interfaces.values().any(|addresses| addresses.contains(&ip))
    }

    /// Whether the machine has another address in the subnet of `ip`, as after a new lease.
    fn has_replaced(&self, ip: IpAddr) -> bool {
        self.default.is_some_and(|choice| choice.address.contains(&ip))
    }

    fn is_routed(&self) -> bool {
        self.default.is_some_and(|choice| choice.is_routed)
    }
}

fn plan(wanted: &Wanted, host: &Host) -> Step {
    let wait = |subject: String, hint: &str, on_timeout: OnTimeout| {
        // Without any address there is nothing else to start with.
        let on_timeout = if host.default.is_some() { on_timeout } else { OnTimeout::KeepWaiting };
        Step::Wait { subject, hint: hint.to_owned(), on_timeout }
    };
    let unless_typo = if wanted.may_be_typo { OnTimeout::Continue } else { OnTimeout::KeepWaiting };
    let check = "`ip address` lists this machine's interfaces and addresses";
    if let Some(ip) = wanted.bind_address.filter(|ip| !host.has(*ip)) {
        return wait(format!("--bind-address {ip}"), check, unless_typo);
    }
    // With --bind-address, another --node-ip is that of a NAT.
    if let Some((ip, history)) = wanted.node_ip.filter(|(ip, _)| !host.has(*ip) && wanted.bind_address.is_none()) {
        let subject = format!("--node-ip {ip}");
        match history {
            History::Remembered if host.has_replaced(ip) => return Step::ForgetNodeIp,
            History::Remembered => {
                return wait(subject, "`cox settings unset node-ip` forgets it", OnTimeout::ForgetNodeIp);
            }
            History::Local => return wait(subject, "if it is gone for good, set another", OnTimeout::KeepWaiting),
            History::BehindNat if host.default.is_some() => {}
            History::New if host.is_routed() && is_public(ip) => {}
            History::New | History::BehindNat => {
                return wait(subject, "an address that does not appear is taken to be a NAT's", OnTimeout::Continue);
            }
        }
    }
    let ip = wanted.node_ip.map(|(ip, _)| ip).or(wanted.bind_address);
    if let Some(name) = &wanted.interface {
        let is_ipv4 = |ip: &IpAddr| ip.is_ipv4() && node_address::is_reachable(*ip);
        let has_ipv4 = host.interfaces.get(name).is_some_and(|addresses| addresses.iter().any(is_ipv4));
        let has_address = match wanted.family {
            Some(Family::V4) => has_ipv4,
            Some(Family::V6) => host.interface_has_ipv6,
            None => has_ipv4 || host.interface_has_ipv6,
        };
        // An address on another interface is a mistake, which the start reports.
        if has_address || ip.is_some() {
            return Step::Start;
        }
        return wait(format!("an address on --node-interface {name}"), check, unless_typo);
    }
    match (ip, host.default, wanted.last) {
        (None, None, _) if wanted.family == Some(Family::V6) => {
            let hint = "link-local and temporary addresses are not used";
            wait("an IPv6 address".to_owned(), hint, OnTimeout::KeepWaiting)
        }
        (None, None, _) => {
            let hint = "loopback, link-local and container bridge addresses are not used. On a machine without a \
                        network, run `ip address add 192.168.255.1/32 dev lo`. On one with only IPv6, create the \
                        cluster with an IPv6 --cluster-cidr";
            wait("a network address".to_owned(), hint, OnTimeout::KeepWaiting)
        }
        // A second interface or a VPN may be up before the uplink is.
        (None, Some(other), Some(last)) if !other.is_routed && !host.has(last) && !host.has_replaced(last) => {
            let hint = format!("the node then moves to {}", other.address.addr());
            wait(format!("the node's address {last} or a default route"), &hint, OnTimeout::Continue)
        }
        _ => Step::Start,
    }
}

/// Whether the address can only be a NAT's, and not that of a LAN or a VPN.
fn is_public(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if !ip.is_private() && !ip.is_documentation() && !SHARED_ADDRESSES.contains(&ip))
}

fn warn_of_guest_link(wanted: &Wanted, host: &Host) {
    let Some((ip, _)) = wanted.node_ip.filter(|_| host.default.is_some() && !daemon::is_child()) else { return };
    let mut holders = host.interfaces.iter().filter(|(_, addresses)| addresses.contains(&ip));
    if let Some((link, _)) = holders.find(|(link, _)| node_address::is_guest_link(link)) {
        start::warn(&format!(
            "other machines cannot reach --node-ip {ip} on {link}; remove the setting, or run `cox settings unset \
             node-ip` if it is remembered"
        ));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// What a start does on a machine without an address, with 192.168.1.5/24 only, and with a default route too.
    fn outcomes(wanted: &Wanted) -> String {
        let outcome = |is_routed: Option<bool>| {
            let address: util::cidr::IpNet = "192.168.1.5/24".parse().unwrap();
            let default = is_routed.map(|is_routed| Choice { address, is_routed });
            let eth0 = default.iter().map(|_| address.addr()).collect();
            let interfaces = [("eth0".to_owned(), eth0), ("docker0".to_owned(), vec![ip("172.17.0.1")])].into();
            match plan(wanted, &Host { interfaces, default, interface_has_ipv6: false }) {
                Step::Start => "start",
                Step::ForgetNodeIp => "forget",
                Step::Wait { on_timeout: OnTimeout::KeepWaiting, .. } => "wait",
                Step::Wait { on_timeout: OnTimeout::Continue, .. } => "wait-continue",
                Step::Wait { on_timeout: OnTimeout::ForgetNodeIp, .. } => "wait-forget",
            }
        };
        [None, Some(false), Some(true)].map(outcome).join(" ")
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn without_flags_a_start_waits_for_an_address_and_briefly_for_its_last_one() {
        for (last, expected) in [
            (None, "wait start start"),
            (Some("172.17.0.1"), "wait start start"),
            (Some("192.168.1.9"), "wait start start"),
            (Some("10.0.0.9"), "wait wait-continue start"),
        ] {
            assert_eq!(outcomes(&Wanted { last: last.map(ip), ..Wanted::default() }), expected, "{last:?}");
        }
    }

    #[test]
    fn a_node_ip_is_waited_for_unless_it_is_a_nats_or_was_replaced() {
        for (address, history, expected) in [
            ("192.168.1.5", History::Remembered, "wait start start"),
            ("192.168.1.9", History::Remembered, "wait forget forget"),
            ("10.8.0.1", History::Remembered, "wait wait-forget wait-forget"),
            ("10.8.0.1", History::Local, "wait wait wait"),
            ("10.8.0.1", History::BehindNat, "wait start start"),
            ("100.64.0.1", History::New, "wait wait-continue wait-continue"),
            ("1.2.3.4", History::New, "wait wait-continue start"),
            ("172.17.0.1", History::New, "start start start"),
        ] {
            let wanted = Wanted { node_ip: Some((ip(address), history)), ..Wanted::default() };
            assert_eq!(outcomes(&wanted), expected, "{address} {history:?}");
        }
    }

    #[test]
    fn only_the_wait_for_a_possible_typo_ends() {
        for (may_be_typo, expected) in [(false, "wait wait wait"), (true, "wait wait-continue wait-continue")] {
            let interface = Wanted { interface: Some("wg0".to_owned()), may_be_typo, ..Wanted::default() };
            let bound = Wanted { bind_address: Some(ip("10.8.0.1")), may_be_typo, ..Wanted::default() };
            assert_eq!([outcomes(&interface), outcomes(&bound)], [expected; 2]);
        }
        assert_eq!(outcomes(&Wanted { interface: Some("eth0".to_owned()), ..Wanted::default() }), "wait start start");
    }

    #[test]
    fn an_interface_is_awaited_until_it_has_the_family_of_the_cluster() {
        let wanted = Wanted { interface: Some("eth0".to_owned()), family: Some(Family::V6), ..Wanted::default() };
        assert_eq!(outcomes(&wanted), "wait wait wait");
        let host = Host { interfaces: Interfaces::default(), default: None, interface_has_ipv6: true };
        assert_eq!(plan(&wanted, &host), Step::Start);
    }
}
