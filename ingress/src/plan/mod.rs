//! From Ingresses, Services, EndpointSlices and Secrets to the routing table. No IO and no clock.
//!
//! The [`Planner`] is incremental. A changed Ingress or Secret rebuilds only the hosts that it names, and changed
//! endpoints rebuild nothing.

mod annotations;
mod auth_servers;
mod backends;
pub mod certificates;
mod claims;
pub mod class;
mod compile;
mod extent;
pub mod gateway;
mod host;
pub mod model;
pub mod nodes;
mod problem;
pub mod secrets;
mod solver;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use api::NamespacedName;
use client::down_endpoints::DownEndpoints;
use reasons::ingress::FlawedCertificate;
use util::shrink;

pub use backends::BackendKind;
use backends::Backends;
use claims::{Claim, Claims};
use compile::{Compiled, targets};
use host::Member;
use model::{Ingress, Key, Service, Slice};
pub use problem::{Problem, Reason};
use secrets::{Credential, SecretRef};

use crate::table::rollout::Tally;
use crate::table::{IngressState, Settings, Source, Table};

/// The objects that Ingresses refer to.
pub trait Objects {
    fn service(&self, key: &NamespacedName) -> Option<Arc<Service>>;
    fn slices(&self, service: &NamespacedName) -> Vec<Arc<Slice>>;
    /// The endpoints whose node is down, although their slices may still list them as ready.
    fn down(&self) -> Arc<DownEndpoints>;
    /// The meter that counts the requests to an autoscaled Service.
    fn meter(&self, service: &NamespacedName) -> Arc<demand::Meter>;
    /// The counts of the canary with this ID.
    fn tally(&self, namespace: &str, id: &str) -> Arc<Tally>;
    /// The copy of a Secret, by [`SecretRef::copy`].
    fn credential(&self, copy: &str) -> Option<Arc<Credential>>;
    /// The last known addresses of an ExternalName, or why there are none.
    fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, String>;
    /// What follows `NAME.NAMESPACE` in a Service's full DNS name.
    fn service_suffix(&self) -> &str {
        ".svc.cluster.local"
    }
}

/// What has changed since the previous [`Planner::finish`].
#[derive(Default)]
pub struct Update {
    /// The new table, if a route or certificate changed.
    pub table: Option<Table>,
    /// The Ingresses that were changed or removed, or whose problems may have changed.
    pub ingresses: BTreeSet<Key>,
    /// The copies of Secrets that are newly needed or no longer needed.
    pub copies: BTreeSet<String>,
    /// Whether [`Planner::record`] may have changed.
    pub record_changed: bool,
    /// Whether the Gateways were planned again.
    pub gateways: bool,
}

#[derive(Default)]
struct HostState {
    /// Sorted.
    members: Vec<Key>,
    /// Sorted.
    problems: Vec<(Key, Problem)>,
}

struct SecretUse {
    reference: SecretRef,
    users: BTreeSet<Key>,
}

/// The routing state of the Ingresses of our classes. Report changes to it, then call [`Planner::finish`].
#[derive(Default)]
pub struct Planner {
    ingresses: BTreeMap<Key, Compiled>,
    hosts: HashMap<Arc<str>, HostState>,
    /// The claims on hosts that involve several namespaces.
    contested: HashMap<Arc<str>, Vec<Claim>>,
    secrets: HashMap<String, SecretUse>,
    backends: Backends,
    auth_servers: auth_servers::AuthServers,
    claims: Claims,
    gateways: gateway::Plan,
    default_certificate: Option<SecretRef>,
    table: Table,
    stale_hosts: BTreeSet<Arc<str>>,
    /// Whether the table has changed outside its hosts.
    is_table_changed: bool,
    update: Update,
}

impl Planner {
    /// Adds or updates an Ingress. The order of these calls is the order of claims.
    pub fn set_ingress(&mut self, ingress: Arc<Ingress>, objects: &dyn Objects) {
        let key = Arc::clone(&ingress.key);
        let known = self.ingresses.get_mut(&key).filter(|known| known.ingress.uid == ingress.uid);
        let source = match known {
            Some(known) if known.ingress.spec == ingress.spec => {
                known.ingress = ingress;
                return;
            }
            Some(known) => Arc::clone(&known.source),
            None => Arc::new(Source {
                namespace: key.namespace.as_str().into(),
                name: key.name.as_str().into(),
                uid: ingress.uid.as_str().into(),
                created: ingress.created,
                revision: ingress.resource_version.parse().unwrap_or(0),
                state: IngressState::default(),
            }),
        };
        let compiled = compile::compile(ingress, source, &mut |target| self.backends.acquire(&key, target, objects));
        // Held before the old version is released, so that unchanged claims keep their rank.
        compiled.claims().for_each(|claim| self.claims.hold(claim));
        compiled.implied_claims().for_each(|(claim, holder)| self.claims.hold_implied(claim, holder));
        self.unindex(&key, Some(&compiled.ingress));
        if let Some(auth) = &compiled.extras().forward_auth {
            self.add_auth_server(&key, auth, objects);
        }
        for host in &compiled.hosts {
            let members = &mut self.hosts.entry(Arc::clone(&host.name)).or_default().members;
            members.insert(members.partition_point(|member| *member < key), Arc::clone(&key));
            self.stale_hosts.insert(Arc::clone(&host.name));
        }
        for secret in compiled.secrets() {
            let new = || SecretUse { reference: secret.clone(), users: BTreeSet::new() };
            self.secrets.entry(secret.copy.clone()).or_insert_with(new).users.insert(Arc::clone(&key));
            self.update.copies.insert(secret.copy.clone());
        }
        self.update.ingresses.insert(Arc::clone(&key));
        self.ingresses.insert(key, compiled);
    }

