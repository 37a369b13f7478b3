//! The entry point for fuzzing what a feed reads from a mirror. [`Mirror`](crate::Mirror) reads the other direction.

use anyhow::Result;
use volume_archive::Data;

use crate::blocks::Hasher;
use crate::tracker::MAX_MEMORY;

/// Reads a mirror's list of hashes, and adapts each file's to a size of `bytes`, as a feed's first round does. Returns
/// the memory that each then takes.
pub fn basis(mut input: &[u8], bytes: u64) -> Result<Vec<usize>> {
    let (hasher, data) = (Hasher::new(bytes)?, Data { size: bytes, extents: Vec::new(), hides_holes: false });
    let files = crate::basis::read(&mut input)?.files.into_values();
    Ok(files.filter_map(|mut file| file.resize(&data, &hasher, MAX_MEMORY).map(|_| file.memory())).collect())
}
