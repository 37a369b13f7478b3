//! The task of a remote APIService: checks the extension server, stores its resources and writes the condition.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::{Gvr, Object};
use apiserver_auth::Objects as _;
use apiserver_webhook::ServiceRef;
use bytes::Bytes;
use client::Backoff;
use json::Value;
use tokio::time::sleep;
use views::ServiceType;
use views::core::v1::Service;
use views::discovery::v1::EndpointSlice;

use super::api_service::{Condition, Destination};
use super::backend::Backend;
use super::{discovery, openapi};
use crate::server::Shared;

/// Time between checks that nothing asked for, as upstream.
const INTERVAL: Duration = Duration::from_secs(30);
/// Limits the checks that failing requests cause.
const MIN_RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limits the work that a namespace with many EndpointSlice changes causes.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_millis(100);
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// The addresses of the ready endpoints, or the reason why there are none.
type Endpoints = Result<Vec<String>, Condition>;

/// Starts the backend's task unless it has one. It ends with the backend or the server.
pub fn spawn(server: Arc<Shared>, backend: Arc<Backend>) {
    if backend.has_task.swap(true, Ordering::Relaxed) {
        return;
    }
    task::spawn(async move {
        tokio::select! {
            () = monitor(&server, &backend) => {}
            () = openapi::download_periodically(&server, &backend) => {}
            () = backend.replaced.cancelled() => {}
            () = server.stopping.cancelled() => {}
        }
    });
}

async fn monitor(server: &Arc<Shared>, backend: &Backend) {
    let mut backoff = Backoff::default();
    let mut written = None;
    loop {
        let endpoints = look_up(server, &backend.destination.service).await;
        let checked = match &endpoints {
            Ok(_) => check(server, backend).await,
            Err(condition) => Err(condition.clone()),
        };
        let resources = checked.as_ref().ok().and_then(|body| parse(backend, body));
        // A change of the endpoints is noticed at once, so their absence needs no retries.
        let mut must_retry = endpoints.is_ok() && resources.is_none();
        let condition = checked.map_or_else(|condition| condition, |_| Condition::passed());
        // Discovery comes first: clients that see the condition expect to find the resources.
        record(server, backend, &condition, resources);
        // Servers can fail for the same reason with different messages, so only a new message is written.
        let is_new = written.as_ref() != Some(&condition);
        let applies = |stored: &Object| {
            Destination::of(stored).as_ref() == Some(&backend.destination)
                && (is_new || !condition.is_stored_in(stored))
        };
        match condition.write(server, &backend.name, applies).await {
            Ok(()) => written = Some(condition),
            Err(status) => {
                tracing::warn!(name = backend.name, %status, "failed to update the status of an APIService");
                must_retry = true;
            }
        }
        let recheck = async {
            sleep(MIN_RECHECK_INTERVAL).await;
            backend.recheck.notified().await;
        };
        tokio::select! {
            () = sleep(if must_retry { backoff.wait() } else { INTERVAL }) => {}
            () = recheck => {}
            () = endpoints_changed(server, backend, &endpoints) => backoff = Backoff::default(),
        }
    }
}

fn parse(backend: &Backend, body: &[u8]) -> Option<Value> {
    let parsed = discovery::convert_resource_list(body);
    // Logged on the transition only, because the download is retried.
    if let Err(error) = &parsed
        && (backend.resources.load().is_some() || !backend.is_healthy())
    {
        tracing::error!(name = backend.name, error, "an extension API server sent an invalid discovery document");
    }
    parsed.ok()
}

fn record(server: &Shared, backend: &Backend, condition: &Condition, resources: Option<Value>) {
    let mut is_changed = backend.resources.load().as_deref() != resources.as_ref();
    if is_changed {
        backend.resources.store(resources.map(Arc::new));
    }
    if backend.health.borrow().as_ref().map(|last| last.reason) != Some(condition.reason) {
        let Condition { reason, message, .. } = condition;
        tracing::info!(name = backend.name, reason, detail = message, "the availability of an APIService changed");
        if backend.is_healthy() && !condition.is_available {
            backend.count_outage(reason);
        }
        backend.health.send_replace(Some(condition.clone()));
        is_changed = true;
    }
    if is_changed {
        server.aggregator.invalidate_documents();
    }
}

async fn endpoints_changed(server: &Shared, backend: &Backend, last: &Endpoints) {
    loop {
        backend.service_changed.notified().await;
        if look_up(server, &backend.destination.service).await != *last {
            return;
        }
        sleep(MIN_LOOKUP_INTERVAL).await;
    }
}

