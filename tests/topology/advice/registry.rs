//! The registries on the first machine: an open one on port 5000, and one that needs a login on port 5001.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

use anyhow::Result;
use testkit::registry::{ADDRESS, Registry};
use testkit::{Machines, images};

/// User `user` with password `word`.
const LOGIN: &str = "Basic dXNlcjp3b3Jk";

/// Both have `shell:1` and `signed:1`. They serve until the result is dropped.
pub fn start(machines: &Machines) -> Result<Registry> {
    let machine = machines.machine(1);
    let registry = Registry::on(machine, machines.home())?;
    for name in ["shell:1", "signed:1"] {
        registry.push_on(machine, &images::shell()?.file("/name", name.as_bytes(), 0o644), name)?;
    }
    let network = machine.network()?;
    std::thread::spawn(move || {
        testkit::load::enter(&network).unwrap();
        for client in TcpListener::bind("127.0.0.1:5001").unwrap().incoming().flatten() {
            // A client that hangs up retries.
            std::thread::spawn(move || forward(client));
        }
    });
    Ok(registry)
}

/// Passes one request on if it has the login. The repository `failing` has an internal error.
fn forward(mut client: TcpStream) -> std::io::Result<()> {
    let lines = BufReader::new(&client).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let status = if head.first().is_some_and(|line| line.contains("/failing/")) {
        "500 Internal Server Error"
    } else if head.iter().any(|line| line.ends_with(LOGIN)) {
        let mut server = TcpStream::connect(ADDRESS)?;
        write!(server, "{}\r\nConnection: close\r\n\r\n", head.join("\r\n"))?;
        return std::io::copy(&mut server, &mut client).map(drop);
    } else {
        "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"test\""
    };
    write!(client, "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
}
