//! A container's security context: its own over the Pod's, as CRI takes it; and the runAsNonRoot check.

use std::path::Path;
use std::sync::LazyLock;

use k8s_openapi::api::core::v1::{Container, Pod, SeccompProfile};
use kubelet_runtime::cri;

use crate::node::requirements::apparmor;
use crate::spec;

/// The CPUs' counters of thermal events, a side channel between containers. Few virtual machines have them.
static THERMAL_PATHS: LazyLock<Vec<String>> = LazyLock::new(|| {
    // After an error, mask what may exist. The runtime skips a path that does not.
    let dir = Path::new("/sys/devices/system/cpu");
    let cpus: Vec<_> = match util::fs::list(dir) {
        Ok(entries) => entries.into_iter().map(|entry| entry.path).collect(),
        Err(_) => (0..libc::CPU_SETSIZE).map(|number| dir.join(format!("cpu{number}"))).collect(),
    };
    let paths = cpus.iter().map(|cpu| cpu.join("thermal_throttle")).filter(|it| util::fs::exists(it).unwrap_or(true));
    paths.map(|path| path.to_string_lossy().into_owned()).collect()
});

/// Who the image says it runs as.
#[derive(Clone, Debug, Default)]
pub struct ImageUser {
    pub uid: Option<i64>,
    pub username: String,
}

/// What the container may do. `seccomp_root` is where `localhostProfile` paths start.
pub fn context(pod: &Pod, container: &Container, user: &ImageUser, seccomp_root: &Path) -> cri::SecurityContext {
    let own = container.security_context.as_ref();
    let whole = spec::spec(pod).security_context.as_ref();
    let privileged = own.and_then(|c| c.privileged) == Some(true);
    let unmasked = privileged || own.and_then(|c| c.proc_mount.as_deref()) == Some("Unmasked");
    let capabilities = own.and_then(|c| c.capabilities.as_ref());
    let run_as_user = own.and_then(|c| c.run_as_user).or(whole.and_then(|c| c.run_as_user));
    let mut groups: Vec<i64> = whole.and_then(|c| c.fs_group).into_iter().collect();
    groups.extend(whole.and_then(|c| c.supplemental_groups.as_ref()).into_iter().flatten());
    let paths = |list: &[&str]| if unmasked { Vec::new() } else { list.iter().map(|&p| p.to_owned()).collect() };
    let mut masked_paths: Vec<String> = paths(&cri::MASKED_PATHS);
    if !unmasked {
        masked_paths.extend_from_slice(&THERMAL_PATHS);
    }
    cri::SecurityContext {
        privileged,
        add_capabilities: capabilities.and_then(|c| c.add.clone()).unwrap_or_default(),
        drop_capabilities: capabilities.and_then(|c| c.drop.clone()).unwrap_or_default(),
        run_as_user: run_as_user.or(user.uid),
        run_as_group: own.and_then(|c| c.run_as_group).or(whole.and_then(|c| c.run_as_group)),
        run_as_username: if run_as_user.is_none() && user.uid.is_none() {
            user.username.clone()
        } else {
            String::new()
        },
        supplemental_groups: groups,
        strict_groups: whole.and_then(|c| c.supplemental_groups_policy.as_deref()) == Some("Strict"),
        readonly_rootfs: own.and_then(|c| c.read_only_root_filesystem) == Some(true),
        no_new_privs: own.and_then(|c| c.allow_privilege_escalation) == Some(false),
        masked_paths,
        readonly_paths: paths(&cri::READONLY_PATHS),
        seccomp: seccomp(
            own.and_then(|c| c.seccomp_profile.as_ref()).or(whole.and_then(|c| c.seccomp_profile.as_ref())),
            privileged,
            seccomp_root,
        ),
        apparmor_profile: apparmor(pod, container).map(|profile| match profile.type_.as_str() {
            "Unconfined" => cri::AppArmorProfile::Unconfined,
            "Localhost" => cri::AppArmorProfile::Localhost(profile.localhost_profile.clone().unwrap_or_default()),
            _ => cri::AppArmorProfile::RuntimeDefault,
        }),
    }
}

fn seccomp(profile: Option<&SeccompProfile>, privileged: bool, root: &Path) -> cri::SeccompProfile {
    let Some(profile) = profile.filter(|_| !privileged) else { return cri::SeccompProfile::Unconfined };
    match profile.type_.as_str() {
        "RuntimeDefault" => cri::SeccompProfile::RuntimeDefault,
        "Localhost" => {
            let path = root.join(profile.localhost_profile.as_deref().unwrap_or(""));
            cri::SeccompProfile::Localhost(path.to_string_lossy().into_owned())
        }
        _ => cri::SeccompProfile::Unconfined,
    }
}

/// Removes and returns the capability names that Linux does not have. containerd with runc ignores them too.
pub fn remove_unknown_capabilities(context: &mut cri::SecurityContext) -> Vec<String> {
    let is_unknown = |name: &mut String| {
        let alone = cri::SecurityContext { add_capabilities: vec![name.clone()], ..cri::SecurityContext::default() };
        kubelet_runtime::capabilities(&alone, 0).is_err()
    };
    let added = context.add_capabilities.extract_if(.., is_unknown);
    added.chain(context.drop_capabilities.extract_if(.., is_unknown)).collect()
}

