//! How large an ext4 file system must be to hold a given amount of data.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

const BLOCK_BYTES: u64 = 4096;
const GROUP_BLOCKS: u64 = 32768;
/// ext4 drops a last group that is hardly larger than its own metadata, and the image would never reach its size.
const MIN_LAST_GROUP_BLOCKS: u64 = 4096;
/// The journal may take only half of a file system.
const MIN_BLOCKS: u64 = 2560;
/// Keeps sizes within a file offset.
const MAX_BYTES: u64 = 1 << 60;

/// The size of an image.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    pub blocks: u64,
    pub journal_mib: u64,
}

impl Layout {
    /// Adds the journal, and a sixteenth for inode tables and the kernel's reserve.
    pub fn of(data_bytes: u64) -> Self {
        let data_bytes = data_bytes.min(MAX_BYTES);
        let journal_mib = (data_bytes >> 27).clamp(4, 128);
        let blocks = (data_bytes + data_bytes / 16 + ((journal_mib + 1) << 20)).div_ceil(BLOCK_BYTES).max(MIN_BLOCKS);
        let last_group = blocks % GROUP_BLOCKS;
        let is_short = blocks > GROUP_BLOCKS && last_group > 0;
        let padding = if is_short { MIN_LAST_GROUP_BLOCKS.saturating_sub(last_group) } else { 0 };
        // Whole pages of up to 64 KiB, to which the tools round down.
        Self { blocks: (blocks + padding).next_multiple_of(16), journal_mib }
    }

    pub fn bytes(self) -> u64 {
        self.blocks * BLOCK_BYTES
    }
}

/// The number of blocks of the file system on a device, from its superblock.
pub fn blocks_of(device: &File) -> io::Result<u64> {
    let field = |offset: u64| {
        let mut bytes = [0; 4];
        device.read_exact_at(&mut bytes, 1024 + offset).map(|()| u64::from(u32::from_le_bytes(bytes)))
    };
    Ok((field(0x150)? << 32) | field(0x4)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_claims_get_larger_images_without_a_short_last_group() {
        let mut previous = 0;
        for bytes in (0..4096).map(|mib| mib << 20).chain([u64::MAX]) {
            let blocks = Layout::of(bytes).blocks;
            assert!(blocks >= previous && Layout::of(bytes).bytes() > bytes.min(MAX_BYTES), "{bytes}");
            assert!(blocks < GROUP_BLOCKS || !(1..MIN_LAST_GROUP_BLOCKS).contains(&(blocks % GROUP_BLOCKS)), "{bytes}");
            previous = blocks;
        }
    }
}
