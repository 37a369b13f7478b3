//! Reads what a render must know of the App's namespace and of its live release.

use std::collections::BTreeMap;

use app::{Id, Release, Surroundings};
use client::error::has_code;
use client::volumes::SELECTED_NODE;
use client::{Objects, objects};
use json::{Value, json};
use semantics::compose::POD_ANNOTATION;
use semantics::pod_security::unlabelled::ENFORCE_LABEL;

use crate::storage::State;
use crate::workload::{Workload, metadata};
use crate::{error, host_ports, rules};

const PROVISIONER_ANNOTATION: &str = "volume.kubernetes.io/storage-provisioner";

/// What the client may not read counts as unknown.
pub async fn read(client: &Objects, id: &Id, state: &State, live: Option<&Release>) -> anyhow::Result<Surroundings> {
    let path = objects::collection("v1", Some(&id.namespace), "persistentvolumeclaims");
    let claims = match client.list(&path).await {
        Ok(claims) => Some(claims),
        Err(error) if has_code(&error, 403) => None,
        Err(error) => return Err(error.into()),
    };
    let namespace = match client.get_opt(&objects::path("v1", None, "namespaces", &id.namespace)).await {
        Ok(namespace) => namespace.unwrap_or_default(),
        Err(error) if has_code(&error, 403) => Value::Null,
        Err(error) => return Err(error.into()),
    };
    let name = |claim: &Value| metadata(claim).name().to_owned();
    let is_own = |claim: &&Value| rules::owner(metadata(claim)).as_ref() == Some(id);
    let has_host_port = |object: &Value| !host_ports::of(&object["spec"]["template"]["spec"]).is_empty();
    let live_objects = || live.into_iter().flat_map(|release| &release.objects);
    let workloads: Vec<_> = live_objects().filter_map(|object| workload(id, object)).collect();
    let forbids_host_ports = match metadata(&namespace).labels().get(ENFORCE_LABEL) {
        Some(level) => level != "privileged",
        // Its clients would lose a port that works. If the release is refused instead, the live one keeps serving.
        None if live.is_some_and(|release| release.objects.iter().any(has_host_port)) => false,
        // Only the conversion of a Compose file asks, and each refused dry run is in the audit log.
        None if live.is_some() && workloads.is_empty() => false,
        None => is_held_to_baseline(client, id).await,
    };
    let title = |object: &Value| format!("{} {}", views::Object::of(object).kind(), name(object));
    Ok(Surroundings {
        own_claims: claims.iter().flatten().filter(is_own).map(name).collect(),
        all_claims: claims.as_ref().map(|claims| claims.iter().map(name).collect()),
        claim_nodes: claims.iter().flatten().filter_map(|claim| Some((name(claim), local_node(claim)?))).collect(),
        namespace: id.namespace.clone(),
        forbids_host_ports,
        workloads,
        built_images: live.into_iter().flat_map(|release| &release.images).map(|image| image.name.clone()).collect(),
        unmigrated_objects: live_objects().filter(|_| state.may_have_examples()).map(title).collect(),
    })
}

/// The node that has a claim's files, if the built-in provisioner made its volume.
fn local_node(claim: &Value) -> Option<String> {
    let annotations = metadata(claim).annotations();
    let is_local = annotations.get(PROVISIONER_ANNOTATION) == Some(api::local_path::PROVISIONER);
    annotations.get(SELECTED_NODE).filter(|_| is_local).map(str::to_owned)
}

/// Asks the server with a dry run. Any other failure is left to the release's own dry run.
async fn is_held_to_baseline(client: &Objects, id: &Id) -> bool {
    let labels = json!({"app.kubernetes.io/instance": id.name});
    let container = json!({"name": "probe", "image": "probe", "ports": [{"containerPort": 1, "hostPort": 1}]});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"generateName": "cox-host-port-"},
        "spec": {"selector": {"matchLabels": labels}, "template": template},
    });
    let path =
        objects::with_query(&objects::collection("apps/v1", Some(&id.namespace), "deployments"), "dryRun", "All");
    let result = client.create(&path, &deployment).await.map_err(anyhow::Error::from);
    result.is_err_and(|refusal| error::violates_baseline(&refusal))
}

/// `None` unless the object runs a Compose service.
fn workload(id: &Id, object: &Value) -> Option<app::ComposeWorkload> {
    let view = Workload::of(object);
    let container = view.spec().template().spec().containers().get(0)?;
    let service = view.metadata().labels().get("app.kubernetes.io/component")?;
    (service == view.metadata().name() && service == container.name()).then(|| app::ComposeWorkload {
        name: service.to_owned(),
        image: container.image().to_owned(),
        record: view.metadata().annotations().get(app::COMPOSE_ANNOTATION).map(str::to_owned),
        unmigrated_mounts: unmigrated_mounts(id, object),
    })
}

/// See [`app::ComposeWorkload::unmigrated_mounts`]. Every later conversion annotates its Pods.
fn unmigrated_mounts(id: &Id, workload: &Value) -> Option<BTreeMap<String, Option<String>>> {
    let template = Workload::of(workload).spec().template();
    let (meta, pod) = (template.metadata(), template.spec());
    // Ordinary manifests can have the same names and labels.
    let is_converted = meta.labels().get("app.kubernetes.io/instance") == Some(id.name.as_str())
        && pod.enable_service_links() == Some(false);
    if !is_converted || meta.annotations().get(POD_ANNOTATION).is_some() {
        return None;
    }
    let claim = |name: &str| {
        let volume = pod.volumes().iter().find(|volume| volume.name() == name)?;
        volume.persistent_volume_claim().is_set().then(|| volume.persistent_volume_claim().claim_name().to_owned())
    };
    let mounts = pod.containers().get(0)?.volume_mounts();
    Some(mounts.iter().map(|mount| (mount.mount_path().to_owned(), claim(mount.name()))).collect())
}
