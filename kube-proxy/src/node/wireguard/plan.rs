//! The changes that give the WireGuard device the peers that it should have; pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use util::cidr::IpNet;

use super::PublicKey;

/// Another node, as WireGuard knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    /// The address that its Node publishes.
    pub endpoint: IpAddr,
    /// What is sent to it, and the only source addresses that are accepted from it.
    pub allowed: Vec<IpNet>,
}

pub type Remotes = BTreeMap<PublicKey, Remote>;

/// Whether each peer of the device has ever completed a handshake.
pub type Handshakes = BTreeMap<PublicKey, bool>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change<'a> {
    Remove(PublicKey),
    Set { key: PublicKey, endpoint: Option<IpAddr>, allowed: &'a [IpNet] },
}

/// `applied` is what this process has set before. The kernel learns the address and port of a peer behind NAT from its
/// packets, so an endpoint that has worked is replaced only when the Node's address changes.
pub fn changes<'a>(desired: &'a Remotes, applied: &Remotes, found: &Handshakes) -> Vec<Change<'a>> {
    let removed = found.keys().filter(|key| !desired.contains_key(key));
    let mut changes: Vec<_> = removed.copied().map(Change::Remove).collect();
    for (key, remote) in desired {
        let before = applied.get(key);
        if before != Some(remote) || !found.contains_key(key) {
            let has_moved = before.is_some_and(|before| before.endpoint != remote.endpoint);
            let endpoint = (has_moved || found.get(key) != Some(&true)).then_some(remote.endpoint);
            changes.push(Change::Set { key: *key, endpoint, allowed: &remote.allowed });
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_key_goes_and_a_learned_endpoint_stays() {
        let (key, old) = (PublicKey([1; 32]), PublicKey([2; 32]));
        let at = |last| Remotes::from([(key, Remote { endpoint: [192, 0, 2, last].into(), allowed: Vec::new() })]);
        let (desired, none) = (at(1), Remotes::new());
        let set = |endpoint| Change::Set { key, endpoint, allowed: &[] };
        let published = Some(desired[&key].endpoint);
        for (case, applied, found, expected) in [
            ("new", &none, vec![], vec![set(published)]),
            ("unchanged", &desired, vec![(key, true)], vec![]),
            ("restarted", &none, vec![(key, true)], vec![set(None)]),
            ("never reached", &none, vec![(key, false)], vec![set(published)]),
            ("moved", &at(2), vec![(key, true)], vec![set(published)]),
            ("device recreated", &desired, vec![], vec![set(published)]),
            ("removed while stopped", &none, vec![(old, true)], vec![Change::Remove(old), set(published)]),
        ] {
            assert_eq!(changes(&desired, applied, &found.into_iter().collect()), expected, "{case}");
        }
    }
}
