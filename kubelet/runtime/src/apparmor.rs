//! AppArmor: the profile that a container runs under, and the runtime's own, which is loaded when it is first needed.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use parking_lot::Mutex;

use crate::cri::{AppArmorProfile, SecurityContext};
use crate::helper;

const DEFAULT: &str = "cox-default";
/// What containerd's and Docker's forbid: mounts, writes to the kernel's own files, and troubling other profiles'
/// processes. Since Ubuntu 25.10, a process that enters the profile without full privileges gets the stacked label
/// `cox-default//&unconfined`, and must still be able to signal the rest of its container.
const RULES: &str = "profile cox-default flags=(attach_disconnected,mediate_deleted) {
  capability, file, network, umount,
  signal (receive),
  signal (send) peer=cox-default,
  signal (send) peer=cox-default//&unconfined,
  ptrace (readby, tracedby),
  ptrace (read, trace) peer=cox-default,
  ptrace (read, trace) peer=cox-default//&unconfined,
  deny mount,
  deny /proc/{kcore,kmem,mem,sysrq-trigger} rwlkx,
  deny /proc/* w,
  deny /proc/{acpi,asound,bus,driver,fs,irq,scsi}/** w,
  deny /proc/sys/{abi,debug,dev,fs,net,user,vm}/** w,
  deny /proc/sys/kernel/{[^s],s[^h],sh[^m]}** w,
  deny /sys/{block,bus,class,dev,devices,hypervisor,kernel,module,power}/** wlkx,
  deny /sys/fs/{[^c],c[^g]}** wlkx,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwlkx,
}
";
const PARSERS: [&str; 2] = ["/usr/sbin/apparmor_parser", "/sbin/apparmor_parser"];

/// Whether the kernel enforces profiles, or that cannot be read now. A Pod is not rejected for a failed read: the
/// creation of its containers checks again.
pub fn may_be_enabled() -> bool {
    is_enabled().unwrap_or(true)
}

/// Whether the kernel enforces profiles.
fn is_enabled() -> io::Result<bool> {
    match util::fs::read("/sys/module/apparmor/parameters/enabled") {
        // A node that is itself a container may be denied this file.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
        text => Ok(text?.is_some_and(|text| text.starts_with(b"Y"))),
    }
}

/// The loaded profile that such a container is to have. Fails where one is asked for that it cannot have.
pub fn profile(security: &SecurityContext, patience: Duration) -> io::Result<Option<String>> {
    let parser = || {
        let found = |path| util::fs::exists(path).map(|exists| exists.then_some(path)).transpose();
        PARSERS.into_iter().find_map(found).transpose()
    };
    match &security.apparmor_profile {
        _ if security.privileged => Ok(None),
        Some(AppArmorProfile::Unconfined) => Ok(None),
        None if !is_enabled()? || parser()?.is_none() => Ok(None),
        Some(_) if !is_enabled()? => Err(io::Error::other("apparmor is not supported")),
        Some(AppArmorProfile::Localhost(name)) if is_loaded(name)? => Ok(Some(name.clone())),
        Some(AppArmorProfile::Localhost(name)) => Err(io::Error::other(format!("apparmor profile not found {name}"))),
        None | Some(AppArmorProfile::RuntimeDefault) => {
            // Once by each process, for an earlier version's may be there; again when somebody has removed it.
            static LOADED: Mutex<bool> = Mutex::new(false);
            let mut loaded = LOADED.lock();
            // A lab may run another version than the host's cluster, whose Pods use this profile.
            if !(*loaded || namespaces::isolation::is_lab_node()) || !is_loaded(DEFAULT)? {
                let parser = parser()?.ok_or_else(|| io::Error::other("apparmor_parser is not installed"))?;
                let source = default_source(Path::new("/etc/apparmor.d"));
                helper::run(Command::new(parser).args(["--replace", "--skip-cache"]), source.as_bytes(), patience)?;
                *loaded = true;
            }
            Ok(Some(DEFAULT.to_owned()))
        }
    }
}

/// The default profile for a node whose policy is in `directory`. Under newer ABIs `network` no longer covers Unix
/// sockets, so the profile pins 3.0, as containerd does. AppArmor 2 has no ABI files and would reject the line.
fn default_source(directory: &Path) -> String {
    let abi = if directory.join("abi/3.0").exists() { "abi <abi/3.0>,\n" } else { "" };
    format!("{abi}{RULES}")
}

fn is_loaded(name: &str) -> io::Result<bool> {
    const LIST: &str = "/sys/kernel/security/apparmor/profiles";
    let list = std::fs::read_to_string(LIST).map_err(|e| io::Error::new(e.kind(), format!("read {LIST}: {e}")))?;
    Ok(list.lines().any(|line| line.rsplit_once(" (").is_some_and(|(loaded, _mode)| loaded == name)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_profile_pins_its_abi_where_the_node_has_it() {
        let directory = tempfile::tempdir().unwrap();
        assert!(default_source(directory.path()).starts_with("profile cox-default"));
        std::fs::create_dir(directory.path().join("abi")).unwrap();
        std::fs::write(directory.path().join("abi/3.0"), "").unwrap();
        assert!(default_source(directory.path()).starts_with("abi <abi/3.0>,\nprofile cox-default"));
    }
}
