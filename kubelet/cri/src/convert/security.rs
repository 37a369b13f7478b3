//! Who a container's processes are and what they may do.

use kubelet_runtime::cri;
use tonic::Status;

use crate::error::invalid;
use crate::proto::{self, ProfileType};

/// # Errors
/// It contradicts itself, or wants what the runtime does not have.
pub fn context(from: proto::LinuxContainerSecurityContext) -> Result<cri::SecurityContext, Status> {
    if from.run_as_group.is_some() && from.run_as_user.is_none() && from.run_as_username.is_empty() {
        return Err(invalid("user group is specified without user"));
    }
    let strict_groups = from.supplemental_groups_policy() == proto::SupplementalGroupsPolicy::Strict;
    let capabilities = from.capabilities.unwrap_or_default();
    let seccomp = profile(from.seccomp, &from.seccomp_profile_path)?;
    let apparmor = profile(from.apparmor, &from.apparmor_profile)?;
    Ok(cri::SecurityContext {
        privileged: from.privileged,
        add_capabilities: capabilities.add_capabilities,
        drop_capabilities: capabilities.drop_capabilities,
        run_as_user: from.run_as_user.map(|user| user.value),
        run_as_group: from.run_as_group.map(|group| group.value),
        run_as_username: from.run_as_username,
        supplemental_groups: from.supplemental_groups,
        strict_groups,
        readonly_rootfs: from.readonly_rootfs,
        no_new_privs: from.no_new_privs,
        masked_paths: from.masked_paths,
        readonly_paths: from.readonly_paths,
        seccomp: seccomp.map_or(cri::SeccompProfile::Unconfined, |profile| match profile.profile_type() {
            ProfileType::RuntimeDefault => cri::SeccompProfile::RuntimeDefault,
            ProfileType::Unconfined => cri::SeccompProfile::Unconfined,
            ProfileType::Localhost => cri::SeccompProfile::Localhost(profile.localhost_ref),
        }),
        apparmor_profile: apparmor.map(|profile| match profile.profile_type() {
            ProfileType::RuntimeDefault => cri::AppArmorProfile::RuntimeDefault,
            ProfileType::Unconfined => cri::AppArmorProfile::Unconfined,
            ProfileType::Localhost => {
                cri::AppArmorProfile::Localhost(profile.localhost_ref.trim_start_matches("localhost/").to_owned())
            }
        }),
    })
}

/// The profile that is `given`, else the one that the deprecated field before it has `named`.
fn profile(given: Option<proto::SecurityProfile>, named: &str) -> Result<Option<proto::SecurityProfile>, Status> {
    if given.is_some() || named.is_empty() {
        return Ok(given);
    }
    let (kind, name) = match (named, named.strip_prefix("localhost/")) {
        ("runtime/default" | "docker/default", _) => (ProfileType::RuntimeDefault, ""),
        ("unconfined", _) => (ProfileType::Unconfined, ""),
        (_, Some(name)) if !name.is_empty() => (ProfileType::Localhost, name),
        _ => return Err(invalid(format!("invalid profile {named:?}"))),
    };
    Ok(Some(proto::SecurityProfile { profile_type: kind.into(), localhost_ref: name.to_owned() }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn deprecated_fields_confine_unless_their_successors_are_set() {
        let mut asked = proto::LinuxContainerSecurityContext {
            seccomp_profile_path: "runtime/default".into(),
            apparmor_profile: "localhost/no-writes".into(),
            ..Default::default()
        };
        let got = context(asked.clone()).unwrap();
        assert_eq!(got.seccomp, cri::SeccompProfile::RuntimeDefault);
        assert_eq!(got.apparmor_profile, Some(cri::AppArmorProfile::Localhost("no-writes".into())));
        asked.apparmor_profile = "no-writes".into();
        assert_eq!(context(asked.clone()).unwrap_err().message(), r#"invalid profile "no-writes""#);
        asked.apparmor = Some(proto::SecurityProfile::default());
        assert_eq!(context(asked).unwrap().apparmor_profile, Some(cri::AppArmorProfile::RuntimeDefault));
    }
}
