//! Decides which of a firewall's chains get our rule, and where. Pure.
//!
//! The rule overrides only a chain's default. It goes before the policy or the catch-all rule, and after every rule
//! that could deny something in particular, because an administrator wrote that on purpose.

use std::collections::BTreeSet;

use super::model::{Rule, Step, Table, Verdict};
use super::trace::{self, Packet, Protocol, Uncertain};

/// A change of one base chain. Indexes refer to its rules as they were read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    pub chain: String,
    pub delete: Vec<usize>,
    /// The number of rules means the end.
    pub insert_before: Option<usize>,
}

/// The index at which a base chain denies arbitrary connections, if it does.
fn default_denial(table: &Table, name: &str) -> Option<usize> {
    let hook = table.chains.get(name)?.base?.hook;
    let is_ipv6 = table.id.family == nft::Family::Ip6;
    let packet = |protocol| Packet { is_ipv6, ..Packet::arbitrary(hook, protocol) };
    let denial = |protocol| trace::denial(table, name, &packet(protocol), Uncertain::Skipped);
    [Protocol::Tcp, Protocol::Udp].into_iter().filter_map(denial).map(|denial| denial.index).min()
}

/// Whether one of the table's chains denies by default.
pub fn denies_by_default(table: &Table) -> bool {
    table.base_chains().any(|(name, _)| default_denial(table, name).is_some())
}

/// Whether the table has a rule with our comment.
pub fn has_rule(table: &Table, comment: &str) -> bool {
    table.base_chains().any(|(_, chain)| !positions(&chain.rules, comment).is_empty())
}

fn positions(rules: &[Rule], comment: &str) -> Vec<usize> {
    (0..rules.len()).filter(|index| rules[*index].comment.as_deref() == Some(comment)).collect()
}

/// The edits after which each chain that denies by default has our rule once, in a place where it works.
///
/// A rule stays in a chain that accepts by default, because `ufw reload` passes through that state. It moves only if it
/// must, so that it does not compete with programs that keep their own rule first or last.
pub fn install(table: &Table, comment: &str) -> Vec<Edit> {
    let edits = table.base_chains().filter_map(|(name, chain)| {
        let mut delete = positions(&chain.rules, comment);
        let latest = default_denial(table, name).or((!delete.is_empty()).then_some(chain.rules.len()))?;
        let before = &chain.rules[..latest];
        let earliest = before.iter().rposition(|rule| effects(table, rule).denies).map_or(0, |index| index + 1);
        let insert_before = match delete.iter().position(|index| (earliest..=latest).contains(index)) {
            Some(kept) => {
                delete.remove(kept);
                None
            }
            // Rules that only log what is about to be denied must not see our packets.
            None => Some(before.iter().rposition(|rule| effects(table, rule).decides).map_or(0, |index| index + 1)),
        };
        (insert_before.is_some() || !delete.is_empty()).then(|| Edit { chain: name.to_owned(), delete, insert_before })
    });
    edits.collect()
}

/// The edits that remove our rules.
pub fn uninstall(table: &Table, comment: &str) -> Vec<Edit> {
    let edits = table.base_chains().map(|(name, chain)| Edit {
        chain: name.to_owned(),
        delete: positions(&chain.rules, comment),
        insert_before: None,
    });
    edits.filter(|edit| !edit.delete.is_empty()).collect()
}

/// What a rule can do to some packet, including through the chains that it jumps to.
#[derive(Default)]
struct Effects {
    /// It can accept or deny.
    decides: bool,
    denies: bool,
}

fn effects(table: &Table, rule: &Rule) -> Effects {
    let (mut effects, mut pending, mut seen) = (Effects::default(), vec![rule], BTreeSet::new());
    while let Some(rule) = pending.pop() {
        for verdict in rule.steps.iter().flat_map(verdicts) {
            match verdict {
                Verdict::Deny | Verdict::Queue => return Effects { decides: true, denies: true },
                Verdict::Accept => effects.decides = true,
                Verdict::Jump(to) | Verdict::Goto(to) if seen.insert(to) => {
                    pending.extend(table.chains.get(to).into_iter().flat_map(|chain| &chain.rules));
                }
                _ => {}
            }
        }
    }
    effects
}

