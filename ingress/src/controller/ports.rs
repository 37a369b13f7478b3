//! Opens and closes this node's ports, and reports and retries those that are taken.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Router;
use axum::routing::get;
use client::{EventType, Informer, Recorder};
use handover::{SockType, Sockets};
use ipnet::IpNet;
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivateKeyDer;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Config;
use super::leader::reference;
use super::session::Shared;
use super::state::NAME;
use crate::plan::Reason;
use crate::plan::model::PORTS;
use crate::plan::nodes::Node;
use crate::proxy::{self, Limits, Proxy, Scheme};
use crate::table::SharedTable;

const BACKLOG: u32 = 4096;
/// A port that this process has just closed is free again by then, so a first failure is not reported.
const FIRST_RETRY: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_secs(2);
/// A taken port is reported on the Node, and on this many Ingresses.
const MAX_EVENTS: usize = 10;
const METRICS_LIMITS: server::router::Limits =
    server::router::Limits { connections: 16, timeout: Duration::from_secs(30) };

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Role {
    Traffic { port: u16, is_tls: bool },
    Metrics,
}

enum Status {
    Open {
        stop: CancellationToken,
        task: JoinHandle<()>,
        /// A copy of the listener, which keeps the port open when the task stops accepting.
        socket: OwnedFd,
    },
    /// Binding failed. `problem` is set from the second failure on.
    Failed { retry: Instant, problem: Option<String> },
    /// A Pod declares it as a host port.
    Yielded { problem: String },
}

impl Status {
    fn problem(&self) -> Option<&String> {
        match self {
            Self::Open { .. } => None,
            Self::Failed { problem, .. } => problem.as_ref(),
            Self::Yielded { problem } => Some(problem),
        }
    }
}

/// The listeners of one node.
pub(super) struct Ports<'a> {
    config: &'a Config,
    proxy: Proxy,
    table: SharedTable,
    ports: BTreeMap<Role, Status>,
    log_problem: Option<String>,
    reported: Vec<String>,
    /// Started by the first event.
    recorder: Option<Recorder>,
    /// Ends all listeners.
    stop: CancellationToken,
}

impl<'a> Ports<'a> {
    /// Creates the proxy, and opens nothing yet.
    pub fn new(
        config: &'a Config,
        table: &SharedTable,
        node: Informer<Node>,
        stop: &CancellationToken,
    ) -> Result<Self> {
        let fallback = fallback_certificate().context("generate the Ingress's fallback certificate")?;
        let source = Some(source_address(config.cluster_ranges.clone(), node, config.node_name.clone()));
        let create = |access_log| {
            let (table, fallback_certificate, source) = (Arc::clone(table), Arc::clone(&fallback), source.clone());
            Proxy::new(proxy::Config { table, fallback_certificate, access_log, source, limits: Limits::default() })
        };
        let (proxy, log_problem) = match create(config.access_log.clone()) {
            Ok(proxy) => (proxy, None),
            Err(error) => {
                let (why, hint) = (client::error::message(&*error), "hint: fix --ingress-access-log, and restart cox");
                (create(None)?, Some(format!("the Ingress writes no access log: {why}; {hint}")))
            }
        };
        let (ports, reported) = (BTreeMap::new(), Vec::new());
        let table = Arc::clone(table);
        Ok(Self { config, proxy, table, ports, log_problem, reported, recorder: None, stop: stop.clone() })
    }

