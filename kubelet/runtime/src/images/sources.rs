//! Remembers which repositories have a layer, and as which blob, so that a push can skip or mount it.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::export::OCI_LAYER;
use crate::files;

const FILE: &str = "sources";
const LIMIT: usize = 8;

/// A blob that is known to unpack to the layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub registry: String,
    pub repository: String,
    pub media_type: String,
    pub digest: String,
    pub size: u64,
}

/// The OCI form of a layer's media type, if it is one that every runtime reads.
pub fn oci_media_type(media_type: &str) -> Option<String> {
    if media_type == "application/vnd.docker.image.rootfs.diff.tar.gzip" {
        return Some(format!("{OCI_LAYER}+gzip"));
    }
    matches!(media_type.strip_prefix(OCI_LAYER)?, "" | "+gzip" | "+zstd").then(|| media_type.to_owned())
}

/// The sources of the layer in this directory, the most recent first.
pub fn read(layer: &Path) -> Vec<Source> {
    fs::read(layer.join(FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// A failure is ignored, because a lost source only costs an upload.
pub fn add(layer: &Path, source: Source) {
    let mut sources = read(layer);
    sources.retain(|known| (&known.registry, &known.repository) != (&source.registry, &source.repository));
    sources.insert(0, source);
    sources.truncate(LIMIT);
    if let Ok(bytes) = serde_json::to_vec(&sources) {
        drop(files::replace(&layer.join(FILE), &bytes));
    }
}
