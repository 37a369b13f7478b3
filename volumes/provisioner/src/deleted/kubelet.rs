//! Requests to a node about its deleted volumes.

use std::time::Duration;

use anyhow::Context as _;
use client::Objects;
use client::objects::{Body, optional};
use http::Method;
use serde::de::DeserializeOwned;

/// A kubelet goes on with a large erasure by itself.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request for a path below `/localVolumes/`. Returns `None` if the kubelet is too old to know it.
pub async fn ask<T: DeserializeOwned>(
    client: &kube::Client,
    method: Method,
    node: &str,
    path: &str,
) -> anyhow::Result<Option<T>> {
    let (api, path) = (Objects::new(client.clone()), format!("/api/v1/nodes/{node}/proxy/localVolumes/{path}"));
    let response = optional(api.with_timeout(TIMEOUT).bytes(method, &path, Body::Empty).await);
    let response = response.with_context(|| format!("send a request to the kubelet of node {node}"))?;
    let decoded = response.map(|bytes| serde_json::from_slice(&bytes)).transpose();
    decoded.with_context(|| format!("decode the response of node {node}"))
}
