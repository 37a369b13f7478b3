//! The informers of a node that serves Ingresses, and the changes that they have reported.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use api::NamespacedName;
use client::down_endpoints::DownEndpoints;
use client::{Api, Change, Informer, watch};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1 as networking;
use kube::Client;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::watch::Receiver;
use tokio_util::sync::CancellationToken;

use super::Config;
use super::gateway::GatewayWatches;
use super::json::Json;
use super::resolver::Resolver;
use super::state::{NAME, NAMESPACE, State};
use crate::plan::Objects;
use crate::plan::class::Class;
use crate::plan::model::{Ingress, Key, Service, Slice};
use crate::plan::nodes::{HostPorts, Node};
use crate::plan::secrets::{Credential, Data};
use crate::table::rollout::{Tallies, Tally};

/// The label of the copied Secrets, whose value is [`NAME`].
pub(super) const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// The objects that changed since the last look.
#[derive(Default)]
pub(super) struct Changes {
    pub ingresses: BTreeSet<Key>,
    pub services: BTreeSet<NamespacedName>,
    pub copies: BTreeSet<String>,
    pub classes: bool,
    /// Whether anything of the Gateway API changed.
    pub gateways: bool,
    pub state: bool,
    /// Whether a Service gained or lost a port on an outside address.
    pub exposed: bool,
}

/// Collects changes, and wakes the one task that applies them.
#[derive(Default)]
pub(super) struct Inbox {
    changes: Mutex<Changes>,
    pub wake: Notify,
}

impl Inbox {
    pub fn note(&self, note: impl FnOnce(&mut Changes)) {
        note(&mut self.changes.lock());
        self.wake.notify_one();
    }

    pub fn take(&self) -> Changes {
        std::mem::take(&mut self.changes.lock())
    }

    /// Calls `note` with the old and the new version of each object that changes.
    fn follow<T: Send + Sync + 'static>(
        self: &Arc<Self>,
        informer: Informer<T>,
        note: fn(&mut Changes, &T),
    ) -> Informer<T> {
        let inbox = Arc::clone(self);
        informer.on_change(move |change| {
            inbox.note(|changes| {
                if let Change::Updated { old, .. } = change {
                    note(changes, old);
                }
                note(changes, change.object());
            });
        });
        informer
    }
}

/// A copy of a Secret.
pub(super) struct SecretCopy {
    pub name: String,
    credential: Option<Arc<Credential>>,
}

impl From<core::Secret> for SecretCopy {
    fn from(secret: core::Secret) -> Self {
        let name = secret.metadata.name.clone().unwrap_or_default();
        Self { name, credential: Credential::parse(&secret_data(secret)).map(Arc::new) }
    }
}

pub(super) fn secret_data(secret: core::Secret) -> Data {
    secret.data.into_iter().flatten().map(|(key, value)| (key, value.0)).collect()
}

pub(super) struct Watches {
    pub inbox: Arc<Inbox>,
    pub ingresses: Informer<Ingress>,
    pub classes: Informer<Class>,
    pub services: Informer<Service>,
    slices: Informer<Slice>,
    state: Informer<State>,
    /// Idle until [`Self::watch_copies`].
    pub copies: Informer<SecretCopy>,
    /// This node's Pods.
    pub host_ports: Informer<HostPorts>,
    /// This node.
    pub node: Informer<Node>,
    pub resolver: Resolver,
    /// Notified when an Ingress may have a class that nothing serves.
    pub unserved: Arc<Notify>,
    pub gateways: GatewayWatches,
    down_endpoints: Receiver<Arc<DownEndpoints>>,
    demand: demand::Ledger,
    tallies: Tallies,
}

