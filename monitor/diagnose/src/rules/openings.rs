//! The command that adds missing rules to NetworkPolicies.
//!
//! One connection can need three rules: for DNS, for the client's egress and for the server's ingress. Each has a
//! cause of its own, so [`join`] gives them one command.

use std::collections::BTreeMap;

use json::{Value, json};
use semantics::network_policy::Direction;

use crate::cause::Cause;
use crate::engine::Engine;
use crate::text::shell_word;
use crate::world::Key;

/// The rules in one command.
const MAX_RULES: usize = 8;

/// A rule that a policy lacks.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Opening {
    pub policy: Key,
    pub direction: Direction,
    pub rule: Value,
}

/// The step that adds rules which an app needs.
pub(super) fn step(engine: &Engine<'_>, openings: &[Opening]) -> String {
    format!("to allow that: {}", command(engine, openings))
}

/// One patch for each policy, as one line for a shell.
pub(super) fn command(engine: &Engine<'_>, openings: &[Opening]) -> String {
    let mut by_policy: BTreeMap<&Key, BTreeMap<Direction, Vec<Value>>> = BTreeMap::new();
    for Opening { policy, direction, rule } in openings {
        by_policy.entry(policy).or_default().entry(*direction).or_default().push(rule.clone());
    }
    let commands: Vec<String> = by_policy.into_iter().filter_map(|(key, rules)| patch(engine, key, rules)).collect();
    commands.join(" && ")
}

fn patch(engine: &Engine<'_>, key: &Key, rules: BTreeMap<Direction, Vec<Value>>) -> Option<String> {
    let policy = engine.world.get(key)?;
    let (spec, mut operations, mut creates_list) = (policy.as_network_policy().spec(), Vec::new(), false);
    for (direction, rules) in rules {
        let path = format!("/spec/{}", direction.name());
        let has_rules = match direction {
            Direction::Ingress => !spec.ingress().is_empty(),
            Direction::Egress => !spec.egress().is_empty(),
        };
        if has_rules {
            let append = |rule: Value| json!({"op": "add", "path": format!("{path}/-"), "value": rule});
            operations.extend(rules.into_iter().map(append));
        } else {
            operations.push(json!({"op": "add", "path": path, "value": rules}));
            creates_list = true;
        }
    }
    // Without the test, a new list would replace the rules that were added in the meantime.
    if let Some(generation) = policy.metadata().generation().filter(|_| creates_list) {
        operations.insert(0, json!({"op": "test", "path": "/metadata/generation", "value": generation}));
    }
    let patch = shell_word(&Value::from(operations).to_string());
    Some(engine.command_on("patch", key, &format!("--type=json -p {patch}")))
}

/// Replaces the steps for single rules in a chain with one that adds them all.
pub(crate) fn join(engine: &Engine<'_>, chain: &mut Cause) {
    let (mut all, mut parts) = (Vec::new(), Vec::new());
    for cause in chain.walk().into_iter().filter(|cause| !cause.openings.is_empty()) {
        let own = step(engine, &cause.openings);
        if cause.next.contains(&own) && all.len() < MAX_RULES {
            let new: Vec<Opening> = cause.openings.iter().filter(|it| !all.contains(*it)).cloned().collect();
            all.extend(new);
            parts.push(own);
        }
    }
    if parts.len() > 1 {
        replace(chain, &parts, &step(engine, &all));
    }
}

fn replace(cause: &mut Cause, parts: &[String], whole: &str) {
    cause.next.iter_mut().filter(|step| parts.contains(step)).for_each(|step| whole.clone_into(step));
    cause.causes.iter_mut().for_each(|inner| replace(inner, parts, whole));
}
