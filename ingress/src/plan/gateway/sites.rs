//! Puts listeners and the actions of routes into the table, in order of precedence, as far as they own their hosts.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use rustls::sign::CertifiedKey;
use util::sort::Sort;
use views::gateway::Reason;

use super::addresses::OwnAddress;
use super::attach::Route;
use super::listeners::{self, Gateway};
use super::owners::{Owners, Share};
use super::rules::{Compiled, Precedence};
use crate::plan::claims::Rank;
use crate::plan::model::PORTS;
use crate::table::gateway::{Action, Frontend, Gateways, Listener, Mode, Rule, key_of};
use crate::table::{PathMatch, literal_prefix};

/// What became of a route on one parent.
#[derive(Default)]
pub(super) struct Outcome {
    pub is_served: bool,
    /// The hosts and paths that other namespaces have.
    pub conflicts: BTreeSet<String>,
}

/// A listener in the table, and the local ports that lead to it.
struct Placed {
    listener: Arc<Listener>,
    /// The same listener with a tenant's certificate, by the tenant's namespace.
    of_tenants: HashMap<String, Arc<Listener>>,
    ports: Vec<u16>,
}

/// An action that is to be served on a host of a listener.
struct Entry<'a> {
    /// Set if its namespace gets only what the earlier ones leave.
    rank: Option<Rank>,
    /// Whether its listener may provide the certificate of the host.
    is_owned: bool,
    is_repeated: bool,
    precedence: Precedence,
    hostname: &'a str,
    claimant: &'a str,
    placed: &'a Placed,
    /// That of `placed`, or of the tenant that owns the host.
    listener: &'a Arc<Listener>,
    action: &'a Arc<Action>,
    /// The indexes of the route and of its parent.
    origin: (usize, usize),
}

impl Entry<'_> {
    /// Whether it has the requests that a later namespace's entry for the same host asks for.
    fn blocks(&self, later: &Self) -> bool {
        let route = &later.action.route;
        let path = if matches!(route.matcher, PathMatch::Regex(_)) { literal_prefix(&route.path) } else { &route.path };
        let shares_port = || self.placed.ports.iter().any(|port| later.placed.ports.contains(port));
        let is_exact = |entry: &Self| matches!(entry.action.route.matcher, PathMatch::Exact);
        self.rank < later.rank
            && (!self.hostname.is_empty() || shares_port())
            && (is_exact(later) || !is_exact(self))
            && self.action.route.matches(if path.is_empty() { "/" } else { path })
    }
}

