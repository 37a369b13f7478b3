//! Resolves the Services, Secrets and ConfigMaps that Gateways, routes and policies name, and remembers them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api::NamespacedName;
use views::gateway::{BackendTlsPolicySpec, Reason, Reference, SubjectAltNameType, WellKnownCaCertificates};

use super::object::{Findings, Id, Inputs, Kind, Object, port};
use super::status::{Fault, fault};
use crate::plan::model::{Port, Service};
use crate::plan::secrets::{Credential, SecretRef, Usage};
use crate::plan::{BackendKind, Objects, backends};
use crate::table::{Authorities, Backend, BackendTls, BackendTlsSettings, Protocol, Verify};

/// The objects that a plan depends on.
#[derive(Default)]
pub(super) struct Used {
    /// By the name of the copy.
    pub secrets: BTreeMap<String, SecretRef>,
    pub services: HashMap<NamespacedName, UsedService>,
}

/// A Service as the plan saw it, and the backends for its ports.
pub(super) struct UsedService {
    pub seen: Option<Arc<Service>>,
    pub ports: Vec<UsedPort>,
}

#[derive(Clone)]
pub(super) struct UsedPort {
    pub number: u16,
    trust: Option<Trust>,
    tls: Option<Arc<BackendTls>>,
    pub backend: Arc<Backend>,
    pub problem: Option<String>,
}

/// A usable `backendRef`.
#[derive(Clone)]
pub(super) struct Resolved {
    pub backend: Arc<Backend>,
    pub protocol: Protocol,
    pub tls: Option<Arc<BackendTls>>,
    /// Its BackendTLSPolicy is invalid, so no request may be sent.
    pub is_blocked: bool,
}

/// What is known about a BackendTLSPolicy that applies to a backend.
#[derive(Default)]
pub(super) struct Policy {
    /// The Gateways whose routes use its targets.
    pub ancestors: Vec<NamespacedName>,
    pub fault: Option<Fault>,
    pub unresolved: Option<Fault>,
    pub is_pending: bool,
    /// Whether it is the oldest policy for any of its targets.
    pub is_chosen: bool,
    trust: Trust,
}

/// How a backend's certificate is verified.
#[derive(Clone, Default, PartialEq)]
struct Trust {
    hostname: String,
    /// If not empty, the certificate must have one of these instead of the hostname.
    names: Vec<String>,
    /// In PEM. Empty for the system's.
    authorities: Vec<u8>,
}

impl Trust {
    fn into_tls(self) -> Option<Arc<BackendTls>> {
        let Self { hostname, names, authorities } = self;
        let authorities = if authorities.is_empty() { Authorities::System } else { Authorities::Pem(authorities) };
        let names = if names.is_empty() { vec![hostname.clone()] } else { names };
        let verify = Some(Verify { authorities, names, depth: None });
        BackendTls::new(BackendTlsSettings { server_name: Some(hostname), verify, identity: None }).ok()
    }
}

pub(super) struct References<'a> {
    pub inputs: &'a Inputs,
    pub objects: &'a dyn Objects,
    pub findings: Option<&'a Findings>,
    pub allowed: &'a [BackendKind],
    pub previous: Used,
    pub used: Used,
    /// All BackendTLSPolicies, the oldest first.
    pub candidates: Vec<&'a Object>,
    pub policies: BTreeMap<Id, Policy>,
}

