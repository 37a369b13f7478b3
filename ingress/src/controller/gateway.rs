//! Watches the kinds of the Gateway API, each in the version that the cluster serves and only while it does.
//!
//! Servers learn the versions from the CustomResourceDefinitions, and agents from the leader's state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::objects::{self, Objects, Watched};
use client::{Api, Informer, watch};
use k8s_openapi::api::core::v1::Namespace;
use kube::Client;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};
use views::ConditionType;
use views::apiextensions::v1::CustomResourceDefinition;

use super::Config;
use super::watches::{Inbox, Watches};
use crate::plan::gateway::{GROUP, Inputs, Kind, Object};

/// The versions whose fields the plan reads, the preferred one first.
const VERSIONS: [&str; 4] = ["v1", "v1beta1", "v1alpha3", "v1alpha2"];
/// Ingresses wait no longer than this for the first lists, which a broken conversion webhook can hold up.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The version of each kind that the cluster serves.
pub(super) type Versions = BTreeMap<Kind, &'static str>;

/// Writes versions as `KIND VERSION` lines.
pub(super) fn versions_text(versions: &Versions) -> String {
    versions.iter().map(|(kind, version)| format!("{} {version}\n", kind.name())).collect()
}

pub(super) fn parse_versions(text: &str) -> Versions {
    let parse =
        |(kind, version): (&str, &str)| Some((Kind::parse(kind)?, *VERSIONS.iter().find(|it| **it == version)?));
    text.lines().filter_map(|line| parse(line.split_once(' ')?)).collect()
}

/// Watches one CustomResourceDefinition, and keeps the version to use once it is established.
fn watch_definition(informer: &Informer<Option<&'static str>>, kind: Kind, client: &Client, stop: &CancellationToken) {
    let served = |definition: Watched| {
        let definition = CustomResourceDefinition::of(&definition.value);
        let is_established = definition.status().conditions().is_true(ConditionType::Established);
        let versions = definition.spec().versions();
        let is_served = |name: &&str| versions.iter().any(|it| it.name() == *name && it.served() == Some(true));
        VERSIONS.into_iter().find(is_served).filter(|_| is_established)
    };
    let only = watch::Config::default().fields(&format!("metadata.name={}.{GROUP}", kind.plural()));
    let path = objects::collection("apiextensions.k8s.io/v1", None, "customresourcedefinitions");
    let definitions = Objects::new(client.clone()).api(&path);
    informer.watch_keeping(definitions, only, stop.clone(), served);
}

/// For a server: returns when the cluster serves Gateways.
pub(super) async fn until_installed(client: &Client) {
    let (changed, stop) = (Arc::new(Notify::new()), CancellationToken::new());
    let _watching = stop.clone().drop_guard();
    let definition = super::idle::notifying(&changed);
    watch_definition(&definition, Kind::Gateway, client, &stop);
    while definition.filter(Option::is_some).is_empty() {
        changed.notified().await;
    }
}

/// An informer that ends when it is dropped.
struct Running<T> {
    informer: Informer<T>,
    _watching: DropGuard,
}

/// The name and labels of a namespace.
type Labelled = (String, BTreeMap<String, String>);

#[derive(Default)]
struct Informers {
    definitions: BTreeMap<Kind, Running<Option<&'static str>>>,
    versions: Versions,
    objects: BTreeMap<Kind, Running<Option<Arc<Object>>>>,
    namespaces: Option<Running<Labelled>>,
}

pub(super) struct GatewayWatches {
    client: Client,
    /// Set on a server.
    definitions_client: Option<Client>,
    inbox: Arc<Inbox>,
    stop: CancellationToken,
    informers: Mutex<Informers>,
}

impl GatewayWatches {
    /// Watches nothing until [`Self::inputs`] is called.
    pub fn new(config: &Config, inbox: &Arc<Inbox>, stop: &CancellationToken) -> Self {
        Self {
            client: config.client.clone(),
            definitions_client: config.server.as_ref().map(|server| server.client.clone()),
            inbox: Arc::clone(inbox),
            stop: stop.clone(),
            informers: Mutex::default(),
        }
    }

    /// Empty unless the cluster serves Gateways.
    pub fn versions(&self) -> Versions {
        self.informers.lock().versions.clone()
    }

