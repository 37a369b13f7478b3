//! Validation of PersistentVolumes, claims and StorageClasses.

use json::Value;

use super::sources::{self, Owner};
use crate::field::{ErrorList, FieldError, Path};
use crate::kinds::check::{IMMUTABLE, messages, no_backsteps, one_of, optional, optional_one_of, required};
use crate::kinds::json::{get, list, object, object_mut, objects, same, text};
use crate::kinds::pod::diff::diff;
use crate::kinds::pod::{scheduling, volumes, warnings};
use crate::quantity::Quantity;
use crate::validate::labels;
use crate::{Object, names, object as meta};

/// Annotations from before there were fields for it.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";
const EXPAND_SECRET: &str = "controllerExpandSecretRef";
const MODES: [&str; 4] = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
/// What a PersistentVolume can be backed by.
const SOURCES: [&str; 22] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];

pub fn quantity(amounts: &Object, name: &str) -> Option<Quantity> {
    get(amounts, name).and_then(|v| Quantity::from_value(v).ok())
}

fn access_modes(spec: &Object, path: &Path, errors: &mut ErrorList) {
    let modes = list(spec, "accessModes");
    let path = path.child("accessModes");
    for mode in modes.iter().filter_map(Value::as_str).filter(|mode| !MODES.contains(mode)) {
        errors.push(FieldError::not_supported(&path, mode, &MODES));
    }
    let single = |mode: &Value| mode == "ReadWriteOncePod";
    let other = |mode: &Value| mode.as_str().is_some_and(|m| MODES[..3].contains(&m));
    if modes.iter().any(single) && modes.iter().any(other) {
        errors.push(FieldError::forbidden(&path, "may not use ReadWriteOncePod with other access modes"));
    }
}

pub fn claim_spec(spec: &Object, path: &Path, errors: &mut ErrorList) {
    if list(spec, "accessModes").is_empty() {
        errors.push(FieldError::required(&path.child("accessModes"), "at least 1 access mode is required"));
    }
    labels::selector(get(spec, "selector"), &path.child("selector"), errors);
    access_modes(spec, path, errors);
    let requests = object(spec, "resources").and_then(|r| object(r, "requests"));
    let size_path = path.child("resources").key("storage");
    match requests.and_then(|r| quantity(r, "storage")) {
        None => errors.push(FieldError::required(&size_path, "")),
        Some(size) if size.is_zero() || size.is_negative() => {
            errors.push(FieldError::invalid(&size_path, size.to_string(), "must be greater than zero"));
        }
        Some(_) => {}
    }
    optional(spec, "storageClassName", path, names::dns1123_subdomain, errors);
    optional_one_of(spec, "volumeMode", &["Block", "Filesystem"], path, errors);
    for key in ["dataSource", "dataSourceRef"] {
        if let Some(source) = object(spec, key) {
            data_source(source, &path.child(key), errors);
        }
    }
    if let (Some(source), Some(reference)) = (object(spec, "dataSource"), object(spec, "dataSourceRef")) {
        let detail = if !text(reference, "namespace").is_empty() {
            "may not be specified when dataSourceRef.namespace is specified"
        } else if ["apiGroup", "kind", "name"].iter().any(|key| !same(source, reference, key)) {
            "must match dataSourceRef"
        } else {
            ""
        };
        if !detail.is_empty() {
            // Upstream shows a path here, of which nothing is to be seen.
            errors.push(FieldError::invalid(path, Object::new(), detail));
        }
    }
    optional(spec, "volumeAttributesClassName", path, names::dns1123_subdomain, errors);
}

fn data_source(source: &Object, path: &Path, errors: &mut ErrorList) {
    required(source, "name", path, errors);
    let kind = required(source, "kind", path, errors);
    if text(source, "apiGroup").is_empty() && kind != "PersistentVolumeClaim" {
        let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        errors.push(FieldError::invalid(path, kind, detail));
    }
    optional(source, "apiGroup", path, names::dns1123_subdomain, errors);
    optional(source, "namespace", path, names::dns1123_label, errors);
}

/// A claim template in an ephemeral volume: labels and annotations only, and a spec.
pub fn claim_template(template: &Object, path: &Path, errors: &mut ErrorList) {
    template_metadata(template, path, errors);
    claim_spec(object(template, "spec").unwrap_or(&Object::new()), &path.child("spec"), errors);
}

