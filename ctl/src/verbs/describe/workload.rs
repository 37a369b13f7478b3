//! Deployments, ReplicaSets, ReplicationControllers, DaemonSets, StatefulSets and Jobs.

use api::labels::Selector;
use json::Value;

use super::parts::{conditions, controller, head, inline_labels, is_controlled_by, labels_and_annotations};
use super::pod::template;
use super::text::{Text, number, or_none, time};
use super::{Subject, list, name_of};
use crate::error::Result;
use crate::session::Query;
use crate::verbs::pods::{items, matching, selector_of, text};

/// A list of indexes is cut at the first comma after this many characters.
const INDEXES_WIDTH: usize = 50;

fn selector(object: &Value) -> String {
    match Selector::from_label_selector(object.pointer("/spec/selector")) {
        Ok(selector) => selector.to_string(),
        Err(error) => format!("Failed to get selector: {error}"),
    }
}

fn of_template(out: &mut Text, object: &Value) {
    template(out, object.pointer("/spec/template").unwrap_or(&Value::Null));
}

pub(super) async fn deployment(out: &mut Text, subject: &Subject<'_>) -> Result<()> {
    let object = subject.object;
    head(out, object);
    out.field(0, "CreationTimestamp", time(object, "/metadata/creationTimestamp"));
    labels_and_annotations(out, object);
    out.field(0, "Selector", selector(object));
    let count = |field: &str| number(object, field);
    out.field(
        0,
        "Replicas",
        format!(
            "{} desired | {} updated | {} total | {} available | {} unavailable",
            count("/spec/replicas"),
            count("/status/updatedReplicas"),
            count("/status/replicas"),
            count("/status/availableReplicas"),
            count("/status/unavailableReplicas")
        ),
    );
    out.field(0, "StrategyType", text(object, "/spec/strategy/type"));
    out.field(0, "MinReadySeconds", count("/spec/minReadySeconds").to_string());
    if let Some(update) = object.pointer("/spec/strategy/rollingUpdate") {
        let part = |key: &str| update.get(key).map(super::text::plain).unwrap_or_default();
        let said = format!("{} max unavailable, {} max surge", part("maxUnavailable"), part("maxSurge"));
        out.field(0, "RollingUpdateStrategy", said);
    }
    of_template(out, object);
    conditions(out, object);
    replica_sets(out, subject).await
}

async fn replica_sets(out: &mut Text, subject: &Subject<'_>) -> Result<()> {
    let object = subject.object;
    let path = format!("/apis/apps/v1/namespaces/{}/replicasets", subject.namespace);
    let query = Query::new().with("labelSelector", selector_of(object)?);
    // Without the right to read them there are none to show.
    let mut sets = list(subject.session, &path, query).await.unwrap_or_default();
    sets.retain(|set| is_controlled_by(set, object));
    if sets.is_empty() {
        return Ok(());
    }
    sets.sort_by_cached_key(|set| text(set, "/metadata/creationTimestamp").to_owned());
    let current = template_without_hash(object);
    let new = sets.iter().find(|set| template_without_hash(set) == current);
    let (new, old): (Vec<&Value>, Vec<&Value>) = sets.iter().partition(|set| Some(name_of(set)) == new.map(name_of));
    let shown = |sets: Vec<&Value>| {
        let one = |set: &&Value| {
            let (made, wanted) = (number(set, "/status/replicas"), number(set, "/spec/replicas"));
            format!("{} ({made}/{wanted} replicas created)", name_of(set))
        };
        let all = sets.iter().map(one).collect::<Vec<_>>().join(", ");
        or_none(&all).to_owned()
    };
    out.field(0, "OldReplicaSets", shown(old));
    out.field(0, "NewReplicaSet", shown(new));
    Ok(())
}

/// The Pod template, without the label in which a ReplicaSet's differs from its Deployment's.
fn template_without_hash(object: &Value) -> Value {
    let mut template = object["spec"]["template"].clone();
    if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.remove("pod-template-hash");
    }
    template
}

