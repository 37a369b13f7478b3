//! Keeps a [`World`] current.

use std::borrow::Cow;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use client::error::has_code;
use client::objects::{Objects, with_query};
use client::watch::{Config, Event};
use client::{Api, FromJson, Watch};
use diagnose::{Change, Object, SOURCES, Source, World};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use json::Value;
use kube::core::{DynamicResourceScope, ObjectMeta};
use kube::{Client, Resource};

use crate::list;
use crate::parse::Item;

/// The definitions of one group are installed one after another, so a kind gets this many tries to appear.
const MAX_PROBES: usize = 30;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The changes to every kind of [`SOURCES`] that `world` has listed, in the same namespaces. Each kind starts with a
/// [`Change::Replace`], and has another whenever its watch has to start over. The stream retries by itself.
/// It also has Apps, Gateways and routes from when their kinds are installed.
pub fn watch(client: &Client, world: &World) -> BoxStream<'static, Change> {
    let client = Objects::new(client.clone()).with_timeout(list::PAGE_TIMEOUT);
    let scopes = SOURCES.iter().flat_map(|source| world.listed(source.kind).into_iter().map(move |it| (source, it)));
    let mut all = futures::stream::select_all(scopes.map(|(source, namespace)| follow(&client, source, namespace)));
    let scope = world.listed("Pod").first().copied().flatten().map(str::to_owned);
    let mut missing: Vec<&Source> =
        SOURCES.iter().filter(|it| it.is_custom() && world.listed(it.kind).is_empty()).collect();
    let changes = futures::stream::poll_fn(move |context| {
        let polled = all.poll_next_unpin(context);
        if let Poll::Ready(Some(change)) = &polled {
            let installed = missing.extract_if(.., |source| installs(change, source));
            all.extend(installed.map(|source| follow_installed(client.clone(), source, scope.clone())));
        }
        polled
    });
    changes.boxed()
}

/// Whether the change has the APIService of the source's group and version.
fn installs(change: &Change, source: &Source) -> bool {
    let is_service = |object: &Arc<Object>| {
        object.key.kind == "APIService"
            && object.key.name.split_once('.').map(|(version, group)| (group, version))
                == source.api_version.split_once('/')
    };
    match change {
        Change::Upsert(object) => is_service(object),
        Change::Replace { objects, .. } => objects.iter().any(is_service),
        Change::Remove(_) => false,
    }
}

/// Does nothing until it is polled. It is empty if the kind does not appear, or the user may not list it.
fn follow_installed(client: Objects, source: &'static Source, namespace: Option<String>) -> BoxStream<'static, Change> {
    let start = async move {
        let probe = with_query(&list::path(source, namespace.as_deref()), "limit", "1");
        for _ in 0..MAX_PROBES {
            match client.get(&probe).await {
                Err(error) if has_code(&error, 403) => break,
                Err(error) if has_code(&error, 404) => tokio::time::sleep(PROBE_INTERVAL).await,
                _ => return Some(follow(&client, source, namespace.as_deref())),
            }
        }
        None
    };
    futures::stream::once(start).flat_map(futures::stream::iter).flatten().boxed()
}

fn follow(client: &Objects, source: &'static Source, namespace: Option<&str>) -> BoxStream<'static, Change> {
    let api = Api::<Watched>::all_with(client.client().clone(), &list::path(source, namespace));
    let events = Watch::new(api, Config::default().fields(source.fields));
    let (namespace, mut listed) = (namespace.map(str::to_owned), Vec::new());
    let object = |watched: Watched| Arc::new(Object::new(source.kind, watched.value));
    let changes = events.filter_map(move |event| {
        let mut change = None;
        match event {
            Event::Init => listed.clear(),
            Event::InitApply(watched) => listed.push(object(watched)),
            Event::InitDone => {
                let (kind, objects) = (source.kind.to_owned(), std::mem::take(&mut listed));
                change = Some(Change::Replace { kind, namespace: namespace.clone(), objects });
            }
            Event::Apply(watched) => change = Some(Change::Upsert(object(watched))),
            Event::Delete(watched) => change = Some(Change::Remove(object(watched).key.clone())),
            Event::Unread(_) => {}
        }
        std::future::ready(change)
    });
    changes.boxed()
}

/// As [`client::objects::Watched`], but parsed without `managedFields`.
struct Watched {
    /// Has only the resource version.
    metadata: ObjectMeta,
    value: Value,
}

impl FromJson for Watched {
    fn from_json(text: &str) -> json::Result<Self> {
        let Item(value) = json::from_str(text)?;
        let version = views::Object::of(&value).metadata().resource_version();
        let resource_version = (!version.is_empty()).then(|| version.to_owned());
        Ok(Self { metadata: ObjectMeta { resource_version, ..ObjectMeta::default() }, value })
    }
}

/// The dynamic type is the collection's path, which is all that a watch needs.
impl Resource for Watched {
    type DynamicType = String;
    type Scope = DynamicResourceScope;

    fn kind(_: &String) -> Cow<'_, str> {
        Cow::Borrowed("")
    }

    fn group(_: &String) -> Cow<'_, str> {
        Cow::Borrowed("")
    }

    fn version(_: &String) -> Cow<'_, str> {
        Cow::Borrowed("")
    }

    fn plural(_: &String) -> Cow<'_, str> {
        Cow::Borrowed("")
    }

    fn url_path(path: &String, _: Option<&str>) -> String {
        path.clone()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_watched_object_has_its_version_and_no_managed_fields() {
        let watched = Watched::from_json(r#"{"metadata": {"managedFields": [{}], "resourceVersion": "7"}}"#).unwrap();
        assert_eq!(watched.value, json::json!({"metadata": {"resourceVersion": "7"}}));
        assert_eq!(watched.meta().resource_version.as_deref(), Some("7"));
    }
}
