//! One machine whose data directory has the same path in every run, so that a directory can be archived by one version
//! of `cox` and opened by another.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::net::run;
use crate::{Kubectl, Machines, tools, wait_for};

/// Locked by the one [`Disk`] that may exist. Machines share the kernel's cgroups, and a cluster's are named after the
/// path of its data directory, so one disk's `cox reset` would remove those of another that is starting.
pub const CGROUPS: &str = "/sys/fs/cgroup";
/// Covers the other tests with a disk, even if each waits two minutes for a Pod.
const LOCK_TIMEOUT: Duration = Duration::from_secs(900);
/// Where the machine mounts its disk. `/run` is private to the machine.
const MOUNT: &str = "/run/disk";
/// The data directory, as the machine sees it.
pub const DATA_DIR: &str = "/run/disk/data";
/// The file on the disk that lists the objects as the writing version returned them.
pub const OBJECTS: &str = "objects.json";
/// The file on the disk that `cox snapshot save` wrote.
pub const SNAPSHOT: &str = "snapshot.db";
/// The file on the disk that `cox backup save` wrote.
pub const BACKUP: &str = "cluster.backup";
/// The file on the disk with the key of [`BACKUP`].
pub const BACKUP_KEY: &str = "backup.key";
/// The name of the lab that a disk may have. It is removed with the disk.
pub const LAB: &str = "old";
/// The folder, as the machine sees it, that [`Disk::provide_busybox`] fills.
pub const PROGRAMS: &str = "/run/disk/programs";
/// A command for [`Disk::sh`] that prints the kind, name and UID of the objects that a Compose App can have.
pub const COMPOSE_OBJECTS: &str = "cox get deployments,replicasets,pods,services,pvc,networkpolicies \
    -o jsonpath='{range .items[*]}{.kind} {.metadata.name} {.metadata.uid}{\"\\n\"}{end}'";
/// A command for [`Disk::sh`] that prints the replicas and the generation of a Deployment that can sleep.
pub const SLEEP_STATE: &str = "cox get -n shop deployment files -o jsonpath='{.spec.replicas} {.metadata.generation}'";

/// A machine and its disk. The cluster on it is reset when this is dropped.
pub struct Disk {
    machines: Machines,
    program: PathBuf,
    path: PathBuf,
    _lock: File,
}

impl Disk {
    /// Boots a machine with an empty disk. `program` is the `cox` that runs on it. Waits until any other
    /// disk, also of another process, has been dropped.
    pub fn new(program: impl AsRef<Path>) -> Result<Self> {
        Self::boot(program.as_ref(), 1)
    }

    /// As [`Disk::new`], and also boots a second machine, which has no such disk.
    pub fn with_peer(program: impl AsRef<Path>) -> Result<Self> {
        Self::boot(program.as_ref(), 2)
    }