    /// Opens the ports in `open` unless something else on this node has them, and closes the others. A port reuses
    /// its socket from `held`, if that has one.
    pub fn reconcile(&mut self, open: &[u16], mut held: Sockets, shared: &Shared) {
        let table = self.table.load();
        // The state can name a Gateway's port before this node has planned it.
        let role = |&port: &u16| {
            let is_tls = table.frontend(port).map(|it| it.is_tls).or(PORTS.contains(&port).then_some(port == 443))?;
            Some((Role::Traffic { port, is_tls }, port))
        };
        let wanted: BTreeMap<Role, u16> = open.iter().filter_map(role).collect();
        let unwanted = self.ports.range(..Role::Metrics).map(|(role, _)| *role).filter(|it| !wanted.contains_key(it));
        unwanted.collect::<Vec<Role>>().into_iter().for_each(|role| self.set(role, None));
        for (role, port) in wanted {
            let holder = shared.watches.host_ports.filter(|pod| pod.ports.contains(&port)).pop();
            match holder {
                Some(holder) => {
                    let problem = format!(
                        "the Ingress cannot serve port {port} on node {}: Pod {} has it as a host port; hint: move \
                         that Pod, or use the other nodes",
                        self.config.node_name, holder.pod
                    );
                    self.set(role, Some(Status::Yielded { problem }));
                }
                None => self.open(role, SocketAddr::new(self.config.bind_address, port), &mut held),
            }
        }
        if open.is_empty() {
            self.set(Role::Metrics, None);
        } else {
            self.open(Role::Metrics, self.config.metrics_address, &mut held);
        }
        self.report(shared);
    }

    /// The ports that something else has on this node. `None` while that is not known.
    pub fn blocked(&self) -> Option<Vec<u16>> {
        let is_pending = |status: &Status| matches!(status, Status::Failed { problem: None, .. });
        let is_known = !self.ports.is_empty() && !self.ports.values().any(is_pending);
        let blocked = |(role, status): (&Role, &Status)| match role {
            Role::Traffic { port, .. } => status.problem().map(|_| *port),
            Role::Metrics => None,
        };
        is_known.then(|| self.ports.iter().filter_map(blocked).collect())
    }

    /// Returns when a port that was taken should be tried again.
    pub async fn retry_due(&self) {
        let retry = |status: &Status| if let Status::Failed { retry, .. } = status { Some(*retry) } else { None };
        let next = self.ports.values().filter_map(retry).min();
        match next {
            Some(retry) => tokio::time::sleep_until(retry).await,
            None => std::future::pending().await,
        }
    }

