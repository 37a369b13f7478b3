//! Forwards queries for names outside the cluster to the machine's name servers, or to a zone's own.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::Name;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};

use super::cache::{Cache, Key};
use super::hop;
use super::resolv_conf::{LOCAL_SERVER, is_failed_read, name_servers};
pub use super::upstream::Transport;
use super::upstream::{Health, TIMEOUT, Upstream};
use crate::Problems;

/// The most distinct queries in flight. Further ones fail immediately.
const CONCURRENCY: usize = 512;
/// The least time between two reads of the file.
const RECHECK: Duration = Duration::from_secs(1);

/// Queries with equal keys share one upstream exchange. That also ends a forwarding loop at its second turn.
#[derive(Clone, PartialEq, Eq, Hash)]
struct FlightKey {
    question: Key,
    transport: Transport,
    /// The size limit that the query's OPT record states, if it has one.
    payload: Option<u16>,
    is_recursive: bool,
}

type Flight = OnceCell<Option<Message>>;

/// Sends queries to the upstream servers in the file's order, except that failed servers come last.
pub struct Forwarder {
    resolv_conf: PathBuf,
    /// Addresses that would lead back here.
    own: Vec<IpAddr>,
    servers: Mutex<Servers>,
    cache: Mutex<Cache>,
    flights: Mutex<HashMap<FlightKey, Weak<Flight>>>,
    problems: Problems,
    /// Set if the servers are given, and not read from the file.
    fixed: Option<ServerList>,
}

/// How a given list of servers is used.
pub struct ServerList {
    /// The zone that they resolve.
    pub zone: Name,
    /// Whether each query starts with the next server, and not with the first.
    pub rotates: bool,
    pub cache_limit: Duration,
    /// Notified when [`Forwarder::looping_servers`] changes.
    pub loop_changed: Arc<Notify>,
}

#[derive(Default)]
struct Servers {
    checked: Option<Instant>,
    list: Vec<Arc<Upstream>>,
    /// How many of a fixed list were looping when it was last used.
    looping: usize,
}

impl Forwarder {
    /// Uses the servers that `resolv_conf` lists, except those in `own`.
    pub fn new(resolv_conf: PathBuf, own: Vec<IpAddr>, problems: Problems) -> Self {
        let (servers, cache, flights) = Default::default();
        Self { resolv_conf, own, servers, cache, flights, problems, fixed: None }
    }

    /// Uses these servers and no others.
    pub(super) fn with_servers(addresses: &[SocketAddr], options: ServerList) -> Self {
        let list = addresses.iter().map(|address| Upstream::for_zone(*address, options.zone.clone())).collect();
        Self {
            servers: Mutex::new(Servers { list, ..Servers::default() }),
            cache: Mutex::new(Cache::with_limit(options.cache_limit)),
            fixed: Some(options),
            ..Self::new(PathBuf::new(), Vec::new(), Problems::default())
        }
    }

    /// The servers that forward queries back here, in ascending order.
    pub(super) fn looping_servers(&self) -> Vec<SocketAddr> {
        let servers = self.servers.lock();
        let looping = servers.list.iter().filter(|server| server.health() == Health::Looping);
        let mut addresses: Vec<SocketAddr> = looping.map(|server| server.address).collect();
        addresses.sort_unstable();
        addresses
    }

    /// The servers in the order for the next query.
    fn fixed_servers(&self, options: &ServerList) -> Vec<Arc<Upstream>> {
        let mut servers = self.servers.lock();
        let list = servers.list.clone();
        let looping = list.iter().filter(|server| server.health() == Health::Looping).count();
        if std::mem::replace(&mut servers.looping, looping) != looping {
            options.loop_changed.notify_one();
        }
        if options.rotates && !list.is_empty() {
            servers.list.rotate_left(1);
        }
        list
    }

    /// Servers that merely fail are not reported: that is normal on a machine without internet access.
    fn report_loops(&self, servers: &[Arc<Upstream>]) {
        if let Some(options) = &self.fixed {
            self.fixed_servers(options);
            return;
        }
        let line = |server: &Arc<Upstream>| {
            format!(
                "cluster DNS skips the name server {}: it forwards queries back to cluster DNS; hint: make it forward \
                 only the cluster's domain, or pass --kubelet-arg resolv-conf=FILE",
                server.address.ip()
            )
        };
        self.problems.set("dns", servers.iter().filter(|server| server.health() == Health::Looping).map(line));
    }