    fn boot(program: &Path, count: usize) -> Result<Self> {
        let lock = File::open(CGROUPS).with_context(|| format!("open {CGROUPS}"))?;
        wait_for("the other tests with a disk to end", LOCK_TIMEOUT, || Ok(Some(lock.try_lock()?)))?;
        let machines = Machines::new(program, count)?;
        let path = machines.home().join("disk");
        std::fs::create_dir(&path)?;
        let disk = Self { machines, program: program.to_owned(), path, _lock: lock };
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<()> {
        let machine = self.machines.machine(1);
        run(machine.command("mkdir")?.arg(MOUNT))?;
        run(machine.command("mount")?.arg("--bind").arg(&self.path).arg(MOUNT)).map(drop)
    }

    /// The first of them has the disk.
    pub fn machines(&self) -> &Machines {
        &self.machines
    }

    /// The disk's root, as the test sees it. The data directory is `data` in it.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `cox WORDS` on the data directory and returns its output.
    pub fn cox(&self, words: &[&str]) -> Result<String> {
        self.cox_at(words, DATA_DIR)
    }

    fn cox_at(&self, words: &[&str], dir: &str) -> Result<String> {
        let mut command = self.machines.machine(1).command(&self.program)?;
        run(command.args(words).args(["--data-dir", dir]).env("HOME", self.machines.home()))
    }

    /// Runs a shell script in the disk's root, and returns its output. In it, `cox` acts on this disk's cluster.
    pub fn sh(&self, script: &str) -> Result<String> {
        let mut sh = self.machines.machine(1).command("sh")?;
        sh.args(["-ec", &format!("cox() {{ \"$0\" \"$@\"; }}; cd {MOUNT}; {script}")]).arg(&self.program);
        sh.env("COX_DATA_DIR", DATA_DIR).env("KUBECONFIG", format!("{DATA_DIR}/kubeconfig"));
        // A server that the script starts finds Compose there.
        sh.env("PATH", tools::search_path(&[]));
        run(sh.env("HOME", self.machines.home()))
    }

    /// Copies the host's busybox to [`PROGRAMS`]. An archive leaves it out, because it is large and not ours.
    pub fn provide_busybox(&self) -> Result<()> {
        self.sh(&format!("mkdir {PROGRAMS}; cp /bin/busybox {PROGRAMS}")).map(drop)
    }

    /// Starts a Git server that the machine reaches.
    pub fn git_server(&self) -> Result<crate::git::Server> {
        crate::git::Server::on_switch(&self.machines)
    }

    /// Archives these entries of the disk's root, without the cluster's log.
    pub fn pack(&self, archive: &Path, entries: &[&str]) -> Result<()> {
        let mut tar = Command::new("tar");
        tar.args(["--create", "--gzip", "--sparse", "--xattrs", "--numeric-owner", "--exclude=data/log/*", "--file"]);
        run(tar.arg(archive).arg("-C").arg(&self.path).args(entries)).map(drop)
    }

    /// Runs the real Docker CLI on the data directory's engine, and returns its output.
    pub fn docker(&self, words: &[&str]) -> Result<String> {
        let mut command = self.machines.machine(1).command("docker")?;
        command.env("DOCKER_HOST", format!("unix://{DATA_DIR}/docker/docker.sock")).env("HOME", self.machines.home());
        run(command.args(words))
    }

    /// Saves the store to [`SNAPSHOT`].
    pub fn save_snapshot(&self) -> Result<()> {
        self.snapshot("save")
    }

    /// Creates the store from [`SNAPSHOT`].
    pub fn restore_snapshot(&self) -> Result<()> {
        self.snapshot("restore")
    }

    fn snapshot(&self, action: &str) -> Result<()> {
        self.cox_at(&["snapshot", action, &format!("{MOUNT}/{SNAPSHOT}")], &format!("{DATA_DIR}/store")).map(drop)
    }

    /// The real kubectl, with the data directory's kubeconfig. It stops working at [`Disk::cut_power`].
    pub fn kubectl(&self) -> Result<Kubectl> {
        Ok(Kubectl { kubeconfig: self.path.join("data/kubeconfig"), ..self.machines.kubectl()? })
    }

    /// Kills everything on the machine, and boots it again with nothing running.
    pub fn cut_power(&mut self) -> Result<()> {
        self.machines.cut_power(1);
        self.machines.boot(1)?;
        self.mount()
    }

    fn reset(&mut self) -> Result<()> {
        self.cut_power()?;
        // `cox reset` keeps labs.
        if self.path.join("data/labs").join(LAB).exists() {
            self.cox(&["lab", "down", "--name", LAB])?;
        }
        self.cox(&["reset", "--yes"]).map(drop)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.path.join("data/log/cox.log")).unwrap_or_default();
            eprintln!("the cluster's log:\n{log}");
        }
        // Control groups outlive the machine.
        if let Err(error) = self.reset() {
            eprintln!("control groups may be left behind: {error:#}");
        }
    }
}
