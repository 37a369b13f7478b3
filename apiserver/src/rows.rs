//! The resource table as the server uses it: rows by path, each with its cache. Replaced as a whole when a CRD comes.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use api::{Gvk, Gvr, Resource, Table};

use crate::cache::{Caches, ResourceCache};
use crate::conversion::{BuiltInVersions, Webhook};
use crate::metrics::OfResource;

/// One served version of a resource.
pub struct Row {
    pub resource: Arc<Resource>,
    pub gvr: Gvr,
    pub gvk: Gvk,
    pub cache: Arc<ResourceCache>,
    /// The version in whose form its objects are written.
    pub storage: Arc<Resource>,
    /// The resource's conversion webhook. Entries must pass through [`crate::conversion`] before they are used.
    pub webhook: Option<Arc<Webhook>>,
    /// Set for a served built-in kind whose versions have different fields.
    pub versions: Option<BuiltInVersions>,
    /// Whether all objects are stored as this row serves them.
    is_storage: bool,
    /// [`ResourceCache::era`] to which it belongs.
    pub era: u64,
    fingerprint: OnceLock<[u8; 32]>,
    /// What is counted of requests for it; [`crate::metrics::Metrics::of`] finds it.
    pub counted: OnceLock<Arc<OfResource>>,
}

impl Row {
    fn new(resource: Arc<Resource>, cache: Arc<ResourceCache>) -> Self {
        let (era, forms) = (cache.era(), cache.forms());
        let storage = forms.storage.clone();
        let is_same = resource.version == storage.version && resource.group == storage.group;
        let is_storage = is_same && forms.are_one();
        Self {
            gvr: resource.gvr(),
            gvk: resource.gvk(),
            cache,
            storage,
            webhook: forms.webhook.clone(),
            versions: None,
            is_storage,
            era,
            fingerprint: OnceLock::new(),
            counted: OnceLock::new(),
            resource,
        }
    }

    /// The row in whose form a cache's objects are written, served or not.
    pub fn stored(cache: Arc<ResourceCache>) -> Self {
        Self::new(cache.resource(), cache)
    }

    /// Whether all objects are stored as this row serves them.
    pub fn is_storage(&self) -> bool {
        self.is_storage
    }

    /// Whether an entry's bytes are sent as they are. With a webhook, the entry has been converted by then.
    pub fn is_verbatim(&self) -> bool {
        self.is_storage || self.webhook.is_some()
    }

    /// A row that reads and writes objects of one version without converting them.
    pub fn unconverted(&self, version: Arc<Resource>) -> Self {
        Self { storage: version.clone(), webhook: None, is_storage: true, ..Self::new(version, self.cache.clone()) }
    }

    /// Whether the resource's definition is going: what there is can be read and deleted, nothing new is made.
    pub fn is_closing(&self) -> bool {
        self.resource.custom.is_some() && !self.resource.has_verb("create")
    }

    /// What OpenAPI documents say of it, in short.
    pub fn fingerprint(&self) -> [u8; 32] {
        *self.fingerprint.get_or_init(|| api::openapi::fingerprint(&self.resource))
    }

    /// Key of an object within the cache.
    pub fn key(&self, namespace: &str, name: &str) -> String {
        if self.resource.namespaced { format!("{namespace}/{name}") } else { name.to_owned() }
    }

    pub fn storage_key(&self, namespace: &str, name: &str) -> String {
        self.resource.storage_key(namespace, name)
    }
}

type ByVersion = HashMap<String, HashMap<String, Arc<Row>>>;

/// All rows.
#[derive(Default)]
pub struct Rows {
    pub table: Arc<Table>,
    /// Documents about the rows.
    pub discovery: crate::nonresource::Documents,
    by_group: HashMap<String, ByVersion>,
}

impl Rows {
    /// Rows of the enabled part of a table. Resources without a cache are left out.
    pub fn new(table: Table, caches: &Caches) -> Self {
        Self::default().next(table, caches)
    }

    /// The rows of a changed table; those that did not change are shared.
    pub fn next(&self, table: Table, caches: &Caches) -> Self {
        let mut by_group: HashMap<String, ByVersion> = HashMap::new();
        for resource in table.served() {
            let Some(cache) = caches.get(&resource.storage_prefix) else { continue };
            let held = self.find(&resource.group, &resource.version, &resource.plural);
            let same = held.filter(|row| {
                let era = row.era == cache.era() && Arc::ptr_eq(&row.cache, &cache);
                era && Arc::ptr_eq(&row.resource, resource)
            });
            let row = same.cloned().unwrap_or_else(|| {
                Arc::new(Row { versions: BuiltInVersions::of(resource, &table), ..Row::new(resource.clone(), cache) })
            });
            let versions = entry(&mut by_group, &resource.group);
            entry(versions, &resource.version).insert(resource.plural.clone(), row);
        }
        Self { table: Arc::new(table), discovery: crate::nonresource::Documents::default(), by_group }
    }

    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Row>> {
        self.by_group.get(group)?.get(version)?.get(plural)
    }

    pub fn by_gvr(&self, gvr: &Gvr) -> Option<&Arc<Row>> {
        self.find(&gvr.group, &gvr.version, &gvr.resource)
    }

    /// The rows of a group version, by name.
    pub fn of_version(&self, group: &str, version: &str) -> impl Iterator<Item = &Arc<Row>> {
        let rows = self.table.of_version(group, version);
        rows.filter_map(|row| self.find(&row.group, &row.version, &row.plural))
    }

    /// All rows in the table's order.
    pub fn sorted(&self) -> impl Iterator<Item = &Arc<Row>> {
        self.table.served().filter_map(|row| self.find(&row.group, &row.version, &row.plural))
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Row>> {
        self.by_group.values().flat_map(|v| v.values()).flat_map(|r| r.values())
    }
}

/// The value of a key; the key is copied only when it is new.
fn entry<'m, V: Default>(map: &'m mut HashMap<String, V>, key: &str) -> &'m mut V {
    if !map.contains_key(key) {
        map.insert(key.to_owned(), V::default());
    }
    map.get_mut(key).unwrap_or_else(|| unreachable!("inserted just above"))
}

/// The rows in whose form objects of built-in kinds are stored, one for each storage prefix.
pub fn storage_rows(table: &Table) -> Vec<Arc<Resource>> {
    let mut chosen: HashMap<&str, &Arc<Resource>> = HashMap::new();
    // The form does not depend on which versions are served.
    let used: HashSet<&str> = table.served().map(|row| row.storage_prefix.as_str()).collect();
    let built_in = table.rows().filter(|row| row.custom.is_none());
    for resource in built_in.filter(|row| used.contains(row.storage_prefix.as_str())) {
        let better = |held: &&Arc<Resource>| rank(resource) > rank(held);
        match chosen.get(resource.storage_prefix.as_str()) {
            Some(held) if !better(held) => {}
            _ => {
                chosen.insert(&resource.storage_prefix, resource);
            }
        }
    }
    chosen.into_values().cloned().collect()
}

/// Prefers the row of the storage version; of groups that share a prefix, the core group.
fn rank(resource: &Resource) -> (bool, bool) {
    (
        resource.version == resource.storage_version && resource.group == resource.storage_group,
        resource.group.is_empty(),
    )
}
