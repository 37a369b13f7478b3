//! What `cox` and the guard share about a node's leases. It is below `/run`, so a renewal writes to no disk, and a disk
//! that hangs cannot keep the guard from acting. All calls block.
//!
//! | In the node's directory | Content |
//! |---|---|
//! | `guard` | The process ID of the newest guard |
//! | `LEASE/fence` | The [`Fence`] |
//! | `LEASE/server`, `LEASE/standby` | Until when each has granted the lease |
//! | `LEASE/pod-UID` | The cgroup of a Pod that needs the lease |

use std::fs;
use std::hash::Hasher as _;
use std::io;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use nix::libc;
use serde::{Deserialize, Serialize};
use volume_machine::lease::{self as machine, Grantor};

const ROOT: &str = "/run/cox/leases";
const POD_PREFIX: &str = "pod-";

/// A grant is void after a reboot, also where `/run` outlives one.
fn boot() -> io::Result<&'static str> {
    static BOOT: OnceLock<String> = OnceLock::new();
    if let Some(boot) = BOOT.get() {
        return Ok(boot);
    }
    let text = util::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.unwrap_or_default();
    Ok(BOOT.get_or_init(|| text.trim().to_owned()))
}

/// The order that the Pods of some volumes run only while their node has a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The lease's ID, a UUID.
    pub lease: String,
    pub set: String,
    pub volumes: Vec<String>,
    /// What the volumes' node affinity calls this node.
    pub hostname: String,
    /// The addresses of the standby's node.
    pub standby: Vec<SocketAddr>,
}

fn file_of(grantor: Grantor) -> &'static str {
    if grantor == Grantor::Server { "server" } else { "standby" }
}

/// The time since boot, which nobody can set, and which goes on while the machine is suspended.
pub fn now() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the kernel writes one `timespec`. With this clock the call cannot fail.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    Duration::from_secs(time.tv_sec.unsigned_abs()) + Duration::from_nanos(time.tv_nsec.unsigned_abs())
}

/// The directory of the node whose kubelet has this directory of Pods. A machine can have several nodes.
pub fn directory_of(pods: &Path) -> PathBuf {
    #[expect(deprecated, reason = "the next release must find the same directory")]
    let mut hasher = std::hash::SipHasher::new();
    hasher.write(pods.as_os_str().as_bytes());
    Path::new(ROOT).join(format!("{:016x}", hasher.finish()))
}

/// Replaces a file in one step. Any thread of any process may do that at the same time.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_file_name(format!(".new-{}", nix::unistd::gettid()));
    fs::write(&new, content).and_then(|()| fs::rename(&new, path))
}

/// One lease's directory.
pub struct Lease(pub PathBuf);

impl Lease {
    /// All leases in a node's directory.
    pub fn all(node: &Path) -> io::Result<Vec<Self>> {
        Ok(util::fs::list(node)?
            .into_iter()
            .filter(|entry| entry.kind.is_dir())
            .map(|entry| Self(entry.path))
            .collect())
    }

    /// Creates the directory if need be, and writes the fence unless it has that.
    pub fn publish(&self, fence: &Fence) -> io::Result<()> {
        if self.fence().as_ref() == Some(fence) {
            return Ok(());
        }
        util::fs::create_dir_all_with_mode(&self.0, 0o700)?;
        replace(&self.0.join("fence"), &serde_json::to_vec(fence)?)
    }

    pub fn fence(&self) -> Option<Fence> {
        serde_json::from_slice(&fs::read(self.0.join("fence")).ok()?).ok()
    }

    /// Records a renewal, as [`machine::Lease::grant`] does.
    pub fn grant(&self, by: Grantor, asked: Duration) -> io::Result<()> {
        let mut lease = machine::Lease::default();
        lease.grant(by, asked);
        replace(&self.0.join(file_of(by)), format!("{} {}", boot()?, lease.end().as_millis()).as_bytes())
    }

    /// Its grants since the boot, by the clock of [`now`].
    pub fn read(&self) -> io::Result<machine::Lease> {
        let until = |by: Grantor| -> io::Result<Duration> {
            let (text, boot) = (util::fs::read_to_string(self.0.join(file_of(by)))?, boot()?);
            Ok(Duration::from_millis(text.and_then(|text| text.strip_prefix(boot)?.trim().parse().ok()).unwrap_or(0)))
        };
        Ok(machine::Lease { standby: until(Grantor::Standby)?, server: until(Grantor::Server)? })
    }

    pub fn add_pod(&self, uid: &str, cgroup: &str) -> io::Result<()> {
        let path = self.0.join(format!("{POD_PREFIX}{uid}"));
        if fs::read(&path).is_ok_and(|known| known == cgroup.as_bytes()) {
            Ok(())
        } else {
            replace(&path, cgroup.as_bytes())
        }
    }

    pub fn remove_pod(&self, uid: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(format!("{POD_PREFIX}{uid}")))
    }

    /// The Pods that need the lease.
    pub fn pods(&self) -> io::Result<Vec<FencedPod>> {
        let mut pods = Vec::new();
        for entry in util::fs::list(&self.0)? {
            let Some(uid) = entry.name.to_str().and_then(|name| name.strip_prefix(POD_PREFIX)) else { continue };
            // An empty path would be that of all processes.
            let cgroup = util::fs::read_to_string(&entry.path)?.filter(|cgroup| cgroup.contains("pod"));
            pods.extend(cgroup.map(|cgroup| FencedPod { uid: uid.to_owned(), cgroup }));
        }
        Ok(pods)
    }
}

pub struct FencedPod {
    pub uid: String,
    pub cgroup: String,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_lease_lasts_from_the_latest_request_that_either_grantor_has_granted_since_boot() {
        let dir = tempfile::tempdir().unwrap();
        let lease = Lease(dir.path().to_owned());
        assert!(lease.read().unwrap().end() <= now());
        lease.grant(Grantor::Server, now() - machine::DURATION).unwrap();
        assert!(lease.read().unwrap().end() <= now(), "the response came too late");
        lease.grant(Grantor::Standby, now() + Duration::from_hours(1)).unwrap();
        assert!(lease.read().unwrap().end() > now() + machine::DURATION);
        fs::write(dir.path().join("standby"), format!("another-boot {}", u64::MAX)).unwrap();
        assert!(lease.read().unwrap().end() <= now());
    }
}
