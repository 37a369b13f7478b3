//! Finds the manifest for this machine behind a tag or digest, through indexes and nested indexes.

use super::manifest::{Descriptor, Image, Manifest};
use super::platform::{self, Fit, Platform};
use super::reference::is_digest;
use super::registry::{Failure, Registry};
use super::transfer::architecture;

/// The most entries of indexes that one pull fetches.
const ENTRY_LIMIT: usize = 32;

/// The manifest for this machine, and the digest that the name stands for, which is an index's where there is one.
pub(super) async fn resolve(source: &Registry, name: &str) -> Result<(Image, String), Failure> {
    let (bytes, digest) = source.manifest(name).await?;
    let mut pending = match parse(&bytes)? {
        Manifest::Image(image) => return Ok((image, digest)),
        Manifest::Index(entries) => best_last(entries),
        Manifest::Other => return Err(Failure::Wrong("the manifest is not an image manifest".into())),
    };
    for _ in 0..ENTRY_LIMIT {
        let Some((fit, entry)) = pending.pop() else {
            return Err(Failure::NoPlatform(format!("manifest: linux/{} not found", architecture())));
        };
        match fetch_entry(source, &entry).await? {
            Manifest::Index(entries) => pending.extend(best_last(entries)),
            Manifest::Image(image) if fit != Fit::Unspecified => return Ok((image, digest)),
            Manifest::Image(image) => {
                if runs_here(&source.config(&image.config).await?) {
                    return Ok((image, digest));
                }
            }
            Manifest::Other if fit == Fit::Unspecified => {}
            Manifest::Other => return Err(Failure::Wrong(format!("{} is not an image manifest", entry.digest))),
        }
    }
    Err(Failure::NoPlatform(format!("the first {ENTRY_LIMIT} manifests of the index")))
}

fn best_last(entries: Vec<Descriptor>) -> Vec<(Fit, Descriptor)> {
    platform::candidates(entries, architecture()).into_iter().take(ENTRY_LIMIT + 1).rev().collect()
}

fn parse(bytes: &[u8]) -> Result<Manifest, Failure> {
    Manifest::parse(bytes).map_err(|error| Failure::Wrong(error.to_string()))
}

async fn fetch_entry(source: &Registry, entry: &Descriptor) -> Result<Manifest, Failure> {
    if !is_digest(&entry.digest) {
        return Err(Failure::Wrong(format!("{:?} is not a sha256 digest", entry.digest)));
    }
    let (bytes, _) = source.manifest(&entry.digest).await?;
    if let Some(size) = entry.size.filter(|size| *size != bytes.len() as u64) {
        let text = format!("the manifest {} has {} bytes, but the index specifies {size}", entry.digest, bytes.len());
        return Err(Failure::Wrong(text));
    }
    parse(&bytes)
}

/// Whether a config is that of an image for this machine, and not of another's, an attestation or an artifact.
fn runs_here(config: &[u8]) -> bool {
    let fits = serde_json::from_slice::<Platform>(config).is_ok_and(|it| it.fit(architecture()).is_some());
    fits && super::ImageConfig::parse(config).is_ok()
}
