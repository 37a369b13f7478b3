//! The objects that are checked, and the files that they came from.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;

use json::Value;

use crate::creators::Creators;
use crate::kinds;
use crate::report::Finding;

/// How a file became part of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The user named it, so it must be a manifest.
    Named,
    /// It is in a directory or matches a pattern, and may be something else.
    Found,
    /// A program wrote it, so its line numbers mean nothing to the user.
    Generated,
}

#[derive(Clone, Debug)]
pub struct File {
    /// The path, or another name for messages.
    pub name: String,
    pub bytes: Vec<u8>,
    pub origin: Origin,
}

impl File {
    pub(crate) fn text(&self) -> Cow<'_, str> {
        util::text::decode(&self.bytes).text
    }

    pub(crate) fn directory(&self) -> &Path {
        Path::new(&self.name).parent().unwrap_or(Path::new(""))
    }
}

pub(crate) struct Object {
    /// As in [`mistakes::Context::list`].
    pub kind: String,
    /// Empty for a cluster-scoped kind.
    pub namespace: String,
    /// The name, or else the prefix of a generated one.
    pub name: String,
    pub value: Value,
    pub file: Option<usize>,
}

impl Object {
    /// The kind without its group.
    pub fn plain_kind(&self) -> &str {
        self.kind.split('.').next().unwrap_or_default()
    }

    /// Whether SOPS has encrypted its values.
    pub fn is_encrypted(&self) -> bool {
        self.value.get("sops").is_some()
    }
}

/// The indexes of each object's copies, by its name.
pub(crate) type ByName = BTreeMap<String, Vec<usize>>;

/// A set of objects that are meant to be applied together.
#[derive(Default)]
pub struct Manifests {
    pub(crate) files: Vec<File>,
    pub(crate) objects: Vec<Object>,
    /// By kind, and then by namespace.
    pub(crate) index: BTreeMap<String, BTreeMap<String, ByName>>,
    pub(crate) creators: Creators,
    /// Whether an object is defined more than once.
    pub(crate) has_copies: bool,
    /// Whether objects were left out, so that one that is absent may not be missing.
    pub(crate) has_gaps: bool,
    /// Whether no API server has seen the objects, or is about to.
    pub(crate) is_unvalidated: bool,
    /// Whether only [`mistakes::second_writers`] are looked for.
    pub(crate) is_about_writers: bool,
    /// What is wrong with the text of the files.
    pub(crate) findings: Vec<Finding>,
    pub(crate) notes: Vec<String>,
    default_namespace: String,
}

impl Manifests {
    /// An empty set, for objects that an API server validates. `files` only supply line numbers.
    pub fn new(default_namespace: &str, files: Vec<File>) -> Self {
        Self { files, default_namespace: default_namespace.to_owned(), ..Self::default() }
    }

    /// Adds an object, which was read from the file of that name.
    pub fn add(&mut self, value: Value, file: Option<&str>) {
        let file = file.and_then(|name| self.files.iter().position(|file| file.name == name));
        self.push(value, file);
    }

    /// Records that objects were left out, so that no object is reported as missing.
    pub fn mark_incomplete(&mut self) {
        self.has_gaps = true;
    }

    /// Limits the checks to those for a claim's second writer.
    pub fn check_only_writers(&mut self) {
        self.is_about_writers = true;
    }

    pub(crate) fn push(&mut self, value: Value, file: Option<usize>) {
        let text = |pointer| value.pointer(pointer).and_then(Value::as_str).filter(|text| !text.is_empty());
        let kind = kinds::name(text("/apiVersion").unwrap_or_default(), text("/kind").unwrap_or_default());
        let namespace = text("/metadata/namespace").unwrap_or(&self.default_namespace);
        let namespace = if kinds::is_namespaced(&kind) { namespace.to_owned() } else { String::new() };
        let name = text("/metadata/name").or(text("/metadata/generateName")).unwrap_or_default().to_owned();
        let copies = self.index.entry(kind.clone()).or_default().entry(namespace.clone()).or_default();
        let copies = copies.entry(name.clone()).or_default();
        self.has_copies |= !copies.is_empty();
        copies.push(self.objects.len());
        let object = Object { kind, namespace, name, value, file };
        self.creators.add(&object);
        self.objects.push(object);
    }

    pub(crate) fn by_name(&self, kind: &str, namespace: &str) -> Option<&ByName> {
        self.index.get(kind)?.get(namespace)
    }

    /// How many copies of an object precede it in its file.
    pub(crate) fn copy_in_file(&self, index: usize) -> usize {
        let object = &self.objects[index];
        let copies = self.by_name(&object.kind, &object.namespace).and_then(|names| names.get(&object.name));
        copies
            .into_iter()
            .flatten()
            .filter(|other| **other < index && self.objects[**other].file == object.file)
            .count()
    }

    pub(crate) fn directory(&self, index: usize) -> &Path {
        self.objects[index].file.map_or(Path::new(""), |file| self.files[file].directory())
    }
}
