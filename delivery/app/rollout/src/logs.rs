//! Reads a container's log without the values of Secrets.

use std::time::Duration;

use anyhow::anyhow;
use client::Objects;
use client::objects::{self, Body, Method, with_query};
use diagnose::Redactor;
use json::Value;
use kube::Client;
use views::core::v1::Secret;

use crate::plan::Plan;
use crate::progress::Container;

const MAX_LINES: usize = 300;
const MAX_BYTES: usize = 256 << 10;
const TIMEOUT: Duration = Duration::from_secs(10);

/// The end of the log of a container's last run, or of its current one if `is_current`. The values of the release's
/// Secrets and of those that the Pod uses are masked.
///
/// # Errors
/// The log, or one of those Secrets, cannot be read.
pub async fn read(
    client: &Client,
    plan: &Plan,
    container: &Container,
    pod_spec: &Value,
    is_current: bool,
) -> anyhow::Result<String> {
    let client = Objects::new(client.clone()).with_timeout(TIMEOUT);
    let namespace = Some(container.pod.namespace.as_str());
    let pod = objects::path("v1", namespace, "pods", &container.pod.name);
    let get = |previous: bool| {
        let path = format!("{pod}/log?previous={previous}&tailLines={MAX_LINES}&limitBytes={MAX_BYTES}");
        client.bytes(Method::GET, &with_query(&path, "container", &container.name), Body::Empty)
    };
    let previous = container.is_previous && !is_current;
    let mut log = get(previous).await;
    // The container may have been restarted since its status was read.
    if !is_current && !log.as_ref().is_ok_and(|log| !log.is_empty()) {
        log = get(!previous).await.or(log);
    }
    let mut log = log?;
    if log.len() >= MAX_BYTES {
        // The cut may be in the middle of a value.
        log.truncate(log.iter().rposition(|byte| *byte == b'\n').unwrap_or(0));
    }
    let mut redactor = Redactor::default();
    redactor.add_literals(pod_spec);
    for name in diagnose::secrets_of(pod_spec) {
        match client.get_opt(&objects::path("v1", namespace, "secrets", name)).await {
            Ok(Some(secret)) => redactor.add_secret(Secret::of(&secret).data().json()),
            Ok(None) => {}
            Err(_) => {
                return Err(anyhow!("it could contain values of Secret {name}, which cannot be read"));
            }
        }
    }
    let mask = |line: &str| plan.mask(&redactor.apply(line)) + "\n";
    Ok(String::from_utf8_lossy(&log).lines().map(mask).collect())
}
