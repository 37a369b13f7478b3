//! Devices of a container: those the kubelet names, or all of the node's for a privileged one.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use serde_json::{Value, json};

use crate::cgroup::{self, ANY_ACCESS, DeviceKind, DeviceRule, MKNOD};
use crate::cri::{ContainerConfig, Device};
use crate::transient::is_transient;

/// Directories of /dev that are file systems of the container's own.
const OWN: [&str; 5] = ["pts", "shm", "fd", "mqueue", "console"];

/// Whether a device has its place in the container's /dev. Those become nodes; others are mounts.
pub fn is_in_dev(device: &Device) -> bool {
    device.container_path.starts_with("/dev/")
}

/// Replaces each directory, such as /dev/dri, with the devices in and below it.
pub fn expand_directories(devices: &[Device]) -> io::Result<Vec<Device>> {
    let mut expanded = Vec::new();
    for device in devices {
        let directory = Path::new(&device.host_path);
        if !util::fs::is_dir(directory)? {
            expanded.push(device.clone());
            continue;
        }
        let mut found = Vec::new();
        collect(directory, &mut found)?;
        for host_path in found.iter().filter_map(|node| node["path"].as_str()) {
            let Ok(name) = Path::new(host_path).strip_prefix(directory) else { continue };
            expanded.push(Device {
                container_path: Path::new(&device.container_path).join(name).to_string_lossy().into_owned(),
                host_path: host_path.to_owned(),
                permissions: device.permissions.clone(),
            });
        }
    }
    Ok(expanded)
}

/// Device nodes to make.
pub fn nodes(config: &ContainerConfig) -> Result<Vec<Value>, String> {
    let mut nodes = Vec::new();
    for device in config.devices.iter().filter(|device| is_in_dev(device)) {
        let node = node(Path::new(&device.host_path), &device.container_path).map_err(|error| error.to_string())?;
        nodes.push(node.ok_or_else(|| format!("{} is not a device", device.host_path))?);
    }
    if config.security.privileged {
        collect(Path::new("/dev"), &mut nodes).map_err(|error| error.to_string())?;
    }
    Ok(nodes)
}

/// Skips what vanishes meanwhile, and what this node may never read, as when it runs in a container.
fn collect(directory: &Path, nodes: &mut Vec<Value>) -> io::Result<()> {
    for entry in util::fs::list(directory)? {
        if directory == Path::new("/dev") && OWN.iter().any(|name| entry.name == *name) {
            continue;
        }
        let added = match entry.kind {
            kind if kind.is_dir() => collect(&entry.path, nodes),
            kind if kind.is_char_device() || kind.is_block_device() => {
                node(&entry.path, &entry.path.to_string_lossy()).map(|found| nodes.extend(found))
            }
            _ => Ok(()),
        };
        if added.as_ref().is_err_and(is_transient) {
            return added;
        }
    }
    Ok(())
}

/// `None` if there is no device at `host`.
fn node(host: &Path, inside: &str) -> io::Result<Option<Value>> {
    let Some(metadata) = util::fs::metadata(host)? else { return Ok(None) };
    let Some(kind) = kind(&metadata) else { return Ok(None) };
    Ok(Some(json!({
        "path": inside,
        "type": kind,
        "major": libc::major(metadata.rdev()),
        "minor": libc::minor(metadata.rdev()),
        "fileMode": metadata.mode() & 0o777,
        "uid": metadata.uid(),
        "gid": metadata.gid(),
    })))
}

fn kind(metadata: &fs::Metadata) -> Option<&'static str> {
    if metadata.file_type().is_char_device() {
        Some("c")
    } else if metadata.file_type().is_block_device() {
        Some("b")
    } else {
        None
    }
}

/// Character devices that every container may use (runc's list): null, zero, full, random, urandom, tty, console, ptmx
/// and the terminals of its own devpts. Also net/tun, whose node VPN containers create or mount themselves.
const ALWAYS: [(u32, Option<u32>); 10] = [
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    (5, Some(0)),
    (5, Some(1)),
    (5, Some(2)),
    (136, None),
    (10, Some(200)),
];

/// Rules of the device control group: any node may be made, and nothing opened but what is named and the few that every
/// container has.
pub fn rules(config: &ContainerConfig) -> Vec<DeviceRule> {
    if config.security.privileged {
        return vec![DeviceRule::everything(true)];
    }
    let make = |kind| DeviceRule::allow(kind, None, None, MKNOD);
    let mut rules = vec![DeviceRule::everything(false), make(DeviceKind::Character), make(DeviceKind::Block)];
    let always = ALWAYS.map(|(major, minor)| DeviceRule::allow(DeviceKind::Character, Some(major), minor, ANY_ACCESS));
    rules.extend(always);
    rules.extend(config.devices.iter().filter_map(rule));
    rules.extend(&config.extras.device_rules);
    rules
}

/// The same as `linux.resources.devices`.
pub fn oci_rules(config: &ContainerConfig) -> Vec<Value> {
    let one = |rule: DeviceRule| {
        let mut oci = json!({ "allow": rule.allow, "type": rule.kind.letter(), "access": rule.access_letters() });
        for (name, number) in [("major", rule.major), ("minor", rule.minor)] {
            if let Some(number) = number {
                oci[name] = number.into();
            }
        }
        oci
    };
    rules(config).into_iter().map(one).collect()
}

fn rule(device: &Device) -> Option<DeviceRule> {
    let metadata = fs::metadata(&device.host_path).ok()?;
    let kind = if kind(&metadata)? == "b" { DeviceKind::Block } else { DeviceKind::Character };
    let number = metadata.rdev();
    let access = if device.permissions.is_empty() { ANY_ACCESS } else { cgroup::access(&device.permissions) };
    Some(DeviceRule::allow(kind, Some(libc::major(number)), Some(libc::minor(number)), access))
}
