//! Tests of the whole command tree: its help, the flags that may stand before a command, and the client's part of it.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::CommandFactory as _;
use ctl_cli::help::{COMMON_FLAGS, GROUPS, for_arguments, for_kubectl_command, summaries};
use ctl_cli::{client, cluster_flags, data_dir_flag};

use super::Cli;

#[test]
fn the_flags_move_only_for_our_own_commands() {
    for (line, expected) in [
        ("cox -n a --context=b dashboard --port 0", "cox dashboard --port 0 -n a --context=b"),
        ("cox --context home status", "cox status --context home"),
        ("cox token --context home create --server", "cox token create --server --context home"),
        ("cox --context home reset", "cox reset --context home"),
        ("cox -n a get pods", "cox -n a get pods"),
        ("cox --kubeconfig k proxy", "cox --kubeconfig k proxy"),
        ("cox -n dashboard get pods", "cox -n dashboard get pods"),
        ("cox -n", "cox -n"),
    ] {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(cluster_flags::after_command(Cli::command, words(line)), words(expected), "{line}");
    }
}

#[test]
fn the_data_dir_moves_behind_the_names_of_commands() {
    for (line, expected) in [
        ("cox --data-dir d status", "cox status --data-dir d"),
        ("cox --data-dir=d image tag -- a b", "cox image tag --data-dir=d -- a b"),
        ("cox token --data-dir d create --server", "cox token create --server --data-dir d"),
        ("cox install --data-dir d server", "cox install server --data-dir d"),
        ("cox build --data-dir d .", "cox build --data-dir d ."),
        ("cox store --data-dir d", "cox store --data-dir d"),
        ("cox --data-dir d get pods", "cox --data-dir d get pods"),
        ("cox get --data-dir d status", "cox get --data-dir d status"),
        ("cox --data-dir d help status", "cox help status"),
        ("cox --data-dir", "cox --data-dir"),
    ] {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(data_dir_flag::after_command(Cli::command, words(line)), words(expected), "{line}");
    }
}

#[test]
fn every_local_command_takes_a_data_dir() {
    let mut root = Cli::command();
    root.build();
    for command in crate::cli::reference::descendants(&root) {
        // These pass their last arguments to `cox up`, `server` or `agent`.
        let passes_it_on = command.get_arguments().any(clap::Arg::is_trailing_var_arg_set);
        let has_it = command.get_arguments().any(|arg| arg.get_long() == Some("data-dir"));
        // It would have no effect: the cluster file names each host's directory.
        if command.get_bin_name().is_some_and(|name| name.starts_with("cox cluster ")) {
            assert!(!has_it, "{command}");
            continue;
        }
        assert!(has_it || passes_it_on || command.is_subcommand_required_set(), "{command}");
    }
}

/// Every command that runs by itself. The first word of a row says what it means without a flag: always this `machine`,
/// or perhaps a `context`. Then `json` marks a list or a status, and `yes` a command that asks or needs confirmation.
const COMMANDS: [(&str, &str); 6] = [
    (
        "context json",
        "access list, app list, app settings, app status, backup list, builder usage, certificates, check, \
         image history, image list, load, member list, scan, secrets status, status, token list, trust list, \
         volume list",
    ),
    ("context yes", "app grant, backup restore, certificates rotate-ca, deploy, volume abandon, volume restore"),
    (
        "context",
        "access replace-admin, access revoke, app create, app delete, app enable, app logs, app promote, app resume, \
         app retry, app rollback, app set, app suspend, backup save, backup verify, build, builder limit, \
         builder prune, \
         dashboard, image inspect, image load, image login, image logout, image prune, image pull, image push, \
         image remove, image save, image tag, image verify, ingress adopt, kubeconfig create, kubeconfig merge, \
         kubeconfig print, member rejoin, member remove, scan disable, scan enable, secrets rotate-key, token create, \
         token delete, trust add, trust enable, trust refresh, trust remove, volume erase, volume move, \
         volume failover",
    ),
    ("machine json", "docker-engine pools, image scan, lab list, settings, snapshot status"),
    ("machine yes", "cluster apply, cluster copy, cluster create, reset, store recover"),
    (
        "machine",
        "agent, apiserver, cluster import, cluster reboot, controller-manager, demo, dns, docker-engine, \
         docker-engine stop, docker-env, down, image sign, install, kubelet, lab down, lab shell, lab start, lab stop, \
         lab up, proxy, runtime, scheduler, server, settings unset, snapshot restore, snapshot save, snapshot verify, \
         store, store replace, uninstall, up",
    ),
];

