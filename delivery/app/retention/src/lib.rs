//! Decides which of an App's images the nodes keep, and finds out whether one is still there.
//!
//! Every node keeps its copy of an image for as long as the image's SharedImage exists. Publishing creates that.

use std::time::Duration;

use anyhow::{Context as _, Result};
use app::{Id, Image};
use client::Objects;
use client::objects::{self, Body, Method, optional};
use distribution::app_image;
use futures::StreamExt as _;
use json::Value;
use kube::Client;
use util::percent::encode;
use util::sort::Sort;
use views::core::v1::{Namespace, Node};
use views::meta::v1::ObjectMeta;

const SHARED_IMAGES: &str = "/apis/coxswain.io/v1/sharedimages";
const TIMEOUT: Duration = Duration::from_secs(15);
const COPY_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const CONCURRENT_NODES: usize = 8;

views::view! {
    struct SharedImage<'a> {
        metadata: ObjectMeta<'a>,
        spec: SharedImageSpec<'a>,
    }

    struct SharedImageSpec<'a> {
        tag: &'a str,
        image_id: &'a str = "imageID",
        architecture: &'a str,
        node: &'a str,
    }
}

/// Releases every image of the App but `images`. Do not call it while a run of that App is building or deploying,
/// unless `images` has those of the run.
///
/// # Errors
/// The SharedImages cannot be listed or deleted. The call can be repeated.
pub async fn keep(client: &Client, id: &Id, images: &[Image]) -> Result<()> {
    let client = Objects::new(client.clone()).with_timeout(TIMEOUT);
    for object in shared_images(&client).await? {
        let (name, tag) = (SharedImage::of(&object).metadata().name(), SharedImage::of(&object).spec().tag());
        if is_released(tag, id, images) {
            let deleted = client.delete(&format!("{SHARED_IMAGES}/{}", encode(name))).await;
            deleted.with_context(|| format!("delete the SharedImage {name}"))?;
        }
    }
    Ok(())
}

fn is_released(tag: &str, id: &Id, kept: &[Image]) -> bool {
    app_image::owner(tag) == Some(app_image::Owner { namespace: &id.namespace, app: &id.name })
        && kept.iter().all(|image| image.reference != tag)
}

/// Whether Ready nodes can supply the image, for each of its architectures that a Ready node has. True for an image
/// that is not named by [`app_image::reference`].
///
/// # Errors
/// No node has confirmed that it has the image, and the API server or a Ready node did not respond.
pub async fn is_available(client: &Client, image: &Image) -> Result<bool> {
    if !app_image::is_reserved(&image.reference) {
        return Ok(true);
    }
    let client = Objects::new(client.clone()).with_timeout(TIMEOUT);
    let Some(owner) = app_image::owner(&image.reference) else { return Ok(false) };
    let shared = owned_images(&client, &namespace_uid(&client, owner.namespace).await?).await?;
    let nodes = client.list("/api/v1/nodes").await.context("list the nodes")?;
    let nodes: Vec<Node<'_>> = nodes.iter().map(Node::of).filter(|node| node.is_ready()).collect();
    let needed = needed(&shared, &image.reference, &nodes);
    for object in &needed {
        if !is_supplied(&client, SharedImage::of(object), nodes.clone()).await? {
            return Ok(false);
        }
    }
    Ok(!needed.is_empty())
}

