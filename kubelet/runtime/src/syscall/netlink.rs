//! rtnetlink, as much as a Pod's network needs: links, addresses, routes, neighbours, many requests in one write.
//! A socket stays in the network namespace in which it was opened.

mod bridge;

use std::io;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::os::fd::RawFd;

use netlink::{Attrs, Protocol, Writer, messages};
use nix::errno::Errno;

pub use bridge::{Link, Route};

/// The largest datagram that the kernel sends in a dump.
const DATAGRAM: usize = 32 * 1024;
const IFINFOMSG: usize = 16;
const VETH_INFO_PEER: u16 = 1;
const IFA_FLAGS: u16 = 8;
const REQUEST: u16 = libc::NLM_F_REQUEST as u16;
const ACK: u16 = libc::NLM_F_ACK as u16;
const NEW: u16 = (libc::NLM_F_CREATE | libc::NLM_F_EXCL) as u16;
const REPLACE: u16 = (libc::NLM_F_CREATE | libc::NLM_F_REPLACE) as u16;

pub type Mac = [u8; 6];

/// Requests that are sent together and applied in their order.
#[derive(Default)]
pub struct Batch {
    writer: Writer,
    /// What each request is, for the error.
    subjects: Vec<String>,
}

/// One end of a veth pair to be made.
pub struct VethEnd<'a> {
    pub name: &'a str,
    pub mac: Mac,
}

impl Batch {
    fn message(&mut self, kind: u16, flags: u16, subject: String, body: impl FnOnce(&mut Writer)) {
        self.writer.begin_message(kind, REQUEST | ACK | flags, self.subjects.len() as u32);
        body(&mut self.writer);
        self.writer.end();
        self.subjects.push(subject);
    }

    /// A veth pair: `here`, which is up, in the socket's namespace, `there` in the one behind `namespace`, or here too.
    /// The kernel cannot have the far end up before the pair is whole.
    pub fn veth(&mut self, here: &VethEnd<'_>, there: &VethEnd<'_>, namespace: Option<RawFd>, mtu: u32) {
        let subject = format!("make link {} with peer {}", here.name, there.name);
        self.message(libc::RTM_NEWLINK, NEW, subject, |out| {
            link_header(out, 0, libc::IFF_UP as u32);
            link_attributes(out, here, mtu);
            out.nested(libc::IFLA_LINKINFO, |out| {
                out.attr(libc::IFLA_INFO_KIND, b"veth");
                out.nested(libc::IFLA_INFO_DATA, |out| {
                    out.nested(VETH_INFO_PEER, |out| {
                        link_header(out, 0, 0);
                        link_attributes(out, there, mtu);
                        if let Some(namespace) = namespace {
                            out.attr(libc::IFLA_NET_NS_FD, &(namespace as u32).to_ne_bytes());
                        }
                    });
                });
            });
        });
    }

    pub fn link_up(&mut self, name: &str) {
        self.message(libc::RTM_NEWLINK, 0, format!("set link {name} up"), |out| {
            link_header(out, 0, libc::IFF_UP as u32);
            out.attr_str(libc::IFLA_IFNAME, name);
        });
    }

    pub fn delete_link(&mut self, name: &str) {
        self.message(libc::RTM_DELLINK, 0, format!("delete link {name}"), |out| {
            link_header(out, 0, 0);
            out.attr_str(libc::IFLA_IFNAME, name);
        });
    }

    /// A single address on the link. An IPv6 address is usable at once, without duplicate address detection.
    pub fn address(&mut self, index: u32, address: impl Into<IpAddr>) {
        let address = address.into();
        let (family, bits) = family_and_bits(address);
        self.message(libc::RTM_NEWADDR, REPLACE, format!("add address {address}/{bits}"), |out| {
            out.append(&[family, bits, 0, 0]);
            out.append(&index.to_ne_bytes());
            out.attr(libc::IFA_LOCAL, &nft::octets(address));
            out.attr(libc::IFA_ADDRESS, &nft::octets(address));
            if address.is_ipv6() {
                out.attr(IFA_FLAGS, &(libc::IFA_F_NODAD | libc::IFA_F_NOPREFIXROUTE).to_ne_bytes());
            }
        });
    }

    /// `destination` is on the link itself; packets to it carry `source` unless the sender chose.
    pub fn link_route(&mut self, index: u32, destination: impl Into<IpAddr>, source: Option<IpAddr>) {
        let destination = destination.into();
        let (family, bits) = family_and_bits(destination);
        self.message(libc::RTM_NEWROUTE, REPLACE, format!("add route to {destination}/{bits}"), |out| {
            route_header(out, family, bits, libc::RT_SCOPE_LINK);
            out.attr(libc::RTA_DST, &nft::octets(destination));
            out.attr(libc::RTA_OIF, &index.to_ne_bytes());
            if let Some(source) = source {
                out.attr(libc::RTA_PREFSRC, &nft::octets(source));
            }
        });
    }

