//! Machines that are sets of Linux namespaces, for `cox lab` and for tests. It calls `unshare` and `nsenter`.
//!
//! A machine lives as long as its [`Init`] process. When that ends, the kernel kills the machine's other processes and
//! removes its mounts, links and rules.

pub mod isolation;

use std::fs;
use std::io::{self, BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

// A shell reaps orphans while it waits for a command.
const UNTIL_INPUT_ENDS: &str = "exec 3<&0; cat <&3 >/dev/null & echo up; wait $!";
const UNTIL_KILLED: &str = "echo up; exec >/dev/null 2>&1; while :; do sleep 1000000 || [ $? -gt 128 ]; done";
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The error of a read in `/proc` whose process has exited since the file was opened.
const ESRCH: i32 = 3;

/// Identifies a process, even after its ID is reused or the host has rebooted.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Process {
    pid: i32,
    /// In clock ticks since the boot.
    start_time: u64,
    boot_id: String,
}

impl Process {
    /// The process with this ID, unless it has exited.
    pub fn find(pid: i32) -> Option<Self> {
        Self::read(pid).ok().flatten()
    }

    fn read(pid: i32) -> io::Result<Option<Self>> {
        let stat = match fs::read_to_string(format!("/proc/{pid}/stat")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(ESRCH) => {
                return Ok(None);
            }
            // Another user's process under `hidepid`, or one whose name is not UTF-8, has reused the ID.
            Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData) => {
                return Ok(None);
            }
            stat => stat?,
        };
        let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        // A zombie has left its namespaces, and some init programs take seconds to reap it.
        let start_time = fields.next().filter(|state| *state != "Z").and_then(|_| fields.nth(18)?.parse().ok());
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned();
        Ok(start_time.map(|start_time| Self { pid, start_time, boot_id }))
    }

    pub fn pid(&self) -> i32 {
        self.pid
    }

    pub fn is_running(&self) -> bool {
        // A process that cannot be inspected may still run.
        Self::read(self.pid).map_or(true, |found| found.as_ref() == Some(self))
    }

    /// The start of a command line that runs a program in its namespaces. `options` are those of `nsenter`.
    pub fn entry(&self, options: &[&str]) -> Vec<String> {
        let pid = self.pid.to_string();
        [&["nsenter", "--target", &pid][..], options, &["--"]].concat().into_iter().map(str::to_owned).collect()
    }
}

/// The first process of a new PID namespace.
pub struct Init {
    process: Process,
    /// The parent of `process`, which takes it along when it is killed. `None` unless this value owns the machine.
    launcher: Option<Child>,
}

impl Init {
    /// Starts a machine that ends when the result is dropped, or when this process ends in any way. `options` are those
    /// of `unshare`, and `setup` is a shell script that runs in the machine first.
    pub fn start(options: &[&str], setup: &str) -> Result<Self> {
        Self::launch(unshare(options, &format!("{setup}\n{UNTIL_INPUT_ENDS}")).stdin(Stdio::piped()))
    }

    /// Starts a machine that runs until the returned process is killed. `prepare` adjusts the `unshare` command.
    pub fn start_detached(options: &[&str], prepare: impl FnOnce(&mut Command) -> Result<()>) -> Result<Process> {
        let mut command = unshare(options, UNTIL_KILLED);
        prepare(command.stdin(Stdio::null()).stderr(Stdio::piped()))?;
        let mut init = Self::launch(&mut command)?;
        init.launcher = None;
        Ok(init.process.clone())
    }

    /// A machine of another process. It keeps running when the result is dropped.
    pub fn borrowed(pid: i32) -> Result<Self> {
        Ok(Self { process: Process::find(pid).context("a machine has ended")?, launcher: None })
    }

    pub fn process(&self) -> &Process {
        &self.process
    }

    pub fn pid(&self) -> i32 {
        self.process.pid
    }

    fn launch(command: &mut Command) -> Result<Self> {
        let mut launcher = command.spawn().context("start `unshare`, of the package util-linux")?;
        match wait_for_init(&mut launcher) {
            Ok(process) => Ok(Self { process, launcher: Some(launcher) }),
            Err(error) => {
                let output = launcher.kill().and_then(|()| launcher.wait_with_output()).context("end `unshare`")?;
                let reason = String::from_utf8_lossy(&output.stderr);
                ensure!(reason.trim().is_empty(), "{error:#}: {}", reason.trim());
                Err(error)
            }
        }
    }
}

impl Drop for Init {
    fn drop(&mut self) {
        let Some(launcher) = &mut self.launcher else { return };
        if let Err(error) = launcher.kill().and_then(|()| launcher.wait()) {
            eprintln!("end a machine: {error}");
        }
        // The first process exits last.
        while self.process.is_running() {
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
    }
}

fn unshare(options: &[&str], script: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(options).args(["--pid", "--fork", "--kill-child", "--", "/bin/sh", "-ec", script]);
    command.stdout(Stdio::piped());
    command
}

fn wait_for_init(launcher: &mut Child) -> Result<Process> {
    let output = launcher.stdout.take().context("the machine's standard output is missing")?;
    let mut line = String::new();
    BufReader::new(output).read_line(&mut line).context("wait for the machine")?;
    ensure!(line == "up\n", "the machine did not start");
    let parent = launcher.id();
    let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
    let children = children.context("find the machine's first process")?;
    children.trim().parse().ok().and_then(Process::find).context("the machine ended at once")
}
