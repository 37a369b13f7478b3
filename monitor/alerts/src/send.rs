//! Sends requests to a receiver. Errors contain neither the URL nor the response, which can repeat it.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use client::Api;
use k8s_openapi::api::core::v1::Service;
use outbound::{Builder, Response, Timeout, Url};
use trust::Verifier;

use crate::format::{self, Request};
use crate::plan::deliver::Failure;
use crate::receiver::Receiver;
use crate::response::{self, MAX_BODY};

/// For all requests of one message.
const TIMEOUT: Duration = Duration::from_secs(20);
const BODY_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends the requests in order, and stops at the first failure. `cluster` serves to look up a Service.
pub(crate) async fn send(cluster: &kube::Client, receiver: &Receiver, requests: Vec<Request>) -> Result<(), Failure> {
    let outcome = tokio::time::timeout(TIMEOUT, exchange(cluster, receiver, requests)).await;
    let outcome = outcome.unwrap_or_else(|_| Err(anyhow!("no response within {} s", TIMEOUT.as_secs())));
    outcome.unwrap_or_else(|error| Err(Failure { text: diagnose::clean(&format!("{error:#}")), is_rejection: false }))
}

/// The inner error is the receiver's own, and the outer one means that it did not respond.
async fn exchange(cluster: &kube::Client, receiver: &Receiver, requests: Vec<Request>) -> Result<Result<(), Failure>> {
    let url = receiver.endpoint()?;
    let http = http_client(cluster, receiver, &url).await?;
    for Request { headers, body } in requests {
        let mut request = match body {
            Some(body) => http.post(url.clone()).body(format::fit(&url, body)),
            None => http.get(url.clone()),
        };
        for (name, value) in headers {
            request = request.header(name, value.into_bytes());
        }
        if !receiver.token.is_empty() {
            request = request.bearer_auth(&receiver.token);
        }
        let response = request.send().await.map_err(describe)?;
        let status = response.status();
        if let Err(failure) = response::check(receiver.kind, status, &start_of_body(response).await) {
            return Ok(Err(failure));
        }
    }
    Ok(Ok(()))
}

/// What arrives in time. A long, slow or broken body is no failure: the receiver may have taken the message, and would
/// get it twice.
async fn start_of_body(mut response: Response) -> Vec<u8> {
    let (mut body, deadline) = (Vec::new(), tokio::time::Instant::now() + BODY_TIMEOUT);
    while body.len() < MAX_BODY
        && let Ok(Ok(Some(chunk))) = tokio::time::timeout_at(deadline, response.chunk()).await
    {
        body.extend(chunk.iter().take(MAX_BODY - body.len()));
    }
    body
}

/// A new client for each message keeps no connection or timer between messages.
async fn http_client(cluster: &kube::Client, receiver: &Receiver, url: &Url) -> Result<outbound::Client> {
    let verifier = match receiver.ca.as_str() {
        "" => Verifier::system(),
        ca => Verifier::from_bundle(ca.as_bytes()).map_err(anyhow::Error::msg)?,
    };
    let mut builder = Builder::new(Timeout::ByCaller).verifier(verifier);
    let host = url.host_str().unwrap_or_default();
    if let Some((name, namespace)) = service_name(host) {
        let address = cluster_ip(cluster, namespace, name).await;
        let address = address.with_context(|| format!("look up Service {namespace}/{name}"))?;
        builder = builder.direct().resolve(host, address);
    }
    Ok(builder.build()?)
}

/// The name and namespace in `NAME.NAMESPACE.svc`. A server's own resolver does not know the cluster's names.
fn service_name(host: &str) -> Option<(&str, &str)> {
    let host = host.trim_end_matches('.');
    let names = host.strip_suffix(".svc").or_else(|| host.strip_suffix(".svc.cluster.local"))?;
    names.split_once('.').filter(|(_, namespace)| !namespace.contains('.'))
}

async fn cluster_ip(cluster: &kube::Client, namespace: &str, name: &str) -> Result<IpAddr> {
    let service = Api::<Service>::namespaced(cluster.clone(), namespace).get(name).await?;
    service.spec.and_then(|spec| spec.cluster_ip?.parse().ok()).context("it has no cluster IP")
}

fn describe(error: outbound::Error) -> anyhow::Error {
    match outbound::rejection(&error) {
        Some(rejection) => anyhow!("{rejection}"),
        None if error.is_connect() => anyhow!("cannot connect: {}", outbound::root_cause(error)),
        None => anyhow!("the request failed: {}", outbound::root_cause(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_the_cluster_are_services() {
        for (host, expected) in [
            ("am.monitoring.svc", Some(("am", "monitoring"))),
            ("am.monitoring.svc.cluster.local.", Some(("am", "monitoring"))),
            ("am.monitoring.svc.example.com", None),
            ("pod.am.monitoring.svc", None),
            ("monitoring.svc", None),
        ] {
            assert_eq!(service_name(host), expected, "{host}");
        }
    }
}