    /// Removes an Ingress, if it is known.
    pub fn remove_ingress(&mut self, key: &Key) {
        self.unindex(key, None);
    }

    /// Removes an Ingress from all indexes, except for the backends that its next version uses too.
    fn unindex(&mut self, key: &Key, next: Option<&Ingress>) {
        let Some(old) = self.ingresses.remove(key) else { return };
        old.claims().for_each(|claim| self.claims.release(claim));
        old.implied_claims().for_each(|(claim, holder)| self.claims.release_implied(claim, holder));
        self.auth_servers.remove(key);
        for target in targets(&old.ingress.spec) {
            if !next.is_some_and(|next| targets(&next.spec).any(|kept| kept == target)) {
                self.backends.release(key, target);
            }
        }
        for host in &old.hosts {
            if let Some(state) = self.hosts.get_mut(&host.name) {
                state.members.retain(|member| member != key);
            }
            self.stale_hosts.insert(Arc::clone(&host.name));
        }
        for secret in old.secrets() {
            if self.secrets.get_mut(&secret.copy).is_some_and(|used| used.users.remove(key) && used.users.is_empty()) {
                shrink::remove(&mut self.secrets, &secret.copy);
                self.update.copies.insert(secret.copy.clone());
            }
        }
        self.update.ingresses.insert(Arc::clone(key));
    }

    /// Updates the endpoints after a change of a Service or its slices. They take effect at once.
    pub fn service_changed(&mut self, service: &NamespacedName, objects: &dyn Objects) {
        self.backends.refresh(service, objects, &mut self.update.ingresses);
        self.refresh_auth_servers(objects, &|_, server| server == service);
        self.gateway_service_changed(service, objects);
    }

    /// Notes that the copy of a Secret was created, changed or deleted.
    pub fn credential_changed(&mut self, copy: &str) {
        self.gateways.credential_changed(copy);
        for user in self.secrets.get(copy).into_iter().flat_map(|used| &used.users) {
            let hosts = self.ingresses.get(user).into_iter().flat_map(|ingress| &ingress.hosts);
            self.stale_hosts.extend(hosts.map(|host| Arc::clone(&host.name)));
            self.update.ingresses.insert(Arc::clone(user));
        }
    }

    /// Sets the kinds of backend that are not refused.
    pub fn allow(&mut self, kinds: &[BackendKind], objects: &dyn Objects) {
        if self.backends.allowed != kinds {
            self.backends.allowed = kinds.to_vec();
            self.gateways.invalidate();
            for service in self.services().cloned().collect::<Vec<_>>() {
                self.service_changed(&service, objects);
            }
        }
    }

    /// Sets the cluster-wide settings of the proxy.
    pub fn configure(&mut self, settings: &Settings) {
        if *self.table.settings != *settings {
            self.table.settings = Arc::new(settings.clone());
            self.is_table_changed = true;
        }
    }

    /// Adopts the leader's [`Self::record`] of the order of claims.
    pub fn adopt_record(&mut self, record: &str) {
        if self.claims.adopt(record) {
            self.gateways.invalidate();
            self.stale_hosts.extend(self.contested.keys().cloned());
        }
    }

    /// Rebuilds the hosts that changes have affected.
    pub fn finish(&mut self, objects: &dyn Objects) -> Update {
        self.finish_gateways(objects);
        self.finish_default_certificate(objects);
        let mut stale = std::mem::take(&mut self.stale_hosts);
        if stale.iter().any(|name| name.starts_with('*')) {
            let is_covered = |name: &&Arc<str>| wildcard_of(name).is_some_and(|wildcard| stale.contains(&*wildcard));
            let covered: Vec<Arc<str>> = self.hosts.keys().filter(is_covered).cloned().collect();
            stale.extend(covered);
        }
        for name in &stale {
            self.rebuild(name, objects);
        }
        self.finish_auth_servers(&stale, objects);
        let is_changed = std::mem::take(&mut self.is_table_changed) || !stale.is_empty();
        Update { table: is_changed.then(|| self.table.clone()), ..std::mem::take(&mut self.update) }
    }

