//! Resolves the names of ExternalName backends, where the administrator allows them.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use api::NamespacedName;
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::planning::SharedPlanner;
use super::watches::Watches;
use crate::plan::Objects as _;

const REFRESH: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT: usize = 8;

type Resolved = Result<Vec<IpAddr>, String>;

/// The last known addresses of each name that the plan has asked for.
pub(super) struct Resolver {
    /// `.svc.DOMAIN`. The node's own resolver does not know such names.
    pub cluster_suffix: String,
    names: Mutex<HashMap<String, Resolved>>,
    asked: Notify,
}

impl Resolver {
    pub fn new(cluster_domain: &str) -> Self {
        Self { cluster_suffix: format!(".svc.{cluster_domain}"), names: Mutex::default(), asked: Notify::new() }
    }

    /// A new name has no addresses until [`Self::run`] has resolved it.
    pub fn addresses(&self, name: &str) -> Resolved {
        let first_use = || {
            self.asked.notify_one();
            Ok(Vec::new())
        };
        self.names.lock().entry(name.to_owned()).or_insert_with(first_use).clone()
    }

    /// Whether a name still waits for its first result.
    pub fn is_pending(&self) -> bool {
        self.names.lock().values().any(|resolved| resolved.as_ref().is_ok_and(Vec::is_empty))
    }

    /// Resolves again at once if a name stands for one of these Services.
    pub fn services_changed(&self, services: &BTreeSet<NamespacedName>) {
        let names = self.names.lock();
        if names.keys().filter_map(|name| self.service(name)).any(|service| services.contains(&service)) {
            self.asked.notify_one();
        }
    }

    fn service(&self, name: &str) -> Option<NamespacedName> {
        let (service, namespace) = name.trim_end_matches('.').strip_suffix(&self.cluster_suffix)?.split_once('.')?;
        Some(NamespacedName::new(namespace, service))
    }

    /// Keeps the names resolved, and reports the Services whose addresses change. Has no timer without names.
    pub async fn run(&self, watches: &Watches, planner: &SharedPlanner) {
        loop {
            let is_idle = self.names.lock().is_empty();
            tokio::select! {
                () = self.asked.notified() => {}
                () = tokio::time::sleep(REFRESH), if !is_idle => {}
            }
            let services = watches.services.filter(|service| service.external_name.is_some());
            let mut in_use: BTreeSet<String> = services.iter().filter_map(|it| it.external_name.clone()).collect();
            in_use.extend(planner.lock().services().filter(|it| it.namespace.is_empty()).map(|it| it.name.clone()));
            let names: Vec<String> = {
                let mut names = self.names.lock();
                names.retain(|name, _| in_use.contains(name));
                names.keys().cloned().collect()
            };
            futures::stream::iter(names).for_each_concurrent(CONCURRENT, |name| self.update(name, watches)).await;
        }
    }

    async fn update(&self, name: String, watches: &Watches) {
        let result = self.resolve(&name, watches).await;
        // A DNS failure keeps the last addresses. A deleted Service's address may go to another one.
        let is_dns_failure = result.is_err() && self.service(&name).is_none();
        let is_kept =
            |known: &Resolved| *known == result || (is_dns_failure && known.as_ref().is_ok_and(|ips| !ips.is_empty()));
        match self.names.lock().get_mut(&name) {
            Some(known) if !is_kept(known) => *known = result.clone(),
            _ => return,
        }
        let users = watches.services.filter(|service| service.external_name.as_ref() == Some(&name));
        let users = users.iter().map(|it| it.key.clone()).chain([NamespacedName::new("", &name)]);
        watches.inbox.note(|changes| changes.services.extend(users));
    }

    async fn resolve(&self, name: &str, watches: &Watches) -> Resolved {
        if let Some(service) = self.service(name) {
            let ip = watches.service(&service).and_then(|service| service.cluster_ip);
            return ip.map(|ip| vec![ip]).ok_or_else(|| format!("{name} is not a Service with a cluster IP"));
        }
        match tokio::time::timeout(TIMEOUT, tokio::net::lookup_host((name, 0))).await {
            Ok(Ok(addresses)) => Ok(addresses.map(|address| address.ip()).collect()),
            Ok(Err(error)) => Err(format!("cannot resolve {name}: {error}")),
            Err(_) => Err(format!("cannot resolve {name}: timed out")),
        }
    }
}
