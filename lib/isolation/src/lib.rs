//! What a node needs to know when it is part of an isolated lab: a copy of a cluster, on a machine that it shares.
//!
//! The lab's network has no way out. Image pulls run on one thread that has entered the host's network namespace, so
//! there is no proxy or port that a Pod could use, and no list of hosts that other requests could match.

use std::fs::{self, File};
use std::io;
use std::sync::{LazyLock, Mutex, PoisonError, mpsc};

use nix::sched::{CloneFlags, setns};
use tokio::runtime::{Builder, Handle};

/// The file on which an isolated lab mounts the host's network namespace. Its presence marks the node as isolated.
pub const PULL_NETWORK: &str = "/run/cox-pull-net";
/// The file in /etc/cox that lists the namespaces whose Pods may have host access, one on each line.
pub const HOST_ACCESS_FILE: &str = "allow-host-access";
/// In [`HOST_ACCESS_FILE`], this stands for every namespace.
pub const ALL_NAMESPACES: &str = "*";
/// The waiting reason of the containers of a Pod that may not have the host access that it needs.
pub const HOST_ACCESS_DENIED: &str = "HostAccessDenied";

/// The directory with the `cox` of a lab's node, isolated or not. Its presence marks the node.
pub const LAB_BIN: &str = "/run/cox-lab/bin";

/// Whether this process runs on a node of any lab, and so shares the kernel with other clusters.
pub fn is_lab_node() -> bool {
    std::path::Path::new(LAB_BIN).is_dir()
}

/// Whether this process runs on a node of an isolated lab.
pub fn is_isolated() -> bool {
    static IS_ISOLATED: LazyLock<bool> = LazyLock::new(|| fs::symlink_metadata(PULL_NETWORK).is_ok());
    *IS_ISOLATED
}

/// Whether the Pods of a namespace must be kept from the host. A list that cannot be read allows nothing.
pub fn denies_host_access(namespace: &str) -> bool {
    static ALLOWED: LazyLock<String> =
        LazyLock::new(|| fs::read_to_string(format!("/etc/cox/{HOST_ACCESS_FILE}")).unwrap_or_default());
    is_isolated() && !ALLOWED.lines().any(|line| line == namespace || line == ALL_NAMESPACES)
}

/// Runs part of an image pull in the host's network, including its DNS lookups. Nothing else may call this, and an
/// HTTP client that is used here must serve only pulls, because it keeps its connections.
///
/// # Errors
/// The node is not isolated, or the namespace cannot be entered.
pub async fn in_pull_network<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
    let running = pull_runtime()?.spawn(task::boxed(work));
    let abort = running.abort_handle();
    let _cancel = task::defer(move || abort.abort());
    running.await.map_err(io::Error::other)
}

/// Starts the thread on first use. The threads that it spawns for DNS lookups inherit its namespace.
fn pull_runtime() -> io::Result<Handle> {
    static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
    let mut known = RUNTIME.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*known {
        return Ok(handle.clone());
    }
    let (network, (sender, started)) = (File::open(PULL_NETWORK)?, mpsc::sync_channel(1));
    std::thread::Builder::new().name("image-pulls".to_owned()).spawn(move || {
        let entered = setns(network, CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
        match entered.and_then(|()| Builder::new_current_thread().enable_all().build()) {
            Ok(runtime) => {
                drop(sender.send(Ok(runtime.handle().clone())));
                runtime.block_on(std::future::pending::<()>());
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    })?;
    Ok(known.insert(started.recv().map_err(io::Error::other)??).clone())
}
