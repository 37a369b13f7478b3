//! API aggregation: requests for an APIService that names a Service are proxied to that extension API server.
//!
//! The routing table follows the watch cache synchronously, so a route is in force when its write returns. Each remote
//! APIService has one task that checks it and downloads its documents. Discovery and OpenAPI requests read only what
//! that task stored, and never wait for an extension server.

mod api_service;
mod availability;
mod backend;
pub mod discovery;
mod housekeeping;
mod migration;
pub mod openapi;
mod proxy;
mod request_header;
mod settings;
mod trust;

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use api::{Object, Resource, Table};
use apiserver_auth::UserInfo;
use apiserver_auth::pki::Pki;
use apiserver_webhook::Identity;
use arc_swap::ArcSwap;
use http::request::Parts;
use metrics::{Kind, Text};
use parking_lot::Mutex;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::CertificateDer;

use crate::cache::Observer;
use crate::server::Shared;
use api_service::{Condition, Destination, Priority};
use backend::Backend;
use housekeeping::Housekeeping;
use request_header::Authenticator;
use trust::Trust;

pub use proxy::{Caller, backend_of, forward, is_long_running};
pub use settings::{Aggregation, ProxyClient, RequestHeader};

/// A remote APIService.
#[derive(Clone)]
struct Route {
    priority: Priority,
    backend: Arc<Backend>,
}

/// The remote APIServices of one server, and its identity towards them.
pub struct Aggregator {
    /// Sorted by name.
    routes: ArcSwap<Vec<Route>>,
    /// Increases after each change of the routes or of their documents.
    generation: AtomicU64,
    /// Names of the APIServices of built-in APIs, which are never proxied.
    built_in: HashSet<String>,
    /// APIServices that are not proxied and have the wrong condition, with the right one.
    corrections: Mutex<BTreeMap<String, Condition>>,
    identity: ArcSwap<Identity>,
    trust: ArcSwap<Trust>,
    authenticator: Option<Authenticator>,
    housekeeping: Housekeeping,
    /// Set by [`start`]. No task is spawned before that.
    server: OnceLock<Weak<Shared>>,
}

impl Aggregator {
    /// `table` has the built-in resources only.
    ///
    /// # Errors
    /// The settings' certificates are unusable or unsafe. The text names the flag.
    pub fn new(table: &Table, settings: &Aggregation, pki: &Pki) -> Result<Self, String> {
        let built_in = table.served().filter(|row| !row.measured).map(|row| format!("{}.{}", row.version, row.group));
        let authenticator =
            settings.request_header.as_ref().map(|it| Authenticator::new(it, &pki.bundles.cluster)).transpose()?;
        Ok(Self {
            routes: ArcSwap::default(),
            generation: AtomicU64::new(0),
            built_in: built_in.collect(),
            corrections: Mutex::default(),
            identity: ArcSwap::from_pointee(settings.identity(pki)),
            trust: ArcSwap::from_pointee(Trust::new(settings, pki, settings.proxy_client_name(pki)?)),
            authenticator,
            housekeeping: Housekeeping::default(),
            server: OnceLock::new(),
        })
    }

    /// The extension server of a group version, or `None` if this server handles it.
    pub fn backend(&self, group: &str, version: &str) -> Option<Arc<Backend>> {
        let routes = self.routes.load();
        let found = routes.iter().find(|route| route.backend.destination.serves(group, version))?;
        Some(found.backend.clone())
    }

    /// The discovery paths of the remote APIServices, for the index at `/`.
    pub fn paths(&self) -> Vec<String> {
        let paths = |it: &Destination| [format!("/apis/{}", it.group), format!("/{}", it.path())];
        self.routes.load().iter().flat_map(|route| paths(&route.backend.destination)).collect()
    }

    /// The user that an authenticating proxy names in the headers, if `certificates` are those of such a proxy.
    pub fn authenticate(&self, certificates: &[CertificateDer<'_>], parts: &Parts) -> Option<Arc<UserInfo>> {
        // The admin path gives out the cluster's keys, so no proxy may vouch for its user.
        let authenticator = self.authenticator.as_ref().filter(|_| parts.uri.path() != crate::ADMIN_PATH)?;
        authenticator.authenticate(certificates, &parts.headers, jiff::Timestamp::now()).map(Arc::new)
    }

    /// Replaces the listener's verifier if authenticating proxies are trusted: clients choose their certificate by
    /// the CAs that the handshake names.
    pub fn client_verifier(&self) -> Option<Arc<dyn ClientCertVerifier>> {
        self.authenticator.as_ref().map(Authenticator::tls_verifier)
    }

    /// Uses the renewed front-proxy certificate for new connections, and publishes renewed CAs.
    pub fn renew(&self, settings: &Aggregation, pki: &Pki) {
        self.identity.store(Arc::new(settings.identity(pki)));
        self.routes.load().iter().for_each(|route| route.backend.reconnect());
        let previous = self.trust.load_full();
        let renewed = previous.renewed(settings, pki);
        if renewed != *previous {
            self.trust.store(Arc::new(renewed));
            self.housekeep();
        }
    }

    /// Schedules the upkeep of the ConfigMap, of local conditions and of objects from earlier versions.
    pub fn housekeep(&self) {
        if let Some(server) = self.server() {
            self.housekeeping.request(server);
        }
    }

    /// Upstream's gauge of unavailable APIServices, in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let (routes, mut text) = (self.routes.load(), Text::default());
        if routes.is_empty() {
            return String::new();
        }
        let name = "aggregator_unavailable_apiservice";
        text.family(name, Kind::Gauge, "Whether an APIService is unavailable.");
        for Route { backend, .. } in routes.iter() {
            text.sample(name, &format!("name=\"{}\"", backend.name), u8::from(!backend.is_healthy()));
        }
        let name = "aggregator_unavailable_apiservice_total";
        text.family(name, Kind::Counter, "How often an APIService became unavailable, by reason.");
        for Route { backend, .. } in routes.iter() {
            for (reason, count) in backend.outages.lock().iter() {
                text.sample(name, &format!("name=\"{}\",reason=\"{reason}\"", backend.name), count);
            }
        }
        text.finish()
    }

