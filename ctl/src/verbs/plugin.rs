//! Plugins: executables on `PATH` named `cox-*` or `kubectl-*`, which run as commands.

use std::collections::HashMap;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail};

use super::registry::VERBS;
use crate::error::Result;
use crate::flags::Args;
use crate::{kubeconfig, output, programs};

pub(super) const FLAGS: &str = "
      --name-only  Print file names instead of paths
";

/// In order of precedence.
const PREFIXES: [&str; 2] = ["cox-", "kubectl-"];
/// Commands that kubectl lacks, and whose names published plugins have. An installed plugin runs in their place.
const YIELD_TO_PLUGINS: [&str; 14] = [
    "access", "alerts", "app", "changes", "chaos", "cluster", "deploy", "ingress", "lab", "load", "scan", "trust",
    "undo", "volume",
];

/// Whether the command that starts with `words` is built in. As in kubectl, plugins can only extend `create`.
fn is_built_in(words: &[&str]) -> bool {
    match words {
        ["create", second, ..] => super::subverbs("create").any(|verb| verb.name == format!("create {second}")),
        [first, ..] if YIELD_TO_PLUGINS.contains(first) => false,
        [first, ..] => {
            let first = super::alias(first);
            VERBS.iter().any(|verb| verb.name.split(' ').next() == Some(first))
                || programs::host_commands().iter().any(|command| command == first)
        }
        [] => true,
    }
}

/// Lets an installed plugin run in place of one of the host program's commands. `words` begin with the command.
/// Returns if the command does not yield to plugins, or none is installed.
///
/// # Errors
/// The plugin cannot be started.
pub fn yield_to_plugin(words: &[std::ffi::OsString]) -> Result<()> {
    if !words.first().is_some_and(|first| YIELD_TO_PLUGINS.iter().any(|name| first == name)) {
        return Ok(());
    }
    exec(&words.iter().map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>())
}

/// Replaces this process with the plugin that matches the most leading words. Returns if there is none.
///
/// # Errors
/// The plugin cannot be started.
pub(super) fn exec(words: &[String]) -> Result<()> {
    let names = words.iter().map(String::as_str).take_while(|word| !word.starts_with('-') && !word.contains('/'));
    let names: Vec<&str> = names.collect();
    for count in (1..=names.len()).rev().take_while(|count| !is_built_in(&names[..*count])) {
        let name = names[..count].iter().map(|word| word.replace('-', "_")).collect::<Vec<_>>().join("-");
        let Some(path) = PREFIXES.iter().find_map(|prefix| programs::find(format!("{prefix}{name}")).next()) else {
            continue;
        };
        let mut command = Command::new(&path);
        // A plugin would not find the local cluster by itself.
        command.args(&words[count..]).envs(kubeconfig::local_fallback().map(|path| ("KUBECONFIG", path)));
        command.envs(std::env::current_exe().ok().map(|own| ("KUBECTL_PATH", own)));
        return Err(command.exec()).with_context(|| format!("run the plugin {}", path.display()));
    }
    Ok(())
}

pub(super) async fn list(args: &Args) -> Result<()> {
    let is_name_only = args.on("name-only");
    let plugins = installed();
    if plugins.is_empty() {
        bail!("unable to find any kubectl plugins in your PATH");
    }
    output::put("The following compatible plugins are available:\n\n")?;
    let mut first_of_name: HashMap<&str, &Path> = HashMap::new();
    let mut warning_count = 0;
    for (name, path) in &plugins {
        let shown = path.display();
        output::line(if is_name_only { name.clone() } else { shown.to_string() })?;
        let mut warn = |text: String| {
            eprintln!("  - warning: {text}");
            warning_count += 1;
        };
        if !programs::is_executable(path) {
            warn(format!("{shown} identified as a kubectl plugin, but it is not executable"));
        }
        let first = *first_of_name.entry(name).or_insert(path);
        if first != path {
            warn(format!("{shown} is overshadowed by a similarly named plugin: {}", first.display()));
        }
        let words: Vec<String> = name.split('-').skip(1).map(|word| word.replace('_', "-")).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        if let (true, Some(command)) = (is_built_in(&words), words.first()) {
            warn(format!("{name} overwrites existing command: \"cox {command}\""));
        }
    }
    match warning_count {
        0 => Ok(()),
        1 => bail!("one plugin warning was found"),
        count => bail!("{count} plugin warnings were found"),
    }
}

/// The file name and path of every plugin, in the order of `PATH`.
fn installed() -> Vec<(String, PathBuf)> {
    let mut plugins = Vec::new();
    for directory in programs::search_path() {
        // As in a shell, what cannot be read offers no commands.
        let entries = util::fs::list(directory).unwrap_or_default().into_iter();
        let named = entries.map(|entry| (entry.name.to_string_lossy().into_owned(), entry.path));
        let is_plugin = |name: &str| PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let mut found: Vec<_> =
            named.filter(|(name, path)| is_plugin(name) && !util::fs::is_dir(path).unwrap_or(false)).collect();
        found.sort();
        plugins.extend(found);
    }
    plugins
}
