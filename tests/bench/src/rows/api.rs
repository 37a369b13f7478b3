//! The API server under load: each verb. Pods name a scheduler that does not exist: nothing runs them.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use anyhow::{Context, Result};
use tokio::task::JoinSet;

use crate::deliveries::Deliveries;
use crate::http::{Access, Verb};
use crate::load::{self, CLIENTS, Next};
use crate::meter::Figure;
use crate::rows::custom;
use crate::side::{Components, Target};

/// Objects of a list that is measured.
pub const LISTED: u64 = 3000;

/// Objects that are deleted.
const DELETED: u64 = 10_000;

/// Clients that list at once; more would only queue.
pub const LISTERS: usize = 4;

/// Clients that create the objects that are watched.
pub const WATCH_WRITERS: usize = 2;

/// The path of a resource's objects in a namespace.
pub fn path(namespace: &str, resource: &str) -> String {
    if resource == custom::PLURAL {
        return custom::objects(resource, namespace);
    }
    format!("/api/v1/namespaces/{namespace}/{resource}")
}

/// An object as JSON; what is no Pod has data of 800 bytes.
pub fn object(resource: &str, name: &str) -> String {
    if resource == "pods" {
        let typed = typed(resource);
        return format!(
            r#"{{{typed},"metadata":{{"name":"{name}","labels":{{"app":"load","tier":"bench"}}}},
            "spec":{{"schedulerName":"none","containers":[{{"name":"c","image":"nginx:1.25","ports":[{{"containerPort":80}}],
            "env":[{{"name":"A","value":"b"}}],"resources":{{"requests":{{"cpu":"10m","memory":"16Mi"}}}}}}]}}}}"#
        );
    }
    // The watch cache would store equal data only once, which the data of real objects does not allow.
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(name);
    let (value, typed) = (format!("{hash:016x}").repeat(50), typed(resource));
    format!(r#"{{{typed},"metadata":{{"name":"{name}","labels":{{"app":"load"}}}},"data":{{"k":"{value}"}}}}"#)
}

/// The fields that say what an object is.
fn typed(resource: &str) -> String {
    match resource {
        "pods" => r#""apiVersion":"v1","kind":"Pod""#.to_owned(),
        "configmaps" => r#""apiVersion":"v1","kind":"ConfigMap""#.to_owned(),
        custom => custom::typed(custom),
    }
}

/// Requests that each create a new object.
pub fn creating(namespace: &str, resource: &'static str) -> Next {
    let path = path(namespace, resource);
    Arc::new(move |client, number| (Verb::Post, path.clone(), object(resource, &format!("load-{client}-{number}"))))
}

/// Objects created per second, each synced to disk before its answer.
pub async fn create(target: &Target, resource: &'static str) -> Result<Figure> {
    let namespace = target.namespace().await?;
    let rate = load::metered(target, CLIENTS, creating(&namespace, resource)).await;
    target.remove(&namespace).await?;
    rate
}

/// Objects read per second.
pub async fn get(target: &Target, resource: &'static str) -> Result<Figure> {
    let one = |path: &str, client, _| (Verb::Get, format!("{path}/one-{client}"), String::new());
    existing(target, resource, CLIENTS as u64, CLIENTS, one).await
}

/// Lists of 3,000 objects per second.
pub async fn list(target: &Target, resource: &'static str) -> Result<Figure> {
    existing(target, resource, LISTED, LISTERS, |path, _, _| (Verb::Get, path.to_owned(), String::new())).await
}

/// Tables of 3,000 objects per second.
pub async fn table(target: &Target, resource: &'static str) -> Result<Figure> {
    existing(target, resource, LISTED, LISTERS, |path, _, _| (Verb::Table, path.to_owned(), String::new())).await
}

