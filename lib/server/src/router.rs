//! Serves an axum [`Router`] over plain HTTP/1.1, one request per connection: for health and metrics ports.

use std::time::Duration;

use axum::Router;
use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};

use crate::listener::Connections;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Further connections wait to be accepted.
    pub connections: usize,
    /// A connection is closed this long after it was accepted, whatever its state.
    pub timeout: Duration,
}

/// Serves until the future is dropped, which also closes the open connections.
pub fn serve(listener: TcpListener, router: Router, limits: Limits) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut connections = Connections::new(limits.connections);
        connections.accept(&listener, move |stream| Box::pin(connection(stream, router.clone(), limits.timeout))).await;
    })
}

async fn connection(stream: TcpStream, router: Router, timeout: Duration) {
    let (stream, service) = crate::lenient::wrap(stream, false, TowerToHyperService::new(router));
    let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = tokio::time::timeout(timeout, connection).await {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}
