//! Detects that the node's address has changed while it runs, as after a new DHCP lease.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use config::args::node::NodeArgs;
use host::netif;
use host::node_address::Family;
use startup::node_network;

/// The period of the node's lease, so that an idle process does not wake more often.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
/// How many checks in a row must miss the address before the node moves to another interface. The default route falls
/// back on one during every short outage of a link, and the node would stay there when the link returns.
const MISSES_BEFORE_OTHER_INTERFACE: u32 = 6;

/// The address that a new start would choose.
#[derive(Clone, Copy, Debug)]
enum Candidate {
    /// It is on the interface that had the node's address.
    SameInterface,
    /// It is on another interface, which has the default route.
    Routed,
    /// It is only the first that is left, and may be that of a local bridge, which no other machine reaches.
    Unrouted,
}

impl Candidate {
    fn is_accepted(self, misses: u32) -> bool {
        match self {
            Self::SameInterface => true,
            Self::Routed => misses >= MISSES_BEFORE_OTHER_INTERFACE,
            Self::Unrouted => false,
        }
    }
}

/// Returns a description of the change when `ip` is gone and another address has replaced it. Never returns if
/// `--node-ip` chose the address.
pub async fn replaced(args: &NodeArgs, ip: IpAddr) -> String {
    if args.node_ip.is_some() {
        return std::future::pending().await;
    }
    // `None` if the address was lost during the start, which may have waited long for a server.
    let interface = interface_of(ip);
    let mut misses = 0_u32;
    loop {
        client::beat::next(CHECK_PERIOD).await;
        if UdpSocket::bind((ip, 0)).is_ok() {
            misses = 0;
            continue;
        }
        misses = misses.saturating_add(1);
        // After an error the node keeps its address, and the next check tries again.
        let in_family = |new: IpAddr| {
            if new.is_ipv4() == ip.is_ipv4() { Some(new) } else { node_network::of_other_family(new).ok()? }
        };
        let Some(new) = node_network::address(args).ok().and_then(in_family).filter(|new| *new != ip) else { continue };
        let candidate = if args.node_interface.is_some() || (interface.is_some() && interface_of(new) == interface) {
            Candidate::SameInterface
        } else if netif::routed_address(Family::of(ip)).is_ok_and(|routed| routed == Some(new)) {
            Candidate::Routed
        } else {
            Candidate::Unrouted
        };
        if candidate.is_accepted(misses) {
            return format!("this machine's address changed from {ip} to {new}");
        }
    }
}

fn interface_of(ip: IpAddr) -> Option<String> {
    netif::interfaces().ok()?.into_iter().find_map(|(name, addresses)| addresses.contains(&ip).then_some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_outage_does_not_move_the_node_to_another_interface() {
        for (candidate, misses, expected) in [
            (Candidate::SameInterface, 1, true),
            (Candidate::Routed, 1, false),
            (Candidate::Routed, 5, false),
            (Candidate::Routed, 6, true),
            (Candidate::Unrouted, u32::MAX, false),
        ] {
            assert_eq!(candidate.is_accepted(misses), expected, "{candidate:?} {misses}");
        }
    }
}
