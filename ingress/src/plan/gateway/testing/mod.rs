//! Objects of the Gateway API for tests, and a [`Cluster`] that has them.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::{CONTROLLER, Findings, Inputs, Object};
use crate::plan::nodes::Node;
use crate::plan::testing::{Cluster, key};
use crate::table::gateway::{Arrival, Dispatch};

/// An object whose spec is written in YAML.
pub fn object(kind: &str, name: &str, spec: &str) -> Value {
    let (key, spec) = (key(name), serde_saphyr::from_str::<Value>(spec).unwrap());
    let namespace = if kind == "GatewayClass" { "" } else { &key.namespace };
    let metadata = json!({"namespace": namespace, "name": key.name, "uid": format!("{kind} {name}"), "generation": 1});
    json!({"kind": kind, "metadata": metadata, "spec": spec})
}

/// A Gateway of our class. A listener is by default `http` on port 80, and admits all namespaces.
pub fn gateway(name: &str, listeners: &[&str]) -> Value {
    let listener = |text: &&str| {
        let all = json!({"namespaces": {"from": "All"}});
        let mut listener = json!({"name": "http", "port": 80, "protocol": "HTTP", "allowedRoutes": all});
        let own: BTreeMap<String, Value> = serde_saphyr::from_str(&format!("{{{text}}}")).unwrap();
        own.into_iter().for_each(|(field, value)| listener[field] = value);
        listener
    };
    let mut gateway = object("Gateway", name, "{gatewayClassName: cox}");
    gateway["spec"]["listeners"] = listeners.iter().map(listener).collect();
    gateway
}

/// An HTTPRoute on the Gateway `parent`, with the rest of its spec in YAML.
pub fn route(name: &str, parent: &str, spec: &str) -> Value {
    let (mut route, parent) = (object("HTTPRoute", name, &format!("{{{spec}}}")), key(parent));
    route["spec"]["parentRefs"] = json!([{"namespace": parent.namespace, "name": parent.name}]);
    route
}

/// A route from one host and prefix to the Service `web` of its namespace.
pub fn simple(name: &str, parent: &str, url: &str) -> Value {
    let (host, path) = url.split_at(url.find('/').unwrap());
    let hostnames = if host.is_empty() { String::new() } else { format!("hostnames: ['{host}'], ") };
    let rule = format!("{{matches: [{{path: {{value: '{path}'}}}}], backendRefs: [{{name: web, port: 80}}]}}");
    route(name, parent, &format!("{hostnames}rules: [{rule}]"))
}

pub fn of_kind(kind: &str, mut route: Value) -> Value {
    route["kind"] = kind.into();
    route
}

/// A cluster with the class `cox`, a current and an outdated node, and the Service `web` in `a`, `b` and `c`.
pub struct Lab {
    pub cluster: Cluster,
    pub findings: Findings,
    objects: Vec<Value>,
    clock: i64,
}

impl Lab {
    /// The objects are created in this order.
    pub fn with(objects: impl IntoIterator<Item = Value>) -> Self {
        let node = |(ip, serves_gateways): (&str, bool)| {
            let internal = vec![ip.parse().unwrap()];
            Arc::new(Node { internal, takes_traffic: true, serves_gateways, ..Node::default() })
        };
        let nodes = [("192.0.2.1", true), ("192.0.2.2", false)].map(node).into();
        let findings = Findings { nodes, ..Findings::default() };
        let mut lab = Self { cluster: Cluster::default(), findings, objects: Vec::new(), clock: 0 };
        for name in ["a/web", "b/web", "c/web"] {
            lab.cluster.endpoints(name, &["10.0.0.1:8080".parse().unwrap()]);
        }
        lab.apply(object("GatewayClass", "cox", &format!("{{controllerName: {CONTROLLER}}}")));
        objects.into_iter().for_each(|object| lab.apply(object));
        lab
    }

    /// Creates or replaces an object. One without a kind is an Ingress.
    pub fn apply(&mut self, mut object: Value) {
        if object["kind"].is_null() {
            self.cluster.apply(object);
            return;
        }
        self.clock += 1;
        let old = self.objects.iter().position(|old| old["metadata"]["uid"] == object["metadata"]["uid"]);
        let created = old.map(|index| self.objects.remove(index)["metadata"]["creationTimestamp"].take());
        let now = jiff::Timestamp::from_second(self.clock).unwrap().to_string();
        object["metadata"]["creationTimestamp"] = created.unwrap_or(now.into());
        self.objects.push(object);
        self.plan();
    }

