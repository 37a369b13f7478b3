//! Why a Service does not lead to a Pod: its selector, its Pods, its ports and the policies in between.

use std::collections::BTreeMap;

use api::labels::Selector;
use views::core::v1::ServicePort;
use views::discovery::v1::EndpointSlice;
use views::{IntOrString, ServiceType};

use super::listeners::{self, Verdict};
use super::{SETTLE, VERY_SLOW, WORKLOADS, network_policy, pod, sleep, traffic_policy};
use crate::cause::{Cause, Health, Reason, Topic, group, worst};
use crate::containers::{ProbeKind, containers, probe_port};
use crate::engine::Engine;
use crate::evidence::Need;
use crate::kinds::{EventExt as _, non_empty, or_tcp};
use crate::lookups::Labels;
use crate::text::{count, digits, enumerate, is_near, shell_word};
use crate::world::Object;

/// `None` for a Service whose endpoints are not selected from Pods.
pub(crate) fn selector(service: &Object) -> Option<Selector> {
    let labels = service.as_service().spec().selector().json().as_object().filter(|labels| !labels.is_empty())?;
    (service.as_service().spec().type_() != Some(ServiceType::ExternalName)).then(|| Selector::from_map(labels))
}

/// Whether traffic goes through the Service's own ports.
pub(crate) fn has_cluster_ip(service: &Object) -> bool {
    service.as_service().spec().type_() != Some(ServiceType::ExternalName)
        && service.as_service().spec().cluster_ip() != "None"
}

/// Builds the list that [`Engine::templates`] caches.
pub(crate) fn templates<'w>(engine: &Engine<'w>, namespace: &str) -> Vec<(&'w Object, Labels<'w>)> {
    let is_top = |it: &&Object| it.controller().is_none_or(|owner| !["Deployment", "CronJob"].contains(&&*owner.kind));
    let workloads = WORKLOADS.iter().flat_map(|kind| engine.world.list(kind, Some(namespace))).filter(is_top);
    let cron_jobs = engine.world.list("CronJob", Some(namespace));
    let cron_jobs =
        cron_jobs.map(|it| (it, it.as_cron_job().spec().job_template().spec().template().metadata().labels()));
    workloads.map(|it| (it, it.as_workload().spec().template().metadata().labels())).chain(cron_jobs).collect()
}

/// The workloads and bare Pods that the Service selects. A workload counts even while it has no Pods.
pub(crate) fn backends<'w>(engine: &Engine<'w>, service: &Object) -> Vec<&'w Object> {
    let Some(selector) = selector(service) else { return Vec::new() };
    let pods = engine.select(service.namespace(), &selector).into_iter().filter(|pod| !pod::has_ended(pod));
    let mut found: BTreeMap<_, _> = pods.map(|pod| engine.workload_of(pod)).map(|it| (&it.key, it)).collect();
    if found.is_empty() {
        let workloads = engine.select_templates(service.namespace(), &selector);
        found.extend(workloads.into_iter().map(|workload| (&workload.key, workload)));
    }
    found.into_values().collect()
}

pub(super) fn diagnose<'w>(engine: &Engine<'w>, service: &'w Object) -> Cause {
    let title = engine.title(&service.key);
    let mut state = match selector(service) {
        Some(_) if !engine.world.covers("Pod", service.namespace()) => {
            Cause::notice(service, Reason::NotReadable, format!("{title} selects Pods, which cannot be read"))
        }
        Some(selector) => selecting(engine, service, &selector),
        None if service.as_service().spec().type_() == Some(ServiceType::ExternalName) => Cause::state(
            service,
            format!("{title} is an alias for {}", service.as_service().spec().external_name()),
            Vec::new(),
        ),
        None => without_selector(engine, service),
    };
    if let Some(cause) = load_balancer(engine, service) {
        state = state.at_least(cause.health).because([cause]);
    }
    state
}

