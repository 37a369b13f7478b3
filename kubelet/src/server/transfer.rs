//! `POST /transfer/OPERATION` for volumes, and `POST /stream/OPERATION` for images, builds and backup commands: hands
//! an upgraded connection to the kubelet's [`Extension`](crate::Extension).
//!
//! It takes only `POST`, so that reading a volume needs `create` on `nodes/proxy`, as running a command in any Pod of
//! the node does. Monitoring tools often have `get`.

use std::sync::Arc;

use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;

use super::identity::User;
use super::route::{Answer, text};
use crate::Inspector;
use crate::agent::Agent;

const PROTOCOL: &str = "cox-transfer.v1";

/// Whether a node fetches a volume. It needs no right, but the ticket that an authorized user has got for it.
pub(super) fn is_request_of_node(user: &User, path: &str) -> bool {
    path == "/transfer/fetch"
        && user.name.starts_with("system:node:")
        && user.groups.iter().any(|group| group == "system:nodes")
}

/// Whether a node asks for a standby copy's updates or for its lease. That must work without the API server, and this
/// node knows by itself which node may ask.
pub(super) fn is_standby_request(user: &User, uri: &Uri) -> bool {
    is_request_of_node(user, uri.path()) && !extension::Query::parse(uri.query().unwrap_or("")).text("set").is_empty()
}

/// Serves the user with the name `client`, who is already authorized.
pub(super) fn serve(agent: &Arc<Agent>, operation: &str, client: &str, mut request: Request<()>) -> Answer {
    let Some(extension) = agent.config.extension.clone() else {
        return text(StatusCode::NOT_FOUND, "404 page not found\n");
    };
    if request.method() != Method::POST {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only POST is supported\n");
    }
    if request.headers().get(UPGRADE).is_none_or(|protocol| protocol != PROTOCOL) {
        return text(StatusCode::BAD_REQUEST, format!("the request must upgrade to {PROTOCOL}\n"));
    }
    let query = extension::Query::parse(request.uri().query().unwrap_or(""));
    let call = extension::Request { is_post: true, route: operation.to_owned(), query };
    let (upgrade, client) = (hyper::upgrade::on(&mut request), client.to_owned());
    let kubelet = Inspector { agent: Arc::clone(agent) };
    task::spawn(async move {
        match upgrade.await {
            Ok(connection) => extension.transfer(kubelet, call, client, TokioIo::new(connection)).await,
            Err(error) => tracing::debug!(%error, "an upgrade failed"),
        }
    });
    let mut response = text(StatusCode::SWITCHING_PROTOCOLS, "");
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
    response
}