/// How many of an object's Pods are in which phase.
async fn pods_status(out: &mut Text, subject: &Subject<'_>) -> Result<()> {
    let object = subject.object;
    let pods = matching(subject.session, subject.namespace, &selector_of(object)?).await?;
    let own = pods.iter().filter(|pod| is_controlled_by(pod, object));
    let phases: Vec<&str> = own.map(|pod| text(pod, "/status/phase")).collect();
    let count = |phase: &str| phases.iter().filter(|p| **p == phase).count();
    out.field(
        0,
        "Pods Status",
        format!(
            "{} Running / {} Waiting / {} Succeeded / {} Failed",
            count("Running"),
            count("Pending"),
            count("Succeeded"),
            count("Failed")
        ),
    );
    Ok(())
}

fn replicas(out: &mut Text, object: &Value) {
    let (current, desired) = (number(object, "/status/replicas"), number(object, "/spec/replicas"));
    out.field(0, "Replicas", format!("{current} current / {desired} desired"));
}

pub(super) async fn replica_set(out: &mut Text, subject: &Subject<'_>) {
    let object = subject.object;
    head(out, object);
    out.field(0, "Selector", selector(object));
    labels_and_annotations(out, object);
    controller(out, object);
    replicas(out, object);
    if let Err(error) = pods_status(out, subject).await {
        out.field(0, "Pods Status", format!("error in fetching pods: {error}"));
    }
    of_template(out, object);
    conditions(out, object);
}

pub(super) async fn replication_controller(out: &mut Text, subject: &Subject<'_>) -> Result<()> {
    let object = subject.object;
    head(out, object);
    out.field(0, "Selector", inline_labels(object.pointer("/spec/selector")));
    labels_and_annotations(out, object);
    replicas(out, object);
    pods_status(out, subject).await?;
    of_template(out, object);
    conditions(out, object);
    Ok(())
}

pub(super) async fn daemon_set(out: &mut Text, subject: &Subject<'_>) -> Result<()> {
    let object = subject.object;
    head(out, object);
    out.field(0, "Selector", selector(object));
    out.field(0, "Node-Selector", inline_labels(object.pointer("/spec/template/spec/nodeSelector")));
    labels_and_annotations(out, object);
    for (title, field) in [
        ("Desired Number of Nodes Scheduled", "desiredNumberScheduled"),
        ("Current Number of Nodes Scheduled", "currentNumberScheduled"),
        ("Number of Nodes Scheduled with Up-to-date Pods", "updatedNumberScheduled"),
        ("Number of Nodes Scheduled with Available Pods", "numberAvailable"),
        ("Number of Nodes Misscheduled", "numberMisscheduled"),
    ] {
        out.line(0, format!("{title}: {}", number(object, &format!("/status/{field}"))));
    }
    pods_status(out, subject).await?;
    of_template(out, object);
    Ok(())
}

