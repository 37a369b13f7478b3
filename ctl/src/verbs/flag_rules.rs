//! Flags that a verb accepts but does not act on, always or in some combinations.
//!
//! No flag is ignored silently. A declared flag is either read by its verb or listed in [`RULES`], which is checked
//! before the verb runs and also supplies the flag's help. If ignoring the flag could change the outcome the command
//! is refused; otherwise it prints a warning. The tests run every verb and fail for a flag that is neither.

#[cfg(test)]
mod tests;

use crate::error::{Result, usage};
use crate::flags::{self, Args, Described, GLOBAL};

use Action::{ConflictsWith, NoEffect, NoEffectWith, NoEffectWithout, OnlyValues, Requires, Unsupported};

/// What happens when a flag is given.
#[derive(Clone, Copy)]
enum Action {
    /// Refused, with this reason.
    Unsupported(&'static str),
    /// Refused unless the value is one of these.
    OnlyValues(&'static [&'static str]),
    /// Refused unless one of these flags is also given.
    Requires(&'static [&'static str]),
    /// Refused if one of these flags is also given.
    ConflictsWith(&'static [&'static str]),
    /// A warning, with this reason.
    NoEffect(&'static str),
    /// A warning if this flag is also given.
    NoEffectWith(&'static str),
    /// A warning unless one of these flags is also given.
    NoEffectWithout(&'static [&'static str]),
}

struct Rule {
    verbs: &'static [&'static str],
    flags: &'static [&'static str],
    action: Action,
}

const fn rule(verbs: &'static [&'static str], flags: &'static [&'static str], action: Action) -> Rule {
    Rule { verbs, flags, action }
}

/// Every verb that declares the flag.
const ANY_VERB: &[&str] = &[];
const TOP: &[&str] = &["top", "top node", "top nodes", "top pod", "top pods"];
const TOP_NODE: &[&str] = &["top node", "top nodes"];
const TOP_POD: &[&str] = &["top pod", "top pods"];
const PRINT_FLAGS: &[&str] = &["template", "show-managed-fields", "allow-missing-template-keys"];

/// A raw request is sent as given, so nothing can select, modify or simulate it.
const NOT_WITH_RAW: &[&str] = &[
    "all",
    "cascade",
    "dry-run",
    "edit",
    "field-manager",
    "field-selector",
    "force",
    "grace-period",
    "ignore-not-found",
    "interactive",
    "kustomize",
    "now",
    "recursive",
    "save-config",
    "selector",
    "sort-by",
    "subresource",
    "template",
    "timeout",
    "watch",
    "watch-only",
];

