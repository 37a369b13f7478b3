//! Pure: a release's objects as they are applied, in their order.

use std::collections::BTreeMap;

use app::{Id, NAME_LABEL, NAMESPACE_LABEL};
pub use app_releases::secret::{RESERVED_PREFIX, hash};
use apply::Key;
use diagnose::Redactor;
use json::Value;
use util::sort::Sort;
use views::core::v1::{Secret, Service};

use crate::error::{Error, Result};
use crate::hooks::{self, Hook, Phase};
use crate::safeguards::{self, Safeguard};
use crate::workload::{Workload, metadata};

const MAX_OBJECTS: usize = 2000;
/// With the suffix, a generated name still fits into the label that a Job gives its Pods.
const MAX_GENERATE_NAME: usize = 55;

/// One object of a release.
#[derive(Clone)]
pub struct Object {
    pub key: Key,
    pub version: String,
    /// Such as `Deployment web`.
    pub title: String,
    pub body: Value,
    pub wave: i64,
    pub hook: Option<Hook>,
    /// Those in `body` that can be dropped.
    pub safeguards: Vec<Safeguard>,
}

impl Object {
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.key.group == group && self.key.kind == kind
    }

    pub fn workload(&self) -> Workload<'_> {
        Workload::of(&self.body)
    }

    pub fn is_job(&self) -> bool {
        self.is("batch", "Job")
    }

    /// See [`app::AWAIT_START_ANNOTATION`].
    pub fn awaits_only_start(&self) -> bool {
        self.hook.is_none() && metadata(&self.body).annotations().get(app::AWAIT_START_ANNOTATION) == Some("true")
    }

    pub fn expires(&self) -> bool {
        apply::expires(&self.key, &self.body)
    }
}

pub struct Plan {
    /// The ordinary objects.
    pub objects: Vec<Object>,
    pub hooks: Vec<Object>,
    /// What is left out, as lines for the log.
    pub notes: Vec<String>,
    /// The annotations that have no effect because of a mistake.
    pub warnings: Vec<String>,
    redactor: Redactor,
}

impl Plan {
    /// Fails as a whole, so that a mistake cannot make an object look removed. `run` completes generated names.
    pub fn new(id: &Id, rendered: &[Value], run: &str) -> Result<Self> {
        if rendered.len() > MAX_OBJECTS {
            return Err(Error::revision(format!("the release has more than {MAX_OBJECTS} objects")));
        }
        let redactor = Redactor::default();
        let mut plan = Self { objects: vec![], hooks: vec![], notes: vec![], warnings: vec![], redactor };
        let mut positions: BTreeMap<Key, usize> = BTreeMap::new();
        for (index, body) in rendered.iter().enumerate() {
            let mut warnings = Vec::new();
            let object = parse(id, body.clone(), &format!("{run}/{index}"), &mut warnings)?;
            plan.warnings.extend(warnings.iter().map(|warning| format!("{}: {warning}", object.title)));
            if object.is("", "Secret") {
                plan.redactor.add_secret(Secret::of(&object.body).data().json());
            }
            if let Some(hook) = &object.hook {
                let note = |value| format!("{} is not applied as a {value} hook", object.title);
                plan.notes.extend(hook.ignored.iter().map(note));
                if !hook.phases.is_empty() {
                    plan.hooks.push(object);
                }
            } else if is_own_bare_namespace(id, &object) {
                // It exists, and the App's ServiceAccount may not write it.
            } else if let Some(earlier) = positions.get(&object.key).and_then(|at| plan.objects.get_mut(*at)) {
                plan.notes.push(format!("{} is defined twice; the later definition counts", object.title));
                *earlier = object;
            } else {
                positions.insert(object.key.clone(), plan.objects.len());
                plan.objects.push(object);
            }
        }
        if plan.objects.is_empty() && plan.hooks.is_empty() {
            return Err(Error::revision("the manifests have no objects; nothing was deleted"));
        }
        let services: Vec<Object> = plan.objects.iter().filter(|object| object.is("", "Service")).cloned().collect();
        for object in &mut plan.objects {
            let near = services.iter().filter(|service| service.key.namespace == object.key.namespace);
            let near: Vec<Service<'_>> = near.map(|service| Service::of(&service.body)).collect();
            object.safeguards = safeguards::add(&mut object.body, &near);
        }
        // Only those who may bind any role can create a binding before its role.
        let order = |object: &Object| (object.wave, object.key.rank(), object.key.kind.ends_with("RoleBinding"));
        plan.objects.order_by_key(order);
        plan.hooks.sort_by_cached_key(|hook| (order(hook), hook.key.name.clone()));
        Ok(plan)
    }

