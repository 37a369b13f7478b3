//! Finds the ignored files that Compose may read: `.env`, the override file, and those that the project's files name.

use std::collections::{BTreeMap, BTreeSet};

use super::workdir::Workdir;
use super::{Choice, FILES, OVERRIDES, is_yaml};
use crate::error::{Error, Result};
use crate::tree::{Tree, join, split};

const MAX_FILES: usize = 200;
/// For all that is read.
const MAX_BYTES: usize = 8 << 20;
/// A larger file is data that a service mounts.
const MAX_FILE_BYTES: usize = 1 << 20;

/// It is empty without a working directory.
#[derive(Default)]
pub struct Settings {
    /// By their paths.
    pub ignored: BTreeMap<String, Vec<u8>>,
    /// The ignored Compose files and env files, whose values are secret.
    pub private: BTreeSet<String>,
    /// The text of the committed Compose files, with `$` for `$$`.
    pub public_text: String,
    /// The variables that any of the Compose files refer to.
    pub variables: BTreeSet<String>,
    /// The env files of this machine that a `path` names outside the directory. Compose would skip an optional one.
    pub outside: BTreeSet<String>,
}

impl Settings {
    pub fn gather(tree: &Tree, workdir: &Workdir<'_>, choice: &Choice) -> Result<Self> {
        let (mut settings, directory) = (Self::default(), choice.directory());
        if !workdir.exists() {
            return Ok(settings);
        }
        let mut own = vec![choice.file.clone()];
        own.extend(FILES.iter().chain(&OVERRIDES).filter(|_| !choice.is_named).map(|name| join(directory, name)));
        // The name of an optional env file may have a variable in it.
        let mut pending: Vec<String> = workdir.files_in(directory).into_iter().filter(|it| is_env_file(it)).collect();
        pending.push(join(directory, ".env"));
        pending.extend(own.iter().cloned());
        let (mut seen, mut read) = (BTreeSet::new(), Vec::<usize>::new());
        while let Some(path) = pending.pop() {
            let is_dot_env = split(&path).1 == ".env";
            let is_setting = is_dot_env || own.contains(&path);
            let is_ignored = workdir.has_file(&path);
            let is_committed = (is_setting || is_yaml(&path)) && tree.entries.contains_key(&path);
            if !(is_ignored || is_committed) || !seen.insert(path.clone()) {
                continue;
            }
            let bytes = match is_ignored {
                true => workdir.read(&path).map(|file| file.bytes).map_err(Error::revision),
                false => tree.read(&path),
            };
            let bytes = match bytes {
                Ok(bytes) if is_setting || bytes.len() <= MAX_FILE_BYTES => bytes,
                Err(error) if is_setting => return Err(error),
                // If Compose needs it, it reports that.
                _ => continue,
            };
            read.push(bytes.len());
            if read.len() > MAX_FILES || read.iter().sum::<usize>() > MAX_BYTES {
                let limit = format!("{MAX_FILES} files or {} MiB", MAX_BYTES >> 20);
                return Err(Error::revision(format!("{} names more than {limit} of settings", choice.file)));
            }
            let text = String::from_utf8_lossy(&bytes).into_owned();
            let has_services = text.lines().any(|line| line.starts_with("services:") || line.starts_with("include:"));
            let is_compose = is_yaml(&path) && (is_setting || has_services);
            if is_compose || is_dot_env {
                let beside = split(&path).0;
                pending.extend(words(&text).into_iter().flat_map(|it| [join(beside, it), join(directory, it)]));
                pending.push(join(beside, ".env"));
            }
            if is_compose {
                settings.variables.extend(variables(&text));
                let beside = split(&path).0;
                let named = paths(&text).map(|it| if it.starts_with('/') { it.to_owned() } else { join(beside, it) });
                settings.outside.extend(named.filter(|it| is_env_file(it) && workdir.has_file_outside(it)));
            }
            if is_ignored {
                if is_compose || is_env_file(&path) {
                    settings.private.insert(path.clone());
                }
                settings.ignored.insert(path, bytes);
            } else if is_compose {
                settings.public_text += &text.replace("$$", "$");
            }
        }
        Ok(settings)
    }

    /// The contents of the files whose values are secret.
    pub fn private_contents(&self) -> impl Iterator<Item = &[u8]> {
        self.private.iter().filter_map(|path| self.ignored.get(path)).map(Vec::as_slice)
    }
}

fn is_env_file(path: &str) -> bool {
    split(path).1.split(['.', '-', '_']).any(|part| part == "env")
}

fn without_comments(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.trim_start().starts_with('#'))
}

/// What may be paths.
fn words(text: &str) -> BTreeSet<&str> {
    let is_separator = |c: char| c.is_whitespace() || "\"'[]{},:;=$".contains(c);
    let all = without_comments(text).flat_map(|line| line.split(is_separator));
    // The default in `${NAME:-path}` starts with a hyphen.
    all.map(|word| word.trim_start_matches('-')).filter(|word| !word.is_empty() && !word.starts_with('/')).collect()
}

/// The values of the keys `path`.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let rests = without_comments(text).flat_map(|line| line.split("path:").skip(1));
    rests.filter_map(|rest| rest.split([' ', '"', '\'', ',', '}']).find(|word| !word.is_empty()))
}

/// The names in `$NAME` and `${NAME…}`.
fn variables(text: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for line in without_comments(text) {
        for rest in line.replace("$$", "").split('$').skip(1) {
            let is_in_name = |c: &char| c.is_ascii_alphanumeric() || *c == '_';
            names.insert(rest.trim_start_matches('{').chars().take_while(is_in_name).collect::<String>());
        }
    }
    names.remove("");
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_variables_are_found_outside_comments() {
        let text = "# env_file: old.env $OLD\nenv_file: [{path: ./a/b.env}, '${C:-c.env}']\ncommand: echo $D $$E $";
        let found = words(text);
        assert!(found.contains("./a/b.env") && found.contains("c.env") && !found.contains("old.env"), "{found:?}");
        assert_eq!(Vec::from_iter(variables(text)), ["C", "D"]);
    }
}
