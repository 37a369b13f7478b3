//! The local server behind `cox dashboard`. It serves the page in `assets/`, and reads and changes the cluster for it
//! with the user's credentials.
//!
//! The page cannot name an API path. Each route builds its own requests, and re-encodes the responses.

mod actions;
mod alerts;
mod app_page;
mod apps;
mod assets;
mod charts;
mod claims;
mod diagnosis;
mod drain;
mod edit;
mod error;
mod events;
mod feed;
mod guard;
mod live;
mod log_history;
mod marks;
mod request;
mod resources;
mod rights;
mod routes;
mod rows;
mod servers;
mod sessions;
mod terminal;
mod traffic;
mod transfers;
mod undo;
pub mod untrusted;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use server::listener::Connections;
use tokio::net::{TcpListener, TcpStream};

const MAX_CONNECTIONS: usize = 256;
const MAX_PREDICTIONS: usize = 2;
/// Closes idle connections, so that they do not use up the limit.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// What to show, and how to reach the user.
pub struct Config {
    pub connection: ctl::forward::Connection,
    /// Shows only the connection's namespace, even to a user who may read all.
    pub is_one_namespace: bool,
    /// The arguments that suggested commands need to reach the same cluster, such as `--context=prod`.
    pub flags: Vec<String>,
    /// Shows a one-time token to the user: once at the start, and again when the sign-in page asks for it. The page
    /// expects it as `/#token=TOKEN`.
    pub show_token: Box<dyn Fn(&str) + Send + Sync>,
}

/// What all requests share.
struct Dashboard {
    config: Config,
    sessions: parking_lot::Mutex<sessions::Sessions>,
    live: live::Live,
    feed: tokio::sync::Mutex<feed::Feed>,
    usage: parking_lot::Mutex<usage::Usage>,
    /// Limits the predictions of drains. Each has a thread, and a copy of the cluster's Pods.
    predictions: Arc<tokio::sync::Semaphore>,
}

impl Dashboard {
    fn objects(&self) -> client::Objects {
        client::Objects::new(self.client().clone()).with_timeout(request::TIMEOUT)
    }

    fn client(&self) -> &kube::Client {
        &self.config.connection.client
    }
}

/// Serves until the future is dropped. `listener` must be bound to a loopback address.
pub async fn serve(listener: TcpListener, config: Config) {
    let dashboard = Arc::new(Dashboard {
        config,
        sessions: parking_lot::Mutex::default(),
        live: live::Live::default(),
        feed: tokio::sync::Mutex::default(),
        usage: parking_lot::Mutex::default(),
        predictions: Arc::new(tokio::sync::Semaphore::new(MAX_PREDICTIONS)),
    });
    if let Err(error) = routes::show_token(&dashboard) {
        tracing::error!(error.message, "failed to create a token");
    }
    let router = routes::router(dashboard.clone());
    let mut connections = Connections::new(MAX_CONNECTIONS);
    tokio::join!(
        connections.accept(&listener, move |stream| Box::pin(connection(stream, router.clone()))),
        live::follow(&dashboard),
        live::observe(&dashboard),
        live::probe(&dashboard),
        usage::collect(&dashboard),
    );
}

async fn connection(stream: TcpStream, router: Router) {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    let connection = builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    if let Err(error) = connection.with_upgrades().await {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}

/// Seconds since the epoch.
fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}
