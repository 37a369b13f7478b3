//! An App as the API has it: its paths, and what the controller reads of it.

use std::time::Duration;

use app::{Id, Spec, Status};
use client::objects;
use json::Value;
use sha2::{Digest as _, Sha256};
use views::meta::v1::ObjectMeta;

/// The `apiVersion` of an App.
pub const API_VERSION: &str = "delivery.coxswain.io/v1";
/// The Apps of all namespaces.
pub const ALL: &str = "/apis/delivery.coxswain.io/v1/apps";
/// Keeps a deleted App until its objects are removed.
pub const FINALIZER: &str = "delivery.coxswain.io/app";
/// The reason of the condition `Reconciling` while a run waits for a slot.
pub const QUEUED: &str = "Queued";
/// The same while a problem holds up a run, such as a Pod that no node has room for.
pub const BLOCKED: &str = "Blocked";
/// The same while a run must let a Job finish, before it starts its own or can be canceled.
pub const AWAITING_JOB: &str = "AwaitingJob";

const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);
const INTERVALS: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3600);
/// Changing one of these fields deploys nothing.
const UNHASHED: [&str; 7] =
    ["commitStatus", "deletionPolicy", "interval", "promoteOnly", "secretRef", "suspend", "webhook"];
/// The values that `spec.defaults` could have up to version 0.5. The API server no longer returns that field.
const FORMER_DEFAULTS: [&str; 3] = ["v0.2", "v0.3", "v0.4"];

views::names! {
    /// The reasons of the condition `Ready` that keep an App from starting a run.
    pub enum Obstacle { AwaitingPromotion, Disabled, InvalidSpec, PollFailed }

    /// The reasons of the events that report what a deleted App has left, on purpose or after a failure.
    pub enum Leftover { Kept, Abandoned }
}

views::view! {
    /// An App's parts. They are parsed separately, so that an invalid spec can be reported in the status.
    struct Parts<'a> {
        metadata: ObjectMeta<'a>,
        spec: &'a Value,
        status: &'a Value,
    }
}

/// The path of a namespace's Apps.
pub fn collection(namespace: &str) -> String {
    objects::collection(API_VERSION, Some(namespace), app::PLURAL)
}

/// The path of an App.
pub fn path(id: &Id) -> String {
    objects::path(API_VERSION, Some(&id.namespace), app::PLURAL, &id.name)
}

/// An App without its status.
#[derive(Clone, Debug, Default)]
pub struct App {
    pub id: Id,
    pub uid: String,
    pub generation: i64,
    pub spec: Spec,
    /// Covers the fields that affect what is deployed.
    pub spec_hash: String,
    /// Why the spec cannot be used.
    pub invalid: Option<String>,
    /// The values of the annotations by which users ask for something.
    pub poll_request: Option<String>,
    pub retry_request: Option<String>,
    pub rollback_request: Option<String>,
    pub is_deleted: bool,
    pub has_finalizer: bool,
    /// It was deleted with `--cascade=orphan`.
    pub is_orphaning: bool,
}

impl App {
    /// Never fails: a spec that cannot be used sets `invalid`.
    pub fn parse(object: &Value) -> Self {
        let object = Parts::of(object);
        let metadata = object.metadata();
        let annotation = |name: &str| metadata.annotations().get(name).map(str::to_owned);
        let has_finalizer = |name: &str| metadata.finalizers().contains(name);
        let (spec, invalid) = match parse_spec(object.spec()) {
            Ok(spec) => (spec.clone(), validate(&spec).err()),
            Err(error) => (Spec::default(), Some(error)),
        };
        Self {
            id: Id { namespace: metadata.namespace().to_owned(), name: metadata.name().to_owned() },
            uid: metadata.uid().to_owned(),
            generation: metadata.generation().unwrap_or_default(),
            spec,
            spec_hash: hash(object.spec(), None),
            invalid,
            poll_request: annotation(app::POLL_ANNOTATION),
            retry_request: annotation(app::RETRY_ANNOTATION),
            rollback_request: annotation(app::ROLLBACK_ANNOTATION),
            is_deleted: metadata.is_terminating(),
            has_finalizer: has_finalizer(FINALIZER),
            is_orphaning: has_finalizer("orphan"),
        }
    }

    /// Whether a user asked for a retry that has not started.
    pub fn wants_retry(&self, status: &Status) -> bool {
        self.retry_request.is_some() && self.retry_request != status.last_handled_retry
    }

    /// The revision, or its prefix, that a user asked to roll back to, unless that has started.
    pub fn wanted_rollback(&self, status: &Status) -> Option<&str> {
        let request =
            self.rollback_request.as_deref().filter(|_| self.rollback_request != status.last_handled_rollback);
        // The revision of a chart with values from Git has an `@` too.
        request.map(|request| request.rsplit_once('@').map_or(request, |(revision, _)| revision))
    }

    /// Whether the App has nothing to deploy before its first promotion.
    pub fn awaits_promotion(&self, status: &Status) -> bool {
        let has_ended = status.promotion.as_ref().filter(|state| state.ended).map(|state| &state.request);
        let is_promoted = self.spec.promotion.as_ref().is_some_and(|it| has_ended != Some(&it.request()));
        self.spec.promote_only && !is_promoted && status.last_applied_revision.is_none()
    }

