//! Fills a container's /dev after its volumes are mounted. As in runc, a volume takes precedence over a device or link
//! at the same path, and a volume at /dev itself is left alone.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::path::Path;

use libcontainer::oci_spec::runtime::{LinuxDevice, LinuxDeviceType, Mount, Spec};
use libcontainer::rootfs::Device;
use libcontainer::rootfs::utils::default_devices;
use nix::fcntl::AtFlags;
use nix::sys::stat::{Mode, SFlag, mknodat, umask};
use util::error::chain;

use super::mount_points;
use crate::syscall::fs::make_directories;

/// Names in /dev, with their targets.
const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

/// The volume that replaces the container's own /dev, if there is one.
pub fn volume(spec: &Spec) -> Option<&Mount> {
    let is_volume = |mount: &&Mount| mount.typ().as_deref() == Some("bind") && mount.destination() == Path::new("/dev");
    spec.mounts().iter().flatten().find(is_volume)
}

/// Creates the standard links and the device nodes below `rootfs`. With `bind_devices` the nodes are bind mounts.
pub fn populate(spec: &Spec, rootfs: &Path, bind_devices: bool) -> Result<(), String> {
    let requested = spec.linux().iter().flat_map(|linux| linux.devices()).flatten();
    let (requested, elsewhere): (Vec<_>, Vec<_>) = requested.partition(|device| device.path().starts_with("/dev"));
    let root = File::open(rootfs).map_err(|error| format!("open {}: {error}", rootfs.display()))?;
    let create = |device: &LinuxDevice| {
        create_node(&root, device).map_err(|error| format!("create {}: {error}", device.path().display()))
    };
    elsewhere.into_iter().try_for_each(create)?;
    if volume(spec).is_some() {
        return Ok(());
    }
    let dev =
        rootfs.join(mount_points::resolve(rootfs, "/dev".as_ref()).map_err(|error| format!("find /dev: {error}"))?);
    let core = util::fs::exists("/proc/kcore").map_err(|error| error.to_string())?.then_some(("core", "/proc/kcore"));
    for (name, target) in LINKS.into_iter().chain(core) {
        match std::os::unix::fs::symlink(target, dev.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            other => other.map_err(|error| format!("create /dev/{name}: {error}"))?,
        }
    }
    let defaults = default_devices();
    // A privileged container is given some devices twice.
    let mut paths = HashSet::new();
    let is_missing = |device: &&LinuxDevice| {
        let name = device.path().strip_prefix("/dev").unwrap_or(device.path());
        paths.insert(name.to_owned()) && dev.join(name).symlink_metadata().is_err()
    };
    let missing: Vec<_> = requested.into_iter().chain(&defaults).filter(is_missing).collect();
    if !bind_devices {
        return missing.into_iter().try_for_each(create);
    }
    // libcontainer would create the directories writable for everyone.
    for directory in missing.iter().filter_map(|device| device.path().parent()) {
        make_directories(&root, directory, 0o755)
            .map_err(|error| format!("create {}: {error}", directory.display()))?;
    }
    let created = Device::new().create_devices(rootfs, missing, bind_devices);
    created.map_err(|error| format!("create devices: {}", chain(&error)))
}

/// Creates a device's node below `root`, also outside /dev. An existing file is left alone.
fn create_node(root: &File, device: &LinuxDevice) -> io::Result<()> {
    let (parent, name) = device.path().parent().zip(device.path().file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let directory = make_directories(root, parent, 0o755)?;
    let number = |part: i64| u32::try_from(part).map_err(io::Error::other);
    let number = libc::makedev(number(device.major())?, number(device.minor())?);
    let mode = Mode::from_bits_truncate(device.file_mode().unwrap_or(0o666));
    let kind = match device.typ() {
        LinuxDeviceType::B => SFlag::S_IFBLK,
        LinuxDeviceType::P => SFlag::S_IFIFO,
        _ => SFlag::S_IFCHR,
    };
    let mask = umask(Mode::empty());
    let created = mknodat(&directory, name, kind, mode, number);
    umask(mask);
    match created {
        Err(nix::errno::Errno::EEXIST) => return Ok(()),
        other => other?,
    }
    let (uid, gid) = (device.uid().map(Into::into), device.gid().map(Into::into));
    Ok(nix::unistd::fchownat(&directory, name, uid, gid, AtFlags::AT_SYMLINK_NOFOLLOW)?)
}
