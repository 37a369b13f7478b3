//! The data plane: accepts connections, and forwards each request to a backend that the routing table names.
//!
//! A connection stays on one worker thread, and its requests use that thread's backend connections. The threads exist
//! only while a listener is open.

mod access;
mod access_log;
mod activity;
mod auth;
mod auth_cache;
mod backend;
mod batch;
mod body;
mod client;
mod client_certificate;
mod compression;
mod connection;
mod deadline;
mod error_pages;
mod filters;
mod forward_auth;
mod gateway;
mod handshake;
mod headers;
mod inbound;
mod metrics;
mod mirror;
mod origin;
mod password;
mod proxy_protocol;
mod rate_limit;
mod record;
mod request;
mod socket;
mod target;
#[cfg(test)]
mod tests;
mod tunnel;
mod variables;
mod workers;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context as _;
use nix::sys::resource::{Resource, getrlimit};
use parking_lot::Mutex;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use server::listener::Connections;
use server::strangers::Strangers;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::table::SharedTable;
use access_log::AccessLog;
use workers::Workers;

pub use activity::{ErrorResponse, LATENCY_BUCKETS, RecentErrors, RecentMisses, RouteActivity, Totals};
pub(crate) use activity::{IngressActivity, Uptime};
pub(crate) use auth::AuthQueue;
pub use backend::untrusted_response;
pub(crate) use backend::{Backlog, Health};
pub use client_certificate::untrusted_certificate;
pub(crate) use metrics::Counters;
pub use password::supports_hash;
pub use proxy_protocol::untrusted_proxy_header;
pub(crate) use rate_limit::Limiter;

/// Chooses the local address of a connection to the given backend. `None` leaves the choice to the kernel, and an error
/// fails the connection.
pub type SourceAddress = Arc<dyn Fn(IpAddr) -> io::Result<Option<IpAddr>> + Send + Sync>;

pub struct Config {
    pub table: SharedTable,
    /// For server names that have no certificate in the table.
    pub fallback_certificate: Arc<CertifiedKey>,
    pub access_log: Option<PathBuf>,
    pub source: Option<SourceAddress>,
    pub limits: Limits,
}

/// What clients may use. Timeouts of a connection are checked every quarter of `header`, and may run over by that much.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Connections per listener. Further ones wait to be accepted.
    pub connections: usize,
    /// Connections per listener that have not sent a request yet. The oldest is closed for a new one.
    pub new_connections: usize,
    /// Connections to backends, including idle ones. A request that needs a further one gets 503.
    pub backend_connections: usize,
    /// For the TLS handshake, and for the headers of a request.
    pub header: Duration,
    /// For a connection without a request in progress.
    pub idle: Duration,
    /// For a client that neither continues its request body nor reads its response.
    pub stall: Duration,
    /// For requests in progress when a listener closes.
    pub drain: Duration,
}

/// With two listeners, the proxy uses at most half of the file descriptors, which it shares with the other components.
impl Default for Limits {
    fn default() -> Self {
        let descriptors = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft);
        let connections = (descriptors / 8).clamp(4, 16_384) as usize;
        Self {
            connections,
            new_connections: connections / 4,
            backend_connections: connections * 2,
            header: Duration::from_secs(20),
            idle: Duration::from_secs(75),
            stall: Duration::from_secs(60),
            drain: Duration::from_secs(10),
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Scheme {
    Http,
    Https,
}

impl Scheme {
    pub fn as_str(self) -> &'static str {
        match self {
            Scheme::Http => "http",
            Scheme::Https => "https",
        }
    }
}

/// A pool of which one namespace can take three quarters. Many clusters serve nearly all requests from one.
fn shared_by_namespaces(total: usize) -> task::shares::Pool {
    task::shares::Pool::new(total, total - total / 4)
}

/// The proxy of one node. Clones share their state.
#[derive(Clone)]
pub struct Proxy(Arc<Shared>);

struct Shared {
    table: SharedTable,
    limits: Limits,
    tls: Arc<rustls::ServerConfig>,
    /// One permit for each response that is being compressed.
    compressors: task::shares::Pool,
    auth_cache: auth_cache::AuthCache,
    connector: backend::Connector,
    held: backend::Held,
    access_log: Option<AccessLog>,
    /// Requests that matched no route.
    unmatched: Counters,
    open_connections: AtomicUsize,
    workers: Mutex<Weak<Workers>>,
}

impl Proxy {
    /// Fails if the access log cannot be opened.
    pub fn new(config: Config) -> anyhow::Result<Self> {
        let Config { table, fallback_certificate, access_log, source, limits } = config;
        let certificates = Arc::new(Certificates { table: table.clone(), fallback: fallback_certificate });
        let tls = handshake::server_config(certificates).context("set up TLS")?;
        Ok(Self(Arc::new(Shared {
            table,
            limits,
            tls: Arc::new(tls),
            compressors: shared_by_namespaces(compression::MAX_STREAMS),
            auth_cache: auth_cache::AuthCache::default(),
            connector: backend::Connector::new(source, limits.backend_connections),
            held: backend::Held::default(),
            access_log: access_log.map(AccessLog::open).transpose()?,
            unmatched: Counters::default(),
            open_connections: AtomicUsize::new(0),
            workers: Mutex::default(),
        })))
    }

    /// Serves a listener until `stop` is cancelled. It then closes the listener, and gives requests in progress
    /// [`Limits::drain`] to finish. Dropping the future closes the connections at once.
    ///
    /// Fails if the worker threads cannot be started.
    pub async fn serve(
        &self,
        listener: std::net::TcpListener,
        scheme: Scheme,
        stop: CancellationToken,
    ) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let port = connection::Port {
            shared: self.0.clone(),
            workers: self.workers()?,
            scheme,
            number: listener.local_addr()?.port(),
            new_connections: Strangers::default(),
            stop: stop.clone(),
            abort: CancellationToken::new(),
        };
        let _abort = port.abort.clone().drop_guard();
        let mut connections = Connections::new(self.0.limits.connections);
        stop.run_until_cancelled(connections.accept(&listener, |stream| port.start(stream))).await;
        drop(listener);
        connections.drain(tokio::time::sleep(self.0.limits.drain)).await;
        Ok(())
    }

    /// The request metrics, in the Prometheus text format.
    pub fn metrics(&self) -> String {
        metrics::render(&self.0)
    }

    fn workers(&self) -> io::Result<Arc<Workers>> {
        let mut running = self.0.workers.lock();
        if let Some(workers) = running.upgrade() {
            return Ok(workers);
        }
        let workers = Arc::new(Workers::start()?);
        *running = Arc::downgrade(&workers);
        Ok(workers)
    }
}

/// Picks each handshake's certificate from the current table.
struct Certificates {
    table: SharedTable,
    fallback: Arc<CertifiedKey>,
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Certificates").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.table.load().certificate(hello.server_name()).unwrap_or(&self.fallback).clone())
    }
}
