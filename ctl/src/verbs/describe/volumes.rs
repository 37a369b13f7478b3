//! Volumes of Pods and PersistentVolumes.

use json::Value;
use util::sort::Sort;

use super::parts::LONG;
use super::storage::claim_template;
use super::text::{Text, go_value, is_on, number, or_none, plain, shortened, strings};
use super::volume_kinds::{Field, Format, KINDS};
use crate::verbs::pods::{items, text};

/// What a volume source belongs to. Some sources have more fields in a PersistentVolume.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    Pod,
    PersistentVolume,
}

pub(super) fn volumes(out: &mut Text, spec: &Value, space: &str) {
    let mut volumes = items(spec, "/volumes").peekable();
    if volumes.peek().is_none() {
        return out.line(0, format!("{space}Volumes:\t<none>"));
    }
    out.line(0, format!("{space}Volumes:"));
    for volume in volumes {
        out.line(1, format!("{}{}:", if space.is_empty() { "" } else { " " }, text(volume, "/name")));
        source(out, volume, Owner::Pod);
    }
}

/// What is behind a volume.
pub(super) fn source(out: &mut Text, volume: &Value, owner: Owner) {
    if let Some(ephemeral) = volume.get("ephemeral") {
        let summary = "an inline specification for a volume that gets created and deleted with the pod";
        out.field(2, "Type", format!("EphemeralVolume ({summary})"));
        return claim_template(out, &ephemeral["volumeClaimTemplate"]);
    }
    if let Some(projected) = volume.get("projected") {
        return self::projected(out, projected);
    }
    if let Some(downward) = volume.get("downwardAPI") {
        out.line(2, "Type:\tDownwardAPI (a volume populated by information about the pod)\n    Items:");
        for item in items(downward, "/items") {
            let from = [text(item, "/fieldRef/fieldPath"), text(item, "/resourceFieldRef/resource")].concat();
            out.line(3, format!("{from} -> {}", text(item, "/path")));
        }
        return;
    }
    let known = KINDS.iter().find_map(|kind| Some((kind, volume.get(kind.member)?)));
    let Some((kind, source)) = known else { return out.line(1, "<unknown>") };
    out.field(2, "Type", kind.summary);
    for field in kind.fields.iter().filter(|field| !field.is_persistent_only || owner == Owner::PersistentVolume) {
        out.line(2, format!("{}\t{}", field.title, field_value(source, field, owner)));
    }
    if kind.member == "csi" {
        let attributes = source["volumeAttributes"].as_object().into_iter().flatten();
        let line = |(key, value)| format!("    {}", shortened(&format!("{key}={}", plain(value)), LONG));
        out.values("    VolumeAttributes", attributes.map(line));
    }
}

fn field_value(source: &Value, field: &Field, owner: Owner) -> String {
    match (field.format, source.pointer(field.pointer)) {
        (Format::Or(default), value) => value.map_or(default.to_owned(), plain),
        (Format::Limit, value) => value.map(plain).filter(|limit| limit != "0").unwrap_or("<unset>".to_owned()),
        (Format::List, value) => value.map_or("[]".to_owned(), go_value),
        (Format::CommaList, _) => strings(source, field.pointer).join(", "),
        (Format::Map, value) => value.map_or("map[]".to_owned(), go_value),
        (Format::SecretReference, None) => "nil".to_owned(),
        (Format::SecretReference, Some(secret)) => {
            let (name, namespace) = (text(secret, "/name"), text(secret, "/namespace"));
            match owner {
                Owner::Pod => format!("&LocalObjectReference{{Name:{name},}}"),
                Owner::PersistentVolume => format!("&SecretReference{{Name:{name},Namespace:{namespace},}}"),
            }
        }
    }
}

fn projected(out: &mut Text, projected: &Value) {
    out.field(2, "Type", "Projected (a volume that contains injected data from multiple sources)");
    for source in items(projected, "/sources") {
        for (member, title) in [("secret", "SecretName"), ("configMap", "ConfigMapName")] {
            if let Some(source) = source.get(member) {
                out.field(2, title, text(source, "/name"));
                out.field(2, "Optional", is_on(source, "/optional").to_string());
            }
        }
        if source.get("downwardAPI").is_some() {
            out.field(2, "DownwardAPI", "true");
        }
        if let Some(token) = source.get("serviceAccountToken") {
            out.field(2, "TokenExpirationSeconds", number(token, "/expirationSeconds").to_string());
        }
    }
}

/// `RWO,ROX`
pub(super) fn access_modes(object: &Value, pointer: &str) -> String {
    const MODES: [(&str, &str); 4] =
        [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];
    let modes = strings(object, pointer);
    MODES.iter().filter(|(mode, _)| modes.contains(mode)).map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

pub(super) fn mounts(out: &mut Text, container: &Value) {
    let mut mounts: Vec<&Value> = items(container, "/volumeMounts").collect();
    mounts.order_by_key(|mount| text(mount, "/mountPath"));
    let none = if mounts.is_empty() { "\t<none>" } else { "" };
    out.line(2, format!("Mounts:{none}"));
    for mount in mounts {
        let mode = if is_on(mount, "/readOnly") { "ro" } else { "rw" };
        let path = match text(mount, "/subPath") {
            "" => String::new(),
            path => format!(",path={path:?}"),
        };
        out.line(3, format!("{} from {} ({mode}{path})", text(mount, "/mountPath"), or_none(text(mount, "/name"))));
    }
    let mut devices: Vec<&Value> = items(container, "/volumeDevices").collect();
    devices.sort_by_key(|device| text(device, "/devicePath"));
    if !devices.is_empty() {
        // kubectl repeats the placeholder of the mounts here.
        out.line(2, format!("Devices:{none}"));
    }
    for device in devices {
        out.line(3, format!("{} from {}", text(device, "/devicePath"), text(device, "/name")));
    }
}
