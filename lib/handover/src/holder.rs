//! The process that holds a component's sockets between two runs. It never reads from them.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::{fork, setsid};

use crate::transfer;

/// The first argument for which the program must call [`main`].
pub const COMMAND: &str = "__hold-sockets";

/// If no process is attached for this long, the stop was not a restart.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits the wait for a process that has started but cannot serve, such as an agent without a server.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Set for a service, which doubles both timeouts. On a slow machine, systemd takes 3 s to start the next process.
const SERVICE_VARIABLE: &str = "NOTIFY_SOCKET";
const POLL_MILLISECONDS: u16 = 100;

/// Starts a holder, and blocks until the sockets can be taken from it.
pub(crate) fn start(folder: &Path, component: &str, sockets: &[OwnedFd]) -> io::Result<()> {
    let (ours, theirs) = UnixStream::pair()?;
    // The link leads to this release, even if an upgrade has replaced the file.
    let mut child = Command::new("/proc/self/exe")
        .arg0("cox-sockets")
        .args([COMMAND, component])
        .current_dir(folder)
        .env_clear()
        .envs(std::env::var_os(SERVICE_VARIABLE).map(|value| (SERVICE_VARIABLE, value)))
        .stdin(OwnedFd::from(theirs))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let sent = transfer::send(&ours, sockets);
    drop(ours);
    match child.wait()?.code() {
        Some(0) => sent,
        Some(errno) => Err(io::Error::from_raw_os_error(errno)),
        None => Err(io::Error::other("the holder was killed")),
    }
}

/// Runs a holder. Call it before any thread is started. The exit code of a failure is its `errno`.
pub fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    match run(&args.next().unwrap_or_default()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => ExitCode::from(error.raw_os_error().unwrap_or(nix::libc::EINVAL) as u8),
    }
}

fn run(component: &OsStr) -> io::Result<()> {
    let sockets = transfer::receive(&io::stdin().as_fd().try_clone_to_owned()?.into())?;
    // A holder that was killed leaves its file. If that cannot be removed, binding reports it.
    drop(std::fs::remove_file(component));
    let listener = UnixListener::bind(component)?;
    nix::sys::prctl::set_name(c"cox-sockets")?;
    setsid()?;
    // As a child of `cox`, the holder would become a zombie after a restart in place.
    // SAFETY: this process has one thread.
    if unsafe { fork() }?.is_parent() {
        return Ok(());
    }
    let successor = wait_for_successor(&listener)?;
    drop(std::fs::remove_file(component));
    if let Some(stream) = &successor {
        transfer::send(stream, &sockets)?;
    }
    // Before the stream, whose end tells the successor that it has the only copies.
    drop(sockets);
    Ok(())
}

/// Returns `None` after a timeout.
fn wait_for_successor(listener: &UnixListener) -> io::Result<Option<UnixStream>> {
    let factor = if std::env::var_os(SERVICE_VARIABLE).is_some() { 2 } else { 1 };
    let started = Instant::now();
    let mut last_attached = started;
    while started.elapsed() < TOTAL_TIMEOUT * factor && last_attached.elapsed() < DETACHED_TIMEOUT * factor {
        if poll(&mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)], POLL_MILLISECONDS)? > 0 {
            return Ok(Some(listener.accept()?.0));
        }
        // After a failure a successor may be waiting. The total timeout still ends the holder.
        if !File::open(".").is_ok_and(|folder| folder.try_lock().is_ok()) {
            last_attached = Instant::now();
        }
    }
    Ok(None)
}