fn is_list_or_status(path: &str) -> bool {
    matches!(path.rsplit(' ').next(), Some("list" | "status" | "usage"))
}

#[test]
fn every_command_has_the_flags_of_its_kind() {
    let mut root = ctl_cli::tree::<Cli>();
    root.build();
    let rows = COMMANDS.iter().flat_map(|(kind, paths)| paths.split(", ").map(move |path| (path, *kind)));
    let mut kinds: BTreeMap<&str, &str> = rows.collect();
    for command in crate::cli::reference::descendants(&root).into_iter().filter(|it| !it.is_subcommand_required_set()) {
        let path = command.get_bin_name().unwrap().trim_start_matches("cox ");
        let kind = kinds.remove(path);
        assert!(kind.is_some(), "add `{path}` to the table");
        let is = |word: &str| kind.unwrap().contains(word);
        let flag = |long: &str| command.get_arguments().find(|arg| arg.get_long() == Some(long));
        let output = flag("output").filter(|arg| arg.get_short() == Some('o'));
        let has_json = output.is_some_and(|arg| arg.get_possible_values().iter().any(|it| it.get_name() == "json"));
        assert!(if is("json") { has_json } else { !is_list_or_status(path) }, "{path}: -o json");
        assert_eq!(flag("yes").map(clap::Arg::get_short), is("yes").then_some(Some('y')), "{path}: --yes and -y");
        assert_eq!(flag("context").is_some(), is("context"), "{path}: --context");
    }
    assert!(kinds.is_empty(), "no such commands: {kinds:?}");

    // kubectl's own commands keep its flags.
    for page in ctl::help_pages().iter().filter(|page| !["plugin list", "rollout status"].contains(&&*page.command)) {
        let has_json = page.text.lines().any(|line| line.contains("-o, --output") && line.contains("json"));
        assert!(has_json || !is_list_or_status(&page.command), "{}: -o json", page.command);
        assert_eq!(page.text.contains("--yes"), page.text.contains("-y, --yes"), "{}: --yes and -y", page.command);
    }
}

fn args(line: &str) -> Vec<OsString> {
    line.split(' ').map(OsString::from).collect()
}

fn help(line: &str) -> String {
    for_arguments(Cli::command(), &args(line)).try_get_matches_from(args(line)).unwrap_err().to_string()
}

#[test]
fn every_visible_command_is_in_exactly_one_group() {
    let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
    grouped.sort_unstable();
    assert_eq!(grouped, Vec::from_iter(summaries(&Cli::command()).into_keys()));
    for line in ["cox", "cox -h", "cox --help", "cox help"] {
        let text = help(line);
        assert!(grouped.iter().all(|name| text.contains(&format!("\n  {name} "))), "{line}: {text}");
        assert!(text.contains("\nGet started:\n") && !text.contains("__"), "{line}: {text}");
    }
}

#[test]
fn the_short_help_of_a_node_fits_on_one_screen() {
    let mut all = String::new();
    for name in ["up", "server", "agent"] {
        let text = help(&format!("cox {name} -h"));
        assert!(text.lines().count() <= 24 && text.lines().all(|line| line.len() <= 84), "{text}");
        assert!(text.contains("  --node-ip IP ") && !text.contains("--kubelet-arg"), "{text}");
        assert!(help(&format!("cox {name} --help")).contains("--kubelet-arg"));
        all.push_str(&text);
    }
    assert!(COMMON_FLAGS.iter().all(|(flag, _)| all.contains(&format!("  --{flag} "))), "{all}");
}

#[test]
fn help_for_a_kubectl_command_goes_to_that_command() {
    assert_eq!(for_kubectl_command(&args("cox help rollout undo")), Some(args("rollout undo --help")));
    for line in ["cox", "cox help", "cox help up", "cox get pods"] {
        assert_eq!(for_kubectl_command(&args(line)), None, "{line}");
    }
}

#[test]
fn the_client_refuses_exactly_the_commands_that_it_lacks() {
    let (full, client) = (Cli::command(), client::Cli::command());
    let visible = full.get_subcommands().filter(|command| !command.is_hide_set()).map(clap::Command::get_name);
    let mut missing: Vec<&str> = visible.filter(|name| client.find_subcommand(name).is_none()).collect();
    missing.sort_unstable();
    assert_eq!(missing, client::SERVER_COMMANDS);
}
