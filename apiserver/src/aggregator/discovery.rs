//! Adds the group versions of extension servers to this server's discovery documents.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use api::Table;
use json::{Value, json};
use views::List;
use views::apidiscovery::GroupList;
use views::meta::v1::{APIResource, APIResourceList};

use super::api_service::Priority;
use super::{Aggregator, Route};
use crate::kept::api_services;

/// More resources than this in one group version would bloat every client's discovery.
const MAX_RESOURCES: usize = 50_000;

/// `/apis`, as `APIGroupList`.
pub fn group_list(aggregator: &Aggregator, table: &Table) -> Vec<u8> {
    let routes = aggregator.routes.load();
    if routes.is_empty() {
        return api::discovery::api_group_list(table);
    }
    let groups: Vec<Value> = order(table, &routes).iter().map(|(name, versions)| legacy(name, versions)).collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}).to_string().into_bytes()
}

/// `/apis/GROUP`, or `None` if nobody serves the group.
pub fn group(aggregator: &Aggregator, table: &Table, name: &str) -> Option<Vec<u8>> {
    let routes = aggregator.routes.load();
    if !routes.iter().any(|route| route.backend.destination.group == name) {
        return api::discovery::api_group(table, name);
    }
    let (_, versions) = order(table, &routes).into_iter().find(|(group, _)| *group == name)?;
    let mut group = legacy(name, &versions);
    group["kind"] = json!("APIGroup");
    group["apiVersion"] = json!("v1");
    Some(group.to_string().into_bytes())
}

/// `/apis`, as `APIGroupDiscoveryList`. A version whose server is down is `Stale` and has no resources.
pub fn aggregated(aggregator: &Aggregator, table: &Table) -> Vec<u8> {
    let routes = aggregator.routes.load();
    let local = api::discovery::aggregated_v2(table, false);
    if routes.is_empty() {
        return local;
    }
    let mut document: Value = json::from_slice(&local).unwrap_or_default();
    let mut versions = HashMap::new();
    for group in GroupList::of(&document).items() {
        for version in group.versions() {
            versions.insert((group.metadata().name(), version.version()), version.json().clone());
        }
    }
    for Route { backend, .. } in routes.iter() {
        let (group, version) = (backend.destination.group.as_str(), backend.destination.version.as_str());
        let entry = match backend.resources.load().as_deref() {
            Some(resources) => json!({"version": version, "resources": resources, "freshness": "Current"}),
            None => json!({"version": version, "freshness": "Stale"}),
        };
        versions.insert((group, version), entry);
    }
    let item = |(group, names): (&str, Vec<&str>)| {
        let versions: Vec<&Value> = names.into_iter().filter_map(|name| versions.get(&(group, name))).collect();
        json!({"metadata": {"name": group}, "versions": versions})
    };
    let items: Vec<Value> = order(table, &routes).into_iter().map(item).collect();
    document["items"] = Value::Array(items);
    document.to_string().into_bytes()
}

/// A copy of the list without the items of other types.
fn only_strings<'a>(list: List<'a, &'a str>) -> Value {
    list.as_slice().iter().filter(|item| item.is_string()).cloned().collect()
}

fn legacy(group: &str, versions: &[&str]) -> Value {
    let version = |version: &&str| json!({"groupVersion": format!("{group}/{version}"), "version": version});
    let versions: Vec<Value> = versions.iter().map(version).collect();
    json!({"name": group, "preferredVersion": versions.first(), "versions": versions})
}

/// The named groups and their versions, best first. A group has the highest priority of its APIServices.
fn order<'a>(table: &'a Table, routes: &'a [Route]) -> Vec<(&'a str, Vec<&'a str>)> {
    let mut groups: BTreeMap<&str, BTreeMap<&str, Priority>> = BTreeMap::new();
    for row in table.served().filter(|row| !row.group.is_empty()) {
        let (group, version) = api_services::priorities_of(row);
        let priority = Priority { group: group.into(), version: version.into() };
        groups.entry(&row.group).or_default().insert(&row.version, priority);
    }
    for Route { priority, backend } in routes {
        groups.entry(&backend.destination.group).or_default().insert(&backend.destination.version, *priority);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, versions)| Reverse(versions.values().map(|priority| priority.group).max()));
    let sorted = |(group, priorities): (&'a str, BTreeMap<&'a str, Priority>)| {
        let mut versions: Vec<&str> = priorities.keys().copied().collect();
        api::discovery::sort_versions(&mut versions);
        versions.sort_by_key(|version| Reverse(priorities.get(version).map(|priority| priority.version)));
        (group, versions)
    };
    groups.into_iter().map(sorted).collect()
}

