//! Reaching an API server in another network namespace.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use kube::config::{KubeConfigOptions, Kubeconfig};
use testkit::Network;

const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Each failed check of readiness costs the starting API server a handshake.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs `work` on a runtime whose threads are in `network`. The tasks that it spawns end with it.
pub fn block_on<T: Send>(network: &Network, work: impl AsyncFnOnce() -> Result<T> + Send) -> Result<T> {
    let namespace = network.open()?;
    // Entering a namespace affects the whole thread, and the threads that it starts.
    let run = || {
        testkit::load::enter(&namespace)?;
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("start a runtime")?.block_on(work())
    };
    std::thread::scope(|scope| scope.spawn(run).join()).map_err(|_| anyhow!("work in {} panicked", network.name))?
}

/// The connection settings of a kubeconfig's current context.
pub async fn config(kubeconfig: &Path) -> Result<kube::Config> {
    let failed = || format!("read {}", kubeconfig.display());
    let file = Kubeconfig::read_from(kubeconfig).with_context(failed)?;
    let config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await;
    let mut config = config.with_context(failed)?;
    // The namespace has no route to a proxy that the environment names.
    config.proxy_url = None;
    Ok(config)
}

/// Returns when a GET of `path` succeeds, or with the error of `check`, which is called after each failure. The
/// kubeconfig need not exist yet.
pub async fn wait_for_path(kubeconfig: &Path, path: &str, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let get = async || {
        let client = kube::Client::try_from(config(kubeconfig).await?)?;
        let request = client.request_text(hyper::Request::get(path).body(Vec::new())?);
        anyhow::Ok(tokio::time::timeout(START_TIMEOUT, request).await??)
    };
    let start = Instant::now();
    while let Err(error) = get().await {
        check()?;
        ensure!(start.elapsed() < START_TIMEOUT, "GET {path} still fails after {START_TIMEOUT:?}: {error:#}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
