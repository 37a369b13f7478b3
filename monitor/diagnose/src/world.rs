//! The set of objects that the engine looks at. It is filled from lists and kept current with watch events.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use json::{Map, Value};
use serde::Serialize;

use crate::observed::Observed;
use crate::sources::kind_name;
use crate::time::Timestamp as _;

/// Identifies an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Key {
    /// As [`kind_name`] returns it.
    pub kind: String,
    /// Empty for a cluster-scoped object.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
}

impl Key {
    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// The kind without its group.
    pub fn short_kind(&self) -> &str {
        self.kind.split('.').next().unwrap_or_default()
    }

    /// The object as a command's argument: `deployment/shop`.
    pub fn argument(&self) -> String {
        crate::text::shell_word(&format!("{}/{}", self.kind.to_lowercase(), self.name))
    }
}

/// An API object with its key.
#[derive(Debug)]
pub struct Object {
    pub key: Key,
    value: Value,
    /// The creation time, by which the rules sort Pods several times.
    created: OnceLock<i64>,
}

impl Deref for Object {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.value
    }
}

impl Object {
    /// Drops `managedFields`, and all of a Secret or ConfigMap but its metadata. Their annotations go too, because
    /// `kubectl apply` copies the data there.
    pub fn new(kind: &str, mut value: Value) -> Self {
        let has_data = matches!(kind, "Secret" | "ConfigMap");
        if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.retain(|name, _| name != "managedFields" && !(has_data && name == "annotations"));
        }
        if let Some(fields) = value.as_object_mut().filter(|_| has_data) {
            fields.retain(|name, _| name == "metadata");
        }
        let metadata = views::Object::of(&value).metadata();
        Self { key: Key::new(kind, metadata.namespace(), metadata.name()), value, created: OnceLock::new() }
    }

    pub(crate) fn kind(&self) -> &str {
        &self.key.kind
    }

    pub(crate) fn name(&self) -> &str {
        &self.key.name
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.key.namespace
    }

    pub(crate) fn uid(&self) -> &str {
        self.metadata().uid()
    }

    pub(crate) fn labels(&self) -> Option<&Map> {
        self.metadata().labels().json().as_object()
    }

    pub(crate) fn annotation(&self, name: &str) -> Option<&str> {
        self.metadata().annotations().get(name)
    }

    pub(crate) fn created(&self) -> i64 {
        *self.created.get_or_init(|| self.metadata().creation_timestamp().seconds().unwrap_or(0))
    }

    pub(crate) fn is_deleting(&self) -> bool {
        self.metadata().is_terminating()
    }

    /// The owner that controls the object, assumed to be in the same namespace.
    pub(crate) fn controller(&self) -> Option<Key> {
        let owner = self.metadata().controller()?;
        Some(Key::new(&kind_name(owner.api_version(), owner.kind()), self.namespace(), owner.name()))
    }
}

/// An update of a [`World`].
#[derive(Debug)]
pub enum Change {
    Upsert(Arc<Object>),
    Remove(Key),
    /// These are all objects of the kind in one namespace, or in the cluster. Only after this does the engine take the
    /// absence of such an object as a fact.
    Replace {
        kind: String,
        namespace: Option<String>,
        objects: Vec<Arc<Object>>,
    },
}

type ByName = BTreeMap<String, Arc<Object>>;

#[derive(Clone, Debug, Default)]
struct Kind {
    by_namespace: BTreeMap<String, ByName>,
    /// The namespaces that are complete. The empty name stands for all.
    listed: BTreeSet<String>,
}

/// Objects by kind, namespace and name, and what nodes report about them. A clone shares both.
#[derive(Clone, Debug, Default)]
pub struct World {
    kinds: BTreeMap<String, Kind>,
    pub(crate) observed: Arc<Observed>,
}

fn visit(object: &Arc<Object>) -> &Object {
    #[cfg(test)]
    crate::tests::work::count_visit();
    object
}

