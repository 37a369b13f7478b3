//! IP addresses and networks.

use std::any::Any;
use std::net::{IpAddr, Ipv6Addr};

use util::cidr::IpNet;

use super::{Context, Row, text};
use crate::value::{Fault, Opaque, Outcome, Value};

pub const ROWS: &[Row] = &[
    Row::new("ip", "string_to_ip", "(string) -> net.IP", |_, args| Ok(parse_ip(text(&args[0])?)?.into())),
    Row::new("ip", "cidr_ip", "net.CIDR.() -> net.IP", |_, args| Ok(Ip(net(&args[0])?.addr()).into())),
    Row::new("ip.isCanonical", "ip_is_canonical", "(string) -> bool", |_, args| {
        let written = text(&args[0])?;
        Ok(Value::Bool(parse_ip(written)?.0.to_string() == written))
    }),
    Row::new("isIP", "is_ip", "(string) -> bool", |_, args| Ok(Value::Bool(parse_ip(text(&args[0])?).is_ok()))),
    Row::new("string", "ip_to_string", "(net.IP) -> string", |_, args| Ok(ip(&args[0])?.to_string().into())),
    Row::new("family", "ip_family", "net.IP.() -> int", |_, args| {
        Ok(Value::Int(if ip(&args[0])?.is_ipv4() { 4 } else { 6 }))
    }),
    Row::new("isUnspecified", "ip_is_unspecified", "net.IP.() -> bool", |_, args| is(args, |ip| ip.is_unspecified())),
    Row::new("isLoopback", "ip_is_loopback", "net.IP.() -> bool", |_, args| is(args, |ip| ip.is_loopback())),
    Row::new("isLinkLocalMulticast", "ip_is_link_local_multicast", "net.IP.() -> bool", |_, args| {
        is(args, |ip| match ip {
            IpAddr::V4(v4) => v4.octets()[..3] == [224, 0, 0],
            IpAddr::V6(v6) => v6.segments()[0] & 0xff0f == 0xff02,
        })
    }),
    Row::new("isLinkLocalUnicast", "ip_is_link_local_unicast", "net.IP.() -> bool", |_, args| {
        is(args, is_link_local_unicast)
    }),
    Row::new("isGlobalUnicast", "ip_is_global_unicast", "net.IP.() -> bool", |_, args| {
        is(args, |ip| {
            let broadcast = matches!(ip, IpAddr::V4(v4) if v4.is_broadcast());
            !(broadcast || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local_unicast(ip))
        })
    }),
    Row::new("cidr", "string_to_cidr", "(string) -> net.CIDR", |_, args| Ok(parse_cidr(text(&args[0])?)?.into())),
    Row::new("isCIDR", "is_cidr", "(string) -> bool", |_, args| Ok(Value::Bool(parse_cidr(text(&args[0])?).is_ok()))),
    Row::new("string", "cidr_to_string", "(net.CIDR) -> string", |_, args| Ok(net(&args[0])?.to_string().into())),
    Row::new("containsIP", "cidr_contains_ip_string", "net.CIDR.(string) -> bool", contains_ip),
    Row::new("containsIP", "cidr_contains_ip_ip", "net.CIDR.(net.IP) -> bool", contains_ip),
    Row::new("containsCIDR", "cidr_contains_cidr_string", "net.CIDR.(string) -> bool", contains_cidr),
    Row::new("containsCIDR", "cidr_contains_cidr", "net.CIDR.(net.CIDR) -> bool", contains_cidr),
    Row::new("prefixLength", "cidr_prefix_length", "net.CIDR.() -> int", |_, args| {
        Ok(Value::Int(net(&args[0])?.prefix_len().into()))
    }),
    Row::new("masked", "cidr_masked", "net.CIDR.() -> net.CIDR", |_, args| Ok(net(&args[0])?.trunc().into())),
];

/// An address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ip(IpAddr);

impl Opaque for Ip {
    fn type_name(&self) -> &'static str {
        "net.IP"
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        other.as_any().downcast_ref() == Some(self)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn size(&self) -> Option<u64> {
        Some(if self.0.is_ipv4() { 4 } else { 16 })
    }
}

impl Opaque for IpNet {
    fn type_name(&self) -> &'static str {
        "net.CIDR"
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        other.as_any().downcast_ref() == Some(self)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    /// The bytes that its prefix takes.
    fn size(&self) -> Option<u64> {
        Some(self.prefix_len().div_ceil(8).into())
    }
}

impl From<Ip> for Value<'_> {
    fn from(ip: Ip) -> Self {
        Self::Opaque(std::sync::Arc::new(ip))
    }
}

impl From<IpNet> for Value<'_> {
    fn from(cidr: IpNet) -> Self {
        Self::Opaque(std::sync::Arc::new(cidr))
    }
}

fn ip(value: &Value<'_>) -> Result<IpAddr, Fault> {
    value.opaque::<Ip>().map(|ip| ip.0).ok_or_else(Fault::no_such_overload)
}

fn net(value: &Value<'_>) -> Result<IpNet, Fault> {
    value.opaque::<IpNet>().copied().ok_or_else(Fault::no_such_overload)
}

fn is<'a>(args: &[Value<'a>], what: fn(IpAddr) -> bool) -> Outcome<'a> {
    Ok(Value::Bool(what(ip(&args[0])?)))
}

fn is_link_local_unicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.segments()[0] & 0xffc0 == 0xfe80,
    }
}

/// Whether an address is IPv4 written as IPv6, which is not allowed.
fn is_mapped(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some())
}

