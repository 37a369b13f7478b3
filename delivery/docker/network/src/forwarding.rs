//! Turns on IP forwarding without making the machine a router between its own networks. Everything here blocks.

use anyhow::{Context, Result};
use kubelet_runtime::syscall::netlink::Socket;
use nft::{Connection, Ip};

use crate::{Settings, rules};

/// The names of links that lead to containers or virtual machines. Their owners turn forwarding on themselves.
const GUEST_PREFIXES: [&str; 10] = ["cox", "cxb", "cxv", "docker", "br-", "veth", "cni", "podman", "virbr", "lxdbr"];

/// Does nothing if forwarding is on. Otherwise the links that exist now stay closed to each other. Later links are not
/// restricted, because they belong to programs that expect forwarding to work: a cluster, a real Docker, libvirt.
pub fn enable(settings: &Settings, nft: &mut Connection, ip: Ip) -> Result<()> {
    if forwards(ip, "all")? {
        return Ok(());
    }
    let all = Socket::open().and_then(|socket| socket.links("")).context("list links")?;
    let is_for_guests = |link: &str| GUEST_PREFIXES.iter().any(|prefix| link.starts_with(prefix));
    let mut links = Vec::new();
    for link in all {
        if link != "lo" && !is_for_guests(&link) && !forwards(ip, &link)? {
            links.push(link);
        }
    }
    if settings.manages_firewall && links.len() > 1 {
        let table = settings.transit_table(ip);
        let written = nft.apply(rules::replace(&table, &rules::transit_chains(&links)));
        written.with_context(|| format!("write the nftables table {}", table.name))?;
    }
    match ip {
        Ip::V4 => kubelet_runtime::enable_forwarding().context("turn on IP forwarding"),
        Ip::V6 => {
            kube_proxy::node::enable_ipv6_forwarding().context("turn on IPv6 forwarding")?;
            anyhow::ensure!(forwards(ip, "all")?, "turn on IPv6 forwarding: net.ipv6.conf.all.forwarding stays 0");
            Ok(())
        }
    }
}

fn forwards(ip: Ip, link: &str) -> Result<bool> {
    let path = format!("/proc/sys/net/ipv{}/conf/{link}/forwarding", if ip == Ip::V4 { 4 } else { 6 });
    Ok(util::fs::read_to_string(path)?.is_some_and(|value| value.trim() != "0"))
}
