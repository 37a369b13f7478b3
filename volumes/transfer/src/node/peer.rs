//! Lets one node fetch a volume straight from another, with a ticket.
//!
//! A node has no right to another node's volumes. An authorized user asks the source for a ticket, which is good once,
//! for one volume and one node, and only while the user's connection is open.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use extension::Query;
use futures::future::select_ok;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::Memory;
use crate::archive::BUFFER;
use crate::channel::{Channel, PROTOCOL};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node's own address has before its Pod gateway address is tried as well.
const FALLBACK_DELAY: Duration = Duration::from_millis(200);
const MAX_RESPONSE_HEAD: usize = 8 << 10;

pub(super) struct Grant {
    ticket: String,
    volume: String,
    user: String,
}

/// A permission to fetch a volume. Dropping it revokes it.
pub struct Ticket<'a>(pub String, &'a Memory);

impl<'a> Ticket<'a> {
    pub fn issue(memory: &'a Memory, volume: &str, node: &str) -> Self {
        let ticket = uuid::Uuid::new_v4().to_string();
        let user = format!("system:node:{node}");
        memory.grants.lock().push(Grant { ticket: ticket.clone(), volume: volume.to_owned(), user });
        Self(ticket, memory)
    }

    /// Uses up a ticket. Returns whether it was issued for this user and volume.
    pub fn redeem(memory: &Memory, ticket: &str, volume: &str, user: &str) -> bool {
        let mut grants = memory.grants.lock();
        let found = grants.iter().position(|it| it.user == user && it.volume == volume && it.ticket == ticket);
        found.map(|position| grants.swap_remove(position)).is_some()
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.1.grants.lock().retain(|grant| grant.ticket != self.0);
    }
}

/// Starts an operation on the kubelet at `addresses`, without the API server. Its certificate must name the first one.
pub async fn connect(
    tls: &TlsConnector,
    addresses: &[SocketAddr],
    operation: &str,
    query: &Query,
) -> Result<Arc<Channel>> {
    let address = *addresses.first().context("the node has no address")?;
    let attempts = addresses.iter().zip(0..).map(|(address, index)| {
        Box::pin(async move {
            tokio::time::sleep(FALLBACK_DELAY * index).await;
            TcpStream::connect(*address).await
        })
    });
    let connect = async {
        let (stream, _) = select_ok(attempts).await?;
        stream.set_nodelay(true)?;
        // TLS reads only a few kilobytes at a time.
        let mut stream = tls.connect(ServerName::from(address.ip()), BufReader::with_capacity(BUFFER, stream)).await?;
        let upgrade = format!("Host: {address}\r\nConnection: Upgrade\r\nUpgrade: {PROTOCOL}\r\nContent-Length: 0");
        let path = extension::routes::of_operation(operation);
        let request = format!("POST {path}?{query} HTTP/1.1\r\n{upgrade}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") && head.len() < MAX_RESPONSE_HEAD {
            head.push(stream.read_u8().await?);
        }
        ensure!(head.starts_with(b"HTTP/1.1 101 "), "the kubelet refused the request");
        Ok(Channel::new(Box::new(stream)))
    };
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect).await.context("timeout").flatten();
    connected.with_context(|| format!("connect to {address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_good_once_for_one_volume_and_node() {
        let memory = &Memory::default();
        let ticket = Ticket::issue(memory, "pvc-1", "b");
        assert!(!Ticket::redeem(memory, "", "pvc-1", "system:node:b"));
        assert!(!Ticket::redeem(memory, &ticket.0, "pvc-2", "system:node:b"));
        assert!(!Ticket::redeem(memory, &ticket.0, "pvc-1", "system:node:c"));
        assert!(Ticket::redeem(memory, &ticket.0, "pvc-1", "system:node:b"));
        assert!(!Ticket::redeem(memory, &ticket.0, "pvc-1", "system:node:b"));
        let revoked = Ticket::issue(memory, "pvc-1", "b").0.clone();
        assert!(!Ticket::redeem(memory, &revoked, "pvc-1", "system:node:b"));
    }
}
