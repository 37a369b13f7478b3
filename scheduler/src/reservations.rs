//! What was chosen for the claims that are being bound, until the informers show it.
//!
//! Without this, two claims would choose one volume, and two Pods would choose two volumes for the claim that they
//! share.

use std::collections::HashMap;
use std::sync::Arc;

use kube::ResourceExt as _;
use parking_lot::Mutex;

use crate::plugins::volumes::{Choice, Reserved};

struct Entry {
    reserved: Reserved,
    /// How many Pods wait for the claim.
    holders: usize,
}

/// The reservations, by the UID of their claim.
#[derive(Clone, Default)]
pub struct Reservations(Arc<Mutex<HashMap<String, Entry>>>);

impl Reservations {
    /// Records the choices of a Pod that goes to `node`. A claim's reservation ends when each of its Pods has dropped
    /// the result.
    pub fn reserve(&self, choices: &[Choice], node: &str) -> impl Send + use<> {
        let uid_of = |choice: &Choice| choice.claim.uid().unwrap_or_default();
        let mut entries = self.0.lock();
        for choice in choices {
            let reserved = choice.volume.clone().map_or_else(|| Reserved::Node(node.to_owned()), Reserved::Volume);
            let holders = entries.get(&uid_of(choice)).map_or(0, |entry| entry.holders) + 1;
            entries.insert(uid_of(choice), Entry { reserved, holders });
        }
        let (reservations, uids) = (self.clone(), choices.iter().map(uid_of).collect::<Vec<_>>());
        task::defer(move || uids.iter().for_each(|uid| reservations.release(uid)))
    }

    /// The present reservations. Read them before the informers, since one ends once those show its claim as bound.
    pub fn snapshot(&self) -> HashMap<String, Reserved> {
        self.0.lock().iter().map(|(uid, entry)| (uid.clone(), entry.reserved.clone())).collect()
    }

    fn release(&self, uid: &str) {
        let mut entries = self.0.lock();
        match entries.get_mut(uid) {
            Some(entry) if entry.holders > 1 => entry.holders -= 1,
            _ => drop(entries.remove(uid)),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use client::sparse::Claim;
    use client::volumes::WAIT_FOR_CONSUMER;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;
    use crate::decide::tests::node;
    use crate::plugins::volumes::PodVolumes;

    const STATIC: &str = "kubernetes.io/no-provisioner";
    const DYNAMIC: &str = "disk.example.com";

    fn object<T: DeserializeOwned>(value: Value) -> Arc<T> {
        Arc::new(serde_json::from_value(value).unwrap())
    }

    /// Informers that never show a binding.
    struct Cluster {
        provisioner: &'static str,
        /// Each is on the node that its name begins with, as `n1-a`.
        volumes: Vec<&'static str>,
        reservations: Reservations,
    }

    impl Cluster {
        fn new(provisioner: &'static str, volumes: &[&'static str]) -> Self {
            Self { provisioner, volumes: volumes.to_vec(), reservations: Reservations::default() }
        }

        fn choose(&self, claims: &[&str], host: &str) -> Option<Vec<Choice>> {
            let claims: Vec<Claim> = claims.iter().map(|name| Claim { name: (*name).into(), is_own: false }).collect();
            let claim = |name: &str| {
                Some(object(json!({"metadata": {"name": name, "uid": name}, "spec": {"storageClassName": "w"}})))
            };
            let class = json!({"provisioner": self.provisioner, "volumeBindingMode": WAIT_FOR_CONSUMER});
            let volume = |name: &&str| {
                let term = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [&name[..2]]});
                let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [term]}]}});
                object(json!({"metadata": {"name": name}, "status": {"phase": "Available"},
                    "spec": {"storageClassName": "w", "nodeAffinity": affinity}}))
            };
            let all = || self.volumes.iter().map(volume).collect();
            let mut found = PodVolumes::of(&claims, claim, |_| None, |_| Some(object(class.clone())), all).unwrap();
            found.apply_reservations(&self.reservations.snapshot());
            found.choose(&node(host, json!({}))).ok()
        }

        fn reserve(&self, claim: &str, host: &str) -> impl Send + use<> {
            self.reservations.reserve(&self.choose(&[claim], host).unwrap(), host)
        }

        /// The volumes that the claims get on a node.
        fn outcome(&self, claims: &[&str], host: &str) -> String {
            let name = |choice: &Choice| choice.volume.as_ref().map_or_else(|| "new".to_owned(), |it| it.name_any());
            let names = |choices: Vec<Choice>| choices.iter().map(name).collect::<Vec<_>>().join(" ");
            self.choose(claims, host).map_or_else(|| "unfit".to_owned(), names)
        }
    }

    #[test]
    fn pods_that_share_a_claim_follow_its_first_choice() {
        type Case<'a> = (&'static str, &'a [&'static str], &'a [&'a str], &'a str, &'a str);
        let cases: [Case<'_>; 9] = [
            (STATIC, &["n1-a", "n2-a"], &["shared"], "n1", "n1-a"),
            (STATIC, &["n1-a", "n2-a"], &["shared"], "n2", "unfit"),
            (STATIC, &["n1-a", "n2-a"], &["other"], "n1", "unfit"),
            (STATIC, &["n1-a", "n2-a"], &["other"], "n2", "n2-a"),
            (STATIC, &["n1-a", "n1-b"], &["other", "shared"], "n1", "n1-b n1-a"),
            (DYNAMIC, &["n1-a"], &["shared"], "n2", "unfit"),
            (DYNAMIC, &["n2-a"], &["shared"], "n2", "unfit"),
            (DYNAMIC, &[], &["shared"], "n2", "unfit"),
            (DYNAMIC, &[], &["shared"], "n1", "new"),
        ];
        for (provisioner, volumes, claims, host, expected) in cases {
            let cluster = Cluster::new(provisioner, volumes);
            let _first = cluster.reserve("shared", "n1");
            assert_eq!(cluster.outcome(claims, host), expected, "{provisioner} {volumes:?} {claims:?} {host}");
        }
    }

    #[test]
    fn a_reservation_ends_with_its_last_pod_or_with_its_volume() {
        let mut cluster = Cluster::new(STATIC, &["n1-a", "n2-a"]);
        let (first, second) = (cluster.reserve("shared", "n1"), cluster.reserve("shared", "n1"));
        drop(second);
        assert_eq!(cluster.outcome(&["shared"], "n2"), "unfit");
        cluster.volumes.remove(0);
        assert_eq!(cluster.outcome(&["shared"], "n2"), "n2-a");
        drop(first);
        assert!(cluster.reservations.snapshot().is_empty());
    }
}
