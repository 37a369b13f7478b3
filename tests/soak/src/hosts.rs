//! The four machines: their disks, their power, and the `cox` service on each.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CloneFlags, unshare};
use parking_lot::Mutex;
use testkit::Machines;
use testkit::disk::SmallDisk;
use testkit::hosts::system;
use testkit::net::run;
use testkit::topology::NODES;

/// The `cox` of a [`System::Full`]. It is on the same mount as the copied packages, as on most real hosts.
pub const PROGRAM: &str = "/var/opt/cox";
const DISK_MEGABYTES: u64 = 1024;
/// With room for several debug builds, because shims keep replaced binaries open.
const FULL_SYSTEM_DISK_MEGABYTES: u64 = 2048;
/// In seconds. A command that takes longer hangs.
const COMMAND_TIMEOUT: &str = "150";

/// Restarts `cox` as systemd would. `$0` is the machine's folder of logs and settings, which outlasts a power cut.
const SERVICE: &str = r#"while :; do
  if [ -e "$0/arguments" ] && [ ! -e "$0/killed" ]; then
    xargs -0 -a "$0/arguments" sh -c 'echo $$ >/run/cox.pid; exec "$@"' - "$1"; rm /run/cox.pid
  fi
  sleep 1
done >>"$0/cox.log" 2>&1 &"#;

/// Gives the machine a new boot ID. A user namespace may mount /proc only while an uncovered /proc exists.
const NEW_BOOT: &str = "mkdir -p /run/proc; mount -t proc proc /run/proc; cd /proc/sys/kernel/random
    cat uuid >/run/soak-boot-id; mount --bind /run/soak-boot-id boot_id";

/// Tells `preload.c` and the stand-in for systemd where the faults are set. `$0` is as in [`SERVICE`].
const LINK_FAULTS: &str = r#"ln -s "$0/control" /run/soak-control; ln -s "$0/killed" /run/cox.killed"#;

/// What runs on the machines beside `cox`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// A loop that restarts `cox`. The machines share one binary.
    Minimal,
    /// sshd and a stand-in for systemd. Each machine has its binary and its settings on its own disk.
    Full,
}

/// A field of the structure in `preload.c`, by its offset.
#[derive(Clone, Copy)]
pub enum Control {
    ClockSeconds = 0,
    SyncMilliseconds = 8,
}

/// Machines are numbered from 1. All methods may be called while a machine is off.
pub struct Hosts {
    state: Mutex<State>,
    cox: PathBuf,
    system: System,
    pub logs: PathBuf,
}

struct State {
    /// Dropped first, so that the machines can remove their folders.
    disks: Vec<SmallDisk>,
    machines: Machines,
    /// A fault and an operation can both switch a machine off. It boots when both have switched it on.
    reasons_off: [u8; NODES.len()],
}

pub fn name(number: usize) -> String {
    format!("m{number}")
}

pub fn number(node: &str) -> Option<usize> {
    NODES.into_iter().find(|number| name(*number) == node)
}

pub fn address(number: usize) -> String {
    format!("172.31.99.{number}")
}

