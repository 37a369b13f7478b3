//! Keeps a Pod off the nodes that cannot run its built or loaded images, in a cluster of several architectures.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kube::Client;
use kube::api::ListParams;
use kube::core::Request;
use serde::Deserialize;
use tokio::time::Instant;

use crate::model::{NodeInfo, PodInfo};
use crate::plugins::{Reason, full_name};

const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";
const PATH: &str = "/apis/coxswain.io/v1/sharedimages";
/// How long a list serves Pods that are tried again.
const MAX_AGE: Duration = Duration::from_secs(1);
/// How long scheduling pauses for a list.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct List {
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    spec: Spec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    tag: String,
    architecture: String,
    /// A registry may have the tag too, and then for any architecture.
    #[serde(default)]
    pull_first: bool,
}

/// The architectures for which one tag is shared.
#[derive(Default)]
struct Tag {
    architectures: BTreeSet<String>,
    may_be_pulled: bool,
}

/// By [`short_name`].
#[derive(Default)]
struct Tags(BTreeMap<String, Tag>);

impl Tags {
    fn of(list: List) -> Self {
        let mut tags = Self::default();
        for Item { spec } in list.items {
            let tag = tags.0.entry(short_name(&spec.tag)).or_default();
            tag.may_be_pulled |= spec.pull_first;
            // A 32-bit image is built on the 64-bit machine that runs it.
            tag.architectures.insert(match spec.architecture.as_str() {
                "386" => "amd64".to_owned(),
                "arm" => "arm64".to_owned(),
                _ => spec.architecture,
            });
        }
        tags
    }

    fn placement(&self, pod: &PodInfo) -> Placement {
        let common = |counts_pullable: bool| {
            let tags = pod.images.iter().chain(&pod.init_images).filter_map(|image| self.0.get(&short_name(image)));
            let sets = tags.filter(|tag| counts_pullable || !tag.may_be_pulled).map(|tag| tag.architectures.clone());
            sets.reduce(|all, next| &all & &next)
        };
        Placement { preferred: common(true), required: common(false) }
    }
}

/// The architectures on which a Pod may run. `None` is any.
#[derive(Debug, Default)]
pub struct Placement {
    /// Those that have all its shared images.
    pub preferred: Option<BTreeSet<String>>,
    /// Those that have the ones that no registry can provide.
    pub required: Option<BTreeSet<String>>,
}

/// The name without the default registry, and with a tag.
fn short_name(image: &str) -> String {
    let name = image.strip_prefix("index.docker.io/").or_else(|| image.strip_prefix("docker.io/")).unwrap_or(image);
    full_name(name.strip_prefix("library/").unwrap_or(name))
}

/// Refuses a node of another architecture than [`PodInfo::architectures`]. One without the label passes.
pub fn filter(pod: &PodInfo, node: &NodeInfo) -> Result<(), Vec<Reason>> {
    match pod.architectures().and_then(|allowed| Some((allowed, node.labels.get(ARCHITECTURE_LABEL)?))) {
        Some((allowed, own)) if !allowed.contains(own) => {
            Err(vec![Reason::unresolvable(format!("node(s) are {own}, for which the Pod's image was not built"))])
        }
        _ => Ok(()),
    }
}

/// Lists the SharedImages when they are needed. A watch could lag behind a Pod that is created right after its image.
pub struct SharedImages {
    client: Client,
    /// Of all nodes seen so far. With a single one nothing is ever listed.
    architectures: BTreeSet<String>,
    listed: Option<(Instant, Tags)>,
    requires_access: bool,
}

impl SharedImages {
    pub fn new(client: Client) -> Self {
        Self { client, architectures: BTreeSet::new(), listed: None, requires_access: false }
    }

    /// Makes a forbidden list an error. A user may lack a right that the cluster's scheduler has.
    pub fn require_access(&mut self) {
        self.requires_access = true;
    }

    pub fn note_node(&mut self, node: &NodeInfo) {
        self.architectures.extend(node.labels.get(ARCHITECTURE_LABEL).cloned());
    }

    /// Call this for each new Pod, whose images may be newer than the last list.
    pub fn invalidate(&mut self) {
        self.listed = None;
    }

    /// # Errors
    /// The SharedImages cannot be listed, so the Pod must wait.
    pub async fn placement(&mut self, pod: &PodInfo) -> Result<Placement, String> {
        if self.architectures.len() < 2 {
            return Ok(Placement::default());
        }
        if let Some((_, tags)) = self.listed.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE) {
            return Ok(tags.placement(pod));
        }
        let tags = self.list().await.map_err(|problem| format!("list the shared images: {problem}"))?;
        Ok(self.listed.insert((Instant::now(), tags)).1.placement(pod))
    }

    async fn list(&self) -> Result<Tags, String> {
        let response = client::request::bytes(self.client.clone(), Request::new(PATH).list(&ListParams::default()));
        match tokio::time::timeout(LIST_TIMEOUT, response).await.map_err(|error| error.to_string())? {
            Ok(body) => serde_json::from_slice(&body).map(Tags::of).map_err(|error| error.to_string()),
            Err(client::Error::Api(status)) if status.code == 403 && self.requires_access => Err(status.message),
            // Nothing was ever shared, or the API server is upstream's or an earlier release, without the permission.
            Err(client::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(Tags::default()),
            Err(error) => Err(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::decide::tests::pod;

    #[test]
    fn a_pod_runs_where_all_its_shared_images_do() {
        let shared = [
            ("docker.io/library/built:latest", "amd64", false),
            ("docker.io/library/both:1", "amd64", false),
            ("docker.io/library/both:1", "arm64", false),
            ("example.com/pi:1", "arm", false),
            ("docker.io/acme/loaded:latest", "arm64", true),
        ];
        let items = shared.map(|(tag, on, pull)| json!({"spec": {"tag": tag, "architecture": on, "pullFirst": pull}}));
        let tags = Tags::of(serde_json::from_value(json!({"items": items})).unwrap());
        let text = |set: Option<BTreeSet<String>>| set.map_or("any".to_owned(), |set| Vec::from_iter(set).join(" "));
        for (init, main, preferred, required) in [
            ("nginx", "built:2", "any", "any"),
            ("nginx", "built", "amd64", "amd64"),
            ("example.com/pi:1", "docker.io/both:1", "arm64", "arm64"),
            ("nginx", "both:1", "amd64 arm64", "amd64 arm64"),
            ("built", "example.com/pi:1", "", ""),
            ("both:1", "acme/loaded", "arm64", "amd64 arm64"),
        ] {
            let list = |image: &str| -> Value { json!([{"name": "c", "image": image}]) };
            let pod = pod("p", json!({"spec": {"initContainers": list(init), "containers": list(main)}}));
            let found = tags.placement(&pod);
            assert_eq!([text(found.preferred), text(found.required)], [preferred, required], "{init} {main}");
        }
    }
}
