//! Ports without TLS and for whoever asks, where an operator wants them: `healthzPort` and `readOnlyPort`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::route::{Router, text};
use crate::agent::Agent;

/// Connections at a time; more wait.
const CONNECTIONS: usize = 16;
/// How long a connection may live: one answer takes no time.
const LIFE: Duration = Duration::from_secs(10);

/// What such a port answers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Offer {
    Health,
    ReadOnly,
}

impl Offer {
    fn has(self, path: &str) -> bool {
        let first = path.split('/').nth(1);
        matches!((self, first), (_, Some("healthz")) | (Offer::ReadOnly, Some("pods" | "metrics" | "stats")))
    }
}

/// Answers until the task is dropped.
///
/// # Errors
/// The address cannot be listened on.
pub(crate) async fn serve(agent: Arc<Agent>, address: SocketAddr, offer: Offer) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await.with_context(|| format!("listening on {address}"))?;
    let router = Arc::new(Router::new(agent));
    let room = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        let place = room.clone().acquire_owned().await.context("waiting for a free connection slot")?;
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, %address, "accepting a connection failed");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let router = router.clone();
        client::spawn(async move {
            let answer = service_fn(|request: Request<Incoming>| async {
                Ok::<_, std::convert::Infallible>(match offer.has(request.uri().path()) {
                    true => router.answer(request).await,
                    false => text(StatusCode::NOT_FOUND, "404 page not found\n"),
                })
            });
            let mut http = hyper::server::conn::http1::Builder::new();
            let connection =
                http.keep_alive(false).timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), answer);
            // Whoever hangs up, or is slow, hears nothing.
            drop(tokio::time::timeout(LIFE, connection).await);
            drop(place);
        });
    }
}