/// A merge patch that changes a label.
fn patched(path: &str, name: &str, number: u64) -> (Verb, String, String) {
    (Verb::Merge, format!("{path}/{name}"), format!(r#"{{"metadata":{{"labels":{{"n":"{number}"}}}}}}"#))
}

/// The apply of a whole object, with a label that changes.
fn applied(resource: &str, path: &str, name: &str, number: u64) -> (Verb, String, String) {
    let changed = object(resource, name).replacen(r#""labels":{"#, &format!(r#""labels":{{"n":"{number}","#), 1);
    (Verb::Apply, format!("{path}/{name}?fieldManager=bench&force=true"), changed)
}

/// Makes `count` objects, and patches, applies and deletes each of them once. `after` is called behind every step.
pub async fn course(
    target: &Target,
    resource: &'static str,
    count: u64,
    after: impl Fn(&str) -> Result<()>,
) -> Result<()> {
    let namespace = target.namespace().await?;
    let (access, path) = (target.access()?, path(&namespace, resource));
    make(&access, &path, resource, count).await?;
    after("created")?;
    type Step = fn(&str, &str, &str, u64) -> (Verb, String, String);
    let steps: [(&str, Step); 3] = [
        ("patched", |_, path, name, number| patched(path, name, number)),
        ("applied", applied),
        ("deleted", |_, path, name, _| (Verb::Delete, format!("{path}/{name}"), String::new())),
    ];
    for (done, step) in steps {
        let path = path.clone();
        let next: Next = Arc::new(move |_, number| step(resource, &path, &format!("one-{number}"), number));
        load::once_each(&access, CLIENTS, count, next).await?;
        after(done)?;
    }
    target.remove(&namespace).await
}

/// Merge patches per second, each of which changes a label and is synced to disk.
pub async fn patch(target: &Target, resource: &'static str) -> Result<Figure> {
    let one = |path: &str, client, number| patched(path, &format!("one-{client}"), number);
    existing(target, resource, CLIENTS as u64, CLIENTS, one).await
}

/// Server-side applies per second of a whole object in which a label changes each time.
pub async fn apply(target: &Target, resource: &'static str) -> Result<Figure> {
    let one = move |path: &str, client, number| applied(resource, path, &format!("applied-{client}"), number);
    existing(target, resource, 0, CLIENTS, one).await
}

/// Objects deleted per second.
pub async fn delete(target: &Target, resource: &'static str) -> Result<Figure> {
    let namespace = target.namespace().await?;
    let (access, path) = (target.access()?, path(&namespace, resource));
    make(&access, &path, resource, DELETED).await?;
    let next: Next = Arc::new(move |_, number| (Verb::Delete, format!("{path}/one-{number}"), String::new()));
    let connections = load::connect(&access, CLIENTS).await?;
    let meter = target.meter(Components::Api)?;
    load::once_each_on(connections, DELETED, next).await?;
    let rate = meter.rate(DELETED)?;
    target.remove(&namespace).await?;
    Ok(rate)
}

/// Makes the objects `one-0` and so on.
pub async fn make(access: &Access, path: &str, resource: &'static str, count: u64) -> Result<()> {
    let path = path.to_owned();
    let next: Next = Arc::new(move |_, number| (Verb::Post, path.clone(), object(resource, &format!("one-{number}"))));
    load::once_each(access, CLIENTS, count, next).await
}

/// Makes `count` objects, and lets clients ask what `what` says of the collection's path, the client's number and the
/// request's.
async fn existing(
    target: &Target,
    resource: &'static str,
    count: u64,
    clients: usize,
    what: impl Fn(&str, usize, u64) -> (Verb, String, String) + Send + Sync + 'static,
) -> Result<Figure> {
    let namespace = target.namespace().await?;
    let (access, path) = (target.access()?, path(&namespace, resource));
    make(&access, &path, resource, count).await?;
    let next: Next = Arc::new(move |client, number| what(&path, client, number));
    let rate = load::metered(target, clients, next).await;
    target.remove(&namespace).await?;
    rate
}

/// The path of a watch of a collection's changes from now on.
pub async fn watch_from_now(access: &Access, path: &str) -> Result<String> {
    let list = access.connect().await?.json(Verb::Get, path, b"").await?;
    let version = list["metadata"]["resourceVersion"].as_str();
    Ok(format!("{path}?watch=true&resourceVersion={}", version.context("the list has no resourceVersion")?))
}

/// Events delivered per second to many watchers of one namespace's objects while they are created.
pub async fn watch(target: &Target, resource: &'static str, watchers: usize) -> Result<Figure> {
    let (access, namespace) = (target.access()?, target.namespace().await?);
    let watched = watch_from_now(&access, &path(&namespace, resource)).await?;
    let (deliveries, mut tasks) = (Deliveries::default(), JoinSet::new());
    let (client, url) = (access.ordinary_client()?, format!("{}{watched}", access.url()));
    for _ in 0..watchers {
        let response = client.get(&url).send().await.and_then(reqwest::Response::error_for_status);
        tasks.spawn(deliveries.clone().count_added(response.context("start a watch")?));
    }
    let writers = load::connect(&access, WATCH_WRITERS).await?;
    let meter = target.meter(Components::Api)?;
    let created = load::repeat(writers, target.time, creating(&namespace, resource)).await;
    let rate = deliveries.rate(&meter, created.context("create what is watched")? * watchers as u64).await;
    drop(tasks);
    target.remove(&namespace).await?;
    rate
}