fn selecting<'w>(engine: &Engine<'w>, service: &'w Object, selector: &Selector) -> Cause {
    let title = engine.title(&service.key);
    let pods: Vec<&Object> =
        engine.select(service.namespace(), selector).into_iter().filter(|it| pod::is_active(it)).collect();
    let ready: Vec<&Object> = pods.iter().copied().filter(|pod| pod::is_ready(pod)).collect();
    let backends = backends(engine, service);
    let mut causes = group(backends.iter().filter_map(|backend| engine.diagnose(backend)));
    let Some(example) = ready.iter().max_by_key(|pod| pod.created()) else {
        if backends.is_empty() {
            let provided = provided_endpoints(engine, service);
            if provided > 0 {
                return Cause::state(service, format!("{title} has {}", count(provided, "ready endpoint")), Vec::new());
            }
            causes.push(mismatch(engine, service, selector));
        }
        let mut state = Cause::state(service, format!("{title} has no ready endpoints"), causes);
        if state.health.is_problem() {
            state.health = Health::Broken;
            return state;
        }
        return sleep::of_service(engine, service, &backends, state);
    };
    // Pods that are starting or were restarted do not concern the Service while others serve.
    causes.retain(|cause| cause.health.is_problem());
    let partial = worst(&causes).min(Health::Degraded);
    let policies = [network_policy::of_service(engine, service, example), traffic_policy::of_service(engine, service)];
    let unreachable: Vec<Cause> = [ports(engine, service, &ready, example), policies.concat()].concat();
    let health = worst(&unreachable).max(partial);
    let endpoints = match ready.len() {
        _ if ready.len() < pods.len() => format!("{} of {} endpoints ready", ready.len(), pods.len()),
        all => count(all, "ready endpoint"),
    };
    let but = match worst(&unreachable) {
        Health::Degraded if unreachable.iter().any(|it| it.reason == Reason::NotListening) => ", but some fail",
        Health::Degraded if unreachable.iter().any(|it| it.reason == Reason::NoLocalEndpoints) => {
            ", but not for every client"
        }
        health if health.is_problem() => ", but traffic does not reach the app",
        _ => "",
    };
    Cause::new(service, health, Reason::State, format!("{title} has {endpoints}{but}"))
        .because(unreachable)
        .because(causes)
}

/// Counts the ready endpoints that do not come from the selector, such as the nodes' DNS servers behind kube-dns.
fn provided_endpoints(engine: &Engine<'_>, service: &Object) -> usize {
    let slices = engine.slices_of(service).into_iter().filter(|slice| {
        let manager = slice.metadata().labels().get("endpointslice.kubernetes.io/managed-by");
        manager != Some("endpointslice-controller.k8s.io")
    });
    let endpoints = slices.flat_map(|slice| EndpointSlice::of(slice).endpoints());
    endpoints.filter(|endpoint| endpoint.conditions().ready() != Some(false)).count()
}

/// The selector matches nothing. Looks for the Pod or workload that it was meant for.
fn mismatch(engine: &Engine<'_>, service: &Object, selector: &Selector) -> Cause {
    let pods = engine.world.list("Pod", Some(service.namespace()));
    let pods = pods.filter(|pod| pod::is_active(pod) && pod.controller().is_none());
    let mut candidates = engine.templates(service.namespace());
    candidates.extend(pods.map(|pod| (pod, pod.metadata().labels())));
    let nearest = candidates.iter().copied().filter_map(|(object, labels)| {
        Some((near_miss(service.as_service().spec().selector(), labels, object.name() == service.name())?, object))
    });
    let cause = Cause::broken(service, Reason::SelectorMismatch, format!("its selector {selector} matches no Pod"));
    let cause = match nearest.min_by_key(|(miss, _)| miss.distance) {
        Some((miss, object)) => {
            let fixed = service
                .as_service()
                .spec()
                .selector()
                .iter()
                .filter(|(label, _)| *label != miss.label)
                .chain(miss.found);
            let fixed = fixed.map(|(label, value)| format!("{label}={value}")).collect::<Vec<_>>().join(",");
            let has = miss
                .found
                .map_or_else(|| format!("no label {}", miss.label), |(label, value)| format!("{label}={value}"));
            let step = match is_meant(engine, service, &miss, object) {
                true => engine.command_on("set selector", &service.key, &shell_word(&fixed)),
                false => retarget(engine, selector, object, &fixed),
            };
            cause.detail(format!("{} nearly matches: it has {has}", engine.title(&object.key))).suggest(step)
        }
        None => {
            // Operators create Services for roles that no Pod may have, and headless ones often serve discovery.
            let is_optional = service.controller().is_some() || !has_cluster_ip(service);
            let meant = candidates.iter().find(|(object, _)| object.name() == service.name());
            let meant = meant.or(candidates.first().filter(|_| candidates.len() == 1));
            let labels =
                |labels| Vec::from_iter(own_labels(labels).iter().map(|(name, value)| format!("{name}={value}")));
            let cause = cause.suggest(match meant.filter(|(_, it)| !is_optional && !own_labels(*it).is_empty()) {
                Some((object, own)) => retarget(engine, selector, object, &labels(*own).join(",")),
                None => engine.command(service.namespace(), "get pods --show-labels"),
            });
            cause.at_most(if is_optional { Health::Notice } else { Health::Broken })
        }
    };
    cause.only_if(engine.has_lasted(service.created(), SETTLE))
}

