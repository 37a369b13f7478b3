//! Why an Ingress does not serve: its class, its certificates and the Services behind its routes.

use std::collections::HashSet;

use reasons::ingress::{Flaw, FlawedCertificate};
use views::networking::v1::IngressServiceBackend;
use views::{IntOrString, ServiceType};

use super::{SETTLE, ingress_controller, route_errors, service};
use crate::cause::{Cause, Health, Reason, worst};
use crate::engine::Engine;
use crate::kinds::{IngressState, non_empty};
use crate::sources::INGRESS_STATE;
use crate::text::{count, enumerate, shell_word};
use crate::world::Object;

/// A host and path that lead to a Service.
pub(crate) struct Route<'w> {
    pub name: String,
    pub service: IngressServiceBackend<'w>,
    /// The JSON pointer to its backend.
    pub pointer: String,
    /// It gets the requests that no other route matches.
    is_default: bool,
}

pub(crate) fn routes(ingress: &Object) -> Vec<Route<'_>> {
    let paths = ingress.as_ingress().spec().rules().iter().enumerate().flat_map(|(outer, rule)| {
        rule.http().paths().iter().enumerate().map(move |(inner, path)| Route {
            name: format!("{}{}", rule.host(), non_empty(path.path()).unwrap_or("/")),
            service: path.backend().service(),
            pointer: format!("/spec/rules/{outer}/http/paths/{inner}/backend"),
            is_default: false,
        })
    });
    let service = ingress.as_ingress().spec().default_backend().service();
    let pointer = "/spec/defaultBackend".to_owned();
    let default = Route { name: "the default route".to_owned(), service, pointer, is_default: true };
    paths.chain([default]).filter(|route| route.service.is_set()).collect()
}

pub(super) fn diagnose<'w>(engine: &Engine<'w>, ingress: &'w Object) -> Cause {
    let (title, routes) = (engine.title(&ingress.key), routes(ingress));
    let (mut causes, mut seen, mut failing) = (Vec::new(), HashSet::new(), Vec::new());
    let mut explained = Vec::new();
    for route in &routes {
        let Some(cause) = backend(engine, ingress, route.service) else { continue };
        explained.extend(cause.health.is_problem().then_some(route.name.as_str()));
        failing.extend((cause.health == Health::Broken).then_some(route.name.as_str()));
        causes.extend(seen.insert(cause.text.clone()).then_some(cause));
    }
    // A failed order explains the missing Secret.
    let orders = super::certificate::failures(engine, ingress);
    let missing = if orders.is_empty() { certificates(engine, ingress) } else { Vec::new() };
    // The controller reports a missing Secret too, sooner and without its cure.
    let has_cure = missing.iter().any(|cause| !cause.next.is_empty());
    causes.extend(orders);
    let own = [ingress_controller::causes(engine, ingress), missing].concat();
    causes.extend(own.into_iter().map(|cause| cause.only_if(engine.has_lasted(ingress.created(), SETTLE))));
    let expiry = expiry(engine, ingress);
    if !worst(&causes).is_problem() && !has_cure {
        // The controller's last event would repeat the expiry.
        causes.extend(rejection(engine, ingress).filter(|it| expiry.is_none() || it.health.is_problem()));
    }
    let (mut details, mut has_errors) = (Vec::new(), false);
    for errors in route_errors::failing(engine, ingress) {
        let name = route_errors::name(errors);
        let route = routes.iter().find(|route| route.name == name).or(routes.last().filter(|it| it.is_default));
        let service = route.and_then(|it| engine.world.find("Service", ingress.namespace(), it.service.name()));
        if route.is_some_and(|route| explained.contains(&route.name.as_str())) {
            details.push(route_errors::counts(engine, errors));
        } else if let Some(cause) = route_errors::cause(engine, ingress, service, errors) {
            has_errors |= cause.health.is_problem();
            causes.push(if routes.len() > 1 { cause.at_most(Health::Degraded) } else { cause });
        }
    }
    causes.extend(expiry);
    causes.extend(super::not_found::causes(engine, ingress));
    let text = match worst(&causes) {
        _ if !failing.is_empty() => format!("{title} cannot serve {}", enumerate(&failing)),
        _ if has_errors => format!("{title} returns errors"),
        Health::Broken => format!("{title} is not served"),
        Health::Degraded => format!("{title} works only in part"),
        _ => format!("{title} has {}", count(routes.len(), "route")),
    };
    let mut state = Cause::state(ingress, text, causes);
    state.details = details;
    if (1..routes.len()).contains(&failing.len()) {
        state.health = Health::Degraded;
    }
    state
}

