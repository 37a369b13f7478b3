//! Adds the kubectl-style commands, which `ctl` parses, to `cox --help` and `cox help`.

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::Command;

const LINE_WIDTH: usize = 100;

/// Lists the kubectl-style commands in the help of `root` if `args` can print it.
pub fn with_kubectl_commands(root: Command, args: &[OsString]) -> Command {
    // Building the list renders every help page, which other commands should not pay for.
    if args.get(1).is_some_and(|first| first != "-h" && first != "--help" && first != "help") {
        return root;
    }
    let mut lines: Vec<String> = Vec::new();
    for name in kubectl_commands() {
        match lines.last_mut().filter(|line| line.len() + name.len() < LINE_WIDTH) {
            Some(line) => line.push_str(&format!(" {name}")),
            None => lines.push(format!("  {name}")),
        }
    }
    let footer = format!(
        "Commands from kubectl, such as `cox get pods` or `cox apply -f FILE`:\n{}\n\n\
         To get started, run `sudo cox demo`. For the options of a command, run `cox COMMAND --help`.",
        lines.join("\n")
    );
    // `ctl` runs this command. It is declared here only to be listed.
    let completion = Command::new("completion").about("Print a shell completion script").display_order(LAST);
    root.subcommand(completion).after_help(footer)
}

/// A position after the declared commands and before `help`.
const LAST: usize = 100;

/// Turns `cox help COMMAND...` into the arguments `COMMAND... --help` if the command is a kubectl-style one.
pub fn for_kubectl_command(args: &[OsString]) -> Option<Vec<OsString>> {
    let [_, first, words @ ..] = args else { return None };
    let is_match = first == "help" && kubectl_commands().contains(words.first()?.to_str()?);
    is_match.then(|| words.iter().cloned().chain(["--help".into()]).collect())
}

fn kubectl_commands() -> BTreeSet<String> {
    ctl::help_pages().iter().filter_map(|page| page.command.split(' ').next()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    fn args(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn the_help_lists_all_commands_except_hidden_ones() {
        let help = with_kubectl_commands(Cli::command(), &args("cox --help")).render_help().to_string();
        for expected in ["\n  demo ", "\n  completion ", " rollout "] {
            assert!(help.contains(expected), "{expected:?} is missing from:\n{help}");
        }
        assert!(!help.contains("__"), "{help}");
    }

    #[test]
    fn help_for_a_kubectl_command_goes_to_that_command() {
        assert_eq!(for_kubectl_command(&args("cox help rollout undo")), Some(args("rollout undo --help")));
        for line in ["cox", "cox help", "cox help up", "cox get pods"] {
            assert_eq!(for_kubectl_command(&args(line)), None, "{line}");
        }
    }
}
