//! The probes. Each uses the network namespace of the thread that runs it.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};

use super::{Outcome, PORT, Probe};

/// The timeout of a first attempt. It doubles with each retry.
const FIRST_ATTEMPT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The IPv4 and UDP headers.
const HEADERS: u32 = 28;
const IPV6_HEADERS: u32 = 48;
/// Every IPv4 path carries packets of this size.
const SMALLEST_MTU: u32 = 576;
/// How often a packet must be lost before its size counts as too large, and how long each may lag behind a small one.
const SIZE_ATTEMPTS: u32 = 3;
const REORDERING: Duration = Duration::from_millis(30);
/// Makes the API request longer than any Pod's MTU.
const PADDING_BYTES: usize = 10_000;

/// What the probes need to know of the Pod.
#[derive(Clone, Debug)]
pub struct Context {
    pub dns_server: Option<IpAddr>,
    pub cluster_domain: String,
    /// How long a probe is retried: routes and Service rules for new Pods take a moment.
    pub timeout: Duration,
}

pub async fn run(probe: &Probe, context: &Context) -> Outcome {
    let passed = |()| Outcome::Passed { bytes: None };
    let limit = context.timeout;
    let result = match *probe {
        Probe::Pod { address, echoes } => pod(SocketAddr::new(address, PORT), echoes, limit).await,
        Probe::NodeToPod { address, echoes } => {
            retry(limit, || tcp_echo(SocketAddr::new(address, PORT), echoes)).await.map(passed)
        }
        Probe::Service { address } => retry(limit, || tcp_echo(address, true)).await.map(passed),
        Probe::Dns { expected } => retry(limit, || dns(context, expected)).await.map(passed),
        Probe::Api { address } => retry(limit, || api(address)).await.map(passed),
    };
    result.unwrap_or_else(|error| Outcome::Failed { error: error.to_string() })
}

/// Repeats `attempt` until it succeeds or `limit` has passed. The last attempt starts after that, so a process that
/// stalled does not report a failure without having tried.
async fn retry<T, F: Future<Output = io::Result<T>>>(limit: Duration, attempt: impl Fn() -> F) -> io::Result<T> {
    let (deadline, mut allowed) = (Instant::now() + limit, FIRST_ATTEMPT);
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let result = timeout(allowed.min(left).max(FIRST_ATTEMPT), attempt()).await;
        let result = result.unwrap_or_else(|_| Err(io::Error::new(ErrorKind::TimedOut, "no response")));
        if result.is_ok() || left.is_zero() {
            return result;
        }
        allowed = limit.min(allowed * 2);
        sleep(RETRY_PAUSE).await;
    }
}

async fn tcp_echo(target: SocketAddr, echoes: bool) -> io::Result<()> {
    const TEXT: [u8; 9] = *b"cox check";
    let mut stream = match TcpStream::connect(target).await {
        Err(error) if !echoes && error.kind() == ErrorKind::ConnectionRefused => return Ok(()),
        connected => connected?,
    };
    stream.write_all(&TEXT).await?;
    let mut echo = [0; TEXT.len()];
    stream.read_exact(&mut echo).await?;
    if echo == TEXT { Ok(()) } else { Err(io::Error::other("another server responded")) }
}

async fn pod(target: SocketAddr, echoes: bool, limit: Duration) -> io::Result<Outcome> {
    retry(limit, || tcp_echo(target, echoes)).await?;
    // The kernel limits the rate of ICMP errors, so they cannot stand in for echoes in a search.
    if !echoes {
        return Ok(Outcome::Passed { bytes: None });
    }
    let over_udp = |error: io::Error| io::Error::new(error.kind(), format!("TCP works, but UDP does not: {error}"));
    let path = Path::open(target, limit).await.map_err(over_udp)?;
    path.measure().await.map_err(over_udp)
}

/// A UDP socket that never fragments. TCP cannot test sizes: segmentation offload carries oversized packets across
/// virtual links, and MSS clamping hides the problem from TCP alone.
struct Path {
    socket: UdpSocket,
    limit: Duration,
    is_ipv6: bool,
}

