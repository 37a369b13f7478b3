//! Both ends of an upgraded connection. Every read and write has a timeout.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use extension::{Io, Query, SESSION_PREFIX, SESSION_PROTOCOL};
use http::{StatusCode, header};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream};

use crate::Operation;
use crate::files::{self, Entry};

/// For one message, or one piece of a file. A server that works sends [`Reply::Alive`] more often.
const TIMEOUT: Duration = Duration::from_secs(120);
/// For the reason of a failure, which has arrived already if there is one.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_REPLY_BYTES: u64 = 16 << 20;

/// A message of the server.
#[derive(Deserialize, Serialize)]
pub enum Reply {
    /// The client may send its files to this node.
    Accepted(String),
    /// Keeps a proxy from closing the connection during a silent step.
    Alive,
    Output(Output),
    /// The request was refused, or the work could not start.
    Failed(String),
}

/// What the work has printed, in lines without their end, and its result.
#[derive(Deserialize, Serialize)]
pub enum Output {
    Stdout(String),
    Stderr(String),
    Done { exit_code: u8, image_id: Option<String> },
}

/// The API server's response, if it is no upgrade.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("the cluster has no route for images: it is not Coxswain, or its server is of an earlier release")]
    Unsupported,
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    Other(String),
}

impl Refused {
    fn of(code: StatusCode, body: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Status {
            message: String,
        }
        let message = serde_json::from_slice::<Status>(body).map(|status| status.message);
        match (code, message) {
            (StatusCode::NOT_FOUND, _) => Self::Unsupported,
            // Other servers refuse the path itself.
            (StatusCode::FORBIDDEN, Ok(message)) if message.contains(SESSION_PREFIX) => Self::Unsupported,
            (StatusCode::FORBIDDEN, Ok(message)) => Self::Forbidden(message),
            (StatusCode::OK, _) => Self::Other("a proxy in front of the API does not pass upgrades on".to_owned()),
            (_, Ok(message)) => Self::Other(message),
            (_, Err(_)) => Self::Other(format!("the response is {code}")),
        }
    }
}

/// Parses a message. The error does not quote it, because it may hold a secret.
pub fn parse<T: DeserializeOwned>(line: &[u8]) -> Result<T> {
    serde_json::from_slice(line).ok().context("a message is invalid; use the same version of cox on both sides")
}

async fn within_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> Result<T> {
    let done = tokio::time::timeout(TIMEOUT, operation).await;
    done.map_err(|_| anyhow!("the connection has stalled for {} s", TIMEOUT.as_secs()))?
        .context("the connection failed")
}

/// Either end.
pub struct Connection(BufStream<Box<dyn Io>>);

impl Connection {
    pub fn new(io: Box<dyn Io>) -> Self {
        Self(BufStream::new(io))
    }

    /// Sends one message.
    pub async fn send<T: Serialize + Sync + ?Sized>(&mut self, message: &T) -> Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.write(&line).await?;
        self.flush().await
    }

    /// The next message, for [`parse`]. It fails if that has more than `limit` bytes.
    pub async fn receive(&mut self, limit: u64) -> Result<Vec<u8>> {
        let (mut line, mut limited) = (Vec::new(), (&mut self.0).take(limit));
        within_timeout(limited.read_until(b'\n', &mut line)).await?;
        ensure!(line.ends_with(b"\n") || (line.len() as u64) < limit, "a message is larger than {limit} bytes");
        ensure!(line.ends_with(b"\n"), "the connection ended early");
        Ok(line)
    }

    /// Returns when the other end closes the connection, or sends anything. It is safe to cancel.
    pub async fn closed(&mut self) {
        drop(self.0.read_u8().await);
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        within_timeout(self.0.write_all(bytes)).await
    }

    pub(crate) async fn flush(&mut self) -> Result<()> {
        within_timeout(self.0.flush()).await
    }

    pub(crate) async fn fill(&mut self, buffer: &mut [u8]) -> Result<()> {
        within_timeout(self.0.read_exact(buffer)).await.map(drop)
    }
}

/// The client's end of an operation. Dropping it cancels the work.
pub struct Call(Connection);

impl Call {
    /// Connects. If the server refuses, the error is a [`Refused`].
    pub async fn open(client: &kube::Client, operation: Operation, query: &Query) -> Result<Self> {
        let request = http::Request::post(format!("{SESSION_PREFIX}{}?{query}", operation.route()));
        let request = request.header(header::CONNECTION, "Upgrade").header(header::UPGRADE, SESSION_PROTOCOL);
        let request = request.body(kube::client::Body::empty())?;
        let sent = tokio::time::timeout(TIMEOUT, client.send(request)).await.context("no response from the API")?;
        let response = sent.map_err(client::Error::from)?;
        let code = response.status();
        if code != StatusCode::SWITCHING_PROTOCOLS {
            let body = tokio::time::timeout(TIMEOUT, response.into_body().collect_bytes()).await;
            return Err(Refused::of(code, &body.ok().and_then(Result::ok).unwrap_or_default()).into());
        }
        let upgraded = hyper::upgrade::on(response).await.context("upgrade the connection")?;
        Ok(Self(Connection::new(Box::new(TokioIo::new(upgraded)))))
    }

    /// Sends the request and the files, which are below `root`. Returns the name of the node that does the work.
    pub async fn start<T: Serialize + Sync + ?Sized>(
        &mut self,
        request: &T,
        root: &Path,
        entries: &[Entry],
    ) -> Result<String> {
        let sent = self.0.send(request).await;
        self.explain(sent).await?;
        let sent = self.0.send(entries).await;
        self.explain(sent).await?;
        let Reply::Accepted(node) = self.reply().await? else { bail!("the server did not accept the request") };
        let sent = files::send(&mut self.0, root, entries).await;
        self.explain(sent).await?;
        Ok(node)
    }

    /// A server that fails while it receives sends its reason and closes, which the sender sees as a broken connection.
    async fn explain(&mut self, sent: Result<()>) -> Result<()> {
        let Err(error) = sent else { return Ok(()) };
        let line = tokio::time::timeout(REASON_TIMEOUT, self.0.receive(MAX_REPLY_BYTES)).await;
        match line.ok().and_then(|line| parse(&line.ok()?).ok()) {
            Some(Reply::Failed(reason)) => Err(anyhow!(reason)),
            _ => Err(error),
        }
    }

    /// Waits for the next output. The last one is [`Output::Done`].
    pub async fn output(&mut self) -> Result<Output> {
        loop {
            if let Reply::Output(output) = self.reply().await? {
                return Ok(output);
            }
        }
    }

    async fn reply(&mut self) -> Result<Reply> {
        match parse(&self.0.receive(MAX_REPLY_BYTES).await?)? {
            Reply::Failed(message) => Err(anyhow!(message)),
            reply => Ok(reply),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_route_is_told_apart_from_a_missing_permission() {
        let of =
            |code, message: &str| Refused::of(code, serde_json::json!({"message": message}).to_string().as_bytes());
        assert_eq!(Refused::of(StatusCode::NOT_FOUND, b"404 page not found"), Refused::Unsupported);
        assert_eq!(of(StatusCode::FORBIDDEN, "cannot post path \"/cox/images/build\""), Refused::Unsupported);
        assert_eq!(of(StatusCode::FORBIDDEN, "cannot create"), Refused::Forbidden("cannot create".to_owned()));
    }
}
