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
        seccomp: from.seccomp.map_or(cri::SeccompProfile::Unconfined, |profile| match profile.profile_type() {
            ProfileType::RuntimeDefault => cri::SeccompProfile::RuntimeDefault,
            ProfileType::Unconfined => cri::SeccompProfile::Unconfined,
            ProfileType::Localhost => cri::SeccompProfile::Localhost(profile.localhost_ref),
        }),
        apparmor_profile: from.apparmor.map(|profile| match profile.profile_type() {
            ProfileType::RuntimeDefault => cri::AppArmorProfile::RuntimeDefault,
            ProfileType::Unconfined => cri::AppArmorProfile::Unconfined,
            ProfileType::Localhost => {
                cri::AppArmorProfile::Localhost(profile.localhost_ref.trim_start_matches("localhost/").to_owned())
            }
        }),
    })
}
