//! Views of the kinds of the Gateway API. The fields here are the same in all its versions.
//!
//! A string is an `Option` where an absent one has a default. Fields such as a filter's type stay strings, so that a
//! reader can name a value that is newer than the enum that parses it.

use crate::meta::v1::{LabelSelector, ObjectMeta};
use crate::{Conditions, List, Map, Value};

/// The API group of all these kinds.
pub const GROUP: &str = "gateway.networking.k8s.io";

crate::names! {
    /// The condition types that the built-in controller writes.
    pub enum ConditionType { Accepted, Programmed, ResolvedRefs, Conflicted, PartiallyInvalid }

    /// The reasons of those conditions.
    pub enum Reason {
        Accepted, AddressNotAssigned, AddressNotUsable, BackendNotFound, Conflicted, HostnameConflict, Invalid,
        InvalidCaCertificateRef = "InvalidCACertificateRef", InvalidCertificateRef, InvalidKind, InvalidParameters,
        InvalidRouteKinds, ListenersNotValid, NoConflicts, NoMatchingListenerHostname, NoMatchingParent,
        NoValidCaCertificate = "NoValidCACertificate", NotAllowedByListeners, Pending, PortUnavailable, Programmed,
        ProtocolConflict, RefNotPermitted, ResolvedRefs, UnsupportedAddress, UnsupportedProtocol, UnsupportedValue,
    }

    pub enum AddressType { IpAddress = "IPAddress", Hostname }
    pub enum Protocol { Http = "HTTP", Https = "HTTPS", Tls = "TLS" }
    pub enum TlsMode { Terminate, Passthrough }
    pub enum FromNamespaces { All, Selector, Same }
    pub enum MatchType { Exact, PathPrefix, RegularExpression }
    pub enum PathModifierType { ReplaceFullPath, ReplacePrefixMatch }
    pub enum SubjectAltNameType { Hostname, Uri = "URI" }
    pub enum WellKnownCaCertificates { System }

    pub enum FilterType {
        RequestHeaderModifier, ResponseHeaderModifier, RequestRedirect, RequestMirror, UrlRewrite = "URLRewrite",
        Cors = "CORS",
    }
}

