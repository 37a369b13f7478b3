//! Keeps a backup's content from filling the host's disk, on which the original may run.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;

/// The smaller of these stays free. A kubelet evicts Pods at 5% or 4 GiB by default.
const RESERVED_PERCENT: u64 = 6;
const RESERVED_BYTES: u64 = 5 << 30;
/// The input is compressed, so a small read can become a large write.
const MAX_READ_BYTES: usize = 16 << 10;

/// Fails unless `bytes` more fit on the disk of `dir`, which need not exist yet.
pub fn check(dir: &Path, bytes: u64) -> io::Result<()> {
    let mut existing =
        dir.ancestors().filter_map(|path| util::fs::exists(path).map(|it| it.then_some(path)).transpose());
    let disk = statvfs(existing.next().transpose()?.unwrap_or(Path::new(".")))?;
    let [size, free] = [disk.blocks(), disk.blocks_available()].map(|it| it.saturating_mul(disk.fragment_size()));
    let reserved = (size / 100 * RESERVED_PERCENT).min(RESERVED_BYTES);
    // A file system without a size, such as ramfs, reports no blocks at all.
    if size == 0 || free >= reserved.saturating_add(bytes) {
        return Ok(());
    }
    let message = format!(
        "less than {} would stay free in {}, and nodes evict Pods from a full disk\n\
         hint: free some space, or choose another disk with --data-dir",
        util::size::display(reserved),
        dir.display()
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

/// Reads a backup while the disk of `dir` has room. A backup does not state the size of its content.
pub struct Guarded<R> {
    pub input: R,
    pub dir: PathBuf,
}

impl<R: Read> Read for Guarded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check(&self.dir, 0)?;
        let length = buffer.len().min(MAX_READ_BYTES);
        self.input.read(&mut buffer[..length])
    }
}
