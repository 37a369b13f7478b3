//! One pass over all objects of the Gateway API: the table, the claims, and every status.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use json::{Value, json};
use util::sort::Sort;
use views::gateway::{ConditionType, FromNamespaces, Reason};

use super::addresses::{self, OwnAddress};
use super::attach::{self, Route};
use super::listeners::{self, Gateway};
use super::object::{CONTROLLER, GROUP, Id, Object};
use super::owners::{Claimant, Origin, Owners, Share};
use super::references::{Policy, References, Used};
use super::rules::{self, Compiled, Memory};
use super::sites::{self, Outcome};
use super::status::{condition, fault, unless};
use super::{applications, features, tenants};
use crate::plan::certificates::Application;
use crate::plan::claims::{Claim, Claims};
use crate::table::gateway::Gateways;

/// The result of a pass.
#[derive(Default)]
pub(super) struct Built {
    /// `None` without a Gateway of ours.
    pub table: Option<Arc<Gateways>>,
    /// For each object of ours. `None` until the leader has found out enough.
    pub statuses: HashMap<Id, Option<Value>>,
    pub used: Used,
    pub addresses: Vec<OwnAddress>,
    /// Of the Gateways that ask for certificates, and of their tenants' routes.
    pub applications: Vec<Application>,
    pub claimants: Vec<Claimant>,
    pub held: Vec<Claim>,
    pub contested: Vec<Claim>,
    /// For each host, the namespaces whose Ingresses lost it, and to which namespace.
    pub lost: HashMap<String, Vec<Lost>>,
    /// By the route's UID.
    pub memories: HashMap<String, Memory>,
}

/// A namespace's Ingresses cannot have a host, because a Gateway or route of another claimed it first.
#[derive(Debug, PartialEq)]
pub(in crate::plan) struct Lost {
    pub namespace: String,
    pub why: String,
}

