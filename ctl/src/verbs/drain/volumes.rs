//! Warns about Pods that cannot start on another node, because a volume ties them to the drained one.

use json::Value;
use views::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};

use super::surge::Standby;
use crate::flags::Args;
use crate::session::Session;

const HOSTNAME: &str = "kubernetes.io/hostname";

/// Prints a warning for each such claim, with the command that moves it. Claims that cannot be read are skipped: a
/// drain does not need that right. So are those that `--surge` plans to move.
pub(super) async fn warn(session: &Session, args: &Args, node: &str, pods: &[&Value]) {
    let mut claims: Vec<(&str, &str, Vec<&str>)> = Vec::new();
    for pod in pods.iter().copied().map(Pod::of).filter(|pod| !pod.is_finished()) {
        let (namespace, name) = (pod.metadata().namespace(), pod.metadata().name());
        let names = pod.spec().volumes().iter().map(|volume| volume.persistent_volume_claim().claim_name());
        for claim in names.filter(|claim| !claim.is_empty()) {
            match claims.iter_mut().find(|known| known.0 == namespace && known.1 == claim) {
                Some(known) => known.2.push(name),
                None => claims.push((namespace, claim, vec![name])),
            }
        }
    }
    for (namespace, claim, users) in claims {
        let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}");
        let Ok(found) = session.get(&path).await else { continue };
        let name = PersistentVolumeClaim::of(&found).spec().volume_name();
        if !name.is_empty()
            && let Ok(volume) = session.get(&format!("/api/v1/persistentvolumes/{name}")).await
            && is_on_one_node(PersistentVolume::of(&volume))
        {
            let is_movable = client::local_volumes::is_local_path(PersistentVolume::of(&volume));
            let standby = Standby::of(PersistentVolume::of(&volume));
            if is_movable && (args.on("with-volumes") || args.on("surge") && standby.is_requested) {
                continue;
            }
            let users = users.join(", ");
            if let Some(target) = standby.node.filter(|_| is_movable && standby.is_requested) {
                eprintln!(
                    "Warning: claim {namespace}/{claim} is stored on {node}. Once all its Pods have stopped, the \
                     cluster hands it over to its standby on {target}. Until then these Pods are down: {users}"
                );
                continue;
            }
            eprintln!(
                "Warning: claim {namespace}/{claim} is stored on {node}, so these Pods cannot run elsewhere: {users}"
            );
            if is_movable {
                eprintln!(
                    "hint: to move it with its Pods, drain with `--surge --with-volumes`, or run \
                     `cox volume move {claim} NODE -n {namespace}`"
                );
            }
        }
    }
}

/// Whether the volume's node affinity allows only one host.
fn is_on_one_node(volume: PersistentVolume<'_>) -> bool {
    let terms = volume.spec().node_affinity().required().node_selector_terms();
    let (Some(term), 1) = (terms.first(), terms.len()) else { return false };
    term.match_expressions().iter().chain(term.match_fields().iter()).any(|expression| {
        let key = expression.key();
        // CSI drivers of local disks have keys of their own, such as topology.topolvm.io/node.
        let names_node =
            key == HOSTNAME || key == "metadata.name" || key.ends_with("/node") || key.ends_with("/nodename");
        names_node && expression.operator() == "In" && expression.values().len() == 1
    })
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn only_an_affinity_to_one_host_holds_a_pod_back() {
        for (key, values, expected) in [
            (HOSTNAME, json!(["a"]), true),
            (HOSTNAME, json!(["a", "b"]), false),
            ("topology.kubernetes.io/zone", json!(["a"]), false),
        ] {
            let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": values}]});
            let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
            assert_eq!(is_on_one_node(PersistentVolume::of(&volume)), expected, "{volume}");
        }
        assert!(!is_on_one_node(PersistentVolume::of(&json!({}))));
    }
}
