//! Starts a program in new namespaces.
//!
//! The calling thread enters the namespaces and builds the root with ordinary code. The child of a multi-threaded
//! process may make only system calls, so all that it does is join its cgroup and give up its privileges.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Seek, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Child;
use std::sync::{Arc, mpsc};

use anyhow::{Context, Result, ensure};
use kubelet_runtime::syscall::netlink::{Batch, Socket};
use kubelet_runtime::syscall::{fs::memory_file, process};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::mount::MsFlags;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::stat::Mode;
use tokio::sync::oneshot;

use crate::cgroup::Cgroup;
use crate::command::Command;
use crate::root::{PROGRAMS, Root, program_path};
use crate::users::{self, HOST_ID};

/// Lets the caller connect the network while the root is built.
pub struct Handshake {
    /// Receives the ID of the thread, once that is in the new network namespace.
    pub thread: oneshot::Sender<i32>,
    pub connected: mpsc::Receiver<()>,
}

/// The program is process 1 of its namespace, so its end kills all that it has started.
pub struct Started {
    pub child: Child,
    pub stdout: PipeReader,
    pub stderr: PipeReader,
}

/// The calling thread gets the host's files back, but stays in the other new namespaces and can start no more
/// processes or threads. The program is killed when the thread ends.
pub fn start(command: &Command, root: &Root<'_>, cgroup: &Cgroup, handshake: Handshake) -> Result<Started> {
    let directory = command.directory.as_deref().unwrap_or(Path::new("/tmp"));
    let confinement = Confinement {
        cgroup: cgroup.entries()?,
        users: users::namespace(0, 0)?,
        parent: process::pidfd(std::process::id() as i32)?,
        directory: CString::new(directory.as_os_str().as_bytes())?,
    };
    let ((stdout, stdout_writer), (stderr, stderr_writer)) = (pipe()?, pipe()?);
    let mut stdin = memory_file()?;
    stdin.write_all(&command.stdin).and_then(|()| stdin.rewind())?;
    let mut program = std::process::Command::new(program_path(&command.program));
    program.args(&command.args).stdin(stdin).stdout(stdout_writer).stderr(stderr_writer).env_clear();
    program.env("PATH", format!("{PROGRAMS}:/usr/local/bin:/usr/bin:/bin"));
    program.env("HOME", "/tmp").env("TMPDIR", "/tmp").env("LC_ALL", "C").envs(command.env.iter().cloned());
    // SAFETY: `enter` makes only system calls. It does not allocate or lock.
    unsafe { program.pre_exec(move || Ok(confinement.enter()?)) };

    let host = File::open("/proc/thread-self/ns/mnt")?;
    let own = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS;
    unshare(own).context("create namespaces")?;
    let spawn = || {
        let mut batch = Batch::default();
        batch.link_up("lo");
        Socket::open()?.apply(&batch)?;
        if let Some(loopback) = &command.loopback {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, loopback.port)).context("listen on its loopback")?;
            ensure!(loopback.listener.try_send(listener).is_ok(), "the caller has ended");
        }
        nix::unistd::sethostname("localhost")?;
        ensure!(handshake.thread.send(nix::unistd::gettid().as_raw()).is_ok(), "the caller has ended");
        root.enter()?;
        ensure!(util::fs::is_dir(directory)?, "the working directory {} does not exist", directory.display());
        handshake.connected.recv().context("the caller has ended")?;
        unshare(CloneFlags::CLONE_NEWPID).context("create a PID namespace")?;
        program.spawn().context("start it")
    };
    let child = spawn();
    setns(host, CloneFlags::CLONE_NEWNS).context("return to the host's mount namespace")?;
    Ok(Started { child: child?, stdout, stderr })
}

/// A pipe that the program can also open as /dev/stdout.
fn pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    std::os::unix::fs::fchown(&writer, Some(HOST_ID), Some(HOST_ID))?;
    Ok((reader, writer))
}

struct Confinement {
    cgroup: Vec<File>,
    users: Arc<OwnedFd>,
    parent: OwnedFd,
    directory: CString,
}

impl Confinement {
    /// Runs between fork and exec.
    fn enter(&self) -> nix::Result<()> {
        self.cgroup.iter().try_for_each(|file| nix::unistd::write(file, b"0").map(drop))?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        nix::mount::mount(Some(c"proc"), c"/proc", Some(c"proc"), flags, Some(c"subset=pid"))?;
        // If the node runs out of memory, the kernel kills this first.
        nix::unistd::write(nix::fcntl::open(c"/proc/self/oom_score_adj", OFlag::O_WRONLY, Mode::empty())?, b"1000")?;
        nix::unistd::setsid()?;
        setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
        setns(&*self.users, CloneFlags::CLONE_NEWUSER)?;
        // SAFETY: integers and null pointers only. The C library's wrappers would look for the parent's threads.
        unsafe {
            // The session keyring may have the host's keys. A kernel may lack keyrings.
            libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, 0usize);
            Errno::result(libc::syscall(libc::SYS_setgroups, 0usize, 0usize))?;
            Errno::result(libc::syscall(libc::SYS_setresgid, 0, 0, 0))?;
            Errno::result(libc::syscall(libc::SYS_setresuid, 0, 0, 0))?;
            // With these bits, user 0 has no capabilities after exec.
            let bits = (libc::SECBIT_NOROOT | libc::SECBIT_NOROOT_LOCKED) as libc::c_ulong;
            Errno::result(libc::prctl(libc::PR_SET_SECUREBITS, bits))?;
            // After the change of user, which would clear it.
            Errno::result(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong))?;
        }
        if poll(&mut [PollFd::new(self.parent.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)? > 0 {
            return Err(Errno::ESRCH);
        }
        process::set_no_new_privileges()?;
        process::close_on_exec_from_3()?;
        nix::unistd::chdir(self.directory.as_c_str())
    }
}