impl Hosts {
    /// Boots machines with empty disks. The calling thread moves to a new mount namespace, which holds the disks.
    pub fn start(cox: &Path, logs: &Path, system: System) -> Result<Self> {
        let cox = cox.canonicalize().with_context(|| format!("find {}", cox.display()))?;
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS).context("create a mount namespace")?;
        run(Command::new("sh").args(["-ec", "mount --make-rprivate /; mount -t tmpfs run /run"]))?;
        let (mut machines, mut disks) = (Machines::new(&cox, NODES.len())?, Vec::new());
        let megabytes = if system == System::Full { FULL_SYSTEM_DISK_MEGABYTES } else { DISK_MEGABYTES };
        for number in NODES {
            machines.cut_power(number);
            disks.push(SmallDisk::journaled_at(&machines.machine(number).dir, Path::new("/run"), megabytes)?);
            fs::create_dir_all(logs.join(name(number)))?;
            fs::write(logs.join(name(number)).join("control"), [0; 16])?;
        }
        fs::write(logs.join("preload.c"), include_str!("preload.c"))?;
        run(Command::new("cc").args(["-shared", "-fPIC", "-O", "-o", "preload.so", "preload.c"]).current_dir(logs))?;
        let state = Mutex::new(State { disks, machines, reasons_off: [1; NODES.len()] });
        let mut hosts = Self { state, cox, system, logs: logs.to_owned() };
        if system == System::Full {
            hosts.write_systems().context("write the machines' systems")?;
            hosts.cox = PROGRAM.into();
        }
        hosts.power_on(&NODES)?;
        Ok(hosts)
    }

    fn write_systems(&self) -> Result<()> {
        let build = self.first_build();
        self.with_machines(|machines| system::prepare(machines, &self.cox, &build))?;
        for number in NODES {
            let disk = self.with_disk(number, SmallDisk::path);
            ["etc", "var/log", "var/opt"].into_iter().try_for_each(|dir| fs::create_dir_all(disk.join(dir)))?;
            fs::copy(&build, self.program_on_disk(number))?;
            // Neither the service nor an SSH session inherits LD_PRELOAD.
            fs::write(disk.join("etc/ld.so.preload"), format!("{}/preload.so\n", self.logs.display()))?;
            // The logs must outlast a full disk and a power cut.
            symlink(self.file(number, "cox.log"), disk.join("var/log/journal.txt"))?;
            for log in ["systemctl.txt", "sshd.log"] {
                symlink(self.file(number, log), disk.join("var/log").join(log))?;
            }
        }
        Ok(())
    }

    /// A directory for the client's files, which is removed with the machines.
    pub fn home(&self) -> PathBuf {
        self.with_machines(|machines| machines.home().to_owned())
    }

    /// The client's copy of the binary with which a [`System::Full`] starts.
    pub fn first_build(&self) -> PathBuf {
        self.home().join("cox")
    }

    /// Where the test finds a machine's [`PROGRAM`].
    pub fn program_on_disk(&self, number: usize) -> PathBuf {
        self.with_disk(number, SmallDisk::path).join(PROGRAM.trim_start_matches('/'))
    }

    /// Calls `read` while no machine's power changes.
    pub fn with_machines<T>(&self, read: impl FnOnce(&Machines) -> T) -> T {
        read(&self.state.lock().machines)
    }

    /// Calls `change` while no machine's power changes.
    pub fn with_disk<T>(&self, number: usize, change: impl FnOnce(&SmallDisk) -> T) -> T {
        change(&self.state.lock().disks[number - 1])
    }

    pub fn data(&self, number: usize) -> PathBuf {
        self.with_machines(|machines| machines.machine(number).data())
    }

    /// The text of the administrator's kubeconfig on a server.
    pub fn kubeconfig(&self, number: usize) -> Result<String> {
        let text = self.with_machines(|all| fs::read_to_string(all.machine(number).data().join("kubeconfig")));
        text.with_context(|| format!("read the kubeconfig of m{number}"))
    }

    /// A file about a machine that is not on its disk.
    pub fn file(&self, number: usize, file: &str) -> PathBuf {
        self.logs.join(name(number)).join(file)
    }

    /// Runs `cox` with these arguments from now on, also after a crash or a boot.
    pub fn install(&self, number: usize, arguments: &[&str]) -> Result<()> {
        let (new, data) = (self.file(number, "arguments.new"), self.data(number));
        if self.system == System::Full {
            let mut command = self.with_machines(|machines| self.command(machines, number, "timeout"))?;
            run(command.args([COMMAND_TIMEOUT, PROGRAM, "install"]).args(arguments).arg("--data-dir").arg(data))?;
            // Nothing else syncs the files that the test has written.
            return self.shell(number, "sync --file-system /var").map(drop);
        }
        fs::write(&new, format!("{}\0--data-dir={}", arguments.join("\0"), data.display()))?;
        Ok(fs::rename(new, self.file(number, "arguments"))?)
    }

    /// Turns a machine that is off into a new one.
    pub fn wipe(&self, number: usize) -> Result<()> {
        let state = self.state.lock();
        fs::remove_file(self.file(number, "arguments"))?;
        fs::remove_dir_all(state.machines.machine(number).data()).context("remove the data directory")?;
        run(Command::new("sync").arg("--file-system").arg(state.disks[number - 1].path())).map(drop)
    }

    /// Cuts the power. No peer sees a connection close, and what was not synced is lost.
    pub fn power_off(&self, numbers: &[usize]) -> Result<()> {
        let state = &mut *self.state.lock();
        let running: Vec<usize> = numbers.iter().copied().filter(|number| state.reasons_off[number - 1] == 0).collect();
        numbers.iter().for_each(|number| state.reasons_off[number - 1] += 1);
        running.iter().try_for_each(|number| state.machines.unplug(*number))?;
        running.iter().try_for_each(|number| state.disks[number - 1].cut_power())?;
        running.iter().for_each(|number| state.machines.cut_power(*number));
        running.iter().try_for_each(|number| state.disks[number - 1].remount())
    }

    pub fn power_on(&self, numbers: &[usize]) -> Result<()> {
        let state = &mut *self.state.lock();
        for &number in numbers {
            state.reasons_off[number - 1] -= 1;
            if state.reasons_off[number - 1] > 0 {
                continue;
            }
            state.machines.boot(number)?;
            let command = |program: &str| self.command(&state.machines, number, program);
            let other_disks = NODES.iter().filter(|other| **other != number).map(|other| state.disks[other - 1].path());
            run(command("umount")?.args(other_disks))?;
            run(command("sh")?.args(["-ec", NEW_BOOT]))?;
            run(command("sh")?.args(["-ec", LINK_FAULTS]).arg(self.logs.join(name(number))))?;
            if self.system == System::Full {
                system::start(&state.machines, number, &self.logs)?;
                continue;
            }
            let mut service = command("setsid")?;
            service.args(["sh", "-c", SERVICE]).arg(self.logs.join(name(number))).arg(&self.cox);
            run(service.stdout(Stdio::null()).stderr(Stdio::null()))?;
        }
        Ok(())
    }

    /// Sends a signal to `cox`, if it runs.
    pub fn signal(&self, number: usize, signal: &str) -> Result<()> {
        let state = self.state.lock();
        if state.reasons_off[number - 1] == 0 {
            let script = format!("kill -{signal} $(cat /run/cox.pid) || true");
            run(self.command(&state.machines, number, "sh")?.args(["-c", &script]))?;
        }
        Ok(())
    }

    pub fn set(&self, number: usize, field: Control, value: i64) -> Result<()> {
        let file = File::options().write(true).open(self.file(number, "control"))?;
        Ok(file.write_all_at(&value.to_ne_bytes(), field as u64)?)
    }

    /// Runs a script on a machine, and returns its output.
    pub fn shell(&self, number: usize, script: &str) -> Result<String> {
        run(self.with_machines(|machines| self.command(machines, number, "sh"))?.args(["-ec", script]))
    }

    /// Runs `cox` in the root of a machine's disk, with the words of `line`. Returns its standard output.
    pub fn cox(&self, number: usize, line: &str) -> Result<String> {
        let (mut command, data) = (self.with_machines(|all| self.command(all, number, "env"))?, self.data(number));
        command.arg("--chdir").arg(self.with_disk(number, SmallDisk::path));
        command.args(["timeout", "--verbose", "--signal=KILL", COMMAND_TIMEOUT]).arg(&self.cox).args(line.split(' '));
        let output = command.env("KUBECONFIG", data.join("kubeconfig")).env("COX_DATA_DIR", data).output()?;
        let (out, error) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "`cox {line}` on m{number} failed ({}): {out}{}", output.status, error.trim());
        Ok(out.into_owned())
    }

    fn command(&self, machines: &Machines, number: usize, program: &str) -> Result<Command> {
        let mut command = machines.machine(number).command(program)?;
        command.env("LD_PRELOAD", self.logs.join("preload.so"));
        command.env("HOME", machines.home());
        Ok(command)
    }
}

impl Drop for State {
    /// Control groups outlive a machine, and only `cox reset` with its data directory removes them.
    fn drop(&mut self) {
        NODES.into_iter().for_each(|number| self.machines.cut_power(number));
        for number in NODES {
            if let Err(error) = self.machines.clean(number) {
                eprintln!("the control groups of m{number} may be left: {error:#}");
            }
        }
    }
}