/// The metadata of a template within an object.
pub fn template_metadata(template: &Object, path: &Path, errors: &mut ErrorList) {
    let empty = Object::new();
    let metadata = object(template, "metadata").unwrap_or(&empty);
    let path = path.child("metadata");
    labels::annotations(object(metadata, "annotations"), &path.child("annotations"), errors);
    labels::labels(object(metadata, "labels"), &path.child("labels"), errors);
    for (key, value) in metadata.iter().filter(|(key, _)| !matches!(key.as_str(), "annotations" | "labels")) {
        if !value.is_null() {
            errors.push(FieldError::forbidden(&path.child(key), "cannot be set"));
        }
    }
}

/// A claim template of a StatefulSet. Its name is checked as the name of the volume that Pods get for it.
pub fn stateful_claim(template: &Object, path: &Path, errors: &mut ErrorList) {
    let empty = Object::new();
    claim_spec(object(template, "spec").unwrap_or(&empty), &path.child("spec"), errors);
}

/// The `validate` hook of volumes.
pub fn volume(new: &Object, old: Option<&Object>, subresource: &str, errors: &mut ErrorList) {
    if subresource == "status" {
        return;
    }
    let empty = Object::new();
    let spec = object(new, "spec").unwrap_or(&empty);
    let path = Path::new("spec");
    if list(spec, "accessModes").is_empty() {
        errors.push(FieldError::required(&path.child("accessModes"), ""));
    }
    access_modes(spec, &path, errors);
    capacity(spec, &path.child("capacity"), errors);
    if !text(spec, "persistentVolumeReclaimPolicy").is_empty() {
        one_of(spec, "persistentVolumeReclaimPolicy", &["Delete", "Recycle", "Retain"], &path, errors);
    }
    let affinity = object(spec, "nodeAffinity");
    if let Some(affinity) = affinity {
        let path = path.child("nodeAffinity").child("required");
        match object(affinity, "required") {
            None => errors.push(FieldError::required(&path, "must specify required node constraints")),
            Some(selector) => scheduling::node_selector(selector, &path, errors),
        }
    }
    volume_source(spec, affinity.is_some(), &path, errors);
    initiator(meta::name(new), spec, &path, errors);
    if text(spec, "persistentVolumeReclaimPolicy") == "Recycle" && object(spec, "hostPath").is_some_and(is_root) {
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errors.push(FieldError::forbidden(&path.child("persistentVolumeReclaimPolicy"), detail));
    }
    optional(spec, "storageClassName", &path, names::dns1123_subdomain, errors);
    optional_one_of(spec, "volumeMode", &["Block", "Filesystem"], &path, errors);
    attributes_class(spec, &path, errors);
    mount_options(new, spec, errors);
    if let Some(old_spec) = old.and_then(|old| object(old, "spec")) {
        let moved = old.filter(|old| is_local_path(old)).and_then(|_| moved_to(old_spec, spec));
        volume_update(spec, moved.as_ref().unwrap_or(old_spec), errors);
    }
}

fn is_local_path(volume: &Object) -> bool {
    meta::str_at(volume, &["metadata", "annotations", "pv.kubernetes.io/provisioned-by"])
        == crate::local_path::PROVISIONER
}

/// The `old` spec with the node and path of the `new` one. Those of a local-path volume can change, so that one write
/// commits a move.
fn moved_to(old: &Object, new: &Object) -> Option<Object> {
    let mut moved = old.clone();
    for key in ["local", "nodeAffinity"] {
        moved.insert(key, get(old, key).and(get(new, key))?.clone());
    }
    Some(moved)
}

/// Whether a path on the host means its root, however it is written.
fn is_root(source: &Object) -> bool {
    let path = text(source, "path");
    path.starts_with('/') && path.split('/').all(|part| matches!(part, "" | "." | ".."))
}

fn initiator(name: &str, spec: &Object, path: &Path, errors: &mut ErrorList) {
    let Some(source) = object(spec, "iscsi").filter(|source| get(source, "initiatorName").is_some()) else { return };
    let portal = text(source, "targetPortal");
    if name.len() + 1 + portal.len() > 64 {
        let path = path.child("iscsi").child("targetportal");
        errors.push(FieldError::invalid(&path, portal, sources::PORTAL_TOO_LONG));
    }
}

fn attributes_class(spec: &Object, path: &Path, errors: &mut ErrorList) {
    let Some(Value::String(class)) = get(spec, "volumeAttributesClassName") else { return };
    let own = path.child("volumeAttributesClassName");
    if class.is_empty() {
        errors.push(FieldError::required(&own, "an empty string is disallowed"));
    } else {
        messages(class, &own, names::dns1123_subdomain(class), errors);
    }
    if get(spec, "csi").is_none() {
        let detail = "has to be specified when using volumeAttributesClassName";
        errors.push(FieldError::required(&path.child("csi"), detail));
    }
}

