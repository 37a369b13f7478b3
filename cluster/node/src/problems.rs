//! Where the node's components record their problems for `cox status`.

use std::path::PathBuf;

use client::parts::Clients;
use datadir::layout::Layout;
use startup::machine::Machine;

/// The directory in which the node's network records its problems for `cox status`.
pub fn problems_dir(layout: &Layout) -> PathBuf {
    layout.dir().join("run/network-problems")
}

/// Where the node's network components report problems. The first call removes those of an earlier process.
pub fn problems(layout: &Layout, machine: &Machine, clients: &Clients) -> kube_proxy::Problems {
    static CLEARED: std::sync::Once = std::sync::Once::new();
    let dir = problems_dir(layout);
    CLEARED.call_once(|| {
        if let Err(error) = util::fs::remove_dir_all(&dir) {
            tracing::warn!(%error, "`cox status` may show the problems of an earlier process");
        }
    });
    kube_proxy::Problems::new(dir, &machine.name, clients("system:kube-proxy"))
}

/// Shows the machine's failed background work in `cox status` and as events. It needs a tokio runtime.
pub(crate) fn publish_failures(layout: &Layout, machine: &Machine, clients: &Clients) {
    let problems = problems(layout, machine, clients).with_reason("NodeProblem");
    let runtime = tokio::runtime::Handle::current();
    machine.failures.publish_to(move |lines| {
        // Plain threads report failures too.
        let _entered = runtime.enter();
        problems.set("failures", lines);
    });
}