const RULES: &[Rule] = &[
    rule(ANY_VERB, &["raw"], ConflictsWith(NOT_WITH_RAW)),
    rule(ANY_VERB, &["validate", "wait", "chunk-size", "label-columns", "no-headers"], NoEffectWith("raw")),
    rule(ANY_VERB, &["server-print", "show-kind", "show-labels", "show-managed-fields"], NoEffectWith("raw")),
    rule(ANY_VERB, &["all-namespaces", "output"], NoEffectWith("raw")),
    rule(ANY_VERB, &["use-protocol-buffers"], NoEffect("metrics are always requested as JSON")),
    rule(&["api-proxy"], &["append-server-path"], NoEffect("the path of the server's URL is always used")),
    rule(&["api-proxy"], &["keepalive"], NoEffect("the system's TCP settings apply")),
    rule(&["api-proxy"], &["unix-socket"], ConflictsWith(&["port", "address"])),
    rule(&["api-proxy"], &["www-prefix"], NoEffectWithout(&["www"])),
    rule(&["api-proxy"], &["accept-hosts", "accept-paths"], NoEffectWith("disable-filter")),
    rule(&["api-proxy"], &["reject-methods", "reject-paths"], NoEffectWith("disable-filter")),
    rule(&["api-resources"], &["cached"], NoEffect("discovery is never cached")),
    rule(&["api-resources"], &["output"], OnlyValues(&["wide", "name"])),
    rule(&["apply"], &["all"], NoEffectWithout(&["prune"])),
    rule(&["apply"], &["cascade", "grace-period", "timeout", "wait"], NoEffectWithout(&["force", "prune"])),
    rule(&["apply"], &["openapi-patch"], NoEffect("patches are always computed from the built-in schemas")),
    rule(&["apply"], &["overwrite"], OnlyValues(&["true"])),
    rule(&["apply", "diff"], &["field-selector"], Requires(&["prune"])),
    rule(&["apply", "diff"], &["prune-allowlist"], NoEffectWithout(&["prune"])),
    rule(&["apply edit-last-applied"], &["save-config"], NoEffect("this command always writes the annotation")),
    rule(&["apply edit-last-applied"], &["subresource"], Unsupported("the annotation belongs to the main resource")),
    rule(&["auth can-i"], &["list"], ConflictsWith(&["all-namespaces", "quiet", "subresource"])),
    rule(&["autoscale"], &["cpu-percent"], ConflictsWith(&["cpu"])),
    rule(&["changes"], &["output"], OnlyValues(&["json"])),
    rule(&["cluster-info dump"], &["namespaces"], NoEffectWith("all-namespaces")),
    rule(&["cluster-info dump"], &["pod-running-timeout"], NoEffect("the dump waits for no Pod")),
    rule(&["config get-contexts"], &["output"], OnlyValues(&["name", "wide"])),
    rule(&["config set-cluster"], &["certificate-authority-data"], ConflictsWith(&["certificate-authority"])),
    rule(&["config set-cluster"], &["embed-certs"], NoEffectWithout(&["certificate-authority"])),
    rule(&["config set-context"], &["embed-certs"], NoEffect("a context has no certificates")),
    rule(&["config set-credentials"], &["embed-certs"], NoEffectWithout(&["client-certificate", "client-key"])),
    rule(&["create"], &["field-selector"], Unsupported("objects from files can only be filtered with --selector")),
    rule(&["create"], &["show-labels"], NoEffect("create prints no table")),
    rule(&["create"], &["windows-line-endings"], NoEffectWithout(&["edit"])),
    rule(&["create clusterrole"], &["aggregation-rule"], ConflictsWith(&["verb", "resource", "non-resource-url"])),
    rule(&["create clusterrole", "create role"], &["resource-name"], Requires(&["resource"])),
    rule(&["create cronjob", "create cj", "create job"], &["replicas"], OnlyValues(&["1"])),
    rule(&["create deployment", "create deploy"], &["restart"], OnlyValues(&["Always"])),
    rule(&["create job"], &["from"], ConflictsWith(&["image", "port", "restart"])),
    rule(&["create token"], &["bound-object-name", "bound-object-uid"], Requires(&["bound-object-kind"])),
    rule(&["create token"], &["dry-run"], Unsupported("the server issues a valid token for every request")),
    rule(&["create token"], &["field-manager", "save-config", "validate"], NoEffect("tokens are not stored")),
    rule(&["debug"], &["keep-annotations", "keep-init-containers", "keep-labels"], NoEffectWithout(&["copy-to"])),
    rule(&["debug"], &["keep-liveness", "keep-readiness", "keep-startup"], NoEffectWithout(&["copy-to"])),
    rule(&["debug"], &["share-processes"], NoEffectWithout(&["copy-to"])),
    rule(&["delete"], &["output"], OnlyValues(&["name"])),
    rule(&["delete"], PRINT_FLAGS, NoEffect("delete prints no objects")),
    rule(&["diff"], &["force-conflicts"], NoEffectWithout(&["server-side"])),
    rule(&["drain"], &["surge"], ConflictsWith(&["grace-period", "disable-eviction"])),
    rule(&["drain"], &["with-volumes", "allow-downtime"], Requires(&["surge"])),
    rule(&["drain"], &["with-volumes"], ConflictsWith(&["pod-selector"])),
    rule(&["events"], &["since"], Requires(&["history"])),
    rule(&["events"], &["watch", "chunk-size"], ConflictsWith(&["history"])),
    rule(&["explain"], &["max-depth"], Requires(&["recursive"])),
    rule(&["explain"], &["output"], OnlyValues(&["plaintext"])),
    rule(&["get"], &["at"], ConflictsWith(&["raw", "filename", "kustomize", "watch", "watch-only", "subresource"])),
    rule(&["get"], &["at"], ConflictsWith(&["selector", "field-selector", "sort-by", "show-managed-fields"])),
    rule(&["get"], &["chunk-size", "label-columns", "server-print", "show-kind", "show-labels"], NoEffectWith("at")),
    rule(&["get"], &["output-watch-events"], NoEffectWithout(&["watch", "watch-only"])),
    rule(&["get"], &["raw"], ConflictsWith(&["filename"])),
    rule(&["logs"], &["all-containers"], ConflictsWith(&["container"])),
    rule(&["logs"], &["grep"], Requires(&["history"])),
    rule(&["logs"], &["follow", "previous", "max-log-requests", "pod-running-timeout"], ConflictsWith(&["history"])),
    rule(&["logs"], &["ignore-errors", "insecure-skip-tls-verify-backend"], ConflictsWith(&["history"])),
    rule(&["logs"], &["pod-running-timeout"], NoEffectWith("selector")),
    rule(&["replace"], &["cascade", "grace-period", "timeout"], NoEffectWithout(&["force"])),
    rule(&["replace"], &["force"], ConflictsWith(&["dry-run", "subresource"])),
    rule(&["replace"], &["wait"], NoEffect("--force always waits until the old object is deleted")),
    rule(&["rollout undo"], &["local"], Unsupported("the revision history is only on the server")),
    rule(&["rollout undo"], &["record"], Unsupported("a rollback restores the change cause of its revision")),
    rule(&["run"], &["cascade", "grace-period", "timeout", "wait"], NoEffectWithout(&["rm"])),
    rule(&["run"], &["leave-stdin-open"], NoEffectWithout(&["stdin"])),
    rule(&["run", "expose"], &["override-type"], NoEffectWithout(&["overrides"])),
    rule(&["set env"], &["keys"], Requires(&["from"])),
    rule(&["set env"], &["resolve"], NoEffectWithout(&["list"])),
    rule(&["why"], &["all-namespaces"], ConflictsWith(&["filename", "kustomize"])),
    rule(&["why"], &["local", "recursive"], Requires(&["filename", "kustomize"])),
    rule(TOP_NODE, &["all-namespaces", "containers", "sum"], NoEffect("it applies only to `top pod`")),
    rule(TOP_POD, &["show-capacity"], NoEffect("it applies only to `top node`")),
    rule(TOP, &["sort-by"], OnlyValues(&["cpu", "memory"])),
    rule(TOP, &["output"], OnlyValues(&["json"])),
    rule(TOP, &["output"], Requires(&["since"])),
    rule(TOP, &["since"], ConflictsWith(&["containers", "sum", "show-capacity", "use-protocol-buffers"])),
    rule(TOP, &["sort-by", "no-headers"], NoEffectWith("output")),
];

