//! Keeps listening sockets open through a restart, so that clients wait in the kernel's queues instead of failing.
//!
//! A component that stops passes its sockets to a short-lived [`holder`] process, and takes them back when it can serve
//! again. Failures are only logged: without a handover, the component binds new sockets.

pub mod holder;
mod transfer;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

pub use nix::sys::socket::SockType;
use nix::sys::socket::{SockaddrStorage, getsockname, getsockopt, sockopt};

/// The folder of the holders' Unix sockets, in the data directory. Only root can enter it.
const FOLDER: &str = "run/handover";

/// Makes the holders of a data directory wait for this process. Call it as early in the start as possible.
pub fn attach(data_dir: &Path) {
    report("make the socket holders wait", lock_until_exit(&data_dir.join(FOLDER)));
}

/// Ends all holders of a data directory, and blocks until their ports are free.
pub fn release_all(data_dir: &Path) {
    let folder = data_dir.join(FOLDER);
    for entry in report("list the socket holders", util::fs::list(&folder)) {
        report("close the held sockets", take(&folder, &entry.name.to_string_lossy()));
    }
}

/// Where one component leaves its sockets for its next run.
#[derive(Clone, Debug)]
pub struct Handover {
    folder: PathBuf,
    component: &'static str,
}

impl Handover {
    /// `component` is a file name, and must be the same in all releases.
    pub fn new(data_dir: &Path, component: &'static str) -> Self {
        Self { folder: data_dir.join(FOLDER), component }
    }

    /// Starts a holder for the sockets, unless there are none. The caller may keep using its own copies.
    pub async fn hold(&self, sockets: Vec<OwnedFd>) {
        if sockets.is_empty() {
            return;
        }
        let Self { folder, component } = self.clone();
        let held = task::spawn_blocking(move || {
            util::fs::create_dir_all_with_mode(&folder, 0o700)?;
            lock_until_exit(&folder)?;
            holder::start(&folder, component, &sockets)
        });
        if let Err(error) = held.await.unwrap_or_else(|error| Err(error.into())) {
            tracing::warn!(%error, component, "failed to keep the listening sockets open for a restart");
        }
    }

    /// Takes the sockets of the previous run, if they are still held, which ends the holder.
    pub async fn take(&self) -> Sockets {
        let Self { folder, component } = self.clone();
        let taken = task::spawn_blocking(move || take(&folder, component)).await;
        Sockets(report("take over the held sockets", taken.unwrap_or_else(|error| Err(error.into()))))
    }

    /// Closes the sockets of the previous run, for a component that will not listen.
    pub async fn release(&self) {
        drop(self.take().await);
    }
}

/// The sockets of a previous run. Dropping it closes those that were not used.
#[derive(Debug, Default)]
pub struct Sockets(Vec<OwnedFd>);

impl From<Vec<OwnedFd>> for Sockets {
    fn from(sockets: Vec<OwnedFd>) -> Self {
        Self(sockets)
    }
}

impl Sockets {
    /// Returns the socket that is bound to exactly this address. It keeps its options, and its queued clients.
    pub fn remove(&mut self, kind: SockType, address: SocketAddr) -> Option<OwnedFd> {
        let matches = |socket: &OwnedFd| {
            getsockopt(socket, sockopt::SockType) == Ok(kind)
                && getsockname::<SockaddrStorage>(socket.as_raw_fd()) == Ok(address.into())
        };
        self.0.iter().position(matches).map(|index| self.0.swap_remove(index))
    }
}

/// Takes the shared lock by which holders know that a process is still stopping, or already starting.
fn lock_until_exit(folder: &Path) -> io::Result<()> {
    static LOCK: OnceLock<File> = OnceLock::new();
    let file = File::open(folder)?;
    LOCK.get_or_init(|| file).lock_shared()
}

fn take(folder: &Path, component: &str) -> io::Result<Vec<OwnedFd>> {
    // The folder's own path may be too long for a socket address.
    let folder = File::open(folder)?;
    transfer::receive(&UnixStream::connect(format!("/proc/self/fd/{}/{component}", folder.as_raw_fd()))?)
}

/// Logs a failure, unless it only means that there is no holder.
fn report<T: Default>(operation: &str, result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| {
        if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) {
            tracing::warn!(%error, "failed to {operation}");
        }
        T::default()
    })
}
