//! Who controls an object: controller references, adoption of orphans that match, release of what no longer matches.

use anyhow::{Context as _, bail};
pub use client::labels::selects;
use client::{Api, FromJson};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::{Client, Resource, ResourceExt};

use crate::context::is_code;
use crate::pods::Pod;

/// A namespaced kind that controls other objects.
pub trait Owner: Resource<DynamicType = (), Scope = NamespaceResourceScope> + FromJson {}

impl<K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + FromJson> Owner for K {}

/// The reference that says `owner` controls an object.
pub fn controller_ref<K>(owner: &K) -> OwnerReference
where
    K: Resource,
    K::DynamicType: Default,
{
    let kind = K::DynamicType::default();
    OwnerReference {
        api_version: K::api_version(&kind).into_owned(),
        kind: K::kind(&kind).into_owned(),
        name: owner.name_any(),
        uid: owner.uid().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// What may have owners.
pub trait Owned {
    fn owners(&self) -> &[OwnerReference];
    fn is_deleting(&self) -> bool;
}

impl<K: Resource> Owned for K {
    fn owners(&self) -> &[OwnerReference] {
        self.meta().owner_references.as_deref().unwrap_or_default()
    }

    fn is_deleting(&self) -> bool {
        self.meta().deletion_timestamp.is_some()
    }
}

impl Owned for Pod {
    fn owners(&self) -> &[OwnerReference] {
        &self.template.owners
    }

    fn is_deleting(&self) -> bool {
        self.deletion.is_some()
    }
}

/// The controlling owner of an object.
pub fn controller_of(object: &impl Owned) -> Option<&OwnerReference> {
    object.owners().iter().find(|owner| owner.controller == Some(true))
}

/// Whether `object` is controlled by the owner with this UID.
pub fn is_controlled_by(object: &impl Owned, uid: &str) -> bool {
    controller_of(object).is_some_and(|owner| owner.uid == uid)
}

/// What to do with an object that might be controlled by an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// It is the owner's.
    Keep,
    /// It is nobody's and matches: take it.
    Adopt,
    /// It is the owner's and matches no longer: let it go.
    Release,
    /// It is another's, or matches not.
    Ignore,
}

/// Decides on one object. An owner that is being deleted takes and releases nothing.
pub fn claim(object: &impl Owned, owner_uid: &str, owner_deleting: bool, matches: bool) -> Claim {
    match controller_of(object) {
        Some(owner) if owner.uid != owner_uid => Claim::Ignore,
        Some(_) if matches => Claim::Keep,
        Some(_) if owner_deleting => Claim::Ignore,
        Some(_) => Claim::Release,
        None if owner_deleting || !matches || object.is_deleting() => Claim::Ignore,
        None => Claim::Adopt,
    }
}

/// Whether an owner may adopt is asked of the API server, for watches can be late: of an owner that was deleted
/// meanwhile, with `--cascade=orphan`, what it adopted again would go as well. Asked once for all that one look at the
/// cluster finds.
#[derive(Default)]
pub struct Adoption {
    is_allowed: bool,
}

impl Adoption {
    /// # Errors
    /// The owner is gone or going, or cannot be asked for.
    pub async fn check<K>(&mut self, client: &Client, owner: &K) -> anyhow::Result<()>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + FromJson,
    {
        if self.is_allowed {
            return Ok(());
        }
        let (namespace, name) = (owner.namespace().unwrap_or_default(), owner.name_any());
        let api: Api<K> = Api::namespaced(client.clone(), &namespace);
        let found = api.get(&name).await.with_context(|| format!("read owner {namespace}/{name}"))?;
        lives(found.meta(), &owner.uid().unwrap_or_default())
            .with_context(|| format!("can't adopt for {} {namespace}/{name}", K::kind(&())))?;
        self.is_allowed = true;
        Ok(())
    }
}

/// Whether an owner that seems to lack dependents has been deleted. The cache can show what the garbage collector did
/// before it shows the deletion, and replacements would then run for a moment.
///
/// `observed` is the generation in the owner's status. A spec that is still new needs no request.
///
/// # Errors
/// The owner cannot be read.
pub async fn was_deleted<K: Owner>(client: &Client, owner: &K, observed: Option<i64>) -> anyhow::Result<bool> {
    Ok(observed == owner.meta().generation && is_deleted(client, owner).await?)
}

/// As [`was_deleted`], for an owner without a generation.
///
/// # Errors
/// The owner cannot be read.
pub async fn is_deleted<K: Owner>(client: &Client, owner: &K) -> anyhow::Result<bool> {
    let (namespace, name) = (owner.namespace().unwrap_or_default(), owner.name_any());
    let found = Api::<K>::namespaced(client.clone(), &namespace).get_opt(&name).await;
    let found = found.with_context(|| format!("read {} {namespace}/{name}", K::kind(&())))?;
    Ok(found.is_none_or(|found| lives(found.meta(), &owner.uid().unwrap_or_default()).is_err()))
}

fn lives(found: &ObjectMeta, uid: &str) -> anyhow::Result<()> {
    let other = found.uid.as_deref().unwrap_or_default();
    if other != uid {
        bail!("the original object was deleted: got uid {other}, wanted {uid}");
    }
    if let Some(at) = &found.deletion_timestamp {
        bail!("it has just been deleted at {}", at.0);
    }
    Ok(())
}

/// The strategic merge patch that adopts an object; the UID guards against another object of the same name.
pub fn adoption_patch(owner: &OwnerReference, uid: &str) -> serde_json::Value {
    serde_json::json!({"metadata": {"ownerReferences": [owner], "uid": uid}})
}

/// The strategic merge patch that releases an object.
pub fn release_patch(owner_uid: &str, uid: &str) -> serde_json::Value {
    serde_json::json!({"metadata": {"ownerReferences": [{"$patch": "delete", "uid": owner_uid}], "uid": uid}})
}

/// The result of a [`release_patch`]. An object that is gone (404) or was replaced (422) counts as released.
pub fn released(result: Result<(), client::Error>) -> Result<(), client::Error> {
    match result {
        Err(error) if is_code(&error, 404) || is_code(&error, 422) => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn pod(owner: Option<&str>, deleting: bool) -> Pod {
        let owners = owner.map(|uid| {
            serde_json::json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "x",
            "uid": uid, "controller": true}])
        });
        let stamp = deleting.then_some("2026-01-01T00:00:00Z");
        serde_json::from_value(serde_json::json!({"metadata": {"name": "p", "ownerReferences": owners,
            "deletionTimestamp": stamp}}))
        .unwrap()
    }

    #[test]
    fn claims() {
        let cases = [
            (Some("me"), false, false, true, Claim::Keep),
            (Some("me"), false, false, false, Claim::Release),
            (Some("me"), false, true, false, Claim::Ignore),
            (Some("other"), false, false, true, Claim::Ignore),
            (None, false, false, true, Claim::Adopt),
            (None, true, false, true, Claim::Ignore),
            (None, false, true, true, Claim::Ignore),
            (None, false, false, false, Claim::Ignore),
        ];
        for (owner, deleting, owner_deleting, matches, expected) in cases {
            let got = claim(&pod(owner, deleting), "me", owner_deleting, matches);
            assert_eq!(got, expected, "{owner:?} {deleting} {owner_deleting} {matches}");
        }
    }

    #[test]
    fn only_who_lives_adopts() {
        let found = |uid: &str, deleted: bool| {
            let stamp = deleted.then_some("2026-01-01T00:00:00Z");
            serde_json::from_value(serde_json::json!({"uid": uid, "deletionTimestamp": stamp})).unwrap()
        };
        assert!(lives(&found("me", false), "me").is_ok());
        assert!(lives(&found("me", true), "me").is_err());
        assert!(lives(&found("heir", false), "me").is_err());
    }
}
