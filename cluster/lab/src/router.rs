//! A lab's router: a network namespace with the switch of the nodes, and a link to the host.
//!
//! Traffic between nodes never passes the host's netfilter hooks, where the rules of the host's cluster would apply to
//! it. And no change of the host's firewall can remove the rules that isolate a lab.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use datadir::state_file;
use docker_network::namespace::{Interface, Namespace, default_mac};
use kubelet_runtime::mac_of;
use kubelet_runtime::syscall::netlink::{Batch, Link, Mac, Socket};
use namespaces::{Init, Process};
use nft::expr::{Cmp, CtKey, Reject, ct_state};
use nft::{Chain, ChainType, Connection, Family, Hook, Ip, Rule, Side, Table, priority};
use util::cidr::IpNet;

use crate::cgroups::{self, Group};
use crate::files::{self, Files, Record};
use crate::plan::{Network, Subnet, ipv6_of};
use crate::uplink;

const SWITCH: &str = "switch";
const UPLINK: &str = "uplink";
const NODE_LINK: &str = "eth0";

fn process_file(files: &Files) -> PathBuf {
    files.dir.join("router.json")
}

pub fn is_running(files: &Files) -> Result<bool> {
    Ok(files::running(&process_file(files))?.is_some())
}

pub fn namespace(files: &Files) -> Result<Namespace> {
    Namespace::of(files::running(&process_file(files))?.context("the lab's router is not running")?.pid())
}

fn interface(name: &str, address: Ipv4Addr, prefix: u8) -> Interface {
    let (name, mac) = (name.to_owned(), default_mac(address));
    Interface { name, address, prefix, ipv6: None, mac, hairpin: false, is_isolated: false }
}

fn switch_mac(subnet: Subnet) -> Mac {
    mac_of(subnet.router(), true)
}

/// Starts the router, and connects it to the host's bridge.
pub fn start(files: &Files, record: &Record, bridge: Link) -> Result<()> {
    let process = Init::start_detached(&["--net"], |command| {
        Group::of_lab(&files.id)?.child("router").create()?.apply(cgroups::detach(command));
        Ok(())
    })?;
    let (namespace, subnet) = (Namespace::of(process.pid())?, record.subnet);
    let host_cluster = uplink::cluster_ranges(files)?;
    namespace.enter(|| write_rules(record, host_cluster).and_then(|()| create_switch(record, bridge.mtu)))?;
    namespace.plug(bridge, &interface(UPLINK, subnet.router(), 32), None)?;
    namespace.enter(|| {
        let (socket, mut batch) = (Socket::open()?, Batch::default());
        batch.link_route(socket.index(UPLINK)?, subnet.host(), None);
        batch.default_route(socket.index(UPLINK)?, subnet.host());
        socket.apply(&batch)?;
        // To the host, the whole subnet is on its bridge.
        set_sysctl(&format!("ipv4/conf/{UPLINK}/proxy_arp"), "1")?;
        set_sysctl(&format!("ipv4/neigh/{UPLINK}/proxy_delay"), "0")?;
        // A rejected connection must fail at once, however many there are.
        set_sysctl("ipv4/icmp_ratemask", "0")?;
        set_sysctl("ipv4/ip_forward", "1")
    })?;
    state_file::write(&process_file(files), &process)
}

fn set_sysctl(name: &str, value: &str) -> Result<()> {
    fs::write(format!("/proc/sys/net/{name}"), value).with_context(|| format!("set net/{name}"))
}

fn create_switch(record: &Record, mtu: u32) -> Result<()> {
    let (socket, mut batch, address) = (Socket::open()?, Batch::default(), record.subnet.router());
    batch.link_up("lo");
    batch.bridge(SWITCH, switch_mac(record.subnet), mtu);
    batch.link_up(SWITCH);
    socket.apply(&batch)?;
    let (index, mut batch) = (socket.index(SWITCH)?, Batch::default());
    batch.subnet_address(index, address, Subnet::PREFIX);
    if record.ipv6 {
        batch.subnet_address(index, ipv6_of(address).addr(), ipv6_of(address).prefix_len());
    }
    Ok(socket.apply(&batch)?)
}

/// The uplink has no IPv6, so one table is enough.
fn write_rules(record: &Record, host_cluster: Vec<IpNet>) -> Result<()> {
    let leaving = || Rule::new().oifname(Cmp::Eq, UPLINK);
    let host = [(record.subnet.host().into(), 32)];
    let rules = match record.network {
        // With br_netfilter, connections between nodes are established here too. A node that has no route to
        // another's Pods yet sends its replies this way, where they would reach the original's Pods.
        Network::Isolated => vec![
            leaving()
                .addr_in(Side::Destination, Ip::V4, &host, false)
                .ct_bits(CtKey::State, ct_state::ESTABLISHED | ct_state::RELATED)
                .accept(),
            leaving().reject(Reject::AdminProhibited),
        ],
        // An address that the lab does not use must not lead to the Pod or Service that has it in the host's cluster.
        Network::Connected => {
            let ranges = host_cluster.into_iter().filter(|range| range.addr().is_ipv4());
            let to_range = |range| leaving().addr_in(Side::Destination, Ip::V4, &[range], false);
            ranges.map(|range| to_range((range.addr(), range.prefix_len())).drop()).collect()
        }
    };
    let mut batch = nft::Batch::new(&Table::new(Family::Ip, "cox-lab"));
    batch.add_table();
    batch.write_chain(&Chain::base("forward", ChainType::Filter, Hook::Forward, priority::FILTER), &rules);
    if record.network == Network::Isolated {
        // A rejection for a packet with a Pod's source address would go to the original's Pod of that address.
        let stray = leaving().addr_in(Side::Destination, Ip::V4, &host, true).drop();
        batch.write_chain(&Chain::base("output", ChainType::Filter, Hook::Output, priority::FILTER), &[stray]);
    }
    Connection::open().and_then(|mut nft| nft.apply(batch)).context("write the router's nftables rules")
}

/// Connects a machine to the switch. Its MAC address is the same after a power cut, so neighbours' caches stay valid.
pub fn plug(files: &Files, record: &Record, machine: &Process, address: Ipv4Addr) -> Result<()> {
    let (node, subnet) = (Namespace::of(machine.pid())?, record.subnet);
    let ipv6 = record.ipv6.then(|| ipv6_of(address));
    namespace(files)?.enter(|| {
        let socket = Socket::open()?;
        let find = |name| socket.link(name)?.with_context(|| format!("the router has no link {name}"));
        // The kernel resets the MTU of a bridge that loses its last port.
        let switch = Link { mtu: find(UPLINK)?.mtu, ..find(SWITCH)? };
        node.plug(switch, &Interface { ipv6, ..interface(NODE_LINK, address, Subnet::PREFIX) }, Some(subnet.router()))
    })?;
    node.enter(|| {
        let (socket, mut batch) = (Socket::open()?, Batch::default());
        let index = socket.index(NODE_LINK)?;
        batch.link_up("lo");
        // The host is in the subnet, but behind the router.
        batch.neighbour(index, subnet.host(), switch_mac(subnet));
        if record.ipv6 {
            batch.default_route(index, ipv6_of(subnet.router()).addr());
        }
        Ok(socket.apply(&batch)?)
    })
}

/// Disconnects a machine from the switch, if the router runs.
pub fn unplug(files: &Files, address: Ipv4Addr) -> Result<()> {
    if is_running(files)? { namespace(files)?.enter(|| docker_network::namespace::unplug(address)) } else { Ok(()) }
}
