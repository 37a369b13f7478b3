//! Finds out whether this machine is a node of the selected cluster, so that images built here reach its Pods.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use app::Id;
use client::Objects;
use datadir::layout::{DEFAULT_DIR, Layout};
use json::json;
use views::authorization::v1::SelfSubjectAccessReview;
use views::core::v1::ConfigMap;

use crate::connection::ClusterArgs;

/// The node's data directory. `None` if there is none for this cluster, the user cannot read it, or this program is
/// only the client.
pub async fn data_dir(args: &ClusterArgs, client: &Objects, id: &Id) -> Result<Option<PathBuf>> {
    if !util::program::has_server() {
        return Ok(None);
    }
    if let (Some(dir), None) = (&args.data_dir, &args.context) {
        return Ok(Some(Layout::at(Path::new(dir))?.dir().to_owned()));
    }
    let kubeconfig = args.kubeconfig.clone().or_else(|| std::env::var("KUBECONFIG").ok());
    let candidates = [
        args.data_dir.as_ref().map(PathBuf::from),
        kubeconfig.and_then(|file| Path::new(&file).parent().map(Path::to_owned)),
        config::data_dir::configured().ok().flatten(),
        Some(PathBuf::from(DEFAULT_DIR)),
    ];
    // A build cannot use a directory that it cannot read.
    let read = |dir: PathBuf| {
        let layout = Layout::at(&dir).ok().filter(|layout| layout.is_ours().unwrap_or(false))?;
        Some((std::fs::read_to_string(layout.pki().join("ca.crt")).ok()?, layout.dir().to_owned()))
    };
    let local: Vec<(String, PathBuf)> = candidates.into_iter().flatten().filter_map(read).collect();
    if local.is_empty() {
        return Ok(None);
    }
    for namespace in [&*id.namespace, "default"] {
        let path = client::objects::path("v1", Some(namespace), "configmaps", "kube-root-ca.crt");
        if let Ok(Some(root)) = client.get_opt(&path).await {
            let bundle = ConfigMap::of(&root).data().get("ca.crt").unwrap_or_default();
            // During a CA rotation, the two may have only one certificate in common.
            let is_shared = |ca: &str| ca.split("-----BEGIN").skip(1).any(|block| bundle.contains(block.trim()));
            return Ok(local.into_iter().find(|(ca, _)| is_shared(ca)).map(|(_, dir)| dir));
        }
    }
    bail!(
        "cannot tell whether this machine is a node of that cluster: cannot read ConfigMap kube-root-ca.crt\n\
         hint: pass --data-dir"
    )
}

/// Whether the user has the rights that [`app_source::guards::Guards::read`] needs.
pub async fn may_check_guards(client: &Objects, id: &Id) -> Result<bool> {
    for (verb, group, resource) in [
        ("create", "", "pods"),
        ("get", "", "serviceaccounts"),
        ("list", "", "limitranges"),
        ("list", "networking.k8s.io", "networkpolicies"),
    ] {
        let access = json!({"namespace": id.namespace, "verb": verb, "group": group, "resource": resource});
        let review = json!({"spec": {"resourceAttributes": access}});
        let review = client.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
        if SelfSubjectAccessReview::of(&review.context("check your rights")?).status().allowed() != Some(true) {
            return Ok(false);
        }
    }
    Ok(true)
}
