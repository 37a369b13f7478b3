//! A parsed command line as data, so that it can run on another machine without the flags that chose that machine.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

const SERVER: &str = "server";

/// One flag or positional argument that the user gave.
#[derive(Clone, Debug)]
pub struct Word {
    /// The ID of the argument, which is its field's name.
    pub id: String,
    /// Without dashes. `None` for a positional argument.
    pub flag: Option<String>,
    pub value: Option<OsString>,
}

/// A command with the arguments that are its own.
#[derive(Clone, Debug)]
pub struct Line {
    /// Such as `backup save`.
    pub path: String,
    pub words: Vec<Word>,
}

impl Line {
    /// `root` is the command tree without the flags that select a cluster, so those are left out.
    pub fn of(root: &Command, path: &str, matches: &ArgMatches) -> Self {
        let command = path.split(' ').try_fold(root, |parent, name| parent.find_subcommand(name));
        let mut words = Vec::new();
        for arg in command.into_iter().flat_map(Command::get_arguments) {
            let id = arg.get_id().as_str();
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let word = |value| Word { id: id.to_owned(), flag: arg.get_long().map(str::to_owned), value };
            if arg.get_action().takes_values() {
                words.extend(matches.get_raw(id).into_iter().flatten().map(|value| word(Some(value.to_owned()))));
            } else {
                words.push(word(None));
            }
        }
        Self { path: path.to_owned(), words }
    }

    /// Removes the arguments with this ID.
    pub fn remove(&mut self, id: &str) {
        self.words.retain(|word| word.id != id);
    }

    /// Whether the command writes a kubeconfig, and the user has not given its address. The server's own default may
    /// work only on that machine, or in its private network.
    pub fn lacks_server(&self) -> bool {
        matches!(self.path.as_str(), "kubeconfig create" | "kubeconfig print")
            && self.words.iter().all(|word| word.id != SERVER)
    }

    /// Adds `--server URL` if the command [lacks it](Self::lacks_server).
    pub fn default_server(&mut self, url: &str) {
        if self.lacks_server() {
            self.words.push(Word { id: SERVER.to_owned(), flag: Some(SERVER.to_owned()), value: Some(url.into()) });
        }
    }

    /// The arguments of `cox`. No value can be read as a flag.
    pub fn to_args(&self) -> Vec<OsString> {
        let mut args: Vec<OsString> = self.path.split(' ').map(OsString::from).collect();
        let mut positional = Vec::new();
        for word in &self.words {
            match (&word.flag, &word.value) {
                (Some(flag), Some(value)) => {
                    args.push([OsString::from(format!("--{flag}=")), value.clone()].into_iter().collect())
                }
                (Some(flag), None) => args.push(format!("--{flag}").into()),
                (None, value) => positional.extend(value.clone()),
            }
        }
        args.extend((!positional.is_empty()).then(|| OsString::from("--")));
        args.extend(positional);
        args
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::CommandFactory as _;

    use super::*;
    use crate::client::Cli;
    use crate::target::innermost;

    #[test]
    fn only_a_kubeconfig_without_an_address_gets_the_default() {
        for (given, expected) in [
            ("kubeconfig create --user a", "kubeconfig create --user=a --server=https://public"),
            ("kubeconfig print", "kubeconfig print --server=https://public"),
            ("kubeconfig print --server https://own", "kubeconfig print --server=https://own"),
            ("member rejoin", "member rejoin"),
            ("token create", "token create"),
        ] {
            let matches =
                crate::tree::<Cli>().try_get_matches_from(["cox"].into_iter().chain(given.split(' '))).unwrap();
            let (path, matches) = innermost(&matches);
            let mut line = Line::of(&Cli::command(), &path, matches);
            line.default_server("https://public");
            assert_eq!(line.to_args(), expected.split(' ').map(OsString::from).collect::<Vec<_>>(), "{given}");
        }
    }

    #[test]
    fn the_commands_own_arguments_are_kept_and_no_default_is_added() {
        for (given, expected) in [
            ("member ls --context home -i key -o json", "member list --output=json"),
            ("access revoke --force user -- -a b", "access revoke --force -- user -a b"),
            ("kubeconfig create --user a --group b,c", "kubeconfig create --user=a --group=b --group=c"),
            ("token create --ssh-host a", "token create"),
            ("build -q -t a . --kubeconfig k", "build --tag=a --quiet -- ."),
        ] {
            let matches =
                crate::tree::<Cli>().try_get_matches_from(["cox"].into_iter().chain(given.split(' '))).unwrap();
            let (path, matches) = innermost(&matches);
            let args = Line::of(&Cli::command(), &path, matches).to_args();
            assert_eq!(args, expected.split(' ').map(OsString::from).collect::<Vec<_>>(), "{given}");
        }
    }
}
