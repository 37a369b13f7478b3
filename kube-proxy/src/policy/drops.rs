//! Records in the kernel which connections the policies dropped, and reads them back for `cox why`.

use std::net::IpAddr;

use nft::expr::DynsetOp;
use nft::{Connection, Error, Expr, Field, Ip, Part, Reg, Rule, Set, Side, octets};

use super::apply::table;
use super::model::Direction;
use super::render::set_name;
use crate::model::Protocol;
use crate::plan::endpoints::version_of;

const RETENTION_MS: u64 = 5 * 60 * 1000;
/// The most entries returned for one Pod and direction.
const MAX_DROPS: usize = 32;
const PROTOCOLS: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];

/// Packets from or to a Pod that none of its policies allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dropped {
    pub is_ingress: bool,
    pub peer: IpAddr,
    pub protocol: Protocol,
    /// The destination port.
    pub port: u16,
}

/// The name of a direction's set, and of the chain that fills it.
pub(super) fn name(direction: Direction) -> String {
    format!("dropped-{}", direction.name())
}

/// The kernel expires its elements, and stops adding any at 65,535.
pub(super) fn set(direction: Direction, ip: Ip) -> Set {
    let key = [ip.field(), ip.field(), Field::InetProto, Field::InetService];
    Set::dynamic(set_name(&name(direction), ip), &key, RETENTION_MS)
}

/// The rules that record a packet. They have no verdict, so a full set cannot let one pass.
pub(super) fn rules(direction: Direction, ip: Ip) -> [Rule; 3] {
    let key = [Part::Addr(Side::Source, ip), Part::Addr(Side::Destination, ip), Part::L4proto, Part::DestinationPort];
    PROTOCOLS.map(|protocol| {
        let set = set_name(&name(direction), ip);
        // A lookup loads the same key, so only its last expression differs.
        let mut rule = Rule::new().nfproto(ip).l4proto(protocol.number()).in_set(&key, &set);
        rule.exprs.pop();
        rule.exprs.push(Expr::Dynset { set, op: DynsetOp::Update, sreg: Reg::FIRST, timeout_ms: None });
        rule
    })
}

/// What this node dropped for the Pod with this address in the last five minutes. It blocks.
pub fn dropped(cluster_id: &str, pod: IpAddr) -> Result<Vec<Dropped>, Error> {
    let (mut connection, table) = (Connection::open()?, table(cluster_id));
    let mut all = Vec::new();
    if connection.has_table(&table)? {
        for direction in Direction::BOTH {
            let elements = connection.elements(&table, &set_name(&name(direction), version_of(pod)))?;
            all.extend(elements.iter().filter_map(|element| parse(&element.key, direction, pod)).take(MAX_DROPS));
        }
    }
    Ok(all)
}

fn parse(key: &[u8], direction: Direction, pod: IpAddr) -> Option<Dropped> {
    let (addresses, &[number, _, _, _, high, low, _, _]) = key.split_last_chunk::<8>()?;
    let (source, destination) = addresses.split_at(addresses.len() / 2);
    let is_ingress = direction == Direction::Ingress;
    let (own, peer) = if is_ingress { (destination, source) } else { (source, destination) };
    let protocol = PROTOCOLS.into_iter().find(|protocol| protocol.number() == number)?;
    let port = u16::from_be_bytes([high, low]);
    let peer = <[u8; 4]>::try_from(peer).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(peer).map(IpAddr::from));
    (own == octets(pod)).then_some(Dropped { is_ingress, peer: peer.ok()?, protocol, port })
}
