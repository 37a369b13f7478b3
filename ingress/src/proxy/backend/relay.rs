//! Relays a whole client connection to a backend, without reading it.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use server::proxy::Io;

use super::connect::Connected;
use super::hold::{Admission, Hold};
use super::{Failure, MAX_ATTEMPTS, pick};
use crate::proxy::activity::{ErrorResponse, Uptime};
use crate::proxy::client::Client;
use crate::proxy::tunnel::{self, Upgraded};
use crate::table::{Backend, Options, Route};

/// A relayed connection closes when nothing has passed for this long. Databases keep theirs idle for a while.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Counts a connection as one request of its route: with 200 if it reached the backend, or else as an error.
pub(in crate::proxy) struct Relayed<'a> {
    route: Option<&'a Route>,
    started: Instant,
}

impl<'a> Relayed<'a> {
    pub fn new(route: Option<&'a Route>) -> Self {
        Self { route, started: Instant::now() }
    }

    pub fn fail(self, status: StatusCode, cause: &'static str, endpoint: Option<SocketAddr>) {
        if let Some(route) = self.route {
            let error = ErrorResponse { status: status.as_u16(), cause: Some(cause), endpoint };
            route.source.state.activity.count(self.started.elapsed(), true);
            route.activity.count_error(Uptime::at(Instant::now()), error);
        }
        self.end(status, 0);
    }

    fn connected(&self) {
        if let Some(route) = self.route {
            route.source.state.activity.count(self.started.elapsed(), false);
            route.activity.count_success(Uptime::at(Instant::now()), None);
        }
    }

    fn end(self, status: StatusCode, response_bytes: u64) {
        if let Some(route) = self.route {
            route.source.state.counters.count(status.as_u16(), self.started.elapsed(), response_bytes);
        }
    }
}

/// Returns when the connection has ended. Fails if no endpoint accepts it.
pub(in crate::proxy) async fn relay(client: &Client, stream: Box<dyn Io>, backend: &Backend) -> io::Result<()> {
    let (relayed, mut unreachable) = (Relayed::new(client.relay_route.as_deref()), Vec::new());
    let autoscaled = backend.autoscaled.load_full();
    let mut hold = autoscaled.as_deref().map(|autoscaled| Hold::new(&client.shared.held, backend, autoscaled, 0));
    match connect_when_awake(client, backend, hold.as_mut(), &mut unreachable).await {
        Ok(to_backend) => {
            relayed.connected();
            client.begin_request();
            relayed.end(StatusCode::OK, tunnel::copy(stream, to_backend, IDLE_TIMEOUT).await);
            client.end_request();
            Ok(())
        }
        Err(failure) => {
            relayed.fail(failure.status(), failure.cause(), unreachable.last().copied());
            Err(io::Error::other(format!("relay to Service {}: {}", backend.name, failure.cause())))
        }
    }
}

async fn connect_when_awake(
    client: &Client,
    backend: &Backend,
    hold: Option<&mut Hold<'_>>,
    unreachable: &mut Vec<SocketAddr>,
) -> Result<Upgraded, Failure> {
    let Some(hold) = hold else { return connect(client, backend, &Admission::default(), unreachable).await };
    loop {
        let failure = match connect(client, backend, &hold.admit().await?, unreachable).await {
            Ok(connected) => return Ok(connected),
            Err(failure) => failure,
        };
        if !hold.retries(failure).await {
            return Err(failure);
        }
        unreachable.clear();
    }
}

async fn connect(
    client: &Client,
    backend: &Backend,
    admission: &Admission<'_>,
    unreachable: &mut Vec<SocketAddr>,
) -> Result<Upgraded, Failure> {
    let (options, mut failure) = (Options::default(), Failure::NoEndpoints);
    let next = |unreachable: &[SocketAddr]| {
        pick(backend, admission.preferred(backend, None), &[unreachable, &admission.paused].concat())
    };
    while let Some(endpoint) = next(unreachable).filter(|_| unreachable.len() < MAX_ATTEMPTS) {
        let Ok(opening) = client.shared.connector.open_within_limit(endpoint.address, &options, backend.namespace())
        else {
            return Err(Failure::TooManyConnections);
        };
        failure = match tokio::time::timeout(options.timeouts.connect, opening).await {
            Ok(Ok(Connected { stream, slot, .. })) => {
                return Ok(Upgraded { stream, received: Bytes::new(), _slot: slot });
            }
            Ok(Err(error)) => Failure::ConnectFailed(error.kind()),
            Err(_) => Failure::ConnectTimedOut,
        };
        endpoint.state.health.mark_failed();
        unreachable.push(endpoint.address);
    }
    Err(failure)
}
