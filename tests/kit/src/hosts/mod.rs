//! Blank hosts that accept SSH logins, and a workstation from which `cox cluster` sets them up.
//!
//! Each is one of [`Machines`] with real sshd and sudo, a stand-in for systemd, and its own users, cgroups, /etc, /usr,
//! /var, /tmp and home directories. The rest of the root file system is read-only there. `systemctl reboot` stops the
//! service, and then a thread of the test replaces the host's namespaces. Its files stay.
//!
//! | User | sudo |
//! |---|---|
//! | `ubuntu`, the default | without a password |
//! | `admin` | with [`PASSWORD`] |
//! | `guest` | not allowed |
//! | `root` | not needed |

mod builds;
pub mod system;
pub mod workload;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

pub use self::builds::{Build, FAILURE};
use crate::net::run;
use crate::{Kubectl, Machines, sshd, tools};

/// The sudo password of `admin`. Its special characters show a missing quote.
pub const PASSWORD: &str = "correct 'horse' $battery";
/// A free address on the hosts' network.
pub const API_ADDRESS: &str = "172.31.99.100";

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/hosts");
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin";
/// The cheapest algorithms, since the tests copy a debug build to every host.
const SSHD_OPTIONS: &str = "Ciphers aes128-gcm@openssh.com\nKexAlgorithms curve25519-sha256\nCompression no";
const REBOOT_POLL: Duration = Duration::from_millis(100);

/// The address of host `number`, whose name is `mNUMBER`.
pub fn ip(number: usize) -> String {
    format!("172.31.99.{number}")
}

/// The hosts, numbered from 1, and the workstation. They end when this is dropped.
pub struct Hosts {
    machines: Arc<Mutex<Machines>>,
    count: usize,
    shared: PathBuf,
    stop_rebooter: mpsc::Sender<()>,
    rebooter: Option<JoinHandle<()>>,
}

impl Hosts {
    /// Starts `count` hosts without `cox`, and a workstation that has it and knows their host keys.
    pub fn new(cox: impl AsRef<Path>, count: usize) -> Result<Self> {
        let machines = Machines::new(&cox, count + 1)?;
        let (shared, layer) = (shared(&machines), layer(&machines));
        fs::create_dir(&shared).context("create the shared directory")?;
        builds::stripped(cox.as_ref(), &shared.join("cox"))?;
        build_layer(&layer)?;

        let machines = Arc::new(Mutex::new(machines));
        let (stop_rebooter, stopped) = mpsc::channel();
        let watched = Arc::clone(&machines);
        let rebooter = std::thread::spawn(move || {
            while stopped.recv_timeout(REBOOT_POLL) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = serve_reboots(&mut watched.lock().unwrap_or_else(PoisonError::into_inner)) {
                    eprintln!("cannot reboot a host: {error:#}");
                }
            }
        });
        let hosts = Self { machines, count, shared, stop_rebooter, rebooter: Some(rebooter) };
        for number in 1..=hosts.workstation() {
            start_system(&hosts.machines(), number)?;
        }
        let login = "cd /home/ubuntu; mkdir -m 700 .ssh; cp /etc/ssh/identity .ssh/id_ed25519; : >.ssh/config
            echo \"172.31.99.* $(cat /etc/ssh/host_key.pub)\" >.ssh/known_hosts; chown -R ubuntu: .ssh";
        hosts.sh(hosts.workstation(), login)?;
        Ok(hosts)
    }

    /// The workstation's number, which follows those of the hosts.
    pub fn workstation(&self) -> usize {
        self.count + 1
    }

    /// The machines, to unplug or to switch off. Other methods block until the result is dropped.
    pub fn machines(&self) -> MutexGuard<'_, Machines> {
        self.machines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A directory that has the same path in the test and on every machine. It holds the workstation's `cox`.
    pub fn shared(&self) -> &Path {
        &self.shared
    }

    /// Where the test finds the home directory of the workstation's user.
    pub fn home(&self) -> PathBuf {
        self.file(self.workstation(), "/home/ubuntu")
    }

    /// Where the test can read a file that a host has written, also while the host is off.
    pub fn file(&self, number: usize, path: &str) -> PathBuf {
        self.machines().machine(number).dir.join(path.trim_start_matches('/'))
    }

    /// A command that will run as root on a host, without SSH.
    pub fn command(&self, number: usize, program: impl AsRef<OsStr>) -> Result<Command> {
        let mut command = self.machines().machine(number).command(program)?;
        command.env_clear().env("PATH", PATH).env("HOME", "/root").stdin(Stdio::null());
        Ok(command)
    }

    /// Runs a shell script as root on a host, and returns its output.
    pub fn sh(&self, number: usize, script: &str) -> Result<String> {
        run(self.command(number, "sh")?.args(["-ec", script]))
    }

    /// A command that will run on the workstation, as the unprivileged `ubuntu` in its home directory.
    pub fn as_user(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        // The new session keeps password prompts from the terminal in which the tests run.
        let mut command = self.command(self.workstation(), "setsid")?;
        command.args(["setpriv", "--reuid=ubuntu", "--regid=ubuntu", "--clear-groups", "env", "--chdir=/home/ubuntu"]);
        command.arg(program).env("HOME", "/home/ubuntu").env("USER", "ubuntu");
        Ok(command)
    }

    /// `cox WORDS` on the workstation.
    pub fn cox(&self, words: &[&str]) -> Result<Command> {
        let mut command = self.as_user(self.shared.join("cox"))?;
        command.args(words);
        Ok(command)
    }

    /// The real kubectl with the workstation's network and `~/.kube/config`.
    pub fn kubectl(&self) -> Result<Kubectl> {
        self.kubectl_with(self.workstation(), self.home().join(".kube/config"))
    }

    /// The real kubectl with a server's network and its own kubeconfig. It works until that server reboots.
    pub fn kubectl_on(&self, number: usize) -> Result<Kubectl> {
        self.kubectl_with(number, self.file(number, "/var/lib/cox/kubeconfig"))
    }

    fn kubectl_with(&self, number: usize, kubeconfig: PathBuf) -> Result<Kubectl> {
        let mut kubectl = self.machines().kubectl_on(number)?;
        kubectl.entry.retain(|word| word != "--mount" && word != "--pid");
        Ok(Kubectl { kubeconfig, ..kubectl })
    }

    /// A machine's network namespace, for [`crate::Load`].
    pub fn network(&self, number: usize) -> Result<File> {
        self.machines().machine(number).network()
    }

    /// Writes a variant of the workstation's `cox` into the shared directory, and returns its path.
    pub fn build(&self, build: Build) -> Result<PathBuf> {
        let path = self.shared.join(format!("cox-{}", build.trailer().replace(' ', "-")));
        if !path.exists() {
            build.write(&self.shared.join("cox"), &path)?;
        }
        Ok(path)
    }

    /// Ends all processes of a host at once. Its peers see no connection close.
    pub fn cut_power(&self, number: usize) -> Result<()> {
        let mut machines = self.machines();
        machines.unplug(number)?;
        machines.cut_power(number);
        Ok(())
    }

    /// Switches a host on again. It returns when sshd listens; an enabled service is still starting then.
    pub fn boot(&self, number: usize) -> Result<()> {
        boot(&mut self.machines(), number)
    }

    /// The number of the host that leads the store.
    pub fn leader(&self) -> Result<usize> {
        let members: serde_json::Value = serde_json::from_str(&self.sh(1, "cox member list -o json")?)?;
        members["leader"].as_str().and_then(|name| name.strip_prefix('m')?.parse().ok()).context("there is no leader")
    }

    /// What the service has logged on a host, in all boots.
    pub fn journal(&self, number: usize) -> String {
        fs::read_to_string(self.file(number, "/var/log/journal.txt")).unwrap_or_default()
    }

    /// The verbs of all `systemctl` calls on a host that change something, such as `restart` and `reboot`.
    pub fn systemctl_calls(&self, number: usize) -> Vec<String> {
        let calls = fs::read_to_string(self.file(number, "/var/log/systemctl.txt")).unwrap_or_default();
        calls.lines().map(str::to_owned).collect()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        _ = self.stop_rebooter.send(());
        drop(self.rebooter.take().map(JoinHandle::join));
        for number in (1..=self.count).filter(|_| std::thread::panicking()) {
            let journal = self.journal(number);
            let lines: Vec<&str> = journal.lines().collect();
            eprintln!("the journal of m{number} ends:\n{}", lines[lines.len().saturating_sub(20)..].join("\n"));
        }
        let mut machines = self.machines();
        for number in 1..=self.workstation() {
            machines.cut_power(number);
            if let Err(error) = remove_cgroups(&machines, number) {
                eprintln!("cgroups of m{number} are left behind: {error:#}");
            }
        }
    }
}

