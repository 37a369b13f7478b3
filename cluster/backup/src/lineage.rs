//! Relates the CAs in a backup to those of this machine, which a rotation may have replaced since.

use std::path::Path;

use anyhow::{Context as _, Result};
use authorities::{Directory, State, bundle, names};
use datadir::layout::Layout;

use crate::archive::{Files, PKI};

fn text<'a>(files: &'a Files, name: &str) -> &'a str {
    files.get(&Path::new(PKI).join(name)).and_then(|bytes| std::str::from_utf8(bytes).ok()).unwrap_or_default()
}

/// As [`Directory::lineage`], for the files of a backup.
pub fn of(files: &Files) -> Vec<String> {
    let former = text(files, names::FORMER).lines().map(str::to_owned);
    former.chain(bundle::hashes(text(files, names::CA)).into_iter().take(1)).collect()
}

/// Whether the backup and this machine have, or once had, the same CA.
pub fn is_same_cluster(layout: &Layout, files: &Files) -> bool {
    let own = Directory::new(layout.pki()).lineage().unwrap_or_default();
    of(files).iter().any(|hash| own.contains(hash))
}

/// Replaces the backup's CAs with this server's if those are newer, and returns a note for the user. The old keys may
/// have leaked, and the other machines no longer trust them.
pub fn keep_newer_cas(layout: &Layout, files: &mut Files) -> Result<Option<&'static str>> {
    let directory = Directory::new(layout.pki());
    // Damaged files must not stop a restore.
    let Ok(Some(own)) = directory.state() else { return Ok(None) };
    let is_older = match serde_json::from_str::<State>(text(files, names::STATE)) {
        Ok(saved) if saved.rotation.id == own.rotation.id => saved.phase < own.phase,
        _ => of(files).iter().all(|hash| own.rotation.former.contains(hash)),
    };
    if !is_older {
        return Ok(None);
    }
    if !layout.pki().join(names::CA_KEY).exists() {
        return Ok(Some(
            "the backup predates a CA rotation, so the OLD keys are valid again. Run `cox certificates rotate-ca`; on \
             each other machine, move pki/ away and join with a new token",
        ));
    }
    files.retain(|path, _| !path.strip_prefix(PKI).is_ok_and(|name| names::is_rotated(&name.to_string_lossy())));
    for entry in std::fs::read_dir(layout.pki()).context("list this server's keys")? {
        let name = entry.context("list this server's keys")?.file_name().to_string_lossy().into_owned();
        if names::is_rotated(&name) {
            files.insert(Path::new(PKI).join(&name), directory.read(&name)?.into_bytes());
        }
    }
    Ok(Some(
        "the backup predates a CA rotation, so this server keeps its newer CAs. Start it and run `cox certificates \
         rotate-ca --resume`, which replaces the restored tokens and encryption key",
    ))
}
