//! Drains a node with `cox drain` on a server, and undoes only the cordons that `cox cluster` made.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use api::labels::Selector;
use clap::Args;
use json::{Value, json};
use views::core::v1::{Node, Pod};
use views::policy::v1::PodDisruptionBudget;

use crate::health::objects;
use crate::hosts::Host;
use crate::progress::{step, warn};
use crate::ssh::{Output, TIMEOUT};

/// Set in the same write as the cordon, so that a later run can tell it from an administrator's.
const CORDONED: &str = "coxswain/cordoned-by-cluster";
const WITH_VOLUMES: &str = "--with-volumes";
const ALLOW_DOWNTIME: &str = "--allow-downtime";

/// The losses that a drain may cause.
#[derive(Args, Clone, Copy, Debug, Default)]
#[group(id = "drain")]
pub struct Options {
    /// Also evict Pods without a controller; they are not recreated
    #[arg(long)]
    pub force: bool,
    /// Also evict Pods with emptyDir volumes; their data is lost
    #[arg(long)]
    pub delete_emptydir_data: bool,
    /// Whether the claims without a standby move too, if the server [can do that](moves_volumes).
    #[arg(skip)]
    pub with_volumes: bool,
}

impl Options {
    /// The command line for the server's own `cox`, which may be older than this one.
    fn command(self, server: &Host, nodes: &[&str], flag: &str) -> Result<String> {
        let mut words = [&["drain"], nodes, &["--ignore-daemonsets", flag]].concat();
        let help = help(server)?;
        if help.contains("--surge") {
            words.push("--surge");
            words.extend((self.with_volumes && help.contains(WITH_VOLUMES)).then_some(WITH_VOLUMES));
            // An app that cannot leave waits for its node, or for a new one. `check` has warned of it.
            words.extend(help.contains(ALLOW_DOWNTIME).then_some(ALLOW_DOWNTIME));
        } else {
            warn(&format!(
                "node {}: cox on {server} is too old to start replacements first, so apps without another ready \
                 replica will be down",
                nodes.join(", ")
            ));
        }
        words.extend(self.force.then_some("--force"));
        words.extend(self.delete_emptydir_data.then_some("--delete-emptydir-data"));
        Ok(server.command(&words))
    }
}

/// Whether the server's `cox` is new enough to move claims in a drain.
pub fn moves_volumes(server: &Host) -> Result<bool> {
    Ok(help(server)?.contains(WITH_VOLUMES))
}

fn help(server: &Host) -> Result<String> {
    server.cox(&["drain", "--help"])
}

/// Warns of the apps that a drain would take down, and fails if a node has Pods that `options` do not allow to evict,
/// or a claim that must move and fits no other node. It changes nothing.
pub fn check(server: &Host, nodes: &[&str], options: Options) -> Result<()> {
    let output = server.ssh.output(&options.command(server, nodes, "--dry-run=client")?, TIMEOUT);
    let output = output.with_context(|| server.to_string());
    output.and_then(|output| finish(&nodes.join(", "), output)).map_err(|error| summary(nodes, &error))
}

/// Makes the node unschedulable, in a way that [`uncordon`] undoes.
pub fn cordon(server: &Host, node: &str) -> Result<()> {
    if Node::of(&server.json::<Value>(&["get", "node", node])?).spec().unschedulable() == Some(true) {
        return Ok(());
    }
    patch(server, node, &json!({"metadata": {"annotations": {CORDONED: "true"}}, "spec": {"unschedulable": true}}))
}

/// Cordons the node, and moves or evicts its Pods within their disruption budgets. After a failure it calls
/// [`uncordon`].
pub fn drain(server: &Host, node: &str, options: Options, timeout: Duration) -> Result<()> {
    let command = options.command(server, &[node], &format!("--timeout={}s", timeout.as_secs().max(1)))?;
    cordon(server, node)?;
    // The evictions end with this run, whose end closes the script's input.
    let script = format!(
        "exec 3<&0; {command} & pid=$!
        (read -r _ <&3 || kill $pid) >/dev/null 2>&1 &
        trap 'kill $!' EXIT; wait $pid"
    );
    let (input, _open) = std::io::pipe()?;
    let output = server.ssh.exec(&script, input, timeout.saturating_add(TIMEOUT)).with_context(|| server.to_string());
    let drained = output.and_then(|output| finish(node, output));
    let Err(error) = drained else { return Ok(()) };
    let blockers = blockers(server, node).unwrap_or_default().concat();
    uncordon_or_warn(server, node);
    Err(anyhow!("{}{}", summary(&[node], &error), util::terminal::escape(&blockers)))
}

