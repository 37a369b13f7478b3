//! A cluster in memory for tests of the plan and the proxy.
#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::NamespacedName;
use client::down_endpoints::DownEndpoints;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1 as networking;
use serde_json::{Value, json};

use super::model::{Ingress, Service, Slice};
use super::secrets::{Credential, Data, SecretRef, Usage};
use super::{BackendKind, Objects, Planner, Reason, Update};
use crate::table::rollout::{Tallies, Tally};
use crate::table::{Route, SharedTable, normalize};

/// `NAMESPACE/NAME`, or a name in the namespace `a`.
pub fn key(text: &str) -> NamespacedName {
    let (namespace, name) = text.split_once('/').unwrap_or(("a", text));
    NamespacedName::new(namespace, name)
}

/// An Ingress. Each rule is `HOST TYPE PATH SERVICE[:PORT]`, with `-` for no host. The default port is 80.
pub fn ingress(name: &str, rules: &[&str]) -> Value {
    let rule = |rule: &&str| {
        let words: Vec<&str> = rule.split(' ').collect();
        let kind = if words[1] == "Any" { "ImplementationSpecific" } else { words[1] };
        let paths = json!([{"pathType": kind, "path": words[2], "backend": backend(words[3])}]);
        json!({"host": words[0].trim_start_matches('-'), "http": {"paths": paths}})
    };
    let (key, rules) = (key(name), rules.iter().map(rule).collect::<Vec<_>>());
    json!({"metadata": {"namespace": key.namespace, "name": key.name, "uid": name}, "spec": {"rules": rules}})
}

fn backend(text: &str) -> Value {
    let (name, port) = text.split_once(':').unwrap_or((text, "80"));
    let port = port.parse::<u16>().map_or_else(|_| json!({"name": port}), |number| json!({"number": number}));
    json!({"service": {"name": name, "port": port}})
}

/// Additions to an [`ingress`].
pub trait With {
    /// A name without a slash gets the prefix of ingress-nginx.
    fn annotated(self, annotations: &[(&str, &str)]) -> Self;
    fn default_backend(self, service: &str) -> Self;
    fn tls(self, hosts: &[&str], secret: &str) -> Self;
}

impl With for Value {
    fn annotated(mut self, annotations: &[(&str, &str)]) -> Self {
        for (name, value) in annotations {
            let prefix = if name.contains('/') { "" } else { "nginx.ingress.kubernetes.io/" };
            self["metadata"]["annotations"][format!("{prefix}{name}")] = json!(value);
        }
        self
    }

    fn default_backend(mut self, service: &str) -> Self {
        self["spec"]["defaultBackend"] = backend(service);
        self
    }

    fn tls(mut self, hosts: &[&str], secret: &str) -> Self {
        self["spec"]["tls"] = json!([{"hosts": hosts, "secretName": secret}]);
        self
    }
}

pub fn data(entries: &[(&str, &str)]) -> Data {
    entries.iter().map(|(key, value)| ((*key).to_owned(), value.as_bytes().to_vec())).collect()
}

/// The data of a TLS Secret with a self-signed certificate.
pub fn certificate(host: &str) -> Data {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    data(&[("tls.crt", &made.cert.pem()), ("tls.key", &made.signing_key.serialize_pem())])
}

#[derive(Default)]
pub struct Store {
    services: HashMap<NamespacedName, Arc<Service>>,
    slices: HashMap<NamespacedName, Arc<Slice>>,
    pub down: DownEndpoints,
    demand: demand::Ledger,
    pub tallies: Tallies,
    /// The annotation that marks canaries, for the slices that are set from now on.
    pub marks: Option<&'static str>,
    credentials: HashMap<String, Arc<Credential>>,
}

impl Objects for Store {
    fn service(&self, key: &NamespacedName) -> Option<Arc<Service>> {
        self.services.get(key).cloned()
    }

    fn slices(&self, service: &NamespacedName) -> Vec<Arc<Slice>> {
        self.slices.get(service).cloned().into_iter().collect()
    }

    fn down(&self) -> Arc<DownEndpoints> {
        Arc::new(self.down.clone())
    }

    fn meter(&self, service: &NamespacedName) -> Arc<demand::Meter> {
        self.demand.meter(&service.namespace, &service.name)
    }

    fn tally(&self, namespace: &str, id: &str) -> Arc<Tally> {
        self.tallies.of(namespace, id)
    }

    fn credential(&self, copy: &str) -> Option<Arc<Credential>> {
        self.credentials.get(copy).cloned()
    }

    /// Tests use addresses as names.
    fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, String> {
        Ok(vec![name.parse().map_err(|_| format!("cannot resolve {name}"))?])
    }
}

#[derive(Default)]
pub struct Cluster {
    pub planner: Planner,
    pub store: Store,
    pub table: SharedTable,
}

