//! How a server is started.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use api::Table;
use apiserver_auth::Transformer;
use apiserver_auth::pki::Pki;
use util::cidr::IpNet;

/// Everything that a server is made of besides the store.
pub struct Config {
    /// The resource table; CRDs append to it at run time.
    pub table: Table,
    /// Authorities, certificates and keys.
    pub pki: Pki,
    /// Encrypts Secrets instead of `pki.seal`, for keys that change while the server runs.
    pub encryption: Option<Arc<dyn Transformer>>,
    pub settings: Settings,
}

/// Addresses and limits.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Where clients reach this server; the `kubernetes` Service leads there.
    pub advertise: SocketAddr,
    /// Whether other API servers may use the same store: the Service then leads to all of them.
    pub has_others: bool,
    /// At most one for each IP family, the primary one first. Never empty.
    pub service_networks: Vec<IpNet>,
    /// The issuer and default audience of service account tokens.
    pub token_issuer: String,
    /// First and last node port.
    pub node_ports: (u16, u16),
    /// Open connections at most; more wait to be accepted.
    pub max_connections: usize,
    pub limits: Limits,
    /// Whether objects are taken and given in CBOR too (upstream's feature gate `CBORServingAndStorage`).
    pub cbor: bool,
    pub admission: apiserver_admission::Config,
    pub connection_observer: Option<std::sync::Arc<dyn crate::ConnectionObserver>>,
    /// `None` turns auditing off.
    pub audit: Option<apiserver_audit::Config>,
    pub security: Security,
    pub aggregation: crate::Aggregation,
}

/// How clients connect, authenticate and are authorized.
#[derive(Clone, Debug)]
pub struct Security {
    pub login: apiserver_login::Config,
    pub tls: crate::TlsPolicy,
    /// Upstream's `--service-account-extend-token-expiration`.
    pub extends_token_expiration: bool,
}

impl Default for Security {
    fn default() -> Self {
        Self { login: Default::default(), tls: Default::default(), extends_token_expiration: true }
    }
}

/// What clients may take of the server, so that none keeps out the others.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Connections at a time whose clients have not shown who they are.
    pub strangers: usize,
    /// Such a connection is closed when it made no request for so long (upstream's `ReadHeaderTimeout`).
    pub stranger_idle: Duration,
    /// As `stranger_idle`, of clients that are known. They keep connections for 90 s (Go's default), so theirs end
    /// first.
    pub known_idle: Duration,
    /// The TLS handshake must be done by then.
    pub handshake: Duration,
    /// The limits on concurrent requests that come over connections.
    pub flow_control: crate::FlowControl,
    /// Bytes of request bodies that are held for one user, but for those that come in one piece. More wait as long as
    /// for their turn.
    pub bodies: usize,
    /// A request waits so long for its turn, then it is refused with 429.
    pub patience: Duration,
    /// A request that is no watch and no connection is answered by then, its body included (upstream's
    /// `--request-timeout`).
    pub request_timeout: Duration,
    /// How long a server that is told to stop goes on as before, but for `/readyz`, so that clients are sent elsewhere
    /// (upstream's `--shutdown-delay-duration`).
    pub shutdown_delay: Duration,
    /// Bytes of changed and deleted objects after which the store's history is cut before its time: it lies in memory,
    /// and a flood of writes must not fill that.
    pub history: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            strangers: 1024,
            stranger_idle: Duration::from_secs(32),
            known_idle: Duration::from_secs(120),
            handshake: Duration::from_secs(10),
            flow_control: crate::FlowControl::default(),
            bodies: 96 << 20,
            patience: Duration::from_secs(10),
            request_timeout: Duration::from_secs(60),
            shutdown_delay: Duration::ZERO,
            history: 64 << 20,
        }
    }
}

impl Config {
    /// The built-in table and the default networks.
    pub fn new(pki: Pki, advertise: SocketAddr) -> Self {
        Self { table: api::builtin(), pki, encryption: None, settings: Settings::new(advertise) }
    }
}

impl Settings {
    /// The default networks and limits.
    pub fn new(advertise: SocketAddr) -> Self {
        Self {
            advertise,
            has_others: false,
            service_networks: vec![IpNet::new_assert(Ipv4Addr::new(10, 96, 0, 0).into(), 12)],
            token_issuer: apiserver_auth::token::DEFAULT_ISSUER.to_owned(),
            node_ports: (30000, 32767),
            max_connections: 16384,
            limits: Limits::default(),
            cbor: false,
            audit: None,
            admission: apiserver_admission::Config::default(),
            connection_observer: None,
            security: Security::default(),
            aggregation: crate::Aggregation::default(),
        }
    }

    /// The address of the `kubernetes` Service: the first of the Service network.
    pub fn kubernetes_service(&self) -> IpAddr {
        util::cidr::gateway(self.service_networks[0])
    }

    /// `spec.cidrs` of the default ServiceCIDR.
    pub(crate) fn service_cidrs(&self) -> json::Value {
        self.service_networks.iter().map(|network| network.to_string().into()).collect::<Vec<json::Value>>().into()
    }
}