    pub fn default_route(&mut self, index: u32, gateway: impl Into<IpAddr>) {
        let gateway = gateway.into();
        self.message(libc::RTM_NEWROUTE, REPLACE, format!("add default route via {gateway}"), |out| {
            route_header(out, family_and_bits(gateway).0, 0, libc::RT_SCOPE_UNIVERSE);
            out.attr(libc::RTA_GATEWAY, &nft::octets(gateway));
            out.attr(libc::RTA_OIF, &index.to_ne_bytes());
        });
    }

    /// `address` is at `mac` on the link, for good: no ARP or neighbour discovery.
    pub fn neighbour(&mut self, index: u32, address: impl Into<IpAddr>, mac: Mac) {
        let address = address.into();
        self.message(libc::RTM_NEWNEIGH, REPLACE, format!("add neighbour {address}"), |out| {
            out.append(&[family_and_bits(address).0, 0, 0, 0]);
            out.append(&index.to_ne_bytes());
            out.append(&libc::NUD_PERMANENT.to_ne_bytes());
            out.append(&[0, 0]);
            out.attr(libc::NDA_DST, &nft::octets(address));
            out.attr(libc::NDA_LLADDR, &mac);
        });
    }
}

fn family_and_bits(address: IpAddr) -> (u8, u8) {
    if address.is_ipv4() { (libc::AF_INET as u8, 32) } else { (libc::AF_INET6 as u8, 128) }
}

fn link_header(out: &mut Writer, index: i32, up: u32) {
    out.append(&[libc::AF_UNSPEC as u8, 0, 0, 0]);
    out.append(&index.to_ne_bytes());
    out.append(&up.to_ne_bytes());
    out.append(&up.to_ne_bytes());
}

fn link_attributes(out: &mut Writer, end: &VethEnd<'_>, mtu: u32) {
    out.attr_str(libc::IFLA_IFNAME, end.name);
    out.attr(libc::IFLA_ADDRESS, &end.mac);
    out.attr(libc::IFLA_MTU, &mtu.to_ne_bytes());
}

fn route_header(out: &mut Writer, family: u8, prefix: u8, scope: u8) {
    let (table, protocol, kind) = (libc::RT_TABLE_MAIN, libc::RTPROT_STATIC, libc::RTN_UNICAST);
    out.append(&[family, prefix, 0, 0, table, protocol, scope, kind, 0, 0, 0, 0]);
}

/// A netlink socket of the network namespace that the thread was in when it opened it.
pub struct Socket(netlink::Socket);

impl Socket {
    pub fn open() -> io::Result<Socket> {
        Ok(Socket(netlink::Socket::open(Protocol::NetlinkRoute)?))
    }

    /// Sends the batch and waits for every answer; the error names the first request that failed.
    pub fn apply(&self, batch: &Batch) -> io::Result<()> {
        self.0.send(batch.writer.bytes())?;
        let mut first = Ok(());
        let mut open = batch.subjects.len();
        while open > 0 {
            let mut buffer = [0u8; 8192];
            for message in messages(self.0.receive(&mut buffer)?) {
                let Some((code, _)) = message.error() else { continue };
                open = open.saturating_sub(1);
                if code != 0 && first.is_ok() {
                    let errno = Errno::from_raw(code);
                    let subject = batch.subjects.get(message.seq as usize).map_or("request", String::as_str);
                    first = Err(io::Error::new(io::Error::from(errno).kind(), format!("{subject}: {errno}")));
                }
            }
        }
        first
    }

    /// The link's index.
    pub fn index(&self, name: &str) -> io::Result<u32> {
        Ok(self.link(name)?.ok_or(Errno::ENODEV)?.index)
    }

    /// Names of all links that begin with `prefix`.
    pub fn links(&self, prefix: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        self.dump(libc::RTM_GETLINK, &[0; IFINFOMSG], |body| {
            names.extend(link_name(body).filter(|name| name.starts_with(prefix)));
        })?;
        Ok(names)
    }

    /// Calls `each` with the body of every message in a dump. `header` selects what is dumped.
    fn dump(&self, kind: u16, header: &[u8], mut each: impl FnMut(&[u8])) -> io::Result<()> {
        self.request(kind, libc::NLM_F_DUMP as u16, |out| out.append(header))?;
        let mut buffer = vec![0; DATAGRAM];
        self.0.receive_dump(&mut buffer, 0, |message| {
            each(message.body);
            ControlFlow::Continue(())
        })?;
        Ok(())
    }

    fn request(&self, kind: u16, flags: u16, body: impl FnOnce(&mut Writer)) -> io::Result<()> {
        let mut request = Writer::default();
        request.begin_message(kind, REQUEST | flags, 0);
        body(&mut request);
        request.end();
        Ok(self.0.send(request.bytes())?)
    }
}

fn read_i32(body: &[u8], at: usize) -> i32 {
    body.get(at..at + 4).and_then(|bytes| bytes.try_into().ok()).map_or(0, i32::from_ne_bytes)
}

fn link_name(body: &[u8]) -> Option<String> {
    let value = Attrs(body.get(IFINFOMSG..)?).get(libc::IFLA_IFNAME)?;
    Some(String::from_utf8_lossy(value.split(|byte| *byte == 0).next()?).into_owned())
}
