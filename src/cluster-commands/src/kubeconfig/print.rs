//! `cox kubeconfig print`: the administrator's kubeconfig, for use through a published or forwarded port.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use client::Servers;
use client::objects::{Body, Method, Objects};
use datadir::layout::Layout;
use host::netns;
use http::uri::Authority;
use join::known::authority;

use super::create::{TLS_SERVER_NAME, is_in_serving_certificate};
use crate::args::KubeconfigPrintArgs;
use crate::session::{self, require_server, server_url};

const COMMAND: &str = "kubeconfig print";
/// Docker and podman create one of these in each container.
const CONTAINER_MARKERS: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];
/// How long a server's process may take to appear, outside a container.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(50);

pub fn run(args: &KubeconfigPrintArgs) -> Result<()> {
    let layout = Layout::at(&args.dir.data_dir)?;
    wait_for_server(&layout)?;
    let own = authority(&server_url(&layout)?)?;
    let server = args.server.clone().unwrap_or_else(|| loopback_url(&own));
    let mut config = ctl::kubeconfig_file::read(&layout.kubeconfig())?;
    let cluster = &mut config["clusters"][0]["cluster"];
    cluster["server"] = server.as_str().into();
    if !is_in_serving_certificate(&layout, &server) {
        cluster["tls-server-name"] = TLS_SERVER_NAME.into();
    }
    host::progress::print(api::yaml::to_string(&config).trim_end())
}

/// Returns when the API server is ready, so that the caller's next command can use the kubeconfig.
fn wait_for_server(layout: &Layout) -> Result<()> {
    let (start, timeout) = (Instant::now(), startup::wait::configured_timeout()?);
    // `docker run --detach` returns before the process has started, or a wrapper script has reached it.
    // The markers only choose a timeout.
    let is_in_container = CONTAINER_MARKERS.iter().any(|path| util::fs::exists(Path::new(path)).unwrap_or(false));
    let process_timeout = if is_in_container { timeout } else { PROCESS_TIMEOUT };
    if layout.is_agent()? || !nix::unistd::geteuid().is_root() {
        require_server(layout, COMMAND)?;
    }
    loop {
        if layout.running()?.is_some() {
            match check_ready(layout) {
                Ok(false) | Err(_) if start.elapsed() < timeout => {}
                // A cluster that stays incomplete needs a kubeconfig to be examined.
                result => return result.map(drop),
            }
        } else if start.elapsed() >= process_timeout {
            require_server(layout, COMMAND)?;
            bail!("cannot run `cox {COMMAND}`: no server is running in {}\nhint: start it", layout.dir().display());
        }
        std::thread::sleep(RETRY);
    }
}

/// Fails unless the API server is ready. Returns whether the cluster has what a script's first commands need: a Node to
/// wait for, and the default ServiceAccount for Pods.
fn check_ready(layout: &Layout) -> Result<bool> {
    require_server(layout, COMMAND)?;
    netns::enter(layout)?;
    // Until the server has rewritten the file, it may name an earlier address, which does not respond.
    let named = authority(&server_url(layout)?)?;
    let is_local = named.host().trim_matches(['[', ']']).parse().map_or(Ok(false), host::netif::is_local)?;
    let address = if is_local { named } else { authority(&loopback_url(&named))? };
    let kubeconfig = std::fs::read_to_string(layout.kubeconfig()).context("read the server's kubeconfig")?;
    session::run(Box::pin(async {
        let objects = Objects::new(client::to_any(&kubeconfig, Servers::new([address.clone()])).await?);
        let objects = objects.with_timeout(REQUEST_TIMEOUT);
        let response = objects.bytes(Method::GET, "/readyz", Body::Empty).await;
        response.with_context(|| format!("the API server at {address} is not ready"))?;
        Ok(objects.list("/api/v1/nodes").await.is_ok_and(|nodes| !nodes.is_empty())
            && objects.get("/api/v1/namespaces/default/serviceaccounts/default").await.is_ok())
    }))
}

fn loopback_url(server: &Authority) -> String {
    format!("https://127.0.0.1:{}", server.port_u16().unwrap_or(config::network::DEFAULT_HTTPS_PORT))
}
