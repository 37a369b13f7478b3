//! Reads other programs' nftables tables, and adds our rule to their chains. This includes iptables-nft's tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use nft::netlink::Attrs;
use nft::{Batch, Connection, Expr, Family, RuleInfo, TableInfo};
use util::sort::Sort;

use super::marks::ACCEPT_MARK;
use super::model::{Backend, Base, Chain, Element, Field, OWN_PREFIX, Range, Rule, Step, Table, Verdict, filter_hook};
use super::plan::Edit;
use super::xtables;

/// A larger set is a blocklist, and a lookup in it counts as unknown.
const MAX_ELEMENTS: usize = 10_000;
/// Any transaction between the check of a chain and ours makes ours fail.
const ATTEMPTS: usize = 50;

/// The tables that can filter traffic of this IP version to, from or through this machine.
pub fn read(ip: nft::Ip) -> Result<Vec<Table>, nft::Error> {
    let mut conn = Connection::open()?;
    let mut infos = conn.tables()?;
    // firewalld's other tables exist only while it reloads or is in panic mode.
    let is_skipped = |name: &str| name.starts_with(OWN_PREFIX) || name.starts_with("firewalld_");
    let other = if ip == nft::Ip::V4 { Family::Ip6 } else { Family::Ip };
    infos.retain(|info| !info.is_dormant && info.table.family != other && !is_skipped(&info.table.name));
    if infos.is_empty() {
        return Ok(Vec::new());
    }
    let all_chains = conn.chains(None)?;
    let mut tables = Vec::new();
    for TableInfo { table: id, is_owned, .. } in infos {
        let own = all_chains.iter().filter(|chain| chain.family == id.family.number() && chain.table == id.name);
        let chains = own.map(|chain| {
            // iptables-nft gives the mangle table's OUTPUT the type `route`.
            let hook = chain.hook.as_ref().filter(|(_, _, kind, _)| kind != "nat");
            let base =
                hook.and_then(|(number, _, _, policy)| Some(Base { hook: filter_hook(*number)?, policy: *policy }));
            (chain.name.clone(), Chain { base, rules: Vec::new() })
        });
        let backend = if is_owned { Backend::Owned } else { Backend::Nftables };
        let mut table = Table { chains: chains.collect(), id, backend };
        if table.base_chains().next().is_some() {
            read_rules(&mut conn, &mut table)?;
            tables.push(table);
        }
    }
    Ok(tables)
}

fn read_rules(conn: &mut Connection, table: &mut Table) -> Result<(), nft::Error> {
    let mut sets: BTreeMap<String, Option<Arc<[Element]>>> = BTreeMap::new();
    for info in conn.rules(&table.id, None)? {
        let mut outcome = Ok(());
        let mut set = |name: &str| {
            let read = || match conn.raw_elements(&table.id, name, MAX_ELEMENTS) {
                Ok(raw) => raw.map(|raw| elements(&raw)),
                // A set that was deleted meanwhile is unknown, and its notification causes another read.
                Err(error) if error.is_not_found() => None,
                Err(error) => {
                    outcome = Err(error);
                    None
                }
            };
            sets.entry(name.to_owned()).or_insert_with(read).clone()
        };
        let rule = rule(&info, &mut set);
        outcome?;
        if let Some(chain) = table.chains.get_mut(&info.chain) {
            chain.rules.push(rule);
        }
    }
    Ok(())
}

type Sets<'a> = &'a mut dyn FnMut(&str) -> Option<Arc<[Element]>>;

fn rule(info: &RuleInfo, sets: Sets<'_>) -> Rule {
    let mut rule = Rule { handle: info.handle, comment: info.comment.clone(), steps: Vec::new() };
    for (_, expression) in Attrs(&info.expressions) {
        let name = Attrs(expression).get_str(1).unwrap_or_default();
        let data = Attrs(expression).nested(2).unwrap_or(Attrs(&[]));
        match name {
            "match" => {
                let revision = data.get_u32(2).and_then(|number| u8::try_from(number).ok()).unwrap_or(u8::MAX);
                let (name, info) = (data.get_str(1).unwrap_or_default(), data.get(3).unwrap_or_default());
                xtables::add_match(&mut rule, name, revision, info);
            }
            "target" => rule.steps.extend(xtables::target(data.get_str(1).unwrap_or_default())),
            "counter" => {}
            // Without NFT_LIMIT_F_INV, a limit matches ordinary traffic.
            "limit" if data.get_u32(5).unwrap_or(0) & 1 == 0 => {}
            _ => rule.steps.push(step(name, data, sets).unwrap_or(Step::Unknown)),
        }
    }
    rule
}