crate::view! {
    /// A reference of any sort: to a parent, a backend, a certificate or a policy's target, or an entry of a grant.
    pub struct Reference<'a> {
        group: Option<&'a str>,
        kind: Option<&'a str>,
        namespace: Option<&'a str>,
        name: &'a str,
        section_name: Option<&'a str> = "sectionName",
        port: Option<i64>,
        /// Only for a backend.
        weight: Option<i64>,
        /// Only for a backend.
        filters: List<'a, Filter<'a>>,
    }

    /// The status of any kind. Gateways have `listeners`, routes have `parents`, and policies have `ancestors`.
    pub struct Status<'a> {
        conditions: Conditions<'a>,
        addresses: List<'a, Address<'a>>,
        listeners: List<'a, StatusEntry<'a>>,
        parents: List<'a, StatusEntry<'a>>,
        ancestors: List<'a, StatusEntry<'a>>,
    }

    /// The status for one listener, parent or ancestor, which one of the first three fields identifies.
    pub struct StatusEntry<'a> {
        name: &'a str,
        parent_ref: Reference<'a> = "parentRef",
        ancestor_ref: Reference<'a> = "ancestorRef",
        controller_name: &'a str = "controllerName",
        conditions: Conditions<'a>,
    }

    pub struct GatewayClass<'a> { metadata: ObjectMeta<'a>, spec: GatewayClassSpec<'a>, status: Status<'a> }

    pub struct GatewayClassSpec<'a> {
        controller_name: &'a str = "controllerName",
        parameters_ref: Reference<'a> = "parametersRef",
    }

    pub struct Gateway<'a> { metadata: ObjectMeta<'a>, spec: GatewaySpec<'a>, status: Status<'a> }

    pub struct GatewaySpec<'a> {
        gateway_class_name: &'a str = "gatewayClassName",
        addresses: List<'a, Address<'a>>,
        listeners: List<'a, Listener<'a>>,
        infrastructure: Infrastructure<'a>,
        tls: GatewayTls<'a>,
    }

    pub struct Address<'a> { type_: Option<&'a str> = "type", value: &'a str }
    pub struct Infrastructure<'a> { parameters_ref: Reference<'a> = "parametersRef" }
    pub struct GatewayTls<'a> { backend: BackendTls<'a>, frontend: FrontendTls<'a> }
    pub struct BackendTls<'a> { client_certificate_ref: Reference<'a> = "clientCertificateRef" }
    pub struct FrontendTls<'a> { default: TlsConfig<'a>, per_port: List<'a, PortTls<'a>> = "perPort" }
    pub struct PortTls<'a> { port: Option<i64>, tls: TlsConfig<'a> }
    pub struct TlsConfig<'a> { validation: Validation<'a> }

    pub struct Listener<'a> {
        name: &'a str,
        hostname: &'a str,
        port: Option<i64>,
        protocol: &'a str,
        tls: ListenerTls<'a>,
        allowed_routes: AllowedRoutes<'a> = "allowedRoutes",
    }

    pub struct ListenerTls<'a> {
        mode: Option<TlsMode>,
        certificate_refs: List<'a, Reference<'a>> = "certificateRefs",
        frontend_validation: Validation<'a> = "frontendValidation",
        options: Map<'a, &'a Value>,
    }

    pub struct AllowedRoutes<'a> { namespaces: RouteNamespaces<'a>, kinds: List<'a, Reference<'a>> }
    pub struct RouteNamespaces<'a> { from: Option<&'a str>, selector: LabelSelector<'a> }

    /// An HTTPRoute, a GRPCRoute or a TLSRoute.
    pub struct Route<'a> { metadata: ObjectMeta<'a>, spec: RouteSpec<'a>, status: Status<'a> }

    pub struct RouteSpec<'a> {
        parent_refs: List<'a, Reference<'a>> = "parentRefs",
        hostnames: List<'a, &'a str>,
        rules: List<'a, Rule<'a>>,
    }

    pub struct Rule<'a> {
        matches: List<'a, Match<'a>>,
        filters: List<'a, Filter<'a>>,
        backend_refs: List<'a, Reference<'a>> = "backendRefs",
        timeouts: Timeouts<'a>,
    }

    pub struct Timeouts<'a> { request: Option<&'a str>, backend_request: Option<&'a str> = "backendRequest" }

    pub struct Match<'a> {
        path: ValueMatch<'a>,
        http_method: Option<&'a str> = "method",
        grpc_method: GrpcMethodMatch<'a> = "method",
        headers: List<'a, ValueMatch<'a>>,
        query_params: List<'a, ValueMatch<'a>> = "queryParams",
    }

    /// A match of a header, of a query parameter, or of the path, which has no name.
    pub struct ValueMatch<'a> { type_: Option<&'a str> = "type", name: &'a str, value: Option<&'a str> }

    pub struct GrpcMethodMatch<'a> {
        type_: Option<MatchType> = "type",
        service: Option<&'a str>,
        method: Option<&'a str>,
    }

    pub struct Filter<'a> {
        type_: &'a str = "type",
        request_header_modifier: HeaderModifier<'a> = "requestHeaderModifier",
        response_header_modifier: HeaderModifier<'a> = "responseHeaderModifier",
        request_redirect: Redirect<'a> = "requestRedirect",
        request_mirror: Mirror<'a> = "requestMirror",
        url_rewrite: UrlRewrite<'a> = "urlRewrite",
        cors: Cors<'a>,
    }

    pub struct HeaderModifier<'a> {
        set: List<'a, Header<'a>>,
        add_: List<'a, Header<'a>> = "add",
        remove: List<'a, &'a str>,
    }

    pub struct Header<'a> { name: &'a str, value: &'a str }

    pub struct Redirect<'a> {
        scheme: Option<&'a str>,
        hostname: Option<&'a str>,
        port: Option<i64>,
        path: PathModifier<'a>,
        status_code: Option<i64> = "statusCode",
    }

    pub struct UrlRewrite<'a> { hostname: Option<&'a str>, path: PathModifier<'a> }

    pub struct PathModifier<'a> {
        type_: Option<&'a str> = "type",
        replace_full_path: &'a str = "replaceFullPath",
        replace_prefix_match: &'a str = "replacePrefixMatch",
    }

    pub struct Mirror<'a> { backend_ref: Reference<'a> = "backendRef", percent: Option<f64>, fraction: Fraction<'a> }
    pub struct Fraction<'a> { numerator: Option<f64>, denominator: Option<f64> }

    pub struct Cors<'a> {
        allow_origins: List<'a, &'a str> = "allowOrigins",
        allow_credentials: bool = "allowCredentials",
        allow_methods: List<'a, &'a str> = "allowMethods",
        allow_headers: List<'a, &'a str> = "allowHeaders",
        expose_headers: List<'a, &'a str> = "exposeHeaders",
        max_age: Option<i64> = "maxAge",
    }

    pub struct ReferenceGrantSpec<'a> { from: List<'a, Reference<'a>>, to: List<'a, GrantTarget<'a>> }

    /// Without a name, it covers all objects of its kind.
    pub struct GrantTarget<'a> { name: Option<&'a str> }

    pub struct BackendTlsPolicySpec<'a> {
        target_refs: List<'a, Reference<'a>> = "targetRefs",
        validation: Validation<'a>,
        options: Map<'a, &'a Value>,
    }

    /// How a peer's certificate is verified. For clients, only the first field applies.
    pub struct Validation<'a> {
        ca_certificate_refs: List<'a, Reference<'a>> = "caCertificateRefs",
        well_known_ca_certificates: Option<WellKnownCaCertificates> = "wellKnownCACertificates",
        hostname: &'a str,
        subject_alt_names: List<'a, SubjectAltName<'a>> = "subjectAltNames",
    }

    pub struct SubjectAltName<'a> { type_: Option<SubjectAltNameType> = "type", hostname: &'a str, uri: &'a str }
}

impl ConditionType {
    /// Whether a condition of this type reports a fault when it is true, and not when it is false.
    pub fn is_negative(self) -> bool {
        matches!(self, Self::Conflicted | Self::PartiallyInvalid)
    }
}

impl Reference<'_> {
    /// Whether it refers to this kind of the core group. A missing kind counts as that kind.
    pub fn is_core(self, kind: &str) -> bool {
        matches!(self.group(), None | Some("" | "core")) && self.kind().is_none_or(|own| own == kind)
    }

    /// Whether a reference to a parent refers to a Gateway.
    pub fn is_gateway(self) -> bool {
        self.group().is_none_or(|group| group == GROUP) && self.kind().is_none_or(|kind| kind == "Gateway")
    }
}

impl GrantTarget<'_> {
    /// Whether it covers an object of the core group.
    pub fn covers(self, kind: &str, name: &str) -> bool {
        Reference::of(self.json()).is_core(kind) && self.name().is_none_or(|own| own == name)
    }
}

impl RouteNamespaces<'_> {
    /// The field `from` with its default. `None` for an unknown value, which admits no route.
    pub fn policy(self) -> Option<FromNamespaces> {
        self.from().map_or(Some(FromNamespaces::Same), FromNamespaces::parse)
    }
}
