//! Requests that end at a node, a Pod or a Service: logs, exec, attach, port-forward, proxy. They are forwarded as they
//! come; upgraded connections are tunnelled byte for byte. Only what is said over HTTP of a proxied server's own
//! address is changed, so that it can be followed.

mod forward;
mod kubelet;
mod kubelet_stream;
mod links;
mod log_socket;
mod pages;
mod target;
mod tls;

use api::{Object, Status, object};
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};

use crate::http::body::{Body, ReqBody};
use crate::http::{Response, response, websocket};
use crate::pipeline::{Call, update};
use pages::Way;
use target::Target;

pub use forward::{append_forwarded_for, forwarded_headers, note_client, tunnel};
pub use kubelet::ask as ask_kubelet;
pub use kubelet_stream::stream as stream_from_kubelet;
pub use tls::KubeletClient;

/// Whether a subresource is a connection.
pub fn is_connection(subresource: &str) -> bool {
    matches!(subresource, "log" | "exec" | "attach" | "portforward" | "proxy")
}

/// Forwards a request to where its object runs.
pub async fn handle(call: &Call<'_>, parts: &Parts, body: ReqBody, rest: &str) -> Result<Response, Status> {
    // A WebSocket begins with a GET, but what it does needs the right to create, as it would by POST.
    if call.verb == "get" && matches!(call.subresource, "exec" | "attach" | "portforward") {
        call.may_create().await?;
    }
    let name = target::object_name(call)?;
    let query = parts.uri.query().unwrap_or("");
    let admitted = match call.subresource {
        "log" => None,
        _ => Some(crate::admission::connect(call, query, rest).await?),
    };
    // A stale Pod, Node or EndpointSlice would lead to another machine, or to the new owner of the address.
    call.server.fresh_for_write().await?;
    let cached = call.row.cache.get(&call.row.key(call.namespace, name)).ok_or_else(|| not_found(call, name))?;
    let object = update::decoded(call, &cached)?;
    let Some(admitted) = admitted else { return log(call, &object, parts, query).await };
    let target = target::of(call, &object, &admitted.query, &admitted.rest)?;
    if call.subresource == "proxy" && !parts.headers.contains_key(header::UPGRADE) {
        return page(call, target, parts, body, rest).await;
    }
    forward::forward(call.server, target, parts, body).await
}

/// Forwards a request that is no upgrade to a server that does not know that it is proxied.
async fn page(call: &Call<'_>, target: Target, parts: &Parts, body: ReqBody, rest: &str) -> Result<Response, Status> {
    let path = parts.uri.path();
    if rest.is_empty() && !path.ends_with('/') && matches!(parts.method, Method::GET | Method::HEAD) {
        // Relative links of the first page would else lead beside the proxy.
        let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let place = HeaderValue::try_from(format!("{path}/{query}").into_bytes()).map_err(Status::internal)?;
        let mut moved = Response::new(Body::empty());
        *moved.status_mut() = StatusCode::MOVED_PERMANENTLY;
        moved.headers_mut().insert(header::LOCATION, place);
        return Ok(moved);
    }
    let way = Way::new(parts, rest, &target);
    let mut parts = parts.clone();
    parts.headers.insert(pages::FORWARDED_URI, HeaderValue::try_from(path.as_bytes()).map_err(Status::internal)?);
    let mut answer = forward::forward(call.server, target, &parts, body).await?;
    // A proxied server must not open the API server's origin to other sites.
    for name in [
        header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        header::ACCESS_CONTROL_ALLOW_METHODS,
        header::ACCESS_CONTROL_ALLOW_ORIGIN,
    ] {
        answer.headers_mut().remove(name);
    }
    way.lead(answer).await
}

/// A container's log, over a WebSocket for whom asks so. The kubelet hears nothing of the client but what is wanted.
async fn log(call: &Call<'_>, pod: &Object, parts: &Parts, query: &str) -> Result<Response, Status> {
    if object::str_at(pod, &["spec", "nodeName"]).is_empty() {
        return Ok(response::no_content());
    }
    let target = target::of(call, pod, query, "")?;
    let (plain, ()) = Request::new(()).into_parts();
    let answer = forward::forward(call.server, target, &plain, ReqBody::Empty).await?;
    match answer.status().is_success() {
        false => Err(refused(call, object::name(pod), answer).await),
        true if websocket::is_asked_for(&parts.headers) => log_socket::answer(parts, answer),
        true => Ok(answer),
    }
}

fn not_found(call: &Call<'_>, name: &str) -> Status {
    Status::not_found(&call.row.gvr.group, &call.row.gvr.resource, name)
}

/// The most that is read of a kubelet's reason.
const REASON: usize = 1000;

/// A kubelet refuses in plain text: clients get a Status, as from everything else.
async fn refused(call: &Call<'_>, name: &str, answer: Response) -> Status {
    let (head, body) = answer.into_parts();
    let text = match Limited::new(body, REASON).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
        Err(error) => format!("the kubelet's reason cannot be read: {error}"),
    };
    let gvr = &call.row.gvr;
    match head.status {
        StatusCode::BAD_REQUEST => Status::bad_request(text),
        StatusCode::NOT_FOUND => {
            let mut status = Status::not_found(&gvr.group, &gvr.resource, name);
            status.message = format!("the server could not find the requested resource ({text})");
            status
        }
        _ => Status::internal(text),
    }
}
