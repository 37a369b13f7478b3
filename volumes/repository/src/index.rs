//! Reads where the blobs of a repository are.

use anyhow::{Context as _, Result, ensure};
use rustic_core::repofile::{BlobType, PackId};
use rustic_core::{FileType, Id};
use serde::{Deserialize, Serialize};

use crate::Repository;

/// Of each type. It bounds the memory of a backup to about 2 GiB, and is enough for 512 GiB of databases.
pub const MAX_BLOBS: usize = 32 << 20;
pub const TOO_LARGE: &str = "the repository is too large for its index to be held in memory\nhint: use a further \
    repository for some of the volumes, or a shorter retention";
/// What a blob takes in the header of its pack, without and with compression.
const HEADER_ENTRY_BYTES: [u64; 2] = [37, 41];
/// The encryption of a pack's header, and the field with its length.
const HEADER_OVERHEAD: u64 = 36;

/// An index file. `rustic_core`'s type for it is several times slower to parse.
#[derive(Default, Deserialize, Serialize)]
pub struct IndexFile {
    pub packs: Option<Vec<Pack>>,
}

#[derive(Deserialize, Serialize)]
pub struct Pack {
    pub id: PackId,
    pub blobs: Vec<Blob>,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub struct Blob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobType,
    pub offset: u32,
    /// As it is stored.
    pub length: u32,
    /// Set if it is compressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<std::num::NonZeroU32>,
}

impl Pack {
    fn bytes(&self) -> u64 {
        let entry = |blob: &Blob| HEADER_ENTRY_BYTES[usize::from(blob.uncompressed_length.is_some())];
        self.blobs.iter().map(|blob| u64::from(blob.length) + entry(blob)).sum::<u64>() + HEADER_OVERHEAD
    }
}

/// Visits the packs of the index. Those that are missing or truncated are left out, so that a backup stores their
/// blobs again instead of relying on them.
pub fn for_each_pack(repository: &Repository, visit: &mut dyn FnMut(Pack)) -> Result<()> {
    let (backend, mut blobs) = (&repository.backend, 0);
    // A pack is written before its index, so this order misses none.
    let (files, sizes) = (backend.ids(FileType::Index)?, backend.ids(FileType::Pack)?);
    for id in files.keys() {
        let file = repository.cipher.decrypt_json::<IndexFile>(&backend.require(FileType::Index, id, None)?);
        let file = file.with_context(|| format!("index {id} is damaged\nhint: run `restic rebuild-index` on it"))?;
        for pack in file.packs.into_iter().flatten().filter(|pack| sizes.get(&*pack.id) == Some(&pack.bytes())) {
            blobs += pack.blobs.len();
            // What a backup has filled to its limit must stay readable.
            ensure!(blobs <= 2 * MAX_BLOBS, TOO_LARGE);
            visit(pack);
        }
    }
    Ok(())
}
