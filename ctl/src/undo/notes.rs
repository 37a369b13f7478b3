//! What a user should know before an undo: what does not return, and who may change the object back. No IO.

use json::Value;
use monitor_api::changes::Change;
use views::Object;

use super::restore::core_kind;
use super::search::is_autoscaling;
use crate::apply::LAST_APPLIED;

/// The label or annotation by which a tool marks its objects, and the note, in which `{}` is the mark's value.
const MANAGERS: [(&str, &str); 5] = [
    (
        "delivery.coxswain.io/name",
        "it belongs to the app {}: an App changes it back, and so does the next `cox deploy`; change the source, or \
         see `cox app rollback`",
    ),
    ("coxswain/manifest", "it belongs to the add-on {}, which may change it back"),
    ("meta.helm.sh/release-name", "the next upgrade of the Helm release {} changes it back; see `helm rollback`"),
    ("argocd.argoproj.io/tracking-id", "Argo CD changes it back at the next sync"),
    ("kustomize.toolkit.fluxcd.io/name", "the Flux Kustomization {} changes it back"),
];

pub(super) const NEW_VOLUME: &str =
    "the volume's files do not return: the claim gets a new volume; see `cox volume restore`";
pub(super) const LATER_FILES: &str = "a volume's files do not return to their earlier state";

pub(super) struct Facts<'a> {
    /// `None` if the object is deleted.
    pub live: Option<&'a Value>,
    /// The content in history, and what of it is restored.
    pub past: &'a Value,
    pub target: &'a Value,
    /// Its name, which is empty if the user may not read it.
    pub autoscaler: Option<&'a str>,
    /// All recorded changes of the object, oldest first.
    pub changes: &'a [Change],
    pub undone: Option<&'a Change>,
}

pub(super) fn holds_files(object: &Value) -> bool {
    matches!(core_kind(object), "PersistentVolumeClaim" | "PersistentVolume")
}

fn mounts_claims(object: &Value) -> bool {
    let pods = ["/spec/volumes", "/spec/template/spec/volumes", "/spec/jobTemplate/spec/template/spec/volumes"];
    let mut volumes = pods.into_iter().filter_map(|path| object.pointer(path)?.as_array()).flatten();
    volumes.any(|volume| volume.get("persistentVolumeClaim").is_some())
        || object.pointer("/spec/volumeClaimTemplates/0").is_some()
}

pub(super) fn of(facts: &Facts<'_>) -> Vec<String> {
    let mut notes: Vec<String> = limit(facts).into_iter().map(str::to_owned).collect();
    if let Some(name) = facts.autoscaler.filter(|_| facts.past["spec"]["replicas"] != facts.target["spec"]["replicas"])
    {
        let autoscaler = if name.is_empty() { "an autoscaler".to_owned() } else { format!("the autoscaler {name}") };
        notes.push(format!("the number of replicas stays, because {autoscaler} sets it"));
    }
    let policy = |volume: &Value| volume["spec"]["persistentVolumeReclaimPolicy"].clone();
    if policy(facts.past) != policy(facts.target) {
        notes.push("the reclaim policy stays Retain, because Delete could remove the volume's files".to_owned());
    }
    if let Some(undone) = facts.undone.filter(|_| facts.live.is_some()) {
        let later = facts.changes.iter().rev().take_while(|change| *change != undone);
        if later.filter(|change| !is_autoscaling(change)).count() > 0 {
            notes.push("this also undoes what controllers have changed since".to_owned());
        }
    }
    let creation = facts.changes.iter().rfind(|change| change.action == "created");
    if facts.live.is_none() && creation.is_some_and(|change| change.derived) {
        notes.push("a controller had created it; it returns without an owner, and may be deleted again".to_owned());
    }
    notes.extend(manager(facts.live.unwrap_or(facts.target)));
    notes
}

/// What the undo does not bring back.
fn limit(Facts { live, target, .. }: &Facts<'_>) -> Option<&'static str> {
    let chose_volume = !target["spec"]["volumeName"].is_null();
    Some(match (Object::of(target).kind(), live) {
        ("PersistentVolumeClaim", None) if !chose_volume => NEW_VOLUME,
        _ if holds_files(target) || mounts_claims(target) => LATER_FILES,
        ("Namespace", None) => "the objects in the namespace do not return with it; undo each of them",
        ("CustomResourceDefinition", None) => "the objects of this type do not return with it; undo each of them",
        ("Service", None) => {
            "addresses and node ports that the cluster had assigned are assigned again, and may differ"
        }
        ("Job" | "Pod", None) => "it runs again from the start",
        ("ConfigMap", Some(_)) => "containers that read it as variables keep their values until they restart",
        _ => return None,
    })
}

/// Who may change the object back.
fn manager(object: &Value) -> Option<String> {
    let metadata = &object["metadata"];
    let mark = |key: &str| metadata["labels"][key].as_str().or(metadata["annotations"][key].as_str());
    if let Some(owner) = Object::of(object).metadata().controller() {
        return Some(format!(
            "its owner, {} {}, may change it back; undo the owner instead",
            owner.kind(),
            owner.name()
        ));
    }
    let tool = MANAGERS.iter().find_map(|(key, note)| Some(note.replace("{}", mark(key)?)));
    tool.or_else(|| mark(LAST_APPLIED).map(|_| "it was applied from a file; correct that too".to_owned()))
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    fn notes(object: &Value, is_deleted: bool) -> String {
        let live = (!is_deleted).then_some(object);
        of(&Facts { live, past: object, target: object, autoscaler: None, changes: &[], undone: None }).join("\n")
    }

    #[test]
    fn files_and_managers_are_named() {
        let owner = json!({"kind": "Database", "name": "db", "controller": true});
        for (object, is_deleted, expected) in [
            (json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim"}), true, "gets a new volume"),
            (json!({"spec": {"volumeClaimTemplates": [{}]}}), false, "files do not return"),
            (json!({"metadata": {"labels": {"delivery.coxswain.io/name": "shop"}}}), true, "the app shop"),
            (json!({"metadata": {"annotations": {"meta.helm.sh/release-name": "db"}}}), false, "Helm release db"),
            (json!({"metadata": {"ownerReferences": [owner]}}), false, "Database db"),
        ] {
            assert!(notes(&object, is_deleted).contains(expected), "{object}");
        }
        assert_eq!(notes(&json!({"kind": "Deployment"}), false), "");
    }
}