fn actions<'a>(verb: &'a str, flag: &'a str) -> impl Iterator<Item = Action> + 'a {
    let applies =
        move |rule: &&Rule| rule.flags.contains(&flag) && (rule.verbs.is_empty() || rule.verbs.contains(&verb));
    // `config view --raw` shows secrets; it is unrelated to raw requests.
    let is_raw_rule = move |action: &Action| flag == "raw" || matches!(action, NoEffectWith("raw"));
    RULES
        .iter()
        .filter(applies)
        .map(|rule| rule.action)
        .filter(move |action| verb != "config view" || !is_raw_rule(action))
}

/// The global flags that a verb uses if it never contacts a server; `None` for verbs that do.
fn offline_globals(verb: &str) -> Option<&'static [&'static str]> {
    Some(match verb {
        "config view" | "config get-contexts" => &["kubeconfig", "context"],
        "config set-context" => &["kubeconfig", "cluster", "user", "namespace"],
        "config set-cluster" => &[
            "kubeconfig",
            "server",
            "tls-server-name",
            "proxy-url",
            "insecure-skip-tls-verify",
            "certificate-authority",
        ],
        "config set-credentials" => &["kubeconfig", "token", "client-certificate", "client-key"],
        "completion" | "kustomize" | "plugin list" => &[],
        _ if verb.starts_with("config ") => &["kubeconfig"],
        _ => return None,
    })
}

/// Applies the rules to a command line and returns the warnings to print.
///
/// # Errors
/// A flag cannot be honored, and ignoring it could change the outcome.
pub(super) fn check(args: &Args) -> Result<Vec<String>> {
    let verb = args.verb.as_str();
    let any_set = |flags: &[&'static str]| flags.iter().copied().find(|flag| args.is_set(flag));
    let mut warnings = Vec::new();
    for flag in args.given() {
        let refuse = |why: String| Err(usage(verb, format!("--{flag} {why}")));
        let value = args.get(flag).unwrap_or_default();
        for action in actions(verb, flag) {
            match action {
                OnlyValues(values) if !value.is_empty() && !values.contains(&value) => {
                    return refuse(format!("does not support {value:?}; supported values: {}", values.join(", ")));
                }
                NoEffect(why) => warnings.push(format!("--{flag} has no effect: {why}")),
                _ if !args.is_set(flag) => {}
                Unsupported(why) => return refuse(format!("is not supported: {why}")),
                Requires(others) if any_set(others).is_none() => return refuse(format!("requires {}", either(others))),
                ConflictsWith(others) => {
                    if let Some(other) = any_set(others) {
                        return refuse(format!("cannot be used with --{other}"));
                    }
                }
                NoEffectWithout(others) if any_set(others).is_none() => {
                    warnings.push(format!("--{flag} has no effect without {}", either(others)));
                }
                NoEffectWith(other) if args.is_set(other) => {
                    warnings.push(format!("--{flag} has no effect with --{other}"))
                }
                OnlyValues(_) | Requires(_) | NoEffectWith(_) | NoEffectWithout(_) => {}
            }
        }
        let is_global = || flags::described(GLOBAL).any(|global| global.long == flag);
        // --data-dir is another way to name the kubeconfig.
        let meaning = if flag == "data-dir" { "kubeconfig" } else { flag };
        if offline_globals(verb).is_some_and(|used| !used.contains(&meaning)) && is_global() {
            warnings.push(format!("--{flag} has no effect on `cox {verb}`"));
        }
    }
    Ok(warnings)
}

fn either(flags: &[&str]) -> String {
    format!("--{}", flags.join(" or --"))
}

/// The help line of a flag: its description, or why the verb never acts on it.
pub(super) fn describe(verb: &str, flag: &Described) -> String {
    let limit = actions(verb, flag.long).find_map(|action| match action {
        Unsupported(why) => Some(format!("Not supported: {why}")),
        NoEffect(why) => Some(format!("No effect: {why}")),
        OnlyValues(values) if flag.long == "output" => Some(format!("Output format: {}", values.join(" or "))),
        _ => None,
    });
    limit.unwrap_or_else(|| flag.about.to_owned())
}
