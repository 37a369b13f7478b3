//! Expands a path of `-f` into files: a file, a directory or a glob pattern.

use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, bail};
use regex::Regex;
use util::fs::Entry;

use crate::error::Result;

const EXTENSIONS: [&str; 3] = [".json", ".yaml", ".yml"];

/// The files that `argument` names, in kubectl's order. A directory that cannot be read is an `Err` entry.
///
/// # Errors
/// Nothing has that name or matches it as a pattern.
pub(super) fn expand(argument: &str, is_recursive: bool) -> Result<Vec<Result<PathBuf>>> {
    let path = Path::new(argument);
    let exists = path.try_exists().with_context(|| format!("the path {argument:?} cannot be accessed"))?;
    let roots = if exists { vec![path.to_owned()] } else { glob(argument)? };
    if roots.is_empty() {
        bail!("the path {argument:?} does not exist");
    }
    let mut files = Vec::new();
    for root in roots {
        match util::fs::is_dir(&root) {
            Ok(true) => walk(&root, is_recursive, &mut files),
            Ok(false) => files.push(Ok(root)),
            Err(error) => files.push(Err(error.into())),
        }
    }
    Ok(files)
}

/// Links to directories are not followed, so a cycle or a mounted ConfigMap's `..data` repeats nothing.
fn walk(directory: &Path, is_recursive: bool, files: &mut Vec<Result<PathBuf>>) {
    let entries = match sorted_entries(directory).with_context(|| format!("error reading {directory:?}")) {
        Ok(entries) => entries,
        Err(error) => return files.push(Err(error)),
    };
    for Entry { path, kind, .. } in entries {
        if kind.is_dir() {
            if is_recursive {
                walk(&path, true, files);
            }
        } else if EXTENSIONS.iter().any(|extension| path.to_string_lossy().ends_with(extension)) {
            // A link that cannot be followed counts as a file, so reading it reports the error.
            let is_link_to_dir = kind.is_symlink() && util::fs::is_dir(&path).unwrap_or(false);
            files.extend((!is_link_to_dir).then_some(Ok(path)));
        }
    }
}

fn sorted_entries(directory: &Path) -> io::Result<Vec<Entry>> {
    let directory: PathBuf = directory.components().filter(|part| *part != Component::CurDir).collect();
    let entries = util::fs::list(if directory.as_os_str().is_empty() { Path::new(".") } else { &directory })?;
    Ok(entries.into_iter().map(|entry| Entry { path: directory.join(&entry.name), ..entry }).collect())
}

/// As in a shell, a pattern matches nothing below a file, or in a directory that is closed to the user. Any other error
/// fails, because `--prune` would delete the objects of a file that was missed.
fn unless_closed<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotADirectory | ErrorKind::PermissionDenied) => {
            Ok(T::default())
        }
        result => result,
    }
}

/// The existing paths that match a pattern of Go's `filepath.Glob`.
fn glob(pattern: &str) -> Result<Vec<PathBuf>> {
    let mut matches = vec![PathBuf::new()];
    for part in Path::new(pattern) {
        let part = part.to_string_lossy();
        if !part.contains(['*', '?', '[', '\\']) {
            matches.iter_mut().for_each(|path| path.push(&*part));
            continue;
        }
        let regex = compile(&part).with_context(|| format!("pattern {pattern:?} is not valid"))?;
        for directory in std::mem::take(&mut matches) {
            let entries = unless_closed(sorted_entries(&directory))?.into_iter();
            matches.extend(entries.filter(|it| regex.is_match(&it.name.to_string_lossy())).map(|it| it.path));
        }
    }
    let mut existing = Vec::new();
    for path in matches {
        existing.extend(unless_closed(util::fs::exists(&path))?.then_some(path));
    }
    Ok(existing)
}

/// Compiles the pattern for one file name: `*`, `?`, `[a-z]`, `[^a]` and `\` to escape.
pub(crate) fn compile(pattern: &str) -> Option<Regex> {
    let mut regex = "(?s)^".to_owned();
    let mut is_in_class = false;
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        match (character, is_in_class) {
            ('*', false) => regex.push_str(".*"),
            ('?', false) => regex.push('.'),
            ('[', false) | (']', true) => {
                is_in_class = !is_in_class;
                regex.push(character);
            }
            ('^' | '-', true) => regex.push(character),
            ('\\', _) => regex.push_str(&regex::escape(&characters.next()?.to_string())),
            _ => regex.push_str(&regex::escape(&character.to_string())),
        }
    }
    Regex::new(&(regex + "$")).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn directories_and_patterns_expand_as_in_kubectl() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("d/e")).unwrap();
        for name in [".h.yaml", "a.yml", "b.txt", "[a].yml", "d/c.json", "d/e/f.yaml"] {
            std::fs::write(root.path().join(name), "").unwrap();
        }
        std::os::unix::fs::symlink("..", root.path().join("d/loop")).unwrap();
        let expanded = |argument: &str, is_recursive| {
            let files = expand(&format!("{}/{argument}", root.path().display()), is_recursive)?;
            let name = |file: Result<PathBuf>| file.unwrap().strip_prefix(&root).unwrap().display().to_string();
            anyhow::Ok(files.into_iter().map(name).collect::<Vec<_>>().join(" "))
        };
        for (argument, is_recursive, expected) in [
            ("", false, ".h.yaml [a].yml a.yml"),
            ("d", true, "d/c.json d/e/f.yaml"),
            ("b.txt", false, "b.txt"),
            ("[a].yml", false, "[a].yml"),
            ("*.y*ml", false, ".h.yaml [a].yml a.yml"),
            ("[^a].???", false, "b.txt"),
            ("**/*.json", false, "d/c.json"),
            ("[c-e]", false, "d/c.json"),
            ("*/e/f.yaml", false, "d/e/f.yaml"),
        ] {
            assert_eq!(expanded(argument, is_recursive).unwrap(), expected, "{argument}");
        }
        assert!(expanded("*.none", false).unwrap_err().to_string().ends_with("*.none\" does not exist"));
        assert!(expanded("[a", false).unwrap_err().to_string().ends_with("[a\" is not valid"));
    }

    #[test]
    fn a_pattern_fails_if_a_directory_cannot_be_read() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("a.yaml"), "").unwrap();
        std::os::unix::fs::symlink("loop", root.path().join("loop")).unwrap();
        assert!(expand(&format!("{}/*/*.yaml", root.path().display()), false).is_err());
        assert_eq!(expand(&root.path().to_string_lossy(), true).unwrap().len(), 1);
    }
}
