//! Sends requests to a receiver. Errors contain neither the URL nor the response, which can repeat it.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use client::Api;
use k8s_openapi::api::core::v1::Service;
use outbound::{Builder, StatusCode, Timeout, Url};
use trust::Verifier;

use crate::format::Request;
use crate::plan::deliver::Failure;
use crate::receiver::Receiver;

/// For all requests of one message.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Sends the requests in order, and stops at the first failure. `cluster` serves to look up a Service.
pub(crate) async fn send(cluster: &kube::Client, receiver: &Receiver, requests: Vec<Request>) -> Result<(), Failure> {
    let status = tokio::time::timeout(TIMEOUT, last_status(cluster, receiver, requests)).await;
    let status = status.unwrap_or_else(|_| Err(anyhow!("no response within {} s", TIMEOUT.as_secs())));
    match status {
        Ok(status) if status.is_success() => Ok(()),
        Ok(status) => {
            let note = if status.is_redirection() { "; redirects are not followed" } else { "" };
            let is_rejection = matches!(status.as_u16(), 400 | 413 | 422);
            Err(Failure { text: format!("it responded with {status}{note}"), is_rejection })
        }
        Err(error) => Err(Failure { text: diagnose::clean(&format!("{error:#}")), is_rejection: false }),
    }
}

async fn last_status(cluster: &kube::Client, receiver: &Receiver, requests: Vec<Request>) -> Result<StatusCode> {
    let url = receiver.endpoint()?;
    let http = http_client(cluster, receiver, &url).await?;
    for Request { headers, body } in requests {
        let mut request = match body {
            Some(body) => http.post(url.clone()).body(body),
            None => http.get(url.clone()),
        };
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if !receiver.token.is_empty() {
            request = request.bearer_auth(&receiver.token);
        }
        let status = request.send().await.map_err(describe)?.status();
        if !status.is_success() {
            return Ok(status);
        }
    }
    Ok(StatusCode::OK)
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