fn backend(engine: &Engine<'_>, ingress: &Object, backend: IngressServiceBackend<'_>) -> Option<Cause> {
    let (name, port) = (backend.name(), backend.port());
    // The AWS load balancer controller takes this backend from an annotation.
    if port.name() == "use-annotation" {
        return None;
    }
    let wanted = non_empty(port.name()).map_or(IntOrString::Int(port.number().unwrap_or(0)), IntOrString::String);
    let found = engine
        .world
        .find("Service", ingress.namespace(), name)
        .filter(|it| it.as_service().spec().type_() != Some(ServiceType::ExternalName));
    let Some(found) = found else { return service::needed(engine, ingress, ingress.namespace(), name) };
    service::of_backend(engine, ingress, found, wanted)
}

fn certificates(engine: &Engine<'_>, ingress: &Object) -> Vec<Cause> {
    let namespace = ingress.namespace();
    let names = ingress.as_ingress().spec().tls().iter().map(|tls| tls.secret_name());
    let missing = names.filter(|name| !name.is_empty() && engine.world.lacks("Secret", namespace, name));
    let cause = |name| {
        if ingress.annotation("kubernetes.io/tls-acme") == Some("true") {
            let text = format!("its TLS Secret {name} has not been issued yet");
            let cause = Cause::new(ingress, Health::Degraded, Reason::SecretMissing, text).missing("Secret", name);
            return cause.only_if(engine.has_lasted(ingress.created(), super::SLOW));
        }
        Cause::new(ingress, Health::Degraded, Reason::SecretMissing, format!("its TLS Secret {name} does not exist"))
            .missing("Secret", name)
            .detail(engine.lookalike("Secret", namespace, name))
            .suggest(
                engine.command(namespace, format!("create secret tls {} --cert=FILE --key=FILE", shell_word(name))),
            )
    };
    missing.map(cause).collect()
}

/// The problems that Coxswain's controller currently reports for the Ingress.
fn reported<'w>(engine: &Engine<'w>, ingress: &Object) -> impl Iterator<Item = &'w str> {
    let start = format!("Ingress {}/{}: ", ingress.namespace(), ingress.name());
    let lines =
        engine.world.list(INGRESS_STATE, None).flat_map(|state| IngressState::of(state).data().problems().lines());
    lines.filter_map(move |line| line.strip_prefix(&start))
}

fn is_expiry(message: &str) -> bool {
    FlawedCertificate::parse(message).is_some_and(|it| matches!(it.flaw, Flaw::Expired | Flaw::Expiring(_)))
}

/// The controller reads the certificates, so that this needs no right to Secrets.
fn expiry(engine: &Engine<'_>, ingress: &Object) -> Option<Cause> {
    let message = reported(engine, ingress).find(|message| is_expiry(message))?;
    let cause = Cause::new(ingress, Health::Degraded, Reason::CertificateExpiring, message);
    Some(cause.suggest("put a new certificate in the Secret, or check why its issuer does not renew it"))
}

/// What Coxswain's controller currently reports, or else the last warning of any controller, which may be outdated.
fn rejection<'w>(engine: &Engine<'w>, ingress: &'w Object) -> Option<Cause> {
    if let Some(message) = reported(engine, ingress).find(|message| !is_expiry(message)) {
        let cause = Cause::new(ingress, Health::Degraded, Reason::IngressRejected, message);
        return Some(cause.suggest(engine.command_on("describe", &ingress.key, "")));
    }
    super::generic::warnings(engine, ingress).into_iter().next()
}
