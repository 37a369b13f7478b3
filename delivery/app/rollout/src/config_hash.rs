//! Pure: puts a hash of a workload's configuration into its Pod template.
//!
//! A changed ConfigMap or Secret restarts nothing by itself. A broken one would pass as good, and fail a later release.

use std::collections::{BTreeMap, BTreeSet};

use app::Id;
use apply::Key;
use json::Value;
use views::core::v1::{ConfigMap, KeyToPath, PodSpec};
use views::{List, Object};

use crate::hooks;
use crate::plan::hash;
use crate::workload::{Workload, metadata};

const ANNOTATION: &str = "delivery.coxswain.io/config-hash";
/// `"false"` on a workload, ConfigMap or Secret: for programs that reload their files themselves.
const RESTART_ANNOTATION: &str = "delivery.coxswain.io/restart";

/// An entry of a ConfigMap or Secret that a Pod reads.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Use<'a> {
    kind: &'static str,
    name: &'a str,
    /// `None` stands for all entries.
    entry: Option<&'a str>,
}

/// Annotates the workloads that read the release's ConfigMaps or Secrets. `salt` must be secret, because the annotation
/// would otherwise confirm a guessed password to anybody who can read a Pod.
pub fn add(id: &Id, rendered: &mut [Value], salt: &str) {
    let hashes = hashes(id, rendered, salt);
    for body in rendered {
        let annotations = Workload::of(body).spec().template().metadata().annotations();
        if let Some(digest) = annotations.json()[app::DEPENDENCIES_ANNOTATION].as_str() {
            let salted = hash(format!("{salt} {digest}").as_bytes(), 8);
            body["spec"]["template"]["metadata"]["annotations"][app::DEPENDENCIES_ANNOTATION] = salted.into();
        }
        if let Some(hash) = identify(id, body, is_workload).and_then(|(key, _)| hashes.get(&key)) {
            let template = Workload::of(body).spec().template().metadata();
            // The server reports a malformed one.
            if [template.json(), template.annotations().json()].iter().all(|it| it.is_object() || it.is_null()) {
                body["spec"]["template"]["metadata"]["annotations"][ANNOTATION] = hash.as_str().into();
            }
        }
    }
}

fn is_workload(object: Object<'_>) -> bool {
    object.api_version() == "apps/v1" && matches!(object.kind(), "Deployment" | "StatefulSet" | "DaemonSet")
}

fn is_configuration(object: Object<'_>) -> bool {
    object.api_version() == "v1" && matches!(object.kind(), "ConfigMap" | "Secret")
}

/// The normalized object, if it is of a wanted kind and takes part. A hook does not, since not every run applies it.
fn identify(id: &Id, body: &Value, is_wanted: fn(Object<'_>) -> bool) -> Option<(Key, Value)> {
    let annotations = metadata(body).annotations();
    let is_hook = hooks::parse(annotations, &mut Vec::new()).is_some();
    let takes_part = annotations.get(RESTART_ANNOTATION) != Some("false") && !is_hook;
    let mut body = (is_wanted(Object::of(body)) && takes_part).then(|| body.clone())?;
    apply::identify(&mut body, &id.namespace).ok().map(|(key, _)| (key, body))
}

fn hashes(id: &Id, rendered: &[Value], salt: &str) -> BTreeMap<Key, String> {
    let sources: BTreeMap<Key, Value> =
        rendered.iter().filter_map(|body| identify(id, body, is_configuration)).collect();
    let mut hashes = BTreeMap::new();
    for (key, body) in rendered.iter().filter_map(|body| identify(id, body, is_workload)) {
        let mut values = Vec::new();
        for Use { kind, name, entry } in uses(Workload::of(&body).spec().template().spec()) {
            let source = Key { group: String::new(), kind: kind.to_owned(), name: name.to_owned(), ..key.clone() };
            // A Secret has its `data` in the same place.
            let Some(source) = sources.get(&source).map(ConfigMap::of) else { continue };
            let entries = source.data().iter().chain(source.binary_data().iter());
            let used = entries.filter(|(found, _)| entry.is_none_or(|entry| entry == *found));
            values.extend(used.map(|(entry, value)| [kind, name, entry, value]));
        }
        if !values.is_empty() {
            hashes.insert(key, hash(&json::to_vec(&(salt, values)).unwrap_or_default(), 8));
        }
    }
    hashes
}

fn uses<'a>(pod: PodSpec<'a>) -> BTreeSet<Use<'a>> {
    let mut uses = BTreeSet::new();
    for container in pod.init_containers().iter().chain(pod.containers()) {
        for source in container.env().iter().map(|variable| variable.value_from()) {
            let (map, secret) = (source.config_map_key_ref(), source.secret_key_ref());
            uses.insert(Use { kind: "ConfigMap", name: map.name(), entry: Some(map.key()) });
            uses.insert(Use { kind: "Secret", name: secret.name(), entry: Some(secret.key()) });
        }
        for source in container.env_from() {
            uses.insert(Use { kind: "ConfigMap", name: source.config_map_ref().name(), entry: None });
            uses.insert(Use { kind: "Secret", name: source.secret_ref().name(), entry: None });
        }
    }
    let mut add_files = |kind: &'static str, name: &'a str, items: List<'a, KeyToPath<'a>>| {
        let entries = items.iter().map(|item| Some(item.key())).chain(items.is_empty().then_some(None));
        uses.extend(entries.map(|entry| Use { kind, name, entry }));
    };
    for volume in pod.volumes() {
        add_files("ConfigMap", volume.config_map().name(), volume.config_map().items());
        add_files("Secret", volume.secret().secret_name(), volume.secret().items());
        for source in volume.projected().sources() {
            add_files("ConfigMap", source.config_map().name(), source.config_map().items());
            add_files("Secret", source.secret().name(), source.secret().items());
        }
    }
    uses
}
