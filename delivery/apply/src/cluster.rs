//! Finds the resource of a manifest's object through discovery, and applies or deletes the object.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use client::Objects;
use client::objects::{self, Body, Method, optional, with_query};
use json::{Value, json};
use kube::Client;
use kube::core::ApiResource;
use parking_lot::Mutex;
use views::meta::v1::APIResourceList;

use crate::Key;

/// Longer than an admission webhook may take.
const TIMEOUT: Duration = Duration::from_secs(40);

/// A kind in one API version, as the server serves it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    pub api: ApiResource,
    pub is_namespaced: bool,
}

impl Resource {
    /// The path of its objects in all namespaces.
    pub fn collection(&self) -> String {
        objects::collection(&self.api.api_version, None, &self.api.plural)
    }

    fn path(&self, key: &Key) -> Result<String> {
        // The request would be for the whole collection.
        ensure!(!key.name.is_empty(), "a {} has no name", key.kind);
        let namespace = self.is_namespaced.then_some(key.namespace.as_str());
        Ok(objects::path(&self.api.api_version, namespace, &self.api.plural, &key.name))
    }
}

/// Addresses objects by their [`Key`], and applies them as one field manager.
pub struct Cluster {
    objects: Objects,
    field_manager: &'static str,
    /// Discovery responses by API version.
    discovered: Mutex<BTreeMap<String, Arc<Value>>>,
}

impl Cluster {
    pub fn new(client: Client, field_manager: &'static str) -> Self {
        Self { objects: Objects::new(client).with_timeout(TIMEOUT), field_manager, discovered: Mutex::default() }
    }

    /// The underlying client, for requests whose path is known without discovery.
    pub fn objects(&self) -> &Objects {
        &self.objects
    }

    /// Drops the cached discovery, because CustomResourceDefinitions come and go.
    pub fn forget_kinds(&self) {
        self.discovered.lock().clear();
    }

    /// The resource of a kind; `None` if the server does not serve it in this version.
    pub async fn resource(&self, key: &Key, version: &str) -> Result<Option<Resource>> {
        let api_version = api::meta::api_version(&key.group, version);
        let cached = self.discovered.lock().get(&api_version).cloned();
        let list = match cached {
            Some(list) => list,
            None => {
                let root = if key.group.is_empty() { "api" } else { "apis" };
                let list = self.objects.get_opt(&format!("/{root}/{api_version}")).await?;
                let list = Arc::new(list.unwrap_or_default());
                self.discovered.lock().insert(api_version.clone(), list.clone());
                list
            }
        };
        let mut resources = APIResourceList::of(&list).resources().iter();
        let found = resources.find(|resource| resource.kind() == key.kind && !resource.name().contains('/'));
        Ok(found.map(|found| {
            let (plural, is_namespaced) = (found.name().to_owned(), found.namespaced() == Some(true));
            let (group, kind, version) = (key.group.clone(), key.kind.clone(), version.to_owned());
            Resource { api: ApiResource { group, version, api_version, kind, plural }, is_namespaced }
        }))
    }

    /// `None` if there is no such object.
    pub async fn get(&self, resource: &Resource, key: &Key) -> Result<Option<Value>> {
        Ok(self.objects.get_opt(&resource.path(key)?).await?)
    }

    /// Server-side apply that takes over conflicting fields. Returns the stored object.
    pub async fn apply(&self, resource: &Resource, key: &Key, body: &Value) -> Result<Value> {
        self.apply_at(&resource.path(key)?, body).await
    }

    /// As [`Self::apply`], but the server stores nothing.
    pub async fn dry_run(&self, resource: &Resource, key: &Key, body: &Value) -> Result<Value> {
        self.apply_at(&with_query(&resource.path(key)?, "dryRun", "All"), body).await
    }

    async fn apply_at(&self, path: &str, body: &Value) -> Result<Value> {
        Ok(self.objects.apply(&with_query(path, "fieldValidation", "Strict"), self.field_manager, body).await?)
    }

    /// Deletes `live` and its dependents, unless another object has taken its name.
    pub async fn delete(&self, resource: &Resource, key: &Key, live: &Value) -> Result<()> {
        self.delete_with(resource, key, live, "Background").await
    }

    /// As [`Self::delete`], but the object stays until its dependents are gone.
    pub async fn delete_in_foreground(&self, resource: &Resource, key: &Key, live: &Value) -> Result<()> {
        self.delete_with(resource, key, live, "Foreground").await
    }

    async fn delete_with(&self, resource: &Resource, key: &Key, live: &Value, propagation: &str) -> Result<()> {
        let uid = Some(views::Object::of(live).metadata().uid()).filter(|uid| !uid.is_empty());
        let options = json!({"propagationPolicy": propagation, "preconditions": {"uid": uid}});
        let path = resource.path(key)?;
        optional(self.objects.bytes(Method::DELETE, &path, Body::Json(&options)).await)?;
        Ok(())
    }
}