impl Watches {
    /// Watches until the token is cancelled.
    pub fn start(config: &Config, unserved: &Arc<Notify>, stop: &CancellationToken) -> Self {
        let inbox = Arc::new(Inbox::default());
        let watches = Self {
            ingresses: inbox.follow(Informer::idle(), |changes, it: &Ingress| {
                changes.ingresses.insert(Arc::clone(&it.key));
            }),
            classes: inbox.follow(Informer::idle(), |changes, _| changes.classes = true),
            services: inbox.follow(Informer::idle(), |changes, it: &Service| {
                changes.services.insert(it.key.clone());
                changes.exposed |= !it.exposed.is_empty();
            }),
            slices: inbox.follow(Informer::with_index(|it: &Slice| Some(it.service.name.as_str())), |changes, it| {
                changes.services.insert(it.service.clone());
            }),
            state: inbox.follow(Informer::idle(), |changes, _| changes.state = true),
            copies: inbox.follow(Informer::idle(), |changes, it: &SecretCopy| {
                changes.copies.insert(it.name.clone());
            }),
            host_ports: inbox.follow(Informer::idle(), |_, _| {}),
            node: inbox.follow(Informer::idle(), |_, _| {}),
            resolver: Resolver::new(&config.cluster_domain),
            gateways: GatewayWatches::new(config, &inbox, stop),
            unserved: Arc::clone(unserved),
            down_endpoints: config.down_endpoints.clone(),
            demand: config.demand.clone(),
            tallies: config.traffic.tallies(),
            inbox,
        };
        let (client, all) = (|| config.client.clone(), watch::Config::default);
        let own = |field: &str| all().fields(&format!("{field}={}", config.node_name));
        let ingress = |it: Json<networking::Ingress>| Ingress::from(it.0);
        let class = |it: Json<networking::IngressClass>| Class::from(it.0);
        watches.ingresses.watch_keeping(Api::all(client()), all(), stop.clone(), ingress);
        watches.classes.watch_keeping(Api::all(client()), all(), stop.clone(), class);
        watches.services.watch_keeping::<core::Service>(Api::all(client()), all(), stop.clone(), Into::into);
        watches.slices.watch_keeping::<EndpointSlice>(Api::all(client()), all(), stop.clone(), Into::into);
        let pods = Api::<core::Pod>::all(client());
        watches.host_ports.watch_keeping(pods, own("spec.nodeName"), stop.clone(), Into::into);
        watches.node.watch_keeping::<core::Node>(Api::all(client()), own("metadata.name"), stop.clone(), Into::into);
        State::watch(&watches.state, &config.client, stop);
        watches
    }

    /// Nodes may read the copies only once the leader has published its state.
    pub fn watch_copies(&self, client: &Client, stop: &CancellationToken) {
        let only = watch::Config::default().labels(&format!("{MANAGED_BY}={NAME}"));
        let api = Api::<core::Secret>::namespaced(client.clone(), NAMESPACE);
        self.copies.watch_keeping(api, only, stop.clone(), Into::into);
    }

    /// Returns when all informers but that of the copies have their first list.
    pub async fn synced(&self) {
        tokio::join!(
            self.ingresses.synced(),
            self.classes.synced(),
            self.services.synced(),
            self.slices.synced(),
            self.state.synced(),
            self.host_ports.synced(),
            self.node.synced(),
        );
        self.gateways.synced(self).await;
    }

    /// Counts every Service as changed whenever a node goes down or returns. Never returns.
    pub async fn follow_down_endpoints(&self) {
        let mut down = self.down_endpoints.clone();
        while down.changed().await.is_ok() {
            let services = self.services.list();
            self.inbox.note(|changes| changes.services.extend(services.iter().map(|service| service.key.clone())));
        }
        std::future::pending().await
    }

    pub fn state(&self) -> Option<Arc<State>> {
        self.state.get(NAMESPACE, NAME)
    }

    pub fn classes(&self) -> Vec<Class> {
        self.classes.list().into_iter().map(Arc::unwrap_or_clone).collect()
    }
}

impl Objects for Watches {
    fn service(&self, key: &NamespacedName) -> Option<Arc<Service>> {
        self.services.get(&key.namespace, &key.name)
    }

    fn slices(&self, service: &NamespacedName) -> Vec<Arc<Slice>> {
        self.slices.indexed(&service.namespace, &service.name)
    }

    fn down(&self) -> Arc<DownEndpoints> {
        Arc::clone(&self.down_endpoints.borrow())
    }

    fn meter(&self, service: &NamespacedName) -> Arc<demand::Meter> {
        self.demand.meter(&service.namespace, &service.name)
    }

    fn tally(&self, namespace: &str, id: &str) -> Arc<Tally> {
        self.tallies.of(namespace, id)
    }

    fn credential(&self, copy: &str) -> Option<Arc<Credential>> {
        self.copies.get(NAMESPACE, copy)?.credential.clone()
    }

    fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, String> {
        self.resolver.addresses(name)
    }

    fn service_suffix(&self) -> &str {
        &self.resolver.cluster_suffix
    }
}
