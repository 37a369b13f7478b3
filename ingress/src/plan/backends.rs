//! The backends that Ingresses use, and their endpoints.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::NamespacedName;
pub use component_flags::ingress::BackendKind;
use demand::Mode;
use reasons::ingress::HINT;
use util::addresses::Local;
use util::shrink;

use super::Objects;
use super::model::{Key, Port, Service, ServicePort, Slice, Target};
use super::problem::{Problem, Reason};
use crate::table::rollout::Marked;
use crate::table::{Autoscaled, Backend};

/// The canaries of one Service. Each request to an old endpoint is counted for each, so further ones count as old.
const MAX_CANARIES: usize = 8;

fn kind_of(ip: IpAddr) -> Option<BackendKind> {
    Local::of(ip).map(|kind| match kind {
        Local::Loopback => BackendKind::Loopback,
        Local::Link => BackendKind::LinkLocal,
    })
}

fn refusal(kind: BackendKind) -> String {
    format!("{kind} backends are refused{HINT}start the servers with --ingress-allow-backends {kind}")
}

struct Entry {
    port: Port,
    backend: Arc<Backend>,
    users: BTreeSet<Key>,
    problem: Option<(Reason, String)>,
}

/// One [`Backend`] for each Service port in use.
#[derive(Default)]
pub(super) struct Backends {
    by_service: HashMap<NamespacedName, Vec<Entry>>,
    pub allowed: Vec<BackendKind>,
}

fn service_key(user: &Key, name: &str) -> NamespacedName {
    NamespacedName { namespace: user.namespace.clone(), name: name.to_owned() }
}

impl Backends {
    /// The backend for a target of the Ingress `user`.
    pub fn acquire(&mut self, user: &Key, target: &Target, objects: &dyn Objects) -> Arc<Backend> {
        let (name, port) = match target {
            Target::Service { name, port } => (name, port),
            Target::Resource { kind } => return Arc::new(Backend::new(format!("{}/{kind}", user.namespace))),
        };
        let key = service_key(user, name);
        let entries = self.by_service.entry(key.clone()).or_default();
        if let Some(entry) = entries.iter_mut().find(|entry| entry.port == *port) {
            entry.users.insert(Arc::clone(user));
            return Arc::clone(&entry.backend);
        }
        let backend = Arc::new(Backend::new(format!("{}/{name}:{port}", user.namespace)));
        let users = BTreeSet::from([Arc::clone(user)]);
        let problem = fill_unless_refused(&backend, &key, port, objects, &self.allowed);
        entries.reserve_exact(1);
        entries.push(Entry { port: port.clone(), backend: Arc::clone(&backend), users, problem });
        backend
    }

    /// Notes that `user` no longer has this target.
    pub fn release(&mut self, user: &Key, target: &Target) {
        let Target::Service { name, port } = target else { return };
        let key = service_key(user, name);
        let Some(entries) = self.by_service.get_mut(&key) else { return };
        entries.retain_mut(|entry| entry.port != *port || !(entry.users.remove(user) && entry.users.is_empty()));
        if entries.is_empty() {
            shrink::remove(&mut self.by_service, &key);
        }
    }

    /// Updates the endpoints of a Service's backends, and adds the Ingresses whose problems changed to `affected`.
    pub fn refresh(&mut self, service: &NamespacedName, objects: &dyn Objects, affected: &mut BTreeSet<Key>) {
        for entry in self.by_service.get_mut(service).into_iter().flatten() {
            let problem = fill_unless_refused(&entry.backend, service, &entry.port, objects, &self.allowed);
            if problem != entry.problem {
                entry.problem = problem;
                affected.extend(entry.users.iter().cloned());
            }
        }
    }

    pub fn services(&self) -> impl Iterator<Item = &NamespacedName> {
        self.by_service.keys()
    }

    /// The backends that lead to a port of a Service, with the Ingresses that use each.
    pub fn of_port(
        &self,
        service: &NamespacedName,
        number: u16,
        objects: &dyn Objects,
    ) -> impl Iterator<Item = (&Arc<Backend>, &BTreeSet<Key>)> {
        let (entries, service) = (self.by_service.get(service).into_iter().flatten(), objects.service(service));
        let has_number = move |entry: &&Entry| {
            service.as_ref().and_then(|it| declared_port(it, &entry.port)).is_some_and(|port| port.number == number)
        };
        entries.filter(has_number).map(|entry| (&entry.backend, &entry.users))
    }

    pub fn problem(&self, user: &Key, target: &Target) -> Option<Problem> {
        let (reason, message) = match target {
            Target::Resource { kind } => {
                (Reason::InvalidBackend, format!("cannot use a {kind} as a backend: only Services are supported"))
            }
            Target::Service { name, port } => {
                let entry = self.by_service.get(&service_key(user, name))?.iter().find(|entry| entry.port == *port)?;
                let (reason, why) = entry.problem.as_ref()?;
                (*reason, format!("cannot use port {port} of Service {name}: {why}"))
            }
        };
        Some(reason.problem(message))
    }
}

/// As [`fill`], but a Service that asks for an access restriction gets no endpoints.
fn fill_unless_refused(
    backend: &Backend,
    service: &NamespacedName,
    port: &Port,
    objects: &dyn Objects,
    allowed: &[BackendKind],
) -> Option<(Reason, String)> {
    if let Some(refusal) = objects.service(service).and_then(|service| service.refusal.clone()) {
        backend.update(Vec::new(), Vec::new(), None);
        return Some((Reason::RequestsRefused, refusal.into()));
    }
    fill(backend, service, port, objects, allowed).map(|why| (Reason::InvalidBackend, why))
}

