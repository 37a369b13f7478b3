//! Reports committed writes to the embedding program, which keeps the history of changes and events.

use api::Status;
use extension::{Effect, Stored, Write, WriteObserver};

use super::Call;
use crate::cache::Cached;
use crate::quirks;
use crate::rows::Row;
use crate::server::Server;

impl Server {
    /// Reports later writes to `observer`. Only the first call has an effect.
    pub fn set_write_observer(&self, observer: WriteObserver) {
        self.shared.write_observer.get_or_init(|| observer);
    }

    /// Reads an object in the form in which writes are reported. It does not authorize.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn stored(&self, group: &str, resource: &str, namespace: &str, name: &str) -> Result<Stored, Status> {
        self.shared.fresh().await?;
        let rows = self.shared.rows.load();
        Ok(match rows.all().find(|row| row.gvr.group == group && row.gvr.resource == resource) {
            Some(row) if is_encrypted(row) => Stored::Encrypted,
            // A right in one namespace must not reach a cluster-scoped object.
            Some(row) if row.resource.namespaced == namespace.is_empty() => Stored::Absent,
            Some(row) => {
                let found = row.cache.get(&row.key(namespace, name));
                found.map_or(Stored::Absent, |it| Stored::Object(it.wire.to_bytes()))
            }
            None => Stored::Absent,
        })
    }
}

fn is_encrypted(row: &Row) -> bool {
    quirks::SEALED.contains(&row.storage.storage_prefix.as_str())
}

/// A committed write to one object.
pub(super) struct Committed<'a> {
    pub effect: Effect,
    pub subresource: &'a str,
    pub revision: i64,
    pub old: Option<&'a Cached>,
    pub new: Option<&'a Cached>,
}

impl<'a> Committed<'a> {
    /// A write that stored `new`, in place of `old` if there was one.
    pub fn put(call: &Call<'a>, old: Option<&'a Cached>, new: &'a Cached) -> Self {
        let effect = if old.is_some() { Effect::Updated } else { Effect::Created };
        Self { effect, subresource: call.subresource, revision: new.revision, old, new: Some(new) }
    }

    /// A write that removed `old`, which is `None` if it was unreadable.
    pub fn removal(call: &Call<'a>, effect: Effect, old: Option<&'a Cached>, revision: i64) -> Self {
        Self { effect, subresource: call.subresource, revision, old, new: None }
    }

    /// Passes the write to the observer.
    pub fn report(self, call: &Call<'_>) {
        let Some(observer) = call.server.write_observer.get() else { return };
        let resource = &call.row.storage;
        if (self.subresource == "status" && self.effect == Effect::Updated) || resource.group == "coordination.k8s.io" {
            return;
        }
        let bytes = |object: Option<&Cached>| object.filter(|_| !is_encrypted(call.row)).map(|it| it.wire.to_bytes());
        observer(Write {
            user: call.user.name.clone(),
            effect: self.effect,
            group: resource.group.clone(),
            resource: resource.plural.clone(),
            subresource: self.subresource.to_owned(),
            kind: resource.kind.clone(),
            namespace: if resource.namespaced { call.namespace.to_owned() } else { String::new() },
            name: self.new.map_or(call.name, Cached::name).to_owned(),
            revision: self.revision,
            old: bytes(self.old),
            new: bytes(self.new),
        });
    }
}