fn parse_ip(written: &str) -> Result<Ip, Fault> {
    let is_zoned = |(address, zone): (&str, &str)| !zone.is_empty() && address.parse::<Ipv6Addr>().is_ok();
    if written.split_once('%').is_some_and(is_zoned) {
        return Err(Fault::new(format!("IP address {written:?} with zone value is not allowed")));
    }
    match written.parse::<IpAddr>() {
        Ok(address) if is_mapped(address) => {
            Err(Fault::new(format!("IPv4-mapped IPv6 address {written:?} is not allowed")))
        }
        Ok(address) => Ok(Ip(address)),
        Err(_) => {
            let why = format!("ParseAddr({written:?}): {}", why_no_ip(written));
            Err(Fault::new(format!("IP Address {written:?} parse error during conversion from string: {why}")))
        }
    }
}

/// What Go says of a text that is no address.
fn why_no_ip(written: &str) -> String {
    let (why, at) = match written.find(['.', ':', '%']).map(|at| written.as_bytes()[at]) {
        Some(b'.') => why_no_v4(written),
        Some(b':') => why_no_v6(written),
        Some(_) => ("missing IPv6 address", ""),
        None => ("unable to parse IP", ""),
    };
    if at.is_empty() { why.to_owned() } else { format!("{why} (at {at:?})") }
}

/// The same with the text from where it is wrong on, if Go tells that.
fn why_no_v4(written: &str) -> (&'static str, &str) {
    let bytes = written.as_bytes();
    let (mut value, mut digits, mut fields) = (0, 0, 1);
    for (index, byte) in bytes.iter().enumerate() {
        match byte {
            b'0'..=b'9' if digits == 1 && value == 0 => return ("IPv4 field has octet with leading zero", ""),
            b'0'..=b'9' => {
                (value, digits) = (value * 10 + u32::from(byte - b'0'), digits + 1);
                if value > 255 {
                    return ("IPv4 field has value >255", "");
                }
            }
            b'.' if index == 0 || index + 1 == bytes.len() || bytes[index - 1] == b'.' => {
                return ("IPv4 field must have at least one digit", &written[index..]);
            }
            b'.' if fields == 4 => return ("IPv4 address too long", ""),
            b'.' => (value, digits, fields) = (0, 0, fields + 1),
            _ => return ("unexpected character", &written[index..]),
        }
    }
    ("IPv4 address too short", "")
}

fn why_no_v6(written: &str) -> (&'static str, &str) {
    let (mut rest, zone) = written.split_once('%').unwrap_or((written, "none"));
    if zone.is_empty() {
        return ("zone must be a non-empty string", "");
    }
    let mut gap = rest.starts_with("::");
    rest = rest.strip_prefix("::").unwrap_or(rest);
    let mut fields = 0;
    while fields < 8 {
        let digits = rest.bytes().take_while(u8::is_ascii_hexdigit).count();
        match (digits, rest.as_bytes().get(digits)) {
            (5.., _) => return ("each group must have 4 or less digits", rest),
            (0, _) => return ("each colon-separated field must have at least one digit", rest),
            (_, Some(b'.')) if !gap && fields != 6 => {
                return ("embedded IPv4 address must replace the final 2 fields of the address", rest);
            }
            (_, Some(b'.')) if fields > 6 => {
                return ("too many hex fields to fit an embedded IPv4 at the end of the address", rest);
            }
            (_, Some(b'.')) => return why_no_v4(rest),
            (_, Some(b':')) if rest.len() == digits + 1 => {
                return ("colon must be followed by more characters", &rest[digits..]);
            }
            (_, Some(b':')) => rest = &rest[digits + 1..],
            (_, Some(_)) => return ("unexpected character, want colon", &rest[digits..]),
            (_, None) => rest = "",
        }
        fields += 1;
        if let Some(after) = rest.strip_prefix(':') {
            if gap {
                return ("multiple :: in address", rest);
            }
            (gap, rest) = (true, after);
        }
        if rest.is_empty() {
            break;
        }
    }
    match rest {
        "" if gap => ("the :: must expand to at least one field of zeros", ""),
        "" => ("address string too short", ""),
        _ => ("trailing garbage after address", rest),
    }
}

fn parse_cidr(written: &str) -> Result<IpNet, Fault> {
    const DURING: &str = "network address parse error during conversion from string";
    let wrong = |why: &str| Err(Fault::new(format!("{DURING}: {DURING}: netip.ParsePrefix({written:?}): {why}")));
    let Some((address, bits)) = written.rsplit_once('/') else { return wrong("no '/'") };
    let Ok(address) = address.parse::<IpAddr>() else {
        return wrong(&format!("ParseAddr({address:?}): {}", why_no_ip(address)));
    };
    let digits =
        !bits.is_empty() && bits.bytes().all(|b| b.is_ascii_digit()) && (bits.len() == 1 || !bits.starts_with('0'));
    if !digits {
        return wrong(&format!("bad bits after slash: {bits:?}"));
    }
    let Some(network) = bits.parse().ok().and_then(|bits| IpNet::new(address, bits).ok()) else {
        return wrong("prefix length out of range");
    };
    if is_mapped(address) {
        return Err(Fault::new(format!("{DURING}: IPv4-mapped IPv6 address {written:?} is not allowed")));
    }
    Ok(network)
}

fn contains_ip<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    let other = match &args[1] {
        Value::String(written) => parse_ip(written).map_err(|_| Fault::no_such_overload())?.0,
        other => ip(other)?,
    };
    Ok(Value::Bool(net(&args[0])?.contains(&other)))
}

fn contains_cidr<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    let other = match &args[1] {
        Value::String(written) => parse_cidr(written)?,
        other => net(other)?,
    };
    Ok(Value::Bool(net(&args[0])?.contains(&other)))
}
