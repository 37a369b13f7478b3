//! Whether a namespace may get a certificate for a name, given the claims of all Ingresses, Gateways and routes.

use super::owners::{Claimant, Origin, Owners};
use crate::plan::Planner;
use crate::plan::claims::Claims;

/// The owners of all hosts.
pub(in crate::plan) struct Ownership<'a> {
    claimants: &'a [Claimant],
    owners: Owners<'a>,
    claims: &'a Claims,
}

impl Planner {
    /// Calls `decide` with the current owners.
    pub(in crate::plan) fn with_ownership(&self, decide: &mut dyn FnMut(&Ownership<'_>)) {
        let mut claimants = self.gateways.built.claimants.clone();
        for ingress in self.ingresses.values() {
            claimants.extend(ingress.hosts.iter().filter(|host| host.is_claimed()).map(|host| Claimant {
                hostname: host.name.to_string(),
                namespace: ingress.source.namespace.to_string(),
                origin: Origin::Ingress,
                is_alias: !host.is_main,
                shared_with: ingress.shared_with.to_vec(),
                delegates: Vec::new(),
            }));
        }
        let owners = Owners::new(claimants.iter(), &self.claims);
        decide(&Ownership { claimants: &claimants, owners, claims: &self.claims });
    }
}

impl Ownership<'_> {
    /// The namespace that owns a host or wildcard, unless that is `namespace` or shares it with `namespace`.
    pub fn other_owner(&self, name: &str, namespace: &str) -> Option<&str> {
        self.owners.of(name).filter(|owner| !owner.trusts(namespace)).map(|owner| owner.namespace)
    }

    /// The other owner of a host that a wildcard is valid for. Only claims from before the namespace's first one below
    /// the wildcard count, so that a newcomer cannot stop its renewal.
    pub fn other_owner_below(&self, wildcard: &str, namespace: &str) -> Option<&str> {
        let below = || self.claimants.iter().filter(|claimant| acme::covers(wildcard, &claimant.hostname));
        let rank = |claimant: &Claimant| self.claims.rank(claimant.claim());
        let first = below().filter(|claimant| claimant.namespace == namespace).map(rank).min();
        let mut earlier = below().filter(|claimant| first.is_none_or(|first| rank(claimant) < first));
        earlier.find_map(|claimant| self.other_owner(&claimant.hostname, namespace))
    }
}