/// Advice for a Service that may be meant for `object`, whose Pods have `labels`.
fn retarget(engine: &Engine<'_>, selector: &Selector, object: &Object, labels: &str) -> String {
    let title = engine.title(&object.key);
    format!("if the Service is for {title}, change its selector to {labels}, or label the Pods {selector}")
}

/// The labels of a Pod without those that differ between its replicas, revisions or runs.
pub(super) fn own_labels(labels: Labels<'_>) -> Vec<(&str, &str)> {
    const VARYING: [&str; 8] =
        ["-hash", "pod-name", "-index", "-generation", "controller-uid", "job-name", "version", "chart"];
    labels.iter().filter(|(label, _)| !VARYING.iter().any(|end| label.ends_with(end))).collect()
}

/// Whether the selector is certainly a typo for the object's labels. Any other difference may be a role, shard or
/// version, and then a changed selector would send a read-only Service's clients to the primary.
fn is_meant(engine: &Engine<'_>, service: &Object, miss: &NearMiss<'_>, object: &Object) -> bool {
    let wanted = service.as_service().spec().selector().get(miss.label).unwrap_or_default();
    let metadata =
        if object.kind() == "Pod" { object.metadata() } else { object.as_workload().spec().template().metadata() };
    miss.is_typo()
        && object.name() == service.name()
        && service.controller().is_none()
        && miss.found.is_some_and(|(_, found)| digits(found) == digits(wanted))
        && engine.services_of(service.namespace(), metadata.labels()).is_empty()
}

/// The one label of a selector that an object does not have.
pub(super) struct NearMiss<'v> {
    pub label: &'v str,
    /// What it has instead.
    pub found: Option<(&'v str, &'v str)>,
    /// Lower is nearer.
    distance: u8,
}

impl NearMiss<'_> {
    pub fn is_typo(&self) -> bool {
        self.distance == 0
    }
}

/// `is_namesake` says that the object has the name of the selector's owner, which makes any one difference a near miss.
pub(super) fn near_miss<'v>(selector: Labels<'v>, labels: Labels<'v>, is_namesake: bool) -> Option<NearMiss<'v>> {
    let mut wrong = selector.iter().filter(|(label, value)| labels.get(label) != Some(*value));
    let ((label, value), None) = (wrong.next()?, wrong.next()) else { return None };
    let is_typo = |(other, found): &(&str, &str)| {
        (*other == label && is_near(found, value)) || (*found == value && is_near(other, label))
    };
    if let Some(found) = labels.iter().find(is_typo) {
        return Some(NearMiss { label, found: Some(found), distance: 0 });
    }
    let is_unused = |(other, found): &(&str, &str)| *found == value && !selector.contains_key(other);
    let found = labels.iter().find(|(other, _)| *other == label).or_else(|| labels.iter().find(is_unused));
    let has_others = selector.iter().count() > 1;
    let is_renamed = found.is_some_and(|(_, found)| found == value);
    (has_others || is_renamed || (is_namesake && found.is_some())).then_some(NearMiss {
        label,
        found,
        distance: if is_namesake { 1 } else { 2 },
    })
}

/// The Pod's port that a Service's port leads to.
pub(crate) fn target(port: ServicePort<'_>, pod: &Object) -> Option<i64> {
    let name = match port.target_port() {
        None => return port.port(),
        Some(IntOrString::Int(number)) => return Some(number),
        Some(IntOrString::String(name)) => name,
    };
    let mut declared = semantics::pod::ports(pod.as_pod().spec());
    declared.find(|it| it.name() == name && or_tcp(it.protocol()) == or_tcp(port.protocol()))?.container_port()
}

/// The ports that a Pod declares or probes.
pub(crate) fn known_ports(pod: &Object) -> Vec<i64> {
    let mut ports = Vec::new();
    for container in containers(pod.as_pod().spec()) {
        ports.extend(container.ports().iter().filter_map(|port| port.container_port()));
        for kind in ProbeKind::ALL {
            if let Some(IntOrString::Int(number)) = probe_port(kind.of(container)) {
                ports.push(number);
            }
        }
    }
    ports.sort_unstable();
    ports.dedup();
    ports
}

