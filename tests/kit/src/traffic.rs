//! Requests and DNS lookups for the Service `web`, at a constant rate and without retries.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use crate::load;

/// 200 requests a second.
pub const INTERVAL: Duration = Duration::from_millis(5);
/// More than the default queues of a UDP socket and a TCP listener hold.
const MAX_PENDING: usize = 300;
/// As long as sockets are held.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const DNS: &str = "10.96.0.10:53";
const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
/// The cluster IP that the Service must have.
pub const SERVICE_IP: [u8; 4] = [10, 96, 0, 80];

/// Runs `work` in a network namespace.
pub fn inside<T: Send>(network: &File, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    std::thread::scope(|scope| scope.spawn(|| load::enter(network).and_then(|()| work())).join())
        .map_err(|_| anyhow!("the client panicked"))?
}

fn send(address: &str, request: &[u8]) -> Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&address.parse()?, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.write_all(request)?;
    Ok(stream)
}

/// Requests the page on a new connection.
pub fn get(address: &str) -> Result<()> {
    let mut response = String::new();
    send(address, b"GET / HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n\r\n")?
        .read_to_string(&mut response)?;
    ensure!(response.contains("Hello from web"), "the response is {response:?}");
    Ok(())
}

/// A socket that is connected to cluster DNS.
pub fn udp_socket() -> Result<UdpSocket> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(DNS)?;
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    Ok(socket)
}

pub fn look_up_udp(socket: &UdpSocket) -> Result<()> {
    let mut response = [0; 512];
    socket.send(QUERY)?;
    let length = socket.recv(&mut response)?;
    ensure!(response[..length].ends_with(&SERVICE_IP), "the response lacks the address");
    Ok(())
}

pub fn look_up_tcp() -> Result<()> {
    let (mut stream, mut length) = (send(DNS, &[&[0, QUERY.len() as u8], QUERY].concat())?, [0; 2]);
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response)?;
    ensure!(response.ends_with(&SERVICE_IP), "the response lacks the address");
    Ok(())
}

/// One kind of request.
pub struct Client<'a> {
    pub name: &'a str,
    pub network: &'a File,
    pub request: &'a (dyn Fn() -> Result<()> + Sync),
}

impl Client<'_> {
    /// Starts a request every [`INTERVAL`], without waiting for the earlier ones. Describes the failures, if any.
    pub fn run(&self, stop: &AtomicBool) -> Option<String> {
        if let Err(error) = load::enter(self.network) {
            return Some(format!("{}: {error:#}", self.name));
        }
        let (pending, errors) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
        std::thread::scope(|scope| {
            let mut due = Instant::now();
            while !stop.load(Relaxed) {
                if pending.load(Relaxed) < MAX_PENDING {
                    pending.fetch_add(1, Relaxed);
                    scope.spawn(|| {
                        let result = (self.request)();
                        errors.lock().unwrap_or_else(PoisonError::into_inner).extend(result.err());
                        pending.fetch_sub(1, Relaxed);
                    });
                }
                due += INTERVAL;
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
            }
        });
        let errors = errors.into_inner().unwrap_or_else(PoisonError::into_inner);
        errors.first().map(|first| format!("{}: {} failed, the first with: {first:#}", self.name, errors.len()))
    }
}
