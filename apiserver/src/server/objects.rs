//! The caches as authentication, authorization and admission read them.

use std::sync::Arc;

use api::{Gvr, Object};
use apiserver_auth::Objects;

use super::Shared;
use crate::cache::{Cached, View};
use crate::rows::Rows;

/// Of longer lists the decoded objects are not kept: they would double the memory of what is seldom looked at.
const KEPT: usize = 16;

/// Nor are those of a resource with more objects than this. Sooner or later each Pod is looked up for its node.
const KEPT_IN_RESOURCE: usize = 10_000;

fn decoded(cached: &Cached) -> Option<Arc<Object>> {
    readable(cached, cached.decoded().cloned())
}

/// Objects of a list, decoded.
fn all(found: Vec<Arc<Cached>>) -> Vec<Arc<Object>> {
    if found.len() <= KEPT {
        return found.iter().filter_map(|c| decoded(c)).collect();
    }
    found.iter().filter_map(|c| readable(c, c.decode().map(Arc::new))).collect()
}

fn readable(cached: &Cached, object: Result<Arc<Object>, json::Error>) -> Option<Arc<Object>> {
    match object {
        Ok(object) => Some(object),
        Err(error) => {
            tracing::error!(key = &*cached.key, %error, "cannot decode a cached object");
            None
        }
    }
}

impl Objects for Rows {
    fn get(&self, gvr: &Gvr, namespace: &str, name: &str) -> Option<Arc<Object>> {
        let row = self.by_gvr(gvr)?;
        let cached = row.cache.get(&row.key(namespace, name))?;
        if row.cache.len() > KEPT_IN_RESOURCE {
            return readable(&cached, cached.decode().map(Arc::new));
        }
        decoded(&cached)
    }

    fn list(&self, gvr: &Gvr, namespace: &str) -> Vec<Arc<Object>> {
        let Some(row) = self.by_gvr(gvr) else { return Vec::new() };
        let snapshot = row.cache.snapshot(0);
        if snapshot.objects.is_empty() {
            return Vec::new();
        }
        all(snapshot.range(namespace, "").cloned().collect())
    }

    fn list_by_field(&self, gvr: &Gvr, namespace: &str, field: &str, value: &str) -> Vec<Arc<Object>> {
        let Some(row) = self.by_gvr(gvr) else { return Vec::new() };
        let selector = format!("{field}={}", api::fields::escape(value));
        let Ok(view) = View::new(row, namespace, "", &selector) else { return Vec::new() };
        let snapshot = row.cache.snapshot(0);
        all(row.cache.candidates(&snapshot, &view, "").filter(|c| view.matches(c)).cloned().collect())
    }

    fn generation(&self, gvr: &Gvr) -> u64 {
        self.by_gvr(gvr).map_or(0, |row| row.cache.changed() as u64)
    }
}

impl Objects for Shared {
    fn get(&self, gvr: &Gvr, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.rows.load().get(gvr, namespace, name)
    }

    fn label(&self, gvr: &Gvr, name: &str, key: &str) -> Option<String> {
        self.rows.load().by_gvr(gvr)?.cache.get(name)?.facts.label(key).map(str::to_owned)
    }

    fn list(&self, gvr: &Gvr, namespace: &str) -> Vec<Arc<Object>> {
        self.rows.load().list(gvr, namespace)
    }

    fn list_by_field(&self, gvr: &Gvr, namespace: &str, field: &str, value: &str) -> Vec<Arc<Object>> {
        self.rows.load().list_by_field(gvr, namespace, field, value)
    }

    fn generation(&self, gvr: &Gvr) -> u64 {
        self.rows.load().generation(gvr)
    }
}
