//! The parts of the OCI specification that come from [`crate::cri::ContainerExtras`].

use libcontainer::oci_spec::runtime::PosixRlimitType;
use serde_json::{Value, json};

use super::Input;
use super::user::{Identity, find_group};
use crate::cgroup::Layout;
use crate::cri::{Rlimit, Tmpfs};

/// Restrictions of a tmpfs, each with the option that lifts it.
const TMPFS_DEFAULTS: [(&str, &str); 3] = [("nosuid", "suid"), ("nodev", "dev"), ("noexec", "exec")];

pub fn has_cgroup_namespace(input: &Input<'_>) -> bool {
    let default = matches!(input.layout, Layout::V2 { .. }) && !input.config.security.privileged;
    input.config.extras.cgroup_namespace.unwrap_or(default)
}

pub fn tmpfs(mount: &Tmpfs) -> Value {
    let given = || mount.options.iter().map(String::as_str).filter(|option| !option.is_empty());
    let defaults = TMPFS_DEFAULTS.iter().filter(|(_, opposite)| !given().any(|option| option == *opposite));
    let options: Vec<&str> = defaults.map(|(option, _)| *option).chain(given()).collect();
    json!({ "destination": mount.path, "type": "tmpfs", "source": "tmpfs", "options": options })
}

/// Adds groups by name or number. `group` is the content of /etc/group.
pub fn add_groups(mut identity: Identity, names: &[String], group: &str) -> Result<Identity, String> {
    for name in names {
        let gid = find_group(name, group)?;
        if !identity.groups.contains(&gid) {
            identity.groups.push(gid);
        }
    }
    Ok(identity)
}

/// Whether a process's environment can hold this variable.
pub fn is_variable(name: &str, value: &str) -> bool {
    !name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0')
}

pub fn rlimits(limits: &[Rlimit]) -> Result<Value, String> {
    let convert = |limit: &Rlimit| {
        let kind = json!(format!("RLIMIT_{}", limit.name.to_ascii_uppercase()));
        serde_json::from_value::<PosixRlimitType>(kind.clone())
            .map_err(|_| format!("invalid ulimit type: {}", limit.name))?;
        Ok(json!({ "type": kind, "soft": limit.soft, "hard": limit.hard }))
    };
    limits.iter().map(convert).collect()
}
