//! What a conversion gets besides the project, and what it reports.

use std::collections::BTreeMap;

use app::{Spec, Surroundings};

use crate::images::Image;
use crate::node_limits::NodeLimits;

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
    /// What the working directory of `cox deploy` has there besides, because Git ignores it. A directory lists at most
    /// one file more than [`crate::MAX_FILES`].
    fn find_ignored(&self, path: &str) -> Result<Content, String>;
    /// Reads a file that either has found.
    fn read(&self, path: &str) -> Result<File, String>;
    /// Whether the machine of `cox deploy` has files at a path that is absolute, or starts with `../`.
    fn has_files_outside(&self, path: &str) -> bool;
    /// The host's `/etc/localtime` or `/etc/timezone`.
    fn time_zone_file(&self, path: &str) -> Option<Vec<u8>>;
}

/// The App that a project is converted for.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    pub name: &'a str,
    /// The project's own name, if `cox deploy` has found one.
    pub project: Option<&'a str>,
    pub spec: &'a Spec,
    /// They win over `spec.variables`, and appear only in Secrets.
    pub secret_variables: &'a BTreeMap<String, Vec<u8>>,
    /// The entries of `.env` that [`crate::Project::file_variables`] names.
    pub file_variables: &'a BTreeMap<String, String>,
    /// The text of the committed Compose files, if Compose has also read settings that Git ignores. Arguments that do
    /// not occur in it are secret.
    pub public_text: Option<&'a str>,
    /// Whether hosts get certificates.
    pub certificates: bool,
    /// The claims that earlier releases use.
    pub claims: &'a [String],
    pub surroundings: &'a Surroundings,
    /// Those of the nodes that take Pods, as far as they are known.
    pub nodes: &'a [NodeLimits],
    /// The pulled images that could be read, by their references.
    pub pulled: &'a BTreeMap<String, Image>,
    /// False in the check that precedes the builds.
    pub are_images_built: bool,
    pub repository: &'a dyn Repository,
}

impl Options<'_> {
    /// Whether the App has this claim from an earlier release.
    pub(crate) fn has_claim(&self, name: &str) -> bool {
        self.claims.iter().chain(&self.surroundings.own_claims).any(|claim| claim == name)
    }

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
