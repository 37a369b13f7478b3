//! Tells the user who starts a node what does not work on it. A Ready node says nothing about its Services.

use std::sync::LazyLock;
use std::time::Duration;

use datadir::layout::Layout;
use host::progress::Progress;
use tokio_util::sync::CancellationToken;

use crate::problems::problems_dir;

const FIRST_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// The sources of problems that break Pods' traffic.
const NETWORK: [&str; 5] = [kube_proxy::SERVICE_PROBLEMS, "pod-network", "dns-failover", "policy", "firewall"];

/// See [`kube_proxy::Config::first_sync`].
pub(crate) static FIRST_SYNC: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);

/// Waits until the proxy has tried to write its rules, and prints the network's problems as warnings.
pub async fn warn(layout: &Layout, progress: &Progress) {
    if tokio::time::timeout(FIRST_SYNC_TIMEOUT, FIRST_SYNC.cancelled()).await.is_err() {
        progress.reached("warning: Services are not set up on this node yet; hint: run `cox check --network`");
    }
    for problem in recorded(layout, &NETWORK) {
        progress.reached(&format!("warning: {problem}"));
    }
}

/// Why the running node cannot serve Services, one line for each cause. The findings of `cox check` are not among
/// them, because a node may work despite those.
pub fn fatal_problems(layout: &Layout) -> Vec<String> {
    recorded(layout, &[kube_proxy::SERVICE_PROBLEMS])
}

fn recorded(layout: &Layout, sources: &[&str]) -> Vec<String> {
    let unreadable = |error| Some(format!("cannot read the node's recorded problems: {error}"));
    let texts = sources
        .iter()
        .filter_map(|source| util::fs::read_to_string(problems_dir(layout).join(source)).unwrap_or_else(unreadable));
    texts.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>()).collect()
}
