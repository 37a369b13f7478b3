//! The verbs: which there are, and how words become a call of one.

mod alerts;
mod api;
mod api_proxy;
mod apply;
mod attach;
mod auth;
mod change;
mod changes;
mod chaos;
mod completion;
mod config;
mod cp;
pub(crate) mod create;
mod debug;
mod delete;
mod describe;
mod diff;
pub(crate) mod drain;
mod dump;
mod edit;
mod events;
mod exec;
mod explain;
mod expose;
mod flag_rules;
mod get;
pub(crate) mod help;
pub(crate) mod history_time;
mod label;
mod last_applied;
mod logs;
mod logs_history;
mod logs_resume;
mod mistake_warnings;
mod patch;
pub(crate) mod plugin;
mod pod_order;
mod pods;
mod port_forward;
mod raw;
mod reconcile;
mod registry;
pub(crate) mod rollout;
mod rules;
mod run;
mod scale;
mod set;
mod stateful_claims;
mod suggest;
mod taint;
mod top;
mod undo;
mod wait;
mod watching;
mod why;
mod why_files;

use std::sync::atomic::Ordering;

use crate::error::{self, Exit, Result};
use crate::flags::{self, Args};
use crate::session::WARNINGS;
use crate::{output, programs};

use registry::{VERBS, Verb};

/// Runs the verb that the words begin with.
pub(crate) async fn run(words: Vec<String>) -> Result<()> {
    if let Some((first, rest)) = words.split_first()
        && first == "__complete"
    {
        return completion::complete(rest).await;
    }
    plugin::exec(&words)?;
    let (mut named, mut rest) = flags::split_verb(words, |first| subverbs(first).next().is_some());
    match named.first().map(String::as_str) {
        None if programs::runs_as_kubectl() => return output::put(&help::overview()),
        Some("help") if rest.is_empty() => return output::put(&help::overview()),
        Some("help") => return Box::pin(run(rest.into_iter().chain(["--help".to_owned()]).collect())).await,
        Some("options") => return output::put(&format!("Global options:\n{}", help::global_flags_help())),
        _ => {}
    }
    if let Some(first) = named.first_mut() {
        *first = alias(first).to_owned();
    }
    let name = named.join(" ");
    let verb = VERBS.iter().find(|verb| verb.name == name).or_else(|| {
        // `create -f` is a verb of its own beside `create deployment`.
        let first = named.first()?;
        let found = VERBS.iter().find(|verb| verb.name == first)?;
        rest.splice(0..0, named.iter().skip(1).cloned());
        Some(found)
    });
    let Some(verb) = verb else { return unknown(&named, &rest) };
    if asks_help(&rest) {
        return help(verb);
    }
    // Its flags are those of the program that it runs.
    if verb.name == "kustomize" {
        if let Some(at) = rest.iter().position(|word| word == "--data-dir" || word.starts_with("--data-dir=")) {
            let end = if rest[at] == "--data-dir" { at + 2 } else { at + 1 };
            rest.drain(at..end.min(rest.len()));
            eprintln!("Warning: --data-dir has no effect: kustomize uses no cluster");
        }
        rest.insert(0, "--".to_owned());
    }
    // For diff, exit code 1 means that there are differences.
    let failure_code = if verb.name == "diff" { 2 } else { 1 };
    match run_verb(verb, rest, failure_code).await {
        Err(failure) if verb.name == "diff" && !failure.is::<Exit>() => {
            error::say(&failure);
            Err(Exit(failure_code).into())
        }
        result => result,
    }
}

async fn run_verb(verb: &Verb, words: Vec<String>, failure_code: u8) -> Result<()> {
    let args = Args::parse(verb.name, verb.flags, words)?;
    if args.on("help") {
        return help(verb);
    }
    for warning in flag_rules::check(&args)? {
        eprintln!("Warning: {warning}");
    }
    let result = (verb.run)(&args).await;
    if args.failures.check().is_err() {
        result.err().iter().for_each(error::say);
        return Err(Exit(failure_code).into());
    }
    result?;
    match WARNINGS.load(Ordering::Relaxed) {
        count if count > 0 && args.on("warnings-as-errors") => {
            anyhow::bail!("{count} warning{} received", if count == 1 { "" } else { "s" })
        }
        _ => Ok(()),
    }
}

fn asks_help(words: &[String]) -> bool {
    words.iter().take_while(|word| *word != "--").any(|word| word == "--help" || word == "-h")
}

/// Other words for a verb.
fn alias(word: &str) -> &str {
    match word {
        "log" => "logs",
        "proxy" => "api-proxy",
        "label" | "labels" => "label",
        other => other,
    }
}

fn subverbs<'a>(first: &'a str) -> impl Iterator<Item = &'static Verb> + use<'a> {
    let first = alias(first);
    VERBS.iter().filter(move |verb| verb.name.split_once(' ').is_some_and(|(head, _)| head == first))
}

/// kubectl's verbs, in the order in which it suggests them.
const SUGGESTED: [&str; 44] = [
    "create",
    "expose",
    "run",
    "set",
    "explain",
    "get",
    "edit",
    "delete",
    "rollout",
    "scale",
    "autoscale",
    "certificate",
    "cluster-info",
    "top",
    "cordon",
    "uncordon",
    "drain",
    "taint",
    "describe",
    "logs",
    "attach",
    "exec",
    "port-forward",
    "proxy",
    "cp",
    "auth",
    "debug",
    "events",
    "diff",
    "apply",
    "patch",
    "replace",
    "wait",
    "kustomize",
    "label",
    "annotate",
    "completion",
    "api-resources",
    "api-versions",
    "config",
    "plugin",
    "version",
    "options",
    "help",
];

fn unknown(named: &[String], rest: &[String]) -> Result<()> {
    let first = named.first().map(String::as_str).unwrap_or_default();
    if subverbs(first).next().is_none() {
        let hint = suggest::command(first);
        anyhow::bail!("unknown command {first:?} for \"cox\"{hint}");
    }
    if named.len() > 1 && !asks_help(rest) {
        let words: Vec<&str> = named[1..].iter().chain(rest).map(String::as_str).collect();
        let words = words.join(" ");
        let hint = suggest::subcommand(first, &named[1]);
        anyhow::bail!("unknown command {words:?}\nSee 'cox {first} -h' for help and examples{hint}");
    }
    output::put(&help::group_help(first))
}

fn help(verb: &Verb) -> Result<()> {
    output::put(&format!("{}\nGlobal options:\n{}", help::verb_help(verb), help::global_flags_help()))
}
