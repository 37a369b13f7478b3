//! From the objects of the Gateway API to their part of the routing table, and to their statuses.
//!
//! Gateways, routes and grants refer to each other freely, so any change of them plans them all again. Counters,
//! compiled expressions and backends carry over, and a change of endpoints plans nothing.

mod addresses;
mod applications;
mod attach;
mod build;
mod certified;
mod filters;
mod listeners;
mod object;
mod owners;
mod ports;
mod references;
mod rules;
mod sites;
mod status;
mod tenants;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::NamespacedName;
use json::{Value, json};
use util::sort::Sort;
use views::gateway::Status;

pub use addresses::{NAMESPACE, OwnAddress, SERVICE_PREFIX};
use build::Built;
pub(super) use build::Lost;
pub use listeners::LOCAL_PORTS;
pub use object::{CONTROLLER, Findings, GROUP, Id, Inputs, Kind, Object};
use owners::{Claimant, Origin};
use references::{References, Used};

use super::certificates::Application;
use super::claims::Claim;
use super::model::{PORTS, Port};
use super::secrets::SecretRef;
use super::{Objects, Planner, backends};

/// The features that a GatewayClass reports, by upstream's names, sorted.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule Gateway \
    GatewayAddressEmpty GatewayHTTPListenerIsolation GatewayHTTPSListenerDetectMisdirectedRequests GatewayPort8080 \
    GatewayStaticAddresses HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode \
    HTTPRoute308RedirectStatusCode HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket \
    HTTPRouteBackendRequestHeaderModification HTTPRouteBackendTimeout HTTPRouteCORS HTTPRouteDestinationPortMatching \
    HTTPRouteHostRewrite HTTPRouteMethodMatching HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect \
    HTTPRoutePathRewrite HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror \
    HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout \
    HTTPRouteResponseHeaderModification HTTPRouteSchemeRedirect ReferenceGrant TLSRoute TLSRouteModeMixed \
    TLSRouteModeTerminate";
/// The most objects that `cox status` lists.
const MAX_LISTED: usize = 10;

fn features() -> Vec<Value> {
    FEATURES.split(' ').map(|name| json!({"name": name})).collect()
}

/// The [`Planner`]'s state for the Gateway API.
#[derive(Default)]
pub(super) struct Plan {
    inputs: Inputs,
    /// Set while this process leads.
    findings: Option<Findings>,
    built: Built,
    is_stale: bool,
}

impl Plan {
    pub fn has_gateways(&self) -> bool {
        self.built.table.is_some()
    }

    /// Notes a change that can affect any Gateway.
    pub fn invalidate(&mut self) {
        self.is_stale |= self.has_gateways();
    }

    pub fn credential_changed(&mut self, copy: &str) {
        self.is_stale |= self.built.used.secrets.contains_key(copy);
    }

    pub fn secrets(&self) -> &BTreeMap<String, SecretRef> {
        &self.built.used.secrets
    }

    pub fn contested(&self) -> &[Claim] {
        &self.built.contested
    }

    /// The namespaces whose Ingresses cannot have this host.
    pub fn lost(&self, host: &str) -> &[Lost] {
        self.built.lost.get(host).map_or(&[], Vec::as_slice)
    }
}

impl Planner {
    /// Replaces all objects of the Gateway API.
    pub fn set_gateway_inputs(&mut self, mut inputs: Inputs) {
        inputs.objects.order_by(|a, b| (a.created, &a.id.key, a.id.kind).cmp(&(b.created, &b.id.key, b.id.kind)));
        let old = &self.gateways.inputs;
        let is_same = |(a, b): (&Arc<Object>, &Arc<Object>)| Arc::ptr_eq(a, b) || a.plans_like(b);
        self.gateways.is_stale |= old.objects.len() != inputs.objects.len()
            || old.namespaces != inputs.namespaces
            || !old.objects.iter().zip(&inputs.objects).all(is_same);
        self.gateways.inputs = inputs;
    }

    /// Sets what the statuses of Gateways depend on, or `None` when this process stops leading. Returns whether
    /// that is a change.
    pub fn set_gateway_findings(&mut self, findings: Option<Findings>) -> bool {
        let is_change = self.gateways.findings != findings;
        self.gateways.findings = findings;
        self.gateways.is_stale |= is_change;
        is_change
    }

    pub fn has_gateways(&self) -> bool {
        self.gateways.has_gateways()
    }

    /// The ports to open on the nodes.
    pub fn ports(&self) -> BTreeSet<u16> {
        let Built { table, applications, .. } = &self.gateways.built;
        let mut ports: BTreeSet<u16> = table.iter().flat_map(|table| table.frontends.keys()).copied().collect();
        ports.extend(PORTS.into_iter().filter(|_| !self.ingresses.is_empty()));
        // A certificate authority connects to port 80.
        ports.extend(applications.iter().any(|it| !it.names.is_empty()).then_some(80));
        ports
    }

