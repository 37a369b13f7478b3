//! The HTTP client for the CA, Cloudflare and the nodes.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use outbound::{Builder, Client, Response, Timeout};
use trust::Verifier;

use crate::CHALLENGE_PATH;

const TIMEOUT: Timeout = Timeout::Total(Duration::from_secs(30));
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn client(verifier: Verifier) -> Result<Client> {
    Ok(Builder::new(TIMEOUT).verifier(verifier).build()?)
}

/// Reads a response's body, up to a limit.
pub(crate) async fn body(mut response: Response) -> Result<Bytes> {
    Ok(outbound::read(&mut response, MAX_RESPONSE_BYTES).await?.into())
}

/// Waits until port 80 of all these nodes returns a key authorization. Returns `false` after the timeout.
pub async fn is_served_at(nodes: &[IpAddr], response: &str, timeout: Duration) -> bool {
    let Ok(http) = Builder::new(TIMEOUT).direct().build() else { return false };
    let token = response.split('.').next().unwrap_or_default();
    let http = &http;
    let probe = |node: &IpAddr| {
        let url = format!("http://{}{CHALLENGE_PATH}{token}", std::net::SocketAddr::new(*node, 80));
        async move {
            loop {
                if let Ok(received) = http.get(&url).send().await
                    && body(received).await.is_ok_and(|body| body == response.as_bytes())
                {
                    return;
                }
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        }
    };
    tokio::time::timeout(timeout, futures::future::join_all(nodes.iter().map(probe))).await.is_ok()
}
