//! The embedded DNS server, which listens on 127.0.0.11 inside a container's network namespace.
//!
//! Queries never cross the host's firewall, and the socket tells who is asking. Other names are forwarded from the
//! host's namespace, so a resolver on the host's loopback works too.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, PTR};
use hickory_proto::rr::{Name, RData, Record, RecordType};
pub use kube_proxy::dns::Forwarder;
use kube_proxy::dns::{self, Listener, Outcome};
use nft::{Connection, Family, Table};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::namespace::Namespace;
use crate::rules;

/// The address that Docker uses, which configurations of nginx and HAProxy name.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// Port 53 is translated to the first free one of these, so that a container can run a DNS server itself. The same port
/// after a restart keeps conntrack entries valid.
const PORTS: Range<u16> = 61_053..61_069;
/// Docker's lifetime of records, in seconds.
const TTL: u32 = 600;

/// What one container can resolve.
pub trait Names: Send + Sync {
    /// The addresses of a name, which is in lower case and has no final dot.
    fn addresses(&self, name: &str) -> Vec<IpAddr>;
    /// The name of an address.
    fn name_of(&self, address: IpAddr) -> Option<String>;
    /// Whether other names are forwarded.
    fn forwards(&self) -> bool;
}

/// Forwards every query.
pub(crate) struct NoNames;

impl Names for NoNames {
    fn addresses(&self, _: &str) -> Vec<IpAddr> {
        Vec::new()
    }

    fn name_of(&self, _: IpAddr) -> Option<String> {
        None
    }

    fn forwards(&self) -> bool {
        true
    }
}

/// Forwards to the servers that a resolv.conf lists, and follows changes of the file.
pub fn upstream(resolv_conf: PathBuf) -> Arc<Forwarder> {
    Arc::new(Forwarder::new(resolv_conf, Vec::new(), kube_proxy::Problems::default()))
}

/// A resolver that has no names of its own, and forwards as [`upstream`] does.
pub fn forward_all(resolv_conf: PathBuf) -> Arc<dyn dns::Resolver> {
    Arc::new(Zone { names: Arc::new(NoNames), forwarder: upstream(resolv_conf), rotation: AtomicUsize::new(0) })
}

/// Whether a name server's address is one of the host's own.
pub fn is_on_host(server: &str) -> bool {
    server.parse::<Ipv4Addr>().is_ok_and(|address| std::net::UdpSocket::bind((address, 0)).is_ok())
}

/// A running server. Dropping it closes its sockets, which keep the namespace alive.
pub struct Resolver {
    _task: JoinSet<()>,
}

impl Resolver {
    /// Blocks. It replaces the rules of an earlier server in the namespace.
    pub fn start(
        namespace: &Namespace,
        names: Arc<dyn Names>,
        forwarder: Arc<Forwarder>,
        runtime: &Handle,
    ) -> Result<Self> {
        let opened = namespace.enter(|| {
            let _context = runtime.enter();
            let bind = |port| Listener::bind((ADDRESS, port).into()).map(|listener| (listener, port));
            let (listener, port) =
                PORTS.skip(1).fold(bind(PORTS.start), |bound, port| bound.or_else(|_| bind(port)))?;
            let (table, mut nft) = (Table::new(Family::Ip, "cox-dns"), Connection::open()?);
            let (chain, rules) = rules::resolver_chain(ADDRESS, port);
            let mut batch = nft::Batch::new(&table);
            batch.add_table();
            batch.write_chain(&chain, &rules);
            nft.apply(batch)?;
            Ok((listener, nft))
        });
        let (listener, nft) = opened.context("start the container's DNS server")?;
        // Closing the connection may wait for an RCU grace period.
        runtime.spawn_blocking(move || drop(nft));
        let zone = Arc::new(Zone { names, forwarder, rotation: AtomicUsize::new(0) });
        let mut task = JoinSet::new();
        let serve = async move {
            if let Err(error) = listener.serve(zone).await {
                tracing::error!(error = format!("{error:#}"), "a container's DNS server failed");
            }
        };
        task.spawn_on(serve, runtime);
        Ok(Self { _task: task })
    }
}

/// The response to a packet, without forwarding, for the fuzz targets.
#[doc(hidden)]
pub fn untrusted(names: Arc<dyn Names>, packet: &[u8]) -> Option<Vec<u8>> {
    let zone = Zone { names, forwarder: upstream(PathBuf::new()), rotation: AtomicUsize::new(1) };
    match dns::Resolver::outcome(&zone, &Message::from_vec(packet).ok()?) {
        Outcome::Respond(response) => response.to_vec().ok(),
        Outcome::Forward | Outcome::Chase(..) | Outcome::Custom(_) => None,
    }
}

struct Zone {
    names: Arc<dyn Names>,
    forwarder: Arc<Forwarder>,
    rotation: AtomicUsize,
}

impl dns::Resolver for Zone {
    fn outcome(&self, query: &Message) -> Outcome {
        let respond = |code| Outcome::Respond(Box::new(dns::response(query, code)));
        let question = match dns::question(query) {
            Ok(question) => question,
            Err(code) => return respond(code),
        };
        let Some(mut records) = lookup(&*self.names, question) else {
            return if self.names.forwards() { Outcome::Forward } else { respond(ResponseCode::ServFail) };
        };
        // Many clients take the first address, so each is first in turn.
        if records.len() > 1 {
            let shift = self.rotation.fetch_add(1, Ordering::Relaxed) % records.len();
            records.rotate_left(shift);
        }
        let mut response = dns::response(query, ResponseCode::NoError);
        response.add_answers(records.into_iter().map(|data| Record::from_rdata(question.name.clone(), TTL, data)));
        Outcome::Respond(Box::new(response))
    }

    fn forwarder(&self) -> &Forwarder {
        &self.forwarder
    }
}

/// The records for a question, or `None` if its name is not a container's.
fn lookup(names: &dyn Names, question: &Query) -> Option<Vec<RData>> {
    if question.query_type == RecordType::PTR {
        let network =
            question.name.parse_arpa_name().ok().filter(|network| network.prefix_len() == network.max_prefix_len())?;
        let name = Name::from_labels(names.name_of(network.addr())?.split('.').map(str::as_bytes)).ok()?;
        return Some(vec![RData::PTR(PTR(name))]);
    }
    let labels: Vec<_> = question.name.iter().map(String::from_utf8_lossy).collect();
    let addresses = Some(names.addresses(&labels.join(".").to_ascii_lowercase())).filter(|found| !found.is_empty())?;
    let record = |address| match (address, question.query_type) {
        (IpAddr::V4(address), RecordType::A | RecordType::ANY) => Some(RData::A(A(address))),
        (IpAddr::V6(address), RecordType::AAAA | RecordType::ANY) => Some(RData::AAAA(AAAA(address))),
        _ => None,
    };
    Some(addresses.into_iter().filter_map(record).collect())
}
