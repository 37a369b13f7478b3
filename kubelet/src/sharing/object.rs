//! The SharedImage object, which says what a tag means on every node of one architecture.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::ClusterResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kubelet_runtime::images::{Reference, digest_of};
use serde::{Deserialize, Serialize};

pub const GROUP: &str = "coxswain.io";
pub const VERSION: &str = "v1";
pub const KIND: &str = "SharedImage";
pub const PLURAL: &str = "sharedimages";
/// In `status.declaredFeatures` of the nodes that serve shared images.
pub const FEATURE: &str = "CoxswainImageSharing";
/// Set on a Node to make its kubelet follow SharedImages. The kubelet removes it when it does.
pub const START_ANNOTATION: &str = "coxswain/start-image-sharing";
/// On the SharedImage of an App's image that was promoted: the UID of the namespace that got it.
pub const PROMOTED_ANNOTATION: &str = "delivery.coxswain.io/promoted-to";
/// Holds [`Spec::revisions`] as JSON. An annotation needs no new schema, and servers of the previous release keep it.
const REVISIONS_ANNOTATION: &str = "coxswain/revision-images";

/// Image IDs, by [`revision_key`](super::earlier::revision_key).
pub type RevisionImages = BTreeMap<String, String>;

const MAX_READABLE_PART: usize = 64;
const HASH_DIGITS: usize = 16;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(tag = "kind")]
pub struct SharedImage {
    #[serde(default, rename = "apiVersion")]
    pub api_version: String,
    pub metadata: ObjectMeta,
    pub spec: Spec,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    /// The whole reference, such as `docker.io/library/app:latest`.
    pub tag: String,
    /// The digest of the image's config.
    #[serde(rename = "imageID")]
    pub image_id: String,
    pub architecture: String,
    /// The node on which the image was built or loaded.
    pub node: String,
    /// Bytes of the unpacked image.
    pub size: u64,
    /// When it was built or loaded, in RFC 3339. It also tells two publications of one image apart.
    pub shared_at: String,
    /// Whether a registry has the tag too, because the image was pulled from it or pushed to it. The pull policy
    /// `Always` then pulls first, and uses this image only if that fails.
    #[serde(default)]
    pub pull_first: bool,
    /// The revisions of workloads for which the tag still means an earlier image.
    #[serde(skip)]
    pub revisions: RevisionImages,
}

impl Spec {
    /// The name of the object that has this spec.
    pub fn name(&self) -> String {
        object_name(&self.tag, &self.architecture)
    }
}

impl SharedImage {
    pub fn new(spec: Spec) -> Self {
        let metadata = ObjectMeta { name: Some(spec.name()), ..ObjectMeta::default() };
        Self { api_version: format!("{GROUP}/{VERSION}"), metadata, ..Self::default() }.with_spec(spec)
    }

    /// Replaces the spec, including its revisions.
    #[must_use]
    pub fn with_spec(mut self, spec: Spec) -> Self {
        let mut annotations = self.metadata.annotations.unwrap_or_default();
        annotations.remove(REVISIONS_ANNOTATION);
        if !spec.revisions.is_empty() {
            annotations.insert(REVISIONS_ANNOTATION.to_owned(), serde_json::json!(spec.revisions).to_string());
        }
        self.metadata.annotations = Some(annotations).filter(|all| !all.is_empty());
        Self { spec, ..self }
    }

    /// [`Spec::revisions`], which `spec` lacks until [`Self::into_spec`].
    pub fn revisions(&self) -> RevisionImages {
        let text = self.metadata.annotations.as_ref().and_then(|all| all.get(REVISIONS_ANNOTATION));
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// `None` if the object has the wrong name for its tag, so that no lookup would find it.
    pub fn into_spec(self) -> Option<Spec> {
        (self.metadata.name == Some(self.spec.name())).then(|| Spec { revisions: self.revisions(), ..self.spec })
    }
}

/// The whole form of a reference that has a tag and no digest.
pub fn whole_tag(name: &str) -> Option<String> {
    Reference::parse(name).ok().filter(|reference| reference.digest.is_none())?.tagged()
}

/// A valid object name for a whole tag: a readable part, and a hash that keeps similar tags apart.
pub fn object_name(tag: &str, architecture: &str) -> String {
    let short = tag.trim_start_matches("docker.io/").trim_start_matches("library/");
    let replace = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let readable: String = short.chars().take(MAX_READABLE_PART).map(replace).collect();
    let digest = digest_of(format!("{tag} {architecture}").as_bytes());
    let hash: String = digest.trim_start_matches("sha256:").chars().take(HASH_DIGITS).collect();
    format!("{}-{hash}", readable.trim_matches('-'))
}

/// Whether the cluster serves the resource. Asks discovery, which needs no permission that sharing would have added.
///
/// # Errors
/// The API server cannot be asked.
pub async fn is_installed(client: &kube::Client) -> client::Result<bool> {
    Ok(client::Objects::new(client.clone()).get_opt(&format!("/apis/{GROUP}/{VERSION}")).await?.is_some())
}

/// Reads an object as it is now. `None` also if the resource is not installed.
///
/// # Errors
/// The API server cannot be asked, or refuses.
pub async fn get(client: &kube::Client, name: &str) -> client::Result<Option<SharedImage>> {
    client::objects::optional(client::Api::<SharedImage>::all(client.clone()).get(name).await)
}

impl client::FromJson for SharedImage {
    fn from_json(text: &str) -> serde_json::Result<Self> {
        serde_json::from_str(text)
    }
}

impl client::ToJson for SharedImage {
    fn to_json(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }
}

impl kube::Resource for SharedImage {
    type DynamicType = ();
    type Scope = ClusterResourceScope;

    fn kind(_: &()) -> Cow<'_, str> {
        KIND.into()
    }

    fn group(_: &()) -> Cow<'_, str> {
        GROUP.into()
    }

    fn version(_: &()) -> Cow<'_, str> {
        VERSION.into()
    }

    fn plural(_: &()) -> Cow<'_, str> {
        PLURAL.into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_valid_and_distinct() {
        let long = format!("example.com/{}:1", "a".repeat(200));
        let cases = [
            ("docker.io/library/app:latest", "amd64", "app-latest-"),
            ("docker.io/library/app:latest", "arm64", "app-latest-"),
            ("docker.io/library/app:LATEST", "amd64", "app-latest-"),
            ("docker.io/library/app:v1_", "amd64", "app-v1-"),
            ("localhost:5000/a_b/c:1.0", "amd64", "localhost-5000-a-b-c-1-0-"),
            (long.as_str(), "amd64", "example-com-aaa"),
        ];
        let mut names = BTreeSet::new();
        for (tag, architecture, start) in cases {
            let name = object_name(tag, architecture);
            assert!(name.starts_with(start) && name.len() <= MAX_READABLE_PART + 1 + HASH_DIGITS, "{name}");
            assert!(names.insert(name), "{tag}");
        }
    }

    #[test]
    fn only_tags_can_be_shared() {
        let digested = format!("app:1@sha256:{}", "a".repeat(64));
        for (name, expected) in [("app", Some("docker.io/library/app:latest")), (&digested, None), ("A b", None)] {
            assert_eq!(whole_tag(name).as_deref(), expected, "{name}");
        }
    }
}