/// The Service's ports that lead nowhere.
fn ports(engine: &Engine<'_>, service: &Object, ready: &[&Object], example: &Object) -> Vec<Cause> {
    let (known, ports) = (known_ports(example), service.as_service().spec().ports());
    let is_known = |port: ServicePort<'_>| target(port, example).is_some_and(|number| known.contains(&number));
    let observed: Vec<Verdict> = ports.iter().map(|port| listeners::of_port(engine, service, ready, port)).collect();
    let works = |(port, verdict): (ServicePort<'_>, &Verdict)| match verdict {
        Verdict::Unknown => is_known(port),
        Verdict::Served => true,
        Verdict::Fails(_) => false,
    };
    let is_any_served = ports.iter().zip(&observed).any(works);
    // A chart's Service often lists an optional port, such as one for metrics, that nothing serves.
    let certain = if is_any_served { Health::Notice } else { Health::Broken };
    let mut causes = Vec::new();
    for (port, observed) in ports.iter().zip(observed) {
        match observed {
            Verdict::Unknown if !is_known(port) => {}
            Verdict::Unknown | Verdict::Served => continue,
            Verdict::Fails(cause) => {
                causes.push(cause.at_most(certain));
                continue;
            }
        }
        let wrong = |health, why: &str| wrong_target(engine, service, port, &known, why).at_most(health);
        let Some(number) = target(port, example) else {
            let is_served = ready.iter().any(|pod| target(port, pod).is_some());
            causes.extend((!is_served).then(|| wrong(certain, UNDECLARED)));
            continue;
        };
        if !has_cluster_ip(service) {
            continue;
        }
        // Declaring a port is optional, so only a connection gives certainty.
        match (or_tcp(port.protocol()) == "TCP").then(|| engine.is_port_open(example, number)).flatten() {
            Some(true) => {}
            Some(false) => causes.push(wrong(certain, REFUSED)),
            None if is_any_served || known.is_empty() || is_configured(example, number) => {}
            None if ready.iter().any(|pod| known_ports(pod).contains(&number)) => {}
            None => {
                let health =
                    if has_working_sibling(engine, example, &known) { Health::Notice } else { Health::Degraded };
                causes.push(wrong(health, "which the Pods do not declare"));
            }
        }
    }
    causes
}

const UNDECLARED: &str = "but no container has a port of that name";
pub(super) const REFUSED: &str = "where the Pods refuse connections";

