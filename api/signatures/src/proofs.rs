//! The signatures that made images pass, in one file for each image ID.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use distribution::is_digest;
use json::{Value, json};
use util::private_file;
use views::{Field as _, List};

use crate::signature::{Format, Signature};
use crate::{decode, encode};

/// The most signatures that are kept for an image. The newest stay.
const SIGNATURE_LIMIT: usize = 64;
/// A younger file is not pruned, because its image may have arrived after the caller listed the images.
const MINIMUM_AGE: Duration = Duration::from_secs(3600);

views::view! {
    /// One signature in a file. A bundle has no annotations.
    struct Entry<'a> {
        digest: &'a str,
        blob: &'a str,
        annotations: &'a Value,
    }
}

/// All methods block.
#[derive(Clone)]
pub struct Proofs(pub PathBuf);

impl Proofs {
    fn path(&self, image_id: &str) -> Option<PathBuf> {
        is_digest(image_id).then(|| self.0.join(image_id.trim_start_matches("sha256:")))
    }

    /// A damaged or unreadable file counts as empty, so the registry is asked again.
    pub fn read(&self, image_id: &str) -> Vec<Signature> {
        self.path(image_id).and_then(|path| Self::load(&path).ok()).unwrap_or_default()
    }

    fn load(path: &Path) -> io::Result<Vec<Signature>> {
        let bytes = util::fs::read(path)?.unwrap_or_default();
        let parse = |entry: Entry<'_>| {
            let format = if entry.annotations().is_null() { Format::Bundle } else { Format::SimpleSigning };
            let blob = decode(entry.blob(), "").ok()?;
            Signature::parse(format, entry.digest(), blob, entry.annotations()).ok()
        };
        Ok(List::read(&json::from_slice(&bytes).unwrap_or_default()).iter().filter_map(parse).collect())
    }

    pub fn add(&self, image_id: &str, mut signatures: Vec<Signature>) -> io::Result<()> {
        let path = self.path(image_id).ok_or_else(|| io::Error::other("the image ID is not a sha256 digest"))?;
        let kept = Self::load(&path)?;
        signatures.retain(|signature| !kept.contains(signature));
        if signatures.is_empty() {
            return Ok(());
        }
        let entry =
            |it: &Signature| json!({"digest": it.digest, "blob": encode(&it.blob), "annotations": it.annotations});
        let entries: Value = signatures.iter().chain(&kept).take(SIGNATURE_LIMIT).map(entry).collect();
        private_file::private_directory(&self.0)?;
        private_file::replace_durably(&path, entries.to_string().as_bytes())
    }

    /// Removes the files of the images for whose ID `exists` is false.
    pub fn prune(&self, exists: &dyn Fn(&str) -> bool) {
        // After any error a file stays, and the next call tries again.
        for entry in util::fs::list(&self.0).unwrap_or_default() {
            let modified = fs::symlink_metadata(&entry.path).and_then(|metadata| metadata.modified());
            let is_old = modified.is_ok_and(|time| time + MINIMUM_AGE < SystemTime::now());
            if is_old && !exists(&format!("sha256:{}", entry.name.to_string_lossy())) {
                drop(fs::remove_file(entry.path));
            }
        }
    }
}