fn verdicts(step: &Step) -> Vec<&Verdict> {
    match step {
        Step::Verdict(verdict) => vec![verdict],
        Step::Lookup { set, .. } => set.iter().filter_map(|element| element.verdict.as_ref()).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use nft::{Family, Hook, Policy};

    use super::super::model::{Backend, Base, Chain, Field};
    use super::*;

    fn rule(word: &str) -> Rule {
        let port = Step::equals(Field::Transport { offset: 2, len: 2 }, &[0, 22], &[0xff; 2], false);
        let (accept, deny) = (Step::Verdict(Verdict::Accept), Step::Verdict(Verdict::Deny));
        let steps = match word {
            "ours" | "other-cluster" => vec![Step::any_bit(Field::Mark, 0x1000, false), accept],
            "accept-ssh" => vec![port, accept],
            "deny-ssh" => vec![port, deny],
            "deny-unknown" => vec![Step::Unknown, deny],
            "deny-udp" => vec![Step::equals(Field::Protocol, &[17], &[0xff], false), deny],
            "accept" => vec![accept],
            "deny" => vec![deny],
            "log" => vec![Step::Log],
            chain => vec![Step::Verdict(Verdict::Jump(chain.to_owned()))],
        };
        Rule { handle: 0, comment: Some(word.to_owned()), steps }
    }

    fn table(policy: Policy, words: &str) -> Table {
        let chain = |base, words: &str| Chain { base, rules: words.split_whitespace().map(rule).collect() };
        let chains = [
            ("base", chain(Some(Base { hook: Hook::Forward, policy }), words)),
            ("user", chain(None, "accept-ssh deny-ssh")),
            ("logging", chain(None, "log")),
            ("final", chain(None, "log deny")),
        ];
        let chains = chains.into_iter().map(|(name, chain)| (name.to_owned(), chain)).collect();
        Table { id: nft::Table::new(Family::Inet, "t"), backend: Backend::Nftables, chains }
    }

    fn edited(words: &str, edits: &[Edit]) -> String {
        let mut words: Vec<&str> = words.split_whitespace().collect();
        for edit in edits {
            edit.delete.iter().for_each(|index| words[*index] = "");
            edit.insert_before.into_iter().for_each(|index| words.insert(index, "ours"));
        }
        words.retain(|word| !word.is_empty());
        words.join(" ")
    }

    #[test]
    fn the_rule_overrides_only_the_default() {
        use Policy::{Accept, Drop};
        let cases = [
            (Accept, "", ""),
            (Accept, "deny-ssh deny-unknown user", "deny-ssh deny-unknown user"),
            (Drop, "accept", "accept"),
            (Drop, "", "ours"),
            (Drop, "user deny-unknown accept-ssh", "user deny-unknown accept-ssh ours"),
            (Drop, "user logging log", "user ours logging log"),
            (Accept, "accept-ssh log deny deny-ssh", "accept-ssh ours log deny deny-ssh"),
            (Accept, "user deny-udp deny", "user ours deny-udp deny"),
            (Accept, "user logging final", "user ours logging final"),
            (Drop, "ours user logging", "user ours logging"),
            (Accept, "deny ours", "ours deny"),
            (Drop, "ours ours", "ours"),
            (Drop, "ours accept-ssh other-cluster", "ours accept-ssh other-cluster"),
            (Accept, "user ours", "user ours"),
            (Accept, "ours deny-ssh", "deny-ssh ours"),
        ];
        for (policy, before, after) in cases {
            assert_eq!(edited(before, &install(&table(policy, before), "ours")), after, "{before}");
            assert_eq!(install(&table(policy, after), "ours"), [], "{after}");
            assert_eq!(edited(after, &uninstall(&table(policy, after), "ours")), {
                let others: Vec<&str> = before.split_whitespace().filter(|word| *word != "ours").collect();
                others.join(" ")
            });
        }
    }
}
