//! Services with a `Local` traffic policy, whose connections are dropped on the nodes that have none of their Pods.

use std::collections::BTreeSet;

use views::ServiceType;

use super::{SETTLE, pod, service};
use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::inside::names_service;
use crate::text::enumerate;
use crate::world::Object;

views::view! {
    struct Service<'a> {
        spec: Spec<'a>,
    }

    struct Spec<'a> {
        internal_traffic_policy: Option<Policy> = "internalTrafficPolicy",
        external_traffic_policy: Option<Policy> = "externalTrafficPolicy",
    }
}

views::names! {
    enum Policy { Local }
}

fn node_of(pod: &Object) -> &str {
    pod.as_pod().spec().node_name()
}

/// The nodes with a Pod of the Service. One that is not ready counts too, since it has a cause of its own.
fn served<'w>(engine: &Engine<'w>, service: &Object) -> BTreeSet<&'w str> {
    let pods = engine.pods_of(&service.key).into_iter().filter(|pod| pod::is_active(pod));
    pods.map(node_of).filter(|node| !node.is_empty()).collect()
}

fn is_local(service: &Object) -> bool {
    service::has_cluster_ip(service) && Service::of(service).spec().internal_traffic_policy() == Some(Policy::Local)
}

fn is_left_out(client: &Object, served: &BTreeSet<&str>) -> bool {
    !served.is_empty() && !node_of(client).is_empty() && !served.contains(node_of(client))
}

fn to_cluster(engine: &Engine<'_>, service: &Object, field: &str) -> String {
    engine.command_on("patch", &service.key, &format!(r#"-p '{{"spec":{{"{field}":"Cluster"}}}}'"#))
}

/// `subject` is concerned because the Service cannot be reached from the nodes `unserved`.
fn internal(engine: &Engine<'_>, subject: &Object, service: &Object, unserved: &str) -> Cause {
    let title = engine.title(&service.key);
    let text = format!("{title} has internalTrafficPolicy: Local, and no Pod on node {unserved}");
    let command = to_cluster(engine, service, "internalTrafficPolicy");
    Cause::broken(subject, Reason::NoLocalEndpoints, text)
        .detail(format!("only clients on node {} reach it", enumerate(served(engine, service))))
        .suggest(format!("if clients may use a Pod on another node: {command}"))
}

/// Why `client` cannot connect to a Service from its node.
pub(crate) fn of_client(engine: &Engine<'_>, client: &Object, service: &Object) -> Option<Cause> {
    (is_local(service) && is_left_out(client, &served(engine, service)))
        .then(|| internal(engine, client, service, node_of(client)))
}

/// The nodes that do not serve a Service with ready Pods. That is a problem only if one of its clients runs there.
pub(super) fn of_service(engine: &Engine<'_>, service: &Object) -> Vec<Cause> {
    // A load balancer sends nothing to such nodes.
    let has_local_ports = service.as_service().spec().type_() == Some(ServiceType::NodePort)
        && Service::of(service).spec().external_traffic_policy() == Some(Policy::Local);
    if !is_local(service) && !has_local_ports {
        return Vec::new();
    }
    let served = served(engine, service);
    let nodes = engine.world.list("Node", None).filter(|node| node.as_node().is_ready()).map(Object::name);
    let unserved = enumerate(nodes.filter(|node| !served.contains(node)));
    let mut causes = Vec::new();
    if is_local(service) {
        let mut pods = engine.world.list("Pod", Some(service.namespace())).filter(|pod| pod::is_active(pod));
        let is_client = |pod: &&Object| {
            is_left_out(pod, &served) && engine.has_lasted(pod.created(), SETTLE) && names_service(pod, service)
        };
        if let Some(client) = pods.find(is_client) {
            let user = format!("{} runs there, and refers to it", engine.title(&engine.workload_of(client).key));
            causes.push(internal(engine, service, service, node_of(client)).detail(user).at_most(Health::Degraded));
        } else if !unserved.is_empty() {
            causes.push(internal(engine, service, service, &unserved).at_most(Health::Notice));
        }
    }
    if has_local_ports && !unserved.is_empty() {
        let text = format!("it has externalTrafficPolicy: Local, so its node ports are closed on node {unserved}");
        let command = to_cluster(engine, service, "externalTrafficPolicy");
        let cause = Cause::notice(service, Reason::NoLocalEndpoints, text)
            .suggest(format!("if the app need not see its clients' addresses: {command}"));
        causes.push(cause.suggest(format!("connect only to node {}", enumerate(&served))));
    }
    causes
}