/// `memories` are those of the previous pass. The caller releases that pass's claims afterwards.
pub(super) fn build(
    mut references: References<'_>,
    mut memories: HashMap<String, Memory>,
    ingresses: &dyn Fn() -> Vec<Claimant>,
    claims: &mut Claims,
) -> Built {
    let (inputs, objects, mut built) = (references.inputs, references.objects, Built::default());
    for class in listeners::classes(inputs) {
        let accepted = unless(class, ConditionType::Accepted, listeners::class_fault(class).as_ref());
        built
            .statuses
            .insert(class.id.clone(), Some(json!({"conditions": [accepted], "supportedFeatures": features()})));
    }
    let (mut gateways, ports) = listeners::gateways(inputs, claims);
    if gateways.is_empty() {
        return built;
    }
    let attached = attach::routes(inputs, &mut gateways);
    let (own, ingresses) = (claimants(&gateways, &attached), ingresses());
    built.claimants.clone_from(&own);
    built.held = own.iter().map(Claimant::claim).collect();
    built.held.iter().for_each(|claim| claims.hold(*claim));
    let owners = Owners::new(own.iter().chain(&ingresses), claims);
    built.contested = owners.contested();
    built.contested.extend(ports.held.iter().filter(|_| ports.is_contested));
    built.held.extend(ports.held);
    built.lost = lost_hosts(&ingresses, &owners);
    let mut of_tenants = BTreeMap::new();
    for (index, gateway) in gateways.iter_mut().enumerate().filter(|(_, gateway)| gateway.fault.is_none()) {
        admit_listeners(gateway, &owners, &mut references);
        built.applications.extend(applications::of(gateway, index, &attached));
        tenants::admit(gateway, index, &attached, &owners, &mut references, &mut of_tenants);
    }
    built.applications.extend(of_tenants.into_values());
    let mut routes: Vec<(Route<'_>, Compiled)> = Vec::new();
    for route in attached {
        let parents = route.parents.iter().filter(|parent| parent.fault.is_none());
        let parents: Vec<&Object> = parents.map(|parent| gateways[parent.gateway].object).collect();
        let memory = memories.remove(&route.object.uid).unwrap_or_else(|| Memory::new(route.object));
        let (compiled, memory) = rules::compile(route.object, &parents, memory, &mut references);
        built.memories.insert(route.object.uid.clone(), memory);
        routes.push((route, compiled));
    }
    let addresses: Vec<Option<OwnAddress>> = gateways.iter().map(|gateway| OwnAddress::new(gateway, objects)).collect();
    let (table, outcomes) = sites::build(&gateways, &addresses, &routes, &owners);
    for (gateway, own) in gateways.iter().zip(&addresses) {
        let findings = references.findings.filter(|_| !gateway.listeners.iter().any(|listener| listener.is_pending));
        let status = findings.map(|findings| addresses::status(gateway, own.as_ref(), findings, objects));
        built.statuses.insert(gateway.object.id.clone(), status);
    }
    for (index, (route, compiled)) in routes.iter().enumerate() {
        let outcome = |parent: usize| outcomes.get(&(index, parent));
        built.statuses.insert(route.object.id.clone(), Some(route_status(route, compiled, &outcome)));
    }
    for object in &inputs.objects {
        if let Some(policy) = references.policies.get(&object.id) {
            built.statuses.insert(object.id.clone(), (!policy.is_pending).then(|| policy_status(object, policy)));
        }
    }
    let addresses = addresses.into_iter().flatten().collect();
    Built { table: Some(Arc::new(table)), used: references.used, addresses, ..built }
}

/// The claims of Gateways and routes, the oldest first, and one for each host, namespace and origin.
///
/// A listener delegates its hostname to the routes that it admits, and a route shares its own with the Gateway.
fn claimants(gateways: &[Gateway<'_>], routes: &[Route<'_>]) -> Vec<Claimant> {
    let mut all: Vec<(i64, Claimant)> = Vec::new();
    let mut claim = |object: &Object, hostname: &str, origin: Origin, gateway: &Object, delegates: Vec<String>| {
        let (hostname, namespace) = (hostname.to_owned(), object.namespace().to_owned());
        let shared_with = object.shared_with().into_iter().chain([gateway.namespace().to_owned()]).collect();
        all.push((object.created, Claimant { hostname, namespace, origin, is_alias: false, shared_with, delegates }));
    };
    for gateway in gateways {
        for listener in gateway.accepted() {
            let admits_all = listener.spec.allowed_routes().namespaces().policy() == Some(FromNamespaces::All);
            let delegates = listener.attached.iter().copied().chain(admits_all.then_some("*")).map(str::to_owned);
            if !listener.hostname.is_empty() {
                claim(gateway.object, listener.hostname, Origin::Listener, gateway.object, delegates.collect());
            }
        }
    }
    for (route, parent) in routes.iter().flat_map(|route| route.parents.iter().map(move |parent| (route, parent))) {
        let gateway = &gateways[parent.gateway];
        for attachment in &parent.attachments {
            if gateway.fault.is_none() && gateway.listeners[attachment.listener].fault.is_none() {
                let object =
                    if attachment.claimant == route.object.namespace() { route.object } else { gateway.object };
                claim(object, attachment.hostname, Origin::Route, gateway.object, Vec::new());
            }
        }
    }
    all.order_by_key(|(created, _)| *created);
    let (mut merged, mut positions) = (Vec::<Claimant>::new(), HashMap::new());
    for (_, claimant) in all {
        let position = *positions.entry((claimant.claim(), claimant.origin)).or_insert(merged.len());
        match merged.get_mut(position) {
            Some(first) => {
                first.shared_with.extend(claimant.shared_with);
                first.delegates.extend(claimant.delegates);
            }
            None => merged.push(claimant),
        }
    }
    for names in merged.iter_mut().flat_map(|claimant| [&mut claimant.shared_with, &mut claimant.delegates]) {
        names.sort_unstable();
        names.dedup();
    }
    merged
}

fn lost_hosts(ingresses: &[Claimant], owners: &Owners<'_>) -> HashMap<String, Vec<Lost>> {
    let mut lost: HashMap<String, Vec<Lost>> = HashMap::new();
    for Claimant { hostname, namespace, .. } in ingresses.iter().filter(|claimant| !claimant.hostname.is_empty()) {
        // Between the Ingresses of several namespaces, their own plan decides path by path.
        if let Some(owner) = owners.of(hostname).filter(|it| !it.has(Origin::Ingress) && !it.trusts(namespace)) {
            let entry = Lost { namespace: namespace.clone(), why: owner.refusal(hostname) };
            lost.entry(hostname.clone()).or_default().push(entry);
        }
    }
    lost
}

/// Refuses the listeners whose hostname another namespace owns, and finds the certificates of the others.
fn admit_listeners(gateway: &mut Gateway<'_>, owners: &Owners<'_>, references: &mut References<'_>) {
    for listener in gateway.listeners.iter_mut().filter(|listener| listener.fault.is_none()) {
        let hostname = listener.hostname;
        if !hostname.is_empty() && !matches!(owners.share(hostname, gateway.object.namespace()), Share::Whole) {
            listener.fault = owners.of(hostname).map(|owner| fault(Reason::HostnameConflict, owner.refusal(hostname)));
        } else if listener.needs_certificate() {
            listener.resolve(gateway.object, references);
        }
    }
}

fn route_status<'a>(route: &Route<'_>, compiled: &Compiled, outcome: &dyn Fn(usize) -> Option<&'a Outcome>) -> Value {
    let (object, mut parents) = (route.object, Vec::new());
    for (index, parent) in route.parents.iter().enumerate() {
        let outcome = outcome(index);
        let conflicts: Vec<&str> = outcome.iter().flat_map(|it| &it.conflicts).map(String::as_str).collect();
        let conflict = (!conflicts.is_empty()).then(|| fault(Reason::HostnameConflict, conflicts.join("; ")));
        let invalid =
            (!compiled.invalid.is_empty()).then(|| fault(Reason::UnsupportedValue, compiled.invalid.join("; ")));
        let refusal = parent.fault.as_ref().or(invalid.as_ref().filter(|_| !compiled.has_valid_rule));
        let refusal = refusal.or(conflict.as_ref().filter(|_| outcome.is_none_or(|outcome| !outcome.is_served)));
        let mut conditions = vec![
            unless(object, ConditionType::Accepted, refusal),
            unless(object, ConditionType::ResolvedRefs, compiled.unresolved.as_ref()),
        ];
        if let Some(partial) = conflict.as_ref().or(invalid.as_ref()).filter(|_| refusal.is_none()) {
            conditions.push(condition(object, ConditionType::PartiallyInvalid, true, partial.reason, &partial.message));
        }
        let reference = parent.reference.json();
        parents.push(json!({"parentRef": reference, "controllerName": CONTROLLER, "conditions": conditions}));
    }
    json!({"parents": parents})
}

fn policy_status(object: &Object, policy: &Policy) -> Value {
    let conflict =
        (!policy.is_chosen).then(|| fault(Reason::Conflicted, "an older BackendTLSPolicy has the same target"));
    let accepted = unless(object, ConditionType::Accepted, conflict.as_ref().or(policy.fault.as_ref()));
    let conditions = [accepted, unless(object, ConditionType::ResolvedRefs, policy.unresolved.as_ref())];
    let ancestors = policy.ancestors.iter().collect::<BTreeSet<_>>().into_iter().map(|key| {
        let reference = json!({"group": GROUP, "kind": "Gateway", "namespace": key.namespace, "name": key.name});
        json!({"ancestorRef": reference, "controllerName": CONTROLLER, "conditions": conditions})
    });
    json!({"ancestors": ancestors.collect::<Vec<Value>>()})
}
