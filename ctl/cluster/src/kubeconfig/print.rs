//! `cox kubeconfig print`: the administrator's kubeconfig, for use through a published or forwarded port.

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
/// How long a server's process may take to appear. `docker run --detach` returns before it has.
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
    let (start, timeout) = (Instant::now(), config::wait::configured_timeout()?);
    if layout.is_agent() || !nix::unistd::geteuid().is_root() {
        require_server(layout, COMMAND)?;
    }
    loop {
        if layout.running().is_some() {
            match check_ready(layout) {
                Err(_) if start.elapsed() < timeout => {}
                result => return result,
            }
        } else if start.elapsed() >= PROCESS_TIMEOUT {
            require_server(layout, COMMAND)?;
            bail!("cannot run `cox {COMMAND}`: no server is running in {}\nhint: start it", layout.dir().display());
        }
        std::thread::sleep(RETRY);
    }
}

fn check_ready(layout: &Layout) -> Result<()> {
    require_server(layout, COMMAND)?;
    netns::enter(layout)?;
    // Until the server has rewritten the file, it may name an earlier address, which does not respond.
    let named = authority(&server_url(layout)?)?;
    let is_local = named.host().trim_matches(['[', ']']).parse().is_ok_and(host::netif::is_local);
    let address = if is_local { named } else { authority(&loopback_url(&named))? };
    let kubeconfig = std::fs::read_to_string(layout.kubeconfig()).context("read the server's kubeconfig")?;
    session::run(Box::pin(async {
        let objects = Objects::new(client::to_any(&kubeconfig, Servers::new([address.clone()])).await?);
        let response = objects.with_timeout(REQUEST_TIMEOUT).bytes(Method::GET, "/readyz", Body::Empty).await;
        response.map(drop).with_context(|| format!("the API server at {address} is not ready"))
    }))
}

fn loopback_url(server: &Authority) -> String {
    format!("https://127.0.0.1:{}", server.port_u16().unwrap_or(config::network::DEFAULT_HTTPS_PORT))
}