/// `declared` are the ports that the Pods may serve instead.
pub(super) fn wrong_target(
    engine: &Engine<'_>,
    service: &Object,
    port: ServicePort<'_>,
    declared: &[i64],
    why: &str,
) -> Cause {
    let from = port.port().unwrap_or(0);
    let to = port.target_port().unwrap_or(IntOrString::Int(from));
    let text = format!("port {from} goes to targetPort {to}, {why}");
    let mut cause = Cause::broken(service, Reason::WrongTargetPort, text);
    if !declared.is_empty() {
        cause = cause.detail(format!("the Pods declare port {}", enumerate(declared)));
    }
    // With several ports or Services, the other port may be for administration, or for writes.
    let pods = engine.pods_of(&service.key);
    let has_sibling = pods.first().is_some_and(|pod| has_working_sibling(engine, pod, declared));
    match (declared, service.as_service().spec().ports().len()) {
        ([only], 1) if !has_sibling && service.controller().is_none() => {
            let patch = format!(r#"[{{"op":"replace","path":"/spec/ports/0/targetPort","value":{only}}}]"#);
            cause.suggest(engine.command_on("patch", &service.key, &format!("--type=json -p '{patch}'")))
        }
        _ => cause.suggest("set targetPort to the app's port for this traffic, or configure the app to listen there"),
    }
}

/// Whether the number is in the Pod's arguments, variables or annotations.
fn is_configured(pod: &Object, port: i64) -> bool {
    let (port, annotations) = (port.to_string(), pod.metadata().annotations().iter());
    let values = containers(pod.as_pod().spec()).flat_map(|container| {
        let variables = container.env().iter().map(|variable| variable.value());
        variables.chain(container.command()).chain(container.args())
    });
    let mut texts = values.chain(annotations.filter(|(name, _)| name.ends_with("port")).map(|(_, value)| value));
    texts.any(|text| text.split(|letter: char| !letter.is_ascii_digit()).any(|number| number == port))
}

/// Whether another Service leads to the declared ports, so that this one is probably meant for a further port.
fn has_working_sibling(engine: &Engine<'_>, pod: &Object, known: &[i64]) -> bool {
    let services = engine.services_of(pod.namespace(), pod.metadata().labels());
    let mut ports = services.into_iter().flat_map(|it| it.as_service().spec().ports());
    ports.any(|port| target(port, pod).is_some_and(|number| known.contains(&number)))
}

fn without_selector(engine: &Engine<'_>, service: &Object) -> Cause {
    let title = engine.title(&service.key);
    let slices = engine.slices_of(service).into_iter();
    let endpoints = slices.flat_map(|slice| EndpointSlice::of(slice).endpoints());
    let ready = endpoints.filter(|endpoint| endpoint.conditions().ready() != Some(false)).count();
    if !engine.world.covers("EndpointSlice", service.namespace()) {
        return Cause::notice(
            service,
            Reason::NotReadable,
            format!("{title} has no selector, and its endpoints cannot be read"),
        );
    }
    if ready > 0 {
        let ports = service.as_service().spec().ports();
        let unmatched: Vec<Cause> = ports.iter().filter_map(|port| unmatched_port(engine, service, port)).collect();
        let limit = if unmatched.len() == ports.len() { Health::Broken } else { Health::Notice };
        let state = Cause::state(service, format!("{title} has {}", count(ready, "ready endpoint")), unmatched);
        return state.at_most(limit);
    }
    let is_optional = service.controller().is_some() || !has_cluster_ip(service);
    Cause::broken(service, Reason::NoEndpoints, format!("{title} has no selector and no ready endpoints"))
        .suggest("add spec.selector, or create an EndpointSlice for it")
        .at_most(if is_optional { Health::Notice } else { Health::Broken })
        .only_if(engine.has_lasted(service.created(), SETTLE))
}

/// A port of a Service without a selector that its EndpointSlices lack. They are matched by name, not by number.
fn unmatched_port(engine: &Engine<'_>, service: &Object, port: ServicePort<'_>) -> Option<Cause> {
    let slices = engine.slices_of(service);
    let mut offered = slices.iter().flat_map(|slice| EndpointSlice::of(slice).ports()).peekable();
    if !has_cluster_ip(service) || offered.peek().is_none() || offered.any(|it| it.name() == port.name()) {
        return None;
    }
    let (number, name) = (port.port().unwrap_or(0), port.name());
    let text = format!("port {number} has the name {name:?}, which no port of its EndpointSlices has");
    let cause = Cause::broken(service, Reason::WrongTargetPort, text)
        .suggest("give the port the same name in the Service and in its EndpointSlices or Endpoints");
    Some(cause.only_if(engine.has_lasted(service.created(), SETTLE)))
}

/// Why one port of a Service with ready endpoints leads to none of them. Its other ports may work.
pub(crate) fn unserved_port(engine: &Engine<'_>, service: &Object, port: ServicePort<'_>) -> Option<Cause> {
    if selector(service).is_none() {
        return unmatched_port(engine, service, port);
    }
    let ready: Vec<&Object> = engine.pods_of(&service.key).into_iter().filter(|pod| pod::is_ready(pod)).collect();
    let example = ready.first().filter(|_| ready.iter().all(|pod| target(port, pod).is_none()))?;
    has_cluster_ip(service).then(|| wrong_target(engine, service, port, &known_ports(example), UNDECLARED))
}

fn load_balancer<'w>(engine: &Engine<'w>, service: &'w Object) -> Option<Cause> {
    if service.as_service().spec().type_() != Some(ServiceType::LoadBalancer) {
        return None;
    }
    let degraded = |text| Cause::new(service, Health::Degraded, Reason::NoLoadBalancer, text);
    if let Some(condition) = service.false_condition("coxswain/LoadBalancerReady") {
        let cause = degraded("its load balancer is not ready").detail(condition.message());
        // The rules for its Pods explain that, and know whether it is intended.
        let is_explained = condition.reason() == reasons::Reason::NoReadyEndpoints.as_str();
        return (!is_explained).then(|| cause.suggest(engine.command_on("describe", &service.key, "")));
    }
    let warning = engine.events(service).find(|event| event.is_warning());
    let cause = degraded("it has no external address")
        .detail(warning.map_or("", |event| event.message()))
        .suggest("check that a load balancer controller runs in the cluster, or use type NodePort")
        .only_if(engine.has_lasted(service.created(), VERY_SLOW));
    service.as_service().status().load_balancer().ingress().is_empty().then_some(cause)
}

