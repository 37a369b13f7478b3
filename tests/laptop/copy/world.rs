//! The world outside a copy: a name server, a bucket and a registry's front end, which record what arrives.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex};

use testkit::images;
use testkit::registry::{ADDRESS, Registry};
use testkit::traffic::inside;

use crate::host::Host;

/// The content of the bucket `samples`.
pub const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/laptop/copy");
/// `user:password` in Base64. A request that has it is also logged as `LOGIN`.
pub const LOGIN: &str = "dXNlcjpwYXNzd29yZA==";

/// Every name resolves to the world's machine. Its registry has the image `pulled:1`.
pub struct World {
    log: Arc<Mutex<Vec<String>>>,
    _registry: Registry,
}

impl World {
    /// Runs on the second machine, and becomes the host's resolver.
    pub fn start(host: &Host) -> Self {
        let (laptop, machine) = (host.machines.machine(1), host.machines.machine(2));
        let ip: Ipv4Addr = machine.ip.parse().unwrap();
        let bind = || Ok((TcpListener::bind((ip, 80))?, UdpSocket::bind((ip, 53))?));
        let (http, dns) = inside(&machine.network().unwrap(), bind).unwrap();
        let log = Arc::<Mutex<Vec<String>>>::default();
        let (requests, queries) = (Arc::clone(&log), Arc::clone(&log));
        std::thread::spawn(move || {
            for stream in http.incoming().flatten() {
                let log = Arc::clone(&requests);
                std::thread::spawn(move || respond(stream, &log));
            }
        });
        std::thread::spawn(move || resolve(&dns, ip, &queries));
        host.sh(&format!("echo nameserver {ip} > resolv.conf; mount --bind resolv.conf /etc/resolv.conf")).unwrap();
        let registry = Registry::on(laptop, host.machines.home()).unwrap();
        registry.push_on(laptop, &images::web().unwrap().command(&["8080"]), "library/pulled:1").unwrap();
        Self { log, _registry: registry }
    }

    /// The first line of each connection, and `DNS NAME` for each query, since the last call.
    pub fn take_log(&self) -> Vec<String> {
        std::mem::take(&mut self.log.lock().unwrap())
    }
}

/// Asks for a token, and then redirects to the real registry on the host's loopback address.
fn respond(mut stream: TcpStream, log: &Mutex<Vec<String>>) {
    let mut buffer = [0; 4096];
    let length = stream.read(&mut buffer).unwrap_or(0);
    let request = String::from_utf8_lossy(&buffer[..length]);
    log.lock().unwrap().push(request.lines().next().unwrap_or_default().to_owned());
    log.lock().unwrap().extend(request.contains(LOGIN).then(|| "LOGIN".to_owned()));
    let (head, body) = match request.split([' ', '?']).nth(1).unwrap_or_default() {
        path if path.starts_with("/samples/") => {
            ("200 OK".to_owned(), std::fs::read(path.replace("/samples", SAMPLES)).unwrap())
        }
        path if path.starts_with("/token") => ("200 OK".to_owned(), r#"{"token":"granted"}"#.into()),
        path if request.contains("Bearer granted") => {
            (format!("307 Moved\r\nlocation: http://{ADDRESS}{path}"), Vec::new())
        }
        _ => ("401 Unauthorized\r\nwww-authenticate: Bearer realm=\"http://world.test/token\"".to_owned(), Vec::new()),
    };
    drop(write!(stream, "HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len()));
    drop(stream.write_all(&body));
}

fn resolve(socket: &UdpSocket, ip: Ipv4Addr, log: &Mutex<Vec<String>>) {
    const HEADER: usize = 12;
    let mut query = [0; 512];
    while let Ok((_, client)) = socket.recv_from(&mut query) {
        let (mut labels, mut end) = (Vec::new(), HEADER);
        while query[end] != 0 {
            labels.push(String::from_utf8_lossy(&query[end + 1..][..query[end].into()]));
            end += usize::from(query[end]) + 1;
        }
        log.lock().unwrap().push(format!("DNS {}", labels.join(".")));
        let is_ipv4 = query[end + 2] == 1;
        let counts = [0x81, 0x80, 0, 1, 0, is_ipv4.into(), 0, 0, 0, 0];
        let mut response = [&query[..2], &counts, &query[HEADER..end + 5]].concat();
        if is_ipv4 {
            // An A record for the name in the question.
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4].into_iter().chain(ip.octets()));
        }
        drop(socket.send_to(&response, client));
    }
}