/// Builds the table. The outcomes are by the indexes of the route and of its parent.
pub(super) fn build(
    gateways: &[Gateway<'_>],
    addresses: &[Option<OwnAddress>],
    routes: &[(Route<'_>, Compiled)],
    owners: &Owners<'_>,
) -> (Gateways, HashMap<(usize, usize), Outcome>) {
    let mut table = Gateways { precedes_hostless_ingresses: owners.hostless_route_is_first(), ..Gateways::default() };
    let mut placed: Vec<Vec<Option<Placed>>> = Vec::new();
    for (gateway, own) in gateways.iter().zip(addresses) {
        placed.push(gateway.listeners.iter().map(|it| place(&mut table, gateway, it, own.as_ref())).collect());
        gateway.accepted().for_each(|listener| note_owner(&mut table, listener.hostname, owners));
    }
    let mut outcomes: HashMap<(usize, usize), Outcome> = HashMap::new();
    let mut entries: Vec<Entry<'_>> = Vec::new();
    for (route_index, (route, compiled)) in routes.iter().enumerate() {
        for (parent_index, parent) in route.parents.iter().enumerate() {
            let (origin, gateway) = ((route_index, parent_index), &gateways[parent.gateway]);
            let outcome = outcomes.entry(origin).or_default();
            for attachment in &parent.attachments {
                let (hostname, claimant) = (attachment.hostname, attachment.claimant);
                let share = owners.share(hostname, claimant);
                let is_owned = matches!(share, Share::Whole);
                let rank = match share {
                    Share::Whole | Share::Routes => None,
                    Share::Rest(rank) => Some(rank),
                    Share::Nothing(why) => {
                        outcome.conflicts.insert(why);
                        continue;
                    }
                };
                let Some(placed) = &placed[parent.gateway][attachment.listener] else {
                    // Any other cause is in the listener's status only.
                    let fault = gateway.listeners[attachment.listener].fault.as_ref();
                    match fault.filter(|fault| fault.reason == Reason::HostnameConflict) {
                        Some(fault) => drop(outcome.conflicts.insert(fault.message.clone())),
                        None => outcome.is_served = true,
                    }
                    continue;
                };
                if !is_owned && placed.listener.mode.is_stream() && !hostname.is_empty() {
                    outcome.conflicts.extend(owners.of(hostname).map(|owner| owner.refusal(hostname)));
                    continue;
                }
                note_owner(&mut table, hostname, owners);
                let tenant = gateway.listeners[attachment.listener].tenants.get(claimant);
                let is_tenants = tenant.is_some_and(|tenant| tenant.hosts.contains(hostname));
                let listener = placed.of_tenants.get(claimant).filter(|_| is_tenants).unwrap_or(&placed.listener);
                let is_repeated = gateway.repeats.is_some();
                entries.extend(compiled.actions.iter().map(|(precedence, action)| Entry {
                    rank,
                    is_owned,
                    is_repeated,
                    precedence: *precedence,
                    hostname,
                    claimant,
                    placed,
                    listener,
                    action,
                    origin,
                }));
            }
        }
    }
    // The sort is stable, so the older route and the earlier rule win a tie.
    entries.order_by_key(|entry| (entry.rank, entry.is_repeated, Reverse(entry.precedence)));
    let mut served: HashMap<&str, Vec<&Entry<'_>>> = HashMap::new();
    for entry in &entries {
        let (earlier, outcome) = (served.entry(entry.hostname).or_default(), outcomes.entry(entry.origin).or_default());
        if let Some(holder) = entry.rank.and_then(|_| earlier.iter().find(|other| other.blocks(entry))) {
            let path = Some(&*entry.action.route.path).filter(|path| !path.is_empty()).unwrap_or("/");
            let host = if entry.hostname.is_empty() { "the routes without a host" } else { entry.hostname };
            let holder = holder.claimant;
            outcome
                .conflicts
                .insert(format!("path {path} of {host} is not served: namespace {holder} claimed it first"));
            continue;
        }
        outcome.is_served = true;
        earlier.push(entry);
        add(&mut table, entry);
    }
    (table, outcomes)
}

fn note_owner(table: &mut Gateways, hostname: &str, owners: &Owners<'_>) {
    if !hostname.is_empty() && !table.trusted.contains_key(key_of(hostname)) {
        let trusted: BTreeSet<String> =
            owners.of(hostname).iter().flat_map(|it| it.trusted()).map(Into::into).collect();
        table.trusted.insert(key_of(hostname).into(), trusted.into_iter().collect());
    }
}

/// Opens a listener's ports. Returns the listener if it can be served.
fn place(
    table: &mut Gateways,
    gateway: &Gateway<'_>,
    spec: &listeners::Listener<'_>,
    own: Option<&OwnAddress>,
) -> Option<Placed> {
    let mode = spec.mode.filter(|_| gateway.fault.is_none() && spec.fault.is_none())?;
    let siblings = || gateway.accepted().filter(|other| other.port == spec.port && other.name != spec.name);
    let with = |certificates: &[Arc<CertifiedKey>], provider: &str| {
        Arc::new(Listener {
            gateway: gateway.object.id.key.clone(),
            key: key_of(spec.hostname).into(),
            siblings: siblings().map(|other| key_of(other.hostname).into()).collect(),
            mode,
            certificates: certificates.to_vec(),
            provider: provider.into(),
            tls: OnceLock::new(),
        })
    };
    let listener = with(&spec.certificates, gateway.object.namespace());
    let of_tenants = spec.tenants.iter().filter_map(|(namespace, tenant)| {
        Some(((*namespace).to_owned(), with(std::slice::from_ref(tenant.certificate.as_ref()?), namespace)))
    });
    let can_handshake = !spec.needs_certificate() || !spec.certificates.is_empty();
    let own_port = own.and_then(|own| *own.ports.get(&spec.port)?);
    let ports: Vec<u16> = spec.is_on_nodes.then_some(spec.port).into_iter().chain(own_port).collect();
    for port in &ports {
        let (public_port, is_tls, serves_ingresses) = (spec.port, spec.is_tls(), PORTS.contains(port));
        let new = || Frontend { public_port, is_tls, serves_ingresses, sites: HashMap::new() };
        let frontend = table.frontends.entry(*port).or_insert_with(new);
        if can_handshake && is_tls {
            frontend.sites.entry(listener.key.clone()).or_default().listeners.push(Arc::clone(&listener));
        }
    }
    spec.is_usable().then(|| Placed { listener, of_tenants: of_tenants.collect(), ports })
}

fn add(table: &mut Gateways, entry: &Entry<'_>) {
    let listener = entry.listener;
    for port in &entry.placed.ports {
        let Some(frontend) = table.frontends.get_mut(port) else {
            continue;
        };
        let site = frontend.sites.entry(key_of(entry.hostname).into()).or_default();
        site.rules.push(Rule { listener: Arc::clone(listener), action: Arc::clone(entry.action) });
        // A host gets the certificate of the listener that its owner's routes are on.
        let is_known = site.listeners.iter().any(|known| Arc::ptr_eq(known, listener));
        if listener.mode == Mode::Https && entry.is_owned && !is_known && !listener.certificates.is_empty() {
            site.listeners.push(Arc::clone(listener));
        }
    }
}
