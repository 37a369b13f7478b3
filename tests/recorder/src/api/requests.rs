//! Draws requests from a seed. Objects and values are few, so a write often restores an earlier state.

use history::Random;
use history::api::{Delete, Key, Kind, Request, Update};
use http::Method;
use serde_json::{Value, json};

use super::objects::{self, FINALIZER};

/// Objects of each kind.
pub const NAMES: u8 = 2;
const GRACE_SECONDS: u8 = 30;

const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";

/// A request as HTTP, and as the checker knows it.
pub struct Call {
    pub verb: Verb,
    pub key: Key,
    pub request: Request,
    pub method: Method,
    /// Follows the path of the kind's collection.
    pub path: String,
    pub content_type: &'static str,
    pub body: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    Get,
    List,
    Create,
    Put,
    PutWithoutVersion,
    MergePatch,
    StrategicPatch,
    JsonPatch,
    Apply,
    PatchFinalizer,
    PutScale,
    PatchScale,
    PutStatus,
    PatchStatus,
    Delete,
    DeleteCollection,
    Evict,
    Bind,
}

/// The verbs of a kind. Those that are listed twice are drawn twice as often.
fn verbs(kind: Kind) -> Vec<Verb> {
    use Verb::*;
    let own: &[Verb] = match kind {
        Kind::ConfigMap => &[PutWithoutVersion, StrategicPatch],
        Kind::Deployment => &[PutWithoutVersion, StrategicPatch, PutScale, PatchScale, PutStatus, PatchStatus],
        Kind::Pod => &[StrategicPatch, PutStatus, PatchStatus, Evict, Evict, Bind, Bind, Bind],
        Kind::Widget => &[PutScale, PatchScale, PutStatus, PatchStatus],
    };
    let shared = [Get, List, Create, Create, Put, MergePatch, JsonPatch, Apply, PatchFinalizer, Delete];
    [own, &shared, &shared, &[DeleteCollection]].concat()
}

/// Creates an object.
pub fn create(key: Key, value: u8, has_finalizer: bool) -> Call {
    let mut body = objects::manifest(key, value);
    body["metadata"]["finalizers"] = json!(has_finalizer.then_some([FINALIZER]));
    let request = Request::Create { value, has_finalizer, is_dry_run: false };
    Call { verb: Verb::Create, key, request, method: Method::POST, path: "?".to_owned(), content_type: JSON, body }
}

/// A request for the object `key`. Its preconditions come from `seen`, the last state that any client has received.
pub fn draw(random: &mut Random, key: Key, seen: Option<&Value>) -> Call {
    let verbs = verbs(key.kind);
    let verb = verbs[random.below(verbs.len() as u64) as usize];
    let mut call = match verb {
        Verb::Get => call(verb, key, Request::Get, Method::GET, "", Value::Null),
        Verb::List => {
            let value = random.one_in(3).then(|| random.below(2) as u8);
            let path = format!("?{}limit=1", objects::selector(value));
            Call { path, ..call(verb, key, Request::List(value), Method::GET, "", Value::Null) }
        }
        Verb::Create => create(key, random.below(2) as u8, random.one_in(4)),
        Verb::Bind => {
            let body = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": objects::name(key)},
                "target": {"name": "nowhere"}});
            call(verb, key, Request::Bind, Method::POST, "/binding", body)
        }
        Verb::Delete | Verb::DeleteCollection | Verb::Evict => delete(random, verb, key, seen),
        _ => update(random, verb, key, seen),
    };
    if let Request::Create { is_dry_run, .. } | Request::Update(Update { is_dry_run, .. }) = &mut call.request
        && random.one_in(12)
    {
        *is_dry_run = true;
        call.path.push_str("&dryRun=All");
    }
    call
}

fn call(verb: Verb, key: Key, request: Request, method: Method, subresource: &str, body: Value) -> Call {
    let content_type = if method == Method::PATCH { MERGE } else { JSON };
    Call { verb, key, request, method, path: format!("/{}{subresource}?", objects::name(key)), content_type, body }
}

