//! PersistentVolumes, their claims and classes, and CSI nodes.

use json::Value;

use super::parts::{head, inline_labels, labels_and_annotations, long_conditions, typed_reference};
use super::text::{Text, go_value, strings, time};
use super::volumes::{Owner, access_modes, source};
use super::{Subject, name_of};
use crate::error::Result;
use crate::verbs::pods::{items, matching, text};

const CLASS_ANNOTATION: &str = "/metadata/annotations/volume.beta.kubernetes.io~1storage-class";
const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// The storage class of a volume or claim. The old annotation takes precedence over the field.
pub(super) fn class_name(object: &Value) -> &str {
    object.pointer(CLASS_ANNOTATION).and_then(Value::as_str).unwrap_or_else(|| text(object, "/spec/storageClassName"))
}

fn finalizers(object: &Value) -> String {
    let all: Vec<&str> = items(object, "/metadata/finalizers").filter_map(Value::as_str).collect();
    format!("[{}]", all.join(" "))
}

fn status(out: &mut Text, object: &Value) {
    match text(object, "/metadata/deletionTimestamp") {
        "" => out.field(0, "Status", text(object, "/status/phase")),
        deleted => {
            let lasts = api::printer::since(deleted, jiff::Timestamp::now().as_second());
            out.field(0, "Status", format!("Terminating (lasts {lasts})"));
        }
    }
}

pub(super) fn volume(out: &mut Text, object: &Value) {
    out.field(0, "Name", name_of(object));
    labels_and_annotations(out, object);
    out.field(0, "Finalizers", finalizers(object));
    out.field(0, "StorageClass", class_name(object));
    status(out, object);
    let claim = match object.pointer("/spec/claimRef") {
        Some(claim) => format!("{}/{}", text(claim, "/namespace"), text(claim, "/name")),
        None => String::new(),
    };
    out.field(0, "Claim", claim);
    out.field(0, "Reclaim Policy", text(object, "/spec/persistentVolumeReclaimPolicy"));
    out.field(0, "Access Modes", access_modes(object, "/spec/accessModes"));
    out.field_of(0, "VolumeMode", object, "/spec/volumeMode");
    out.field(0, "Capacity", text(object, "/spec/capacity/storage"));
    affinity(out, object);
    out.field(0, "Message", text(object, "/status/message"));
    out.line(0, "Source:");
    source(out, object.get("spec").unwrap_or(&Value::Null), Owner::PersistentVolume);
}

fn affinity(out: &mut Text, object: &Value) {
    let Some(required) = object.pointer("/spec/nodeAffinity/required") else {
        return out.field(0, "Node Affinity", "<none>");
    };
    out.line(0, "Node Affinity:\t\n  Required Terms:\t");
    for (at, term) in items(required, "/nodeSelectorTerms").enumerate() {
        let expressions = items(term, "/matchExpressions");
        out.values(&format!("    Term {at}"), expressions.map(|it| requirement(it, text(it, "/operator"))));
    }
}

/// `zone in [a, b]`
fn requirement(expression: &Value, operator: &str) -> String {
    let values = strings(expression, "/values");
    let values = if values.is_empty() { String::new() } else { format!(" [{}]", values.join(", ")) };
    format!("{} {}{values}", text(expression, "/key"), operator.to_lowercase())
}

pub(super) async fn claim(out: &mut Text, subject: &Subject<'_>) -> Result<()> {
    let object = subject.object;
    head(out, object);
    out.field(0, "StorageClass", class_name(object));
    status(out, object);
    out.field(0, "Volume", text(object, "/spec/volumeName"));
    labels_and_annotations(out, object);
    out.field(0, "Finalizers", finalizers(object));
    claim_details(out, object);
    let pods = matching(subject.session, subject.namespace, "").await?;
    let uses = |pod: &&Value| {
        // The claim of an ephemeral volume is owned by its Pod, whose spec does not name it.
        items(pod, "/spec/volumes").any(|volume| text(volume, "/persistentVolumeClaim/claimName") == subject.name)
            || items(object, "/metadata/ownerReferences").any(|owner| owner["uid"] == pod["metadata"]["uid"])
    };
    out.values("Used By", pods.iter().filter(uses).map(|pod| name_of(pod).to_owned()));
    long_conditions(out, object, ("LastProbeTime", "/lastProbeTime"));
    Ok(())
}