pub(super) async fn stateful_set(out: &mut Text, subject: &Subject<'_>) -> Result<()> {
    let object = subject.object;
    head(out, object);
    out.field(0, "CreationTimestamp", time(object, "/metadata/creationTimestamp"));
    out.field(0, "Selector", selector(object));
    labels_and_annotations(out, object);
    out.field_of(0, "Service Name", object, "/spec/serviceName");
    out.field_of(0, "Pod Management Policy", object, "/spec/podManagementPolicy");
    let (wanted, total) = (number(object, "/spec/replicas"), number(object, "/status/replicas"));
    out.field(0, "Replicas", format!("{wanted} desired | {total} total"));
    out.field(0, "Update Strategy", text(object, "/spec/updateStrategy/type"));
    if let Some(partition) = object.pointer("/spec/updateStrategy/rollingUpdate/partition") {
        out.field(1, "Partition", partition.to_string());
        out.field_of(1, "MaxUnavailable", object, "/spec/updateStrategy/rollingUpdate/maxUnavailable");
    }
    if let Some(policy) = object.pointer("/spec/persistentVolumeClaimRetentionPolicy") {
        out.line(0, "Persistent Volume Claim Retention Policy:");
        out.field_of(1, "WhenDeleted", policy, "/whenDeleted");
        out.field_of(1, "WhenScaled", policy, "/whenScaled");
    }
    pods_status(out, subject).await?;
    of_template(out, object);
    let mut claims = items(object, "/spec/volumeClaimTemplates").peekable();
    if claims.peek().is_none() {
        out.field(0, "Volume Claims", "<none>");
        return Ok(());
    }
    out.line(0, "Volume Claims:");
    for claim in claims {
        out.field(1, "Name", name_of(claim));
        out.field(1, "StorageClass", super::storage::class_name(claim));
        super::parts::labels(out, "  Labels", claim.pointer("/metadata/labels"));
        super::parts::labels(out, "  Annotations", claim.pointer("/metadata/annotations"));
        let capacity = claim.pointer("/spec/resources/requests/storage").and_then(Value::as_str);
        out.field(1, "Capacity", capacity.unwrap_or("<default>"));
        let modes: Vec<&str> = items(claim, "/spec/accessModes").filter_map(Value::as_str).collect();
        out.field(1, "Access Modes", format!("[{}]", modes.join(" ")));
    }
    Ok(())
}

pub(super) fn job(out: &mut Text, object: &Value) {
    head(out, object);
    out.field(0, "Selector", selector(object));
    labels_and_annotations(out, object);
    controller(out, object);
    out.field_of(0, "Parallelism", object, "/spec/parallelism");
    match object.pointer("/spec/completions") {
        Some(completions) => out.field(0, "Completions", completions.to_string()),
        None => out.field(0, "Completions", "<unset>"),
    }
    out.field_of(0, "Completion Mode", object, "/spec/completionMode");
    out.field_of(0, "Suspend", object, "/spec/suspend");
    out.field_of(0, "Backoff Limit", object, "/spec/backoffLimit");
    out.field_of(0, "TTL Seconds After Finished", object, "/spec/ttlSecondsAfterFinished");
    for (title, pointer) in [("Start Time", "/status/startTime"), ("Completed At", "/status/completionTime")] {
        if object.pointer(pointer).is_some() {
            out.field(0, title, time(object, pointer));
        }
    }
    let seconds = |pointer: &str| api::time::parse_rfc3339(text(object, pointer)).ok();
    if let (Some(start), Some(end)) = (seconds("/status/startTime"), seconds("/status/completionTime")) {
        out.field(0, "Duration", api::printer::duration(end - start));
    }
    if let Some(deadline) = object.pointer("/spec/activeDeadlineSeconds") {
        out.field(0, "Active Deadline Seconds", format!("{deadline}s"));
    }
    let count = |field: &str| number(object, &format!("/status/{field}"));
    let ready = object.pointer("/status/ready").map(|ready| format!(" ({ready} Ready)")).unwrap_or_default();
    let (active, done, failed) = (count("active"), count("succeeded"), count("failed"));
    out.field(0, "Pods Statuses", format!("{active} Active{ready} / {done} Succeeded / {failed} Failed"));
    if text(object, "/spec/completionMode") == "Indexed" {
        out.field(0, "Completed Indexes", shortened(text(object, "/status/completedIndexes")));
    }
    of_template(out, object);
}

fn shortened(indexes: &str) -> String {
    match indexes.match_indices(',').find(|(at, _)| *at >= INDEXES_WIDTH) {
        Some((at, _)) => format!("{}...", &indexes[..=at]),
        None => or_none(indexes).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_index_lists_are_cut_at_a_comma() {
        assert_eq!(shortened(""), "<none>");
        assert_eq!(shortened("0-3,7"), "0-3,7");
        assert_eq!(shortened(&"100,".repeat(20)), format!("{}...", "100,".repeat(13)));
    }
}
