//! A snapshot of one volume, and what it records beside the files.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{Id, TreeId};
use serde::{Deserialize, Serialize};

/// What a restore and the retention need to know. It is stored as JSON in the snapshot's description.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Description {
    /// The name of the PersistentVolume, which is also the snapshot's only top directory.
    pub volume: String,
    /// `NAMESPACE/NAME`, if the volume has or had a claim.
    pub claim: Option<String>,
    /// Whether that claim had been deleted, so that another of its name may exist.
    pub is_released: bool,
    /// What is needed to create the claim again.
    pub template: serde_json::Value,
    /// The cluster's fingerprint, the server that saved its backup, and where.
    pub cluster: String,
    pub server: String,
    pub backup: String,
    /// When the copy ended, so it holds nothing newer. The writer sets it.
    pub copied: Option<Timestamp>,
    /// Whether the copy is not of one instant.
    pub is_damaged: bool,
    /// What could not be copied faithfully.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(crate) id: Id,
    pub(crate) tree: TreeId,
    /// The time of the cluster backup.
    pub time: Timestamp,
    pub description: Description,
}

impl Snapshot {
    /// `None` for a snapshot that another program took.
    pub(crate) fn of(id: Id, file: &SnapshotFile) -> Option<Self> {
        let description = serde_json::from_str(file.description.as_ref()?).ok()?;
        Some(Self { id, tree: file.tree, time: file.time.timestamp(), description })
    }

    /// The full ID, in hex.
    pub fn id(&self) -> String {
        self.id.to_hex().as_str().to_owned()
    }
}

/// The tags are for `restic snapshots`, which does not show a description.
pub fn file(tree: TreeId, time: Timestamp, description: &Description) -> anyhow::Result<SnapshotFile> {
    let mut file = SnapshotFile {
        time: time.to_zoned(TimeZone::UTC),
        program_version: concat!("cox ", env!("CARGO_PKG_VERSION")).to_owned(),
        tree,
        hostname: description.server.clone(),
        description: Some(serde_json::to_string(description)?),
        ..SnapshotFile::default()
    };
    file.paths.add(format!("/{}", description.volume));
    let tags = description.claim.iter().cloned().chain(description.is_damaged.then(|| "damaged".to_owned()));
    tags.for_each(|tag| file.tags.add(tag));
    Ok(file)
}