    /// The hooks of a phase, in order.
    pub fn hooks_of(&self, phase: Phase) -> Vec<&Object> {
        self.hooks.iter().filter(|it| it.hook.as_ref().is_some_and(|hook| hook.phases.contains(&phase))).collect()
    }

    /// One line of foreign text without the values of the release's Secrets.
    pub fn mask(&self, line: &str) -> String {
        self.redactor.apply(line)
    }
}

/// Whether rendered objects make a valid plan. It is the entry point for fuzzing.
pub fn is_applicable(rendered: &[Value]) -> bool {
    Plan::new(&Id { namespace: "default".to_owned(), name: "app".to_owned() }, rendered, "").is_ok()
}

fn parse(id: &Id, mut body: Value, seed: &str, warnings: &mut Vec<String>) -> Result<Object> {
    let (kind, given) = (views::Object::of(&body).kind().to_owned(), metadata(&body));
    if !given.json().is_object() {
        return Err(Error::revision(format!("a {kind} has no metadata")));
    }
    let prefix: String = given.generate_name().chars().take(MAX_GENERATE_NAME).collect();
    let name = if given.name().is_empty() { prefix.clone() } else { given.name().to_owned() };
    let invalid = |problem: String| Error::revision(format!("{kind} {name}: {problem}"));
    let hook = hooks::parse(given.annotations(), warnings);
    warnings.extend(crate::prerequisites::mistake(given));
    let wave = hooks::wave(given.annotations(), hook.is_some(), warnings).map_err(invalid)?;
    if hook.is_some() && !prefix.is_empty() && given.name().is_empty() {
        body["metadata"]["name"] = format!("{prefix}{}", hash(seed.as_bytes(), 4)).into();
    }
    let (key, version) = apply::identify(&mut body, &id.namespace).map_err(|it| Error::revision(it.to_string()))?;
    if key.group.is_empty() && key.name.starts_with(RESERVED_PREFIX) {
        return Err(invalid(format!("names that start with {RESERVED_PREFIX} are reserved")));
    }
    if let Some(metadata) = body["metadata"].as_object_mut() {
        // The request's path names it, unless the kind is cluster-scoped.
        metadata.remove("namespace");
    }
    body["metadata"]["labels"][NAME_LABEL] = id.name.as_str().into();
    body["metadata"]["labels"][NAMESPACE_LABEL] = id.namespace.as_str().into();
    Ok(Object { title: title(id, &key), key, version, body, wave, hook, safeguards: Vec::new() })
}

/// Whether it is the App's own namespace, and sets nothing.
fn is_own_bare_namespace(id: &Id, object: &Object) -> bool {
    let metadata = metadata(&object.body);
    let is_implied = |label: &str| [NAME_LABEL, NAMESPACE_LABEL, "kubernetes.io/metadata.name"].contains(&label);
    object.is("", "Namespace")
        && object.key.name == id.namespace
        && metadata.labels().keys().all(is_implied)
        && metadata.annotations().is_empty()
}

/// Names an object, with its namespace if that is not the App's.
pub fn title(id: &Id, key: &Key) -> String {
    if key.namespace == id.namespace {
        format!("{} {}", key.kind, key.name)
    } else {
        format!("{} {}/{}", key.kind, key.namespace, key.name)
    }
}