impl References<'_> {
    /// The copy of a Secret or ConfigMap. Otherwise why there is none, if the leader knows that yet.
    pub fn credential(&mut self, key: &NamespacedName, usage: Usage) -> Result<Arc<Credential>, Option<String>> {
        let reference = SecretRef::new(&key.namespace, &key.name, usage);
        let copy = reference.copy.clone();
        self.used.secrets.insert(copy.clone(), reference);
        self.objects.credential(&copy).ok_or_else(|| self.findings?.copy_problems.get(&copy).cloned())
    }

    /// Resolves a `backendRef` of a route that is attached to `gateways`.
    pub fn backend(
        &mut self,
        route: &Object,
        reference: Reference<'_>,
        gateways: &[&Object],
    ) -> Result<Resolved, Fault> {
        let key = route.referent(reference);
        if !reference.is_core("Service") {
            let kind = reference.kind().unwrap_or_default();
            return Err(fault(
                Reason::InvalidKind,
                format!("cannot use a {kind} as a backend: only Services are supported"),
            ));
        }
        if !self.inputs.permits(route, "Service", &key) {
            let kind = route.id.kind.name();
            return Err(fault(
                Reason::RefNotPermitted,
                format!("no ReferenceGrant lets this {kind} use Service {key}"),
            ));
        }
        let number = port(reference.port()).unwrap_or(0);
        let service = self.objects.service(&key);
        let declared = service.iter().flat_map(|service| &service.ports).find(|port| port.number == number);
        let is_http = route.id.kind != Kind::TlsRoute;
        let policy = is_http.then(|| self.policy(&key, declared.map_or("", |port| &port.name), gateways)).flatten();
        let used = self.port(&key, service.clone(), number, policy.clone().and_then(Result::ok));
        if let Some(why) = used.problem.as_ref().filter(|_| used.backend.endpoints.load().is_empty()) {
            return Err(fault(Reason::BackendNotFound, format!("cannot use port {number} of Service {key}: {why}")));
        }
        let application = declared.and_then(|port| port.app_protocol.as_deref()).unwrap_or_default();
        let application = application.trim_start_matches("kubernetes.io/").to_ascii_lowercase();
        let is_http2 = route.id.kind == Kind::GrpcRoute || matches!(&*application, "h2c" | "grpc");
        let protocol = match (is_http2, policy.is_some() || matches!(&*application, "https" | "wss")) {
            (false, false) => Protocol::Http,
            (false, true) => Protocol::Https,
            (true, false) => Protocol::Grpc,
            (true, true) => Protocol::Grpcs,
        };
        let is_blocked = policy.is_some() && used.tls.is_none();
        Ok(Resolved { backend: used.backend, protocol, tls: used.tls, is_blocked })
    }

    /// The backend for a port. It is the previous plan's if that has one, so that its connections stay open.
    fn port(
        &mut self,
        key: &NamespacedName,
        seen: Option<Arc<Service>>,
        number: u16,
        trust: Option<Trust>,
    ) -> UsedPort {
        let is_same = |port: &&UsedPort| port.number == number && port.trust == trust;
        let service = self.used.services.entry(key.clone()).or_insert(UsedService { seen, ports: Vec::new() });
        if let Some(known) = service.ports.iter().find(is_same) {
            return known.clone();
        }
        let previous = self.previous.services.get(key).and_then(|service| service.ports.iter().find(is_same));
        let mut port = previous.cloned().unwrap_or_else(|| UsedPort {
            number,
            tls: trust.clone().and_then(Trust::into_tls),
            trust,
            backend: Arc::new(Backend::new(format!("{key}:{number}"))),
            problem: None,
        });
        port.problem = backends::fill(&port.backend, key, &Port::Number(number.into()), self.objects, self.allowed);
        service.ports.push(port.clone());
        port
    }

    /// How to verify a Service's port, if a policy applies. `Err` if that is not usable.
    fn policy(&mut self, service: &NamespacedName, port: &str, gateways: &[&Object]) -> Option<Result<Trust, ()>> {
        let candidates: Vec<&Object> =
            self.candidates.iter().copied().filter(|it| it.namespace() == service.namespace).collect();
        let mut chosen = None;
        for section in [Some(port), None] {
            let is_target =
                |it: Reference<'_>| it.is_core("Service") && it.name() == service.name && it.section_name() == section;
            let applies = |it: &&Object| BackendTlsPolicySpec::of(&it.spec).target_refs().iter().any(is_target);
            for (index, object) in candidates.iter().copied().filter(applies).enumerate() {
                let mut policy = self.policies.remove(&object.id).unwrap_or_else(|| self.read_policy(object));
                policy.ancestors.extend(gateways.iter().map(|gateway| gateway.id.key.clone()));
                policy.is_chosen |= index == 0;
                let is_usable = policy.fault.is_none() && !policy.is_pending;
                chosen.get_or_insert_with(|| is_usable.then(|| policy.trust.clone()).ok_or(()));
                self.policies.insert(object.id.clone(), policy);
            }
        }
        chosen
    }

    fn read_policy(&mut self, object: &Object) -> Policy {
        let spec = BackendTlsPolicySpec::of(&object.spec);
        let (validation, mut policy) = (spec.validation(), Policy::default());
        for reference in validation.ca_certificate_refs() {
            let key = NamespacedName::new(object.namespace(), reference.name());
            let found = reference.is_core("ConfigMap").then(|| self.credential(&key, Usage::BackendCa));
            match found.as_ref().map(Result::as_deref) {
                Some(Ok(Credential::BackendCa(bundle))) => policy.trust.authorities.extend(bundle.iter().chain(b"\n")),
                Some(Err(Some(why))) => policy.unresolved = Some(fault(Reason::InvalidCaCertificateRef, why)),
                Some(_) => policy.is_pending = true,
                None => {
                    policy.unresolved = Some(fault(Reason::InvalidKind, format!("CA {} is not a ConfigMap", key.name)))
                }
            }
        }
        for name in validation.subject_alt_names() {
            let is_uri = name.type_() == Some(SubjectAltNameType::Uri);
            policy.trust.names.push(if is_uri { name.uri() } else { name.hostname() }.to_owned());
        }
        validation.hostname().clone_into(&mut policy.trust.hostname);
        let has_options = !spec.options().is_empty();
        let trusts_system = validation.well_known_ca_certificates() == Some(WellKnownCaCertificates::System);
        policy.fault = if has_options {
            Some(fault(Reason::Invalid, "options are not supported; requests get 500"))
        } else if policy.trust.authorities.is_empty() && !trusts_system {
            let why = policy.unresolved.as_ref().map_or("the policy names no known CA", |fault| &fault.message);
            Some(fault(Reason::NoValidCaCertificate, format!("{why}; requests get 500")))
        } else {
            None
        };
        policy
    }
}
