//! The peers of NetworkPolicies: those that select nothing, and the peer that would select a client.

use api::labels::{Operator, Selector};
use json::{Value, json};
use semantics::network_policy::{DNS_LABEL, Namespaces, Peer, PodPeer, SYSTEM_NAMESPACE};

use super::service;
use crate::engine::Engine;
use crate::text::{is_near, shell_word};
use crate::world::Object;

/// The label that the API server gives each namespace, with its name.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";
const INGRESS_LABEL: (&str, &str) = ("app.kubernetes.io/name", "cox-ingress");

/// The built-in Ingress is no Pod, but policies select it as this one, from whichever node it connects.
pub(crate) fn built_in_ingress() -> Object {
    let mut metadata = json!({"namespace": SYSTEM_NAMESPACE, "labels": {}});
    metadata["labels"][INGRESS_LABEL.0] = INGRESS_LABEL.1.into();
    Object::new("Pod", json!({"metadata": metadata}))
}

/// The peer that selects the Pods of `namespace` with these labels, in a policy for `isolated`.
fn with_labels(isolated: &Object, namespace: &str, labels: &Value) -> Value {
    let mut peer = json!({"podSelector": {"matchLabels": labels.clone()}});
    if namespace != isolated.namespace() {
        peer["namespaceSelector"]["matchLabels"][NAME_LABEL] = namespace.into();
    }
    peer
}

/// The peer that selects `other`, its replicas and their later revisions, in a policy for `isolated`.
pub(crate) fn of_pod(engine: &Engine<'_>, isolated: &Object, other: &Object) -> Value {
    let workload = engine.world.get(&other.key).map(|pod| engine.workload_of(pod));
    let workload = workload.filter(|it| ["Deployment", "StatefulSet", "DaemonSet"].contains(&it.kind()));
    let selected = workload.map(|it| it.as_workload().spec().selector().match_labels());
    let labels = match selected.filter(|labels| labels.iter().next().is_some()) {
        Some(labels) => labels.iter().collect(),
        None => service::own_labels(other.metadata().labels()),
    };
    let labels = labels.into_iter().map(|(label, value)| (label.to_owned(), Value::from(value)));
    with_labels(isolated, other.namespace(), &Value::Object(labels.collect()))
}

/// The peer that selects all Pods behind a Service, in a policy for `isolated`.
pub(crate) fn of_service(isolated: &Object, service: &Object) -> Value {
    with_labels(isolated, service.namespace(), service.as_service().spec().selector().json())
}

/// The peer for one IP address.
pub(crate) fn of_address(address: &str) -> Value {
    json!({"ipBlock": {"cidr": format!("{address}/{}", if address.contains(':') { 128 } else { 32 })}})
}

/// Why a peer selects no Pod.
pub(super) struct Miss {
    pub text: String,
    /// False if Pods that it selects may simply not have been created yet.
    pub is_certain: bool,
    /// The step that labels the namespace that was meant.
    pub fix: Option<String>,
}

/// `None` if the peer selects something, or if that is unknown.
pub(super) fn miss(engine: &Engine<'_>, peer: &Peer) -> Option<Miss> {
    let Peer::Pods(peer) = peer else { return None };
    let selector = match &peer.namespaces {
        Namespaces::Own(namespace) => return without_pods(engine, &[namespace.as_str()], peer),
        Namespaces::Selected(selector) => selector,
    };
    if !engine.world.covers("Namespace", "") || (selector.is_empty() && peer.pods.is_empty()) {
        return None;
    }
    let selected = engine.world.list("Namespace", None).filter(|it| selector.matches(&it.labels()));
    let selected: Vec<&str> = selected.map(Object::name).collect();
    if selected.is_empty() {
        let text = format!("no namespace has the label {selector}");
        return Some(Miss { text, is_certain: true, fix: label_namespace(engine, selector) });
    }
    let is_built_in = [DNS_LABEL, INGRESS_LABEL].into_iter().any(|(label, value)| {
        let labels = json::Map::from_iter([(label.to_owned(), Value::from(value))]);
        selected.contains(&SYSTEM_NAMESPACE) && peer.pods.matches(&Some(&labels))
    });
    // The Pods of other namespaces are not listed in every view, and all views must find the same health.
    let miss = without_pods(engine, &selected, peer).filter(|_| !is_built_in)?;
    Some(Miss { is_certain: false, ..miss })
}

/// The labels that a selector requires to have one value.
fn exact_labels(selector: &Selector) -> Vec<(&str, String)> {
    let exact = selector.requirements().iter().filter(|term| term.operator() == Operator::Equals);
    exact.map(|term| (term.key(), term.values().concat())).collect()
}

fn label_namespace(engine: &Engine<'_>, selector: &Selector) -> Option<String> {
    let labels = exact_labels(selector);
    if labels.len() < selector.requirements().len() || labels.iter().any(|(label, _)| *label == NAME_LABEL) {
        return None;
    }
    let is_meant = |namespace: &&Object| {
        labels.iter().any(|(label, value)| {
            let own = namespace.metadata().labels().get(label);
            namespace.name() == value || own.is_some_and(|own| is_near(own, value))
        })
    };
    let words: Vec<String> = labels.iter().map(|(label, value)| shell_word(&format!("{label}={value}"))).collect();
    let command = |name: &str| engine.command("", format!("label namespace {name} {} --overwrite", words.join(" ")));
    Some(match engine.world.list("Namespace", None).find(is_meant).map(Object::name) {
        Some(name) => format!("if the rule is for namespace {name}: {}", command(&shell_word(name))),
        None => format!("for each namespace that the rule is for: {}", command("NAMESPACE")),
    })
}

fn without_pods(engine: &Engine<'_>, namespaces: &[&str], peer: &PodPeer) -> Option<Miss> {
    let is_empty = |namespace: &&str| {
        engine.world.covers("Pod", namespace)
            && engine.select(namespace, &peer.pods).is_empty()
            && engine.select_templates(namespace, &peer.pods).is_empty()
    };
    if peer.pods.is_empty() || !namespaces.iter().all(is_empty) {
        return None;
    }
    let wanted = exact_labels(&peer.pods).into_iter().map(|(label, value)| (label.to_owned(), Value::from(value)));
    let (wanted, namespace) = (Value::Object(wanted.collect()), namespaces.first()?);
    let pods = engine.world.list("Pod", Some(namespace)).map(|pod| (pod, pod.metadata().labels()));
    let typo = engine.templates(namespace).into_iter().chain(pods).find_map(|(object, labels)| {
        let near = service::near_miss(views::Field::read(&wanted), labels, false).filter(|it| it.is_typo())?;
        let (label, value) = near.found?;
        Some(format!("no Pod has those labels, but {} has {label}={value}", engine.title(&object.key)))
    });
    let is_certain = typo.is_some();
    Some(Miss { text: typo.unwrap_or_else(|| format!("no Pod there has {}", peer.pods)), is_certain, fix: None })
}