/// The attribute numbers are those of `linux/netfilter/nf_tables.h`.
fn step(name: &str, data: Attrs<'_>, sets: Sets<'_>) -> Option<Step> {
    let register = |attr| match data.get_u32(attr)? as usize {
        number @ 1..=4 => Some((number - 1) * 16),
        number @ 8..=23 => Some((number - 8) * 4),
        _ => None,
    };
    let value = |attr| Some(data.nested(attr)?.get(1)?.to_vec());
    Some(match name {
        "payload" | "meta" | "ct" | "fib" => Step::Load { field: field(name, data)?, register: register(1)? },
        "bitwise" => Step::Bitwise { from: register(1)?, to: register(2)?, mask: value(4)?, xor: value(5)? },
        "cmp" => {
            let (operator, value) = (data.get_u32(2)?, value(3)?);
            // The operators are ==, !=, <, <=, >, >=.
            let range = match operator {
                0 | 1 => Range::only(&value),
                2 | 5 => Range { last: vec![0xff; value.len()], first: value },
                _ => Range { first: vec![0; value.len()], last: value },
            };
            Step::Compare { register: register(1)?, range, invert: matches!(operator, 1 | 2 | 4) }
        }
        "range" => {
            let range = Range { first: value(3)?, last: value(4)? };
            Step::Compare { register: register(1)?, range, invert: data.get_u32(2)? == 1 }
        }
        // A destination register other than the verdict's belongs to a map of values.
        "lookup" if data.get_u32(3).unwrap_or(0) == 0 => {
            let invert = data.get_u32(5).unwrap_or(0) & 1 != 0;
            Step::Lookup { register: register(2)?, set: sets(data.get_str(1)?)?, invert }
        }
        "immediate" => Step::Verdict(verdict(data.nested(2)?)?),
        "reject" => Step::Verdict(Verdict::Deny),
        "queue" => Step::Verdict(Verdict::Queue),
        "log" => Step::Log,
        "limit" => Step::Never,
        _ => return None,
    })
}

fn field(name: &str, data: Attrs<'_>) -> Option<Field> {
    let number = |attr| data.get_u32(attr).map(|number| number as usize);
    Some(match (name, data.get_u32(2)?) {
        ("payload", 1) => Field::Network { offset: number(3)?, len: number(4)? },
        ("payload", 2) => Field::Transport { offset: number(3)?, len: number(4)? },
        ("meta", 1) => Field::EtherType,
        ("meta", 3) => Field::Mark,
        ("meta", 4) => Field::InIndex,
        ("meta", 5) => Field::OutIndex,
        ("meta", 6) => Field::InName,
        ("meta", 7) => Field::OutName,
        ("meta", 15) => Field::Family,
        ("meta", 16) => Field::Protocol,
        ("meta", 19) => Field::PacketType,
        ("ct", 0) => Field::State,
        ("ct", 2) => Field::Status,
        // NFT_FIB_RESULT_ADDRTYPE of NFTA_FIB_F_DADDR.
        ("fib", 3) if number(3)? & 2 != 0 => Field::DestinationType,
        _ => return None,
    })
}

fn verdict(data: Attrs<'_>) -> Option<Verdict> {
    let verdict = data.nested(2)?;
    let chain = || verdict.get_str(2).map(str::to_owned);
    Some(match verdict.get_u32(1)? as i32 {
        libc::NF_DROP => Verdict::Deny,
        libc::NF_ACCEPT => Verdict::Accept,
        libc::NFT_JUMP => Verdict::Jump(chain()?),
        libc::NFT_GOTO => Verdict::Goto(chain()?),
        libc::NFT_RETURN => Verdict::Return,
        _ => return None,
    })
}