fn delete(random: &mut Random, verb: Verb, key: Key, seen: Option<&Value>) -> Call {
    let grace = if key.kind == Kind::Pod && random.one_in(2) { GRACE_SECONDS } else { 0 };
    let mut delete = Delete { grace, is_eviction: verb == Verb::Evict, ..Delete::default() };
    let mut body = json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": grace});
    match (verb, seen, random.below(3)) {
        (Verb::Delete, Some(seen), 0) => {
            delete.if_uid = Some(objects::stored(seen).object.uid);
            body["preconditions"] = json!({"uid": seen["metadata"]["uid"]});
        }
        (Verb::Delete, Some(seen), 1) => {
            delete.if_revision = Some(objects::revision(seen));
            body["preconditions"] = json!({"resourceVersion": seen["metadata"]["resourceVersion"]});
        }
        _ => {}
    }
    let request = Request::Delete(delete);
    if verb == Verb::Evict {
        let body = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": objects::name(key)},
            "deleteOptions": body});
        return call(verb, key, request, Method::POST, "/eviction", body);
    }
    let call = call(verb, key, request, Method::DELETE, "", body);
    if verb == Verb::DeleteCollection { Call { path: String::new(), ..call } } else { call }
}

fn update(random: &mut Random, verb: Verb, key: Key, seen: Option<&Value>) -> Call {
    let (value, number) = (random.below(2) as u8, 1 + random.below(2) as u8);
    let label = json!(value.to_string());
    let version = seen.filter(|_| random.one_in(3)).map(objects::revision);
    let with_version = |mut body: Value| {
        if let Some(version) = version {
            body["metadata"]["resourceVersion"] = json!(version.to_string());
        }
        body
    };
    let none = Update::default();
    let (relabel, scale) = (Update { value: Some(value), ..none }, Update { replicas: Some(number), ..none });
    let status = Update { status: Some(number), ..none };
    let send = |update: Update, method: Method, subresource: &str, body: Value| {
        call(verb, key, Request::Update(update), method, subresource, body)
    };
    let patch = |update: Update, subresource: &str, body: Value| {
        send(Update { if_revision: version, ..update }, Method::PATCH, subresource, with_version(body))
    };
    let labels = json!({"metadata": {"labels": {"value": label}}});
    match (verb, seen) {
        (Verb::Put | Verb::PutStatus, Some(seen)) => {
            let (mut body, if_revision) = (seen.clone(), Some(objects::revision(seen)));
            // Upstream's releases differ in what they respond if the UID names an object that is gone.
            body["metadata"]["uid"] = Value::Null;
            // The items of a list lack these.
            body["apiVersion"] = json!(objects::api_version(key.kind));
            body["kind"] = json!(format!("{:?}", key.kind));
            if verb == Verb::Put {
                body["metadata"]["labels"]["value"] = label;
                return send(Update { if_revision, ..relabel }, Method::PUT, "", body);
            }
            body["status"]["observedGeneration"] = json!(number);
            send(Update { if_revision, ..status }, Method::PUT, "/status", body)
        }
        (Verb::PutWithoutVersion, _) => {
            let update = Update { replicas: Some(1), has_finalizer: Some(false), ..relabel };
            send(update, Method::PUT, "", objects::manifest(key, value))
        }
        (Verb::StrategicPatch, _) => {
            Call { content_type: "application/strategic-merge-patch+json", ..patch(relabel, "", labels) }
        }
        (Verb::JsonPatch, _) => {
            let (path, if_value) = ("/metadata/labels/value", random.one_in(2).then(|| random.below(2) as u8));
            let test = if_value.map(|value| json!({"op": "test", "path": path, "value": value.to_string()}));
            let body = test.into_iter().chain([json!({"op": "replace", "path": path, "value": label})]).collect();
            let call = send(Update { if_value, ..relabel }, Method::PATCH, "", body);
            Call { content_type: "application/json-patch+json", ..call }
        }
        (Verb::Apply, _) => {
            let call = send(Update { creates: true, ..relabel }, Method::PATCH, "", objects::manifest(key, value));
            let path = format!("{}force=true&fieldManager=m{number}", call.path);
            Call { path, content_type: "application/apply-patch+yaml", ..call }
        }
        (Verb::PatchFinalizer, _) => {
            let adds = random.one_in(4);
            let body = json!({"metadata": {"finalizers": adds.then_some([FINALIZER])}});
            patch(Update { has_finalizer: Some(adds), ..none }, "", body)
        }
        (Verb::PutScale, _) => {
            let body = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": number},
                "metadata": {"name": objects::name(key)}});
            send(Update { if_revision: version, ..scale }, Method::PUT, "/scale", with_version(body))
        }
        (Verb::PatchScale, _) => patch(scale, "/scale", json!({"spec": {"replicas": number}})),
        (Verb::PatchStatus, _) => patch(status, "/status", json!({"status": {"observedGeneration": number}})),
        _ => Call { verb: Verb::MergePatch, ..patch(relabel, "", labels) },
    }
}
