//! `PUT /demand/…`: what the controllers need to know of this node's traffic. See the crate `demand`.
//!
//! All use `PUT`, because the right to `get` or `create` on `nodes/proxy` would also allow exec.

use bytes::Bytes;
use demand::{Endpoints, Ledger, MAX_BUSY_PODS};
use http::{Method, Response, StatusCode};
use http_body_util::StreamBody;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Frame;

use super::route::{Answer, Query, json, text};
use crate::agent::Agent;

/// `operation` is the last segment of the path.
pub(super) async fn serve(agent: &Agent, method: &Method, operation: &str, query: &Query) -> Answer {
    if method != Method::PUT {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only PUT is supported\n");
    }
    match operation {
        "watch" => watch(&agent.config.demand),
        "busy" => busy(agent, query).await,
        _ => change_pause(agent.config.demand.clone(), operation, query).await,
    }
}

async fn change_pause(ledger: Ledger, operation: &str, query: &Query) -> Answer {
    // An older autoscaler names no addresses.
    let endpoints = query.all("addresses").pop().map_or(Some(Endpoints::All), |text| Endpoints::parse(&text));
    let Some((service, endpoints)) = query.all("service").pop().zip(endpoints) else {
        return text(StatusCode::BAD_REQUEST, "expected the parameters service=NAMESPACE/NAME and addresses=IP,…\n");
    };
    match operation {
        "pause" => {
            return match task::spawn_blocking(move || ledger.pause(&service, &endpoints)).await {
                Ok(is_paused) => json(&is_paused.into()),
                Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("pause the Service: {error}\n")),
            };
        }
        "extend" => ledger.extend(&service, &endpoints),
        "resume" => ledger.resume(&service, &endpoints),
        _ => return text(StatusCode::BAD_REQUEST, "expected the operation watch, busy, pause, extend or resume\n"),
    }
    text(StatusCode::OK, "")
}

async fn busy(agent: &Agent, query: &Query) -> Answer {
    let (namespace, names) = (query.all("namespace").concat(), query.all("pods").join(","));
    if names.split(',').count() > MAX_BUSY_PODS {
        return text(StatusCode::BAD_REQUEST, format!("a request may name at most {MAX_BUSY_PODS} Pods\n"));
    }
    let mut found = Vec::new();
    for name in names.split(',') {
        match crate::busy::is_busy(agent, &namespace, name).await {
            Ok(is_busy) => found.extend(is_busy.then_some(name)),
            Err(error) => tracing::debug!(namespace, name, "reading the Pod's connections failed: {error:#}"),
        }
    }
    json(&found.into())
}

fn watch(ledger: &Ledger) -> Answer {
    let lines = futures::stream::unfold(ledger.reports(), |mut reports| async move {
        let line = serde_json::to_string(&reports.next_report().await).map_err(std::io::Error::other);
        Some((line.map(|line| Frame::data(Bytes::from(line + "\n"))), reports))
    });
    Response::new(UnsyncBoxBody::new(StreamBody::new(lines)))
}
