//! Reads the upstream name servers from a resolv.conf.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::path::Path;

const PORT: u16 = 53;
/// The C library uses no more.
const MAX_SERVERS: usize = 3;
const MAX_FILE_BYTES: u64 = 64 << 10;
/// What the C library queries if the file lists no server.
pub const LOCAL_SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT);

/// Returns the first three usable name servers of the file, leaving out the addresses in `own`.
///
/// # Errors
/// The file cannot be read, or is not a regular file.
pub fn name_servers(path: &Path, own: &[IpAddr]) -> io::Result<Vec<SocketAddr>> {
    // Opening a FIFO would block.
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(parse(&String::from_utf8_lossy(&bytes), own, |link| nix::net::if_::if_nametoindex(link).ok()))
}

/// Whether an error of [`name_servers`] leaves it open what the file lists.
pub fn is_failed_read(error: &io::Error) -> bool {
    error.raw_os_error().is_some() && error.kind() != io::ErrorKind::NotFound
}

fn parse(text: &str, own: &[IpAddr], link_index: impl Fn(&str) -> Option<u32>) -> Vec<SocketAddr> {
    let mut servers = Vec::new();
    for line in text.lines() {
        let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
        let (Some("nameserver"), Some(word)) = (words.next(), words.next()) else { continue };
        let server = address(word, &link_index);
        servers.extend(server.filter(|server| !own.contains(&server.ip()) && !servers.contains(server)));
    }
    servers.truncate(MAX_SERVERS);
    servers
}

/// Parses an address such as `192.0.2.1` or `fe80::1%eth0`.
fn address(word: &str, link_index: impl Fn(&str) -> Option<u32>) -> Option<SocketAddr> {
    let (ip, zone) = word.split_once('%').map_or((word, None), |(ip, zone)| (ip, Some(zone)));
    match ip.parse::<IpAddr>().ok()?.to_canonical() {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => {
            let scope = link_index(zone?).or_else(|| zone?.parse().ok())?;
            Some(SocketAddrV6::new(ip, PORT, 0, scope).into())
        }
        ip => Some(SocketAddr::new(ip, PORT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usable_servers_are_read_from_every_form_of_the_file() {
        let four = "nameserver 192.0.2.1\nnameserver 192.0.2.1\n nameserver ::1 \nnameserver bad\n\
                    nameserver 192.0.2.2\nnameserver 192.0.2.3";
        for (text, expected) in [
            (four, "192.0.2.1:53 [::1]:53 192.0.2.2:53"),
            ("nameserver 10.96.0.10\nnameserver ::ffff:10.96.0.10", ""),
            (
                "nameserver\t192.0.2.1# a\r\n#nameserver 192.0.2.2\r\nnameserver 192.0.2.3;b",
                "192.0.2.1:53 192.0.2.3:53",
            ),
            ("nameserver fe80::1%eth0\nnameserver fe80::2%7", "[fe80::1%2]:53 [fe80::2%7]:53"),
            ("nameserver fe80::1%gone0\nnameserver fe80::1\nnameserver", ""),
        ] {
            let servers = parse(text, &[Ipv4Addr::new(10, 96, 0, 10).into()], |link| (link == "eth0").then_some(2));
            assert_eq!(servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "), expected, "{text}");
        }
    }
}
