//! Finds the endpoints of the servers that `auth-url` names, within the limits of backends.
//!
//! A backend is a Service of the Ingress's own namespace, unless the administrator allows external names. `auth-url`
//! can also name what another namespace offers to everyone through an Ingress, which is how login servers are set up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::NamespacedName;

use super::backends::{self, BackendKind};
use super::compile::Compiled;
use super::model::{Key, Port};
use super::problem::{Problem, Reason};
use super::{Objects, Planner};
use crate::table::ForwardAuth;

struct Entry {
    auth: Arc<ForwardAuth>,
    /// The Service. For an address or another name, that without a namespace.
    service: NamespacedName,
    problem: Option<String>,
}

/// The server of each Ingress that names one by a fixed host.
#[derive(Default)]
pub(super) struct AuthServers(BTreeMap<Key, Entry>);

impl AuthServers {
    pub fn remove(&mut self, user: &Key) {
        self.0.remove(user);
    }

    pub fn services(&self) -> impl Iterator<Item = &NamespacedName> {
        self.0.values().map(|entry| &entry.service)
    }
}

fn is_foreign(user: &Key, service: &NamespacedName) -> bool {
    !service.namespace.is_empty() && service.namespace != user.namespace
}

impl Planner {
    pub(super) fn add_auth_server(&mut self, user: &Key, auth: &Arc<ForwardAuth>, objects: &dyn Objects) {
        let Some(host) = &auth.request.host else { return };
        let qualified = host.strip_suffix(objects.service_suffix()).or(host.strip_suffix(".svc"));
        let service = match qualified.and_then(|name| name.split_once('.')) {
            Some((name, namespace)) if !namespace.contains('.') => NamespacedName::new(namespace, name),
            None if !host.contains('.') && host != "localhost" => NamespacedName::new(&user.namespace, host),
            _ => NamespacedName::new("", host),
        };
        let problem = self.fill_auth_server(user, auth, &service, objects);
        self.auth_servers.0.insert(Arc::clone(user), Entry { auth: Arc::clone(auth), service, problem });
    }

    /// Updates the servers that `select` chooses by their Ingress and Service.
    pub(super) fn refresh_auth_servers(
        &mut self,
        objects: &dyn Objects,
        select: &dyn Fn(&Key, &NamespacedName) -> bool,
    ) {
        let mut servers = std::mem::take(&mut self.auth_servers);
        for (user, entry) in servers.0.iter_mut().filter(|(user, entry)| select(user, &entry.service)) {
            let problem = self.fill_auth_server(user, &entry.auth, &entry.service, objects);
            if std::mem::replace(&mut entry.problem, problem) != entry.problem {
                self.update.ingresses.insert(Arc::clone(user));
            }
        }
        self.auth_servers = servers;
    }

    /// Follows the routes of these rebuilt hosts, which may serve or publish an authentication URL.
    pub(super) fn finish_auth_servers(&mut self, hosts: &BTreeSet<Arc<str>>, objects: &dyn Objects) {
        if hosts.is_empty() {
            return;
        }
        if self.auth_servers.0.iter().any(|(user, entry)| is_foreign(user, &entry.service)) {
            // A host's owner can restrict the routes of other namespaces, whose Ingresses do not change.
            let members = hosts.iter().filter_map(|host| self.hosts.get(host)).flat_map(|state| &state.members);
            let changed: BTreeSet<String> =
                members.chain(&self.update.ingresses).map(|key| key.namespace.clone()).collect();
            self.refresh_auth_servers(objects, &|user, it| is_foreign(user, it) && changed.contains(&it.namespace));
        }
        let is_named = |entry: &Entry| entry.auth.request.host.as_deref().is_some_and(|host| hosts.contains(host));
        let naming = self.auth_servers.0.iter().filter(|(_, entry)| is_named(entry)).map(|(user, _)| user);
        let members = hosts.iter().filter_map(|host| self.hosts.get(host)).flat_map(|state| &state.members);
        let has_login = |key: &&Key| self.ingresses.get(*key).is_some_and(|it| it.extras().forward_auth.is_some());
        self.update.ingresses.extend(naming.chain(members.filter(has_login)).cloned());
    }

    /// Sets a server's endpoints, and returns why some or all cannot be used.
    fn fill_auth_server(
        &self,
        user: &Key,
        auth: &ForwardAuth,
        service: &NamespacedName,
        objects: &dyn Objects,
    ) -> Option<String> {
        let allowed = &self.backends.allowed;
        let is_limited = is_foreign(user, service) && !allowed.contains(&BackendKind::ExternalName);
        if is_limited && !self.is_published(auth, service, objects) {
            auth.server.set_endpoints(Vec::new());
            return Some(format!(
                "no Ingress of namespace {} serves this path and Service port without access restrictions; hint: add \
                 one there, or start the servers with --ingress-allow-backends {}",
                service.namespace,
                BackendKind::ExternalName
            ));
        }
        backends::fill(&auth.server, service, &Port::Number(auth.request.port.into()), objects, allowed)
    }

    fn is_published(&self, auth: &ForwardAuth, service: &NamespacedName, objects: &dyn Objects) -> bool {
        let Some(path) = auth.request.target.fixed_path() else { return false };
        self.backends.of_port(service, auth.request.port, objects).any(|(backend, users)| {
            let mut hosts = users.iter().filter_map(|user| self.ingresses.get(user)).flat_map(|it| &it.hosts);
            hosts.any(|host| self.table.publishes(&host.name, path, backend))
        })
    }

    /// Why the Ingress's authentication server cannot be asked.
    pub(super) fn auth_problem(&self, ingress: &Compiled) -> Option<Problem> {
        let request = &ingress.extras().forward_auth.as_ref()?.request;
        let path = request.target.fixed_path();
        ingress.hosts.iter().find_map(|rules| {
            let protected = self.table.protected_route(&rules.name, &ingress.source)?;
            let host = request.host.as_deref().unwrap_or(&rules.name);
            let why = match self.table.auth_route(request, protected, host, path.unwrap_or("/")) {
                Ok(Some(_)) => return None,
                // With variables in the path, each request may find another route.
                Err(why) => format!("{why}; hint: serve {} of this host with a separate, unrestricted Ingress", path?),
                Ok(None) => self.server_problem(&ingress.ingress.key, host)?,
            };
            let message = format!("requests get 503, because auth-url cannot use {host}:{}: {why}", request.port);
            Some(Reason::RequestsRefused.problem(message))
        })
    }

    fn server_problem(&self, user: &Key, host: &str) -> Option<String> {
        let entry = self.auth_servers.0.get(user)?;
        let why = entry.problem.clone()?;
        if !entry.service.namespace.is_empty() {
            return Some(why);
        }
        let namespace = self.table.owner(host).unwrap_or("NAMESPACE");
        Some(format!("{why}. For a server in the cluster, name its Service: http://SERVICE.{namespace}.svc:PORT/PATH"))
    }
}
