//! Additional processes in a container, with their own user, environment and working directory.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::OFlag;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Core;
use super::channels::{Forwarder, Input, Output, output_channel};
use super::sandboxes::blocking;
use crate::connection::{Answer, Connection};
use crate::cri::{self, Error, ExecOptions, SecurityContext, Stream, User};
use crate::shim::protocol::{ExecOverrides, ExecSpec, Reply, Request};
use crate::spec;
use crate::syscall::fs::open_in_root;
use crate::syscall::watched::watch;
use crate::syscall::{pipe, socket};

const OPERATION: &str = "exec";
/// How long the output is read after the exit, while a child of the process keeps it open. Docker waits as long.
const OUTPUT_GRACE: Duration = Duration::from_secs(2);
/// The longest /etc/passwd or /etc/group that is read.
const FILE_LIMIT: u64 = 4 << 20;

/// A process that [`Core::spawn`] started. It keeps running when this value is dropped.
pub struct Process {
    /// Its ID on the host.
    pub pid: i32,
    /// Its terminal, or its stdin if that was requested.
    pub input: Option<Input>,
    pub output: Output,
    pub handle: ProcessHandle,
}

/// Waits for a process or kills it.
pub struct ProcessHandle {
    shim: Arc<Connection>,
    number: u64,
    replies: mpsc::Receiver<Answer>,
    /// Tells the output's forwarders of the exit.
    exited: Option<DropGuard>,
}

impl ProcessHandle {
    /// Returns the exit code. It is cancel safe, and must complete only once.
    pub async fn wait(&mut self) -> i32 {
        let reply = self.replies.recv().await;
        self.exited = None;
        match reply {
            Some((Reply::ExecEnded { code }, _)) => code,
            // The container's processes are killed with its shim.
            _ => 128 + libc::SIGKILL,
        }
    }

    /// Kills the process and its descendants.
    ///
    /// # Errors
    /// The shim is gone.
    pub async fn kill(&self) -> cri::Result<()> {
        self.shim.call(OPERATION, Request::KillExec { exec: self.number }, &[]).await.map(drop)
    }
}

fn failed(error: impl ToString) -> Error {
    Error::Failed { operation: OPERATION, message: error.to_string() }
}

impl Core {
    /// Starts a command in a running container, and returns when its program runs.
    ///
    /// # Errors
    /// The container does not run, the user does not exist, or the program cannot be run.
    pub async fn spawn(&self, id: &str, command: Vec<String>, options: ExecOptions) -> cri::Result<Process> {
        let (container, shim) = self.running(id, OPERATION)?;
        let pid = self.container_pid(id).ok_or_else(|| failed(format!("container {id} is not running")))?;
        let (wanted, groups) = (options.clone(), container.record.config.extras.groups.clone());
        let overrides = Some(blocking(OPERATION, move || overrides(pid, &groups, wanted)).await?);
        let (has_stdin, has_output) = (options.stdin && !options.tty, options.output && !options.tty);
        let (mut input, mut outputs, mut theirs) = (None, Vec::new(), Vec::new());
        if has_stdin {
            let (reader, writer) = nix::unistd::pipe2(OFlag::O_CLOEXEC).map_err(failed)?;
            input = Some(writer);
            theirs.push(reader);
        }
        for stream in [Stream::Stdout, Stream::Stderr].into_iter().filter(|_| has_output) {
            let (reader, writer) = pipe::pair().map_err(failed)?;
            outputs.push((stream, reader));
            theirs.push(writer);
        }
        let streams = [has_stdin, has_output, has_output];
        let spec = ExecSpec { container: id.to_owned(), args: command, tty: options.tty, streams, overrides };
        let fds: Vec<_> = theirs.iter().map(AsRawFd::as_raw_fd).collect();
        let (number, mut replies) = shim.send(Request::Exec(spec), &fds).await.map_err(failed)?;
        drop(theirs);
        let (pid, terminal) = started(replies.recv().await)?;
        if let Some(terminal) = terminal {
            socket::set_nonblocking(&terminal).map_err(failed)?;
            outputs.push((Stream::Stdout, terminal.try_clone().map_err(failed)?));
            input = Some(terminal);
        }
        let ((sender, output), exited) = (output_channel(), CancellationToken::new());
        for (stream, fd) in outputs {
            let forwarder = Forwarder { stream, from: watch(fd).map_err(failed)?, to: sender.clone() };
            task::spawn(forwarder.run(exited.clone().cancelled_owned(), OUTPUT_GRACE, ()));
        }
        let handle = ProcessHandle { shim, number, replies, exited: Some(exited.drop_guard()) };
        Ok(Process { pid, input: input.map(Input::new).transpose().map_err(failed)?, output, handle })
    }
}

/// The process's ID and terminal.
fn started(reply: Option<Answer>) -> cri::Result<(i32, Option<OwnedFd>)> {
    match reply {
        Some((Reply::ExecRunning { pid }, fds)) => Ok((pid, fds.into_iter().next())),
        Some((Reply::NotStarted { message }, _)) => {
            Err(failed(format!("OCI runtime exec failed: exec failed: unable to start container process: {message}")))
        }
        Some((Reply::Failed { message }, _)) => Err(failed(message)),
        Some(_) => Err(failed("unexpected response from the shim")),
        None => Err(failed("the container's shim has exited")),
    }
}

fn overrides(pid: i32, groups: &[String], options: ExecOptions) -> io::Result<ExecOverrides> {
    if let Some(entry) = options.env.iter().find(|entry| entry.contains('\0')) {
        return Err(io::Error::other(format!("invalid environment variable {entry:?}: it contains a NUL byte")));
    }
    let ExecOptions { env, working_dir, terminal_size, .. } = options;
    let mut overrides = ExecOverrides { env, working_dir, terminal_size, ..ExecOverrides::default() };
    if options.tty {
        overrides.env.insert(0, format!("TERM={}", spec::TERMINAL_TYPE));
    }
    if let Some(user) = &options.user {
        let root = File::open(format!("/proc/{pid}/root"))?;
        let read = |path: &str| read_user_file(&root, Path::new(path));
        let group = read("etc/group")?;
        let found = spec::resolve_user(&SecurityContext::default(), user, &read("etc/passwd")?, &group);
        let found = found.and_then(|found| spec::add_groups(found, groups, &group)).map_err(io::Error::other)?;
        overrides.env.insert(0, format!("HOME={}", found.home.replace('\0', "")));
        overrides.user = Some(User { uid: found.uid, gid: found.gid, supplemental_groups: found.groups });
    }
    if options.privileged {
        let privileged = SecurityContext { privileged: true, ..SecurityContext::default() };
        overrides.capabilities = Some(spec::capabilities_of(&privileged).to_string());
    }
    Ok(overrides)
}

/// A container's list of users or groups. It is empty if the container has none that can be used.
pub(super) fn read_user_file(root: &File, path: &Path) -> io::Result<String> {
    match read_regular_file(root, path) {
        Err(error) if !crate::transient::is_transient(&error) => Ok(String::new()),
        result => result,
    }
}

/// The container controls the path, so its type is checked before it is opened: a pipe would block.
fn read_regular_file(root: &File, path: &Path) -> io::Result<String> {
    let found = File::from(open_in_root(root, path, libc::O_PATH, 0)?);
    let mut bytes = Vec::new();
    if found.metadata()?.is_file() {
        File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))?.take(FILE_LIMIT).read_to_end(&mut bytes)?;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
