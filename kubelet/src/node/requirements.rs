//! What a Pod asks of the node's kind, not of its room: its operating system, AppArmor. Pure.

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod};

use crate::spec;

const OS_LABEL: &str = "kubernetes.io/os";

/// Reason and message of a rejection, upstream's words.
pub fn check(pod: &Pod, has_apparmor: impl FnOnce() -> bool) -> Option<(String, String)> {
    let refused = |reason: &str, message: &str| Some((reason.to_owned(), message.to_owned()));
    let label = pod.metadata.labels.as_ref().and_then(|labels| labels.get(OS_LABEL));
    if label.is_some_and(|os| os != "linux") {
        let message = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return refused("PodOSSelectorNodeLabelDoesNotMatch", message);
    }
    if spec::spec(pod).os.as_ref().is_some_and(|os| os.name != "linux") {
        return refused("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS");
    }
    if profiles(pod).next().is_some() && !has_apparmor() {
        return refused("AppArmor", "Cannot enforce AppArmor: AppArmor is not enabled on the host");
    }
    None
}

/// The AppArmor profiles that the Pod's containers are to run under.
fn profiles(pod: &Pod) -> impl Iterator<Item = &AppArmorProfile> {
    let all = spec::init_containers(pod).iter().chain(spec::containers(pod));
    all.filter_map(move |container| apparmor(pod, container)).filter(|profile| profile.type_ != "Unconfined")
}

/// A container's own AppArmor profile, or the Pod's.
pub fn apparmor<'a>(pod: &'a Pod, container: &'a Container) -> Option<&'a AppArmorProfile> {
    let own = container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    own.or(spec::spec(pod).security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;
    use serde_json::json;

    #[test]
    fn what_the_node_is_not() {
        let confined = json!({"appArmorProfile": {"type": "RuntimeDefault"}});
        let unconfined = json!({"appArmorProfile": {"type": "Unconfined"}});
        for (pod, want) in [
            (json!({"spec": {"containers": [{"name": "c"}], "os": {"name": "linux"}}}), None),
            (json!({"spec": {"containers": [], "os": {"name": "windows"}}}), Some("PodOSNotSupported")),
            (
                json!({"metadata": {"labels": {OS_LABEL: "windows"}}, "spec": {"containers": []}}),
                Some("PodOSSelectorNodeLabelDoesNotMatch"),
            ),
            (json!({"spec": {"containers": [{"name": "c"}], "securityContext": confined}}), Some("AppArmor")),
            (
                json!({"spec": {"containers": [{"name": "c", "securityContext": unconfined}],
                    "securityContext": confined}}),
                None,
            ),
        ] {
            let read: Pod = serde_json::from_value(pod.clone()).unwrap();
            assert_eq!(check(&read, || false).map(|(reason, _)| reason).as_deref(), want, "{pod}");
            assert!(want != Some("AppArmor") || check(&read, || true).is_none());
        }
    }
}
