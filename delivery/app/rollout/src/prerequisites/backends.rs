//! Pure: tells the databases that a pre hook connects to from the app that must wait for the hook.
//!
//! Manifests do not say which is which. A hook often names the app too, because both read the same ConfigMap, and it
//! may name its database only inside its image. So each workload is judged by several signs.

use std::collections::{BTreeMap, BTreeSet};

use apply::Key;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use distribution::app_image::is_reserved;
use semantics::databases;
use views::ServiceType;
use views::apps::v1::StatefulSet;
use views::core::v1::{ConfigMap, Container, PodSpec, Service};

use super::{choice, is_configuration, references, serves, strings, template};
use crate::conflicts;
use crate::plan::Object;

/// The last word in the name of a backend, or of its image.
const NAMES: &str = "cassandra clickhouse cockroach cockroachdb couchdb database db elasticsearch etcd influxdb kafka \
    mariadb memcached minio mongo mongodb mssql mysql nats neo4j opensearch pg pgbouncer pgpool postgis postgres \
    postgresql proxysql rabbitmq redis valkey";

/// How much a workload looks like a backend.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    Stateless,
    /// It is a StatefulSet, or has a claim.
    Stateful,
    /// Its name or image is one of [`NAMES`].
    Named,
    /// It runs a database server that [`databases`] knows.
    Server,
}

struct Candidate<'p> {
    object: &'p Object,
    likeness: Likeness,
    /// The Services that select it.
    services: BTreeSet<&'p Key>,
    /// The Services that it names.
    hosts: BTreeSet<&'p Key>,
    /// Whether an Ingress, a route or a port of the nodes leads to it.
    is_exposed: bool,
    has_hook_image: bool,
    /// Whether the App has built one of its images.
    is_built: bool,
}

impl Candidate<'_> {
    fn names(&self, other: &Self) -> bool {
        !self.hosts.is_disjoint(&other.services)
    }

    fn is_client_of(&self, other: &Self) -> bool {
        self.names(other) && (other.likeness > self.likeness || (other.likeness == self.likeness && !other.names(self)))
    }

    /// `is_named` is true if the hook, or one of its backends, has the name of one of this workload's Services.
    fn is_backend(&self, all: &[Self], is_named: bool) -> bool {
        let is_front = self.is_exposed || all.iter().any(|other| self.is_client_of(other));
        match self.likeness {
            Likeness::Server => true,
            _ if self.services.is_empty() => false,
            Likeness::Named => !(self.has_hook_image && is_front),
            _ if is_front || (self.has_hook_image && self.is_built) => false,
            // A workload that names itself probably shares its settings with the hook.
            Likeness::Stateless => is_named && !self.names(self),
            Likeness::Stateful if is_named => !(self.has_hook_image && self.names(self)),
            Likeness::Stateful => !self.has_hook_image && !self.is_built,
        }
    }
}

