//! Starts and ends each kind of fault.

use std::time::Instant;

use anyhow::Result;
use testkit::disk::SmallDisk;
use testkit::net::run;

use crate::cluster::Cluster;
use crate::hosts::{Control, Hosts};
use crate::plan::Kind;

/// As on a worn SD card.
const SLOW_SYNC_MILLISECONDS: i64 = 1500;
/// Drops a tenth of the packets.
const SOMETIMES: &str = "numgen random mod 10 == 0";

/// Starts a fault. A round has at most one fault of each kind, apart from power cuts.
pub fn inject(cluster: &Cluster, kind: Kind, machines: &[usize]) -> Result<()> {
    let hosts = &cluster.hosts;
    if !matches!(kind, Kind::Clock { .. }) {
        cluster.ledger.lock().unhealthy.extend(machines);
    }
    cluster.ledger.lock().is_split |= kind.splits_network();
    let each = |inject: &dyn Fn(usize) -> Result<()>| machines.iter().copied().try_for_each(inject);
    match kind {
        Kind::Kill => each(&|number| {
            std::fs::write(hosts.file(number, "killed"), "")?;
            hosts.signal(number, "KILL")
        }),
        Kind::Pause => each(&|number| hosts.signal(number, "STOP")),
        Kind::Partition => each(&|number| {
            let ssh = [format!("oifname port{number} tcp dport 22"), format!("iifname port{number} tcp sport 22")];
            drop_packets(hosts, &[[inbound(number), outbound(number)], ssh].concat(), "")
        }),
        Kind::Deaf => each(&|number| drop_packets(hosts, &[inbound(number)], "")),
        Kind::Mute => each(&|number| drop_packets(hosts, &[outbound(number)], "")),
        Kind::Loss => each(&|number| drop_packets(hosts, &[inbound(number), outbound(number)], SOMETIMES)),
        Kind::FullDisk => each(&|number| hosts.with_disk(number, SmallDisk::fill)),
        Kind::SlowDisk => each(&|number| hosts.set(number, Control::SyncMilliseconds, SLOW_SYNC_MILLISECONDS)),
        Kind::Clock { minutes } => each(&|number| set_clock(cluster, number, minutes)),
        Kind::PowerCut => hosts.power_off(machines),
    }
}

/// Ends a fault that [`inject`] started.
pub fn heal(cluster: &Cluster, kind: Kind, machines: &[usize]) -> Result<()> {
    let hosts = &cluster.hosts;
    let each = |heal: &dyn Fn(usize) -> Result<()>| machines.iter().copied().try_for_each(heal);
    match kind {
        Kind::Kill => each(&|number| Ok(std::fs::remove_file(hosts.file(number, "killed"))?)),
        Kind::Pause => each(&|number| hosts.signal(number, "CONT")),
        Kind::Partition | Kind::Deaf | Kind::Mute | Kind::Loss => on_switch(hosts, "flush table bridge faults"),
        Kind::FullDisk => each(&|number| hosts.with_disk(number, SmallDisk::make_room)),
        Kind::SlowDisk => each(&|number| hosts.set(number, Control::SyncMilliseconds, 0)),
        Kind::Clock { .. } => each(&|number| set_clock(cluster, number, 0)),
        Kind::PowerCut => hosts.power_on(machines),
    }
}

fn set_clock(cluster: &Cluster, number: usize, minutes: i64) -> Result<()> {
    cluster.ledger.lock().clock_set.insert(number, Instant::now());
    cluster.hosts.set(number, Control::ClockSeconds, minutes * 60)
}

fn inbound(number: usize) -> String {
    format!("iifname \"port*\" oifname port{number}")
}

fn outbound(number: usize) -> String {
    format!("iifname port{number} oifname \"port*\"")
}

fn drop_packets(hosts: &Hosts, directions: &[String], condition: &str) -> Result<()> {
    let rules: Vec<String> = directions.iter().map(|direction| format!("{direction} {condition} drop;")).collect();
    let chain = format!("chain forward {{ type filter hook forward priority 0; {} }};", rules.join(" "));
    on_switch(hosts, &format!("table bridge faults {{ {chain} }}"))
}

fn on_switch(hosts: &Hosts, rules: &str) -> Result<()> {
    run(hosts.with_machines(|machines| machines.on_switch("nft")).arg(rules)).map(drop)
}
