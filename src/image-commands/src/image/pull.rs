//! `cox image pull`: pulls with the node's Docker credentials, and shows progress on standard error.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use datadir::layout::Layout;
use host::block;
use host::progress::print;
use kubelet_runtime::images::Store;
use kubelet_runtime::images::keyring::NodeCredentials;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
/// For logs, which get a line each time.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
pub(super) const CLEAR_LINE: &str = "\r\x1b[K";

pub fn run(store: &Arc<Store>, layout: &Layout, image: &str) -> Result<()> {
    print(&fetch(store, layout, image)?)
}

/// Pulls the image, and returns a line that says so.
pub(super) fn fetch(store: &Arc<Store>, layout: &Layout, image: &str) -> Result<String> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().context("start the async runtime")?;
    let credentials = NodeCredentials::read(&layout.kubelet(), image);
    let is_terminal = io::stderr().is_terminal();
    let work = async {
        let mut pull = std::pin::pin!(pull(store, image, credentials));
        loop {
            let interval = if is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL };
            if let Ok(result) = tokio::time::timeout(interval, &mut pull).await {
                return result;
            }
            let line = store.pull_progress(image).unwrap_or_default();
            // The name is left out on a terminal, where a line that wraps cannot be redrawn.
            show(&if is_terminal { format!("{CLEAR_LINE}{line}") } else { format!("pulling {image}: {line}\n") });
        }
    };
    let result = block::on(&runtime, Box::pin(work));
    if is_terminal {
        show(CLEAR_LINE);
    }
    Ok(format!("pulled {image} ({})", result?))
}

pub(super) fn show(text: &str) {
    // The pull continues when nobody reads its progress.
    drop(io::stderr().write_all(text.as_bytes()));
}

/// Tries each login, then none, because an expired login must not block public images.
async fn pull(store: &Arc<Store>, image: &str, credentials: NodeCredentials) -> Result<String> {
    let mut first_error = None;
    for auth in credentials.auths.into_iter().map(Some).chain([None]) {
        match store.pull(image, auth).await {
            Ok(id) => return Ok(id),
            Err(error) => first_error = first_error.or(Some(error.to_string())),
        }
    }
    let note = credentials.problem.map(|problem| format!("\nnote: {problem}")).unwrap_or_default();
    Err(anyhow!("{}{note}", first_error.unwrap_or_default()))
}