impl Cluster {
    /// A cluster in which these Ingresses were created in this order.
    pub fn with(ingresses: impl IntoIterator<Item = Value>) -> Self {
        let mut cluster = Self::default();
        for ingress in ingresses {
            cluster.apply(ingress);
        }
        cluster
    }

    /// Finishes the plan. The returned update keeps its table.
    pub fn finish(&mut self) -> Update {
        let update = self.planner.finish(&self.store);
        if let Some(table) = &update.table {
            self.table.store(Arc::new(table.clone()));
        }
        update
    }

    pub fn apply(&mut self, ingress: Value) -> Update {
        let ingress: networking::Ingress = serde_json::from_value(ingress).unwrap();
        self.planner.set_ingress(Arc::new(Ingress::from(ingress)), &self.store);
        self.finish()
    }

    pub fn delete(&mut self, name: &str) -> Update {
        self.planner.remove_ingress(&Arc::new(key(name)));
        self.finish()
    }

    pub fn allow(&mut self, kinds: &[BackendKind]) {
        self.planner.allow(kinds, &self.store);
    }

    /// Sets a Service's spec and its one EndpointSlice.
    pub fn service(&mut self, name: &str, spec: Value, ports: Value, endpoints: Value) -> Update {
        let key = key(name);
        let labels = json!({"kubernetes.io/service-name": key.name});
        let metadata = json!({"namespace": key.namespace, "name": key.name, "labels": labels});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
        let mut slice: EndpointSlice = serde_json::from_value(slice).unwrap();
        slice.metadata.annotations = self.store.marks.map(|it| [(canary::marks::ANNOTATION.into(), it.into())].into());
        self.store.slices.insert(key, Arc::new(slice.into()));
        self.set_service(json!({"metadata": metadata, "spec": spec}))
    }

    /// Sets a Service, and leaves its EndpointSlice.
    pub fn set_service(&mut self, service: Value) -> Update {
        let service = Service::from(serde_json::from_value::<core::Service>(service).unwrap());
        let key = service.key.clone();
        self.store.services.insert(key.clone(), Arc::new(service));
        self.planner.service_changed(&key, &self.store);
        self.finish()
    }

    /// A Service whose port 80, named `http`, leads to these addresses. They must have the same port.
    pub fn endpoints(&mut self, name: &str, addresses: &[SocketAddr]) -> Update {
        let spec = json!({"ports": [{"name": "http", "port": 80}]});
        let ports = json!([{"name": "http", "port": addresses.first().map(SocketAddr::port)}]);
        let endpoints = addresses.iter().map(|address| json!({"addresses": [address.ip()]})).collect();
        self.service(name, spec, ports, endpoints)
    }

    /// Copies a Secret as the leader does. An unusable one removes the copy.
    pub fn secret(&mut self, name: &str, usage: Usage, data: &Data) {
        let key = key(name);
        let reference = SecretRef::new(&key.namespace, &key.name, usage);
        match reference.extract(Some(data)) {
            Ok(copy) => self.store.credentials.insert(reference.copy.clone(), Credential::parse(&copy).unwrap().into()),
            Err(_) => self.store.credentials.remove(&reference.copy),
        };
        self.planner.credential_changed(&reference.copy);
        self.finish();
    }

    /// The route for `HOST/PATH`.
    pub fn route(&self, url: &str) -> Option<Arc<Route>> {
        let (host, path) = url.split_at(url.find('/').unwrap());
        self.table.load().lookup(host, &normalize(path).unwrap()).map(|found| Arc::clone(found.route))
    }

    /// Checks where each `HOST/PATH` leads: to `NAMESPACE/SERVICE`, `404` or `refused`.
    #[track_caller]
    pub fn expect(&self, cases: &[(&str, &str)]) {
        for (url, expected) in cases {
            let route = self.route(url);
            let actual = route.as_ref().map_or("404", |route| match route.backend.name.split_once(':') {
                Some((service, _)) if !route.options.refuse => service,
                _ => "refused",
            });
            assert_eq!(actual, *expected, "{url}");
        }
    }

    /// The messages of an Ingress's problems of one kind.
    pub fn problems(&self, name: &str, reason: Reason) -> Vec<String> {
        let problems = self.planner.problems(&Arc::new(key(name)), &self.store, 1_800_000_000).into_iter();
        problems.filter(|problem| problem.reason == reason).map(|problem| problem.message).collect()
    }

    /// Checks that an Ingress has exactly one problem of this kind, which contains `text`.
    #[track_caller]
    pub fn expect_problem(&self, name: &str, reason: Reason, text: &str) {
        let problems = self.problems(name, reason);
        assert!(matches!(&problems[..], [only] if only.contains(text)), "{name}: {problems:?} lacks {text:?}");
    }
}