/// The SharedImages with this tag that one of `nodes` would use, or else all with the tag.
fn needed<'a>(shared: &'a [Value], tag: &str, nodes: &[Node<'_>]) -> Vec<&'a Value> {
    let is_used = |object: &&Value| {
        let architecture = SharedImage::of(object).spec().architecture();
        nodes.iter().any(|node| node.metadata().labels().get("kubernetes.io/arch") == Some(architecture))
    };
    let (used, unused): (Vec<&Value>, Vec<&Value>) =
        shared.iter().filter(|object| SharedImage::of(object).spec().tag() == tag).partition(is_used);
    if used.is_empty() { unused } else { used }
}

/// Whether one of `nodes` has the image of this SharedImage.
async fn is_supplied(client: &Objects, image: SharedImage<'_>, mut nodes: Vec<Node<'_>>) -> Result<bool> {
    nodes.order_by_key(|node| node.metadata().name() != image.spec().node());
    // A Node's status lists only its largest images, and late, so the kubelets are asked for the image's config.
    let config = format!("sharedImages/{}/{}", encode(image.metadata().name()), image.spec().image_id());
    let mut requests = Vec::new();
    for node in nodes {
        let name = node.metadata().name().to_owned();
        let path = format!("{}/proxy/{config}", objects::path("v1", None, "nodes", &name));
        let response = client.bytes(Method::GET, &path, Body::Empty);
        requests.push(async move { optional(response.await).with_context(|| format!("ask node {name} for an image")) });
    }
    let mut responses = futures::stream::iter(requests).buffer_unordered(CONCURRENT_NODES);
    let mut result = Ok(false);
    while let Some(response) = responses.next().await {
        match response {
            Ok(Some(_)) => return Ok(true),
            Ok(None) => {}
            Err(error) => result = Err(error),
        }
    }
    result
}

/// The `spec` of each SharedImage that keeps this image for its namespace: one for each architecture. There are none
/// if the image was released, or belongs to a deleted namespace.
///
/// # Errors
/// The Namespace or the SharedImages cannot be read.
pub async fn variants(client: &Objects, reference: &str) -> Result<Vec<Value>> {
    let Some(owner) = app_image::owner(reference) else { return Ok(Vec::new()) };
    let found = client.get_opt(&objects::path("v1", None, "namespaces", owner.namespace)).await;
    let found = found.with_context(|| format!("read the Namespace {}", owner.namespace))?;
    let Some(namespace) = found else { return Ok(Vec::new()) };
    let owned = owned_images(client, Namespace::of(&namespace).metadata().uid()).await?;
    let specs = owned.iter().map(|object| SharedImage::of(object).spec());
    Ok(specs.filter(|spec| spec.tag() == reference).map(|spec| spec.json().clone()).collect())
}

/// Has `node` fetch the image of the SharedImage `name`, unless it has it.
///
/// # Errors
/// The node cannot be reached, has no space, or finds no other node with the image.
pub async fn copy(client: &Objects, name: &str, node: &str) -> Result<()> {
    let node_path = objects::path("v1", None, "nodes", node);
    let path = format!("{node_path}/proxy/{}/{}", client::image_copies::PATH, encode(name));
    let copied = client.with_timeout(COPY_TIMEOUT).bytes(Method::POST, &path, Body::Empty).await;
    copied.map(drop).with_context(|| format!("copy the image to node {node}"))
}

/// The UID of a namespace, to which the images of its Apps belong.
///
/// # Errors
/// The Namespace cannot be read.
pub async fn namespace_uid(client: &Objects, name: &str) -> Result<String> {
    let found = client.get(&objects::path("v1", None, "namespaces", name)).await;
    Ok(Namespace::of(&found.with_context(|| format!("read the Namespace {name}"))?).metadata().uid().to_owned())
}

/// The names of the images that are kept for the Apps of the namespace with this UID.
///
/// # Errors
/// The SharedImages cannot be listed.
pub async fn names(client: &Objects, namespace_uid: &str) -> Result<Vec<String>> {
    let owned = owned_images(client, namespace_uid).await?;
    Ok(owned.iter().map(|object| SharedImage::of(object).spec().tag().to_owned()).collect())
}

async fn owned_images(client: &Objects, namespace_uid: &str) -> Result<Vec<Value>> {
    let mut all = shared_images(client).await?;
    all.retain(|it| SharedImage::of(it).metadata().owner_references().iter().any(|owner| owner.uid() == namespace_uid));
    Ok(all)
}

/// Empty if the cluster does not have the kind.
async fn shared_images(client: &Objects) -> Result<Vec<Value>> {
    Ok(optional(client.list(SHARED_IMAGES).await).context("list the SharedImages")?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_not_needed_for_an_architecture_without_ready_nodes() {
        let shared = [("web:1", "amd64"), ("web:1", "arm64"), ("web:2", "386")]
            .map(|(tag, architecture)| json::json!({"spec": {"tag": tag, "architecture": architecture}}));
        let [amd64, arm64] =
            ["amd64", "arm64"].map(|name| json::json!({"metadata": {"labels": {"kubernetes.io/arch": name}}}));
        assert_eq!(needed(&shared, "web:1", &[Node::of(&amd64), Node::of(&arm64)]), [&shared[0], &shared[1]]);
        assert_eq!(needed(&shared, "web:1", &[Node::of(&amd64)]), [&shared[0]]);
        assert_eq!(needed(&shared, "web:2", &[Node::of(&amd64)]), [&shared[2]]);
        assert!(needed(&shared, "web:3", &[Node::of(&amd64)]).is_empty());
    }

    #[test]
    fn only_the_apps_own_unlisted_images_are_released() {
        let id = Id { namespace: "team".to_owned(), name: "shop".to_owned() };
        let reference = app_image::reference("team", "shop", "web", "1");
        let kept = [Image { name: "web".to_owned(), reference: reference.clone(), ..Image::default() }];
        for (tag, expected) in [
            (reference, false),
            (app_image::reference("team", "shop", "web", "2"), true),
            (app_image::reference("team", "shop-2", "web", "2"), false),
            (app_image::reference("other", "shop", "web", "2"), false),
            ("docker.io/team/shop/web:2".to_owned(), false),
        ] {
            assert_eq!(is_released(&tag, &id, &kept), expected, "{tag}");
        }
    }
}
