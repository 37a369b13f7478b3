//! Finds out whether this process is a container's main program, and what the container allows.

use std::os::unix::fs::MetadataExt as _;
use std::{fs, io};

use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{getpid, getppid};

/// Init programs that run one command and exit with it. `--init` adds one of the first two.
const MINIMAL_INITS: [&str; 6] = ["docker-init", "podman-init", "catatonit", "tini", "tini-static", "dumb-init"];
/// The kernel's fixed inode number for the machine's own PID namespace.
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
const CAP_NET_ADMIN: u64 = 1 << 12;
const CAP_SYS_ADMIN: u64 = 1 << 21;

/// Whether a container ends when this process does: it is PID 1, or the command of a minimal init program.
pub fn is_main_program() -> io::Result<bool> {
    let pid = getpid().as_raw();
    let is_minimal = |name: Vec<u8>| MINIMAL_INITS.contains(&String::from_utf8_lossy(&name).trim());
    // An orphan, such as a detached node, is a child of PID 1 too, but not its first.
    let is_first = pid == 1
        || (getppid().as_raw() == 1
            && util::fs::read("/proc/1/comm")?.is_some_and(is_minimal)
            && children_of_init()?.into_iter().min() == Some(pid));
    Ok(is_first
        && util::fs::metadata("/proc/self/ns/pid")?.is_some_and(|namespace| namespace.ino() != INITIAL_PID_NAMESPACE)
        // After a bare `unshare --pid`, the mounts are still the machine's, and must not be changed.
        && util::fs::optional(fs::read_link("/proc/self"))?.is_some_and(|own| own.to_str() == Some(&pid.to_string())))
}

/// Whether this process may create mounts and network links, and change kernel settings.
pub fn is_privileged() -> bool {
    let needed = CAP_NET_ADMIN | CAP_SYS_ADMIN;
    let capabilities = status("self", "CapEff:").and_then(|mask| u64::from_str_radix(&mask, 16).ok());
    capabilities.is_some_and(|mask| mask & needed == needed)
        && statvfs("/proc/sys/net").is_ok_and(|stat| !stat.flags().contains(FsFlags::ST_RDONLY))
}

/// The children of PID 1, which include all orphans.
pub(crate) fn children_of_init() -> io::Result<Vec<i32>> {
    let pids = util::fs::list("/proc")?.into_iter().filter_map(|entry| entry.name.to_str()?.parse::<i32>().ok());
    Ok(pids.filter(|pid| status(&pid.to_string(), "PPid:").as_deref() == Some("1")).collect())
}

fn status(process: &str, field: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    text.lines().find_map(|line| Some(line.strip_prefix(field)?.trim().to_owned()))
}
