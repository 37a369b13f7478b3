//! The sockets that listen in this network namespace, and the processes that own them, from `/proc`.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use crate::model::Protocol;

/// A listening TCP socket, or an unconnected UDP socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Socket {
    pub address: SocketAddr,
    pub inode: u64,
}

/// The owner of a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub name: String,
    pub pid: u32,
}

/// The listeners, or none after an error. Only for a result that improves a message. Blocks.
pub fn read(protocol: Protocol) -> Vec<Socket> {
    list(protocol).unwrap_or_default()
}

/// The listeners in the calling thread's network namespace. SCTP has none. Blocks.
pub(crate) fn list(protocol: Protocol) -> io::Result<Vec<Socket>> {
    let (tables, state) = match protocol {
        Protocol::Tcp => (["tcp", "tcp6"], "0A"),
        Protocol::Udp => (["udp", "udp6"], "07"),
        Protocol::Sctp => return Ok(Vec::new()),
    };
    let mut found = Vec::new();
    for table in tables {
        // A kernel without IPv6 lacks the second table.
        let Some(file) = util::fs::optional(File::open(format!("/proc/thread-self/net/{table}")))? else { continue };
        let mut lines = BufReader::new(file).lines();
        let _header = lines.next().transpose()?;
        for line in lines {
            match parse(&line?, state) {
                Some(socket) => found.push(socket),
                // TCP listeners come first, and a busy machine has a million connections after them.
                None if protocol == Protocol::Tcp => break,
                None => {}
            }
        }
    }
    Ok(found)
}

/// Parses a line of `/proc/net/tcp` and its relatives. Returns `None` for a socket in another state.
fn parse(line: &str, state: &str) -> Option<Socket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    if *fields.get(3)? != state {
        return None;
    }
    let (ip, port) = fields.get(1)?.split_once(':')?;
    // The address is printed as 32-bit words in the machine's byte order.
    let word = |at: usize| Some(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    let address = SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?);
    Some(Socket { address, inode: fields.get(9)?.parse().ok()? })
}

impl Socket {
    /// Reads the open files of every process, so it is slow. The kernel's own sockets have no owner, and processes in
    /// other PID namespaces cannot be seen. The owner only improves a message, so errors are ignored.
    pub fn owner(&self) -> Option<Process> {
        let link = format!("socket:[{}]", self.inode);
        util::fs::list("/proc").ok()?.into_iter().find_map(|process| {
            let pid = process.name.to_str()?.parse().ok()?;
            let files = util::fs::list(process.path.join("fd")).ok()?.into_iter();
            let mut targets = files.filter_map(|file| std::fs::read_link(file.path).ok());
            targets.find(|target| target.as_os_str() == link.as_str())?;
            let name = std::fs::read_to_string(process.path.join("comm")).ok()?;
            Some(Process { name: name.trim().to_owned(), pid })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn only_listeners_are_read_from_the_tcp_table() {
        let parse = |local: &str, state: &str| {
            let line = format!("0: {local} 00000000:0000 {state} 00000000:00000000 00:00000000 00000000 0 0 77 1");
            parse(&line, "0A").map(|socket| format!("{} {}", socket.address, socket.inode))
        };
        assert_eq!(parse("0100007F:192B", "0A").as_deref(), Some("127.0.0.1:6443 77"));
        assert_eq!(parse(&format!("{}:280A", "0".repeat(32)), "0A").as_deref(), Some("[::]:10250 77"));
        assert_eq!(parse("0100007F:192B", "01"), None);
    }
}
