//! Ports without TLS and for whoever asks, where an operator wants them: `healthzPort` and `readOnlyPort`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::body::Body;
use axum::routing::any;
use http::{Request, StatusCode};
use server::router::Limits;
use tokio::net::TcpListener;

use super::route::{Router, text};
use crate::agent::Agent;

const LIMITS: Limits = Limits { connections: 16, timeout: Duration::from_secs(10) };

/// What such a port answers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Offer {
    Health,
    ReadOnly,
}

impl Offer {
    /// The paths that are served, each with everything below it.
    fn prefixes(self) -> &'static [&'static str] {
        match self {
            Offer::Health => &["/healthz"],
            Offer::ReadOnly => &["/healthz", "/pods", "/metrics", "/stats"],
        }
    }
}

/// Answers until the task is dropped.
///
/// # Errors
/// The address cannot be listened on.
pub(crate) async fn serve(agent: Arc<Agent>, address: SocketAddr, offer: Offer) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await.with_context(|| format!("listening on {address}"))?;
    let router = Arc::new(Router::new(agent));
    let handler = any(move |request: Request<Body>| {
        let router = router.clone();
        async move { router.answer(request.map(drop), "system:anonymous").await }
    });
    let mut routes = axum::Router::new().fallback(|| async { text(StatusCode::NOT_FOUND, "404 page not found\n") });
    for prefix in offer.prefixes() {
        for suffix in ["", "/", "/{*rest}"] {
            routes = routes.route(&format!("{prefix}{suffix}"), handler.clone());
        }
    }
    server::router::serve(listener, routes, LIMITS).await;
    Ok(())
}
