//! Forwards HTTP requests to the API server with the user's kubeconfig, for local servers such as `cox api-proxy`.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version, header};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use kube::client::Body;
use tower::BoxError;

use crate::error::Result;
use crate::flags::Args;
use crate::session::Session;

/// The largest request body that is forwarded. It is held in memory.
const MAX_BODY: usize = 64 << 20;

/// The cluster and credentials that the kubectl-style commands would use. Clones share their connections.
#[derive(Clone)]
pub struct Connection {
    pub client: kube::Client,
    /// `--namespace`, else the context's namespace, else `default`.
    pub namespace: String,
    /// The API server's URL.
    pub server: String,
}

impl Connection {
    /// Reads the kubeconfig. `flags` are kubectl's global flags, such as `--context=NAME`. No request is sent.
    ///
    /// # Errors
    /// A flag or the kubeconfig is invalid.
    pub async fn open(flags: &[String]) -> Result<Self> {
        // An error means that the provider is installed already.
        drop(tls_provider::ring().install_default());
        Self::from_args(&Args::parse("", &[], flags.to_vec())?).await
    }

    pub(crate) async fn from_args(args: &Args) -> Result<Self> {
        let Session { client, namespace, server, .. } = Session::open(args).await?;
        Ok(Self { client, namespace, server })
    }

    /// Sends a request to the same path on the API server. The response is streamed, so watches and followed logs work,
    /// and an upgraded connection is tunnelled. A failure to send it becomes a response with status 400, 413 or 502.
    ///
    /// The request gets all of the user's rights, so the caller must first check where it comes from.
    pub async fn forward<B>(&self, mut request: Request<B>) -> Response<Body>
    where
        B: hyper::body::Body<Data = Bytes>,
        B::Error: Into<BoxError>,
    {
        let client_upgrade = hyper::upgrade::on(&mut request);
        let (mut parts, body) = request.into_parts();
        let body = match Limited::new(body, MAX_BODY).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                return text_response(StatusCode::PAYLOAD_TOO_LARGE, "the request body is too large");
            }
            Err(error) => return text_response(StatusCode::BAD_REQUEST, &format!("read the request: {error}")),
        };
        parts.uri = parts.uri.path_and_query().cloned().map(Into::into).unwrap_or_default();
        parts.version = Version::HTTP_11;
        parts.headers.remove(header::HOST);
        remove_hop_by_hop(&mut parts.headers);
        let mut response = match self.client.send(Request::from_parts(parts, body.into())).await {
            Ok(response) => response,
            Err(error) => {
                let cause = client::error::message(anyhow::Error::from(error).root_cause());
                return text_response(StatusCode::BAD_GATEWAY, &format!("cannot reach {}: {cause}", self.server));
            }
        };
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            server::proxy::spawn_tunnel(client_upgrade, hyper::upgrade::on(&mut response));
        }
        remove_hop_by_hop(response.headers_mut());
        response
    }
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    for name in server::proxy::HOP_BY_HOP {
        headers.remove(name);
    }
    if headers.contains_key(header::UPGRADE) {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    }
}

/// A plain-text response.
pub(crate) fn text_response(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(format!("{text}\n").into_bytes().into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
