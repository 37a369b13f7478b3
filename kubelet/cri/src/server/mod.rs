//! The server: RuntimeService and ImageService on our runtime core, over a Unix socket.

mod containers;
mod events;
mod images;
mod metrics;
mod pages;
mod route;
mod runtime;
mod sandboxes;
mod stats;
mod streams;

use std::io;
use std::path::Path;
use std::sync::Arc;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kubelet_runtime::Core;
use server::listener::Connections;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

/// Connections at once; kubelets and people need a handful.
const CONNECTIONS: usize = 512;

/// The interface's services. One for a core.
pub struct Server {
    core: Arc<Core>,
    streams: Arc<streams::Streams>,
}

impl Server {
    /// # Errors
    /// No port of the loopback address can be had for streams.
    pub async fn new(core: Arc<Core>) -> io::Result<Arc<Server>> {
        let streams = streams::Streams::bind(core.clone()).await?;
        Ok(Arc::new(Server { core, streams }))
    }

    /// Serves until the token is cancelled. Containers go on running.
    pub async fn serve(self: Arc<Self>, listener: UnixListener, stop: CancellationToken) {
        let streams = task::spawn(self.streams.clone().serve(stop.clone()));
        let mut connections = Connections::new(CONNECTIONS);
        let accepting = connections.accept(&listener, |stream| Box::pin(self.clone().connection(stream)));
        stop.run_until_cancelled(accepting).await;
        connections.abort().await;
        if let Err(error) = streams.await {
            tracing::warn!(%error, "the streaming server ended unexpectedly");
        }
    }

    async fn connection(self: Arc<Self>, stream: UnixStream) {
        let service = service_fn(move |request| {
            let server = self.clone();
            async move { Ok::<_, std::convert::Infallible>(server.route(request).await) }
        });
        let http = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "a connection ended badly");
        }
    }
}

/// Listens at a path, for root alone. A socket that a process left behind is replaced, one in use is not.
///
/// # Errors
/// Somebody else listens there, or the file cannot be made.
pub fn listen(path: &Path) -> io::Result<UnixListener> {
    use std::os::unix::fs::PermissionsExt as _;
    let named = |error: io::Error| io::Error::new(error.kind(), format!("listen on {}: {error}", path.display()));
    if let Some(directory) = path.parent() {
        util::fs::create_dir_all(directory).map_err(named)?;
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => return Err(named(io::ErrorKind::AddrInUse.into())),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {}
        Err(error) => return Err(named(error)),
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(named(error)),
        _ => {}
    }
    let listener = UnixListener::bind(path).map_err(named)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map_err(named)?;
    Ok(listener)
}