/// The workloads among `objects` that must be ready before the first of `hooks`, the Services that it names, and the
/// objects that are annotated to come first. `hooks` are those that have yet to run, and `running` is the live release.
pub fn backends<'p>(objects: &[&'p Object], hooks: &[&Object], running: &[&Object]) -> Vec<&'p Object> {
    let Some((&hook, pod)) = hooks.first().and_then(|hook| Some((hook, template(hook)?.spec()))) else {
        return Vec::new();
    };
    let directory = Directory::new(objects);
    let routes = objects.iter().filter(|it| it.key.kind == "Ingress" || it.key.kind.ends_with("Route"));
    let routed: BTreeSet<&str> = routes.flat_map(|route| strings(&route.body["spec"])).collect();
    let images: BTreeSet<&str> = pod.containers().iter().map(repository).collect();
    let candidates: Vec<Candidate<'p>> =
        objects.iter().filter_map(|&object| candidate(object, &directory, &images, &routed)).collect();
    // A chart's helper, such as one that makes certificates, is written to run before everything else.
    let may_name_in_image = !hook.hook.as_ref().is_some_and(|hook| hook.is_of_helm)
        || images.iter().any(|image| is_reserved(image))
        || candidates.iter().any(|it| it.has_hook_image);

    let own_hosts = directory.hosts(hook);
    let (mut hosts, mut chosen) = (own_hosts.clone(), BTreeSet::<&Key>::new());
    let mut open: Vec<&Candidate<'p>> = candidates.iter().collect();
    loop {
        let is_chosen = |it: &&Candidate<'p>| {
            let is_named = !hosts.is_disjoint(&it.services);
            choice(it.object).unwrap_or_else(|| (is_named || may_name_in_image) && it.is_backend(&candidates, is_named))
        };
        let (found, rest): (Vec<&Candidate<'p>>, Vec<&Candidate<'p>>) = open.into_iter().partition(is_chosen);
        if found.is_empty() {
            break;
        }
        hosts.extend(found.iter().flat_map(|it| it.hosts.iter().copied()));
        chosen.extend(found.iter().map(|it| &it.object.key));
        open = rest;
    }
    let is_first = |object: &&Object| {
        let is_named = own_hosts.contains(&object.key) && !is_published(object);
        choice(object).unwrap_or(is_named || chosen.contains(&object.key))
            && !disturbs(object, running)
            && (choice(object).is_some() || !hooks.iter().any(|hook| prepares_volume(hook, object)))
    };
    objects.iter().copied().filter(is_first).collect()
}

fn candidate<'p>(
    object: &'p Object,
    directory: &Directory<'p>,
    hook_images: &BTreeSet<&str>,
    routed: &BTreeSet<&str>,
) -> Option<Candidate<'p>> {
    let pod = template(object).filter(|_| object.key.group == "apps")?.spec();
    let services: Vec<&'p Object> = directory.services.values().copied().filter(|it| serves(it, object)).collect();
    let (servers, others): (Vec<Container<'_>>, Vec<Container<'_>>) =
        pod.containers().iter().partition(|container| databases::server(*container).is_some());
    let has_hook_image = others.iter().any(|container| hook_images.contains(repository(*container)));
    let is_built = others.iter().any(|container| is_reserved(container.image()));
    let is_known = |name: &str| NAMES.split(' ').any(|known| name.rsplit(['-', '/']).next() == Some(known));
    let image = pod.containers().first().map(repository).unwrap_or_default();
    // A server beside the app's own container is a sidecar.
    let likeness = if !servers.is_empty() && !has_hook_image && !is_built {
        Likeness::Server
    } else if is_known(&object.key.name) || is_known(image) || services.iter().any(|it| is_known(&it.key.name)) {
        Likeness::Named
    } else if object.key.kind == "StatefulSet" || claims(pod).next().is_some() {
        Likeness::Stateful
    } else {
        Likeness::Stateless
    };
    Some(Candidate {
        object,
        likeness,
        is_exposed: services.iter().any(|it| is_published(it) || routed.contains(it.key.name.as_str())),
        services: services.into_iter().map(|service| &service.key).collect(),
        hosts: directory.hosts(object),
        has_hook_image,
        is_built,
    })
}