    /// The servers that the file lists now. A change drops the cache, because other servers may know other names.
    fn servers(&self) -> Vec<Arc<Upstream>> {
        if let Some(options) = &self.fixed {
            return self.fixed_servers(options);
        }
        let mut servers = self.servers.lock();
        if servers.checked.is_some_and(|checked| checked.elapsed() < RECHECK) {
            return servers.list.clone();
        }
        let mut listed = match name_servers(&self.resolv_conf, &self.own) {
            // The servers stay, and the next query reads the file again.
            Err(error) if is_failed_read(&error) && !servers.list.is_empty() => return servers.list.clone(),
            listed => listed.unwrap_or_default(),
        };
        // An empty file may be in the middle of being rewritten, so the next query reads it again.
        servers.checked = (!listed.is_empty()).then(Instant::now);
        if listed.is_empty() {
            listed.push(LOCAL_SERVER);
        }
        if !servers.list.iter().map(|server| &server.address).eq(&listed) {
            let known = |address| servers.list.iter().find(|server| server.address == address).cloned();
            let list = listed.into_iter().map(|address| known(address).unwrap_or_else(|| Upstream::new(address)));
            servers.list = list.collect();
            *self.cache.lock() = Cache::default();
        }
        self.report_loops(&servers.list);
        servers.list.clone()
    }

    /// The response to a query, or `None` if no server responds.
    pub async fn ask(&self, query: &Message, transport: Transport) -> Option<Message> {
        let (key, question) = (Key::of(query)?, query.queries.first()?);
        let servers = self.servers();
        if servers.iter().any(|server| server.detect_loop(&question.name)) {
            self.report_loops(&servers);
            return None;
        }
        let cached = self.cache.lock().get(&key, Instant::now());
        super::metrics::cache_lookup(cached.as_ref());
        if let Some(response) = cached {
            return Some(hop::for_client(response, query));
        }
        let onward = hop::upstream_query(query);
        let payload = onward.edns.as_ref().map(|edns| edns.max_payload());
        let is_recursive = onward.metadata.recursion_desired;
        let flight_key = FlightKey { question: key.clone(), transport, payload, is_recursive };
        let flight = self.join(&flight_key)?;
        let exchange = || async {
            let mut response = ask_in_turn(servers, &onward, transport).await;
            if let Some(response) = &mut response {
                let mut cache = self.cache.lock();
                cache.limit_ttls(response);
                // Without recursion, a server may return only the start of a chain of aliases.
                if is_recursive {
                    cache.put(key, response.clone(), Instant::now());
                }
            }
            self.flights.lock().remove(&flight_key);
            response
        };
        let response = flight.get_or_init(exchange).await.clone()?;
        Some(hop::for_client(response, query))
    }

    /// The exchange in flight for this key, or a new one. `None` if there are too many.
    fn join(&self, key: &FlightKey) -> Option<Arc<Flight>> {
        let mut flights = self.flights.lock();
        if let Some(flight) = flights.get(key).and_then(Weak::upgrade) {
            return Some(flight);
        }
        if flights.len() >= CONCURRENCY {
            // Cancelled queries leave their entries behind.
            flights.retain(|_, flight| flight.strong_count() > 0);
        }
        let flight = (flights.len() < CONCURRENCY).then(Arc::<Flight>::default)?;
        flights.insert(key.clone(), Arc::downgrade(&flight));
        Some(flight)
    }
}

/// Like the C library, goes on to the next server when one cannot resolve the name or refuses to.
async fn ask_in_turn(mut servers: Vec<Arc<Upstream>>, query: &Message, transport: Transport) -> Option<Message> {
    servers.sort_by_cached_key(|server| server.health());
    servers.iter().for_each(|server| server.probe_if_due(query, transport));
    let (mut failure, began) = (None, Instant::now());
    for server in &servers {
        match server.health() {
            Health::Looping => continue,
            // Waiting for a dead server would delay every failure that a working one reports.
            Health::Failed if failure.is_some() => continue,
            Health::Failed | Health::Working => {}
        }
        let Some(response) = server.ask(query, transport).await else {
            server.probe_if_due(query, transport);
            continue;
        };
        if !is_failure(&response) {
            return Some(response);
        }
        failure = Some(response);
    }
    // One lost datagram must not fail a lookup. After two timeouts, the client is about to retry by itself.
    let is_lost = failure.is_none() && transport == Transport::Udp && (TIMEOUT..TIMEOUT * 2).contains(&began.elapsed());
    match servers.iter().find(|server| is_lost && server.health() == Health::Working) {
        Some(server) => server.ask(query, transport).await,
        None => failure,
    }
}

/// Whether another server may do better than the one that sent this.
pub fn is_failure(response: &Message) -> bool {
    matches!(response.metadata.response_code, ResponseCode::ServFail | ResponseCode::Refused | ResponseCode::NotImp)
}

#[cfg(test)]
#[path = "forward_tests.rs"]
mod tests;
