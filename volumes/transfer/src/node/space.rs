//! Keeps an arriving copy from filling the disk so far that the kubelet evicts unrelated Pods.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::Host;

/// The disk is checked each time this many bytes have arrived.
const CHECK_BYTES: usize = 8 << 20;

/// The deleted volumes in a directory of volumes, which give way to a copy. Both functions block.
pub struct DeletedVolumes {
    /// The space that they hold.
    pub bytes: fn(&Path) -> u64,
    /// Waits for erasures that are under way, and erases more until this many bytes are freed.
    pub free: fn(&Path, u64) -> u64,
}

/// How many more bytes the node's volumes can take without causing evictions, once deleted volumes have given way.
pub fn usable(host: &Host) -> io::Result<u64> {
    free(host, (host.deleted.bytes)(&host.storage))
}

/// Whether `bytes` can be written now. Erases deleted volumes if that is what it takes.
pub fn make_room(host: &Host, bytes: u64) -> io::Result<bool> {
    if free(host, 0)? < bytes {
        (host.deleted.free)(&host.storage, 0);
    }
    while free(host, 0)? < bytes {
        if (host.deleted.free)(&host.storage, 1) == 0 {
            return Ok(free(host, 0)? >= bytes);
        }
    }
    Ok(true)
}

/// The free bytes above the eviction threshold, if `more` were free.
fn free(host: &Host, more: u64) -> io::Result<u64> {
    let open = |dir: &Path| {
        let nearest = dir.ancestors().find_map(|path| util::fs::optional(File::open(path)).transpose());
        nearest.unwrap_or_else(|| File::open(dir))
    };
    let storage = open(&host.storage)?;
    let disk = nix::sys::statvfs::fstatvfs(&storage)?;
    // A file system without a size, such as ramfs, reports no blocks at all.
    if disk.blocks() == 0 {
        return Ok(u64::MAX);
    }
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    let is_kubelets = storage.metadata()?.dev() == open(&host.pods)?.metadata()?.dev();
    let reserved = if is_kubelets { (host.eviction_threshold)(bytes(disk.blocks())) } else { 0 };
    Ok(bytes(disk.blocks_available()).saturating_add(more).saturating_sub(reserved))
}

/// Reads a copy, and fails when the [`usable`] space runs out.
pub struct Guarded<'a> {
    input: &'a mut dyn Read,
    host: &'a Host,
    unchecked: usize,
}

impl<'a> Guarded<'a> {
    pub fn new(input: &'a mut dyn Read, host: &'a Host) -> Self {
        Self { input, host, unchecked: 0 }
    }
}

impl Read for Guarded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unchecked >= CHECK_BYTES {
            self.unchecked = 0;
            if !make_room(self.host, CHECK_BYTES as u64)? {
                let why = "the disk is full, or would be so full that Pods are evicted\nhint: free some space";
                return Err(io::Error::new(io::ErrorKind::StorageFull, why));
            }
        }
        self.input.read(buffer).inspect(|read| self.unchecked += read)
    }
}