/// As [`uncordon`], after another failure that is to be reported.
pub fn uncordon_or_warn(server: &Host, node: &str) {
    if let Err(error) = uncordon(server, node) {
        warn(&format!("node {node} stays cordoned: {error:#}"));
    }
}

/// Whether [`drain`] has cordoned the node, in this run or an earlier one.
pub fn has_cordoned(node: Node<'_>) -> bool {
    node.metadata().annotations().contains_key(CORDONED)
}

/// Makes the node schedulable if [`drain`] has cordoned it.
pub fn uncordon(server: &Host, node: &str) -> Result<()> {
    if !has_cordoned(Node::of(&server.json::<Value>(&["get", "node", node])?)) {
        return Ok(());
    }
    patch(server, node, &json!({"metadata": {"annotations": {CORDONED: null}}, "spec": {"unschedulable": null}}))
}

fn patch(server: &Host, node: &str, patch: &Value) -> Result<()> {
    server.cox(&["patch", "node", node, "--type=merge", "--patch", &patch.to_string()]).map(drop)
}

/// Prints the warnings of `cox drain` and where it moves claims, and returns its result.
fn finish(node: &str, output: Output) -> Result<()> {
    output.stdout.lines().filter(|line| line.starts_with("moving claim")).for_each(|line| step(&node, line));
    for warning in output.stderr.lines().filter_map(|line| line.strip_prefix("Warning: ")) {
        warn(&format!("node {node}: {warning}"));
    }
    output.checked().map(drop)
}

/// `cox drain` prints every retry, and ends with the names of the nodes that failed and the causes.
fn summary(nodes: &[&str], error: &anyhow::Error) -> anyhow::Error {
    let text = format!("{error:#}");
    let after = |node: &&str| text.rsplit_once(&format!("\n {node}\n")).map(|(_, causes)| causes);
    let causes = nodes.iter().filter_map(after).min_by_key(|causes| causes.len()).unwrap_or(&text);
    // A plan that fails is the cause for each node.
    let mut seen = HashSet::new();
    let lines: Vec<&str> = causes.lines().filter(|line| seen.insert(*line)).collect();
    anyhow!("cannot drain node {}: {}", nodes.join(", "), lines.join("\n"))
}

/// A line for each Pod on the node that is terminating, or whose budget allows no disruption.
fn blockers(server: &Host, node: &str) -> Result<Vec<String>> {
    let pods = objects(server, &["pods", "--all-namespaces", &format!("--field-selector=spec.nodeName={node}")])?;
    let budgets = objects(server, &["poddisruptionbudgets", "--all-namespaces"])?;
    let describe = |pod: Pod<'_>| {
        let (namespace, name) = (pod.metadata().namespace(), pod.metadata().name());
        if pod.metadata().is_terminating() {
            return Some(format!("\nPod {namespace}/{name} is still terminating"));
        }
        let budget = budgets.iter().map(PodDisruptionBudget::of).find(|budget| blocks(*budget, pod))?;
        Some(format!(
            "\nPod {namespace}/{name} is protected by the disruption budget {}, which needs {} healthy Pods and has {}",
            budget.metadata().name(),
            budget.status().desired_healthy().unwrap_or_default(),
            budget.status().current_healthy().unwrap_or_default()
        ))
    };
    Ok(pods.iter().map(Pod::of).filter_map(describe).collect())
}

fn blocks(budget: PodDisruptionBudget<'_>, pod: Pod<'_>) -> bool {
    let selector = budget.spec().selector();
    budget.metadata().namespace() == pod.metadata().namespace()
        && budget.status().disruptions_allowed().unwrap_or_default() == 0
        && Selector::from_label_selector(selector.is_set().then(|| selector.json()))
            .is_ok_and(|selector| selector.matches(&pod.metadata().labels().iter().collect::<Vec<_>>()[..]))
}
