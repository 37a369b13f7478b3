//! Accepting connections, each served by a task of its own: slow, half-open and flooding clients stop nobody.

use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use http::Request;
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use server::listener::Connections;
use server::strangers::{DRAIN, Running, Standing, Strangers};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::agent::Agent;

use super::route::{Answer, Router};
use super::{identity, revocations, tls};

/// The largest headers of a request with its request line, in bytes; larger ones are answered with 431. Bodies have no
/// limit of their own: nothing reads one.
const MAX_HEADERS: usize = 64 * 1024;

/// What clients may take.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// Connections at once that are not taken over for streams; more wait.
    pub connections: usize,
    /// Connections at a time whose clients have not shown who they are.
    pub strangers: usize,
    /// Such a connection is closed when it made no request for so long.
    pub stranger_idle: Duration,
    /// As `stranger_idle`, of clients that are known.
    pub known_idle: Duration,
    /// The TLS handshake must be done by then.
    pub handshake: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 1000,
            strangers: 128,
            stranger_idle: Duration::from_secs(30),
            known_idle: Duration::from_secs(100),
            handshake: Duration::from_secs(10),
        }
    }
}

pub struct Server {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    router: Arc<Router>,
    limits: Arc<Limits>,
}

impl Server {
    /// Listens; nothing is served yet.
    ///
    /// # Errors
    /// The address is taken, or the certificates are no use.
    pub async fn bind(agent: Arc<Agent>, listen: SocketAddr, limits: Limits) -> anyhow::Result<Self> {
        let tls = tls::server_config(&agent.config)?;
        let listener = server::listener::bind(listen, server::listener::BACKLOG);
        let listener = listener.with_context(|| format!("listening on {listen}"))?;
        if let Some(path) = &agent.config.revocations_file {
            revocations::load(path);
        }
        let router = Arc::new(Router::new(agent));
        Ok(Self { listener, acceptor: TlsAcceptor::from(Arc::new(tls)), router, limits: Arc::new(limits) })
    }

    /// Where it listens.
    #[cfg(test)]
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until the token is cancelled; then connections are cut.
    pub async fn serve(self, stop: CancellationToken) {
        let strangers = Strangers::default();
        let mut connections = Connections::new(self.limits.connections);
        let accepting = connections.accept(&self.listener, |stream| {
            let (standing, _) = strangers.enter(self.limits.strangers);
            let (acceptor, router, limits) = (self.acceptor.clone(), self.router.clone(), self.limits.clone());
            Box::pin(async move { connection(stream, acceptor, router, standing, &limits).await })
        });
        stop.run_until_cancelled(futures::future::join(accepting, revocations::follow(&self.router.agent))).await;
        connections.abort().await;
    }
}

async fn connection(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    router: Arc<Router>,
    standing: Arc<Standing>,
    limits: &Limits,
) {
    let stream = tokio::select! {
        done = server::tls::handshake(&acceptor, stream, limits.handshake) => match done {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%error, "a TLS handshake failed"),
        },
        () = standing.cut.cancelled() => return tracing::debug!("a stranger made place in its TLS handshake"),
    };
    let user = stream.get_ref().1.peer_certificates().and_then(|chain| identity::of_certificate(chain.first()?));
    let (socket, session) = stream.get_ref();
    let leaf = session.peer_certificates().and_then(|chain| revocation::Certificate::from_der(chain.first()?));
    let socket = socket.as_raw_fd();
    let stream = revocations::GATE.guard(stream, socket, leaf);
    let credentials = stream.connection();
    let own = standing.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let (router, user, standing) = (router.clone(), user.clone(), own.clone());
        let credentials = credentials.clone();
        async move {
            let running = standing.begin();
            let answer = router.serve(request.map(drop), user, &standing, &credentials).await;
            Ok::<_, std::convert::Infallible>(held(answer, running))
        }
    });
    let (stream, service) = server::lenient::wrap(stream, false, service);
    let mut http = hyper::server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(limits.known_idle).max_buf_size(MAX_HEADERS);
    let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service).with_upgrades());
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = standing.cut.cancelled() => return tracing::debug!("a stranger made place"),
        () = standing.idle(limits.stranger_idle, limits.known_idle) => {
            connection.as_mut().graceful_shutdown();
            match tokio::time::timeout(DRAIN, connection).await {
                Ok(ended) => ended,
                Err(_) => return tracing::debug!("a connection that was to close did not"),
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection ended badly");
    }
}

/// The answer, whose request runs until its body is sent.
fn held(answer: Answer, running: Running) -> Answer {
    answer.map(|body| {
        let body = body.map_frame(move |frame| {
            let _held = &running;
            frame
        });
        UnsyncBoxBody::new(body)
    })
}
