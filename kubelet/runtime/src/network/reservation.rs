//! Keeps a node from giving its Pods' addresses to other Pods just after a power cut.
//!
//! EndpointSlices and other nodes' policies still name the old owners then, so a new owner would get their traffic and
//! their access. The allocations are not synced. Instead, one synced file names the addresses in use and the next
//! [`BATCH`] free ones, and the next process uses all of these last. That also covers the releases since, so the
//! allocations are saved only once for each batch.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use super::ipam::{self, Ipam};
use crate::files;

const FILE: &str = "ipam-reserved.json";
/// One Pod in this many waits for a sync.
const BATCH: usize = 32;

/// Moves the addresses that the last process may have used to the end of the queue. `root` is the runtime's directory.
pub fn restore(ipam: &mut Ipam, root: &Path) -> io::Result<()> {
    let addresses: Vec<IpAddr> = files::read_json(&root.join(FILE))?.unwrap_or_default();
    // Those that were least likely to be used come last in the file. In a small range, they are used first.
    addresses.into_iter().rev().for_each(|address| ipam.use_last(address));
    Ok(())
}

/// Returns when the file names an address that was just allocated. On a full disk the Pod starts without that.
pub fn record(ipam: &mut Ipam, address: IpAddr, root: &Path) -> io::Result<()> {
    if ipam.reserved.remove(&address) {
        return Ok(());
    }
    ipam.save(&root.join(ipam::FILE))?;
    let mut ahead = ipam.clone();
    let next: Vec<IpAddr> = (0..BATCH).map_while(|index| Some(ahead.allocate(&format!("/{index}")).ok()?.0)).collect();
    let all: Vec<IpAddr> = ipam.in_use().chain(next.iter().copied()).collect();
    match files::replace_durably(&root.join(FILE), &serde_json::to_vec(&all)?) {
        Err(error) if files::is_full(&error) => Ok(()),
        result => result.map(|()| ipam.reserved = next.into_iter().collect()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn no_address_changes_its_owner_when_the_allocations_are_lost() {
        let root = tempfile::tempdir().unwrap();
        let boot = || -> Vec<IpAddr> {
            let mut ipam = Ipam::default();
            ipam.cidr = Some("10.244.3.0/24".parse().unwrap());
            restore(&mut ipam, root.path()).unwrap();
            let start = |pod: usize| {
                let (address, _) = ipam.allocate(&pod.to_string()).unwrap();
                record(&mut ipam, address, root.path()).unwrap();
                address
            };
            (0..BATCH + 5).map(start).collect()
        };
        let (before, after) = (boot(), boot());
        assert!(after.iter().all(|address| !before.contains(address)), "{before:?} {after:?}");
    }

    #[test]
    fn addresses_released_since_the_last_save_are_used_last_after_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let mut first = Ipam::default();
        first.cidr = Some("10.244.3.0/24".parse().unwrap());
        let mut used = Vec::new();
        for pod in 0..BATCH + 5 {
            let (address, _) = first.allocate(&pod.to_string()).unwrap();
            record(&mut first, address, root.path()).unwrap();
            first.release(&pod.to_string());
            used.push(address);
        }
        let mut second = Ipam::load(&root.path().join(ipam::FILE)).unwrap();
        restore(&mut second, root.path()).unwrap();
        second.retain(|_| false);
        assert!((0..100).all(|pod| !used.contains(&second.allocate(&pod.to_string()).unwrap().0)));
    }
}
