//! A lab's cgroups. All its processes are below `/cox-lab-ID`, so they outlive the login session, and none is missed
//! when the lab is removed.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use kubelet_runtime::cgroup::Layout;
use kubelet_runtime::syscall::process;

/// A process may fork while its group is read.
const MOVE_ROUNDS: usize = 100;
/// A killed process first finishes its disk writes, which takes long on a busy host.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(120);
const PROCESSES: &str = "cgroup.procs";

/// A cgroup in all hierarchies. It need not exist.
pub struct Group {
    layout: Layout,
    path: String,
}

/// A group's directory in one hierarchy.
pub struct Hierarchy {
    pub mount_point: PathBuf,
    pub directory: PathBuf,
}

impl Group {
    pub fn root() -> Result<Self> {
        Ok(Self { layout: Layout::detect().context("find the cgroups")?, path: String::new() })
    }

    pub fn of_lab(id: &str) -> Result<Self> {
        Ok(Self::root()?.child(&format!("cox-lab-{id}")))
    }

    pub fn child(&self, name: &str) -> Self {
        Self { layout: self.layout.clone(), path: format!("{}/{name}", self.path) }
    }

    pub fn hierarchies(&self) -> Vec<Hierarchy> {
        let path = self.path.trim_start_matches('/');
        let of = |mount_point: PathBuf| Hierarchy { directory: mount_point.join(path), mount_point };
        self.layout.all_directories("").into_iter().map(of).collect()
    }

    pub fn create(&self) -> Result<Entrance> {
        self.layout.create(&self.path)?;
        self.create_directories()?;
        self.open()
    }

    fn create_directories(&self) -> Result<()> {
        let create = |dir: &PathBuf| util::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()));
        self.layout.all_directories(&self.path).iter().try_for_each(create)
    }

    pub fn open(&self) -> Result<Entrance> {
        let open = |dir: &PathBuf| {
            File::options().write(true).open(dir.join(PROCESSES)).with_context(|| format!("open {}", dir.display()))
        };
        self.layout.all_directories(&self.path).iter().map(open).collect::<Result<_>>().map(Entrance)
    }

    /// Moves the group's processes to a new child. On cgroup v2, a group with processes cannot delegate controllers.
    pub fn move_to(&self, child: &Self) -> Result<()> {
        match self.layout {
            Layout::V1 { .. } => drop(child.create()?),
            Layout::V2 { .. } => child.create_directories()?,
        }
        for _ in 0..MOVE_ROUNDS {
            let mut is_empty = true;
            for (from, to) in self.hierarchies().iter().zip(child.hierarchies()) {
                let list = fs::read_to_string(from.directory.join(PROCESSES));
                for pid in list.with_context(|| format!("read {}", from.directory.display()))?.lines() {
                    is_empty = false;
                    let moved = fs::write(to.directory.join(PROCESSES), pid);
                    moved.with_context(|| format!("move process {pid} to {}", to.directory.display()))?;
                }
            }
            if is_empty {
                return Ok(());
            }
        }
        bail!("new processes keep appearing in the cgroup {}", self.path)
    }

    /// Kills the processes in and below the group, even frozen ones, and removes it.
    pub fn remove(&self) -> Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        loop {
            // Each attempt waits for some seconds.
            match self.layout.remove(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy && Instant::now() < deadline => {}
                result => return Ok(result?),
            }
        }
    }
}

/// The open `cgroup.procs` files of a group, which work in any mount namespace.
pub struct Entrance(Vec<File>);

impl Entrance {
    /// Moves this process into the group.
    pub fn join(&self) -> io::Result<()> {
        self.0.iter().try_for_each(|mut file| file.write_all(b"0"))
    }

    /// Makes the command start in the group.
    pub fn apply(self, command: &mut Command) {
        // SAFETY: the closure only calls write(2), which is async-signal-safe.
        unsafe { command.pre_exec(move || self.join()) };
    }
}

/// Makes the command start without the caller's terminal, open files and umask.
pub fn detach(command: &mut Command) -> &mut Command {
    // SAFETY: the closure makes three system calls, and neither allocates nor locks.
    unsafe {
        command.current_dir("/").pre_exec(|| {
            kubelet_runtime::set_default_umask();
            nix::unistd::setsid()?;
            Ok(process::close_on_exec_from_3()?)
        })
    }
}
