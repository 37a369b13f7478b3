//! Starts and stops the detached engine. Callers hold [`Files::lock_changes`].

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use config::registries::Registries;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{ForkResult, Pid, fork, setsid};

use crate::state::{Files, Stamp};

/// What a detached engine prints once it serves requests. Anything else is the reason why it does not.
pub const READY: &str = "ready";
/// Makes the engine stop its containers before it exits.
pub const STOP_CONTAINERS: Signal = Signal::SIGUSR1;
/// How long an engine may take to finish its requests and exit.
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns once an engine serves requests. A detached one of another version, or with other settings, is replaced;
/// its containers keep running.
pub fn ensure(files: &Files, registries: &Registries) -> Result<()> {
    if files.running()?.is_some() {
        let stamp = files.stamp()?;
        if stamp.foreground || (stamp == Stamp::new(files, registries)? && util::fs::exists(files.socket())?) {
            return Ok(());
        }
        registries.check()?;
        terminate(files, EXIT_TIMEOUT)?;
    }
    start(files, registries)
}

fn start(files: &Files, registries: &Registries) -> Result<()> {
    end_supervisor(files)?;
    let log = File::options().create(true).append(true).mode(0o600).open(files.log());
    let log = log.with_context(|| format!("open {}", files.log().display()))?;
    let mut command = Command::new(std::env::current_exe().context("find the cox executable")?);
    command.args(["docker-engine", "--detached", "--data-dir"]).arg(files.layout.dir());
    command.args(registries.mirrors.iter().map(|(registry, url)| format!("--registry-mirror={registry}={url}")));
    if let Some(file) = &registries.file {
        command.arg("--private-registry").arg(file);
    }
    command.args(registries.mirrors_only.then_some("--disable-default-registry-endpoint"));
    command.env_remove("NOTIFY_SOCKET").env_remove("COX_DETACHED").current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
    // SAFETY: fork, setsid and _exit are async-signal-safe, and the closure touches no memory of the parent.
    unsafe {
        // The second fork keeps the engine from becoming a zombie child of `cox up`.
        command.pre_exec(|| match fork()? {
            ForkResult::Parent { .. } => nix::libc::_exit(0),
            ForkResult::Child => setsid().map(drop).map_err(io::Error::from),
        });
    }
    let mut child = command.spawn().context("start the Docker engine")?;
    let mut pipe = child.stdout.take().context("the Docker engine's output is missing")?;
    // This fails only if SIGCHLD is ignored, and then the kernel has reaped the child.
    drop(child.wait());
    let mut report = String::new();
    pipe.read_to_string(&mut report).context("wait for the Docker engine")?;
    match report.trim() {
        READY => Ok(()),
        "" => bail!("the Docker engine exited while starting\nhint: see {}", files.log().display()),
        reason => bail!("the Docker engine did not start: {reason}"),
    }
}

/// Ends the engine, and kills it after `timeout`. Containers keep running. Returns whether it was running.
pub fn terminate(files: &Files, timeout: Duration) -> Result<bool> {
    end(files, Signal::SIGTERM, timeout)
}

/// Stops all containers and then the engine. Returns whether anything was running.
pub fn stop_with_containers(files: &Files, timeout: Duration) -> Result<bool> {
    if files.running()?.is_none() && !util::fs::list(files.directory.join("runtime/sandboxes"))?.is_empty() {
        // Only an engine knows the containers' stop signals and timeouts.
        start(files, &Registries { file: Some("/dev/null".into()), ..Registries::default() })?;
    }
    let was_running = end(files, STOP_CONTAINERS, timeout)?;
    // Kills what did not stop in time.
    kill_containers(files)?;
    Ok(was_running)
}

/// Kills all containers, and removes their cgroups. No engine may be running.
pub fn kill_containers(files: &Files) -> Result<()> {
    files.remove_socket()?;
    let config = crate::settings::runtime_config(&files.layout, &Registries::default());
    kubelet_runtime::reset(&config).context("kill Docker's containers")
}

/// Cancels a pending restart, and prevents further ones.
pub(super) fn end_supervisor(files: &Files) -> Result<()> {
    end_process(|| files.supervisor(), Signal::SIGKILL, EXIT_TIMEOUT).map(drop)
}

fn end(files: &Files, first: Signal, timeout: Duration) -> Result<bool> {
    end_supervisor(files)?;
    end_process(|| files.running(), first, timeout)
}

/// Signals the process that `find` names, and waits until it no longer does. Returns whether there was one.
fn end_process(find: impl Fn() -> Result<Option<i32>>, first: Signal, timeout: Duration) -> Result<bool> {
    let Some(pid) = find()? else { return Ok(false) };
    for (signal, timeout) in [(first, timeout), (Signal::SIGKILL, EXIT_TIMEOUT)] {
        match kill(Pid::from_raw(pid), signal) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error).with_context(|| format!("send {signal} to process {pid}")),
        }
        let sent = Instant::now();
        loop {
            if find()? != Some(pid) {
                return Ok(true);
            }
            if sent.elapsed() > timeout {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    bail!("the Docker engine (process {pid}) did not exit after SIGKILL")
}
