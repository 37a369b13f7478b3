//! Sending a request on, and its answer back; upgraded connections become tunnels.

use std::net::IpAddr;
use std::time::Duration;

use api::{Reason, Status};
use http::header;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri};
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use server::proxy::{HOP_BY_HOP, Io};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::pages;
use super::target::{Scheme, Target};
use crate::http::body::{Body, ReqBody};
use crate::http::{BoxError, Response, websocket};
use crate::server::Shared;
use crate::server::in_process::TakesUpgrade;

/// A backend must have taken the connection by then.
const CONNECT: Duration = Duration::from_secs(10);
/// How long a tunnel's backend may take to read the rest of a disconnected client's input.
const LINGER: Duration = Duration::from_secs(300);
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The address of the client whose request may be proxied.
#[derive(Clone, Copy)]
struct ClientAddress(IpAddr);

/// Records the client's address in a request whose path may name the subresource `proxy`. Other requests are spared
/// the allocation.
pub fn note_client(parts: &mut Parts, address: IpAddr) {
    if parts.uri.path().contains("/proxy") {
        parts.extensions.insert(ClientAddress(address));
    }
}

/// Adds the client's address to `X-Forwarded-For`, after those that the client itself sent.
pub fn append_forwarded_for(headers: &mut HeaderMap, address: IpAddr) -> Result<(), Status> {
    let earlier = headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
    let chain: String = earlier.map(|hop| format!("{hop}, ")).collect();
    headers.insert(FORWARDED_FOR, HeaderValue::try_from(format!("{chain}{address}")).map_err(Status::internal)?);
    Ok(())
}

pub(super) fn unreachable_backend(target: &Target, error: impl std::fmt::Display) -> Status {
    let text = format!("dial tcp {}: {error}", target.authority());
    match target.scheme {
        Scheme::Kubelet => Status::internal(format!("error dialing backend: {text}")),
        _ => Status::failure(Reason::ServiceUnavailable, format!("error trying to reach service: {text}")),
    }
}

/// Sends a request to its target and answers with what comes back.
pub async fn forward(server: &Shared, target: Target, parts: &Parts, body: ReqBody) -> Result<Response, Status> {
    let connected = tokio::time::timeout(CONNECT, connect(server, &target)).await;
    let io = connected
        .map_err(|_| unreachable_backend(&target, "i/o timeout"))?
        .map_err(|e| unreachable_backend(&target, e))?;
    let request = outgoing(&target, parts, body)?;
    let mut answer = server::proxy::send(io, request).await.map_err(|e| unreachable_backend(&target, e))?;
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(tunnel(parts, &mut answer));
    }
    let (mut head, incoming) = answer.into_parts();
    for name in HOP_BY_HOP {
        head.headers.remove(name);
    }
    let body = Body::stream(incoming.map_err(|e| Box::new(e) as BoxError));
    Ok(Response::from_parts(head, body))
}

pub(super) async fn connect(server: &Shared, target: &Target) -> std::io::Result<Box<dyn Io>> {
    let stream = TcpStream::connect((target.host.as_str(), target.port)).await?;
    stream.set_nodelay(true)?;
    let config = match target.scheme {
        Scheme::Http => return Ok(Box::new(stream)),
        Scheme::Https => server.kubelets.anyone.clone(),
        Scheme::Kubelet => server.kubelets.kubelet(),
    };
    let name = ServerName::try_from(target.host.clone())
        .map_err(|e| std::io::Error::new(std::io::ErrorKind::InvalidInput, e))?;
    Ok(Box::new(TlsConnector::from(config).connect(name, stream).await?))
}

/// A client's headers without its credentials, the host and those of the connection.
pub fn forwarded_headers(received: &HeaderMap) -> Result<HeaderMap, Status> {
    let upgrade = received.get(header::UPGRADE).cloned();
    let mut headers = HeaderMap::with_capacity(received.len());
    for (name, value) in received {
        let credentials = *name == header::AUTHORIZATION || name.as_str().starts_with("impersonate-");
        if !credentials && !HOP_BY_HOP.contains(name) && *name != header::HOST && *name != header::UPGRADE {
            headers.append(name, value.clone());
        }
    }
    let protocols = websocket::protocols(received).collect::<Vec<_>>().join(", ");
    headers.remove(header::SEC_WEBSOCKET_PROTOCOL);
    if !protocols.is_empty() {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::try_from(protocols).map_err(Status::internal)?);
    }
    if let Some(upgrade) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, upgrade);
    }
    Ok(headers)
}

fn outgoing(target: &Target, parts: &Parts, body: ReqBody) -> Result<Request<ReqBody>, Status> {
    let uri: Uri =
        target.path.parse().map_err(|e| Status::bad_request(format!("the path cannot be forwarded: {e}")))?;
    let mut headers = forwarded_headers(&parts.headers)?;
    if let Some(ClientAddress(address)) = parts.extensions.get() {
        append_forwarded_for(&mut headers, *address)?;
    }
    // The backend learns by which name it was asked for.
    let host = pages::asked_host(parts).map_or_else(|| target.authority(), str::to_owned);
    let host = HeaderValue::try_from(host)
        .map_err(|e| Status::internal(format!("the backend's address is no header: {e}")))?;
    headers.insert(header::HOST, host);
    let mut request = Request::new(body);
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = uri;
    *request.headers_mut() = headers;
    Ok(request)
}

/// Joins the client's connection with the backend's once both are upgraded.
pub fn tunnel<B>(parts: &Parts, answer: &mut http::Response<B>) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = std::mem::take(answer.headers_mut());
    let backend = hyper::upgrade::on(answer);
    if parts.extensions.get::<TakesUpgrade>().is_some() {
        response.extensions_mut().insert(backend);
        return response;
    }
    let Some(client) = parts.extensions.get::<OnUpgrade>().cloned() else {
        tracing::warn!("a client requested an upgrade on a connection that cannot be upgraded");
        return crate::http::response::status(
            &Status::bad_request("the connection cannot be upgraded"),
            Default::default(),
        );
    };
    let trail = crate::audit::current();
    task::spawn(async move {
        let _trail = trail;
        match tokio::try_join!(client, backend) {
            Ok((client, backend)) => {
                server::proxy::join_lingering(TokioIo::new(client), TokioIo::new(backend), LINGER).await;
            }
            Err(error) => tracing::debug!(%error, "an upgrade failed"),
        }
    });
    response
}