fn shared(machines: &Machines) -> PathBuf {
    machines.home().join("shared")
}

fn layer(machines: &Machines) -> PathBuf {
    machines.home().join("system")
}

fn cgroup(machines: &Machines, number: usize) -> String {
    format!("{}-m{number}", machines.home().file_name().unwrap_or_default().to_string_lossy())
}

fn remove_cgroups(machines: &Machines, number: usize) -> Result<()> {
    let script = r#"for group in /sys/fs/cgroup/"$0" /sys/fs/cgroup/*/"$0"; do
        [ ! -d "$group" ] || find "$group" -type d -delete; done"#;
    run(Command::new("sh").args(["-ec", script, &cgroup(machines, number)])).map(drop)
}

fn build_layer(layer: &Path) -> Result<()> {
    ensure!(tools::folder().join("sudo-package").exists(), "sudo is missing: run `scripts/install test`");
    // Other users of this machine must not reach the set-user-ID sudo.
    fs::DirBuilder::new().mode(0o700).create(layer).context("create the hosts' system files")?;
    fs::create_dir_all(layer.join("etc/ssh")).context("create the hosts' /etc/ssh")?;
    sshd::configure(&layer.join("etc/ssh"), SSHD_OPTIONS)?;
    let script = format!("{SCRIPTS}/system.sh");
    run(Command::new("sh").args(["-eu", &script]).arg(layer).arg(tools::folder()).args([SCRIPTS, PASSWORD])).map(drop)
}

fn start_system(machines: &Machines, number: usize) -> Result<()> {
    run(system::boot_command(machines, number, &shared(machines))?.arg(cgroup(machines, number))).map(drop)
}

fn boot(machines: &mut Machines, number: usize) -> Result<()> {
    remove_cgroups(machines, number)?;
    machines.boot(number)?;
    start_system(machines, number)
}

/// Restarts the hosts that have shut down for a reboot.
fn serve_reboots(machines: &mut Machines) -> Result<()> {
    for number in 1..=machines.all().len() {
        if fs::remove_file(machines.machine(number).dir.join("var/reboot-requested")).is_ok() {
            machines.cut_power(number);
            boot(machines, number)?;
        }
    }
    Ok(())
}
