//! Makes firewalld 2 apply its policies to our links.
//!
//! It applies none to a packet between two links that it has not been told about. So our links are added to the default
//! zone, whose input rules they had anyway. That is a runtime setting, which each reload discards.

use anyhow::Result;

use super::firewalld::PROGRAM;
use super::model::{Field, Rule, Step, Table, Verdict};
use super::program;

/// Selects zones and policies by link. firewalld 1 has no such chain.
const DISPATCH_CHAIN: &str = "filter_FORWARD_POLICIES";

/// The name of the default zone, if it refuses forwarded packets that no policy has seen.
pub fn blocking(table: &Table) -> Option<&str> {
    let rules = &table.chains.get(DISPATCH_CHAIN)?.rules;
    if rules.last()?.steps.last() != Some(&Step::Verdict(Verdict::Deny)) {
        return None;
    }
    rules.iter().find_map(|rule| match rule.steps.as_slice() {
        [Step::Verdict(Verdict::Jump(chain))] => {
            chain.strip_prefix("filter_FWD_").filter(|zone| !zone.starts_with("policy_"))
        }
        _ => None,
    })
}

/// If the default zone is [`blocking`], adds and returns the links that are in no zone. A final `+` matches any suffix.
///
/// A zone may forward everything to its links, so the caller must already refuse what is not meant for them.
pub fn add_links(table: &Table, links: &[&str]) -> Result<Vec<String>> {
    let Some(zone) = blocking(table) else { return Ok(Vec::new()) };
    let missing: Vec<String> = links.iter().filter(|link| !has_link(table, link)).map(ToString::to_string).collect();
    if !missing.is_empty() {
        let flags = missing.iter().flat_map(|link| ["--add-interface", link]);
        program::run(PROGRAM, &["--zone", zone].into_iter().chain(flags).collect::<Vec<_>>())?;
    }
    Ok(missing)
}

/// Takes a link out of its zone, unless a reload has done that.
pub fn remove_link(table: &Table, link: &str) -> Result<()> {
    if has_link(table, link) {
        program::run(PROGRAM, &["--remove-interface", link])?;
    }
    Ok(())
}

/// Whether a zone has the link, or a prefix that covers it.
fn has_link(table: &Table, link: &str) -> bool {
    // In a rule, a whole name is padded with NULs, and a prefix is not.
    let is_link = |name: &[u8]| match name.iter().position(|byte| *byte == 0) {
        Some(end) => link.as_bytes() == &name[..end],
        None => link.as_bytes().starts_with(name),
    };
    let selects = |rule: &Rule| match rule.steps.as_slice() {
        [Step::Load { field: Field::InName, .. }, Step::Compare { range, .. }, ..] => is_link(&range.first),
        _ => false,
    };
    table.chains.get(DISPATCH_CHAIN).is_some_and(|chain| chain.rules.iter().any(selects))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::model::{Backend, Chain, Range};

    fn table(chain: &str, rules: Vec<Vec<Step>>) -> Table {
        let rules = rules.into_iter().map(|steps| Rule { steps, ..Rule::default() }).collect();
        let chains = [(chain.to_owned(), Chain { base: None, rules })].into();
        Table { id: nft::Table::new(nft::Family::Inet, "firewalld"), backend: Backend::Owned, chains }
    }

    fn jump(zone: &str) -> Step {
        Step::Verdict(Verdict::Jump(format!("filter_FWD_{zone}")))
    }

    fn from_link(name: &[u8]) -> Vec<Step> {
        let compare = Step::Compare { register: 0, range: Range::only(name), invert: false };
        vec![Step::Load { field: Field::InName, register: 0 }, compare, jump("internal")]
    }

    #[test]
    fn only_a_default_zone_of_version_2_that_refuses_is_blocking() {
        let rules = |last| vec![from_link(b"eth0\0"), vec![jump("public")], vec![Step::Verdict(last)]];
        assert_eq!(blocking(&table(DISPATCH_CHAIN, rules(Verdict::Deny))), Some("public"));
        assert_eq!(blocking(&table(DISPATCH_CHAIN, rules(Verdict::Accept))), None);
        assert_eq!(blocking(&table("filter_FORWARD_ZONES", rules(Verdict::Deny))), None);
    }

    #[test]
    fn a_link_is_found_by_its_whole_name_or_as_a_prefix() {
        let table = table(DISPATCH_CHAIN, vec![from_link(b"br10\0\0"), from_link(b"cox1")]);
        for link in ["br10", "cox1+", "cox12+", "cox1a"] {
            assert!(has_link(&table, link), "{link}");
        }
        for link in ["br1", "br100", "br10+", "cox+"] {
            assert!(!has_link(&table, link), "{link}");
        }
    }
}
