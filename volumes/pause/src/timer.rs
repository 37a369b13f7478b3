//! The process that ends a pause at its deadline, or at once if `cox` dies. It also works while `cox` is stopped.
//!
//! It writes a byte when it is ready, and its time starts when it reads one. It exits when its input is closed.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use kubelet_runtime::cgroup::Layout;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::SigSet;

/// The first argument with which `cox` runs [`main`].
pub const COMMAND: &str = "pause-timer";
/// After the deadline the Pods are resumed again and again, because a stopped `cox` may yet pause them.
const REPEAT: Duration = Duration::from_millis(100);

/// How often the Pods are resumed at the end while that fails. If `cox` has died, nothing else does it.
const FINAL_ATTEMPTS: usize = 100;

/// Dropping it resumes the Pods once more, and waits for the process.
pub(crate) struct Timer(Child);

impl Timer {
    /// Returns when the process is ready.
    pub fn spawn<'a>(limit: Duration, cgroups: impl Iterator<Item = &'a str>) -> Result<Self> {
        let mut command = Command::new(util::program::path());
        command.arg0(COMMAND).arg(COMMAND).arg(limit.as_micros().to_string()).args(cgroups).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut timer = Self(command.spawn().context("start the timer of a pause")?);
        let ready = timer.0.stdout.take().map(|mut output| output.read_exact(&mut [0]));
        ready.transpose().context("wait for the timer of a pause")?;
        Ok(timer)
    }

    /// Returns a time that is not later than the start of the timer.
    pub fn start(&mut self) -> Result<Instant> {
        let started = Instant::now();
        self.0.stdin.as_mut().map(|input| input.write_all(&[0])).transpose().context("start the timer of a pause")?;
        Ok(started)
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        // Another child of this process may hold the pipe open, so a byte ends the timer too.
        drop(self.0.stdin.take().map(|mut input| input.write_all(&[0, 0])));
        drop(self.0.wait());
    }
}

/// The timer process. Its arguments are the limit in microseconds, and the cgroups.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<String> = args.map(|arg| arg.to_string_lossy().into_owned()).collect();
    if run(&args).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run(args: &[String]) -> Result<()> {
    // A signal or a `pkill` that is meant for cox must not end it first.
    SigSet::all().thread_block()?;
    drop(std::fs::write("/proc/self/comm", COMMAND));
    let (limit, cgroups) = args.split_first().context("the limit is missing")?;
    let (mut wait, layout) = (Duration::from_micros(limit.parse()?), Layout::detect()?);
    let input = io::stdin();
    nix::unistd::write(io::stdout(), &[0])?;
    nix::unistd::read(&input, &mut [0])?;
    let resume = |cgroup: &String| match layout.set_frozen(cgroup, false) {
        Ok(()) => true,
        // The cgroup of a Pod that has ended is gone.
        Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::Unsupported),
    };
    // Returns how many have failed.
    let resume_all = || cgroups.iter().filter(|cgroup| !resume(cgroup)).count();
    loop {
        let timeout = PollTimeout::try_from(wait + Duration::from_millis(1))?;
        if poll(&mut [PollFd::new(input.as_fd(), PollFlags::POLLIN)], timeout) != Ok(0) {
            break;
        }
        resume_all();
        wait = REPEAT;
    }
    for _ in 0..FINAL_ATTEMPTS {
        if resume_all() == 0 {
            return Ok(());
        }
        std::thread::sleep(REPEAT);
    }
    anyhow::bail!("the Pods cannot be resumed")
}
