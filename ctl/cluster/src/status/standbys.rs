//! The standby copies with their ages. Their problems come from the diagnosis.

use std::cmp::Reverse;

use anyhow::Result;
use diagnose::{StandbyCopy, World};
use serde_json::json;

use super::report::Report;

const MAX_LINES: usize = 5;

/// Adds a line for each of the oldest copies, and a field with all. A cluster without standbys gets neither.
pub fn report(report: &mut Report, world: &World) -> Result<()> {
    let named =
        world.standbys().filter_map(|it| Some((format!("{}/{}", it.namespace, it.claim), StandbyCopy::of(it)?)));
    let copies: Vec<(String, StandbyCopy)> = named.collect();
    if !copies.is_empty() {
        let entries = copies.iter().map(|(name, copy)| json!({"name": name, "standby": copy}));
        report.field("standbys", entries.collect());
    }
    lines(copies).iter().try_for_each(|line| report.line(&format!("standby   {}", diagnose::clean(line))))
}

fn lines(mut copies: Vec<(String, StandbyCopy)>) -> Vec<String> {
    copies.sort_by_key(|(_, copy)| (copy.is_usable(), Reverse(copy.loss())));
    let mut lines: Vec<String> = copies.iter().take(MAX_LINES).map(|(name, copy)| line(name, copy)).collect();
    if copies.len() > MAX_LINES {
        lines.push(format!("and {} more; `cox volume list -A` shows all", copies.len() - MAX_LINES));
    }
    lines
}

fn line(name: &str, copy: &StandbyCopy) -> String {
    let node = copy.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
    let age = match (copy.loss().map(api::printer::duration), copy.loss_seconds) {
        (Some(loss), Some(_)) => format!(", a failover loses at most {loss}"),
        (Some(age), None) => format!(", {age} old"),
        (None, _) => String::new(),
    };
    let automatic = if copy.automatic { ", automatic failover" } else { "" };
    format!("{name} {}{node}{age}{automatic}", copy.phase_name())
}

#[cfg(test)]
mod tests {
    use volume_api::standby::Phase;

    use super::*;

    #[test]
    fn missing_and_old_copies_come_first() {
        let current = |age| {
            let (node, age_seconds) = (Some("m2".to_owned()), Some(age));
            let copy = StandbyCopy { node, phase: Phase::Current, age_seconds, reachable: true, ..Default::default() };
            (format!("a/{age}"), copy)
        };
        let lines = lines((1..=6).map(current).chain([("a/new".to_owned(), StandbyCopy::default())]).collect());
        assert_eq!(lines[..2], ["a/new Pending", "a/6 Current on m2, 6s old"]);
        assert_eq!(lines[MAX_LINES..], ["and 2 more; `cox volume list -A` shows all"]);
    }

    #[test]
    fn a_lost_volume_shows_its_loss_and_not_the_growing_age() {
        let (age_seconds, loss_seconds) = (Some(900), Some(7));
        let copy = StandbyCopy { phase: Phase::Behind, age_seconds, loss_seconds, ..Default::default() };
        assert_eq!(line("a/data", &copy), "a/data Behind, a failover loses at most 7s");
    }
}