    fn rebuild(&mut self, name: &Arc<str>, objects: &dyn Objects) {
        let wildcard = wildcard_of(name).map(|wildcard| self.members(&wildcard)).unwrap_or_default();
        let lost = self.gateways.lost(name);
        let mut merged = host::merge(&self.members(name), &wildcard, lost, &self.claims, objects);
        self.table.set_host(name, merged.host);
        self.update.record_changed |= self.contested.remove(name).is_some() || !merged.contested.is_empty();
        if !merged.contested.is_empty() {
            self.contested.insert(Arc::clone(name), merged.contested);
        }
        let Some(state) = self.hosts.get_mut(name) else { return };
        merged.problems.sort_unstable();
        let old = std::mem::replace(&mut state.problems, merged.problems);
        for (these, those) in [(&old, &state.problems), (&state.problems, &old)] {
            let differing = these.iter().filter(|problem| those.binary_search(problem).is_err());
            self.update.ingresses.extend(differing.map(|(key, _)| Arc::clone(key)));
        }
        if state.members.is_empty() {
            shrink::remove(&mut self.hosts, name);
        }
    }

    fn members(&self, host: &str) -> Vec<Member<'_>> {
        let member = |key| {
            let ingress = self.ingresses.get::<Key>(key)?;
            let index = ingress.hosts.binary_search_by(|rules| (*rules.name).cmp(host)).ok()?;
            Some(Member { ingress, rules: ingress.hosts.get(index)? })
        };
        self.hosts.get(host).into_iter().flat_map(|state| &state.members).filter_map(member).collect()
    }

    /// The order of the claims that involve several namespaces, as text.
    pub fn record(&self) -> String {
        self.claims.record(self.contested.values().flatten().chain(self.gateways.contested()).copied())
    }

    /// What is wrong with an Ingress at `now`, in seconds since 1970, apart from Secrets that could not be copied.
    pub fn problems(&self, key: &Key, objects: &dyn Objects, now: i64) -> Vec<Problem> {
        let Some(compiled) = self.ingresses.get(key) else { return Vec::new() };
        let mut problems = compiled.problems.clone();
        problems.extend(self.auth_problem(compiled));
        problems.extend(targets(&compiled.ingress.spec).filter_map(|target| self.backends.problem(key, target)));
        for host in &compiled.hosts {
            let all = self.hosts.get(&host.name).map_or(&[][..], |state| &state.problems);
            let own = all[all.partition_point(|(other, _)| other < key)..].iter().take_while(|(other, _)| other == key);
            problems.extend(own.map(|(_, problem)| problem.clone()));
            if let Some(secret) = &host.certificate
                && let Some(Credential::Certificate(certificate)) = objects.credential(&secret.copy).as_deref()
                && let Some(flaw) = secrets::certificate_flaw(certificate, &host.name, now)
            {
                let message = FlawedCertificate { secret: &secret.key.name, flaw }.to_string();
                problems.push(Reason::InvalidCertificate.problem(message));
            }
        }
        problems.sort_unstable();
        problems.dedup();
        problems
    }

    pub fn is_empty(&self) -> bool {
        self.ingresses.is_empty() && !self.has_gateways()
    }

    pub fn ingress(&self, key: &NamespacedName) -> Option<&Arc<Ingress>> {
        self.ingresses.get(key).map(|compiled| &compiled.ingress)
    }

    pub fn ingresses(&self) -> impl Iterator<Item = &Arc<Ingress>> {
        self.ingresses.values().map(|compiled| &compiled.ingress)
    }

    /// The Services that Ingresses name. One without a namespace stands for the host of an `auth-url`.
    pub fn services(&self) -> impl Iterator<Item = &NamespacedName> {
        self.backends.services().chain(self.auth_servers.services())
    }

    /// The Secrets that Ingresses name.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretRef> {
        self.secrets.values().map(|used| &used.reference).chain(self.gateways.secrets().values())
    }

    /// The Secrets that one Ingress names.
    pub fn secrets_of(&self, key: &Key) -> impl Iterator<Item = &SecretRef> {
        self.ingresses.get(key).into_iter().flat_map(Compiled::secrets)
    }

    /// The Secret behind a copy, and the Ingresses that name it.
    pub fn secret(&self, copy: &str) -> Option<(&SecretRef, &BTreeSet<Key>)> {
        static NO_USERS: BTreeSet<Key> = BTreeSet::new();
        let of_gateway = || Some((self.gateways.secrets().get(copy)?, &NO_USERS));
        self.secrets.get(copy).map(|used| (&used.reference, &used.users)).or_else(of_gateway)
    }
}

/// The wildcard host that covers an exact one.
fn wildcard_of(host: &str) -> Option<String> {
    host.split_once('.').filter(|(label, _)| *label != "*").map(|(_, domain)| format!("*.{domain}"))
}