    /// What ends a rollback, for messages.
    pub fn next_change(&self) -> &'static str {
        if self.spec.promote_only { "the next promotion" } else { "the next commit" }
    }

    /// Whether deleting the App leaves its objects in place.
    pub fn keeps_objects(&self) -> bool {
        self.is_orphaning
            || match self.spec.deletion_policy.as_deref() {
                Some("Orphan") => true,
                Some("Delete") => false,
                _ => self.spec.prune == Some(false),
            }
    }

    pub fn interval(&self) -> Duration {
        interval(&self.spec).unwrap_or(DEFAULT_INTERVAL)
    }
}

/// The status of an App. It is empty before the controller has written one.
pub fn status(object: &Value) -> Status {
    let object = Parts::of(object);
    let mut status: Status = json::from_str(&object.status().to_string()).unwrap_or_default();
    // Losing `spec.defaults` must not count as a change of the spec, which would end a rollback.
    let former = FORMER_DEFAULTS.map(|defaults| hash(object.spec(), Some(defaults)));
    let recorded = status.runs.iter_mut().map(|run| &mut run.spec_hash).chain(&mut status.last_attempted_spec);
    recorded.filter(|it| former.contains(it)).for_each(|it| *it = hash(object.spec(), None));
    status
}

fn parse_spec(spec: &Value) -> Result<Spec, String> {
    json::from_str(&spec.to_string()).map_err(|error| format!("spec: {}", util::redact::parse_error(&error)))
}

/// Checks what the CRD's schema cannot.
fn validate(spec: &Spec) -> Result<(), String> {
    app_source::validate(spec)?;
    app_rollout::validate(spec)?;
    app_forge::status::validate(spec)?;
    interval(spec).map(drop)
}

fn interval(spec: &Spec) -> Result<Duration, String> {
    let Some(text) = &spec.interval else { return Ok(DEFAULT_INTERVAL) };
    match util::duration::parse_flag(text) {
        Ok(interval) if INTERVALS.contains(&interval) => Ok(interval),
        Ok(_) => Err("spec.interval: must be between 1s and 720h".to_owned()),
        Err(error) => Err(format!("spec.interval: {error}")),
    }
}

/// Hashes the JSON and not [`Spec`], so that a version with more fields gets the same result.
fn hash(spec: &Value, defaults: Option<&str>) -> String {
    let mut spec = spec.clone();
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|name, _| !UNHASHED.contains(&name.as_str()) && name.as_str() != "defaults");
        if let Some(defaults) = defaults {
            fields.insert("defaults", defaults.into());
        }
    }
    Sha256::digest(spec.to_string().as_bytes()).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    fn app(field: &str, value: Value) -> App {
        let mut object = json!({"spec": {"url": "https://git.example/shop.git"}});
        object["spec"][field] = value;
        App::parse(&object)
    }

    #[test]
    fn only_fields_that_affect_the_deployment_change_the_hash() {
        let hash = app("suspend", json!(true)).spec_hash;
        assert_eq!(app("interval", json!("5s")).spec_hash, hash);
        assert_ne!(app("path", json!("k8s")).spec_hash, hash);
    }

    #[test]
    fn losing_the_field_defaults_is_no_change_of_the_spec() {
        // As version 0.5 hashes this spec with `defaults: v0.3`.
        let runs = json!([{"specHash": "cb94628e0f6b9c17"}, {"specHash": "other"}]);
        let mut object = json!({"spec": {"url": "https://git.example/shop.git"}});
        object["status"] = json!({"lastAttemptedSpec": "cb94628e0f6b9c17", "runs": runs});
        let (current, status) = (App::parse(&object).spec_hash, status(&object));
        assert_eq!(status.last_attempted_spec.as_ref(), Some(&current));
        assert_eq!([&*status.runs[0].spec_hash, &*status.runs[1].spec_hash], [&*current, "other"]);
        assert_eq!(app("defaults", json!("v0.3")).spec_hash, current, "before the CRD is updated");
    }

    #[test]
    fn a_rollback_request_keeps_the_commit_of_a_charts_values() {
        for (request, expected) in [("abc", "abc"), ("abc@now", "abc"), ("@now", ""), ("1.0.0@abc@now", "1.0.0@abc")] {
            let app = App { rollback_request: Some(request.to_owned()), ..App::default() };
            assert_eq!(app.wanted_rollback(&Status::default()), Some(expected));
        }
    }

    #[test]
    fn an_interval_has_limits() {
        assert_eq!(app("interval", json!("1m")).invalid, None);
        for interval in ["0s", "10ms", "721h", "soon"] {
            assert!(app("interval", json!(interval)).invalid.is_some_and(|why| why.starts_with("spec.interval: ")));
        }
    }

    #[test]
    fn the_deletion_policy_mirrors_prune_by_default() {
        assert!(!app("prune", json!(true)).keeps_objects());
        assert!(app("prune", json!(false)).keeps_objects());
        assert!(app("deletionPolicy", json!("Orphan")).keeps_objects());
    }
}
