//! The kubelet's directory as a shared mount: what is mounted below it later (a subPath, a memory-backed emptyDir)
//! shows
//! in mount namespaces that were made before, as those of Pods' sandboxes. Upstream does the same where the root is
//! private.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use nix::mount::{MsFlags, mount};

use super::teardown::mount_point;
use crate::agent::Agent;
use crate::events::Type;
use crate::spec;

/// Makes the directory a shared mount unless it lies on one. `cox reset` takes it away again.
///
/// # Errors
/// It cannot be made, or may not be mounted.
pub fn share_mounts(dir: &Path) -> io::Result<()> {
    util::fs::create_dir_all(dir)?;
    let dir = dir.canonicalize()?;
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    let Some((point, is_shared)) = mount_of(&table, &dir) else { return Ok(()) };
    if is_shared {
        return Ok(());
    }
    let none: Option<&str> = None;
    if point != dir {
        mount(Some(&dir), &dir, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?;
    }
    mount(none, &dir, none, MsFlags::MS_SHARED | MsFlags::MS_REC, none)?;
    Ok(())
}

/// Warns if a container asks for propagation on this hostPath volume that the node's mount does not have.
pub(super) fn check_propagation(agent: &Agent, pod: &Pod, volume: &str, path: &Path) {
    let asks_for = |mode: &str| {
        let containers = spec::containers(pod).iter().chain(spec::init_containers(pod));
        let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
        mounts.any(|mount| mount.name == volume && mount.mount_propagation.as_deref() == Some(mode))
    };
    let is_bidirectional = asks_for("Bidirectional");
    if !is_bidirectional && !asks_for("HostToContainer") {
        return;
    }
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let Some((point, false)) = mount_of(&table, &path) else { return };
    let line = table.lines().rfind(|line| mount_point(line).as_ref() == Some(&point));
    let effect = if is_bidirectional {
        format!("Mounts in Bidirectional volume {volume:?} will not reach the node")
    } else if line.is_some_and(|line| has_tag(line, "master:")) {
        return;
    } else {
        format!("The node's later mounts will not reach HostToContainer volume {volume:?}")
    };
    let point = point.display();
    let message = format!(
        "{effect}, because {point} is not a shared mount there. Run `mount --make-rshared {point}` on the node and \
         recreate the Pod"
    );
    agent.recorder.pod(pod, Type::Warning, "MountNotShared", message);
}

/// The mount that a path lies on, the last of several at the same place, and whether it is shared.
fn mount_of(table: &str, path: &Path) -> Option<(PathBuf, bool)> {
    let all = table.lines().filter_map(|line| Some((mount_point(line)?, is_shared(line))));
    all.filter(|(point, _)| path.starts_with(point)).max_by_key(|(point, _)| point.components().count())
}

pub fn is_shared(line: &str) -> bool {
    has_tag(line, "shared:")
}

/// Optional fields stand between the sixth and a lone `-` (proc(5)).
fn has_tag(line: &str, tag: &str) -> bool {
    line.split(' ').skip(6).take_while(|field| *field != "-").any(|field| field.starts_with(tag))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn the_innermost_mount_counts() {
        let table = "20 1 8:1 / / rw,relatime - ext4 /dev/vda rw\n\
            30 20 8:1 /v /var/lib rw,relatime shared:5 - ext4 /dev/vda rw\n\
            31 20 8:1 /v /var/lib/x\\040y rw master:5 - ext4 /dev/vda rw\n";
        let of = |path: &str| mount_of(table, Path::new(path)).unwrap();
        assert_eq!(of("/home"), (PathBuf::from("/"), false));
        assert_eq!(of("/var/lib/cox/kubelet"), (PathBuf::from("/var/lib"), true));
        assert_eq!(of("/var/lib/x y/z"), (PathBuf::from("/var/lib/x y"), false));
        assert_eq!(of("/var/library"), (PathBuf::from("/"), false));
    }
}
