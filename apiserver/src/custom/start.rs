//! The definitions that a server finds in the store when it starts: they are served before it answers anyone.

use api::custom::status;
use api::{Object, Table};
use bytes::Bytes;
use store::{Kv, RangeRequest};

use super::known::{Known, exchanged};
use super::{GROUP, PLURAL};
use crate::cache::Forms;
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
}

/// Reads the definitions of the store.
///
/// # Errors
/// The store cannot be read.
pub async fn find(kv: &dyn Kv, table: Table) -> Result<Found, store::Error> {
    let mut found = Found { table, forms: Vec::new(), known: Known::default(), unsettled: Vec::new() };
    let mut start = Bytes::from(format!("/registry/{GROUP}/{PLURAL}/"));
    let end = Bytes::from(format!("/registry/{GROUP}/{PLURAL}0"));
    let mut changes = Vec::new();
    loop {
        let request = RangeRequest { start, end: end.clone(), limit: PAGE, ..RangeRequest::default() };
        let page = kv.range(request).await?;
        for pair in &page.kvs {
            match storage::decode(&pair.value) {
                Ok(definition) => changes.extend(found.enter(&definition)),
                Err(error) => {
                    tracing::error!(key = %String::from_utf8_lossy(&pair.key), %error, "cannot decode a CRD");
                }
            }
        }
        match page.kvs.last() {
            Some(last) if page.more => start = crate::cache::feed::successor(&last.key),
            _ => break,
        }
    }
    found.table = exchanged(&found.table, &changes);
    found.forms = changes.into_iter().filter_map(|change| change.serve).map(|serving| serving.forms).collect();
    Ok(found)
}

impl Found {
    fn enter(&mut self, definition: &Object) -> Option<super::known::Change> {
        let name = api::object::name(definition);
        self.known.name(name, definition);
        if !status::is_settled(definition) {
            self.unsettled.push(name.to_owned());
        }
        self.known.serve(name, definition, &[])
    }
}