/// Gets the discovery document. A healthy server gets a second attempt, which avoids the connection that failed.
async fn check(server: &Arc<Shared>, backend: &Backend) -> Result<Bytes, Condition> {
    let path = format!("/{}", backend.destination.path());
    let ServiceRef { namespace, name, port, .. } = &backend.destination.service;
    let url = format!("https://{name}.{namespace}.svc:{port}{path}");
    let mut may_retry = backend.is_healthy();
    loop {
        let error = match backend.get(server, &path, None, server.settings.aggregation.check_timeout).await {
            Ok(response) if response.status().is_success() => return Ok(response.into_body()),
            Ok(response) => format!("bad status from {url}: {}", response.status().as_u16()),
            Err(error) => error,
        };
        if !std::mem::take(&mut may_retry) {
            let message = format!("failing or missing response from {url}: {error}");
            return Err(Condition::failed("FailedDiscoveryCheck", message));
        }
    }
}

async fn look_up(server: &Shared, reference: &ServiceRef) -> Endpoints {
    // Observers hear of a change before the cache has it. Without a quorum the cache is the best there is.
    drop(tokio::time::timeout(server.settings.aggregation.check_timeout, server.fresh()).await);
    let service = server.get(&Gvr::new("", "v1", "services"), &reference.namespace, &reference.name);
    let mut slices = Vec::new();
    if let Some(row) = server.rows.load().find("discovery.k8s.io", "v1", "endpointslices") {
        for slice in row.cache.snapshot(0).range(&reference.namespace, "") {
            if slice.facts.label(SERVICE_NAME_LABEL) == Some(&reference.name) {
                slices.extend(slice.decode().ok().map(Value::Object));
            }
        }
    }
    ready_endpoints(reference, service.as_deref(), &slices)
}

/// The checks that need no request, with upstream's reasons and messages.
fn ready_endpoints(reference: &ServiceRef, service: Option<&Object>, slices: &[Value]) -> Endpoints {
    let subject = format!("service/{} in {:?}", reference.name, reference.namespace);
    let Some(service) = service else {
        return Err(Condition::failed("ServiceNotFound", format!("{subject} is not present")));
    };
    let spec = Service::of_map(service).spec();
    if spec.type_() == Some(ServiceType::ExternalName) {
        return Ok(vec![spec.external_name().to_owned()]);
    }
    let Some(port) = spec.ports().iter().find(|port| port.port() == Some(reference.port.into())) else {
        let message = format!("{subject} is not listening on port {}", reference.port);
        return Err(Condition::failed("ServicePortError", message));
    };
    if slices.is_empty() {
        return Err(Condition::failed("EndpointsNotFound", format!("cannot find endpointslices for {subject}")));
    }
    let port_name = port.name();
    let mut addresses = Vec::new();
    for slice in slices.iter().map(EndpointSlice::of) {
        let named = slice.ports().iter().find(|port| port.name() == port_name);
        let Some(number) = named.and_then(|port| port.port()) else { continue };
        let ready = slice.endpoints().iter().filter(|it| it.conditions().ready() != Some(false));
        let first = ready.filter_map(|endpoint| endpoint.addresses().first());
        addresses.extend(first.map(|address| match address.contains(':') {
            true => format!("[{address}]:{number}"),
            false => format!("{address}:{number}"),
        }));
    }
    if addresses.is_empty() {
        let message = format!("endpointslices for {subject} have no addresses with port name {port_name:?}");
        return Err(Condition::failed("MissingEndpoints", message));
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use json::json;

    use super::*;

    #[test]
    fn each_missing_piece_has_its_reason() {
        let reference = ServiceRef { namespace: "ns".into(), name: "api".into(), port: 443, path: String::new() };
        let service = |port: u16| json!({"spec": {"ports": [{"name": "https", "port": port}]}});
        let slice = |name: &str, ready: Value| {
            json!({"ports": [{"name": name, "port": 8443}],
                "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {"ready": ready}}]})
        };
        let missing =
            r#"MissingEndpoints: endpointslices for service/api in "ns" have no addresses with port name "https""#;
        for (service, slices, expected) in [
            (Value::Null, vec![], r#"ServiceNotFound: service/api in "ns" is not present"#),
            (service(80), vec![], r#"ServicePortError: service/api in "ns" is not listening on port 443"#),
            (service(443), vec![], r#"EndpointsNotFound: cannot find endpointslices for service/api in "ns""#),
            (service(443), vec![slice("https", json!(false))], missing),
            (service(443), vec![slice("http", json!(true))], missing),
            (service(443), vec![slice("http", json!(true)), slice("https", Value::Null)], "10.0.0.1:8443"),
            (json!({"spec": {"type": "ExternalName", "externalName": "a.example"}}), vec![], "a.example"),
        ] {
            let found = ready_endpoints(&reference, service.as_object(), &slices);
            let shown = found.map_or_else(|it| format!("{}: {}", it.reason, it.message), |all| all.join(","));
            assert_eq!(shown, expected);
        }
    }
}
