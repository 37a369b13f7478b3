//! Pure: the API's discovery documents as helm gets them, and the meaning of its other requests.

use json::{Value, json};
use views::List;

use crate::lookup::Query;
use crate::{Cluster, Resource};

views::view! {
    struct Crd<'a> { spec: CrdSpec<'a> }

    struct CrdSpec<'a> {
        group: &'a str,
        names: CrdNames<'a>,
        scope: &'a str,
        versions: List<'a, CrdVersion<'a>>,
    }

    struct CrdNames<'a> { kind: &'a str, plural: &'a str }

    struct CrdVersion<'a> { name: &'a str, served: bool }
}

/// The kinds that a CRD defines.
pub fn resources_of(crd: &Value) -> Vec<Resource> {
    let spec = Crd::of(crd).spec();
    let served = spec.versions().iter().filter(|version| version.served());
    let resource = |version: CrdVersion<'_>| Resource {
        api_version: format!("{}/{}", spec.group(), version.name()),
        kind: spec.names().kind().to_owned(),
        plural: spec.names().plural().to_owned(),
        is_namespaced: spec.scope() == "Namespaced",
    };
    served.map(resource).collect()
}

/// What a request asks for.
#[derive(Debug, PartialEq)]
pub enum Route {
    Document(Value),
    Objects(Query),
    /// It has no object.
    Unserved,
}

/// The kinds of the cluster, and those that it will have once the chart's `crds/` are installed.
pub struct Discovery<'a> {
    pub cluster: &'a Cluster,
    pub future: Vec<Resource>,
}

impl Discovery<'_> {
    /// `path` is percent-encoded, and has no query.
    pub fn route(&self, path: &str) -> Route {
        let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
        let (api_version, rest) = match segments[..] {
            ["version"] => return Route::Document(self.version()),
            ["api"] => return Route::Document(json!({"kind": "APIVersions", "versions": ["v1"]})),
            ["apis"] => return Route::Document(self.groups()),
            ["api", version, ref rest @ ..] => (version.to_owned(), rest),
            ["apis", group, version, ref rest @ ..] => (format!("{group}/{version}"), rest),
            _ => return Route::Unserved,
        };
        let (namespace, plural, name) = match *rest {
            [] => return self.resource_list(&api_version).map_or(Route::Unserved, Route::Document),
            [plural] => ("", plural, ""),
            [plural, name] => ("", plural, name),
            ["namespaces", namespace, plural] => (namespace, plural, ""),
            ["namespaces", namespace, plural, name] => (namespace, plural, name),
            _ => return Route::Unserved,
        };
        let is_asked = |resource: &Resource| {
            let has_scope = resource.is_namespaced || namespace.is_empty();
            resource.api_version == api_version && resource.plural == plural && has_scope
        };
        if self.cluster.resources.iter().any(is_asked) {
            let [plural, namespace, name] =
                [plural, namespace, name].map(|text| util::percent::decode_lossy(text).into_owned());
            return Route::Objects(Query { api_version, plural, namespace, name });
        }
        match self.future.iter().find(|resource| is_asked(resource)).filter(|_| name.is_empty()) {
            Some(resource) => {
                let kind = format!("{}List", resource.kind);
                Route::Document(json!({"apiVersion": api_version, "kind": kind, "metadata": {}, "items": []}))
            }
            None => Route::Unserved,
        }
    }

    fn all(&self) -> impl Iterator<Item = &Resource> {
        self.cluster.resources.iter().chain(&self.future)
    }

    fn version(&self) -> Value {
        let version = self.cluster.version.as_str();
        let mut numbers = version.trim_start_matches('v').split('.');
        let (major, minor) = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
        json!({"gitVersion": version, "major": major, "minor": minor})
    }

    fn groups(&self) -> Value {
        let mut groups: std::collections::BTreeMap<&str, Vec<Value>> = std::collections::BTreeMap::new();
        for resource in self.all() {
            let Some((group, version)) = resource.api_version.split_once('/') else { continue };
            let entry = json!({"groupVersion": resource.api_version.as_str(), "version": version});
            let versions = groups.entry(group).or_default();
            if !versions.contains(&entry) {
                versions.push(entry);
            }
        }
        let group = |(name, versions): (&str, Vec<Value>)| json!({"name": name, "versions": versions});
        json!({"apiVersion": "v1", "kind": "APIGroupList", "groups": groups.into_iter().map(group).collect::<Vec<_>>()})
    }

    fn resource_list(&self, api_version: &str) -> Option<Value> {
        let entry = |resource: &Resource| {
            let (name, kind) = (resource.plural.as_str(), resource.kind.as_str());
            json!({"name": name, "kind": kind, "namespaced": resource.is_namespaced, "verbs": ["get", "list"]})
        };
        let resources: Vec<Value> = self.all().filter(|it| it.api_version == api_version).map(entry).collect();
        if resources.is_empty() {
            return None;
        }
        Some(json!({"kind": "APIResourceList", "groupVersion": api_version, "resources": resources}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_objects_and_collections_are_read() {
        let resource = |plural: &str, is_namespaced| Resource {
            api_version: "v1".into(),
            plural: plural.into(),
            is_namespaced,
            ..Resource::default()
        };
        let resources = vec![resource("pods", true), resource("namespaces", false), resource("nodes", false)];
        let discovery = Discovery { cluster: &Cluster { resources, ..Cluster::default() }, future: Vec::new() };
        for (path, expected) in [
            ("/api/v1/namespaces/a/pods/b", Some("get pods named b in a")),
            ("/api/v1/namespaces/a", Some("get namespaces named a")),
            ("/api/v1/pods", Some("list pods")),
            ("/api/v1/namespaces/a/pods/b/log", None),
            ("/api/v1/namespaces/a/status", None),
            ("/api/v1/nodes/a/proxy", None),
            ("/api/v1/watch/pods", None),
            ("/metrics", None),
        ] {
            let right = match discovery.route(path) {
                Route::Objects(query) => Some(query.right().to_string()),
                Route::Document(_) | Route::Unserved => None,
            };
            assert_eq!(right.as_deref(), expected, "{path}");
        }
    }
}
