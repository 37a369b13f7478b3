//! `cox demo`: starts a cluster if none is running, deploys the hello app and requests it through its Service.
//!
//! Every step converges on the same state, so the command can be repeated after an interruption or an upgrade.

mod api;
mod image;
mod manifest;
mod rollout;
mod start;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use config::args::common::DirArgs;
use config::data_dir::place;
use datadir::layout::Layout;
use host::block;
use host::progress::{Progress, print};
use kubelet_runtime::images::Store;

use self::api::Cluster;
use self::manifest::NAMESPACE;

/// The hidden first argument that makes this binary run the hello app. It is the demo image's entrypoint.
pub const SERVE: &str = "__hello";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for connecting to the app, and for each read or write.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// Runs the demo against the cluster in the data directory. `KUBECONFIG` is never read.
pub fn run(args: &DemoArgs) -> Result<()> {
    let progress = Progress::start();
    host::privileges::require_root("demo")?;
    let layout = start::ensure_running(&args.dir.data_dir, &progress)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    block::on(&runtime, Box::pin(deploy(&layout, args.timeout, &progress)))
}

async fn deploy(layout: &Layout, timeout: Duration, progress: &Progress) -> Result<()> {
    let cluster = Cluster::connect(layout, timeout, progress).await?;
    cluster.check_namespace().await?;

    progress.reached("building the hello image from this binary");
    let store = Store::open(&layout.runtime(), Vec::new()).context("cannot open the node's image store")?;
    let image = image::build(&store).context("cannot build the demo image")?;

    progress.reached(&format!("deploying {image} in namespace {NAMESPACE}"));
    cluster.apply(&image).await?;
    cluster.wait_for_pods().await?;

    let address = cluster.service_address().await?;
    let host = if address.is_ipv6() { format!("[{}]", address.ip()) } else { address.ip().to_string() };
    let url = format!("http://{host}/");
    progress.reached(&format!("requesting {url} (Service {})", manifest::NAME));
    let body = poll(timeout, async || Ok(get(address).map_or_else(|error| Poll::pending(&error), Poll::Ready)))
        .await
        .with_context(|| format!("the Pods are ready, but the Service at {url} does not respond"))?;
    print(&format!("\n{}", body.trim_end()))?;
    print(&next_steps(layout, &url, &image))?;

    let outdated = image::outdated(&store, &image).context("cannot list the node's images")?;
    // An image that is removed while a container uses it leaves its layer on disk. The next run tries again.
    if !outdated.is_empty() && cluster.wait_until_unused(&outdated).await.is_ok() {
        for name in outdated {
            store.remove_name(&name).with_context(|| format!("cannot remove the outdated image {name}"))?;
        }
    }
    Ok(())
}

/// The result of one attempt of [`poll`].
enum Poll<T> {
    Ready(T),
    /// Not yet, for this reason.
    Pending(String),
}

impl<T> Poll<T> {
    fn pending(error: &anyhow::Error) -> Self {
        Self::Pending(client::error::message(&**error))
    }
}

/// Repeats `attempt` until it is ready or fails. On timeout, the error has the last reason for waiting.
async fn poll<T>(timeout: Duration, mut attempt: impl AsyncFnMut() -> Result<Poll<T>>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt().await? {
            Poll::Ready(value) => return Ok(value),
            Poll::Pending(reason) if start.elapsed() >= timeout => {
                bail!("timed out after {}: {reason}", util::duration::display(timeout))
            }
            Poll::Pending(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Sends `GET /` and returns the body of a 200 response.
fn get(address: SocketAddr) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, SOCKET_TIMEOUT).context("connect")?;
    stream.set_read_timeout(Some(SOCKET_TIMEOUT))?;
    stream.set_write_timeout(Some(SOCKET_TIMEOUT))?;
    let request = format!("GET / HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).context("send the request")?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response).context("read the response")?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200 ") => Ok(body.to_owned()),
        _ => bail!("unexpected response {:?}", response.lines().next().unwrap_or_default()),
    }
}

/// This program as the user invoked it, for commands that can be pasted: it may not be in root's `PATH`.
fn program() -> String {
    let name = std::env::args_os().next().unwrap_or_else(|| "cox".into());
    let sudo = if std::env::var_os("SUDO_USER").is_some() { "sudo " } else { "" };
    format!("{sudo}{}", name.display())
}

/// A command line for a kubectl-style command against this cluster.
fn client_command(layout: &Layout, args: &str) -> String {
    format!("{} {args} --kubeconfig {}", program(), layout.kubeconfig().display())
}

fn next_steps(layout: &Layout, url: &str, image: &str) -> String {
    let (cox, place, name) = (program(), place(layout), manifest::NAME);
    let pods = client_command(layout, &format!("get pods -n {NAMESPACE}"));
    let scale = client_command(layout, &format!("scale deployment {name} --replicas 5 -n {NAMESPACE}"));
    let delete = client_command(layout, &format!("delete namespace {NAMESPACE}"));
    format!(
        "\nTry next:\n  curl {url}\n  {pods}\n  {scale}\n\n\
         Remove the demo:\n  {delete}\n  {cox} image remove {image}{place}\n\n\
         Stop the cluster and its Pods:\n  {cox} down --pods{place}"
    )
}

#[derive(Args, Clone, Debug)]
pub struct DemoArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    /// Timeout for each step, such as waiting for the Pods to become ready
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = util::duration::parse_flag)]
    pub timeout: Duration,
}
