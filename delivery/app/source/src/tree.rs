//! The files of a checkout. Paths are relative to its root, which is `.`, and no link is followed out of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use dockerfile::Ignore;
use dockerfile::path::clean;

use crate::error::{Error, Result};

/// Of files and links in a checkout, with its submodules.
pub const MAX_FILES: u64 = 100_000;
/// The largest file that is parsed.
pub const MAX_FILE_BYTES: u64 = 16 << 20;
const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";
const LFS_POINTER_BYTES: std::ops::Range<u64> = 100..200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// With its size.
    File(u64),
    Link,
}

pub struct Tree {
    /// Absolute, and without links.
    pub root: PathBuf,
    /// All but directories, and names that are not UTF-8.
    pub entries: BTreeMap<String, Entry>,
    /// The first failed read. See [`Self::checked`].
    failure: OnceLock<Error>,
}

pub fn join(directory: &str, path: &str) -> String {
    clean(&format!("{directory}/{path}"))
}

/// The directory and the name.
pub fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or((".", path))
}

/// The rest of `path`, if it is below `directory`.
pub fn below<'a>(directory: &str, path: &'a str) -> Option<&'a str> {
    if directory == "." { Some(path) } else { path.strip_prefix(directory)?.strip_prefix('/') }
}

/// Whether an error is due to the path, which a repository chooses, and not to the machine.
pub fn is_bad_path(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, NotADirectory, NotFound, PermissionDenied};
    matches!(error.kind(), InvalidInput | NotADirectory | NotFound | PermissionDenied)
        || matches!(error.raw_os_error(), Some(libc::ELOOP | libc::ENAMETOOLONG))
}

impl Tree {
    pub fn new(root: PathBuf, entries: BTreeMap<String, Entry>) -> Self {
        Self { root, entries, failure: OnceLock::new() }
    }

    /// Returns the result of a call on `path`, and remembers a failure that is not due to the path.
    pub fn track<T>(&self, path: &Path, result: io::Result<T>) -> io::Result<T> {
        if let Some(error) = result.as_ref().err().filter(|error| !is_bad_path(error)) {
            self.failure.get_or_init(|| Error::environment(format!("read {}: {error}", path.display())));
        }
        result
    }

    /// Returns `result`, unless a read has failed. Many files are optional, so their readers take an error for absence.
    /// Whatever was derived from the tree must pass through here, or a failed read could have objects pruned.
    pub fn checked<T>(&self, result: Result<T>) -> Result<T> {
        self.failure.get().map_or(result, |failure| Err(failure.clone()))
    }

    /// The metadata of what a full path leads to. A failure is [tracked](Self::track).
    pub fn metadata(&self, path: &Path) -> Option<fs::Metadata> {
        self.track(path, fs::metadata(path)).ok()
    }

    pub fn scan(root: &Path) -> Result<Self> {
        let root = root.canonicalize().map_err(Error::io("resolve", root))?;
        let (mut entries, mut pending) = (BTreeMap::new(), vec![root.clone()]);
        while let Some(directory) = pending.pop() {
            let failed = Error::io("read", &directory);
            for util::fs::Entry { path, .. } in util::fs::list(&directory)? {
                let metadata = path.symlink_metadata().map_err(&failed)?;
                if metadata.is_dir() {
                    pending.push(path);
                } else if let Some(name) = path.strip_prefix(&root).ok().and_then(Path::to_str) {
                    let kind = if metadata.is_file() { Entry::File(metadata.len()) } else { Entry::Link };
                    entries.insert(name.to_owned(), kind);
                }
            }
        }
        Ok(Self::new(root, entries))
    }

    /// The path without links, if it exists and is inside the checkout.
    pub fn resolve(&self, path: &str) -> Result<String> {
        let real = self.track(Path::new(path), self.root.join(path).canonicalize()).ok();
        match real.as_ref().and_then(|real| real.strip_prefix(&self.root).ok()?.to_str()) {
            Some(inside) => Ok(clean(inside)),
            // One message for both cases, so that it does not reveal which files the node has.
            None if self.has_link(path) => {
                Err(Error::revision(format!("{path} is a link that is broken or leads out of the repository")))
            }
            None => Err(Error::revision(format!("{path} does not exist in the repository"))),
        }
    }

    /// Whether the path, or one of its parents, is a link.
    pub fn has_link(&self, path: &str) -> bool {
        let path = clean(path);
        Path::new(&path).ancestors().any(|part| part.to_str().and_then(|it| self.entries.get(it)) == Some(&Entry::Link))
    }

    /// As [`Tree::resolve`], for a directory.
    pub fn directory(&self, path: &str) -> Result<String> {
        let real = self.resolve(path)?;
        let is_directory = self.metadata(&self.root.join(&real)).is_some_and(|found| found.is_dir());
        if is_directory { Ok(real) } else { Err(Error::revision(format!("{path} is no directory"))) }
    }

    /// The first of `names` that `directory` has.
    pub fn first_of(&self, directory: &str, names: &[&str]) -> Option<String> {
        names.iter().map(|name| join(directory, name)).find(|path| self.entries.contains_key(path))
    }

