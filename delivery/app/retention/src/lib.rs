//! Decides which of an App's images the nodes keep, and finds out whether one is still there.
//!
//! Every node keeps its copy of an image for as long as the image's SharedImage exists. Publishing creates that.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use app::{Id, Image};
use futures::StreamExt as _;
use http::Method;
use kube::Client;
use serde_json::Value;
use util::percent::encode;
use util::sort::Sort;

const SHARED_IMAGES: &str = "/apis/coxswain.io/v1/sharedimages";
const TIMEOUT: Duration = Duration::from_secs(15);
const CONCURRENT_NODES: usize = 8;

/// Releases every image of the App but `images`. Do not call it while a run of that App is building or deploying,
/// unless `images` has those of the run.
///
/// # Errors
/// The SharedImages cannot be listed or deleted. The call can be repeated.
pub async fn keep(client: &Client, id: &Id, images: &[Image]) -> Result<()> {
    for object in list(client, SHARED_IMAGES).await? {
        if is_released(text(&object["spec"]["tag"]), id, images) {
            send(client, Method::DELETE, &format!("{SHARED_IMAGES}/{}", name(&object))).await?;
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
    let shared = list(client, SHARED_IMAGES).await?;
    let nodes = list(client, "/api/v1/nodes").await?;
    let nodes: Vec<&Value> = nodes.iter().filter(|node| is_ready(node)).collect();
    let needed = needed(&shared, &image.reference, &nodes);
    for object in &needed {
        if !is_supplied(client, object, nodes.clone()).await? {
            return Ok(false);
        }
    }
    Ok(!needed.is_empty())
}

/// The SharedImages with this tag that one of `nodes` would use, or else all with the tag.
fn needed<'a>(shared: &'a [Value], tag: &str, nodes: &[&Value]) -> Vec<&'a Value> {
    let is_used = |object: &&Value| {
        nodes.iter().any(|node| node["metadata"]["labels"]["kubernetes.io/arch"] == object["spec"]["architecture"])
    };
    let (used, unused): (Vec<&Value>, Vec<&Value>) =
        shared.iter().filter(|object| text(&object["spec"]["tag"]) == tag).partition(is_used);
    if used.is_empty() { unused } else { used }
}

/// Whether one of `nodes` has the image of this SharedImage.
async fn is_supplied(client: &Client, object: &Value, mut nodes: Vec<&Value>) -> Result<bool> {
    nodes.order_by_key(|node| node["metadata"]["name"] != object["spec"]["node"]);
    // A Node's status lists only its largest images, and late, so the kubelets are asked for the image's config.
    let config = format!("sharedImages/{}/{}", name(object), text(&object["spec"]["imageID"]));
    let paths: Vec<String> = nodes.iter().map(|node| format!("/api/v1/nodes/{}/proxy/{config}", name(node))).collect();
    let requests: Vec<_> = paths.iter().map(|path| Box::pin(send(client, Method::GET, path))).collect();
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

fn is_ready(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn name(object: &Value) -> String {
    encode(text(&object["metadata"]["name"])).into_owned()
}

/// Empty if the cluster does not have the resource.
async fn list(client: &Client, path: &str) -> Result<Vec<Value>> {
    let Some(body) = send(client, Method::GET, path).await? else { return Ok(Vec::new()) };
    let mut list: Value = serde_json::from_slice(&body).with_context(|| format!("parse {path}"))?;
    Ok(list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default())
}

/// `None` for the status 404.
async fn send(client: &Client, method: Method, path: &str) -> Result<Option<Vec<u8>>> {
    let request = http::Request::builder().method(method.clone()).uri(path).body(Vec::new())?;
    match tokio::time::timeout(TIMEOUT, client::request::bytes(client.clone(), Ok(request))).await {
        Ok(Ok(body)) => Ok(Some(body.into())),
        Ok(Err(client::Error::Api(status))) if status.code == 404 => Ok(None),
        Ok(Err(error)) => Err(error).with_context(|| format!("{method} {path}")),
        Err(_) => Err(anyhow!("{method} {path}: no response within {} s", TIMEOUT.as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_not_needed_for_an_architecture_without_ready_nodes() {
        let shared = [("web:1", "amd64"), ("web:1", "arm64"), ("web:2", "386")]
            .map(|(tag, architecture)| serde_json::json!({"spec": {"tag": tag, "architecture": architecture}}));
        let [amd64, arm64] =
            ["amd64", "arm64"].map(|name| serde_json::json!({"metadata": {"labels": {"kubernetes.io/arch": name}}}));
        assert_eq!(needed(&shared, "web:1", &[&amd64, &arm64]), [&shared[0], &shared[1]]);
        assert_eq!(needed(&shared, "web:1", &[&amd64]), [&shared[0]]);
        assert_eq!(needed(&shared, "web:2", &[&amd64]), [&shared[2]]);
        assert!(needed(&shared, "web:3", &[&amd64]).is_empty());
    }

    #[test]
    fn only_the_apps_own_unlisted_images_are_released() {
        let id = Id { namespace: "team".to_owned(), name: "shop".to_owned() };
        let reference = app_image::reference("team", "shop", "web", "1");
        let kept = [Image { name: "web".to_owned(), reference: reference.clone(), id: "1".to_owned() }];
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
