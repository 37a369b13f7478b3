//! Finds the node's images that the cluster may still run: on any node, later, or after a rollback.
//!
//! Any word that resolves to an image counts, since operators also take images from arguments and variables.

use std::collections::BTreeSet;
use std::io::Read as _;

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::Objects;
use client::objects::{collection, with_query};
use datadir::layout::Layout;
use json::Value;
use kubelet_runtime::images::Store;

const WORKLOADS: [(&str, &[&str]); 3] = [
    ("v1", &["pods", "replicationcontrollers"]),
    ("apps/v1", &["controllerrevisions", "daemonsets", "deployments", "replicasets", "statefulsets"]),
    ("batch/v1", &["cronjobs", "jobs"]),
];
/// The types of the Secrets in which Apps and Helm keep releases.
const RELEASES: [&str; 2] = ["delivery.coxswain.io/release", "helm.sh/release.v1"];
/// Of an unpacked release.
const MAX_RELEASE: u64 = 64 << 20;
const MAX_REFERENCE: usize = 512;
const GZIP: [u8; 2] = [0x1f, 0x8b];

/// The IDs of the images in `store` that a workload, its history or a stored release names.
pub(super) async fn of_cluster(layout: &Layout, store: &Store) -> Result<BTreeSet<String>> {
    let cause = "cannot tell which images the cluster needs";
    let hint = "hint: remove single images with `cox image remove`";
    ensure!(!layout.is_agent()?, "{cause}: this machine is an agent\n{hint}");
    ensure!(layout.running()?.is_some(), "{cause}: it is not running\n{hint}, or start it");
    let client = Objects::new(client::from_kubeconfig(&layout.kubeconfig()).await.context(cause)?);
    let workloads = WORKLOADS.iter().flat_map(|(version, all)| all.iter().map(|it| collection(version, None, it)));
    let secrets = RELEASES.map(|name| with_query("/api/v1/secrets", "fieldSelector", &format!("type={name}")));
    let (mut ids, mut failure) = (BTreeSet::new(), None);
    for path in workloads.chain(secrets) {
        let mut visit = |object: &Value| match images_in(object, store) {
            Ok(found) => ids.extend(found),
            Err(error) => drop(failure.get_or_insert(error)),
        };
        client.for_each(&path, 50, &mut visit).await.context(cause)?;
    }
    failure.map_or(Ok(ids), |error| Err(error.context(cause)))
}

fn images_in(object: &Value, store: &Store) -> Result<Vec<String>> {
    let metadata = views::Object::of(object).metadata();
    let text = match object["type"].as_str() {
        Some(_) => unpack(&object["data"])
            .with_context(|| format!("read the release in Secret {}/{}", metadata.namespace(), metadata.name()))?,
        // A ControllerRevision has its template in `data`.
        None => format!("{} {}", object["spec"], object["data"]),
    };
    let mut ids = Vec::new();
    for word in words(&text) {
        ids.extend(store.find(word).context("read the image store")?.map(|(id, _)| id));
    }
    Ok(ids)
}

/// The text in a Secret's data, which is compressed. Helm encodes it once more.
fn unpack(data: &Value) -> Result<String> {
    let mut text = Vec::new();
    for entry in data.as_object().into_iter().flat_map(json::Map::values) {
        let mut bytes = BASE64_STANDARD.decode(entry.as_str().unwrap_or_default())?;
        if let Ok(inner) = BASE64_STANDARD.decode(&bytes) {
            bytes = inner;
        }
        if bytes.starts_with(&GZIP) {
            let length = flate2::read::GzDecoder::new(&bytes[..]).take(MAX_RELEASE).read_to_end(&mut text)?;
            ensure!((length as u64) < MAX_RELEASE, "it is larger than 64 MiB");
        } else {
            text.extend(bytes);
        }
        text.push(b' ');
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The words that could be references to images.
fn words(text: &str) -> BTreeSet<&str> {
    let is_separator = |character: char| !character.is_ascii_alphanumeric() && !"./:@_-".contains(character);
    text.split(is_separator).filter(|word| (1..=MAX_REFERENCE).contains(&word.len())).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::Write as _;

    use json::json;

    use super::*;

    #[test]
    fn images_are_found_in_the_releases_of_apps_and_of_helm() {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(br#"{"image":"web:1","manifest":"image: r.lan:5000/db:2\nargs: [--image=job]"}"#).unwrap();
        let once = BASE64_STANDARD.encode(encoder.finish().unwrap());
        for entry in [BASE64_STANDARD.encode(&once), once.clone()] {
            let text = unpack(&json!({"release": entry})).unwrap();
            assert!(words(&text).is_superset(&["web:1", "r.lan:5000/db:2", "job"].into()), "{text}");
        }
        assert!(unpack(&json!({"release": &once[..20]})).is_err());
    }
}
