//! Virtual machines on a bridge in a network namespace with no route out, and commands on them through SSH.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use testkit::net::run;
use testkit::{Network, Service, git};

use super::image::BaseImage;
use crate::dist::Arch;

/// The machines' network and its gateway, as in `image.sh`. The gateway forwards nothing.
pub const SUBNET: &str = "192.168.77.0/24";
pub const GATEWAY: &str = "192.168.77.254";

/// The limit of one command or wait. An emulated machine on a busy host can take minutes to boot.
pub const TIMEOUT: Duration = Duration::from_secs(900);
/// Polling costs emulated machines much CPU.
pub const POLL_INTERVAL: Duration = Duration::from_secs(3);
const QEMU: &str = "qemu-system-x86_64";
const QEMU_ARM64: &str = "qemu-system-aarch64";
/// The processor of a Raspberry Pi 5, which supports 16 KiB pages and also runs 32-bit programs.
const ARM64_FLAGS: [&str; 6] = ["-machine", "virt", "-cpu", "cortex-a76", "-smp", "2"];
/// All but the first two save emulated CPU time.
const KERNEL_ARGUMENTS: &str = "root=/dev/vda rw loglevel=6 systemd.show_status=error mitigations=off \
    init_on_alloc=0 cryptomgr.notests lsm=landlock,yama,apparmor";

/// Repeats `attempt` until it succeeds, or returns its last error after `limit`.
pub fn retry_for<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < limit => std::thread::sleep(POLL_INTERVAL),
            result => return result.with_context(|| format!("still failing after {} s", limit.as_secs())),
        }
    }
}

/// Repeats `attempt` for as long as a machine may take to boot.
pub fn retry<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry_for(TIMEOUT, attempt)
}

/// Runs a step on all machines at once.
pub fn on_each(machines: &[Machine<'_>], step: impl Fn(&Machine<'_>) -> Result<()> + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = machines.iter().map(|machine| scope.spawn(|| step(machine))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().ok().context("a step panicked")?)
    })
}

/// The SSH configuration for any user on a machine of `image`.
pub fn ssh_settings(image: &BaseImage) -> String {
    format!(
        "IdentityFile \"{}\"\nBatchMode yes\nLogLevel ERROR\n\
         StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nKexAlgorithms curve25519-sha256\n",
        image.key.display()
    )
}

#[derive(Clone, Copy)]
pub enum Accelerator {
    Kvm,
    /// With one CPU, which is the cheapest.
    Emulation,
    EmulationOfTwoCpus,
}

impl Accelerator {
    /// KVM if the image's kernel boots with it. In some nested setups /dev/kvm opens, but guests fail or hang.
    pub fn detect(image: &BaseImage) -> Self {
        let mut qemu = Command::new("timeout");
        qemu.args(["--foreground", "15", QEMU]).args(Self::Kvm.flags());
        qemu.args(["-nodefaults", "-display", "none", "-m", "512", "-no-reboot", "-serial", "stdio"]);
        // Without a disk, a kernel that has booted panics, and QEMU exits.
        qemu.args(["-append", "console=ttyS0 panic=-1", "-kernel"]).arg(&image.kernel);
        let boots = run(&mut qemu).is_ok_and(|console| console.contains("Unable to mount root"));
        if boots { Self::Kvm } else { Self::Emulation }
    }

    /// The same, for tests that request more than one CPU.
    pub fn with_two_cpus(self) -> Self {
        if matches!(self, Self::Kvm) { self } else { Self::EmulationOfTwoCpus }
    }

    fn flags(self) -> [&'static str; 6] {
        match self {
            Self::Kvm => ["-accel", "kvm", "-cpu", "host", "-smp", "2"],
            // Newer models have vector instructions, which are slow to emulate.
            Self::Emulation => ["-accel", "tcg", "-cpu", "Nehalem", "-smp", "1"],
            Self::EmulationOfTwoCpus => ["-accel", "tcg", "-cpu", "Nehalem", "-smp", "2"],
        }
    }
}

impl fmt::Display for Accelerator {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Kvm => "KVM",
            Self::Emulation | Self::EmulationOfTwoCpus => "emulation, because KVM does not work on this host",
        })
    }
}

/// The machines' network. Commands that run in it have the gateway's address, outside the cluster.
pub struct Lan(Network);

impl Lan {
    pub fn new() -> Result<Self> {
        let lan = Self(Network::lonely()?);
        lan.shell(&format!("ip link add lan up type bridge; ip address add {GATEWAY}/24 dev lan"))?;
        Ok(lan)
    }

