//! DNS messages over TCP, which needs no retransmission and has no truncation.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(10);
const HEADER_BYTES: usize = 12;
/// As many as the C library uses.
const MAX_RESOLVERS: usize = 3;

/// An absolute name from one without a trailing dot.
pub(super) fn name(text: &str) -> Result<Name> {
    Name::from_ascii(format!("{text}.")).with_context(|| format!("{text} is not a DNS name"))
}

/// Sends a message to `HOST:PORT`, and returns the response, which has at least a header.
pub(super) async fn exchange(server: &str, request: &[u8]) -> Result<Vec<u8>> {
    let exchange = async {
        let mut stream = TcpStream::connect(server).await?;
        stream.write_all(&[&u16::try_from(request.len())?.to_be_bytes()[..], request].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        ensure!(response.len() >= HEADER_BYTES && response.get(..2) == request.get(..2), "invalid response");
        Ok(response)
    };
    tokio::time::timeout(TIMEOUT, exchange).await.context("no response over TCP")?
}

/// A query that does not ask for recursion.
pub(super) fn question(about: &str, kind: RecordType) -> Result<Message> {
    let mut request = Message::new(fastrand::u16(..), MessageType::Query, OpCode::Query);
    request.add_query(Query::query(name(about)?, kind));
    Ok(request)
}

/// Returns the response, whatever its code.
pub(super) async fn send(server: &str, request: &Message) -> Result<Message> {
    Ok(Message::from_vec(&exchange(server, &request.to_vec()?).await?)?)
}

pub(super) fn is_answered(response: &Message) -> bool {
    matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
}

/// Queries an authoritative server. A name that does not exist is no error.
pub(super) async fn ask(server: &str, about: &str, kind: RecordType) -> Result<Message> {
    answered(send(server, &question(about, kind)?).await?, about)
}

/// Fails if the response to a query for `about` has an error code.
pub(super) fn answered(response: Message, about: &str) -> Result<Message> {
    ensure!(is_answered(&response), "the query for {about} failed: {}", response.metadata.response_code);
    Ok(response)
}

/// The target of the first CNAME in a response.
pub(super) fn cname(response: &Message) -> Option<String> {
    response.answers.iter().find_map(|answer| match &answer.data {
        RData::CNAME(target) => Some(target.0.to_ascii()),
        _ => None,
    })
}

/// Asks this machine's resolvers for the target of a CNAME. Returns `None` also if none of them responds.
pub(super) async fn resolve_cname(about: &str) -> Option<String> {
    let mut request = question(about, RecordType::CNAME).ok()?;
    request.metadata.recursion_desired = true;
    let settings = std::fs::read_to_string("/etc/resolv.conf").ok()?;
    let listed = settings.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    let resolvers: Vec<SocketAddr> = listed.filter_map(|ip| Some(SocketAddr::new(ip.parse().ok()?, 53))).collect();
    for resolver in resolvers.iter().take(MAX_RESOLVERS) {
        if let Some(response) = send(&resolver.to_string(), &request).await.ok().filter(is_answered) {
            return cname(&response);
        }
    }
    None
}

/// Whether a name without a trailing dot has only letters, digits, `-` and `_` in its labels.
pub(crate) fn is_plain_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    name.len() <= 253 && name.split('.').all(is_label)
}