impl Path {
    async fn open(target: SocketAddr, limit: Duration) -> io::Result<Self> {
        let is_ipv6 = target.is_ipv6();
        let (any, level, option): (IpAddr, _, _) = match is_ipv6 {
            false => (Ipv4Addr::UNSPECIFIED.into(), libc::IPPROTO_IP, libc::IP_MTU_DISCOVER),
            true => (std::net::Ipv6Addr::UNSPECIFIED.into(), libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER),
        };
        let socket = UdpSocket::bind((any, 0)).await?;
        // IPV6_PMTUDISC_DO has the same value.
        let (value, size) = (libc::IP_PMTUDISC_DO, size_of::<libc::c_int>() as libc::socklen_t);
        // SAFETY: the option is an int, which lives until the call returns.
        nix::errno::Errno::result(unsafe {
            libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), size)
        })?;
        socket.connect(target).await?;
        Ok(Self { socket, limit, is_ipv6 })
    }

    /// The Pod's MTU, or a lower one that an ICMP error has reported for this path.
    fn mtu(&self) -> io::Result<u32> {
        let (level, option) =
            if self.is_ipv6 { (libc::IPPROTO_IPV6, libc::IPV6_MTU) } else { (libc::IPPROTO_IP, libc::IP_MTU) };
        let (mut mtu, mut size): (libc::c_int, _) = (0, size_of::<libc::c_int>() as libc::socklen_t);
        // SAFETY: the pointers are to an int and its size, which live until the call returns.
        nix::errno::Errno::result(unsafe {
            libc::getsockopt(self.socket.as_raw_fd(), level, option, (&raw mut mtu).cast(), &raw mut size)
        })?;
        Ok(mtu.unsigned_abs().clamp(SMALLEST_MTU, u16::MAX.into()))
    }

    async fn measure(&self) -> io::Result<Outcome> {
        let mut mtu = self.mtu()?;
        while !self.carries(mtu).await? {
            let reported = self.mtu()?;
            if reported >= mtu {
                return self.search(mtu).await;
            }
            // Path MTU discovery works here, so apps adapt.
            mtu = reported;
        }
        Ok(Outcome::Passed { bytes: Some(mtu) })
    }

    /// Finds the largest size that passes, after `mtu` did not.
    async fn search(&self, mtu: u32) -> io::Result<Outcome> {
        let (mut largest, mut lost) = (SMALLEST_MTU, mtu + 1);
        while lost - largest > 1 {
            let size = largest.midpoint(lost);
            *(if self.carries(size).await? { &mut largest } else { &mut lost }) = size;
        }
        Ok(if largest == mtu {
            Outcome::Passed { bytes: Some(mtu) }
        } else {
            Outcome::LosesLargePackets { largest, mtu }
        })
    }

    /// Whether an IP packet of `size` bytes is echoed. A small packet follows it, and its echo ends the wait, so the
    /// result does not depend on the latency or on a busy peer.
    async fn carries(&self, size: u32) -> io::Result<bool> {
        let large = vec![0; (size - if self.is_ipv6 { IPV6_HEADERS } else { HEADERS }) as usize];
        for attempt in 0..SIZE_ATTEMPTS {
            match self.socket.send(&large).await {
                Err(error) if !is_dropped(&error) => return Err(error),
                _ => {}
            }
            let marker = (size * SIZE_ATTEMPTS + attempt).to_be_bytes();
            let behind_marker = || async {
                self.socket.send(&marker).await?;
                self.receive(|echo| echo == marker || echo.len() == large.len()).await
            };
            if retry(self.limit, behind_marker).await? == large.len()
                || matches!(timeout(REORDERING, self.receive(|echo| echo.len() == large.len())).await, Ok(Ok(_)))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the length of the next echo that is `wanted`.
    async fn receive(&self, wanted: impl Fn(&[u8]) -> bool) -> io::Result<usize> {
        let mut buffer = vec![0; usize::from(u16::MAX)];
        loop {
            match self.socket.recv(&mut buffer).await {
                Ok(length) if wanted(&buffer[..length]) => return Ok(length),
                Err(error) if !is_dropped(&error) => return Err(error),
                _ => {}
            }
        }
    }
}

fn is_dropped(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMSGSIZE | libc::ENOBUFS))
}

async fn dns(context: &Context, expected: IpAddr) -> io::Result<()> {
    let server = context.dns_server.ok_or_else(|| io::Error::other("the kubelet has no clusterDNS"))?;
    let name = format!("kubernetes.default.svc.{}.", context.cluster_domain.trim_end_matches('.'));
    let kind = if expected.is_ipv4() { RecordType::A } else { RecordType::AAAA };
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(&name).map_err(io::Error::other)?, kind));
    let bytes = query.to_vec().map_err(io::Error::other)?;
    let check = |response: &[u8]| {
        let response = Message::from_vec(response).map_err(io::Error::other)?;
        if response.answers.iter().any(|record| record.data.ip_addr() == Some(expected)) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{server} does not resolve {name} to {expected} ({})",
            response.metadata.response_code
        )))
    };

    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { std::net::Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect((server, 53)).await?;
    socket.send(&bytes).await?;
    let mut buffer = vec![0; 512];
    let length = socket.recv(&mut buffer).await?;
    check(&buffer[..length])?;

    let mut stream = TcpStream::connect((server, 53)).await?;
    stream.write_all(&[&(bytes.len() as u16).to_be_bytes()[..], &bytes].concat()).await?;
    buffer.resize(stream.read_u16().await?.into(), 0);
    stream.read_exact(&mut buffer).await?;
    check(&buffer)
}

/// Sends no credentials, so the server need not be verified, and any HTTP status will do.
async fn api(address: SocketAddr) -> io::Result<()> {
    let provider = tls_provider::ring().into();
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.map_err(io::Error::other)?.dangerous();
    let config = config.with_custom_certificate_verifier(client::tls::any_server()).with_no_client_auth();
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
    let mut stream = connector.connect(address.ip().into(), TcpStream::connect(address).await?).await?;
    let padding = "x".repeat(PADDING_BYTES);
    let request =
        format!("GET /livez HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\nx-padding: {padding}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut start = [0; 5];
    stream.read_exact(&mut start).await?;
    if start == *b"HTTP/" { Ok(()) } else { Err(io::Error::other("the response is not HTTP")) }
}
