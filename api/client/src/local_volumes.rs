//! Relates local-path PersistentVolumes to their claims, Pods and Nodes. No IO.

pub use api::local_path::LAST_BACKUP;
use json::{Value, json};
use views::core::v1::{Node, PersistentVolume, Pod};

const HOSTNAME: &str = "kubernetes.io/hostname";

pub fn is_local_path(volume: PersistentVolume<'_>) -> bool {
    volume.metadata().annotations().get(crate::volumes::PROVISIONED_BY) == Some(api::local_path::PROVISIONER)
}

/// `NAMESPACE/NAME` of a volume's claim.
pub fn claim_of(volume: PersistentVolume<'_>) -> String {
    let claim = volume.spec().claim_ref();
    format!("{}/{}", claim.namespace(), claim.name())
}

/// The Node with this name.
pub fn node_named<'a>(nodes: &'a [Value], name: &str) -> Option<Node<'a>> {
    nodes.iter().map(Node::of).find(|node| node.metadata().name() == name)
}

/// The name of the node that has a local-path volume. It need not be among `nodes`.
pub fn node_of<'a>(volume: PersistentVolume<'a>, nodes: &'a [Value]) -> &'a str {
    let label = hostname_of(volume);
    nodes.iter().map(Node::of).find(|node| hostname(*node) == label).map_or(label, |node| node.metadata().name())
}

/// What a volume's node affinity calls the node.
pub fn hostname(node: Node<'_>) -> &str {
    node.metadata().labels().get(HOSTNAME).unwrap_or(node.metadata().name())
}

/// The node affinity of a volume on the node with this [`hostname`]. That of a held volume matches no node.
pub fn affinity(hostname: &str, is_held: bool) -> Value {
    let mut expressions = vec![json!({"key": HOSTNAME, "operator": "In", "values": [hostname]})];
    expressions.extend(is_held.then(|| json!({"key": HOSTNAME, "operator": "DoesNotExist"})));
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": expressions}]}})
}

/// The [`hostname`] in a volume's node affinity.
pub fn hostname_of(volume: PersistentVolume<'_>) -> &str {
    let term = volume.spec().node_affinity().required().node_selector_terms().first();
    term.and_then(|term| term.match_expressions().first()?.values().first()).unwrap_or_default()
}

/// The names of the claims that a Pod names.
pub fn claims(pod: Pod<'_>) -> impl Iterator<Item = &str> {
    let sources = pod.spec().volumes().iter().map(|volume| volume.persistent_volume_claim());
    sources.filter(|source| source.is_set()).map(|source| source.claim_name())
}

/// Whether a Pod names the claim, and has not ended.
pub fn uses(pod: Pod<'_>, claim: &str) -> bool {
    !pod.is_finished() && claims(pod).any(|other| other == claim)
}