    fn server(&self) -> Option<Arc<Shared>> {
        self.server.get()?.upgrade()
    }

    fn invalidate_documents(&self) {
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Adds or updates a route. Only the cache's feed changes the routes, so there is one writer.
    fn set_route(&self, name: &str, service: &Object, destination: Destination) {
        let mut routes = Vec::clone(&self.routes.load());
        let position = routes.binary_search_by(|route| route.backend.name.as_str().cmp(name));
        let previous = position.ok().map(|at| routes.remove(at));
        let priority = Priority::of(service);
        let unchanged = previous.as_ref().filter(|route| route.backend.destination == destination);
        let backend = match unchanged {
            Some(route) => route.backend.clone(),
            None => Arc::new(Backend::new(name, destination, previous.as_ref().map(|route| &*route.backend))),
        };
        backend.observe_condition(api_service::availability(service));
        if unchanged.is_some_and(|route| route.priority == priority) {
            return;
        }
        routes.insert(position.unwrap_or_else(|at| at), Route { priority, backend: backend.clone() });
        self.routes.store(Arc::new(routes));
        self.invalidate_documents();
        if let Some(server) = self.server() {
            availability::spawn(server, backend);
        }
    }

    fn remove_route(&self, name: &str) {
        let routes = self.routes.load_full();
        let Some(removed) = routes.iter().find(|route| route.backend.name == name) else { return };
        self.routes.store(Arc::new(routes.iter().filter(|route| route.backend.name != name).cloned().collect()));
        self.invalidate_documents();
        removed.backend.removed.cancel();
    }
}

/// Publishes the ConfigMap for extension servers, and starts the tasks of the stored APIServices.
pub async fn start(server: &Arc<Shared>) {
    let aggregator = &server.aggregator;
    // A failure must not keep the server from starting. Housekeeping retries it.
    if let Err((what, status)) = trust::publish(server, trust::Occasion::Start).await {
        tracing::warn!(what, %status, "failed to publish the CAs for extension API servers; retrying");
    }
    aggregator.server.get_or_init(|| Arc::downgrade(server));
    aggregator.routes.load().iter().for_each(|route| availability::spawn(server.clone(), route.backend.clone()));
    aggregator.housekeep();
}

impl Observer for Aggregator {
    fn wants(&self, resource: &Resource) -> bool {
        resource.plural == api_service::PLURAL && resource.group == api_service::GROUP
    }

    fn changed(&self, _: &Resource, _: &str, name: &str, service: Option<&Object>) {
        self.corrections.lock().remove(name);
        let Some(service) = service else { return self.remove_route(name) };
        let correct = match Destination::of(service) {
            Some(_) if self.built_in.contains(name) => Condition::built_in(),
            Some(destination) => return self.set_route(name, service, destination),
            None => Condition::local(),
        };
        self.remove_route(name);
        if !correct.is_stored_in(service) {
            self.corrections.lock().insert(name.to_owned(), correct);
            self.housekeep();
        }
    }

    fn noticed(&self, resource: &Resource, namespace: &str, name: &str, _: bool) {
        match resource.plural.as_str() {
            "configmaps" if (namespace, name) == (trust::NAMESPACE, trust::NAME) => self.housekeep(),
            // The name of an EndpointSlice does not identify its Service. The task ignores changes of others.
            plural @ ("services" | "endpointslices") => {
                for Route { backend, .. } in self.routes.load().iter() {
                    let service = &backend.destination.service;
                    if service.namespace == namespace && (plural == "endpointslices" || service.name == name) {
                        backend.service_changed.notify_one();
                    }
                }
            }
            _ => {}
        }
    }
}

/// A document that derives from the routes, and is rebuilt after they change.
pub struct Derived<T>(Mutex<Option<(u64, Arc<T>)>>);

impl<T> Default for Derived<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Derived<T> {
    pub fn get(&self, aggregator: &Aggregator, build: impl FnOnce() -> T) -> Arc<T> {
        let mut cached = self.0.lock();
        let generation = aggregator.generation.load(Ordering::Acquire);
        match &*cached {
            Some((built, value)) if *built == generation => value.clone(),
            _ => cached.insert((generation, Arc::new(build()))).1.clone(),
        }
    }
}