/// The claim template of an ephemeral volume.
pub(super) fn claim_template(out: &mut Text, template: &Value) {
    let (mut claim, mut metadata) = (Text::default(), Text::default());
    claim.field(0, "StorageClass", class_name(template));
    claim.field(0, "Volume", text(template, "/spec/volumeName"));
    labels_and_annotations(&mut metadata, template);
    // kubectl indents these values as well as their titles.
    metadata.0.lines().for_each(|line| claim.line(0, line.replacen('\t', "\t    ", 1)));
    claim_details(&mut claim, template);
    claim.0.lines().for_each(|line| out.line(2, line));
}

fn claim_details(out: &mut Text, claim: &Value) {
    let is_bound = !text(claim, "/spec/volumeName").is_empty();
    let capacity = claim.pointer("/status/capacity/storage").and_then(Value::as_str).unwrap_or("0");
    out.field(0, "Capacity", if is_bound { capacity } else { "" });
    out.field(0, "Access Modes", if is_bound { access_modes(claim, "/status/accessModes") } else { String::new() });
    out.field_of(0, "VolumeMode", claim, "/spec/volumeMode");
    if let Some(source) = claim.pointer("/spec/dataSource") {
        typed_reference(out, "DataSource", source);
    }
}

pub(super) fn class(out: &mut Text, object: &Value) {
    let annotations = &object["metadata"]["annotations"];
    let is_default = DEFAULT_CLASS_ANNOTATIONS.iter().any(|key| annotations[*key] == "true");
    out.field(0, "Name", name_of(object));
    out.field(0, "IsDefaultClass", if is_default { "Yes" } else { "No" });
    out.field(0, "Annotations", inline_labels(Some(annotations)));
    out.field(0, "Provisioner", text(object, "/provisioner"));
    out.field(0, "Parameters", inline_labels(object.get("parameters")));
    let expands = object["allowVolumeExpansion"].as_bool();
    out.field(0, "AllowVolumeExpansion", expands.map_or("<unset>", |is_on| if is_on { "True" } else { "False" }));
    let options = strings(object, "/mountOptions");
    out.line(0, if options.is_empty() { "MountOptions:\t<none>" } else { "MountOptions:" });
    options.iter().for_each(|option| out.line(1, option));
    out.field_of(0, "ReclaimPolicy", object, "/reclaimPolicy");
    out.field_of(0, "VolumeBindingMode", object, "/volumeBindingMode");
    for (at, term) in items(object, "/allowedTopologies").enumerate() {
        if at == 0 {
            out.field(0, "AllowedTopologies", "");
        }
        out.values(&format!("  Term {at}"), items(term, "/matchLabelExpressions").map(|it| requirement(it, "in")));
    }
}

pub(super) fn attributes_class(out: &mut Text, object: &Value) {
    out.field(0, "Name", name_of(object));
    out.field(0, "Annotations", inline_labels(object.pointer("/metadata/annotations")));
    out.field(0, "DriverName", text(object, "/driverName"));
    out.field(0, "Parameters", inline_labels(object.get("parameters")));
}

pub(super) fn csi_node(out: &mut Text, object: &Value) {
    head(out, object);
    labels_and_annotations(out, object);
    out.field(0, "CreationTimestamp", time(object, "/metadata/creationTimestamp"));
    out.line(0, "Spec:");
    if object["spec"]["drivers"].is_array() {
        out.line(1, "Drivers:");
    }
    for driver in items(object, "/spec/drivers") {
        out.line(2, format!("{}:", text(driver, "/name")));
        out.field(3, "Node ID", text(driver, "/nodeID"));
        if let Some(count) = driver.pointer("/allocatable/count") {
            out.line(3, "Allocatables:");
            out.field(4, "Count", count.to_string());
        }
        if driver["topologyKeys"].is_array() {
            out.field(3, "Topology Keys", go_value(&driver["topologyKeys"]));
        }
    }
}