    pub(super) fn gateway_applications(&self) -> &[Application] {
        &self.gateways.built.applications
    }

    pub fn gateway_addresses(&self) -> &[OwnAddress] {
        &self.gateways.built.addresses
    }

    /// Whether a GatewayClass of any controller has this name.
    pub fn has_gateway_class(&self, name: &str) -> bool {
        self.gateways.inputs.of(Kind::GatewayClass).any(|class| class.id.key.name == name)
    }

    /// The objects whose status is out of date, each with the new one. `now` is an RFC 3339 time.
    pub fn gateway_statuses(&self, now: &str) -> Vec<(Arc<Object>, Value)> {
        let Plan { inputs, built, is_stale, .. } = &self.gateways;
        let change = |object: &Arc<Object>| {
            let planned = match built.statuses.get(&object.id) {
                Some(known) => Some(known.as_ref()?),
                None => None,
            };
            Some((Arc::clone(object), status::merge(object, planned, now)?))
        };
        inputs.objects.iter().filter(|_| !is_stale).filter_map(change).collect()
    }

    /// One line for each object that is not served as it is written.
    pub fn gateway_problems(&self) -> Vec<String> {
        let Plan { inputs, built, .. } = &self.gateways;
        let problem = |object: &Arc<Object>| {
            let status = Status::of(built.statuses.get(&object.id)?.as_ref()?);
            Some(format!("{}: {}", object.id, status::first_problem(status)?))
        };
        let mut lines: Vec<String> = inputs.objects.iter().filter_map(problem).collect();
        let more = lines.split_off(lines.len().min(MAX_LISTED)).len();
        lines.extend((more > 0).then(|| format!("{more} more Gateways and routes have problems; see their status")));
        lines
    }

    /// Updates the endpoints of the routes' backends. Any other change of a Service needs a new plan.
    pub(super) fn gateway_service_changed(&mut self, key: &NamespacedName, objects: &dyn Objects) {
        let Plan { built, is_stale, .. } = &mut self.gateways;
        *is_stale |= built.addresses.iter().any(|address| address.service == *key);
        let Some(service) = built.used.services.get(key) else {
            return;
        };
        *is_stale |= service.seen != objects.service(key);
        for port in &service.ports {
            let number = Port::Number(port.number.into());
            let problem = backends::fill(&port.backend, key, &number, objects, &self.backends.allowed);
            *is_stale |= problem.is_some() || port.problem.is_some();
        }
    }

    /// Plans the Gateways again if needed, and marks the hosts of Ingresses that this affects.
    pub(super) fn finish_gateways(&mut self, objects: &dyn Objects) {
        if !self.stale_hosts.is_empty() {
            self.gateways.invalidate();
        }
        let Self { gateways: plan, ingresses, claims, backends, update, .. } = self;
        if !std::mem::take(&mut plan.is_stale) {
            return;
        }
        let old = std::mem::take(&mut plan.built);
        let references = References {
            inputs: &plan.inputs,
            objects,
            findings: plan.findings.as_ref(),
            allowed: &backends.allowed,
            previous: Used { services: old.used.services, ..Used::default() },
            used: Used::default(),
            candidates: plan.inputs.of(Kind::BackendTlsPolicy).collect(),
            policies: BTreeMap::new(),
        };
        let of_ingresses = || {
            let hosts = ingresses.values().flat_map(|ingress| ingress.hosts.iter().map(move |host| (ingress, host)));
            let claimants = hosts.map(|(ingress, host)| Claimant {
                hostname: host.name.to_string(),
                namespace: ingress.source.namespace.to_string(),
                origin: if host.is_claimed() { Origin::Ingress } else { Origin::Unclaimed },
                is_alias: !host.is_main,
                shared_with: ingress.shared_with.to_vec(),
                delegates: Vec::new(),
            });
            claimants.collect()
        };
        plan.built = build::build(references, old.memories, &of_ingresses, claims);
        // Released last, so that unchanged claims keep their rank.
        old.held.iter().for_each(|claim| claims.release(*claim));
        let new = &plan.built;
        let copies = old.used.secrets.keys().chain(new.used.secrets.keys());
        let is_kept = |copy: &String| old.used.secrets.contains_key(copy) && new.used.secrets.contains_key(copy);
        update.copies.extend(copies.filter(|copy| !is_kept(copy)).cloned());
        update.record_changed |= old.contested != new.contested;
        update.gateways = true;
        let hosts = old.lost.keys().chain(new.lost.keys()).filter(|host| old.lost.get(*host) != new.lost.get(*host));
        self.stale_hosts.extend(hosts.map(|host| Arc::from(host.as_str())));
        self.is_table_changed |= old.table.is_some() || new.table.is_some();
        self.table.gateways.clone_from(&new.table);
    }
}
