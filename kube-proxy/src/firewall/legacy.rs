//! iptables-legacy's filter table. It is read from the kernel, which is cheap enough to poll, and changed with the
//! `iptables` program, which takes the lock that other writers use.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use anyhow::{Context, Result, bail};
use nft::{Family, Ip, Policy};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use super::marks::ACCEPT_MARK;
use super::model::{Backend, Base, Chain, Field, Rule, Step, Table, Verdict, filter_hook};
use super::plan::Edit;
use super::program;
use super::xtables::{self, text, u16_at, u32_at};

const TABLE: &str = "filter";
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
/// Offsets in `struct ipt_getinfo`, and its size.
const INFO_HOOK_ENTRIES: usize = 36;
const INFO_UNDERFLOWS: usize = 56;
const INFO_SIZE: usize = 80;
const INFO_LEN: usize = 84;
/// Offsets in `struct ipt_get_entries`.
const ENTRIES_SIZE: usize = 32;
const ENTRIES_START: usize = 40;
/// A match or target starts with its size (2 bytes), name (29) and revision (1).
const EXTENSION_DATA: usize = 32;
/// The table can be replaced between the request for its size and the one for its entries.
const ATTEMPTS: usize = 16;

/// Where `struct ipt_entry` and `struct ip6t_entry` differ, and the names that go with each.
struct Layout {
    /// The offset of the source address in a packet, and its length.
    source: usize,
    address: usize,
    /// Offsets in an entry. That of the next entry follows that of the target, and the inversions follow the flags.
    flags: usize,
    target: usize,
    matches: usize,
    /// Bits of the flags.
    fragment: u8,
    goto: u8,
    names_file: &'static str,
    /// The legacy variant, and the name that it has where there is no other.
    programs: [&'static str; 2],
}

fn layout(ip: Ip) -> Layout {
    match ip {
        Ip::V4 => Layout {
            source: 12,
            address: 4,
            flags: 82,
            target: 88,
            matches: 112,
            fragment: 1,
            goto: 2,
            names_file: "/proc/thread-self/net/ip_tables_names",
            programs: ["iptables-legacy", "iptables"],
        },
        Ip::V6 => Layout {
            source: 8,
            address: 16,
            flags: 131,
            target: 140,
            matches: 168,
            fragment: 0,
            goto: 4,
            names_file: "/proc/thread-self/net/ip6_tables_names",
            programs: ["ip6tables-legacy", "ip6tables"],
        },
    }
}

/// Whether the table exists in this network namespace. Asking the kernel for it directly would create it.
pub fn is_in_use(ip: Ip) -> io::Result<bool> {
    match util::fs::read_to_string(layout(ip).names_file) {
        // Only the namespace's root can read the file, and only root could change the table.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
        names => Ok(names?.is_some_and(|names| names.lines().any(|name| name == TABLE))),
    }
}

pub fn read(ip: Ip) -> Result<Option<Table>> {
    if !is_in_use(ip)? {
        return Ok(None);
    }
    let (family, domain, level) = match ip {
        Ip::V4 => (Family::Ip, AddressFamily::Inet, libc::IPPROTO_IP),
        Ip::V6 => (Family::Ip6, AddressFamily::Inet6, libc::IPPROTO_IPV6),
    };
    let fd = socket(domain, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw)?;
    for _ in 0..ATTEMPTS {
        let info = get(&fd, level, GET_INFO, request(INFO_LEN))?;
        let size = u32_at(&info, INFO_SIZE).context("short response")?;
        let mut entries = request(ENTRIES_START + size as usize);
        entries[ENTRIES_SIZE..ENTRIES_SIZE + 4].copy_from_slice(&size.to_ne_bytes());
        let entries = match get(&fd, level, GET_ENTRIES, entries) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            entries => entries?,
        };
        if get(&fd, level, GET_INFO, request(INFO_LEN))? == info {
            let chains = parse(&layout(ip), &info, &entries[ENTRIES_START..]).context("malformed table")?;
            return Ok(Some(Table { id: nft::Table::new(family, TABLE), backend: Backend::Legacy, chains }));
        }
    }
    bail!("the table changed during each of {ATTEMPTS} attempts")
}

fn request(len: usize) -> Vec<u8> {
    let mut bytes = TABLE.as_bytes().to_vec();
    bytes.resize(len, 0);
    bytes
}

fn get(fd: &OwnedFd, level: i32, option: i32, mut buffer: Vec<u8>) -> io::Result<Vec<u8>> {
    let mut len = libc::socklen_t::try_from(buffer.len()).map_err(io::Error::other)?;
    // SAFETY: the pointer and `len` describe `buffer`, which outlives the call.
    let result = unsafe { libc::getsockopt(fd.as_raw_fd(), level, option, buffer.as_mut_ptr().cast(), &raw mut len) };
    if result == 0 { Ok(buffer) } else { Err(io::Error::last_os_error()) }
}

/// One `struct ipt_entry`.
struct Entry<'a> {
    offset: usize,
    /// Without the target.
    bytes: &'a [u8],
    target: String,
    target_data: &'a [u8],
}

