//! What runs: workloads with their exact images, and the bad practices of their Pods.

use anyhow::{Context as _, Result};
use client::Objects;
use client::objects::{collection, with_query};
use json::Value;
use views::core::v1::{Container, ContainerStatus, Pod, PodSpec};

use crate::finding::printable;
use crate::job;

/// An image that a Pod runs, with what a Job needs to mount it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Image {
    /// As the Pod names it.
    pub name: String,
    /// A reference that cannot move: `REPOSITORY@DIGEST`, or the ID of an image that was built or loaded.
    pub pinned: String,
    /// A node that has it.
    pub node: Option<String>,
    /// The Pod's `imagePullSecrets`.
    pub pull_secrets: Value,
    /// The container's user and group, if they are known and the user is not root.
    pub user: Option<(i64, i64)>,
}

/// The [`Image::user`] of a container of the Pod spec `spec`. `status` may be absent.
pub(crate) fn user(spec: PodSpec<'_>, container: Container<'_>, status: ContainerStatus<'_>) -> Option<(i64, i64)> {
    let (own, shared, reported) = (container.security_context(), spec.security_context(), status.user().linux());
    let user = own.run_as_user().or(shared.run_as_user()).or(reported.uid()).filter(|user| *user != 0)?;
    Some((user, own.run_as_group().or(shared.run_as_group()).or(reported.gid()).unwrap_or(job::NOBODY)))
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Workload {
    pub namespace: String,
    pub kind: String,
    pub name: String,
    pub images: Vec<Image>,
    pub practices: Vec<String>,
}

/// The workloads that have a running Pod, sorted by namespace.
pub(crate) async fn read(client: &Objects, namespace: Option<&str>) -> Result<Vec<Workload>> {
    let mut workloads: Vec<Workload> = Vec::new();
    let path = with_query(&collection("v1", namespace, "pods"), "fieldSelector", "status.phase=Running");
    client.for_each(&path, 250, &mut |pod| add(&mut workloads, Pod::of(pod))).await.context("list Pods")?;
    Ok(workloads)
}

/// The kind and name of the object that outlasts the Pod.
fn owner(pod: Pod<'_>) -> (&str, &str) {
    let Some(owner) = pod.metadata().controller().filter(|owner| owner.kind() != "Node") else {
        return ("Pod", pod.metadata().name());
    };
    let (kind, name) = (owner.kind(), owner.name());
    let hash = pod.metadata().labels().get("pod-template-hash").unwrap_or_default();
    let deployment = name.strip_suffix(hash).and_then(|it| it.strip_suffix('-'));
    deployment.filter(|_| kind == "ReplicaSet").map_or((kind, name), |name| ("Deployment", name))
}

fn add(workloads: &mut Vec<Workload>, pod: Pod<'_>) {
    if job::is_scanner(pod) {
        return;
    }
    let (namespace, (kind, name)) = (pod.metadata().namespace().to_owned(), owner(pod));
    let (kind, name) = (printable(kind, 63), printable(name, 253));
    let found = workloads.binary_search_by(|it| (&it.namespace, &it.kind, &it.name).cmp(&(&namespace, &kind, &name)));
    let index = found.unwrap_or_else(|index| {
        workloads.insert(index, Workload { namespace, kind, name, ..Workload::default() });
        index
    });
    let workload = &mut workloads[index];
    let spec = pod.spec();
    let host_paths = spec.volumes().iter().map(|volume| volume.host_path()).filter(|source| source.is_set());
    let mut practices: Vec<String> = host_paths.map(|it| format!("mounts the host path {}", it.path())).collect();
    for (containers, statuses) in [
        (spec.init_containers().as_slice(), pod.status().init_container_statuses()),
        (spec.containers().as_slice(), pod.status().container_statuses()),
        (spec.ephemeral_containers().as_slice(), pod.status().ephemeral_container_statuses()),
    ] {
        for container in containers.iter().map(Container::of) {
            let status = statuses.iter().find(|status| status.name() == container.name());
            let status = status.unwrap_or(ContainerStatus::of(&Value::Null));
            practices.extend(practices_of(pod, container, status));
            let pinned = status.image_id().trim_start_matches("docker-pullable://");
            if !pinned.is_empty() && workload.images.iter().all(|image| image.pinned != pinned) {
                workload.images.push(Image {
                    name: printable(container.image(), 512),
                    pinned: printable(pinned, 512),
                    node: Some(spec.node_name().to_owned()).filter(|node| !node.is_empty()),
                    pull_secrets: spec.image_pull_secrets().json().clone(),
                    user: user(spec, container, status),
                });
            }
        }
    }
    for practice in practices.iter().map(|practice| printable(practice, 300)) {
        workload.practices.extend((!workload.practices.contains(&practice)).then_some(practice));
    }
}

fn practices_of(pod: Pod<'_>, container: Container<'_>, status: ContainerStatus<'_>) -> Vec<String> {
    let (own, shared) = (container.security_context(), pod.spec().security_context());
    let mut found: Vec<String> = Vec::new();
    // In a user namespace, root has no rights on the node.
    if pod.spec().host_users() != Some(false) {
        match (own.run_as_user().or(shared.run_as_user()), status.user().linux().uid()) {
            (Some(0), _) => found.push("runs as root".to_owned()),
            (None, Some(0)) => found.push("runs as root, the image's user".to_owned()),
            (None, None) if own.run_as_non_root().or(shared.run_as_non_root()) != Some(true) => {
                found.push("may run as root: it sets no user, and the node does not report one".to_owned());
            }
            _ => {}
        }
    }
    if own.privileged() == Some(true) {
        found.push("is privileged".to_owned());
    }
    let added: Vec<&str> = own.capabilities().add().iter().collect();
    if !added.is_empty() {
        found.push(format!("adds the capabilities {}", added.join(", ")));
    }
    found.into_iter().map(|what| format!("container {} {what}", container.name())).collect()
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    fn pod(name: &str, spec: Value, uid: Option<i64>, digest: &str) -> Value {
        let owner = json!({"kind": "ReplicaSet", "name": format!("{name}-abc"), "controller": true});
        json!({
            "metadata": {"namespace": "shop", "labels": {"pod-template-hash": "abc"}, "ownerReferences": [owner]},
            "spec": spec,
            "status": {"containerStatuses": [{"name": "c", "imageID": digest, "user": {"linux": {"uid": uid}}}]},
        })
    }

    #[test]
    fn pods_are_grouped_by_workload_with_each_digest_once() {
        let mut workloads = Vec::new();
        for (name, digest) in [("web", "a@1"), ("api", "b@1"), ("web", "a@2"), ("web", "a@1"), ("web", "")] {
            add(&mut workloads, Pod::of(&pod(name, json!({"containers": [{"name": "c"}]}), Some(1000), digest)));
        }
        let found =
            workloads.iter().map(|it| (it.kind.as_str(), it.name.as_str(), it.images.len(), it.practices.len()));
        assert_eq!(found.collect::<Vec<_>>(), [("Deployment", "api", 1, 0), ("Deployment", "web", 2, 0)]);
    }

    #[test]
    fn bad_practices_are_named() {
        let with = |context: Value| json!([{"name": "c", "securityContext": context}]);
        let risky = json!({"privileged": true, "capabilities": {"add": ["NET_ADMIN"]}});
        for (spec, uid, expected) in [
            (json!({"containers": with(json!({}))}), Some(0), "container c runs as root, the image's user"),
            (json!({"containers": with(json!({})), "hostUsers": false}), Some(0), ""),
            (
                json!({"containers": with(json!({"runAsUser": 0})), "securityContext": {"runAsUser": 1}}),
                None,
                "container c runs as root",
            ),
            (json!({"containers": with(json!({})), "securityContext": {"runAsNonRoot": true}}), None, ""),
            (
                json!({"containers": with(risky), "volumes": [{"hostPath": {"path": "/etc"}}]}),
                Some(1),
                "mounts the host path /etc; container c is privileged; container c adds the capabilities NET_ADMIN",
            ),
        ] {
            let mut workloads = Vec::new();
            add(&mut workloads, Pod::of(&pod("web", spec, uid, "a@1")));
            assert_eq!(workloads[0].practices.join("; "), expected);
        }
    }
}
