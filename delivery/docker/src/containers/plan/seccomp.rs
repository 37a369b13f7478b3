//! Converts a seccomp profile from Docker's format, whose rules can depend on capabilities and the architecture, to
//! OCI's. Lists are optional, because Go writes an empty one as `null`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::error::{Error, Result};

const IS_ARM: bool = cfg!(target_arch = "aarch64");
const GO_ARCHITECTURE: &str = if IS_ARM { "arm64" } else { "amd64" };
const SECCOMP_ARCHITECTURE: &str = if IS_ARM { "SCMP_ARCH_AARCH64" } else { "SCMP_ARCH_X86_64" };

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: Option<String>,
    arch_map: Option<Vec<Family>>,
    syscalls: Option<Vec<Rule>>,
    /// The fields that are the same in OCI's format.
    #[serde(flatten)]
    common: Map<String, Value>,
}

/// An architecture, and the others whose programs it can run.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Family {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

/// Reads Docker's format, and writes OCI's.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    names: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    action: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    args: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    errno_ret: Option<u32>,
    #[serde(skip_serializing)]
    name: Option<String>,
    #[serde(skip_serializing)]
    includes: Option<Filter>,
    #[serde(skip_serializing)]
    excludes: Option<Filter>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Filter {
    arches: Option<Vec<String>>,
    caps: Option<Vec<String>>,
    /// Profiles use it for Linux 4.8, which is older than any kernel that the runtime supports.
    min_kernel: Option<String>,
}

impl Rule {
    fn applies(&self, capabilities: &[&str]) -> bool {
        let has = |name: &String| capabilities.contains(&name.trim_start_matches("CAP_"));
        let lists_ours = |it: &Filter| it.arches.iter().flatten().any(|name| name == GO_ARCHITECTURE);
        let includes = |it: &Filter| {
            (it.arches.as_ref().is_none_or(Vec::is_empty) || lists_ours(it)) && it.caps.iter().flatten().all(has)
        };
        let excludes = |it: &Filter| lists_ours(it) || it.caps.iter().flatten().any(has) || it.min_kernel.is_some();
        self.includes.as_ref().is_none_or(includes) && !self.excludes.as_ref().is_some_and(excludes)
    }
}

/// The profile for a container with these capabilities on this machine.
///
/// # Errors
/// 400 if a field has the wrong type, or there is no default action.
pub(super) fn to_oci(text: &str, capabilities: &[&str]) -> Result<Value> {
    let invalid = |why: &str| Error::invalid(format!("Decoding seccomp profile failed: {why}"));
    let profile: Profile = serde_json::from_str(text).map_err(|error| invalid(&error.to_string()))?;
    let mut oci = Value::Object(profile.common);
    oci["defaultAction"] = profile.default_action.ok_or_else(|| invalid("it has no defaultAction"))?.into();
    if let Some(family) = profile.arch_map.into_iter().flatten().find(|it| it.architecture == SECCOMP_ARCHITECTURE) {
        let others = family.sub_architectures.unwrap_or_default();
        oci["architectures"] = std::iter::once(family.architecture).chain(others).collect();
    }
    let mut rules = profile.syscalls.unwrap_or_default();
    rules.retain(|rule| rule.applies(capabilities));
    for rule in &mut rules {
        rule.names.get_or_insert_default().extend(rule.name.take().filter(|name| !name.is_empty()));
    }
    oci["syscalls"] = json!(rules);
    Ok(oci)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_null_list_is_empty_and_a_mistyped_one_is_refused() {
        let convert = |caps: Value| {
            let rule = json!({"name": "mount", "action": "SCMP_ACT_ALLOW", "args": null, "includes": {"caps": caps}});
            let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "archMap": null, "syscalls": [rule]});
            to_oci(&profile.to_string(), &[]).ok().map(|oci| oci["syscalls"].clone())
        };
        assert_eq!(convert(Value::Null), Some(json!([{"names": ["mount"], "action": "SCMP_ACT_ALLOW"}])));
        assert_eq!(convert(json!(["CAP_SYS_ADMIN"])), Some(json!([])));
        assert_eq!(convert(json!("CAP_SYS_ADMIN")), None);
    }
}
