//! Whether a Pod is working on a long request, so that the controllers can delete another one instead.
//!
//! The kernel knows when each connection last sent and received data. That tells a request in progress from an idle
//! connection, for any protocol and any way to the Pod, and costs nothing until someone asks.

mod sockets;

use std::collections::HashSet;
use std::fs::File;
use std::time::Duration;

use anyhow::{Context as _, Result};

use self::sockets::{Connection, Socket};
use crate::agent::Agent;
use crate::network_check::namespace;
use crate::spec;

/// A shorter request ends in the second that a deleted Pod gets to leave its Services.
const LONG: Duration = Duration::from_millis(500);
/// A response that has been silent for longer counts as complete.
const RESPONSE_GAP: Duration = Duration::from_secs(5);
/// Data that has had no response for longer is taken to need none.
const LONGEST_WAIT: Duration = Duration::from_mins(5);
/// More unsent bytes than a short response has.
const BACKLOG: u32 = 64 * 1024;

/// False for a Pod that does not run here, or that shares the node's network.
pub(crate) async fn is_busy(agent: &Agent, namespace: &str, name: &str) -> Result<bool> {
    let Some(snapshot) = agent.pods.find(namespace, name).map(|entry| entry.snapshot()) else { return Ok(false) };
    let Some(sandbox) = snapshot.sandbox_id.as_ref().filter(|_| !spec::host_network(&snapshot.pod)) else {
        return Ok(false);
    };
    let path = format!("/proc/{}/ns/net", agent.runtime.sandbox_pid(sandbox).await?);
    let network = File::open(&path).with_context(|| format!("open the Pod's network namespace {path}"))?;
    let sockets = namespace::run(network, async { sockets::list() }).await.context("list the Pod's sockets")?;
    Ok(serves_a_request(&sockets))
}

/// Only the connections that another Pod or machine has opened count.
fn serves_a_request(sockets: &[Socket]) -> bool {
    let listening: HashSet<u16> = sockets.iter().filter(|it| it.connection.is_none()).map(|it| it.port).collect();
    let accepted = sockets.iter().filter(|socket| listening.contains(&socket.port));
    accepted.filter_map(|socket| socket.connection.as_ref()).any(|it| !it.is_loopback && has_long_request(it))
}

fn has_long_request(connection: &Connection) -> bool {
    let Connection { since_sent, since_received, has_sent, has_received, unsent, .. } = *connection;
    let owes_a_response = has_received && (since_received < since_sent || !has_sent);
    let is_working = owes_a_response && since_sent >= LONG && since_received <= LONGEST_WAIT;
    let is_responding = has_sent && since_sent <= RESPONSE_GAP && since_received.saturating_sub(since_sent) >= LONG;
    is_working || is_responding || unsent >= BACKLOG || (unsent > 0 && since_received >= LONG)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// The milliseconds since it last received and sent. It has never sent if `sent` is `None`.
    fn connection(received: u64, sent: Option<u64>, unsent: u32) -> Connection {
        Connection {
            is_loopback: false,
            since_received: Duration::from_millis(received),
            since_sent: Duration::from_millis(sent.unwrap_or(received)),
            has_sent: sent.is_some(),
            has_received: true,
            unsent,
        }
    }

    #[test]
    fn a_long_request_differs_from_an_idle_connection() {
        for (case, connection, expected) in [
            ("a slow first request", connection(2000, None, 0), true),
            ("a slow later request", connection(2000, Some(9000), 0), true),
            ("an upload", connection(4, Some(9000), 0), true),
            ("a stream", connection(60_000, Some(900), 0), true),
            ("a download to a slow client", connection(60_000, Some(20_000), 4000), true),
            ("a download with flow control", connection(4, Some(0), 1 << 20), true),
            ("a new request", connection(40, None, 0), false),
            ("many short requests", connection(4, Some(12), 0), false),
            ("idle after a fast response", connection(2000, Some(2000), 0), false),
            ("idle after a download", connection(60_000, Some(8000), 0), false),
            ("idle after a message without response", connection(900_000, None, 0), false),
        ] {
            assert_eq!(has_long_request(&connection), expected, "{case}");
        }
    }

    #[test]
    fn a_connection_that_the_pod_has_opened_does_not_count() {
        let busy = |port| Socket { port, connection: Some(connection(2000, None, 0)) };
        assert!(serves_a_request(&[Socket { port: 80, connection: None }, busy(80)]));
        assert!(!serves_a_request(&[Socket { port: 80, connection: None }, busy(40_000)]));
    }

    #[test]
    fn the_kernel_reports_a_request_without_response() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (mut client, (mut server, _)) = (TcpStream::connect(address).unwrap(), listener.accept().unwrap());
        client.write_all(b"?").unwrap();
        server.read_exact(&mut [0]).unwrap();
        std::thread::sleep(LONG * 2);
        let own: Vec<Socket> = sockets::list().unwrap().into_iter().filter(|it| it.port == address.port()).collect();
        assert!(own.iter().any(|socket| socket.connection.is_none()), "{own:?}");
        let is_ours = |it: &Connection| it.is_loopback && !it.has_sent && has_long_request(it);
        assert!(own.iter().filter_map(|socket| socket.connection.as_ref()).any(is_ours), "{own:?}");
    }
}
