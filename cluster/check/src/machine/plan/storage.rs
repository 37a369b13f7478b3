//! Judges the data directory's file system and free space.

use std::path::{Path, PathBuf};

use crate::report::{Finding, or_else};

/// They cannot hold an overlay's upper directory. Every `fuse.*` type counts too.
const UNSUITABLE: [&str; 15] = [
    "overlay", "aufs", "ecryptfs", "nfs", "nfs4", "cifs", "smb3", "9p", "vboxsf", "vfat", "exfat", "ntfs", "ntfs3",
    "fuse", "fuseblk",
];
/// The least room for images and logs above the eviction threshold.
const HEADROOM_BYTES: i64 = 1 << 30;

pub struct Facts {
    pub dir: PathBuf,
    /// The type, as the kernel names it. `None` if its mount is not listed, as in a chroot.
    pub file_system: Option<String>,
    /// That of `runtime/`, which may be a mount of its own.
    pub runtime_file_system: Option<String>,
    pub is_read_only: bool,
    pub is_noexec: bool,
    pub bytes: Space,
    pub inodes: Space,
}

#[derive(Clone, Copy)]
pub struct Space {
    pub free: i64,
    /// Pods are evicted when less is free.
    pub threshold: i64,
}

struct Mount<'a> {
    id: &'a str,
    parent: &'a str,
    point: String,
    kind: &'a str,
}

/// The type of the file system that holds `path`, from the text of /proc/self/mountinfo.
pub fn file_system_of(mountinfo: &str, path: &Path) -> Option<String> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let mut fields = left.split(' ');
        let (id, parent) = (fields.next()?, fields.next()?);
        let point = fields.nth(2)?.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\");
        path.starts_with(&point).then_some(Mount { id, parent, point, kind: right.split(' ').next()? })
    });
    let mounts: Vec<Mount<'_>> = mounts.collect();
    // Follows the path as the kernel does, because a mount hides the earlier ones at and below its point.
    let root = mounts.iter().min_by_key(|mount| mount.point.len());
    let entered = std::iter::successors(root, |outer| {
        let children = mounts.iter().filter(|mount| mount.parent == outer.id && mount.id != outer.id);
        children.min_by_key(|mount| mount.point.len())
    });
    entered.take(mounts.len()).last().map(|mount| mount.kind.to_owned())
}

pub fn judge(facts: &Facts, has_own_runtime: bool) -> Vec<Finding> {
    [file_system(facts, has_own_runtime), vec![space(facts)]].concat()
}

fn file_system(facts: &Facts, has_own_runtime: bool) -> Vec<Finding> {
    let dir = facts.dir.display();
    let elsewhere = "pass --data-dir with a directory on ext4, XFS or Btrfs, which `findmnt -t ext4,xfs,btrfs` lists";
    let remount = |option| format!("mount -o remount,{option} \"$(findmnt -no TARGET -T {dir})\", or {elsewhere}");
    let mut findings = Vec::new();
    let is_unsuitable = |kind: &&str| has_own_runtime && (UNSUITABLE.contains(kind) || kind.starts_with("fuse."));
    if let Some(kind) = facts.runtime_file_system.as_deref().filter(is_unsuitable) {
        let message = format!("{dir} is on {kind}, where containers cannot be stored, so no Pod will start");
        let fix = format!("{elsewhere}; in a container, mount a volume there (`docker run -v {dir}`)");
        findings.push(Finding::error("data-dir", message, if kind == "overlay" { fix.as_str() } else { elsewhere }));
    }
    let is_in_memory = facts.runtime_file_system.as_deref() == Some("tmpfs");
    if let Some(kind) = facts.file_system.as_deref().filter(|kind| is_in_memory && *kind != "tmpfs") {
        let message = format!("{dir} is on {kind}, but its images and containers are in memory, and lost at a restart");
        findings.push(Finding::warning("data-dir", message, format!("mount a volume there (`docker run -v {dir}`)")));
    }
    if facts.is_read_only {
        findings.push(Finding::error("data-dir", format!("{dir} is on a read-only file system"), remount("rw")));
    }
    if facts.is_noexec {
        let message = format!("{dir} is mounted noexec, so programs in Pods' volumes cannot run");
        findings.push(Finding::warning("data-dir", message, remount("exec")));
    }
    let verdict = match facts.file_system.as_deref() {
        Some(kind @ ("tmpfs" | "ramfs")) => {
            Finding::warning("data-dir", format!("{dir} is on {kind}, so a reboot deletes the cluster"), elsewhere)
        }
        Some(kind) => Finding::ok("data-dir", format!("{dir} is on {kind}")),
        None => Finding::skipped("data-dir", format!("the file system of {dir} is not in /proc/self/mountinfo")),
    };
    or_else(findings, verdict)
}

