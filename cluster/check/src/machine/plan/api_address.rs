//! Judges whether `--api-address` is free, and whether the network can move it between the servers.

use std::net::IpAddr;

use config::api_address::CHOOSE_ANOTHER;
use kube_proxy::address_survey::{ALTERNATIVE, Owner, Reach, Response, display_mac};
use util::cidr::IpNet;

use crate::report::{Finding, or_else};

pub const CHECK: &str = "api-address";

/// A part of the DMI strings, in lower case, and the cloud that it indicates.
const CLOUDS: [(&str, &str); 10] = [
    ("amazon", "AWS"),
    ("google compute engine", "Google Cloud"),
    // The asset tag distinguishes Azure from Hyper-V.
    ("7783-7084-3265-9085-8269-3286-77", "Azure"),
    ("oraclecloud", "Oracle Cloud"),
    ("alibaba cloud", "Alibaba Cloud"),
    ("tencent cloud", "Tencent Cloud"),
    ("digitalocean", "DigitalOcean"),
    ("hetzner", "Hetzner Cloud"),
    ("scaleway", "Scaleway"),
    ("openstack", "OpenStack"),
];

pub struct Facts {
    pub address: IpAddr,
    pub subnet: IpNet,
    pub owner: Option<Owner>,
    /// Whether the cluster that this machine is in, or joins, may have the address already.
    pub may_be_held: bool,
    /// Whether requests were sent from the address.
    pub was_probed: bool,
    pub peers: Vec<Peer>,
    pub cloud: Option<&'static str>,
}

/// Another server, with its responses to this machine's own address and to the API address.
pub struct Peer {
    pub ip: IpAddr,
    pub direct: Option<Response>,
    pub moved: Option<Response>,
}

/// The cloud that the DMI strings indicate.
pub fn cloud(firmware: &str) -> Option<&'static str> {
    let firmware = firmware.to_lowercase();
    CLOUDS.iter().find(|(part, _)| firmware.contains(part)).map(|(_, name)| *name)
}

pub fn judge(facts: &Facts) -> Vec<Finding> {
    let Facts { address, subnet, peers, .. } = facts;
    let is_peer = |owner: &Owner| peers.iter().any(|peer| peer.direct.is_some_and(|it| it.mac == owner.mac));
    // The holder's MAC address cannot be compared with that of a peer which was not probed.
    let has_unknown = peers.iter().any(|peer| !subnet.contains(&peer.ip));
    let foreign = facts.owner.filter(|owner| !(owner.is_cox && (facts.may_be_held || has_unknown || is_peer(owner))));
    // An announcement that arrives also proves that the network carries the address.
    let is_proven = facts.owner.is_some_and(|owner| owner.is_cox)
        || peers.iter().any(|peer| peer.moved.is_some_and(|it| it.reach == Reach::Ip));
    let mut findings = Vec::new();
    if let Some(cloud) = facts.cloud.filter(|_| !is_proven) {
        let message =
            format!("this machine is in {cloud}, whose network normally cannot move an address like {address}");
        let was_tried = facts.was_probed && peers.iter().any(|peer| subnet.contains(&peer.ip));
        let finding = if was_tried { Finding::error } else { Finding::warning };
        findings.push(finding(CHECK, message, ALTERNATIVE));
    }
    if let Some(owner) = foreign {
        let what = if owner.is_cox { ", which announces it for a Service or another cluster" } else { "" };
        let message = format!("the API address {address} is in use by {}{what}", display_mac(owner.mac));
        findings.push(Finding::error(CHECK, message, CHOOSE_ANOTHER));
    }
    findings.extend(peers.iter().filter_map(|peer| judge_peer(facts, peer)));
    let otherwise = match facts.owner {
        Some(owner) => Finding::ok(CHECK, format!("the server at {} announces {address}", display_mac(owner.mac))),
        None if facts.was_probed && !peers.is_empty() => {
            Finding::ok(CHECK, format!("no other machine has {address}, and the other servers reach it here"))
        }
        None => Finding::ok(CHECK, format!("no other machine on {subnet} has {address}; moving it was not tested")),
    };
    or_else(findings, otherwise)
}

fn judge_peer(facts: &Facts, peer: &Peer) -> Option<Finding> {
    let (Facts { address, subnet, .. }, ip) = (facts, peer.ip);
    if ip.is_ipv4() != address.is_ipv4() {
        return Some(Finding::skipped(CHECK, format!("{ip} was not probed: {address} is of another IP family")));
    }
    // It may have a second link on the subnet, which its own check shows.
    let Some(direct) = peer.direct else {
        let why = if subnet.contains(&ip) { "does not respond on" } else { "is outside" };
        let message = format!("the server {ip} {why} {subnet}, so {address} may be unable to move to it");
        return Some(Finding::warning(CHECK, message, format!("run all servers on that subnet; or {ALTERNATIVE}")));
    };
    (facts.was_probed && peer.moved.is_none_or(|moved| moved.reach < direct.reach)).then(|| {
        let message =
            format!("the network cannot move {address}: {ip} responds to this machine, but not to it at that address");
        Finding::error(CHECK, message, format!("allow the address in the hypervisor's IP filter; or {ALTERNATIVE}"))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::report::Status;

    #[test]
    fn a_probe_outweighs_the_firmware_and_only_a_peer_may_hold_the_address() {
        let (arp, ip) = (Some(Reach::Arp), Some(Reach::Ip));
        let owner = |id, is_cox| Some(Owner { mac: [id; 6], is_cox });
        for (firmware, owner, direct, moved, status, text) in [
            ("QEMU", None, ip, ip, Status::Ok, "reach it here"),
            ("Microsoft Corporation", None, arp, arp, Status::Ok, "reach it here"),
            ("QEMU", None, ip, arp, Status::Error, "--tls-san"),
            ("QEMU", None, arp, None, Status::Error, "cannot move"),
            ("QEMU", None, None, None, Status::Warning, "does not respond"),
            ("Amazon EC2", None, arp, arp, Status::Error, "in AWS"),
            ("OpenStack Nova", None, ip, ip, Status::Ok, "reach it here"),
            ("QEMU", owner(2, true), ip, None, Status::Ok, "announces"),
            ("QEMU", owner(2, false), ip, None, Status::Error, "in use by 02:02"),
            ("QEMU", owner(9, true), ip, None, Status::Error, "another cluster"),
        ] {
            let [direct, moved] = [direct, moved].map(|it| it.map(|reach| Response { mac: [2; 6], reach }));
            let found = judge(&Facts {
                address: [192, 0, 2, 100].into(),
                subnet: "192.0.2.0/24".parse().unwrap(),
                owner,
                may_be_held: false,
                was_probed: owner.is_none(),
                peers: vec![Peer { ip: [192, 0, 2, 2].into(), direct, moved }],
                cloud: cloud(firmware),
            });
            assert!(matches!(&found[..], [it] if it.status == status && it.line().contains(text)), "{text}: {found:?}");
        }
    }
}
