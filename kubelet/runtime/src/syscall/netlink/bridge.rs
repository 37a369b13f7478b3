//! The rtnetlink requests that bridge networks need in addition to those of Pods.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink::{Attrs, Writer, messages};

use super::{Batch, DATAGRAM, IFINFOMSG, Mac, NEW, REPLACE, Socket, VethEnd, link_attributes, link_header, read_i32};

/// The size of `struct rtmsg`.
const RTMSG: usize = 12;
const IFLA_BRPORT_MODE: u16 = 4;
const IFLA_BRPORT_ISOLATED: u16 = 33;
const IFLA_PROP_LIST: u16 = 52;
const IFLA_ALT_IFNAME: u16 = 53;
const RTM_NEWLINKPROP: u16 = 108;

/// A link as the kernel has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub mtu: u32,
    pub is_up: bool,
}

/// An IPv4 route of any table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub destination: Ipv4Addr,
    pub prefix: u8,
    /// The index of the output link, if it has exactly one.
    pub link: Option<u32>,
    pub is_in_main_table: bool,
    /// Whether the destination is this machine.
    pub is_local: bool,
}

impl Batch {
    /// Creates a bridge, which is down.
    pub fn bridge(&mut self, name: &str, mac: Mac, mtu: u32) {
        self.message(libc::RTM_NEWLINK, NEW, format!("create bridge {name}"), |out| {
            link_header(out, 0, 0);
            link_attributes(out, &VethEnd { name, mac }, mtu);
            out.nested(libc::IFLA_LINKINFO, |out| out.attr(libc::IFLA_INFO_KIND, b"bridge"));
        });
    }

    /// Makes a link a port of the bridge with the index `bridge`.
    pub fn join_bridge(&mut self, name: &str, bridge: u32) {
        self.change_link(name, "add to its bridge", |out| out.attr(libc::IFLA_MASTER, &bridge.to_ne_bytes()));
    }

    /// Lets a bridge send a frame back through the port that it arrived on.
    pub fn hairpin(&mut self, name: &str) {
        self.change_link(name, "set hairpin mode", |out| {
            out.nested(libc::IFLA_LINKINFO, |out| {
                out.nested(libc::IFLA_INFO_SLAVE_DATA, |out| out.attr(IFLA_BRPORT_MODE, &[1]));
            });
        });
    }

    /// Keeps a port of a bridge from reaching the other isolated ports.
    pub fn isolate(&mut self, name: &str) {
        self.change_link(name, "isolate", |out| {
            out.nested(libc::IFLA_LINKINFO, |out| {
                out.nested(libc::IFLA_INFO_SLAVE_DATA, |out| out.attr(IFLA_BRPORT_ISOLATED, &[1]));
            });
        });
    }

    /// Gives a link a second name, by which requests find it too. nftables and /proc/sys know only the first.
    pub fn alternative_name(&mut self, name: &str, alternative: &str) {
        self.message(RTM_NEWLINKPROP, NEW, format!("link {name}: add the name {alternative}"), |out| {
            link_header(out, 0, 0);
            out.attr_str(libc::IFLA_IFNAME, name);
            out.nested(IFLA_PROP_LIST, |out| out.attr_str(IFLA_ALT_IFNAME, alternative));
        });
    }

    /// Sets a link's MAC address.
    pub fn mac(&mut self, name: &str, mac: Mac) {
        self.change_link(name, "set the MAC address", |out| out.attr(libc::IFLA_ADDRESS, &mac));
    }

    fn change_link(&mut self, name: &str, operation: &str, attributes: impl FnOnce(&mut Writer)) {
        self.message(libc::RTM_NEWLINK, 0, format!("link {name}: {operation}"), |out| {
            link_header(out, 0, 0);
            out.attr_str(libc::IFLA_IFNAME, name);
            attributes(out);
        });
    }

