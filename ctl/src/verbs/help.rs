//! Help texts, built from the verb table, the flag tables and the flag rules.

use util::sort::Sort;

use super::registry::{VERBS, Verb};
use super::{flag_rules, subverbs};
use crate::flags::{self, Described, GLOBAL};

/// Commands that only group subcommands, with their descriptions.
pub(super) const GROUPS: [(&str, &str); 8] = [
    ("alerts", "Send the problems of the cluster to a webhook, Alertmanager, Slack or ntfy."),
    ("auth", "Inspect and reconcile authorization."),
    ("certificate", "Approve or deny certificate signing requests."),
    ("chaos", "Inject faults that end by themselves, or run a failure drill under load."),
    ("config", "Show or modify the kubeconfig."),
    ("plugin", "Inspect the plugins on PATH."),
    ("rollout", "Manage the rollout of a workload."),
    ("set", "Set specific fields of objects."),
];

/// The help of one command.
#[derive(Clone, Debug)]
pub struct HelpPage {
    /// The command without `cox`, such as `rollout undo`.
    pub command: String,
    /// What `--help` prints, without the global flags.
    pub text: String,
}

/// The help of every kubectl-style command and subcommand, sorted by command.
pub fn help_pages() -> Vec<HelpPage> {
    let groups = GROUPS.iter().map(|(name, _)| HelpPage { command: (*name).to_owned(), text: group_help(name) });
    let verbs = VERBS.iter().map(|verb| HelpPage { command: verb.name.to_owned(), text: verb_help(verb) });
    let mut pages: Vec<HelpPage> = groups.chain(verbs).collect();
    pages.order_by(|a, b| a.command.cmp(&b.command));
    pages
}

/// The list of commands, for the binary under the name `kubectl`.
pub(super) fn overview() -> String {
    let pages = help_pages().into_iter().filter(|page| !page.command.contains(' '));
    let rows = pages.map(|page| {
        let name = if page.command == "api-proxy" { "proxy".to_owned() } else { page.command };
        (name, page.text.lines().next().unwrap_or_default().to_owned())
    });
    let commands = section("Commands", &columns(rows));
    format!("Coxswain's Kubernetes client.\n{commands}\nFor the options of a command, add --help to it.\n")
}

/// The flags that every kubectl-style command accepts, one per line, without a heading.
pub fn global_flags_help() -> String {
    columns(flags::described(GLOBAL).map(|flag| (synopsis(&flag), flag.about.to_owned())))
}

/// The help of a command that only groups subcommands.
pub(super) fn group_help(name: &str) -> String {
    let about = GROUPS.iter().find(|(group, _)| *group == name).map_or("", |(_, about)| about);
    format!("{about}\n\nUsage:\n  cox {name} COMMAND\n{}", section("Commands", &subcommands(name)))
}

/// The help of a verb, without the global flags.
pub(super) fn verb_help(verb: &Verb) -> String {
    let row = |flag: Described| (synopsis(&flag), flag_rules::describe(verb.name, &flag));
    let options = columns(verb.flags.iter().flat_map(|table| flags::described(table)).map(row));
    let (commands, options) = (section("Commands", &subcommands(verb.name)), section("Options", &options));
    format!("{}\n\nUsage:\n  cox {}\n{commands}{options}", verb.about, verb.usage)
}

fn subcommands(name: &str) -> String {
    columns(subverbs(name).filter_map(|verb| Some((verb.name.split_once(' ')?.1.to_owned(), verb.about.to_owned()))))
}

fn section(heading: &str, body: &str) -> String {
    if body.is_empty() { String::new() } else { format!("\n{heading}:\n{body}") }
}

/// `-f, --filename=VALUE,...`
fn synopsis(flag: &Described) -> String {
    let short = flag.short.map_or_else(|| "    ".to_owned(), |letter| format!("-{letter}, "));
    format!("{short}--{}{}", flag.long, flag.placeholder)
}

/// Indented rows with the second column aligned.
fn columns(rows: impl Iterator<Item = (String, String)>) -> String {
    let rows: Vec<(String, String)> = rows.collect();
    let width = rows.iter().map(|(left, _)| left.len()).max().unwrap_or(0);
    rows.iter().map(|(left, right)| format!("  {left:width$}  {right}\n")).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn every_command_and_its_parent_has_a_page() {
        let pages = help_pages();
        for verb in VERBS {
            for command in [verb.name, verb.name.split(' ').next().unwrap()] {
                assert_eq!(pages.iter().filter(|page| page.command == command).count(), 1, "{command}");
            }
        }
    }

    #[test]
    fn help_shows_values_and_limits_of_flags() {
        let pages = help_pages();
        let text = &pages.iter().find(|page| page.command == "apply").unwrap().text;
        let line = |flag: &str| text.lines().find(|line| line.contains(flag)).unwrap();
        assert!(line("--filename").starts_with("  -f, --filename=VALUE,... "), "{text}");
        let undo = &pages.iter().find(|page| page.command == "rollout undo").unwrap().text;
        assert!(undo.contains("Not supported: "), "{undo}");
        assert!(line("--openapi-patch").contains("No effect: "), "{text}");
        assert!(!text.contains("--kubeconfig") && global_flags_help().contains("--kubeconfig=VALUE"));
    }
}