impl World {
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Upsert(object) => {
                let kind = self.kinds.entry(object.key.kind.clone()).or_default();
                let by_name = kind.by_namespace.entry(object.key.namespace.clone()).or_default();
                by_name.insert(object.key.name.clone(), object);
            }
            Change::Remove(key) => {
                let Some(kind) = self.kinds.get_mut(&key.kind) else { return };
                let Some(by_name) = kind.by_namespace.get_mut(&key.namespace) else { return };
                by_name.remove(&key.name);
                if by_name.is_empty() {
                    kind.by_namespace.remove(&key.namespace);
                }
            }
            Change::Replace { kind, namespace, objects } => {
                let kind = self.kinds.entry(kind).or_default();
                kind.by_namespace.retain(|name, _| namespace.as_ref().is_some_and(|replaced| replaced != name));
                kind.listed.insert(namespace.unwrap_or_default());
                objects.into_iter().for_each(|object| self.apply(Change::Upsert(object)));
            }
        }
    }

    /// Adds the lists of `other` that this world lacks, such as further kinds and namespaces, and its newer reports.
    pub fn complete_from(&mut self, other: &Self) {
        for (name, theirs) in &other.kinds {
            let own = self.kinds.entry(name.clone()).or_default();
            if own.listed.contains("") {
                continue;
            }
            let missing = theirs.by_namespace.iter().filter(|(namespace, _)| !own.listed.contains(*namespace));
            own.by_namespace.extend(missing.map(|(namespace, objects)| (namespace.clone(), objects.clone())));
            own.listed.extend(theirs.listed.iter().cloned());
        }
        self.adopt_reports(other);
    }

    pub fn get(&self, key: &Key) -> Option<&Object> {
        self.find(&key.kind, &key.namespace, &key.name)
    }

    pub(crate) fn find(&self, kind: &str, namespace: &str, name: &str) -> Option<&Object> {
        self.kinds.get(kind)?.by_namespace.get(namespace)?.get(name).map(Arc::as_ref)
    }

    /// The objects of a kind in one namespace or in all, sorted by namespace and name.
    pub fn list<'w>(&'w self, kind: &str, namespace: Option<&str>) -> impl Iterator<Item = &'w Object> + use<'w> {
        let namespaces = self.kinds.get(kind).map(|kind| &kind.by_namespace);
        let one = namespaces.zip(namespace).and_then(|(namespaces, name)| namespaces.get(name));
        let all = namespaces.filter(|_| namespace.is_none()).into_iter().flat_map(BTreeMap::values);
        one.into_iter().chain(all).flat_map(BTreeMap::values).map(visit)
    }

    /// The objects of a kind in one namespace whose names start with `prefix`.
    pub(crate) fn list_by_prefix<'w>(&'w self, kind: &str, namespace: &str, prefix: &str) -> Vec<&'w Object> {
        let by_name = self.kinds.get(kind).and_then(|kind| kind.by_namespace.get(namespace));
        let from = by_name.into_iter().flat_map(|by_name| by_name.range(prefix.to_owned()..));
        from.take_while(|(name, _)| name.starts_with(prefix)).map(|(_, object)| visit(object)).collect()
    }

    /// Every object, sorted by key.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.kinds().flat_map(|kind| self.list(kind, None))
    }

    pub(crate) fn kinds(&self) -> impl Iterator<Item = &str> {
        self.kinds.keys().map(String::as_str)
    }

    /// The scopes in which a kind is complete: namespaces, or `None` for the cluster.
    pub fn listed(&self, kind: &str) -> Vec<Option<&str>> {
        match self.kinds.get(kind) {
            Some(kind) if kind.listed.contains("") => vec![None],
            Some(kind) => kind.listed.iter().map(|name| Some(name.as_str())).collect(),
            None => Vec::new(),
        }
    }

    /// Whether all objects of the kind in the namespace are here.
    pub fn covers(&self, kind: &str, namespace: &str) -> bool {
        self.kinds.get(kind).is_some_and(|kind| kind.listed.contains("") || kind.listed.contains(namespace))
    }

    /// Whether the object is known not to exist.
    pub(crate) fn lacks(&self, kind: &str, namespace: &str, name: &str) -> bool {
        self.covers(kind, namespace) && self.find(kind, namespace, name).is_none()
    }
}