/// A built-in chain ends with its policy. Another chain starts after an `ERROR` entry that has its name.
fn parse(layout: &Layout, info: &[u8], blob: &[u8]) -> Option<BTreeMap<String, Chain>> {
    let mut entries = Vec::new();
    let mut offset = 0;
    while offset < blob.len() {
        let len = usize::from(u16_at(blob, offset + layout.target + 2)?);
        let whole = blob.get(offset..offset + len)?;
        let (bytes, target) = whole.split_at_checked(usize::from(u16_at(whole, layout.target)?))?;
        let (name, target_data) = (text(target.get(2..EXTENSION_DATA - 1)?), target.get(EXTENSION_DATA..)?);
        entries.push(Entry { offset, bytes, target: name, target_data });
        offset += len;
    }
    let headers = entries.windows(2).filter(|pair| pair[0].target == "ERROR");
    let mut names: BTreeMap<usize, String> = headers.map(|pair| (pair[1].offset, text(pair[0].target_data))).collect();
    let mut policies = BTreeMap::new();
    for (number, name) in [(1, "INPUT"), (2, "FORWARD"), (3, "OUTPUT")] {
        let offset = |array: usize| Some(u32_at(info, array + 4 * number as usize)? as usize);
        names.insert(offset(INFO_HOOK_ENTRIES)?, name.to_owned());
        policies.insert(offset(INFO_UNDERFLOWS)?, filter_hook(number)?);
    }
    let mut chains: BTreeMap<String, Chain> = BTreeMap::new();
    for entry in entries.iter().filter(|entry| entry.target != "ERROR") {
        let (_, name) = names.range(..=entry.offset).next_back()?;
        let (chain, rule) = (chains.entry(name.clone()).or_default(), rule(layout, entry, &names)?);
        match policies.get(&entry.offset) {
            Some(&hook) => {
                let policy =
                    if rule.steps.contains(&Step::Verdict(Verdict::Deny)) { Policy::Drop } else { Policy::Accept };
                chain.base = Some(Base { hook, policy });
            }
            None => chain.rules.push(rule),
        }
    }
    Some(chains)
}

/// An entry starts with `struct ipt_ip`: addresses, their masks, links, their masks, protocol, flags and inversions.
fn rule(layout: &Layout, entry: &Entry<'_>, names: &BTreeMap<usize, String>) -> Option<Rule> {
    let (ip, len) = (entry.bytes.get(..layout.matches)?, layout.address);
    let address = |index: usize| &ip[index * len..][..len];
    let link = |index: usize| &ip[4 * len + index * 16..][..16];
    let protocol = u8::try_from(u16_at(ip, 4 * len + 64)?).ok()?;
    let (flags, inverts) = (ip[layout.flags], ip[layout.flags + 1]);
    let tests: [(Field, &[u8], &[u8], u8); 5] = [
        (Field::Network { offset: layout.source, len }, address(0), address(2), 0x08),
        (Field::Network { offset: layout.source + len, len }, address(1), address(3), 0x10),
        (Field::InName, link(0), link(2), 0x01),
        (Field::OutName, link(1), link(3), 0x02),
        (Field::Protocol, &[protocol], &[if protocol == 0 { 0 } else { 0xff }], 0x40),
    ];
    let mut rule = Rule::default();
    for (field, value, mask, invert) in tests {
        if mask.iter().any(|byte| *byte != 0) || inverts & invert != 0 {
            rule.steps.push(Step::equals(field, value, mask, inverts & invert != 0));
        }
    }
    rule.steps.extend((flags & layout.fragment != 0 && inverts & 0x20 == 0).then_some(Step::Never));
    let mut matches = &entry.bytes[layout.matches..];
    while !matches.is_empty() {
        let (one, rest) = matches.split_at_checked(usize::from(u16_at(matches, 0)?))?;
        let (header, data) = one.split_at_checked(EXTENSION_DATA)?;
        xtables::add_match(&mut rule, &text(&header[2..EXTENSION_DATA - 1]), header[EXTENSION_DATA - 1], data);
        matches = rest;
    }
    if !entry.target.is_empty() {
        rule.steps.extend(xtables::target(&entry.target));
        return Some(rule);
    }
    // The standard target is a negative verdict or the offset to jump to. A rule without `-j` jumps to the next one.
    let verdict = match u32_at(entry.target_data, 0)? as i32 {
        -1 => Some(Verdict::Deny),
        -2 => Some(Verdict::Accept),
        -4 => Some(Verdict::Queue),
        ..0 => Some(Verdict::Return),
        to if flags & layout.goto == 0 => names.get(&(to as usize)).cloned().map(Verdict::Jump),
        to => names.get(&(to as usize)).cloned().map(Verdict::Goto),
    };
    rule.steps.extend(verdict.map(Step::Verdict));
    Some(rule)
}

/// Rules are deleted by content, so a concurrent change can at worst misplace ours until the next poll.
pub fn apply(table: &Table, edit: &Edit, comment: &str) -> Result<()> {
    let program = program_name(layout(if table.id.family == Family::Ip6 { Ip::V6 } else { Ip::V4 }).programs)?;
    let mark = format!("{ACCEPT_MARK:#x}/{ACCEPT_MARK:#x}");
    let rule = ["-m", "mark", "--mark", &mark, "-m", "comment", "--comment", comment, "-j", "ACCEPT"];
    let run = |words: &[&str]| program::run(program, &[&["--wait", "5"], words, &rule].concat());
    for _ in &edit.delete {
        run(&["-D", &edit.chain])?;
    }
    if let Some(index) = edit.insert_before {
        let deleted_before = edit.delete.iter().filter(|deleted| **deleted < index).count();
        run(&["-I", &edit.chain, &(index - deleted_before + 1).to_string()])?;
    }
    Ok(())
}

/// Distributions that have only the legacy variant call it `iptables`.
fn program_name([legacy, plain]: [&'static str; 2]) -> Result<&'static str> {
    if program::find(legacy).is_some() {
        return Ok(legacy);
    }
    match program::run(plain, &["--version"]) {
        Ok(version) if !version.contains("nf_tables") => Ok(plain),
        _ => bail!("{legacy} is not installed"),
    }
}
