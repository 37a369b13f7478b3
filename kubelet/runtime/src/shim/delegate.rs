//! Containers that an OCI runtime runs. A forked child of the shim mounts the image and calls the runtime; the process
//! that this leaves behind comes to the shim as an orphan, and is from then on as one that the shim started itself.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat};
use serde_json::{Value, json};

use super::launch::Given;
use super::protocol::{ExecSpec, StartSpec};
use super::status::Sender;
use super::{gvisor, root};
use crate::oci::Delegated;
use crate::syscall::fs::make_node;
use crate::syscall::{detached, process, socket};

type Result<T> = std::result::Result<T, String>;

/// Runs in the forked child, in a mount namespace of its own. `beside` is a process whose PID namespace is shared.
pub fn start(
    oci: &Delegated<'_>,
    spec: &StartSpec,
    given: &Given<'_>,
    beside: Option<i32>,
    status: Sender,
) -> Result<()> {
    // Lowering it takes CAP_SYS_RESOURCE, which a node may lack; runtimes would fail for that.
    drop(fs::write("/proc/self/oom_score_adj", spec.oom_score_adj.to_string()));
    let is_gvisor_sandbox = oci.gvisor.is_some_and(|sandbox| sandbox.id == oci.id);
    if !is_gvisor_sandbox {
        root::mount_sources(spec, given)?;
    }
    let mut specification = specification(oci)?;
    if let Some(namespaces) = specification["linux"]["namespaces"].as_array_mut() {
        let of = |pid: i32, kind: &str, name: &str| json!({ "type": kind, "path": format!("/proc/{pid}/ns/{name}") });
        let shim = nix::unistd::getppid().as_raw();
        namespaces.extend([of(shim, "network", "net"), of(shim, "ipc", "ipc"), of(shim, "uts", "uts")]);
        if let Some(pid) = beside.filter(|_| oci.gvisor.is_none()) {
            namespaces.retain(|namespace| namespace["type"] != "pid");
            namespaces.push(of(pid, "pid", "pid"));
        }
    }
    if let Some(sandbox) = oci.gvisor {
        spec.placement.join().map_err(|error| error.to_string())?;
        if !is_gvisor_sandbox {
            crate::gvisor::join(&mut specification, &sandbox.id, spec.pid_target.as_deref().unwrap_or(oci.id));
        }
    }
    fs::write(oci.bundle.join("config.json"), specification.to_string())
        .map_err(|error| format!("write the container's specification: {error}"))?;
    let call = Call::new(oci)?;
    let pid = call.spawn(call.command("create").arg("--bundle").arg(oci.bundle), given.streams, spec.tty, status)?;
    if oci.gvisor.is_some() && !is_gvisor_sandbox {
        // runsc takes the streams of a sandbox's further containers at their start.
        call.run(connect(&mut call.command("start"), given.streams)?).inspect_err(|_| gvisor::delete(oci))?;
        drop(call);
        status.ready();
        process::exit(gvisor::wait(oci));
    }
    status.pid(pid);
    if is_gvisor_sandbox {
        // Only now: creating the sandbox mounts a new /proc, which the kernel refuses if a part of the old is hidden.
        gvisor::hide_node_sysctls()?;
    }
    call.run(&mut call.command("start"))?;
    status.ready();
    Ok(())
}

/// Runs in the forked child.
pub fn exec(oci: &Delegated<'_>, exec: &ExecSpec, streams: &[Option<OwnedFd>; 3], status: Sender) -> Result<()> {
    let mut process = specification(oci)?["process"].take();
    (process["args"], process["terminal"]) = (json!(exec.args), json!(exec.tty));
    if let Some(variables) = process["env"].as_array_mut().filter(|_| exec.tty) {
        variables.retain(|variable| !variable.as_str().is_some_and(|text| text.starts_with("TERM=")));
        variables.push(json!(format!("TERM={}", crate::spec::TERMINAL_TYPE)));
    }
    let call = Call::new(oci)?;
    let file = call.directory.join("process.json");
    fs::write(&file, process.to_string()).map_err(|error| format!("write {}: {error}", file.display()))?;
    let (mut command, inner_pid) = (call.command("exec"), call.directory.join("inner-pid"));
    if oci.gvisor.is_some() {
        command.arg("--internal-pid-file").arg(&inner_pid);
    }
    status.pid(call.spawn(command.args(["--detach", "--process"]).arg(file), streams, exec.tty, status)?);
    if let Some(pid) = read_pid(&inner_pid) {
        status.inner_pid(pid);
    }
    Ok(())
}

