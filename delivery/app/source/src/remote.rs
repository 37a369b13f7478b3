//! Builds an App's images on another node, whose kubelet connects the leader to a child process there.
//!
//! The connection carries the lines of the child's pipes, so closing it cancels the build.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use app::{Log, Revision, Step};
use futures::future::join;
use http::{StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use crate::error::Error;
use crate::parent::{self, Started};
use crate::protocol::{Message, Request};
use crate::{Input, Secrets, Source, Variant};

/// In `status.declaredFeatures` of the nodes that serve [`OPERATION`], and accept names from `app_image::with_ids`.
pub const FEATURE: &str = "CoxswainAppBuild";
/// A leader of version 0.5 asks only the nodes that also declare this.
pub const OPTIONS_FEATURE: &str = "CoxswainAppBuildOptions";
/// Of the nodes that also apply a namespace's guards.
pub const GUARDS_FEATURE: &str = "CoxswainAppBuildGuards";
/// Of the nodes that run images which were promoted from another namespace.
pub const PROMOTION_FEATURE: &str = "CoxswainAppPromotion";
/// The kubelet's operation below `/stream/`.
pub const OPERATION: &str = "build-app";

const PROTOCOL: &str = "cox-transfer.v1";
/// For the upgrade, and for the request.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_LINE: u64 = 16 << 20;

type Connection = BufReader<TokioIo<Upgraded>>;

async fn open(client: &kube::Client, node: &str, prefix: &str) -> Result<http::Response<kube::client::Body>> {
    let path = format!("/api/v1/nodes/{}/proxy/{prefix}/{OPERATION}", util::percent::encode(node));
    let request = http::Request::post(path).header(header::CONNECTION, "Upgrade").header(header::UPGRADE, PROTOCOL);
    let sent = timeout(START_TIMEOUT, client.send(request.body(Vec::new().into())?)).await;
    let sent = sent.context("connect to the kubelet")?;
    sent.map_err(|error| anyhow!("connect to the kubelet: {}", client::error::message(&error)))
}

/// The leader's end of a build. Dropping it cancels the build.
pub struct Build(Connection);

impl Build {
    /// Asks `node` to fetch, test, build and push. It gets no decryption key. Needs `create` on `nodes/proxy`.
    pub async fn start(client: &kube::Client, node: &str, input: &Input, revision: &Revision) -> Result<Self> {
        let secrets = Secrets { decryption: Default::default(), ..input.secrets.clone() };
        let input = Input { secrets, inherited_values: None, ..input.clone() };
        let mut request = serde_json::to_value(Request { input, source: Some(Source::Images(revision.clone())) })?;
        // During a rolling upgrade, a node of version 0.5 would otherwise ignore a Compose file.
        request["input"]["defaults"] = "v0.4".into();
        let mut line = serde_json::to_vec(&request)?;
        line.push(b'\n');
        let mut response = open(client, node, "stream").await?;
        // During a rolling upgrade, the node may still run 0.5.
        if response.status() == StatusCode::NOT_FOUND {
            response = open(client, node, "transfer").await?;
        }
        let status = response.status();
        ensure!(status == StatusCode::SWITCHING_PROTOCOLS, "connect to the kubelet: the response is {status}");
        let mut connection = TokioIo::new(hyper::upgrade::on(response).await?);
        connection.write_all(&line).await.context("send the request")?;
        connection.flush().await.context("send the request")?;
        Ok(Self(BufReader::new(connection)))
    }

    /// Waits for the next image, or returns `None` when all are built and pushed. The node collects an image that the
    /// caller does not share within minutes.
    pub async fn next(&mut self, log: &dyn Log) -> Result<Option<Variant>> {
        loop {
            let line = read_line(&mut self.0).await?;
            let message: Message = serde_json::from_slice(&line).context("parse the node's message")?;
            match message {
                Message::Log(text) => log.write(&text),
                Message::Warning(text) => log.warn(&text),
                Message::Built(variant) => return Ok(Some(variant)),
                Message::Done(..) => return Ok(None),
                Message::Failed(failure) => bail!("{}", failure.message),
                Message::Lookup(_) => bail!("a build cannot read from the cluster"),
                Message::Step(_)
                | Message::NeedsBuild
                | Message::Delegate(..)
                | Message::ReadImages(_)
                | Message::Delegated(_)
                | Message::Object(_)
                | Message::Image(_)
                | Message::Inputs(_) => {}
            }
        }
    }
}

async fn read_line(connection: &mut Connection) -> Result<Vec<u8>> {
    let mut line = Vec::new();
    connection.take(MAX_LINE).read_until(b'\n', &mut line).await.context("read from the connection")?;
    ensure!(line.ends_with(b"\n"), "the connection ended early, or a message exceeds {MAX_LINE} bytes");
    Ok(line)
}

/// Serves one [`Build`] on the node with this data directory. The client must be authorized.
pub async fn serve(data_dir: PathBuf, connection: TokioIo<Upgraded>) {
    let mut connection = BufReader::new(connection);
    let Err(error) = relay(data_dir, &mut connection).await else { return };
    let failure = Message::Failed(Error::environment(format!("{error:#}")).at(Step::Build));
    let mut line = serde_json::to_vec(&failure).unwrap_or_default();
    line.push(b'\n');
    // The leader may be gone.
    drop(timeout(START_TIMEOUT, connection.write_all(&line)).await);
    drop(timeout(START_TIMEOUT, connection.flush()).await);
}

async fn relay(data_dir: PathBuf, connection: &mut Connection) -> Result<()> {
    let line = timeout(START_TIMEOUT, read_line(connection)).await.context("read the request")??;
    // The parser's error could quote a credential.
    let mut request: Request = serde_json::from_slice(&line).ok().context("the request is invalid")?;
    ensure!(matches!(request.source, Some(Source::Images(_))), "a node only builds the images of a commit");
    request.input.data_dir = Some(data_dir.clone());
    tokio::task::spawn_blocking(move || crate::state::remove_unused(&data_dir)).await.context("remove unused files")?;
    let started = parent::start(request).await.map_err(|failure| anyhow!(failure.message))?;
    let Started { child, stdin, mut stdout, stderr } = started;
    let (mut reader, mut writer) = tokio::io::split(connection);
    let output = join(tokio::io::copy(&mut stdout, &mut writer), parent::complaint(stderr));
    let complaint = tokio::select! {
        (_, complaint) = output => complaint,
        // The leader sends nothing more, so this is the end of the connection.
        _ = reader.read_u8() => String::new(),
    };
    drop(stdout);
    let status = parent::end(child, stdin).await.status;
    ensure!(complaint.is_empty(), "the process that fetches and builds ended early ({status}) {complaint}");
    Ok(())
}
