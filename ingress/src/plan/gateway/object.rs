//! The objects of the Gateway API, as the plan reads them. Their specs stay JSON, which is the same in all versions.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

use api::NamespacedName;
use json::Value;
pub use views::gateway::GROUP;
use views::gateway::{Reference, ReferenceGrantSpec};

use crate::plan::annotations::{SHARE, values};
use crate::plan::nodes::Node;

/// The `spec.controllerName` of our classes.
pub const CONTROLLER: &str = "coxswain/gateway";

/// A kind of the Gateway API that is served.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Kind {
    Gateway,
    GatewayClass,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
    ReferenceGrant,
    BackendTlsPolicy,
}

impl Kind {
    pub const ALL: [Self; 7] = [
        Self::Gateway,
        Self::GatewayClass,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TlsRoute,
        Self::ReferenceGrant,
        Self::BackendTlsPolicy,
    ];

    pub fn name(self) -> &'static str {
        self.names().0
    }

    pub fn plural(self) -> &'static str {
        self.names().1
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Gateway => ("Gateway", "gateways"),
            Self::GatewayClass => ("GatewayClass", "gatewayclasses"),
            Self::HttpRoute => ("HTTPRoute", "httproutes"),
            Self::GrpcRoute => ("GRPCRoute", "grpcroutes"),
            Self::TlsRoute => ("TLSRoute", "tlsroutes"),
            Self::ReferenceGrant => ("ReferenceGrant", "referencegrants"),
            Self::BackendTlsPolicy => ("BackendTLSPolicy", "backendtlspolicies"),
        }
    }

    pub(super) fn is_route(self) -> bool {
        matches!(self, Self::HttpRoute | Self::GrpcRoute | Self::TlsRoute)
    }
}

/// Names one object.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Id {
    pub kind: Kind,
    pub key: NamespacedName,
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.key.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{separator}{}", self.kind.name(), self.key.namespace, self.key.name)
    }
}

/// An object of one of the [`Kind`]s.
#[derive(Debug)]
pub struct Object {
    pub id: Id,
    pub uid: String,
    /// Seconds since 1970.
    pub created: i64,
    pub generation: i64,
    pub resource_version: String,
    /// Only those that sharing and certificates depend on.
    pub annotations: Vec<(String, String)>,
    pub spec: Value,
    pub status: Value,
}

views::view! {
    struct Parts<'a> { spec: &'a Value, status: &'a Value }
}

impl Object {
    /// Reads an object as the API serves it. `None` if it is of another kind.
    pub fn parse(object: &Value) -> Option<Self> {
        let (parts, object) = (Parts::of(object), views::Object::of(object));
        let (kind, meta) = (Kind::parse(object.kind())?, object.metadata());
        let prefixes = ["coxswain/", "cert-manager.io/", "kubernetes.io/tls-acme"];
        let annotations = meta.annotations().iter();
        let annotations = annotations.filter(|(name, _)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        Some(Self {
            id: Id { kind, key: NamespacedName::new(meta.namespace(), meta.name()) },
            uid: meta.uid().to_owned(),
            created: meta.creation_timestamp().parse().map_or(0, jiff::Timestamp::as_second),
            generation: meta.generation().unwrap_or(0),
            resource_version: meta.resource_version().to_owned(),
            annotations: annotations.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            spec: parts.spec().clone(),
            status: parts.status().clone(),
        })
    }

    /// Whether the plan is the same for both versions.
    pub fn plans_like(&self, other: &Self) -> bool {
        (&self.uid, self.generation, &self.annotations) == (&other.uid, other.generation, &other.annotations)
            && self.spec == other.spec
    }

    pub(super) fn namespace(&self) -> &str {
        &self.id.key.namespace
    }

    pub(super) fn annotation(&self, name: &str) -> &str {
        self.annotations.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// The namespaces that it shares its hosts with.
    pub(super) fn shared_with(&self) -> Vec<String> {
        values::list(self.annotation(SHARE)).map(str::to_owned).collect()
    }

    /// The object that a reference in its spec names.
    pub(super) fn referent(&self, reference: Reference<'_>) -> NamespacedName {
        NamespacedName::new(reference.namespace().unwrap_or(self.namespace()), reference.name())
    }
}

/// All objects of the Gateway API, of any controller.
#[derive(Default)]
pub struct Inputs {
    pub objects: Vec<Arc<Object>>,
    /// The labels of each namespace.
    pub namespaces: HashMap<String, BTreeMap<String, String>>,
}

impl Inputs {
    pub(super) fn of(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.objects.iter().map(Arc::as_ref).filter(move |object| object.id.kind == kind)
    }

    /// Whether `from` may refer to an object of a core kind: in its own namespace, or with a ReferenceGrant.
    pub(super) fn permits(&self, from: &Object, kind: &str, to: &NamespacedName) -> bool {
        let source = (Some(GROUP), Some(from.id.kind.name()), Some(from.namespace()));
        let permits = |grant: ReferenceGrantSpec<'_>| {
            grant.from().iter().any(|entry| (entry.group(), entry.kind(), entry.namespace()) == source)
                && grant.to().iter().any(|entry| entry.covers(kind, &to.name))
        };
        let mut grants = self.of(Kind::ReferenceGrant).filter(|grant| grant.namespace() == to.namespace);
        to.namespace == from.namespace() || grants.any(|grant| permits(ReferenceGrantSpec::of(&grant.spec)))
    }
}

/// What only the leader knows. It affects statuses, and never the table.
#[derive(Clone, Default, PartialEq)]
pub struct Findings {
    pub nodes: Vec<Arc<Node>>,
    /// The Services that hold ports on the nodes' addresses.
    pub port_holders: BTreeMap<u16, NamespacedName>,
    /// Why a Secret or ConfigMap has no copy, by the copy's name.
    pub copy_problems: BTreeMap<String, String>,
}

/// `None` if the number is absent or out of range.
pub(super) fn port(number: Option<i64>) -> Option<u16> {
    number?.try_into().ok()
}
