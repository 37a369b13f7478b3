//! HTTP as the pipeline sees it: bodies, paths, query parameters, content negotiation, responses.

pub mod body;
pub mod compress;
mod discard;
pub mod indent;
pub mod negotiate;
pub mod packed;
pub mod params;
pub mod pieces;
pub mod response;
pub mod route;
pub mod websocket;

pub use body::{Body, BoxError};
pub use response::Response;

/// A request's header that names what its answers may leave out; `managedFields` is all there is. Ours: others ignore
/// it.
pub const OMIT: http::HeaderName = http::HeaderName::from_static("cox-omit");

/// What begins the WebSocket sub-protocol in which browsers, which cannot set headers, send a bearer token; its base64
/// follows.
pub const BEARER_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";
