//! What the image takes from Debian, and the files that Debian's installation scripts would have created.

use anyhow::Result;

use super::select::Selection;
use crate::dist::Arch;

/// The packages to download. A package is in the image only if one of its files is selected.
pub const PACKAGES: &[&str] = &[
    "base-files",
    "busybox",
    "ca-certificates",
    "e2fsprogs",
    "git",
    // For a dynamically linked cox.
    "libseccomp2",
    "mount",
    "netbase",
    "nfs-common",
    "openssh-client",
    "procps",
    "util-linux",
];

/// The selected files, apart from libraries and licences.
pub const FILES: &[&str] = &[
    "/etc/debian_version",
    "/etc/os-release",
    "/usr/bin/busybox",
    // Apps, and ssh also for `cox cluster`.
    "/usr/bin/git",
    "/usr/bin/git-upload-pack",
    "/usr/bin/ssh",
    "/usr/lib/git-core/git-remote-https",
    // kustomize runs `git submodule` for a remote base.
    "/usr/lib/git-core/git-sh-i18n",
    "/usr/lib/git-core/git-sh-setup",
    "/usr/lib/git-core/git-submodule",
    // Volumes with a size limit, and volumes on a block device.
    "/etc/mke2fs.conf",
    "/usr/bin/mount",
    "/usr/sbin/blkid",
    "/usr/sbin/e2fsck",
    "/usr/sbin/fsck",
    "/usr/sbin/fsck.ext2",
    "/usr/sbin/fsck.ext3",
    "/usr/sbin/fsck.ext4",
    "/usr/sbin/mkfs.ext2",
    "/usr/sbin/mkfs.ext3",
    "/usr/sbin/mkfs.ext4",
    "/usr/sbin/resize2fs",
    // NFS volumes.
    "/etc/netconfig",
    "/etc/protocols",
    "/etc/rpc",
    "/etc/services",
    "/usr/sbin/mount.nfs",
    // `docker top` passes options that BusyBox's ps lacks.
    "/usr/bin/ps",
];

/// BusyBox's commands: for git's scripts, `cox edit` and `cox diff`, and for people who debug a node. They are listed
/// here because `busybox --list` would need an emulator.
const APPLETS: &str = "[ awk base64 basename cat chgrp chmod chown chroot clear cmp cp cut date dd df diff dirname \
    dmesg du echo env expr false find free grep gunzip gzip head hostname id install ip kill less ln losetup ls \
    md5sum mkdir mkfifo mktemp mv nc netstat nproc nsenter nslookup od pidof ping printf pwd readlink realpath rm \
    rmdir sed seq sh sha256sum sleep sort stat stty sync sysctl tail tar tee test timeout top touch tr true truncate \
    umount uname uniq unshare vi watch wc wget which whoami xargs yes zcat";

/// Selects everything in the image's lowest layer.
pub fn select(selection: &mut Selection) -> Result<()> {
    // The packages' copyright files refer to these.
    let licenses = selection.tree.below("/usr/share/common-licenses")?;
    FILES.iter().chain(&licenses).try_for_each(|path| selection.add(path))?;
    selection.concatenate("/usr/share/ca-certificates/mozilla", "/etc/ssl/certs/ca-certificates.crt")?;
    // glibc loads it at run time, for `pthread_exit`.
    selection.add_library("libgcc_s.so.1")?;
    match selection.arch {
        Arch::Amd64 => {
            selection.add("/usr/lib64/ld-linux-x86-64.so.2")?;
            selection.files.link("/lib64", "usr/lib64");
        }
        Arch::Arm64 => selection.add("/usr/lib/ld-linux-aarch64.so.1")?,
    }

    let files = &mut selection.files;
    for name in ["bin", "lib", "sbin"] {
        files.link(&format!("/{name}"), &format!("usr/{name}"));
    }
    for name in APPLETS.split(' ') {
        files.link(&format!("/usr/bin/{name}"), "busybox");
    }
    // Debian has a second copy there.
    files.link("/usr/lib/git-core/git", "/usr/bin/git");
    files.link("/var/run", "/run");
    for path in ["/dev", "/proc", "/run", "/sys", "/usr/share/git-core/templates", "/var/lib/cox", "/var/log"] {
        files.directory(path, 0o755);
    }
    files.directory("/root", 0o700);
    files.directory("/tmp", 0o1777);
    files.directory("/var/tmp", 0o1777);
    files.text("/etc/passwd", "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n");
    files.text("/etc/group", "root:x:0:\nnogroup:x:65534:\n");
    files.text("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n");
    Ok(())
}
