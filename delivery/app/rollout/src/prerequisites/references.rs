//! Pure: the objects of its namespace that a Pod names, and where it names them.

use apply::Key;
use json::Value;
use views::batch::v1::CronJob;
use views::core::v1::{PodSpec, PodTemplateSpec};

use crate::plan::Object;

/// The fields whose value refers to an object, each with the object's kind and the field that has its name.
const FIELDS: [(&str, &str, &str); 8] = [
    ("configMap", "ConfigMap", "name"),
    ("configMapRef", "ConfigMap", "name"),
    ("configMapKeyRef", "ConfigMap", "name"),
    ("secret", "Secret", "secretName"),
    ("secret", "Secret", "name"),
    ("secretRef", "Secret", "name"),
    ("secretKeyRef", "Secret", "name"),
    ("persistentVolumeClaim", "PersistentVolumeClaim", "claimName"),
];

pub struct Reference<'a> {
    pub kind: &'static str,
    pub name: &'a str,
    /// The one entry of a ConfigMap or Secret that a variable reads.
    pub entry: Option<&'a str>,
    /// Whether the Pod cannot start without it.
    pub is_required: bool,
    /// The place of the name, as a JSON pointer into the Pod's spec.
    pointer: String,
}

impl Reference<'_> {
    pub fn key(&self, user: &Object) -> Key {
        let (kind, name) = (self.kind.to_owned(), self.name.to_owned());
        Key { group: String::new(), kind, name, namespace: user.key.namespace.clone() }
    }
}

/// The labels and the spec of an object's Pods. `None` for a kind without Pods.
pub fn template(object: &Object) -> Option<PodTemplateSpec<'_>> {
    let template = match &*object.key.kind {
        _ if object.key.rank() != 2 => return None,
        "Pod" => PodTemplateSpec::of(&object.body),
        "CronJob" => CronJob::of(&object.body).spec().job_template().spec().template(),
        _ => object.workload().spec().template(),
    };
    template.spec().is_set().then_some(template)
}

/// The name of a Pod's ServiceAccount.
pub fn account(pod: PodSpec<'_>) -> &str {
    [pod.service_account_name(), pod.service_account()].into_iter().find(|name| !name.is_empty()).unwrap_or("default")
}

/// What the object's Pods name.
pub fn of(object: &Object) -> Vec<Reference<'_>> {
    let Some(pod) = template(object).map(|template| template.spec()) else { return Vec::new() };
    // Every namespace gets the default account.
    let (name, pointer) = (account(pod), "/serviceAccountName".to_owned());
    let mut found =
        vec![Reference { kind: "ServiceAccount", name, entry: None, is_required: name != "default", pointer }];
    for (index, secret) in pod.image_pull_secrets().iter().enumerate() {
        let pointer = format!("/imagePullSecrets/{index}/name");
        found.push(Reference { kind: "Secret", name: secret.name(), entry: None, is_required: false, pointer });
    }
    collect(pod.init_containers().json(), "/initContainers", true, &mut found);
    collect(pod.containers().json(), "/containers", true, &mut found);
    let used = semantics::pod::used_volumes(pod);
    for (index, volume) in pod.volumes().iter().enumerate() {
        collect(volume.json(), &format!("/volumes/{index}"), used.contains(volume.name()), &mut found);
    }
    found
}

fn collect<'a>(value: &'a Value, pointer: &str, is_used: bool, found: &mut Vec<Reference<'a>>) {
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        collect(item, &format!("{pointer}/{index}"), is_used, found);
    }
    for (field, inner) in value.as_object().into_iter().flatten() {
        for (_, kind, name_field) in FIELDS.into_iter().filter(|(known, ..)| *known == field.as_str()) {
            let Some(name) = inner[name_field].as_str().filter(|name| !name.is_empty()) else { continue };
            let is_required = is_used && inner["optional"].as_bool() != Some(true);
            let pointer = format!("{pointer}/{field}/{name_field}");
            found.push(Reference { kind, name, entry: inner["key"].as_str(), is_required, pointer });
        }
        collect(inner, &format!("{pointer}/{field}"), is_used, found);
    }
}

/// Makes a Job or Pod use the object `name` in place of `from`.
pub fn redirect(hook: &mut Object, from: &Key, name: &str) {
    let spec = if hook.key.kind == "Pod" { "/spec" } else { "/spec/template/spec" };
    let pointers: Vec<String> = of(hook).into_iter().filter(|it| it.key(hook) == *from).map(|it| it.pointer).collect();
    for pointer in pointers {
        if let Some(value) = hook.body.pointer_mut(&format!("{spec}{pointer}")) {
            *value = name.into();
        }
    }
}