    /// Returns when the first lists have arrived.
    pub async fn synced(&self, watches: &Watches) {
        let complete = async {
            while self.inputs(watches).is_none() {
                self.inbox.wake.notified().await;
            }
        };
        if tokio::time::timeout(START_TIMEOUT, complete).await.is_err() {
            tracing::warn!("cannot list the objects of the Gateway API yet; serving Ingresses without them");
        }
        self.inbox.note(|changes| changes.gateways = true);
    }

    /// Starts and stops informers as kinds come and go. Returns all objects, unless a list is still missing.
    pub fn inputs(&self, watches: &Watches) -> Option<Inputs> {
        let informers = &mut *self.informers.lock();
        let versions = match &self.definitions_client {
            Some(client) => self.served(informers, client)?,
            None => watches.state().map(|state| state.gateway_api.clone()).unwrap_or_default(),
        };
        let old = std::mem::replace(&mut informers.versions, versions.clone());
        informers.objects.retain(|kind, _| versions.get(kind) == old.get(kind));
        if versions.is_empty() {
            informers.namespaces = None;
            return Some(Inputs::default());
        }
        for (kind, version) in versions {
            informers.objects.entry(kind).or_insert_with(|| self.watch_kind(kind, version));
        }
        let namespaces = &informers.namespaces.get_or_insert_with(|| self.watch_namespaces()).informer;
        let kinds = || informers.objects.values().map(|running| &running.informer);
        (namespaces.is_synced() && kinds().all(Informer::is_synced)).then(|| Inputs {
            objects: kinds().flat_map(Informer::list).filter_map(Arc::unwrap_or_clone).collect(),
            namespaces: namespaces.list().into_iter().map(Arc::unwrap_or_clone).collect(),
        })
    }

    /// The served versions, once they are known. The other kinds' definitions are watched only while Gateways exist.
    fn served(&self, informers: &mut Informers, client: &Client) -> Option<Versions> {
        let (mut versions, mut is_known) = (Versions::new(), true);
        for kind in Kind::ALL {
            let start = || self.start(|informer, stop| watch_definition(informer, kind, client, stop));
            let informer = &informers.definitions.entry(kind).or_insert_with(start).informer;
            is_known &= informer.is_synced();
            versions.extend(informer.list().pop().and_then(|version| Some((kind, (*version)?))));
            if !versions.contains_key(&Kind::Gateway) {
                informers.definitions.retain(|kind, _| *kind == Kind::Gateway);
                break;
            }
        }
        is_known.then_some(versions)
    }

    fn watch_kind(&self, kind: Kind, version: &str) -> Running<Option<Arc<Object>>> {
        let keep = |object: Watched| Object::parse(&object.value).map(Arc::new);
        let path = objects::collection(&format!("{GROUP}/{version}"), None, kind.plural());
        let objects = Objects::new(self.client.clone()).api(&path);
        self.start(|informer, stop| informer.watch_keeping(objects, watch::Config::default(), stop.clone(), keep))
    }

    fn watch_namespaces(&self) -> Running<Labelled> {
        let keep = |it: Namespace| (it.metadata.name.unwrap_or_default(), it.metadata.labels.unwrap_or_default());
        let all = Api::<Namespace>::all(self.client.clone());
        self.start(|informer, stop| informer.watch_keeping(all, watch::Config::default(), stop.clone(), keep))
    }

    /// Starts an informer that reports its changes, and its first list even if that is empty.
    fn start<T: Send + Sync + 'static>(&self, watch: impl FnOnce(&Informer<T>, &CancellationToken)) -> Running<T> {
        let (informer, stop, inbox) = (Informer::<T>::idle(), self.stop.child_token(), Arc::clone(&self.inbox));
        informer.on_change(move |_| inbox.note(|changes| changes.gateways = true));
        watch(&informer, &stop);
        let (listing, token, inbox) = (informer.clone(), stop.clone(), Arc::clone(&self.inbox));
        client::spawn(async move {
            token.run_until_cancelled(listing.synced()).await;
            inbox.note(|changes| changes.gateways = true);
        });
        Running { informer, _watching: stop.drop_guard() }
    }
}
