//! Sends the requests of a pull from a node of an isolated lab, whose own network has no way out.

use std::net::IpAddr;

use outbound::{Client, Request, Response, is_loopback};

use super::Failure;

/// Runs `work` in the host's network.
pub async fn outside<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Result<T, Failure> {
    let result = isolation::in_pull_network(work).await;
    result.map_err(|error| Failure::Wrong(format!("enter the host's network for a pull: {error}")))
}

/// An address may be that of a registry in the cluster, behind a Service or a node port. So it is first tried in the
/// lab, which rejects other addresses at once.
pub async fn execute(client: Client, request: Request) -> Result<Result<Response, outbound::Error>, Failure> {
    let host = request.url().host_str().unwrap_or_default().trim_matches(['[', ']']);
    let may_be_inside = is_loopback(request.url()) || host.parse::<IpAddr>().is_ok();
    if let Some(first) = request.try_clone().filter(|_| may_be_inside) {
        match client.execute(first).await {
            Err(error) if error.is_connect() => {}
            result => return Ok(result),
        }
    }
    outside(async move { client.execute(request).await }).await
}
