//! The engine's process: opens the engine, serves its socket, and exits on a signal.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result};
use config::registries::Registries;
use docker::Engine;
use host::block;
use host::progress::say;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::process::{self, READY, STOP_CONTAINERS};
use crate::settings;
use crate::state::{Files, Stamp};

/// Who waits for the engine to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A user or a service manager.
    Foreground,
    /// Another cox process, which reads standard output to its end.
    Detached { supervisor: i32 },
    /// Nobody: the supervisor replaces an engine that has crashed.
    Restarted { supervisor: i32 },
}

/// Runs the engine until it gets a signal.
pub fn run(files: &Files, registries: &Registries, mode: Mode) -> Result<()> {
    // `cox docker-env` must not find this engine before it serves. A detached engine's parent holds the lock.
    let starting = (!matches!(mode, Mode::Detached { .. })).then(|| files.lock_changes()).transpose()?;
    match mode {
        Mode::Foreground if files.running()?.is_none() => process::end_supervisor(files)?,
        // The engine was stopped or replaced while this one waited for the lock.
        Mode::Restarted { supervisor } if files.supervisor()? != Some(supervisor) => return Ok(()),
        _ => {}
    }
    registries.check()?;
    let mut stamp = Stamp::new(files, registries)?;
    stamp.foreground = mode == Mode::Foreground;
    files.claim(&stamp)?;
    match mode {
        Mode::Foreground => host::logging::start_logging()?,
        Mode::Detached { .. } | Mode::Restarted { .. } => crate::log::start(files.log())?,
    }
    // Each container and each client takes file descriptors.
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).context("read the limit of open files")?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most).context("raise the limit of open files")?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().context("start the async runtime")?;
    let settings = settings::engine(&files.layout, registries, stamp.manages_firewall);
    let served = block::on(&runtime, Box::pin(serve(files, settings, mode, move || drop(starting))));
    // A blocking task may be waiting for a client.
    runtime.shutdown_timeout(Duration::from_secs(1));
    served
}

async fn serve(files: &Files, settings: docker::Settings, mode: Mode, started: impl FnOnce()) -> Result<()> {
    let handle = |kind: SignalKind| signal(kind).context("install a signal handler");
    let (mut terminate, mut interrupt) = (handle(SignalKind::terminate())?, handle(SignalKind::interrupt())?);
    let mut stop_containers = handle(SignalKind::from_raw(STOP_CONTAINERS as i32))?;
    let cgroup = format!("{}/shims", settings.runtime.cgroup_root);
    // Containers that start with the engine may mount the socket. Their requests wait in its backlog.
    let listener = listen(files)?;
    let engine = Engine::open(settings).await.inspect_err(|_| drop(files.remove_socket()))?;
    match mode {
        Mode::Foreground => say(&format!("Docker API listening on unix://{}", files.socket().display())),
        Mode::Detached { supervisor } | Mode::Restarted { supervisor } => {
            if let Err(error) = [0, supervisor].into_iter().try_for_each(|pid| join_cgroup(&cgroup, pid)) {
                tracing::warn!(%error, "failed to leave the cgroup of the process that started the engine");
            }
            say(READY);
            release_parent()?;
        }
    }
    started();
    let signals = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = stop_containers.recv() => engine.stop_containers().await,
        }
        engine.stopping.cancel();
    };
    tokio::join!(docker::serve(engine.clone(), listener), signals);
    files.remove_socket()
}

/// The socket's directory is private, so nobody else can connect before its mode is set.
fn listen(files: &Files) -> Result<UnixListener> {
    let socket = files.socket();
    files.remove_socket()?;
    let listen = || {
        let directory = socket.parent().unwrap_or(&files.directory);
        kubelet_runtime::files::private_directory(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o700))?;
        let listener = UnixListener::bind(&socket)?;
        fs::set_permissions(&socket, Permissions::from_mode(0o600)).map(|()| listener)
    };
    listen().with_context(|| format!("listen on {}", socket.display()))
}

/// Moves a process (0 for this one) out of the login session or service that started the engine, so that it does not
/// end with it.
fn join_cgroup(path: &str, pid: i32) -> std::io::Result<()> {
    let directories = kubelet_runtime::cgroup::Layout::detect()?.marker_directories(path);
    directories.iter().try_for_each(|directory| fs::write(directory.join("cgroup.procs"), pid.to_string()))
}

/// Closes standard output, whose end the process that started the engine waits for.
pub(super) fn release_parent() -> Result<()> {
    let null = File::options().write(true).open("/dev/null").context("open /dev/null")?;
    nix::unistd::dup2_stdout(&null).context("close the pipe to the parent process")
}
