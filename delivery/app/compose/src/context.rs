//! What a conversion gets besides the project, and what it reports.

use std::collections::BTreeMap;

use app::Spec;

/// A file of the repository.
#[derive(Clone, Debug, Default)]
pub struct File {
    pub bytes: Vec<u8>,
    pub is_executable: bool,
}

/// What a path in the repository leads to.
pub enum Content {
    Missing,
    File,
    /// The paths of all files below it, relative to it.
    Directory(Vec<String>),
}

/// The checkout. Paths are relative to its root, which is `.`.
pub trait Repository {
    /// The absolute path at which Compose saw the root.
    fn root(&self) -> &str;
    /// Fails for a link that leads out.
    fn find(&self, path: &str) -> Result<Content, String>;
    fn read(&self, path: &str) -> Result<File, String>;
}

/// The App that a project is converted for.
pub struct Options<'a> {
    pub name: &'a str,
    pub spec: &'a Spec,
    /// They win over `spec.variables`, and appear only in Secrets.
    pub secret_variables: &'a BTreeMap<String, Vec<u8>>,
    /// Whether hosts get certificates.
    pub certificates: bool,
    /// The claims that earlier releases use.
    pub claims: &'a [String],
    pub repository: &'a dyn Repository,
}

impl Options<'_> {
    pub(crate) fn variable(&self, name: &str) -> Option<Vec<u8>> {
        let plain = || self.spec.variables.get(name).map(|value| value.clone().into_bytes());
        self.secret_variables.get(name).cloned().or_else(plain)
    }

    /// The path in the repository of an absolute one.
    pub(crate) fn relative<'p>(&self, path: &'p str) -> Option<&'p str> {
        below(self.repository.root(), path)
    }
}

/// The rest of `path`, or `.`, if it is `directory` or below it.
pub(crate) fn below<'a>(directory: &str, path: &'a str) -> Option<&'a str> {
    if directory == "." {
        return Some(path);
    }
    match path.trim_end_matches('/').strip_prefix(directory.trim_end_matches('/'))? {
        "" => Some("."),
        rest => rest.strip_prefix('/'),
    }
}

/// Messages for the user. None quotes the value of a variable.
#[derive(Debug, Default)]
pub struct Findings {
    /// What has no equivalent, and what to do. If there is one, the result must not be used.
    pub refusals: Vec<String>,
    /// What works differently than under Compose.
    pub warnings: Vec<String>,
    /// Choices that the user may want to know of.
    pub notes: Vec<String>,
}

impl Findings {
    pub(crate) fn refuse(&mut self, subject: &str, message: impl AsRef<str>) {
        add(&mut self.refusals, subject, message.as_ref());
    }

    pub(crate) fn warn(&mut self, subject: &str, message: impl AsRef<str>) {
        add(&mut self.warnings, subject, message.as_ref());
    }

    pub(crate) fn note(&mut self, subject: &str, message: impl AsRef<str>) {
        add(&mut self.notes, subject, message.as_ref());
    }
}

fn add(list: &mut Vec<String>, subject: &str, message: &str) {
    const MAX_MESSAGES: usize = 200;
    let line = format!("{subject}: {message}");
    if list.len() < MAX_MESSAGES && !list.contains(&line) {
        list.push(line);
    }
}
