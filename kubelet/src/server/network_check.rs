//! `/networkCheck/NAMESPACE/POD`: the HTTP side of [`crate::network_check`].
//!
//! `PUT` starts the responder. `POST` runs the probes in the query parameter `request`; the server reads no bodies.

use anyhow::{Context as _, Result};
use http::{Method, Request, StatusCode};

use super::route::{Answer, Query, json, text};
use crate::agent::Agent;
use crate::network_check::{self, SandboxPending};

/// Never responds with 404, by which callers recognize a kubelet without this route.
pub(super) async fn serve(agent: &Agent, namespace: &str, pod: &str, request: Request<()>) -> Answer {
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let result = match *request.method() {
        Method::PUT => network_check::respond(agent, namespace, pod).await.map(|()| serde_json::json!({})),
        Method::POST => probe(agent, namespace, pod, &query).await,
        _ => return text(StatusCode::METHOD_NOT_ALLOWED, "only PUT and POST are supported\n"),
    };
    match result {
        Ok(body) => json(&body),
        Err(error) if error.is::<SandboxPending>() => text(SandboxPending::STATUS, format!("{error:#}\n")),
        Err(error) => text(StatusCode::BAD_REQUEST, format!("{error:#}\n")),
    }
}

async fn probe(agent: &Agent, namespace: &str, pod: &str, query: &Query) -> Result<serde_json::Value> {
    let request = serde_json::from_str(&query.all("request").concat()).context("decode the parameter `request`")?;
    Ok(serde_json::to_value(network_check::probe(agent, namespace, pod, request).await?)?)
}
