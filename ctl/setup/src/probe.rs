//! `cox cluster probe`, which runs on a host to test the ports between hosts before anything is installed.
//!
//! It exchanges lines of JSON: a [`Request`] for a [`Listening`], and then [`Endpoint`]s for the
//! [`Unreachable`] ones. Its ports stay open until its standard input ends.

use std::fmt;
use std::io::{self, BufRead as _, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::FromArgMatches as _;
use config::args::network::ListenArgs;
use config::args::node::NodeArgs;
use config::mode::Mode;
use config::network::{ClusterNetwork, NodeAddress, PEER_PORT, VXLAN_PORT};
use config::shared::plan::Values;
use serde::{Deserialize, Serialize};
use util::output::print;

const MAX_INPUT_BYTES: u64 = 4 << 20;
const TIMEOUT: Duration = Duration::from_secs(4);
const DATAGRAMS: u32 = 8;
/// If the connection is lost without notice, the ports are free again after this time.
const LIFETIME_SECONDS: u32 = 300;
const PING: &[u8] = b"cox-ping";
const PONG: &[u8] = b"cox-pong";

/// Finds where a node with these settings would listen on this machine. It needs the components.
pub type Locate = fn(&NodeArgs, ClusterNetwork) -> Result<NodeAddress>;

#[derive(Deserialize, Serialize)]
pub struct Request {
    pub mode: Mode,
    pub settings: Values,
    pub network: ClusterNetwork,
    /// False for a member, whose own `cox` has the ports.
    pub listen: bool,
    /// Whether the caller can read [`Unreachable::Explained`]. Earlier versions neither send nor read this.
    #[serde(default)]
    pub explain: bool,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub struct Listening {
    /// The node's address.
    pub ip: IpAddr,
    pub kubelet_port: Option<u16>,
    /// Whether the tunnel's UDP port responds to probes.
    pub echoes: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub enum Endpoint {
    Tcp(SocketAddr),
    Udp(SocketAddr),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "TCP {} on {}", address.port(), address.ip()),
            Self::Udp(address) => write!(f, "UDP {} on {}", address.port(), address.ip()),
        }
    }
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
pub enum Unreachable {
    Explained { endpoint: Endpoint, error: String },
    Plain(Endpoint),
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Explained { endpoint, error } => write!(f, "cannot reach {endpoint}: {error}"),
            Self::Plain(endpoint) => write!(f, "cannot reach {endpoint}"),
        }
    }
}

fn wildcard(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

impl Endpoint {
    fn reach(self) -> io::Result<()> {
        let address = match self {
            Self::Tcp(address) => return TcpStream::connect_timeout(&address, TIMEOUT).map(drop),
            Self::Udp(address) => address,
        };
        let socket = UdpSocket::bind((wildcard(address.ip()), 0))?;
        socket.set_read_timeout(Some(TIMEOUT / DATAGRAMS))?;
        let mut buffer = [0; 16];
        for _ in 0..DATAGRAMS {
            socket.send_to(PING, address)?;
            if socket.recv(&mut buffer).is_ok_and(|length| buffer[..length] == *PONG) {
                return Ok(());
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

fn echo(socket: &UdpSocket) {
    let mut buffer = [0; 16];
    while let Ok((length, sender)) = socket.recv_from(&mut buffer) {
        if buffer[..length] == *PING {
            drop(socket.send_to(PONG, sender));
        }
    }
}

fn listen(request: Request, locate: Locate) -> Result<(Listening, Vec<TcpListener>)> {
    let matches = crate::settings::parse(request.mode, &request.settings)?;
    let mut node = NodeArgs::from_arg_matches(&matches)?;
    let mut tcp = Vec::new();
    if request.mode != Mode::Agent {
        node.node_ip = node.node_ip.or(ListenArgs::from_arg_matches(&matches)?.single_address().map(Into::into));
        tcp.extend([request.network.https_port, PEER_PORT]);
    }
    let NodeAddress { ip, is_local, kubelet_port } = locate(&node, request.network)?;
    tcp.push(kubelet_port);
    let mut listening = Listening { ip, kubelet_port: Some(kubelet_port), echoes: false };
    if !request.listen {
        return Ok((listening, Vec::new()));
    }
    // Behind NAT, no interface has the node's address. A port that is taken is for `cox check` to report.
    let local = if is_local { ip } else { wildcard(ip) };
    if let Ok(socket) = UdpSocket::bind((local, VXLAN_PORT)) {
        std::thread::spawn(move || echo(&socket));
        listening.echoes = true;
    }
    Ok((listening, tcp.into_iter().flat_map(|port| TcpListener::bind((wildcard(local), port))).collect()))
}

/// Serves one run of `cox cluster` on standard input and output.
pub fn run(locate: Locate) -> Result<()> {
    nix::unistd::alarm::set(LIFETIME_SECONDS);
    let mut lines = io::stdin().lock().take(MAX_INPUT_BYTES).lines();
    let request: Request = serde_json::from_str(&lines.next().context("the probe got no request")??)?;
    let explain = request.explain;
    // The kernel completes connections, so nothing needs to accept them.
    let (listening, _listeners) = listen(request, locate)?;
    print(&serde_json::to_string(&listening)?)?;
    for line in lines {
        let endpoints: Vec<Endpoint> = serde_json::from_str(&line?)?;
        let tests: Vec<_> = endpoints.into_iter().map(|it| (it, std::thread::spawn(move || it.reach()))).collect();
        let failed = tests.into_iter().filter_map(|(endpoint, test)| match test.join() {
            Ok(Ok(())) => None,
            Ok(Err(error)) if explain => Some(Unreachable::Explained { endpoint, error: error.to_string() }),
            _ => Some(Unreachable::Plain(endpoint)),
        });
        print(&serde_json::to_string(&failed.collect::<Vec<_>>())?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn reads_the_responses_of_this_and_of_earlier_versions() {
        let text = r#"[{"Tcp": "10.0.0.1:6443"}, {"endpoint": {"Udp": "10.0.0.1:8472"}, "error": "timed out"}]"#;
        let failed: [Unreachable; 2] = serde_json::from_str(text).unwrap();
        let expected = ["cannot reach TCP 6443 on 10.0.0.1", "cannot reach UDP 8472 on 10.0.0.1: timed out"];
        assert_eq!(failed.map(|it| it.to_string()), expected);
    }
}
