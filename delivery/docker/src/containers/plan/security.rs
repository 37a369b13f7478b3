//! Capabilities, device rules and `--security-opt`, as the runtime takes them.

use kubelet_runtime::cgroup::{self, DeviceKind, DeviceRule};
use kubelet_runtime::cri::{self, AppArmorProfile, SeccompProfile, SecurityContext};
use serde_json::Value;

use crate::containers::config::HostConfig;
use crate::error::{Error, Result};

/// A security context, and the OCI seccomp profile to save for it if the user gave one.
pub(crate) struct Security {
    pub context: SecurityContext,
    pub seccomp: Option<Value>,
}

/// # Errors
/// 400 for an unknown capability, a malformed option or a malformed seccomp profile; 501 for an unsupported option.
pub(crate) fn of(host: &HostConfig) -> Result<Security> {
    let paths = |given: &Option<Vec<String>>, default: &[&str]| {
        given.clone().unwrap_or_else(|| default.iter().map(|path| (*path).to_owned()).collect())
    };
    let mut context = SecurityContext {
        privileged: host.privileged,
        readonly_rootfs: host.readonly_rootfs,
        masked_paths: paths(&host.masked_paths, &cri::MASKED_PATHS),
        readonly_paths: paths(&host.readonly_paths, &cri::READONLY_PATHS),
        seccomp: SeccompProfile::RuntimeDefault,
        ..SecurityContext::default()
    };
    (context.add_capabilities, context.drop_capabilities) = capabilities(host);
    let granted = kubelet_runtime::capabilities(&context, u64::MAX)
        .map_err(|error| Error::invalid(format!("invalid CapAdd or CapDrop: {error}")))?;
    let mut seccomp = None;
    for option in host.security_opt.iter().flatten() {
        match option.split_once('=').or_else(|| option.split_once(':')).unwrap_or((option, "true")) {
            ("no-new-privileges", value @ ("true" | "false")) => context.no_new_privs = value == "true",
            ("seccomp", "unconfined") => context.seccomp = SeccompProfile::Unconfined,
            ("seccomp", "builtin") => context.seccomp = SeccompProfile::RuntimeDefault,
            ("seccomp", _) if host.privileged => {
                return Err(Error::unsupported("--security-opt seccomp=FILE with --privileged"));
            }
            ("seccomp", profile) => seccomp = Some(super::seccomp::to_oci(profile, &granted)?),
            ("apparmor", "unconfined") => context.apparmor_profile = Some(AppArmorProfile::Unconfined),
            ("apparmor", "docker-default") => context.apparmor_profile = None,
            ("apparmor", name) => context.apparmor_profile = Some(AppArmorProfile::Localhost(name.to_owned())),
            // Containers never get SELinux labels or writable cgroups.
            ("label", _) | ("disable", "true") | ("writable-cgroups", "false") => {}
            ("systempaths", "unconfined") => (context.masked_paths, context.readonly_paths) = (vec![], vec![]),
            ("writable-cgroups", _) => return Err(Error::unsupported(format!("--security-opt {option}"))),
            _ => return Err(Error::invalid(format!("invalid --security-opt: {option:?}"))),
        }
    }
    Ok(Security { context, seccomp })
}

/// Warnings about SELinux labels, which Docker also discards unless its SELinux support is turned on.
pub(crate) fn discarded_labels(host: &HostConfig) -> impl Iterator<Item = String> {
    let is_label = |option: &&String| {
        option.split_once(['=', ':']).is_some_and(|(name, value)| name == "label" && value != "disable")
    };
    let labels = host.security_opt.iter().flatten().filter(is_label);
    labels.map(|option| format!("--security-opt {option} discarded: containers get no SELinux label."))
}

/// # Errors
/// 400 for a rule that does not look like `c 189:* rwm`.
pub(crate) fn device_rules(host: &HostConfig) -> Result<Vec<DeviceRule>> {
    let mut rules = Vec::new();
    for text in host.device_cgroup_rules.iter().flatten() {
        let invalid = || Error::invalid(format!("invalid device cgroup rule format: '{text}'"));
        rules.extend(device_rule(text).ok_or_else(invalid)?);
    }
    Ok(rules)
}

fn device_rule(text: &str) -> Option<Vec<DeviceRule>> {
    let [kind, numbers, access] = *text.split(' ').collect::<Vec<_>>() else { return None };
    // For the kernel, `a` would allow every device, whatever the numbers.
    let kinds: &[DeviceKind] = match kind {
        "a" => &[DeviceKind::Block, DeviceKind::Character],
        "b" => &[DeviceKind::Block],
        "c" => &[DeviceKind::Character],
        _ => return None,
    };
    let number = |text: &str| if text == "*" { Some(None) } else { text.parse::<u32>().ok().map(Some) };
    let (major, minor) = numbers.split_once(':')?;
    let (major, minor) = (number(major)?, number(minor)?);
    let is_access = !access.is_empty() && access.chars().all(|letter| "rwm".contains(letter));
    is_access.then(|| kinds.iter().map(|kind| DeviceRule::allow(*kind, major, minor, cgroup::access(access))).collect())
}

/// The lists to add and to drop. In Docker an added capability wins over a dropped one; in the runtime it loses.
fn capabilities(host: &HostConfig) -> (Vec<String>, Vec<String>) {
    let names = |list: &Option<Vec<String>>| -> Vec<String> {
        list.iter().flatten().map(|name| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned()).collect()
    };
    let (add, mut drop) = (names(&host.cap_add), names(&host.cap_drop));
    drop.retain(|name| !add.contains(name));
    (add, drop)
}
