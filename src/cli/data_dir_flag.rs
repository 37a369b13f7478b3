//! Lets `--data-dir` stand before a command or subcommand, as kubectl's global flags may.

use std::ffi::OsString;

use clap::Command;

const FLAG: &str = "--data-dir";

/// Moves a `--data-dir` that precedes the name of one of `root`'s commands to where that command expects it.
/// Any other command line, such as that of a kubectl-style command, is returned unchanged.
pub fn after_command(root: fn() -> Command, args: Vec<OsString>) -> Vec<OsString> {
    let is_flag = |word: &OsString| word == FLAG || word.as_encoded_bytes().starts_with(b"--data-dir=");
    // Commands are at most two deep, so a flag further on is in its place.
    let Some(start) = args.iter().take(3).position(is_flag) else { return args };
    let end = start + if args[start] == FLAG { 2 } else { 1 };
    let is_help = |word: &OsString| ["help", "-h", "--help", "-V", "--version"].iter().any(|help| word == help);
    // Neither depends on a directory, and an alias may always add the flag.
    if start == 1 && args.get(end).is_some_and(is_help) {
        return [&args[..start], &args[end..]].concat();
    }
    let Some(next) = args.get(end).filter(|word| !word.as_encoded_bytes().starts_with(b"-")) else { return args };
    let root = root();
    let parent = args[1..start].iter().try_fold(&root, |command, name| command.find_subcommand(name));
    // `cox install` takes the flag among those of the command that it installs.
    if !parent.is_some_and(|parent| parent.find_subcommand(next).is_some() || parent.get_name() == "install") {
        return args;
    }
    let mut args = args;
    let flag: Vec<OsString> = args.drain(start..end).collect();
    let place = args.iter().position(|word| word == "--").unwrap_or(args.len());
    args.splice(place..place, flag);
    args
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn the_flag_moves_behind_the_names_of_commands() {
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
            assert_eq!(after_command(Cli::command, words(line)), words(expected), "{line}");
        }
    }

    #[test]
    fn every_local_command_takes_the_flag() {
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
}
