//! Delays a Pod's outgoing packets with the queueing discipline netem, in the calling thread's network namespace.

use std::time::Duration;

use anyhow::{Context as _, Result};
use netlink::{Protocol, Socket, Writer};
use nix::errno::Errno;

use super::refusal;

/// The link that CRI runtimes give a Pod.
const LINK: &str = "eth0";
/// Packets beyond this many in the queue are dropped.
const QUEUE_LIMIT: u32 = 100_000;

const RTM_NEWQDISC: u16 = 36;
const RTM_DELQDISC: u16 = 37;
const REQUEST_AND_ACK: u16 = 0x1 | 0x4;
const CREATE_EXCLUSIVELY: u16 = 0x400 | 0x200;
const TC_H_ROOT: u32 = u32::MAX;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
/// The scheduler counts in ticks of 64 ns.
const TICK_SHIFT: u32 = 6;

pub(super) fn add(id: &str, latency: Duration) -> Result<()> {
    match request(RTM_NEWQDISC, CREATE_EXCLUSIVELY, id, netem(latency).bytes()) {
        Err(Errno::ENOENT | Errno::EOPNOTSUPP) => Err(refusal(
            501,
            "its kernel lacks netem, which a delay needs: install the module sch_netem, or use `cox chaos loss`",
        )),
        Err(Errno::EEXIST) => Err(refusal(409, "the Pod already has a delay, or another queueing discipline")),
        result => result.with_context(|| format!("add netem to the Pod's {LINK}")),
    }
}

/// Leaves a queueing discipline with another handle in place.
pub(super) fn remove(id: &str) -> Result<()> {
    match request(RTM_DELQDISC, 0, id, &[]) {
        Err(Errno::ENOENT | Errno::EINVAL | Errno::ENODEV | Errno::EOPNOTSUPP) => Ok(()),
        result => result.with_context(|| format!("remove netem from the Pod's {LINK}")),
    }
}

/// The attributes of a netem qdisc.
fn netem(latency: Duration) -> Writer {
    let ticks = u32::try_from(latency.as_nanos() >> TICK_SHIFT).unwrap_or(u32::MAX);
    // `struct tc_netem_qopt`: latency, limit, loss, gap, duplicate, jitter.
    let options = [ticks, QUEUE_LIMIT, 0, 0, 0, 0].map(u32::to_ne_bytes).concat();
    let mut attributes = Writer::default();
    attributes.attr_str(TCA_KIND, "netem");
    attributes.attr(TCA_OPTIONS, &options);
    attributes
}

/// Sends one rtnetlink message about the link's root qdisc, whose handle derives from the fault's ID.
fn request(kind: u16, flags: u16, id: &str, attributes: &[u8]) -> nix::Result<()> {
    // The kernel assigns handles from 0x8000 on.
    let handle = (u32::from_str_radix(id, 16).unwrap_or(0) % 0x7fff + 1) << 16;
    // `struct tcmsg`: family, link, handle, parent, info.
    let header = [0, nix::net::if_::if_nametoindex(LINK)?, handle, TC_H_ROOT, 0].map(u32::to_ne_bytes).concat();
    let mut message = Writer::default();
    message.begin_message(kind, flags | REQUEST_AND_ACK, 1);
    message.append(&header);
    message.append(attributes);
    message.end();
    let socket = Socket::open(Protocol::NetlinkRoute)?;
    socket.send(message.bytes())?;
    match socket.refusals(&mut [0; 1024])?.first() {
        Some(refused) => Err(Errno::from_raw(refused.errno)),
        None => Ok(()),
    }
}