    /// Adds an address with the route to its subnet.
    pub fn subnet_address(&mut self, index: u32, address: impl Into<IpAddr>, prefix: u8) {
        let address = address.into();
        self.message(libc::RTM_NEWADDR, REPLACE, format!("add address {address}/{prefix}"), |out| {
            let flags = if address.is_ipv6() { libc::IFA_F_NODAD as u8 } else { 0 };
            out.append(&[super::family_and_bits(address).0, prefix, flags, 0]);
            out.append(&index.to_ne_bytes());
            out.attr(libc::IFA_LOCAL, &nft::octets(address));
            out.attr(libc::IFA_ADDRESS, &nft::octets(address));
            if let IpAddr::V4(address) = address {
                let broadcast = address.to_bits() | u32::MAX.checked_shr(prefix.into()).unwrap_or(0);
                out.attr(libc::IFA_BROADCAST, &broadcast.to_be_bytes());
            }
        });
    }
}

impl Socket {
    /// The link with this name, if there is one. The kernel applies a pending change of its carrier first.
    pub fn link(&self, name: &str) -> io::Result<Option<Link>> {
        self.get_link(|out| {
            link_header(out, 0, 0);
            out.attr_str(libc::IFLA_IFNAME, name);
        })
    }

    /// The link with this index, if there is one.
    pub fn link_at(&self, index: u32) -> io::Result<Option<Link>> {
        self.get_link(|out| link_header(out, index.cast_signed(), 0))
    }

    /// The first alternative name of a link, if it exists and has one.
    pub fn alternative_name(&self, name: &str) -> io::Result<Option<String>> {
        let body = self.describe_link(|out| {
            link_header(out, 0, 0);
            out.attr_str(libc::IFLA_IFNAME, name);
        })?;
        let names = body.as_ref().and_then(|body| Attrs(body.get(IFINFOMSG..)?).nested(IFLA_PROP_LIST));
        Ok(names.and_then(|names| names.get_str(IFLA_ALT_IFNAME)).map(str::to_owned))
    }

    fn get_link(&self, selector: impl FnOnce(&mut Writer)) -> io::Result<Option<Link>> {
        Ok(self.describe_link(selector)?.map(|body| Link {
            index: read_i32(&body, 4).cast_unsigned(),
            mtu: number(Attrs(body.get(IFINFOMSG..).unwrap_or_default()), libc::IFLA_MTU).unwrap_or(0),
            is_up: read_i32(&body, 8) & libc::IFF_UP != 0,
        }))
    }

    /// The body of the kernel's message about one link.
    fn describe_link(&self, selector: impl FnOnce(&mut Writer)) -> io::Result<Option<Vec<u8>>> {
        self.request(libc::RTM_GETLINK, 0, selector)?;
        let mut buffer = vec![0; DATAGRAM];
        let message = messages(self.0.receive(&mut buffer)?).next();
        let message = message.ok_or_else(|| io::Error::other("malformed response to a request for a link"))?;
        match message.error() {
            None => Ok(Some(message.body.to_vec())),
            Some((libc::ENODEV, _)) => Ok(None),
            Some((errno, _)) => Err(io::Error::from_raw_os_error(errno)),
        }
    }

    /// The IPv4 routes of all tables. Those to one destination are in the order of their metrics.
    pub fn routes(&self) -> io::Result<Vec<Route>> {
        let (mut header, mut routes) = ([0; RTMSG], Vec::new());
        header[0] = libc::AF_INET as u8;
        self.dump(libc::RTM_GETROUTE, &header, |body| routes.extend(route(body)))?;
        Ok(routes)
    }
}

/// Unlike nf_tables, rtnetlink has its numbers in host byte order.
fn number(attributes: Attrs<'_>, kind: u16) -> Option<u32> {
    Some(u32::from_ne_bytes(*attributes.get(kind)?.first_chunk()?))
}

fn route(body: &[u8]) -> Option<Route> {
    let (&[_, prefix, _, _, table, _, _, kind, ..], attributes) = body.split_first_chunk::<RTMSG>()?;
    let attributes = Attrs(attributes);
    let destination = attributes.get(libc::RTA_DST).and_then(|bytes| bytes.first_chunk::<4>().copied());
    Some(Route {
        destination: destination.unwrap_or_default().into(),
        prefix,
        link: number(attributes, libc::RTA_OIF),
        is_in_main_table: table == libc::RT_TABLE_MAIN,
        is_local: kind == libc::RTN_LOCAL,
    })
}
