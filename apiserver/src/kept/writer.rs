//! The server as a writer of its own objects. What another server, or a user, was faster with is left to them: it comes
//! up again with the change that they made.

use std::sync::Arc;

use api::{Object, Reason, Status, object};
use apiserver_auth::UserInfo;
use bytes::Bytes;
use http::HeaderMap;
use json::Value;

use crate::bootstrap::{self, Failure};
use crate::cache::Cached;
use crate::http::params::Params;
use crate::pipeline::commit::Prepared;
use crate::pipeline::options::{DeleteOptions, Preconditions};
use crate::pipeline::{Call, apply, create, decode, delete, managed, update};
use crate::rows::Row;
use crate::server::Shared;

/// Why a write is refused that another was faster than.
const LATE: [Reason; 3] = [Reason::AlreadyExists, Reason::Conflict, Reason::NotFound];

/// Writes objects of one resource.
pub struct Writer<'w> {
    pub server: &'w Arc<Shared>,
    pub row: &'w Arc<Row>,
    /// Who is noted as the fields' owner.
    manager: &'static str,
    user: Arc<UserInfo>,
    headers: HeaderMap,
}

impl<'w> Writer<'w> {
    pub fn new(server: &'w Arc<Shared>, row: &'w Arc<Row>, manager: &'static str) -> Self {
        Self { server, row, manager, user: bootstrap::identity(), headers: HeaderMap::new() }
    }

    fn call<'c>(&'c self, verb: &'static str, name: &'c str, subresource: &'static str) -> Call<'c> {
        let call = bootstrap::call(self.server, self.row, &self.user, &self.headers, verb, ("", name));
        let params = Params { field_manager: self.manager.into(), force: Some(true), ..Params::default() };
        Call { params, subresource, ..call }
    }

    /// What became of a write, which may have come too late.
    fn outcome<T>(&self, call: &Call<'_>, outcome: Result<T, Status>) -> Result<(), Failure> {
        match outcome {
            Err(status) if !LATE.iter().any(|reason| status.is(*reason)) => {
                Err((format!("{} {} {}", call.verb, self.row.resource.kind, call.name), status))
            }
            _ => Ok(()),
        }
    }

    pub async fn create(&self, mut object: Object) -> Result<(), Failure> {
        let name = object::name(&object).to_owned();
        let call = self.call("create", &name, "");
        decode::default(&call, &mut object);
        managed::note(&call, &mut object, None);
        self.outcome(&call, create::store(&call, object).await)
    }

    /// A new object as [`Writer::create`] would store it, for who writes it along with another.
    pub fn ready(&self, mut object: Object) -> Result<Prepared, Status> {
        let name = object::name(&object).to_owned();
        let call = self.call("create", &name, "");
        decode::default(&call, &mut object);
        managed::note(&call, &mut object, None);
        create::ready(&call, object)
    }

    /// Writes an object in place of the stored one that it was made from.
    pub async fn replace(&self, object: &Object) -> Result<(), Failure> {
        let call = self.call("update", object::name(object), "");
        let change = |old: &Object| {
            let mut new = object.clone();
            managed::note(&call, &mut new, Some(old));
            Ok(new)
        };
        let version = object::resource_version(object);
        self.outcome(&call, update::apply_change(&call, version, &change, "UpdateOptions").await)
    }

    /// Applies a configuration of an object's status.
    pub async fn apply_status(&self, name: &str, configuration: &Value) -> Result<(), Failure> {
        let call = self.call("patch", name, "status");
        self.outcome(&call, apply::apply(&call, &Bytes::from(configuration.to_string())).await)
    }

    pub async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.delete_by(name, &DeleteOptions::default()).await
    }

    /// Deletes an object that was written last at `revision`.
    pub async fn delete_at(&self, name: &str, revision: i64) -> Result<(), Failure> {
        let preconditions = Preconditions { resource_version: Some(revision.to_string()), ..Preconditions::default() };
        self.delete_by(name, &DeleteOptions { preconditions: Some(preconditions), ..DeleteOptions::default() }).await
    }

    async fn delete_by(&self, name: &str, options: &DeleteOptions) -> Result<(), Failure> {
        let call = self.call("delete", name, "");
        self.outcome(&call, delete::run(&call, options).await)
    }
}

/// The objects of a resource, decoded. One that cannot be read is not there.
pub fn held(row: &Row) -> Vec<Object> {
    row.cache.snapshot(0).objects.values().filter_map(|cached| read(cached)).collect()
}

/// A cached object, decoded. One that cannot be read is told of in the log.
pub fn read(cached: &Cached) -> Option<Object> {
    let unreadable =
        |error| tracing::error!(key = %cached.key, %error, "cannot decode an object that the API server manages");
    cached.decode().map_err(unreadable).ok()
}
