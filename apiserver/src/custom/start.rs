//! The definitions that a server finds in the store when it starts: they are served before it answers anyone.

use std::collections::HashMap;

use api::custom::status;
use api::{Object, Table};
use bytes::Bytes;
use store::{Kv, RangeRequest};

use super::known::{Known, exchanged};
use super::{GROUP, PLURAL};
use crate::cache::{Caches, Forms};
use crate::storage;

/// Definitions a page: they can be large, and each is needed for a moment only.
const PAGE: i64 = 50;

/// What the store's definitions make of a table.
pub struct Found {
    pub table: Table,
    pub forms: Vec<Forms>,
    pub known: Known,
    /// Definitions whose status is not what it should be, or that are going.
    pub unsettled: Vec<String>,
    pub revisions: Revisions,
}

/// The revision of each definition that was read, by its name.
#[derive(Default)]
pub struct Revisions(HashMap<String, i64>);

impl Revisions {
    /// The definitions that the caches hold in another version, or that only one side has. The caches are loaded at
    /// another revision, and after a compaction no event reports the changes in between.
    pub fn differences(mut self, caches: &Caches) -> Vec<String> {
        let cache = caches.get(&format!("{GROUP}/{PLURAL}"));
        let objects = cache.map(|cache| cache.snapshot(caches.progress.applied()).objects).unwrap_or_default();
        let changed = objects.values().filter(|cached| self.0.remove(cached.name()) != Some(cached.revision));
        let mut names: Vec<String> = changed.map(|cached| cached.name().to_owned()).collect();
        names.extend(self.0.into_keys());
        names
    }
}

/// Reads the definitions of the store.
///
/// # Errors
/// The store cannot be read.
pub async fn find(kv: &dyn Kv, table: Table) -> Result<Found, store::Error> {
    let revisions = Revisions::default();
    let mut found = Found { table, forms: Vec::new(), known: Known::default(), unsettled: Vec::new(), revisions };
    let mut start = Bytes::from(format!("/registry/{GROUP}/{PLURAL}/"));
    let end = Bytes::from(format!("/registry/{GROUP}/{PLURAL}0"));
    let mut changes = Vec::new();
    loop {
        let request = RangeRequest { start, end: end.clone(), limit: PAGE, ..RangeRequest::default() };
        let page = kv.range(request).await?;
        for pair in &page.kvs {
            match storage::decode(&pair.value) {
                Ok(definition) => changes.extend(found.enter(&definition, pair.mod_revision)),
                Err(error) => {
                    tracing::error!(key = %String::from_utf8_lossy(&pair.key), %error, "cannot decode a CRD");
                }
            }
        }
        match page.kvs.last() {
            Some(last) if page.more => start = crate::cache::successor(&last.key),
            _ => break,
        }
    }
    found.table = exchanged(&found.table, &changes);
    found.forms = changes.into_iter().filter_map(|change| change.serve).map(|serving| serving.forms).collect();
    Ok(found)
}

impl Found {
    fn enter(&mut self, definition: &Object, revision: i64) -> Option<super::known::Change> {
        let name = api::object::name(definition);
        self.revisions.0.insert(name.to_owned(), revision);
        self.known.name(name, definition);
        if !status::is_settled(definition) {
            self.unsettled.push(name.to_owned());
        }
        self.known.serve(name, definition, &[])
    }
}