/// Gives a container that says nothing of seccomp the runtime's own profile (`seccompDefault`).
pub fn confine(pod: &Pod, container: &Container, made: &mut cri::SecurityContext) {
    let own = container.security_context.as_ref().and_then(|context| context.seccomp_profile.as_ref());
    let whole = spec::spec(pod).security_context.as_ref().and_then(|context| context.seccomp_profile.as_ref());
    if own.or(whole).is_none() && !made.privileged {
        made.seccomp = cri::SeccompProfile::RuntimeDefault;
    }
}

/// `runAsNonRoot`: upstream's error when the container would run as root, or it cannot be told.
pub fn verify_non_root(pod: &Pod, container: &Container, user: &ImageUser) -> Result<(), String> {
    let own = container.security_context.as_ref();
    let whole = spec::spec(pod).security_context.as_ref();
    let required = own.and_then(|c| c.run_as_non_root).or(whole.and_then(|c| c.run_as_non_root));
    if required != Some(true) {
        return Ok(());
    }
    let about = format!("(pod: \"{}\", container: {})", spec::format(pod), container.name);
    match own.and_then(|c| c.run_as_user).or(whole.and_then(|c| c.run_as_user)) {
        Some(0) => return Err(format!("container's runAsUser breaks non-root policy {about}")),
        Some(_) => return Ok(()),
        None => {}
    }
    match user.uid {
        Some(0) => Err(format!("container has runAsNonRoot and image will run as root {about}")),
        None if !user.username.is_empty() => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({}), cannot verify user is non-root {about}",
            user.username
        )),
        None => Err(format!("container has runAsNonRoot and image will run as root {about}")),
        // A runtime could truncate it to 0.
        Some(uid) if !(1..=i64::from(i32::MAX)).contains(&uid) => {
            Err(format!("container has runAsNonRoot and image has an invalid user id ({uid}) {about}"))
        }
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;
    use serde_json::json;

    fn pod(whole: serde_json::Value, own: serde_json::Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"securityContext": whole, "containers": [{"name": "c", "securityContext": own}]}}))
        .unwrap()
    }

    #[test]
    fn own_over_pod() {
        let pod = pod(
            json!({"runAsUser": 1, "fsGroup": 7, "supplementalGroups": [8],
                "seccompProfile": {"type": "RuntimeDefault"}}),
            json!({"runAsUser": 2, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}),
        );
        let got = context(&pod, &spec::containers(&pod)[0], &ImageUser::default(), Path::new("/s"));
        assert_eq!((got.run_as_user, got.no_new_privs, got.supplemental_groups), (Some(2), true, vec![7, 8]));
        assert_eq!((got.seccomp, got.drop_capabilities), (cri::SeccompProfile::RuntimeDefault, vec!["ALL".to_owned()]));
        assert_eq!(got.masked_paths.len(), cri::MASKED_PATHS.len() + THERMAL_PATHS.len());
    }

    #[test]
    fn non_root_is_checked() {
        let user = |uid, name: &str| ImageUser { uid, username: name.to_owned() };
        let check = |whole, own, user: ImageUser| {
            let pod = pod(whole, own);
            verify_non_root(&pod, &spec::containers(&pod)[0], &user)
        };
        assert!(check(json!({}), json!({}), user(Some(0), "")).is_ok());
        assert!(check(json!({"runAsNonRoot": true}), json!({}), user(Some(5), "")).is_ok());
        let root = check(json!({"runAsNonRoot": true}), json!({}), user(Some(0), "")).unwrap_err();
        let want = "container has runAsNonRoot and image will run as root (pod: \"p_n(u)\", container: c)";
        assert_eq!(root, want);
        assert!(check(json!({"runAsNonRoot": true}), json!({}), user(Some(1 << 32), "")).is_err());
        let named = check(json!({}), json!({"runAsNonRoot": true}), user(None, "www")).unwrap_err();
        assert!(named.contains("image has non-numeric user (www), cannot verify user is non-root"));
        assert!(check(json!({"runAsNonRoot": true}), json!({"runAsUser": 0}), user(Some(5), "")).is_err());
    }

    #[test]
    fn a_node_confines_who_says_nothing() {
        let none = json!({});
        let own = json!({"seccompProfile": {"type": "Unconfined"}});
        for (context, want) in [(none, cri::SeccompProfile::RuntimeDefault), (own, cri::SeccompProfile::Unconfined)] {
            let pod = json!({"spec": {"containers": [{"name": "c", "securityContext": context}]}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let mut made = cri::SecurityContext::default();
            confine(&pod, &spec::containers(&pod)[0], &mut made);
            assert_eq!(made.seccomp, want);
            let mut privileged = cri::SecurityContext { privileged: true, ..cri::SecurityContext::default() };
            confine(&pod, &spec::containers(&pod)[0], &mut privileged);
            assert_eq!(privileged.seccomp, cri::SeccompProfile::Unconfined);
        }
    }
}
