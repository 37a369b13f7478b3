//! Supplies the conversions that `managedFields` needs for a built-in kind whose versions have different fields.

use std::sync::Arc;

use api::apply::Versions;
use api::{Object, Resource, Schema, Table};

/// All versions of one kind in its group, served or not. Upstream does not convert between the two groups of Events.
pub struct BuiltInVersions(Vec<Arc<Resource>>);

impl BuiltInVersions {
    /// `None` for a custom resource, and for a kind whose versions name their fields alike.
    pub fn of(resource: &Resource, table: &Table) -> Option<Self> {
        if resource.custom.is_some() {
            return None;
        }
        let is_version = |other: &&Arc<Resource>| other.group == resource.group && other.plural == resource.plural;
        let versions: Vec<_> = table.rows().filter(is_version).cloned().collect();
        versions.iter().any(|version| version.hooks.convert.is_some()).then_some(Self(versions))
    }

    fn find(&self, api_version: &str) -> Option<&Resource> {
        let (group, version) = api_version.split_once('/')?;
        self.0.iter().find(|it| it.group == group && it.version == version).map(|found| &**found)
    }
}

impl std::fmt::Debug for BuiltInVersions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.iter().map(|version| version.api_version())).finish()
    }
}

impl Versions for BuiltInVersions {
    fn schema(&self, api_version: &str) -> Option<&Schema> {
        self.find(api_version).map(|version| &*version.schema)
    }

    fn convert(&self, object: &Object, api_version: &str) -> Option<Object> {
        let (mut converted, current) = (object.clone(), views::Object::of_map(object).api_version());
        if object.is_empty() || current == api_version {
            return Some(converted);
        }
        if let Some(from) = self.find(current)?.hooks.convert {
            (from.to_stored)(&mut converted);
        }
        if let Some(to) = self.find(api_version)?.hooks.convert {
            (to.from_stored)(&mut converted);
        }
        converted.insert("apiVersion", api_version.into());
        Some(converted)
    }
}