/// An old annotation, which only some volumes understand.
fn mount_options(new: &Object, spec: &Object, errors: &mut ErrorList) {
    const UNMOUNTED: [&str; 9] =
        ["hostPath", "flocker", "fc", "flexVolume", "portworxVolume", "scaleIO", "local", "storageos", "csi"];
    let annotated =
        meta::metadata(new).and_then(|m| object(m, "annotations")).is_some_and(|a| a.contains_key(MOUNT_OPTIONS));
    if annotated && !SOURCES.iter().any(|key| !UNMOUNTED.contains(key) && get(spec, key).is_some()) {
        let path = Path::new("metadata").child("annotations").child(MOUNT_OPTIONS);
        errors.push(FieldError::forbidden(&path, "may not specify mount options for this volume type"));
    }
}

fn capacity(spec: &Object, path: &Path, errors: &mut ErrorList) {
    let empty = Object::new();
    let capacity = object(spec, "capacity").unwrap_or(&empty);
    if capacity.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    if get(capacity, "storage").is_none() || capacity.len() > 1 {
        let value = spec.get("capacity").cloned().unwrap_or(Value::Null);
        errors.push(FieldError::not_supported(path, value, &["storage"]));
    }
    for name in capacity.keys() {
        let path = path.key(name);
        if let Some(amount) = quantity(capacity, name) {
            if amount.is_zero() || amount.is_negative() {
                errors.push(FieldError::invalid(&path, amount.to_string(), "must be greater than zero"));
            }
            if amount.is_negative() {
                errors.push(FieldError::invalid(&path, amount.value(), "must be a valid resource quantity"));
            }
        }
    }
}

fn volume_source(spec: &Object, has_affinity: bool, path: &Path, errors: &mut ErrorList) {
    let mut found = false;
    for key in SOURCES {
        let Some(source) = object(spec, key) else { continue };
        let path_ = path.child(if key == "gcePersistentDisk" { "persistentDisk" } else { key });
        if found && key != "flexVolume" {
            let path = path.child(volumes::second(key));
            errors.push(FieldError::forbidden(&path, "may not specify more than 1 volume type"));
            continue;
        }
        found = true;
        match key {
            "hostPath" => volumes::host_path(source, &path_, errors),
            "local" => {
                let directory = required(source, "path", &path_, errors);
                no_backsteps(directory, &path_.child("path"), errors);
                if !has_affinity {
                    let detail = "Local volume requires node affinity";
                    errors.push(FieldError::required(&path.child("nodeAffinity"), detail));
                }
            }
            "nfs" => {
                required(source, "server", &path_, errors);
                let directory = required(source, "path", &path_, errors);
                if !directory.starts_with('/') {
                    let detail = "must be an absolute path";
                    errors.push(FieldError::invalid(&path_.child("path"), directory, detail));
                }
            }
            "csi" => sources::csi_volume(source, &path_, errors),
            _ => sources::remote_source(key, source, Owner::Volume, &path_, errors),
        }
    }
    if !found {
        errors.push(FieldError::required(path, "must specify a volume type"));
    }
}

fn volume_update(spec: &Object, old: &Object, errors: &mut ErrorList) {
    let sources = |spec: &Object| -> Object {
        let set = SOURCES.iter().filter_map(|key| get(spec, key).map(|value| ((*key).to_owned(), value.clone())));
        set.collect()
    };
    let (mut new_sources, old_sources) = (sources(spec), sources(old));
    // This one secret may be added later.
    if object(old, "csi").is_some_and(|csi| get(csi, EXPAND_SECRET).is_none())
        && let Some(csi) = object_mut(&mut new_sources, "csi")
    {
        csi.remove(EXPAND_SECRET);
    }
    if new_sources != old_sources {
        let changes = diff(&old_sources.into(), &new_sources.into());
        let detail = format!("spec.persistentvolumesource is immutable after creation\n{changes}");
        errors.push(FieldError::forbidden(&Path::new("spec").child("persistentvolumesource"), detail));
    }
    if !same(spec, old, "volumeMode") {
        let value = spec.get("volumeMode").cloned().unwrap_or(Value::Null);
        errors.push(FieldError::invalid(&Path::new("volumeMode"), value, IMMUTABLE));
    }
    if let Some(affinity) = get(old, "nodeAffinity") {
        let new = get(spec, "nodeAffinity").unwrap_or(&Value::Null);
        if !same_but_labels(new, affinity) {
            let detail = "field is immutable, except for updating from beta label to GA";
            errors.push(FieldError::invalid(&Path::new("nodeAffinity"), new.clone(), detail));
        }
    }
    if get(old, "volumeAttributesClassName").is_some() && get(spec, "volumeAttributesClassName").is_none() {
        let path = Path::new("spec").child("volumeAttributesClassName");
        errors.push(FieldError::forbidden(&path, "update from non-nil value to nil is forbidden"));
    }
}

