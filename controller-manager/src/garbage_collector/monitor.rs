//! The watch of one kind, metadata only, that feeds the graph.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::watch::{self, Event, Watch};
use client::{Api, Lean};
use futures::StreamExt as _;
use kube::api::ObjectMeta;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::Collector;
use super::graph::{Seen, Uid, uid};
use super::verdict::{FOREGROUND, ORPHAN};
use super::worker::owner_of;
use crate::kinds::{self, Resource};

/// Objects that say which APIs there are: their changes call for a new discovery.
const APIS: &[(&str, &str)] =
    &[("apiextensions.k8s.io", "customresourcedefinitions"), ("apiregistration.k8s.io", "apiservices")];

pub struct Monitor {
    resource: Arc<Resource>,
    stop: CancellationToken,
    is_listed: Arc<AtomicBool>,
}

impl Monitor {
    /// Starts watching; the receiver resolves with the first full list.
    pub fn start(collector: &Arc<Collector>, resource: Arc<Resource>) -> (Self, oneshot::Receiver<()>) {
        let stop = collector.stop.child_token();
        let (listed, first) = oneshot::channel();
        let is_listed = Arc::new(AtomicBool::new(false));
        let run = run(Arc::clone(collector), Arc::clone(&resource), listed, Arc::clone(&is_listed));
        let stopped = stop.clone();
        client::spawn(async move {
            tokio::select! {
                () = stopped.cancelled() => {}
                () = run => {}
            }
        });
        (Self { resource, stop, is_listed }, first)
    }

    /// Its kind, until the graph has the first full list.
    pub fn unlisted(&self) -> Option<Arc<Resource>> {
        (!self.is_listed.load(Ordering::Acquire)).then(|| Arc::clone(&self.resource))
    }

    /// Whether it watches just this: a kind may come back in another version or scope.
    pub fn is_of(&self, resource: &Resource) -> bool {
        self.resource.api == resource.api && self.resource.namespaced == resource.namespaced
    }

    /// Ends the watch.
    pub fn end(&self) -> Arc<Resource> {
        self.stop.cancel();
        Arc::clone(&self.resource)
    }
}

async fn run(
    collector: Arc<Collector>,
    resource: Arc<Resource>,
    listed: oneshot::Sender<()>,
    is_listed: Arc<AtomicBool>,
) {
    let names_apis = APIS.contains(&(resource.api.group.as_str(), resource.api.plural.as_str()));
    let api: Api<Lean> = Api::all_with(collector.client.clone(), &resource.api);
    let mut events = Watch::new(api, watch::Config::default());
    let mut list: HashSet<Uid> = HashSet::new();
    let mut listed = Some(listed);
    while let Some(event) = events.next().await {
        match event {
            Event::Init => list.clear(),
            Event::InitApply(object) => {
                list.extend(observe(&collector, &resource, object.metadata));
            }
            Event::InitDone => {
                if !list.is_empty() {
                    collector.kinds.tell(kinds::Event::Listed(&resource));
                }
                remove_unlisted(&collector, &resource, &std::mem::take(&mut list));
                if let Some(listed) = listed.take() {
                    is_listed.store(true, Ordering::Release);
                    // Nobody waits for a kind that came later.
                    listed.send(()).unwrap_or_default();
                } else {
                    collector.kinds.tell(kinds::Event::Interrupted(&resource));
                    if names_apis {
                        collector.changed.notify_one();
                    }
                }
            }
            Event::Apply(object) => {
                collector.kinds.tell(kinds::Event::Written(&resource));
                observe(&collector, &resource, object.metadata);
                if names_apis {
                    collector.changed.notify_one();
                }
            }
            Event::Delete(object) => {
                if let Some(text) = &object.metadata.uid {
                    let tasks = collector.graph.lock().delete(uid(text));
                    collector.enqueue(tasks);
                }
                let namespace = object.metadata.namespace.as_deref().unwrap_or_default();
                collector.kinds.tell(kinds::Event::Deleted { resource: &resource, namespace });
                if names_apis {
                    collector.changed.notify_one();
                }
            }
            Event::Unread(unread) if unread.deleted => {
                let tasks = collector.graph.lock().delete(uid(&unread.uid));
                collector.enqueue(tasks);
            }
            // What is known of it stays.
            Event::Unread(unread) => drop(list.insert(uid(&unread.uid))),
        }
    }
}

/// Handles the deletions that happened while the watch was interrupted.
fn remove_unlisted(collector: &Collector, resource: &Resource, listed: &HashSet<Uid>) {
    let mut namespaces = HashSet::new();
    let mut graph = collector.graph.lock();
    for uid in graph.unlisted(&resource.api, listed) {
        namespaces.extend(graph.node(uid).map(|node| node.namespace.clone()));
        collector.enqueue(graph.remove(uid));
    }
    drop(graph);
    for namespace in &namespaces {
        collector.kinds.tell(kinds::Event::Deleted { resource, namespace });
    }
}

fn observe(collector: &Collector, resource: &Arc<Resource>, meta: ObjectMeta) -> Option<Uid> {
    let uid = uid(meta.uid.as_deref()?);
    let has = |wanted: &str| meta.finalizers.iter().flatten().any(|finalizer| finalizer == wanted);
    let seen = Seen {
        uid,
        resource: Arc::clone(resource),
        namespace: meta.namespace.as_deref().unwrap_or_default().into(),
        name: meta.name.as_deref().unwrap_or_default().into(),
        owners: meta.owner_references.iter().flatten().map(owner_of).collect(),
        deleting: meta.deletion_timestamp.is_some(),
        foreground: has(FOREGROUND),
        orphan: has(ORPHAN),
    };
    let tasks = collector.graph.lock().observe(seen);
    collector.enqueue(tasks);
    Some(uid)
}