fn read_pid(file: &Path) -> Option<i32> {
    fs::read_to_string(file).ok()?.trim().parse().ok().filter(|pid| *pid > 1)
}

fn connect<'a>(command: &'a mut Command, streams: &[Option<OwnedFd>; 3]) -> Result<&'a mut Command> {
    let [stdin, stdout, stderr] = streams.each_ref().map(|stream| match stream {
        Some(fd) => fd.try_clone().map(Stdio::from).map_err(|error| format!("connect streams: {error}")),
        None => match private_null() {
            // A node in a user namespace can neither create devices nor change the owner of its host's.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Ok(Stdio::null()),
            null => null.map(Stdio::from).map_err(|error| format!("create a null device: {error}")),
        },
    });
    Ok(command.stdin(stdin?).stdout(stdout?).stderr(stderr?))
}

/// Runtimes change the owner of a process's streams, so they must not get the node's own /dev/null.
fn private_null() -> std::io::Result<OwnedFd> {
    let directory = detached::empty()?;
    make_node(&directory, c"null", libc::S_IFCHR, 1, 3)?;
    // A process reopens its streams through /proc, also after it has changed its user.
    fchmodat(&directory, c"null", Mode::from_bits_truncate(0o666), FchmodatFlags::FollowSymlink)?;
    Ok(openat(&directory, c"null", OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())?)
}

fn specification(oci: &Delegated<'_>) -> Result<Value> {
    let read = fs::read(oci.bundle.join("config.json")).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    read.map_err(|error| format!("read the container's specification: {error}"))
}

/// The files by which this process and the runtime speak.
struct Call<'a> {
    oci: &'a Delegated<'a>,
    directory: PathBuf,
}

impl<'a> Call<'a> {
    fn new(oci: &'a Delegated<'a>) -> Result<Self> {
        let directory = oci.bundle.join(format!("call-{}", super::unix_nanos()));
        fs::create_dir(&directory).map_err(|error| format!("make {}: {error}", directory.display()))?;
        Ok(Call { oci, directory })
    }

    fn command(&self, verb: &str) -> Command {
        let mut command = self.oci.command();
        command.arg("--log").arg(self.directory.join("log")).args(["--log-format", "json", verb]);
        command
    }

    /// Has the runtime make a process, sends the shim its terminal, and returns its pid.
    fn spawn(&self, command: &mut Command, streams: &[Option<OwnedFd>; 3], tty: bool, status: Sender) -> Result<i32> {
        let pid_file = self.directory.join("pid");
        connect(command, streams)?.arg("--pid-file").arg(&pid_file);
        let terminal_failed = |error: std::io::Error| format!("receive the terminal: {error}");
        let console = tty.then(|| self.listen(command)).transpose().map_err(terminal_failed)?;
        self.run(command)?;
        if let Some(console) = console {
            status.terminal(terminal(&console).map_err(terminal_failed)?.as_raw_fd());
        }
        Ok(read_pid(&pid_file).ok_or("the runtime reported no process ID")?)
    }

    fn listen(&self, command: &mut Command) -> std::io::Result<UnixListener> {
        // A socket's path may have 107 bytes only.
        std::env::set_current_dir(&self.directory)?;
        command.args(["--console-socket", &format!("/proc/{}/cwd/console", std::process::id())]);
        UnixListener::bind("console")
    }

    /// One that hangs is killed by the shim, when the core gives up.
    fn run(&self, command: &mut Command) -> Result<()> {
        let program = self.oci.program.display();
        let status = command.arg(self.oci.id).status().map_err(|error| format!("run {program}: {error}"))?;
        if status.success() {
            return Ok(());
        }
        let log = fs::read_to_string(self.directory.join("log")).unwrap_or_default();
        let mut entries = log.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let said =
            entries.find(|entry| entry["level"] == "error").and_then(|entry| entry["msg"].as_str().map(str::to_owned));
        Err(said.unwrap_or_else(|| format!("{program}: {status}")))
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        // What stays goes with the container.
        drop(fs::remove_dir_all(&self.directory));
    }
}

fn terminal(console: &UnixListener) -> std::io::Result<OwnedFd> {
    let (runtime, _) = console.accept()?;
    let (_, mut fds) = socket::receive(runtime.as_fd(), &mut [0; 4096])?;
    fds.pop().ok_or_else(|| std::io::Error::other("the runtime sent none"))
}