/// Whether two affinities are the same when a label's old name counts as its new one.
fn same_but_labels(new: &Value, old: &Value) -> bool {
    const SUCCESSORS: [(&str, &str); 5] = [
        ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
        ("beta.kubernetes.io/os", "kubernetes.io/os"),
        ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
        ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
        ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type"),
    ];
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            new.len() == old.len()
                && new.iter().all(|(name, value)| {
                    let Some(old) = old.get(name) else { return false };
                    // Upstream looks the old name up in a map, which has "" for all others.
                    let successor = SUCCESSORS.iter().find(|(a, _)| old == a).map_or("", |(_, b)| b);
                    let renamed = name == "key" && value == successor;
                    renamed || same_but_labels(value, old)
                })
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| same_but_labels(new, old))
        }
        _ => new == old,
    }
}

/// The `warnings` hook of volumes.
pub fn volume_warnings(new: &Object, _old: Option<&Object>, subresource: &str) -> Vec<String> {
    const OLD_SOURCES: [(&str, &str); 6] = [
        ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
        ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
        ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
        ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
        ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
        ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
    ];
    let mut found = Vec::new();
    let Some(spec) = object(new, "spec").filter(|_| subresource != "status") else { return found };
    let notes = meta::metadata(new).and_then(|m| object(m, "annotations"));
    let noted = |key: &str| notes.is_some_and(|notes| notes.contains_key(key));
    if noted(CLASS_ANNOTATION) {
        found.push(class_annotation());
    }
    if noted(MOUNT_OPTIONS) {
        let path = Path::new("metadata").child("annotations").key(MOUNT_OPTIONS);
        found.push(format!("{path}: deprecated since v1.31; use \"mountOptions\" attribute instead"));
    }
    if text(spec, "persistentVolumeReclaimPolicy") == "Recycle" {
        found.push(
            "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended \
             approach is to use dynamic provisioning."
                .to_owned(),
        );
    }
    let required = object(spec, "nodeAffinity").and_then(|affinity| object(affinity, "required"));
    for (i, term) in required.into_iter().flat_map(|selector| objects(selector, "nodeSelectorTerms")) {
        let path = Path::new("spec").child("nodeAffinity").child("required").child("nodeSelectorTerms").index(i);
        warnings::node_term(term, false, &path, &mut found);
    }
    for (key, words) in OLD_SOURCES.iter().filter(|(key, _)| get(spec, key).is_some()) {
        found.push(format!("spec.{}: {words}", if *key == "storageos" { "storageOS" } else { key }));
    }
    found
}

/// What is said of an annotation that was a field's forerunner, at volumes and claims.
pub fn class_annotation() -> String {
    let path = Path::new("metadata").child("annotations").key(CLASS_ANNOTATION);
    format!("{path}: deprecated since v1.8; use \"storageClassName\" attribute instead")
}

/// The volume in a VolumeAttachment that has no PersistentVolume: what is said there is about its source only.
pub fn inline_volume(spec: &Object, path: &Path, errors: &mut ErrorList) {
    const INLINE: &str = "may not be specified in the context of inline volumes";
    let forbidden = |key: &str| FieldError::forbidden(&path.child(key), INLINE);
    if get(spec, "claimRef").is_some() {
        errors.push(forbidden("claimRef"));
    }
    if object(spec, "capacity").is_some_and(|capacity| !capacity.is_empty()) {
        errors.push(forbidden("capacity"));
    }
    if get(spec, "csi").is_none() {
        errors.push(FieldError::required(&path.child("csi"), "has to be specified in the context of inline volumes"));
    }
    if list(spec, "accessModes").is_empty() {
        errors.push(FieldError::required(&path.child("accessModes"), ""));
    }
    access_modes(spec, path, errors);
    if !matches!(text(spec, "persistentVolumeReclaimPolicy"), "" | "Retain") {
        let why = "may only be Retain in the context of inline volumes";
        errors.push(FieldError::forbidden(&path.child("persistentVolumeReclaimPolicy"), why));
    }
    if get(spec, "nodeAffinity").is_some() {
        errors.push(forbidden("nodeAffinity"));
    }
    volume_source(spec, false, path, errors);
    if !text(spec, "storageClassName").is_empty() {
        errors.push(forbidden("storageClassName"));
    }
    if !matches!(text(spec, "volumeMode"), "" | "Filesystem") {
        let why = "may not specify volumeMode other than Filesystem in the context of inline volumes";
        errors.push(FieldError::forbidden(&path.child("volumeMode"), why));
    }
}