    pub fn read(&self, path: &str) -> Result<Vec<u8>> {
        let real = self.resolve(path)?;
        match self.entries.get(&real) {
            Some(Entry::File(size)) if *size <= MAX_FILE_BYTES => {
                let content = self.track(Path::new(path), fs::read(self.root.join(real)));
                content.map_err(|error| Error::environment(format!("read {path}: {error}")))
            }
            Some(_) => Err(Error::revision(format!("{path} is larger than {} MiB", MAX_FILE_BYTES >> 20))),
            None => Err(Error::revision(format!("{path} is not a file"))),
        }
    }

    /// Reads the first YAML document of a file, which is all that Helm and Kustomize read of their own files.
    pub fn read_yaml(&self, path: &str) -> Result<json::Value> {
        let content = self.read(path)?;
        let text = api::yaml::decode(&content).text;
        let document = api::yaml::documents(&text).next().transpose();
        Ok(document.map_err(|error| Error::revision(format!("{path}: {error}")))?.unwrap_or_default().value)
    }

    /// The links that are broken or lead out of the checkout.
    pub fn bad_links(&self) -> impl Iterator<Item = &String> {
        let links = self.entries.iter().filter(|(_, entry)| **entry == Entry::Link);
        links.map(|(path, _)| path).filter(|path| self.resolve(path).is_err())
    }

    /// Fails if a file's content is in Git LFS, because its pointer would be deployed in its place.
    pub fn refuse_lfs(&self) -> Result<()> {
        let is_attributes = |path: &&String| split(path).1 == ".gitattributes";
        let has_filter = |path: &String| self.read(path).is_ok_and(|it| String::from_utf8_lossy(&it).contains("=lfs"));
        if !self.entries.keys().filter(is_attributes).any(has_filter) {
            return Ok(());
        }
        let ignore = self.read(".dockerignore").ok().and_then(|rules| Ignore::parse(&rules).ok());
        for (path, entry) in &self.entries {
            let is_small = matches!(entry, Entry::File(size) if LFS_POINTER_BYTES.contains(size));
            let is_needed = || !ignore.as_ref().is_some_and(|ignore| ignore.excludes(path));
            if is_small && is_needed() && self.read(path)?.starts_with(LFS_POINTER) {
                return Err(Error::revision(format!(
                    "{path} is stored in Git LFS, which is not supported; commit the file itself, or list it in \
                     .dockerignore if the App does not need it"
                )));
            }
        }
        Ok(())
    }
}

/// Writes a checkout for a test. A content of `-> TARGET` makes a link.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub fn fixture(files: &[(&str, &str)]) -> (tempfile::TempDir, Tree) {
    let directory = tempfile::tempdir().unwrap();
    for (path, content) in files {
        let path = directory.path().join(path);
        util::fs::create_dir_all(path.parent().unwrap()).unwrap();
        match content.strip_prefix("-> ") {
            Some(target) => std::os::unix::fs::symlink(target, path).unwrap(),
            None => fs::write(path, content).unwrap(),
        }
    }
    let tree = Tree::scan(directory.path()).unwrap();
    (directory, tree)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn links_do_not_lead_out() {
        let (_outside, other) = fixture(&[("file", "x")]);
        let out = format!("-> {}", other.root.display());
        let (_directory, tree) = fixture(&[("a/b", "1"), ("in", "-> a"), ("out", &out), ("loop", "-> loop")]);
        assert_eq!(tree.read("in/b").unwrap(), b"1");
        assert_eq!((tree.directory("in/").unwrap(), tree.directory("a/..").unwrap()), ("a".into(), ".".into()));
        assert!(tree.read("out/file").unwrap_err().message.contains("leads out"));
        assert!(tree.read("out/missing").unwrap_err().message.contains("leads out"));
        assert!(tree.directory("..").is_err() && tree.read(&other.root.join("file").to_string_lossy()).is_err());
        assert_eq!(tree.bad_links().collect::<Vec<_>>(), ["loop", "out"]);
    }

    #[test]
    fn lfs_pointers_are_refused_unless_ignored() {
        let pointer = format!("version https://git-lfs.github.com/spec/v1\noid sha256:{}\nsize 5\n", "0".repeat(64));
        let mut files = vec![(".gitattributes", "*.png filter=lfs"), ("docs/a.png", pointer.as_str())];
        let (_directory, tree) = fixture(&files);
        assert!(tree.refuse_lfs().unwrap_err().message.starts_with("docs/a.png is stored in Git LFS"));
        files.push((".dockerignore", "docs"));
        let (_directory, tree) = fixture(&files);
        tree.refuse_lfs().unwrap();
    }

    #[test]
    fn a_failed_read_fails_what_was_derived_from_the_tree() {
        let (_directory, tree) = fixture(&[("a.yaml", "1"), ("loop", "-> loop")]);
        for path in ["missing", "loop", "a.yaml/below", "\0", &"x".repeat(300)] {
            assert!(tree.read(path).is_err());
        }
        assert_eq!(tree.checked(Ok(())), Ok(()));
        fs::remove_file(tree.root.join("a.yaml")).unwrap();
        fs::create_dir(tree.root.join("a.yaml")).unwrap();
        assert!(tree.read("a.yaml").is_err());
        assert_eq!(tree.checked(Ok(())).unwrap_err().fault, app::Fault::Environment);
    }
}