    pub fn delete(&mut self, name: &str) {
        self.objects.retain(|object| !is_named(object, name));
        self.plan();
    }

    pub fn plan(&mut self) {
        let objects =
            self.objects.iter().map(|object| Arc::new(Object::parse(&object.clone().into()).unwrap())).collect();
        let namespaces = ["a", "b", "c"].map(|name| (name.to_owned(), [("team".to_owned(), name.to_owned())].into()));
        self.cluster.planner.set_gateway_inputs(Inputs { objects, namespaces: namespaces.into() });
        self.cluster.planner.set_gateway_findings(Some(self.findings.clone()));
        self.cluster.finish();
    }

    /// Writes the statuses that are due, as the leader does, and returns how many there were.
    pub fn write_statuses(&mut self, now: &str) -> usize {
        let changes = self.cluster.planner.gateway_statuses(now);
        for (changed, status) in &changes {
            let object = self.objects.iter_mut().find(|object| object["metadata"]["uid"] == *changed.uid);
            object.unwrap()["status"] = status.clone().into();
        }
        self.plan();
        changes.len()
    }

    pub fn status(&mut self, name: &str) -> Value {
        self.write_statuses("then");
        self.objects.iter().find(|object| is_named(object, name)).unwrap()["status"].clone()
    }

    /// The reasons of the conditions that report a fault in an object's status, as `TYPE=REASON`.
    pub fn faults(&mut self, name: &str) -> String {
        let status = self.status(name);
        let entries = ["listeners", "parents", "ancestors"].into_iter().flat_map(|field| list(&status[field]));
        let conditions: Vec<&Value> =
            [&status].into_iter().chain(entries).flat_map(|it| list(&it["conditions"])).collect();
        assert!(!conditions.is_empty(), "{name} has no status");
        let faults = conditions.iter().filter(|it| it["reason"] != it["type"] || it["status"] == "False");
        let faults =
            faults.filter(|it| it["reason"] != "NoConflicts").map(|it| format!("{}={}", it["type"], it["reason"]));
        faults.collect::<Vec<_>>().join(" ").replace('"', "")
    }

    /// Checks where each `[METHOD ]HOST[:PORT]/PATH[ HEADER=VALUE]` leads: to `NAMESPACE/NAME` of a route or an
    /// Ingress, with a port of its Service other than 80, or to a status.
    #[track_caller]
    pub fn expect(&self, cases: &[(&str, &str)]) {
        let table = self.cluster.table.load();
        for (text, expected) in cases {
            let mut words = text.split(' ').peekable();
            let method = words.next_if(|word| !word.contains('/')).unwrap_or("GET");
            let request = http::Request::builder().method(method).uri(format!("http://{}", words.next().unwrap()));
            let request = words.filter_map(|it| it.split_once('=')).fold(request, |all, it| all.header(it.0, it.1));
            let (request, ()) = request.body(()).unwrap().into_parts();
            let arrival = Arrival { port: request.uri.port_u16().unwrap_or(80), listener: None };
            let actual = match table.dispatch(arrival, request.uri.host().unwrap(), request.uri.path(), &request) {
                Dispatch::Serve(found) if found.route.options.refuse => "503".to_owned(),
                Dispatch::Serve(found) => {
                    let (source, port) = (&found.route.source, found.route.backend.name.rsplit(':').next().unwrap());
                    let name = format!("{}/{}", source.namespace, source.name.rsplit('/').next().unwrap());
                    if matches!(port, "80" | "") { name } else { format!("{name}:{port}") }
                }
                Dispatch::Fail(..) => "500".to_owned(),
                Dispatch::Misdirected => "421".to_owned(),
                Dispatch::NotFound => "404".to_owned(),
            };
            assert_eq!(actual, *expected, "{text}");
        }
    }

    /// The Secrets and ConfigMaps that nodes get.
    pub fn copied(&self) -> Vec<String> {
        self.cluster.planner.secrets().map(|secret| secret.key.to_string()).collect()
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn is_named(object: &Value, name: &str) -> bool {
    object["metadata"]["uid"].as_str().unwrap().split_once(' ').unwrap().1 == name
}