/// Converts an `APIResourceList` to the resources of aggregated discovery.
///
/// Every field is rebuilt with its proper type, because one wrong type would make clients reject the whole document.
///
/// # Errors
/// The body is not such a list.
pub fn convert_resource_list(body: &[u8]) -> Result<Value, String> {
    let list: Value = json::from_slice(body).map_err(|error| error.to_string())?;
    let listed = APIResourceList::of(&list).resources();
    if !list.is_object() || !(listed.json().is_array() || listed.json().is_null()) {
        return Err("expected an APIResourceList".to_owned());
    }
    if listed.len() > MAX_RESOURCES {
        return Err(format!("it has more than {MAX_RESOURCES} resources"));
    }
    let kind = |it: APIResource<'_>| json!({"group": it.group(), "version": it.version(), "kind": it.kind()});
    let mut resources: BTreeMap<&str, Value> = BTreeMap::new();
    for entry in listed {
        let name = Some(entry.name()).filter(|name| !name.is_empty()).ok_or("a resource has no name")?;
        let (parent, subresource) = name.split_once('/').unwrap_or((name, ""));
        let scope = if entry.namespaced() == Some(true) { "Namespaced" } else { "Cluster" };
        // Metrics adapters list subresources without their parent.
        let resource = resources.entry(parent).or_insert_with(|| {
            json!({"resource": parent, "responseKind": kind(APIResource::of(&Value::Null)), "scope": scope,
                "singularResource": "", "verbs": []})
        });
        if !subresource.is_empty() {
            let new =
                json!({"subresource": subresource, "responseKind": kind(entry), "verbs": only_strings(entry.verbs())});
            match resource["subresources"].as_array_mut() {
                Some(all) => all.push(new),
                None => resource["subresources"] = json!([new]),
            }
            continue;
        }
        resource["responseKind"] = kind(entry);
        resource["scope"] = json!(scope);
        resource["singularResource"] = json!(entry.singular_name());
        resource["verbs"] = only_strings(entry.verbs());
        for (field, names) in [("shortNames", entry.short_names()), ("categories", entry.categories())] {
            if names.json().is_array() {
                resource[field] = only_strings(names);
            }
        }
    }
    Ok(resources.into_values().collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn subresources_join_their_parent_and_wrong_types_are_dropped() {
        let list = json!({"resources": [
            {"name": "widgets/status", "namespaced": true, "kind": "Widget", "verbs": ["get"]},
            {"name": "widgets", "namespaced": true, "kind": "Widget", "verbs": ["list", 5], "shortNames": ["w"],
                "singularName": 7, "categories": "all"},
            {"name": "pods/qps", "kind": "MetricValueList", "verbs": ["get"]},
        ]});
        let kind = |kind: &str| json!({"group": "", "version": "", "kind": kind});
        let expected = json!([
            {"resource": "pods", "responseKind": kind(""), "scope": "Cluster", "singularResource": "", "verbs": [],
                "subresources": [{"subresource": "qps", "responseKind": kind("MetricValueList"), "verbs": ["get"]}]},
            {"resource": "widgets", "responseKind": kind("Widget"), "scope": "Namespaced", "singularResource": "",
                "verbs": ["list"], "shortNames": ["w"],
                "subresources": [{"subresource": "status", "responseKind": kind("Widget"), "verbs": ["get"]}]},
        ]);
        assert_eq!(convert_resource_list(list.to_string().as_bytes()).unwrap(), expected);
        for invalid in ["ok", "[]", r#"{"resources": 1}"#, r#"{"resources": [{}]}"#] {
            assert!(convert_resource_list(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }
}
