//! Copies a leaving node's shared images to the nodes that stay, before its data is erased.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::image_copies::{FEATURE, LABEL, PATH};
use serde::Deserialize;
use views::core::v1::Node;

use crate::hosts::Host;
use crate::ssh::{TIMEOUT, quote};
use crate::{health, progress};

const RESOURCE: &str = "sharedimages.coxswain.io";
/// How many nodes are asked in turn to take one image.
const MAX_TARGETS: usize = 3;
/// A copy may take [`TIMEOUT`], plus what its size takes at this rate.
const SLOWEST_BYTES_PER_SECOND: u64 = 512 << 10;

#[derive(Deserialize)]
struct List {
    items: Vec<SharedImage>,
}

#[derive(Deserialize)]
struct SharedImage {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
}

#[derive(Deserialize)]
struct Spec {
    tag: String,
    #[serde(rename = "imageID")]
    image_id: String,
    architecture: String,
    /// The origin.
    node: String,
    size: u64,
}

/// Makes sure that a Ready node other than `leaving` has each shared image that `host` has. `cox` need not run on
/// `host`, but then only other nodes can supply an image.
///
/// # Errors
/// An image could not be copied. The error names them all. The call can be repeated.
pub fn preserve(server: &Host, host: &Host, leaving: &[&str]) -> Result<()> {
    let images = stored_on(server, host)?;
    if images.is_empty() {
        return Ok(());
    }
    let nodes = health::objects(server, &["nodes"])?;
    let stays = |node: &Node<'_>| node.is_ready() && !leaving.contains(&node.metadata().name());
    let mut nodes: Vec<Node<'_>> = nodes.iter().map(Node::of).filter(stays).collect();
    let (mut lines, mut names) = (Vec::new(), Vec::new());
    for image in &images {
        // The order in which kubelets place copies, so that the likely holders are asked first.
        nodes.sort_by_key(|node| (node.metadata().name() < image.spec.node.as_str(), node.metadata().name()));
        if nodes.iter().any(|node| has_image(server, node.metadata().name(), image)) {
            continue;
        }
        if let Err(error) = copy(server, host, image, &targets(&nodes, &image.spec.architecture)) {
            lines.push(format!("  {}: {error:#}", util::terminal::escape_line(&image.spec.tag)));
            names.push(image.metadata.name.as_str());
        }
    }
    ensure!(
        lines.is_empty(),
        "it has shared images that no remaining node has or could fetch:\n{}\nhint: cox must run on {host} to send \
         them. Or move them with `cox image save` there and `cox image load` on a server that stays. To give them up, \
         run `cox delete sharedimage {}`",
        lines.join("\n"),
        names.join(" ")
    );
    Ok(())
}

/// The shared images in the host's image store, which names each image's config after its ID.
fn stored_on(server: &Host, host: &Host) -> Result<Vec<SharedImage>> {
    let selector = format!("--field-selector=metadata.name={RESOURCE}");
    if health::objects(server, &["customresourcedefinitions", &selector])?.is_empty() {
        return Ok(Vec::new());
    }
    let text = server.cox(&["get", "--raw", "/apis/coxswain.io/v1/sharedimages"])?;
    let list: List =
        serde_json::from_str(&text).with_context(|| format!("cannot parse the {RESOURCE} from {server}"))?;
    let dir = quote(&format!("{}/runtime/content/sha256", host.facts.data_dir));
    let blobs = host.ssh.run(&format!("if [ -d {dir} ]; then ls {dir}; fi"));
    let blobs = blobs.with_context(|| format!("cannot list the images on {host}"))?;
    let is_stored =
        |image: &SharedImage| blobs.lines().any(|it| image.spec.image_id.strip_prefix("sha256:") == Some(it));
    Ok(list.items.into_iter().filter(is_stored).collect())
}

/// Whether the node's kubelet serves the image's config. One that does not respond counts as not having it.
fn has_image(server: &Host, node: &str, image: &SharedImage) -> bool {
    let path = format!("/api/v1/nodes/{node}/proxy/sharedImages/{}/{}", image.metadata.name, image.spec.image_id);
    let command = server.command(&["get", "--raw", &path, "--request-timeout=15s"]);
    server.ssh.run(&format!("{command} >/dev/null")).is_ok()
}

/// The nodes to ask to take an image. Those that the user has exempted from copies are the last resort.
fn targets<'a>(nodes: &[Node<'a>], architecture: &str) -> Vec<&'a str> {
    let is_able = |node: &Node<'a>| {
        node.status().declared_features().contains(FEATURE) && node.status().node_info().architecture() == architecture
    };
    let mut able: Vec<Node<'a>> = nodes.iter().copied().filter(is_able).collect();
    able.sort_by_key(|node| node.metadata().labels().get(LABEL) == Some("false"));
    able.into_iter().map(|node| node.metadata().name()).take(MAX_TARGETS).collect()
}

/// Asks the `targets` in turn to fetch the image, until one has it.
fn copy(server: &Host, host: &Host, image: &SharedImage, targets: &[&str]) -> Result<()> {
    let SharedImage { metadata, spec } = image;
    ensure!(
        !targets.is_empty(),
        "it needs a Ready {} node with the built-in runtime and this version of cox",
        util::terminal::escape_line(&spec.architecture)
    );
    let timeout = TIMEOUT.saturating_add(Duration::from_secs(spec.size / SLOWEST_BYTES_PER_SECOND));
    let mut reasons = Vec::new();
    for target in targets {
        progress::step(&host.facts.node_name, &format!("copying image {} to {target}", spec.tag));
        let path = format!("/api/v1/nodes/{target}/proxy/{PATH}/{}", metadata.name);
        let command = server.command(&["create", "--raw", &path, "--filename=/dev/null"]);
        match server.ssh.output(&command, timeout).and_then(|output| output.checked()) {
            Ok(_) => return Ok(()),
            Err(error) => reasons.push(format!("{target}: {error:#}")),
        }
    }
    bail!("{}", reasons.join("; "))
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn an_image_goes_to_a_node_that_can_use_it_and_last_to_an_exempted_one() {
        let nodes = [
            ("exempted", "amd64", FEATURE, "false"),
            ("arm", "arm64", FEATURE, ""),
            ("earlier-release", "amd64", "Other", ""),
            ("able", "amd64", FEATURE, ""),
        ];
        let nodes = nodes.map(|(name, architecture, feature, label)| {
            json!({"metadata": {"name": name, "labels": {"coxswain/image-copies": label}},
                "status": {"declaredFeatures": [feature], "nodeInfo": {"architecture": architecture}}})
        });
        let nodes: Vec<Node<'_>> = nodes.iter().map(Node::of).collect();
        assert_eq!(targets(&nodes, "amd64"), ["able", "exempted"]);
        assert!(targets(&nodes, "riscv64").is_empty());
    }
}