/// Sets a backend's endpoints, and returns why some or all cannot be used.
pub(super) fn fill(
    backend: &Backend,
    service: &NamespacedName,
    port: &Port,
    objects: &dyn Objects,
    allowed: &[BackendKind],
) -> Option<String> {
    let slices = objects.slices(service);
    let mode = slices.iter().filter_map(|slice| slice.mode).max();
    let (mut addresses, mut problem) = match endpoints(service, port, objects, allowed, mode) {
        Ok(addresses) => (addresses, None),
        Err(why) => (Vec::new(), Some(why)),
    };
    addresses.retain_mut(|address| {
        address.set_ip(address.ip().to_canonical());
        let refused = kind_of(address.ip()).filter(|kind| !allowed.contains(kind));
        problem = problem.take().or(refused.map(refusal));
        refused.is_none()
    });
    // A dual-stack Pod is one endpoint, not two.
    if addresses.iter().any(SocketAddr::is_ipv4) {
        addresses.retain(SocketAddr::is_ipv4);
    }
    // No Pod would help a backend that has a problem.
    let mode = mode.map(|mode| if problem.is_some() { Mode::Measure } else { mode });
    let capacity = || slices.iter().filter_map(|slice| slice.capacity).max();
    let autoscaled = mode.map(|mode| Autoscaled { mode, capacity: capacity(), meter: objects.meter(service) });
    let canaries = canaries(service, &slices, &addresses, objects);
    backend.update(addresses, canaries, autoscaled);
    problem
}

/// The canaries that a Service's slices name, each with those of `addresses` that are its own.
fn canaries(
    service: &NamespacedName,
    slices: &[Arc<Slice>],
    addresses: &[SocketAddr],
    objects: &dyn Objects,
) -> Vec<Marked> {
    let mut by_id: BTreeMap<&str, BTreeSet<IpAddr>> = BTreeMap::new();
    for mark in slices.iter().flat_map(|slice| &slice.canaries) {
        by_id.entry(&mark.id).or_default().insert(mark.address);
    }
    let marked = |(id, own): (&str, BTreeSet<IpAddr>)| Marked {
        tally: objects.tally(&service.namespace, id),
        addresses: addresses.iter().copied().filter(|address| own.contains(&address.ip())).collect(),
    };
    by_id.into_iter().take(MAX_CANARIES).map(marked).collect()
}

fn declared_port<'a>(service: &'a Service, port: &Port) -> Option<&'a ServicePort> {
    service.ports.iter().find(|declared| match port {
        Port::Number(number) => i32::from(declared.number) == *number,
        Port::Name(name) => declared.name == *name,
        Port::First => true,
    })
}

fn endpoints(
    key: &NamespacedName,
    port: &Port,
    objects: &dyn Objects,
    allowed: &[BackendKind],
    mode: Option<Mode>,
) -> Result<Vec<SocketAddr>, String> {
    const NO_PORT: &str = "the Service has no such TCP port";
    // An address or a host in `auth-url` leads wherever an ExternalName could, so it has the same limits.
    if let (Port::Number(number), "") = (port, key.namespace.as_str()) {
        let address = key.name.parse().ok();
        let kind = address.and_then(kind_of).unwrap_or(BackendKind::ExternalName);
        if !allowed.contains(&kind) {
            return Err(refusal(kind));
        }
        let addresses = address.map_or_else(|| objects.resolve(&key.name), |address| Ok(vec![address]))?;
        let number = u16::try_from(*number).map_err(|_| NO_PORT)?;
        return Ok(addresses.into_iter().map(|ip| SocketAddr::new(ip, number)).collect());
    }
    let service = objects.service(key).ok_or("the Service does not exist")?;
    let declared = declared_port(&service, port);
    if let Some(name) = &service.external_name {
        if !allowed.contains(&BackendKind::ExternalName) {
            return Err(refusal(BackendKind::ExternalName));
        }
        // Such a Service need not declare its ports.
        let number = match port {
            Port::Number(number) => u16::try_from(*number).ok(),
            Port::Name(_) | Port::First => declared.map(|declared| declared.number),
        };
        let number = number.ok_or(NO_PORT)?;
        return Ok(objects.resolve(name)?.into_iter().map(|ip| SocketAddr::new(ip, number)).collect());
    }
    let name = &declared.ok_or(NO_PORT)?.name;
    let slices = objects.slices(key);
    let addresses = |select: fn(&Slice) -> &[IpAddr]| -> Vec<SocketAddr> {
        let with_port = slices.iter().filter_map(|slice| Some((slice, slice.ports.iter().find(|p| p.name == *name)?)));
        with_port.flat_map(|(slice, port)| select(slice).iter().map(|ip| SocketAddr::new(*ip, port.number))).collect()
    };
    let (mut ready, mut terminating) = (addresses(|slice| &slice.ready), addresses(|slice| &slice.terminating));
    let down = objects.down();
    let filter = down.for_service(ready.iter().chain(&terminating).map(SocketAddr::ip));
    for addresses in [&mut ready, &mut terminating] {
        addresses.retain(|address| !filter.excludes(address.ip()));
    }
    // As the service proxy does, fall back on Pods that are shutting down, unless requests can wait for a new one.
    Ok(if ready.is_empty() && mode != Some(Mode::Wake) { terminating } else { ready })
}