    /// A command on the gateway. It is killed if this process dies.
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.0.command("setpriv");
        command.args(["--pdeathsig", "KILL", program]);
        command
    }

    /// Runs a shell script on the gateway.
    pub fn shell(&self, script: &str) -> Result<String> {
        run(self.command("sh").args(["-ec", script]))
    }

    /// Starts a Git server behind the gateway, which then forwards between the two networks.
    pub fn git_server(&self) -> Result<git::Server> {
        let server = git::Server::beside(&self.0)?;
        self.shell("echo 1 >/proc/sys/net/ipv4/ip_forward")?;
        run(server.network.command("ip").args(["route", "add", SUBNET, "via", "172.31.98.1"]))?;
        Ok(server)
    }

    /// Switches on one machine. Its logs and the changes to its disk go into `work`. An arm64 image is emulated
    /// whatever `accelerator` is.
    pub fn boot_one(
        &self,
        number: u8,
        image: &BaseImage,
        accelerator: Accelerator,
        work: &Path,
    ) -> Result<Machine<'_>> {
        let (name, ip) = (format!("vm{number}"), format!("192.168.77.{number}"));
        self.shell(&format!("ip tuntap add {name} mode tap; ip link set {name} master lan up"))?;
        let (program, flags, serial) = match image.arch {
            Arch::Amd64 => (QEMU, accelerator.flags(), "ttyS0"),
            Arch::Arm64 => (QEMU_ARM64, ARM64_FLAGS, "ttyAMA0"),
        };
        let mut qemu = self.command(program);
        qemu.args(flags).args(["-nodefaults", "-display", "none", "-m", "2048"]);
        qemu.arg("-kernel").arg(&image.kernel).arg("-initrd").arg(&image.initrd);
        qemu.args(["-append", &format!("{KERNEL_ARGUMENTS} console={serial} systemd.hostname={name}")]);
        // With `snapshot`, writes go to a file in TMPDIR, which lasts across reboots until QEMU exits.
        qemu.args(["-drive", &format!("file={},format=raw,if=virtio,snapshot=on", image.disk.display())]);
        qemu.args(["-netdev", &format!("tap,id=lan,ifname={name},script=no,downscript=no")]);
        qemu.args(["-device", &format!("virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:00:00:0{number}")]);
        qemu.args(["-device", "virtio-rng-pci", "-serial", "stdio"]).env("TMPDIR", work);
        let console = work.join(format!("{name}.console"));
        let qemu = Service::start(&mut qemu, &console)?;

        let ssh_config = work.join(format!("{name}.ssh"));
        let settings = format!(
            "HostName {ip}\nUser root\n{}ConnectTimeout 60\nServerAliveInterval 10\nServerAliveCountMax 12\n\
             ControlMaster auto\nControlPersist 900\nControlPath /run/{}-{name}.ssh\n",
            ssh_settings(image),
            self.0.name,
        );
        fs::write(&ssh_config, settings).with_context(|| format!("write {}", ssh_config.display()))?;
        Ok(Machine { name, ip, lan: self, console, ssh_config, _qemu: qemu })
    }
}

/// A running machine. Dropping it switches it off and discards its disk.
pub struct Machine<'a> {
    pub name: String,
    pub ip: String,
    lan: &'a Lan,
    console: PathBuf,
    ssh_config: PathBuf,
    _qemu: Service,
}

impl Machine<'_> {
    /// Runs a bash script as root, and returns its trimmed standard output. The first failing command ends it.
    pub fn run(&self, script: &str) -> Result<String> {
        let mut ssh = self.lan.command("timeout");
        ssh.args(["--foreground", &TIMEOUT.as_secs().to_string(), "ssh", "-F"]).arg(&self.ssh_config);
        let done = ssh.args([&self.name, &format!("set -e -o pipefail; {script}")]).output().context("run ssh")?;
        let (stdout, stderr) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
        ensure!(done.status.success(), "{}: `{script}` failed ({}):\n{stdout}{stderr}", self.name, done.status);
        Ok(stdout.trim().to_owned())
    }

    /// Copies files to the same absolute paths on the machine, following links.
    pub fn copy(&self, files: &[PathBuf]) -> Result<()> {
        let script = r#"set -o pipefail; tar -chP "${@:3}" | ssh -F "$1" "$2" tar -xP"#;
        let mut bash = self.lan.command("bash");
        run(bash.args(["-c", script, "copy"]).arg(&self.ssh_config).arg(&self.name).args(files)).map(drop)
    }

    /// Copies the machine's file `from` to the host.
    pub fn fetch(&self, from: &str, to: &Path) -> Result<()> {
        let file = fs::File::create(to).with_context(|| format!("create {}", to.display()))?;
        run(self.lan.command("ssh").arg("-F").arg(&self.ssh_config).args([&self.name, "cat", from]).stdout(file))
            .map(drop)
    }

    /// The command that opens a shell on the machine.
    pub fn login(&self) -> String {
        format!("{} ssh -F {} {}", self.lan.0.entry().join(" "), self.ssh_config.display(), self.name)
    }

    /// All that the machine has written to its console.
    pub fn console(&self) -> Result<String> {
        let bytes = fs::read(&self.console).with_context(|| format!("read {}", self.console.display()))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Runs a command that restarts the machine, and returns when its kernel boots again.
    pub fn begin_restart(&self, command: &str) -> Result<()> {
        let boots = || Ok::<_, anyhow::Error>(self.console()?.matches("] Linux version ").count());
        let before = boots()?;
        // Delayed, so that this session ends first.
        self.run(&format!("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1 sh -c '{command}'"))?;
        self.disconnect();
        retry(|| (boots()? > before).then_some(()).with_context(|| format!("{} has not shut down", self.name)))
    }

    /// Closes the shared SSH connection, if there is one. One that outlasts a reboot would fail the next command.
    pub fn disconnect(&self) {
        drop(run(self.lan.command("ssh").arg("-F").arg(&self.ssh_config).args(["-O", "exit", &self.name])));
    }

    /// Writes the journal of all boots beside the console's log.
    pub fn save_journal(&self) {
        let journal = self.run("journalctl --no-pager --output=short-monotonic");
        if let Err(error) = journal.and_then(|text| Ok(fs::write(self.console.with_extension("journal"), text)?)) {
            eprintln!("cannot save the journal: {error:#}");
        }
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        self.disconnect();
    }
}
