//! Which nodes build for the cluster's other architectures, and what the builds of one image are called. No IO.

use app_source::remote::FEATURE;
use app_source::{Index, Variant};
use distribution::app_image;
use json::Value;
use util::sort::Sort;
use views::core::v1::Node;

/// Those that `cox` runs on.
const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];
/// The start of the built-in runtime's `containerRuntimeVersion`. No other runtime can run an App's image.
const BUILT_IN_RUNTIME: &str = "cox://";

/// An architecture of the cluster that the leader does not have.
#[derive(Debug, PartialEq, Eq)]
pub struct Target {
    pub architecture: &'static str,
    /// The node that builds, or why none can.
    pub node: Result<String, String>,
}

impl Target {
    /// Rules its node out unless that declares `feature`.
    pub fn require(&mut self, nodes: &[Value], feature: &str) {
        let Ok(name) = &self.node else { return };
        if !nodes.iter().map(Node::of).any(|node| node.metadata().name() == name && declares(node, feature)) {
            self.node = Err(format!("node {name} runs an older version of cox"));
        }
    }
}

/// An image, and the node that built it.
#[derive(Clone, Debug)]
pub struct Build {
    pub node: String,
    pub variant: Variant,
}

/// What to build besides the images for the leader's architecture `own`. Nothing in a cluster of one architecture.
///
/// Servers come first, because the node gets the App's credentials. Then the name decides, so that a cache is reused.
pub fn targets(nodes: &[Value], own: &str) -> Vec<Target> {
    let name = |node: Node<'_>| node.metadata().name().to_owned();
    let is_agent = |node: Node<'_>| !node.metadata().labels().contains_key(views::CONTROL_PLANE_LABEL);
    let nodes: Vec<Node<'_>> = nodes.iter().map(Node::of).filter(|node| runs_app_images(*node)).collect();
    let outdated = nodes.iter().copied().find(|node| !declares(*node, FEATURE)).map(name);
    let mut targets = Vec::new();
    for architecture in ARCHITECTURES.into_iter().filter(|architecture| *architecture != own) {
        let has_it = |node: &Node<'_>| node.metadata().labels().get("kubernetes.io/arch") == Some(architecture);
        let candidates: Vec<Node<'_>> = nodes.iter().copied().filter(has_it).collect();
        if candidates.is_empty() {
            continue;
        }
        let usable = candidates.into_iter().filter(|node| can_build(*node));
        let best = usable.map(|node| (is_agent(node), name(node))).min();
        let node = match (&outdated, best) {
            // Its kubelet would refuse the common name.
            (Some(outdated), _) => Err(format!("node {outdated} runs an older version of cox")),
            (None, Some((_, node))) => Ok(node),
            (None, None) => Err("no such node is Ready and schedulable".to_owned()),
        };
        targets.push(Target { architecture, node });
    }
    targets
}

/// The name of a node that runs the images of Apps, but does not declare `feature`.
pub fn lacking<'a>(nodes: &'a [Value], feature: &str) -> Option<&'a str> {
    let node = nodes.iter().map(Node::of).find(|node| runs_app_images(*node) && !declares(*node, feature));
    node.map(|node| node.metadata().name())
}

fn declares(node: Node<'_>, feature: &str) -> bool {
    node.status().declared_features().contains(feature)
}

fn runs_app_images(node: Node<'_>) -> bool {
    declares(node, sharing::FEATURE)
        && node.status().node_info().container_runtime_version().starts_with(BUILT_IN_RUNTIME)
}

fn can_build(node: Node<'_>) -> bool {
    node.is_ready() && node.spec().unschedulable() != Some(true)
}

/// Joins the builds of one image, if there are several. The name does not depend on which server leads.
pub fn index(builds: &[Build]) -> Option<Index> {
    let mut variants: Vec<Variant> = builds.iter().map(|build| build.variant.clone()).collect();
    variants.order_by(|a, b| a.architecture.cmp(&b.architecture));
    let ids: Vec<&str> = variants.iter().map(|variant| variant.id.as_str()).collect();
    let reference = app_image::with_ids(&variants.get(1)?.reference, &ids);
    Some(Index { reference, variants })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use json::json;

    use super::*;

    /// From `NAME:ARCHITECTURE`, followed by how it differs from a Ready agent.
    fn node(description: &str) -> Value {
        let parts: Vec<&str> = description.split(':').collect();
        let (name, architecture) = (parts[0], parts[1]);
        let choose = |word: &str, with: &'static str, without: &'static str| match parts.contains(&word) {
            true => with,
            false => without,
        };
        let labels = match parts.contains(&"server") {
            true => json!({"kubernetes.io/arch": architecture, "node-role.kubernetes.io/control-plane": "true"}),
            false => json!({"kubernetes.io/arch": architecture}),
        };
        let (ready, is_cordoned) = (choose("down", "Unknown", "True"), parts.contains(&"cordoned"));
        let (feature, sharing) = (choose("old", "Other", FEATURE), sharing::FEATURE);
        let runtime = choose("external", "containerd://2.0.0", BUILT_IN_RUNTIME);
        json!({
            "metadata": {"name": name, "labels": labels},
            "spec": {"unschedulable": is_cordoned},
            "status": {
                "conditions": [{"type": "Ready", "status": ready}],
                "declaredFeatures": [feature, sharing],
                "nodeInfo": {"containerRuntimeVersion": runtime}
            }
        })
    }

    #[test]
    fn one_node_builds_for_each_other_architecture() {
        for (nodes, expected) in [
            ("a:amd64 b:amd64:old", None),
            ("a:amd64 b:arm64:external", None),
            ("a:amd64 c:arm64 b:arm64", Some(Ok("b"))),
            ("a:amd64 b:arm64 c:arm64:server", Some(Ok("c"))),
            ("a:amd64 b:arm64:down c:arm64:cordoned d:arm64", Some(Ok("d"))),
            ("a:amd64 b:arm64:down", Some(Err("no such node is Ready and schedulable"))),
            ("a:amd64:old b:arm64", Some(Err("node a runs an older version of cox"))),
        ] {
            let all: Vec<Value> = nodes.split(' ').map(node).collect();
            let expected = expected.map(|node: Result<&str, &str>| Target {
                architecture: "arm64",
                node: node.map(str::to_owned).map_err(str::to_owned),
            });
            assert_eq!(targets(&all, "amd64"), Vec::from_iter(expected), "{nodes}");
        }
    }

    #[test]
    fn builds_get_the_same_name_under_every_leader() {
        let build = |architecture: &str, id: &str| {
            let reference = app_image::reference("team", "shop", "web", id);
            let variant = Variant { reference, id: id.to_owned(), architecture: architecture.to_owned(), size: 0 };
            Build { node: String::new(), variant }
        };
        assert!(index(&[build("amd64", "2")]).is_none());
        for builds in [[build("amd64", "2"), build("arm64", "1")], [build("arm64", "1"), build("amd64", "2")]] {
            assert_eq!(index(&builds).unwrap().reference, "apps.coxswain.internal/team/shop/web:2-1");
        }
    }
}
