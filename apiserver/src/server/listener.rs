//! Accepting connections: a bounded number, each served by a task of its own, so that slow clients stop nobody.

use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use server::listener::Connections;
use server::strangers::Strangers;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Server;
use super::connection;

/// How long what is left of connections may take when no request is under way any more and the server stops: the ends
/// of answers, logs that are followed.
const DRAIN: Duration = Duration::from_secs(2);

/// How often a server that stops looks whether requests are under way.
const LOOK: Duration = Duration::from_millis(20);

/// A server without the store's majority says so to whoever comes, but keeps nobody for longer.
const CUT: Duration = Duration::from_secs(10);

/// Sees the server's sockets, and can close its connections.
pub trait ConnectionObserver: std::fmt::Debug + Send + Sync {
    /// Called before the first connection is accepted.
    fn listening(&self, listener: &TcpListener);

    /// The connection is closed when the returned future completes. The future is dropped when the connection ends.
    fn accepted(&self, stream: &TcpStream) -> Option<BoxFuture<'static, ()>>;
}

impl Server {
    /// Tells whether the store has lost its majority, so that nothing new is heard here: clients that have other
    /// servers to go to must not wait at this one.
    pub fn cut_off(&self, cut: bool) {
        self.shared.is_cut.send_if_modified(|is_cut| std::mem::replace(is_cut, cut) != cut);
    }

    /// Serves connections until `shutdown` is cancelled. From then on `/readyz` fails; when the delay of the settings
    /// is over, no more connections are taken, watches end, and requests under way are answered. Then it returns.
    ///
    /// # Errors
    /// TLS cannot be set up.
    pub fn serve(
        &self,
        listener: TcpListener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'_, Result<(), super::tls::TlsError>> {
        // Boxed here, so that this crate and not its caller compiles what runs.
        Box::pin(self.accept_all(listener, shutdown))
    }

    async fn accept_all(&self, listener: TcpListener, shutdown: CancellationToken) -> Result<(), super::tls::TlsError> {
        let tls = super::tls::Acceptor::new(
            self.shared.serving.clone(),
            self.shared.access.client_verifier.clone(),
            self.shared.settings.security.tls.clone(),
        )?;
        let strangers = Strangers::default();
        let closing = CancellationToken::new();
        let mut connections = Connections::new(self.shared.settings.max_connections);
        let observer = self.shared.settings.connection_observer.as_ref();
        if let Some(observer) = observer {
            observer.listening(&listener);
        }
        let accepting = connections.accept(&listener, |stream| {
            let (shared, tls, stop) = (self.shared.clone(), tls.clone(), closing.clone());
            let (standing, _) = strangers.enter(shared.settings.limits.strangers);
            let is_cut = shared.is_cut.subscribe();
            let observed = OptionFuture::from(observer.and_then(|observer| observer.accepted(&stream)));
            Box::pin(async move {
                let open = shared.metrics.connection_opened();
                tokio::select! {
                    () = connection::serve(shared, stream, tls, standing, stop) => {}
                    () = sent_elsewhere(is_cut) => {}
                    Some(()) = observed => {}
                }
                drop(open);
            })
        });
        tokio::select! {
            () = self.told_to_close(&shutdown) => {}
            () = accepting => {}
        }
        drop(listener);
        self.shared.stopping.cancel();
        for cache in self.shared.caches.all().values() {
            cache.wake_watchers();
        }
        closing.cancel();
        let open = connections.drain(self.answered()).await;
        if open > 0 {
            tracing::info!(open, "connections were open when the server stopped");
        }
        Ok(())
    }

    /// Returns when the listener is to be closed.
    async fn told_to_close(&self, shutdown: &CancellationToken) {
        shutdown.cancelled().await;
        self.shared.leaving.cancel();
        tokio::time::sleep(self.shared.settings.limits.shutdown_delay).await;
    }

    /// Returns when no request has been under way for a little, or they took longer than any may.
    async fn answered(&self) {
        let under_way = &self.shared.metrics.under_way;
        let end = tokio::time::Instant::now() + self.shared.settings.limits.request_timeout;
        while under_way.now() > 0 && tokio::time::Instant::now() < end {
            tokio::time::sleep(LOOK).await;
        }
        tokio::time::sleep(DRAIN).await;
    }
}

/// Returns when a connection's client had better go to another server: when this one is cut off from the store's
/// majority, or a while after a connection that began so.
async fn sent_elsewhere(mut is_cut: watch::Receiver<bool>) {
    if *is_cut.borrow_and_update() {
        tokio::time::sleep(CUT).await;
    } else if is_cut.wait_for(|cut| *cut).await.is_err() {
        std::future::pending().await
    }
}
