//! User-mode Linux machines that share a list of tests. `init.sh` runs in them, and describes the shared files.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Test;
use crate::command::output;

const INIT: &str = include_str!("init.sh");
const MAX_MACHINES: usize = 4;
const DISK_BYTES: u64 = 32 << 30;
const SWAP_BYTES: u64 = 1 << 30;
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(180);

/// What a machine gets from the host.
pub struct Input<'a> {
    pub kernel: &'a Path,
    pub workspace: &'a Path,
    pub tests: &'a [Test],
    pub jobs: u8,
}

/// Starts a machine on each CPU that this process may use. `work` must be empty, and gets the disks and the logs.
///
/// Each system call in a machine switches between two host processes, which is fastest on one CPU. So this beats a
/// single machine with several CPUs.
pub fn start_all(work: &Path, input: &Input<'_>) -> Result<Vec<Machine>> {
    let line = |path: &Path| format!("{}\n", path.display());
    let test = |Test { number, entry }: &Test| {
        format!("{number}\t{}\t{}\t{}\n", entry.directory.display(), entry.program.display(), entry.name)
    };
    let (large, small): (Vec<&Test>, Vec<&Test>) = input.tests.iter().partition(|it| it.entry.declaration.nodes > 1);
    let mut programs: BTreeSet<PathBuf> = input.tests.iter().map(|test| test.entry.program.clone()).collect();
    programs.extend(["cox", "examples/cox-runtime"].map(|name| input.workspace.join("target/debug").join(name)));
    let toolchain = Path::new(env!("CARGO")).ancestors().nth(2).context("find Rust's directory")?;
    let cargo_home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo_home = cargo_home.or_else(|| Some(std::env::home_dir()?.join(".cargo"))).context("find CARGO_HOME")?;
    for (name, text) in [
        ("init.sh", INIT.to_owned()),
        ("directories", [input.workspace, toolchain, &cargo_home].map(line).concat()),
        ("programs", programs.iter().map(|path| line(path)).collect()),
        ("large-tests", large.into_iter().map(test).collect()),
        ("tests", small.into_iter().map(test).collect()),
    ] {
        fs::write(work.join(name), text).with_context(|| format!("write {name} in {}", work.display()))?;
    }
    let status = fs::read_to_string("/proc/self/status").context("read /proc/self/status")?;
    let cpus = allowed_cpus(&status).context("/proc/self/status does not list the allowed CPUs")?;
    cpus.into_iter().take(MAX_MACHINES.min(input.tests.len())).map(|cpu| Machine::boot(work, cpu, input)).collect()
}

fn allowed_cpus(status: &str) -> Option<Vec<u32>> {
    let mut cpus = Vec::new();
    for range in status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?.trim().split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        cpus.extend(first.parse::<u32>().ok()?..=last.parse().ok()?);
    }
    Some(cpus)
}

/// A running machine. It ends on drop, and when this process dies.
pub struct Machine {
    process: Child,
    directory: PathBuf,
}

impl Machine {
    fn boot(work: &Path, cpu: u32, input: &Input<'_>) -> Result<Self> {
        let name = format!("machine-{cpu}");
        let directory = work.join(&name);
        super::recreate(&directory)?;
        for (name, bytes) in [("disk", DISK_BYTES), ("swap", SWAP_BYTES), ("heartbeat", 0)] {
            let created = File::create(directory.join(name)).and_then(|file| file.set_len(bytes));
            created.with_context(|| format!("create the machine's {name}"))?;
        }
        output(Command::new("mkfs.ext4").args(["-q", "-O", "^has_journal"]).arg(directory.join("disk")))?;

        let console = File::create(directory.join("console.log")).context("create the console's log")?;
        // The kernel has a host process for each of its own, and a crash leaves them behind. A PID namespace ends them.
        // Its first process is the shell, because that process ignores the signal with which the kernel aborts.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "unshare", "--net", "--pid", "--kill-child", "--mount-proc"]);
        command.args(["taskset", "--cpu-list", &cpu.to_string()]);
        command.args(["sh", "-c", "ulimit -c 0; ulimit -n $(ulimit -Hn); \"$@\"; exit", "sh"]).arg(input.kernel);
        command.args(["mem=4G", "seccomp=on", "ubd0=disk", "ubd1=swap", "uml_dir=.", "oops=panic"]);
        command.args(["con=null", "con0=null,fd:1", "root=none", "rootfstype=hostfs", "ro", "init=/bin/bash"]);
        command.args([format!("MACHINE={name}"), format!("JOBS={}", input.jobs)]);
        command.arg("--").arg(format!("\"{}/init.sh\"", work.display()));
        command.current_dir(&directory).stdin(Stdio::null()).stdout(console.try_clone()?).stderr(console);
        Ok(Self { process: command.spawn().context("run setpriv")?, directory })
    }

    /// Whether its tests have ended. Fails if the kernel has stopped before that, or hangs.
    pub fn has_finished(&mut self) -> Result<bool> {
        let has_exited = self.process.try_wait().context("wait for the kernel")?.is_some();
        if self.directory.join("finished").exists() {
            return Ok(true);
        }
        let console = self.directory.join("console.log");
        ensure!(!has_exited, "the kernel stopped before the tests ended; see {}", console.display());
        let heartbeat = fs::metadata(self.directory.join("heartbeat")).and_then(|file| file.modified());
        let silence = heartbeat.context("read the machine's heartbeat")?.elapsed().unwrap_or_default();
        ensure!(silence < HEARTBEAT_TIMEOUT, "the kernel hangs; see {}", console.display());
        Ok(false)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let remove_disks = |_| ["disk", "swap"].iter().try_for_each(|name| fs::remove_file(self.directory.join(name)));
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()).and_then(remove_disks) {
            eprintln!("remove the machine in {}: {error}", self.directory.display());
        }
    }
}