/// An image's name without its tag and digest.
fn repository(container: Container<'_>) -> &str {
    let name = container.image().split('@').next().unwrap_or_default();
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

fn is_published(service: &Object) -> bool {
    matches!(Service::of(&service.body).spec().type_(), Some(ServiceType::LoadBalancer | ServiceType::NodePort))
}

fn claims(pod: PodSpec<'_>) -> impl Iterator<Item = &str> {
    pod.volumes().iter().map(|volume| volume.persistent_volume_claim().claim_name()).filter(|name| !name.is_empty())
}

/// Whether the hook mounts a claim of the workload, as one that restores or converts its files does.
fn prepares_volume(hook: &Object, workload: &Object) -> bool {
    let (Some(own), Some(other)) = (template(hook), template(workload)) else { return false };
    let templates = StatefulSet::of(&workload.body).spec().volume_claim_templates();
    claims(own.spec()).any(|claim| {
        claims(other.spec()).any(|name| name == claim)
            || templates.iter().any(|it| claim.starts_with(&format!("{}-{}-", it.metadata().name(), workload.key.name)))
    })
}

/// Whether a new workload would get the requests, ports or volumes of a running one, as after a rename.
fn disturbs(workload: &Object, running: &[&Object]) -> bool {
    let Some(pod) = template(workload).map(|template| template.spec()) else { return false };
    let is_in_the_way = |old: &&Object| {
        let is_near = old.key.group == "apps" && old.key.namespace == workload.key.namespace;
        serves(old, workload) || (is_near && template(old).is_some_and(|old| conflicts::exist(old.spec(), pod)))
    };
    running.iter().all(|old| old.key != workload.key) && running.iter().any(is_in_the_way)
}

/// Finds the names of a release's Services in text.
struct Directory<'p> {
    /// By namespace and name.
    services: BTreeMap<(&'p str, &'p str), &'p Object>,
    /// The Services that each ConfigMap and Secret names, with the entry that does.
    configured: BTreeMap<&'p Key, Vec<(&'p str, &'p Key)>>,
}

impl<'p> Directory<'p> {
    fn new(objects: &[&'p Object]) -> Self {
        let services = objects.iter().copied().filter(|object| object.is("", "Service"));
        let services = services.map(|it| ((it.key.namespace.as_str(), it.key.name.as_str()), it)).collect();
        let mut directory = Self { services, configured: BTreeMap::new() };
        for object in objects.iter().copied().filter(|object| is_configuration(object)) {
            let mut named = Vec::new();
            // A Secret has its `data` in the same place.
            for (entry, value) in ConfigMap::of(&object.body).data().iter() {
                let decoded = BASE64_STANDARD.decode(value).ok().filter(|_| object.key.kind == "Secret");
                let text = decoded.as_deref().map_or(value.into(), String::from_utf8_lossy);
                named.extend(directory.find(&text, &object.key.namespace).into_iter().map(|host| (entry, host)));
            }
            directory.configured.insert(&object.key, named);
        }
        directory
    }

    /// The Services in the variables, command lines and configuration of an object's Pods.
    fn hosts(&self, object: &Object) -> BTreeSet<&'p Key> {
        let mut hosts = BTreeSet::new();
        let Some(pod) = template(object).map(|template| template.spec()) else { return hosts };
        for container in pod.init_containers().iter().chain(pod.containers()) {
            let values = container.env().iter().map(|variable| variable.value());
            for text in values.chain(container.command()).chain(container.args()) {
                hosts.extend(self.find(text, &object.key.namespace));
            }
        }
        for reference in references::of(object) {
            let named = self.configured.get(&reference.key(object)).into_iter().flatten();
            hosts.extend(named.filter(|(entry, _)| reference.entry.is_none_or(|it| it == *entry)).map(|it| it.1));
        }
        hosts
    }

    /// Matches `db`, `db.team.svc`, and a StatefulSet's `db-0.db`, but not the path in `postgres://host/db`.
    fn find(&self, text: &str, home: &str) -> BTreeSet<&'p Key> {
        let services: &BTreeMap<(&str, &str), &'p Object> = &self.services;
        let mut found = BTreeSet::new();
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"-._/".contains(letter);
        for word in text.split(is_separator) {
            let host = word.strip_prefix("//").unwrap_or(word).split('/').next().unwrap_or_default();
            let mut labels = host.split('.');
            let (Some(first), second, third) = (labels.next(), labels.next(), labels.next()) else { continue };
            let of_pod = second.filter(|_| first.ends_with(|letter: char| letter.is_ascii_digit()));
            let names = [Some((second.unwrap_or(home), first)), of_pod.map(|name| (third.unwrap_or(home), name))];
            for name in names.into_iter().flatten() {
                found.extend(services.get(&name).copied().map(|service| &service.key));
            }
        }
        found
    }
}