/// The kernel lists an interval as a start and an exclusive end, or, in a concatenation, as one element with both.
fn elements(raw: &[Vec<u8>]) -> Arc<[Element]> {
    const KEY: u16 = 1;
    const EXPIRATION: u16 = 5;
    const KEY_END: u16 = 10;
    let key = |attrs: Attrs<'_>, attr| Some(attrs.nested(attr)?.get(1)?.to_vec());
    let (ends, starts): (Vec<Attrs<'_>>, Vec<_>) =
        raw.iter().map(|one| Attrs(one)).partition(|one| one.get_u32(3).unwrap_or(0) & 1 != 0);
    let mut ends: Vec<Vec<u8>> = ends.into_iter().filter_map(|end| key(end, KEY)).collect();
    ends.sort_unstable();
    let parts = |attrs| match (key(attrs, KEY), key(attrs, KEY_END)) {
        (None, _) => Vec::new(),
        // Each part of a concatenation is padded to four bytes.
        (Some(first), Some(last)) => {
            first.chunks(4).zip(last.chunks(4)).map(|(a, b)| Range { first: a.to_vec(), last: b.to_vec() }).collect()
        }
        (Some(first), None) if ends.is_empty() => vec![Range::only(&first)],
        (Some(first), None) => {
            let end = ends.get(ends.partition_point(|end| *end <= first));
            vec![Range { last: end.map_or_else(|| vec![0xff; first.len()], |end| predecessor(end)), first }]
        }
    };
    let element = |attrs| Element {
        parts: parts(attrs),
        verdict: attrs.nested(2).and_then(verdict),
        expires: attrs.get(EXPIRATION).is_some(),
    };
    let mut elements: Vec<Element> = starts.into_iter().map(element).collect();
    elements.order_by_key(|element| element.parts.is_empty());
    elements.into()
}

fn predecessor(value: &[u8]) -> Vec<u8> {
    let mut bytes = value.to_vec();
    for byte in bytes.iter_mut().rev() {
        *byte = byte.wrapping_sub(1);
        if *byte != 0xff {
            break;
        }
    }
    bytes
}

/// Applies an edit in one transaction. Returns `false` if the chain is no longer as it was read.
pub fn apply(table: &Table, edit: &Edit, comment: &str) -> Result<bool> {
    let native = nft::Rule::new().mark_has(ACCEPT_MARK).counter().accept();
    if !table.is_iptables() {
        return commit(table, edit, &native, comment);
    }
    let compatible = nft::Rule { exprs: vec![Expr::XtMark(ACCEPT_MARK)], comment: None }.counter().accept();
    match commit(table, edit, &compatible, comment) {
        // This kernel has no iptables matches, so the table is not iptables' after all.
        Err(error) if error.downcast_ref().is_some_and(nft::Error::is_not_found) => {
            commit(table, edit, &native, comment)
        }
        result => result,
    }
}

fn commit(table: &Table, edit: &Edit, rule: &nft::Rule, comment: &str) -> Result<bool> {
    let rules = &table.chains.get(&edit.chain).context("the chain was not read")?.rules;
    let handle = |index: usize| rules.get(index).map(|rule| rule.handle);
    let mut conn = Connection::open()?;
    for _ in 0..ATTEMPTS {
        // A recreated table reuses its handles, so a stale one could delete another program's rule.
        let generation = conn.generation()?;
        let current = conn.rules(&table.id, Some(&edit.chain))?;
        let is_same = |(now, read): (&RuleInfo, &Rule)| now.handle == read.handle && comment_of(now) == read.comment;
        if current.len() != rules.len() || !current.iter().zip(rules).all(is_same) {
            return Ok(false);
        }
        let mut batch = Batch::at_generation(&table.id, generation);
        if let Some(index) = edit.insert_before {
            batch.insert_rule(&edit.chain, handle(index), rule, Some(comment));
        }
        edit.delete.iter().filter_map(|index| handle(*index)).for_each(|it| batch.delete_rule(&edit.chain, it));
        match conn.apply(batch) {
            Err(error) if error.errno() == Some(libc::ERESTART) => {}
            result => return Ok(result.map(|()| true)?),
        }
    }
    bail!("the ruleset changed during each of {ATTEMPTS} attempts")
}

fn comment_of(info: &RuleInfo) -> Option<String> {
    rule(info, &mut |_| None).comment
}
