//! What a build of an untrusted Dockerfile may use: images, addresses and the cache.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use distribution::app_image;
use kubelet_runtime::images::{AddressCheck, Record};
use sandbox::Restriction;

use crate::build::Build;
use crate::key::Key;

/// Keeps a build away from the node, the cluster and other builds.
///
/// RUN steps get a user namespace and the restricted network. Downloads and pulls reach only what steps reach, and the
/// node's mirrors. No credential of the node is used, and no image that only credentials could pull.
#[derive(Clone, Debug, Default)]
pub struct Isolation {
    /// Only isolated builds with the same value share step results and cache mounts.
    pub cache: String,
    /// Set for an App's build. It may use the App images of this namespace, and its result is not pinned.
    pub namespace: Option<String>,
    /// Narrows the namespace's App images to those with these names. The others may be left from a deleted namespace
    /// of the same name.
    pub app_images: Option<Vec<String>>,
    /// Its `egress` applies to RUN and ADD. Pulls are exempt, as those for a Pod are.
    pub restriction: Restriction,
    /// RUN steps have no capability at all, and cannot gain privileges.
    pub is_unprivileged: bool,
}

impl Isolation {
    /// Whether the build may use a stored image that it asked for by `name`, without proof that anybody can pull it.
    pub(crate) fn may_use(&self, name: &str, id: &str, record: &Record) -> bool {
        let namespace = self.namespace.as_deref().unwrap_or("");
        let is_own = |tag: &str| {
            app_image::owner(tag).is_some_and(|owner| owner.namespace == namespace)
                && self.app_images.as_ref().is_none_or(|all| all.iter().any(|own| own == tag))
        };
        if app_image::is_reserved(name) {
            return is_own(name);
        }
        // An ID could name an image that has no tag yet, or none any more.
        let is_id = id.strip_prefix("sha256:") == Some(name.trim_start_matches("sha256:"));
        let is_of_app = record.tags.iter().any(|tag| app_image::owner(tag).is_some());
        !is_id && !record.pulled_with_credentials && (!is_of_app || record.tags.iter().any(|tag| is_own(tag)))
    }
}

impl Build {
    /// The namespace whose share of the cache the build's records count against. Empty unless it is an App's build.
    pub fn cache_share(&self) -> String {
        self.request.isolation.as_ref().and_then(|isolation| isolation.namespace.clone()).unwrap_or_default()
    }

    /// Starts a key in the build's own part of the cache.
    pub fn key(&self, kind: &str) -> Key {
        match &self.request.isolation {
            Some(isolation) => Key::new("isolated").add(&isolation.cache).add(kind).clone(),
            None => Key::new(kind),
        }
    }

    /// The check for connections that this process makes for the build. `None` if it is not isolated.
    pub async fn address_check(&self) -> Result<Option<AddressCheck>> {
        let Some(isolation) = &self.request.isolation else { return Ok(None) };
        let (restriction, network) = (isolation.restriction.clone(), Arc::clone(&self.settings.network));
        let rules = task::spawn_blocking(move || restriction.for_this_process(&*network)).await??;
        let remedy = match isolation.namespace {
            Some(_) => "an administrator can allow it with `cox app settings --allow CIDR`",
            None => "allow it with --allow-range CIDR",
        };
        Ok(Some(Arc::new(move |address| rules.check(address, || format!("{}; {remedy}", refusal(address))))))
    }
}

fn refusal(address: IpAddr) -> String {
    let kind = if address.to_canonical().is_ipv4() { "a node, cluster or link-local" } else { "an IPv6" };
    format!("an isolated build cannot reach {address}, which is {kind} address")
}

/// The error for an App image that is missing, or is another namespace's. It does not reveal which.
pub fn no_app_image(name: &str) -> anyhow::Error {
    anyhow!("{name} is not an image that an App of this namespace has on this node")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_and_foreign_images_are_not_usable() {
        let isolation = Isolation { namespace: Some("a".into()), ..Isolation::default() };
        let (own, foreign) = ("apps.coxswain.internal/a/x/web:1", "apps.coxswain.internal/b/x/web:1");
        for (name, tag, pulled_with_credentials, expected) in [
            ("base:1", "base:1", false, true),
            ("base:1", "base:1", true, false),
            (own, own, false, true),
            (foreign, foreign, false, false),
            ("alias:1", foreign, false, false),
            ("sha256:0123", "base:1", false, false),
            ("0123", "base:1", false, false),
        ] {
            let record = Record { tags: vec![tag.into()], pulled_with_credentials, ..Record::default() };
            assert_eq!(isolation.may_use(name, "sha256:0123", &record), expected, "{name} {tag}");
        }
        assert!(!Isolation::default().may_use(own, "sha256:0123", &Record::default()));
    }

    #[test]
    fn the_images_of_an_earlier_namespace_are_not_usable() {
        let (own, earlier) = ("apps.coxswain.internal/a/x/web:2", "apps.coxswain.internal/a/x/web:1");
        let isolation =
            Isolation { namespace: Some("a".into()), app_images: Some(vec![own.into()]), ..Isolation::default() };
        for (tag, expected) in [(own, true), (earlier, false)] {
            let record = Record { tags: vec![tag.into()], ..Record::default() };
            assert_eq!([tag, "pushed:1"].map(|name| isolation.may_use(name, "sha256:0123", &record)), [expected; 2]);
        }
    }
}