fn space(Facts { dir, bytes, inodes, .. }: &Facts) -> Finding {
    let dir = dir.display();
    let [free, threshold] = [bytes.free, bytes.threshold].map(|it| util::size::display(it.max(0).cast_unsigned()));
    let fix = |flag| format!("free some (`df {flag} {dir}` shows the file system), or pass another --data-dir");
    if bytes.free < bytes.threshold.max(1) {
        Finding::error("disk", format!("{dir} has {free} free, and Pods are evicted below {threshold}"), fix("-h"))
    } else if inodes.free < inodes.threshold {
        let message = format!("{dir} has {} free inodes, and Pods are evicted below {}", inodes.free, inodes.threshold);
        Finding::error("disk", message, fix("-i"))
    } else if bytes.free - bytes.threshold < HEADROOM_BYTES {
        Finding::warning("disk", format!("{dir} has only {free} free; Pods are evicted below {threshold}"), fix("-h"))
    } else {
        Finding::ok("disk", format!("{free} free; Pods are evicted below {threshold}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::plan::assert_problems;

    fn on(kind: &str) -> Facts {
        Facts {
            dir: "/var/lib/cox".into(),
            file_system: Some(kind.to_owned()),
            runtime_file_system: Some(kind.to_owned()),
            is_read_only: false,
            is_noexec: false,
            bytes: Space { free: 20 << 30, threshold: 2 << 30 },
            inodes: Space { free: 0, threshold: 0 },
        }
    }

    #[test]
    fn the_file_system_must_hold_containers_and_have_room() {
        let free = |free| Facts { bytes: Space { free, threshold: 2 << 30 }, ..on("ext4") };
        for (facts, expected) in [
            (on("btrfs"), ""),
            (on("overlay"), "Error: |no Pod will start|docker run -v"),
            (on("fuse.sshfs"), "Error: |--data-dir"),
            (Facts { runtime_file_system: Some("ext4".to_owned()), ..on("overlay") }, ""),
            (Facts { runtime_file_system: Some("tmpfs".to_owned()), ..on("overlay") }, "Warning: |in memory"),
            (on("tmpfs"), "Warning: |reboot"),
            (Facts { is_read_only: true, ..on("xfs") }, "Error: |remount,rw"),
            (free(900 << 20), "Error: |900.0 MiB free|below 2.0 GiB"),
            (free(2500 << 20), "Warning: |only 2.4 GiB"),
            (Facts { inodes: Space { free: 4, threshold: 5 }, ..on("ext4") }, "Error: |df -i"),
        ] {
            assert_problems(&judge(&facts, true), expected);
        }
        assert_problems(&judge(&on("overlay"), false), "");
    }

    #[test]
    fn the_innermost_and_topmost_mount_holds_a_path() {
        let mounts = "1 0 0:1 / / rw - overlay overlay rw\n2 1 0:2 / /my\\040data rw - nfs4 s:/ rw\n\
                      3 2 0:3 / /my\\040data rw shared:1 - ext4 /dev/vdb rw\n4 1 0:4 / /var/li rw - xfs /dev/vdc rw\n\
                      5 1 0:5 / /srv/hidden rw - tmpfs none rw\n6 1 0:6 / /srv rw - btrfs /dev/vdd rw";
        for (path, kind) in [("/my data/cox", "ext4"), ("/srv/hidden/cox", "btrfs"), ("/var/lib/cox", "overlay")] {
            assert_eq!(file_system_of(mounts, Path::new(path)).as_deref(), Some(kind));
        }
    }
}