    /// Keeps the open ports listening for the next run, also after [`Self::close`].
    pub fn hand_over(&self) -> impl Future<Output = ()> + use<'a> {
        let copy =
            |status: &Status| if let Status::Open { socket, .. } = status { socket.try_clone().ok() } else { None };
        self.config.handover.hold(self.ports.values().filter_map(copy).collect())
    }

    /// Closes all ports, and returns when their requests have ended.
    pub fn close(self) -> impl Future<Output = ()> + use<> {
        self.stop.cancel();
        (self.config.report)(Vec::new());
        let task = |status| if let Status::Open { task, .. } = status { Some(task) } else { None };
        let tasks: Vec<_> = self.ports.into_values().filter_map(task).collect();
        async move {
            for task in tasks {
                if let Err(error) = task.await {
                    tracing::error!(%error, "an Ingress listener crashed");
                }
            }
        }
    }

    fn set(&mut self, role: Role, status: Option<Status>) {
        let old = match status {
            Some(status) => self.ports.insert(role, status),
            None => self.ports.remove(&role),
        };
        if let Some(Status::Open { stop, .. }) = old {
            stop.cancel();
        }
    }

    fn open(&mut self, role: Role, address: SocketAddr, held: &mut Sockets) {
        let previous = match self.ports.get(&role) {
            Some(Status::Open { task, .. }) if !task.is_finished() => return,
            Some(Status::Failed { retry, .. }) if *retry > Instant::now() => return,
            Some(Status::Failed { problem, .. }) => Some(problem.clone()),
            Some(Status::Open { .. } | Status::Yielded { .. }) | None => None,
        };
        let status = match (self.listen(role, address, held), previous) {
            (Ok(status), _) => status,
            (Err(_), None) => Status::Failed { retry: Instant::now() + FIRST_RETRY, problem: None },
            (Err(error), Some(problem)) => {
                let problem = problem.or_else(|| Some(self.describe(role, address, &error)));
                Status::Failed { retry: Instant::now() + RETRY, problem }
            }
        };
        self.set(role, Some(status));
    }

    fn listen(&self, role: Role, address: SocketAddr, held: &mut Sockets) -> io::Result<Status> {
        let listener = match held.remove(SockType::Stream, address) {
            Some(socket) => TcpListener::from_std(socket.into())?,
            None => server::listener::bind(address, BACKLOG)?,
        };
        let socket = listener.as_fd().try_clone_to_owned()?;
        let (proxy, stop) = (self.proxy.clone(), self.stop.child_token());
        let token = stop.clone();
        let task = if role == Role::Metrics {
            client::spawn(serve_metrics(listener, proxy, token))
        } else {
            let is_tls = matches!(role, Role::Traffic { is_tls: true, .. });
            let (listener, scheme) = (listener.into_std()?, if is_tls { Scheme::Https } else { Scheme::Http });
            client::spawn(async move {
                if let Err(error) = proxy.serve(listener, scheme, token).await {
                    tracing::error!(%error, %address, "the Ingress stopped serving a port");
                }
            })
        };
        Ok(Status::Open { stop, task, socket })
    }

    fn describe(&self, role: Role, address: SocketAddr, error: &io::Error) -> String {
        let node = &self.config.node_name;
        let why = match (error.kind(), (self.config.find_listener)(address)) {
            (io::ErrorKind::AddrInUse, Some(holder)) => format!("it is in use by {holder}"),
            (io::ErrorKind::AddrInUse, None) => "it is in use".to_owned(),
            _ => error.to_string(),
        };
        if role == Role::Metrics {
            return format!(
                "the Ingress cannot serve its metrics on {address} on node {node}: {why}; hint: choose another \
                 address with --ingress-metrics-address"
            );
        }
        let port = address.port();
        format!("the Ingress cannot serve port {port} on node {node}: {why}; hint: free the port; cox keeps retrying")
    }

    fn report(&mut self, shared: &Shared) {
        let problems: Vec<String> =
            self.ports.values().filter_map(Status::problem).chain(&self.log_problem).cloned().collect();
        if problems == self.reported {
            return;
        }
        let of_traffic = self.ports.range(..Role::Metrics).filter_map(|(_, status)| status.problem());
        for problem in of_traffic.filter(|problem| !self.reported.contains(problem)) {
            let start = || Recorder::new(self.config.client.clone(), NAME, &self.config.node_name);
            let recorder = self.recorder.get_or_insert_with(start);
            for ingress in shared.planner.lock().ingresses().take(MAX_EVENTS) {
                recorder.record(reference(ingress), EventType::Warning, Reason::PortInUse.as_str(), problem);
            }
        }
        (self.config.report)(problems.clone());
        self.reported = problems;
    }
}

/// Connections to Pods and Services come from the network address of the node's Pod CIDR, by which NetworkPolicies
/// recognize the Ingress. From any other address of the node, they would pass as the kubelet's probes do.
fn source_address(ranges: Vec<IpNet>, node: Informer<Node>, node_name: String) -> proxy::SourceAddress {
    Arc::new(move |backend| {
        if !ranges.iter().any(|range| range.contains(&backend)) {
            return Ok(None);
        }
        let is_of_family = |cidr: &IpNet| cidr.addr().is_ipv4() == backend.is_ipv4();
        let cidr = node.get("", &node_name).and_then(|node| node.pod_cidrs.iter().copied().find(is_of_family));
        cidr.map(|cidr| Some(cidr.network())).ok_or_else(|| io::Error::other("this node has no Pod CIDR yet"))
    })
}

async fn serve_metrics(listener: TcpListener, proxy: Proxy, stop: CancellationToken) {
    let metrics = move || std::future::ready(([("content-type", metrics::CONTENT_TYPE)], proxy.metrics()));
    let router = Router::new().route("/metrics", get(metrics));
    stop.run_until_cancelled(server::router::serve(listener, router, METRICS_LIMITS)).await;
}

/// A self-signed certificate, for hosts that have none.
pub(crate) fn fallback_certificate() -> Result<Arc<CertifiedKey>> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = rcgen::CertificateParams::new(["ingress.invalid".to_owned()])?;
    params.distinguished_name.push(rcgen::DnType::CommonName, "Coxswain Ingress fallback certificate");
    let certificate = params.self_signed(&key)?;
    let key = rustls::crypto::ring::sign::any_supported_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
    Ok(Arc::new(CertifiedKey::new(vec![certificate.der().clone()], key)))
}