/// `user` needs a port that the Service does not have.
pub(crate) fn missing_port(engine: &Engine<'_>, user: &Object, service: &Object, port: &str) -> Cause {
    let describe = |port: ServicePort<'_>| match port.name() {
        "" => port.port().unwrap_or(0).to_string(),
        name => format!("{} ({name})", port.port().unwrap_or(0)),
    };
    Cause::broken(user, Reason::ServicePortMissing, format!("{} has no port {port}", engine.title(&service.key)))
        .about(Topic::MissingPort { service: service.key.clone(), port: port.to_owned() })
        .detail(format!("it has port {}", enumerate(service.as_service().spec().ports().iter().map(describe))))
        .suggest(use_port(engine, user, service, port))
}

/// The step for `user`, which asks a Service for a port that it does not have.
fn use_port(engine: &Engine<'_>, user: &Object, service: &Object, wrong: &str) -> String {
    let ports = service.as_service().spec().ports();
    let is_target = |port: &ServicePort<'_>| port.target_port().is_some_and(|it| it.to_string() == wrong);
    let meant = ports.iter().find(is_target).or(ports.first().filter(|_| ports.len() == 1));
    let Some(number) = meant.and_then(|port| port.port()) else {
        return "use one of the Service's ports, not the container's, or add that port to the Service".to_owned();
    };
    if user.kind() != "Ingress" {
        return format!("use the Service's port {number}, not the container's");
    }
    let is_wrong = |route: &super::ingress::Route<'_>| {
        let port = route.service.port();
        let is_it = port.name() == wrong || port.number().is_some_and(|it| it.to_string() == wrong);
        route.service.name() == service.name() && is_it
    };
    let operations = super::ingress::routes(user).into_iter().filter(is_wrong).map(|route| {
        json::json!({"op": "replace", "path": format!("{}/service/port", route.pointer), "value": {"number": number}})
    });
    let patch = shell_word(&json::Value::from(Vec::from_iter(operations)).to_string());
    let command = engine.command_on("patch", &user.key, &format!("--type=json -p {patch}"));
    format!("to use the Service's port {number}: {command}")
}

/// The state of a Service for an Ingress or route, `user`, which sends requests to one of its ports.
pub(super) fn of_backend<'w>(
    engine: &Engine<'w>,
    user: &Object,
    service: &'w Object,
    port: IntOrString<'_>,
) -> Option<Cause> {
    let used = service.as_service().spec().ports().iter().find(|own| match port {
        IntOrString::Int(number) => own.port() == Some(number),
        IntOrString::String(name) => own.name() == name,
    });
    let Some(used) = used else { return Some(missing_port(engine, user, service, &port.to_string())) };
    let mut state = engine.diagnose(service)?;
    // The proxy connects to the Pods, so no traffic policy applies to it.
    if !state.causes.is_empty() && state.causes.iter().all(|cause| cause.reason == Reason::NoLocalEndpoints) {
        state = Cause::state(service, state.text, Vec::new());
    }
    if state.health.is_problem() {
        return Some(state);
    }
    unserved_port(engine, service, used).or_else(|| listeners::closed_port(engine, service, used)).or(Some(state))
}

/// The state of the Service that `user` needs. `None` if that is unknown.
pub(super) fn needed(engine: &Engine<'_>, user: &Object, namespace: &str, name: &str) -> Option<Cause> {
    if engine.world.lacks("Service", namespace, name) {
        let key = crate::Key::new("Service", namespace, name);
        let title = engine.title(&key);
        let mut cause = Cause::broken(user, Reason::ServiceMissing, format!("{title} does not exist"))
            .detail(engine.lookalike("Service", namespace, name))
            .suggest("create the Service, or correct its name");
        cause.culprits.push(key);
        return Some(cause.only_if(engine.has_lasted(user.created(), SETTLE)));
    }
    engine.diagnose(engine.world.find("Service", namespace, name)?)
}

/// As [`needed`], for a reference that may lead to a namespace that was not listed. `None` if it names no namespace.
pub(super) fn referenced(engine: &Engine<'_>, user: &Object, namespace: &str, name: &str) -> Option<Cause> {
    let namespace = non_empty(namespace)?;
    if !engine.world.covers("Service", namespace) {
        engine.need(Need::Namespace(namespace.to_owned()));
    }
    needed(engine, user, namespace, name)
}
