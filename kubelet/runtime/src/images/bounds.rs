//! What an archive may take while it is read: memory for decompression, and room on the disk.

use std::fs::File;
use std::io::{self, Read, Write};

/// Bytes that are written between two looks at what is free.
const STEP: u64 = 1 << 20;
/// What is left free on the disk, so that one archive does not stop all others who write: a twentieth, but no more than
/// this.
const RESERVE: u64 = 1 << 30;
/// The largest window that a zstd frame may ask for, as a power of two: 128 MiB of memory, as `zstd --long` uses.
const ZSTD_WINDOW: u32 = 27;

/// Decompresses zstd with bounded memory.
///
/// # Errors
/// The decoder cannot be made.
pub fn zstd_decoder<'a, R: Read>(stream: R) -> io::Result<zstd::Decoder<'a, io::BufReader<R>>> {
    let mut decoder = zstd::Decoder::new(stream)?;
    decoder.window_log_max(ZSTD_WINDOW)?;
    Ok(decoder)
}

/// Watches what is free on a disk that is written to.
#[derive(Debug)]
pub struct Room {
    /// Any file of the disk.
    on: File,
    unchecked: u64,
}

impl Room {
    pub fn new(on: File) -> Room {
        Room { on, unchecked: 0 }
    }

    fn wrote(&mut self, bytes: usize) -> io::Result<()> {
        self.unchecked += bytes as u64;
        if self.unchecked < STEP {
            return Ok(());
        }
        self.unchecked = 0;
        let disk = nix::sys::statvfs::fstatvfs(&self.on)?;
        let block = disk.fragment_size();
        let reserve = (disk.blocks() * block / 20).min(RESERVE);
        if disk.blocks_available() * block >= reserve {
            return Ok(());
        }
        let text = format!("the disk is full: less than {} MiB would be left free", reserve >> 20);
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// The file, which is written with care.
    pub fn careful<'a>(&'a mut self, file: &'a mut File) -> Careful<'a> {
        Careful { file, room: self }
    }
}

/// A file that is written as long as there is room.
pub struct Careful<'a> {
    file: &'a mut File,
    room: &'a mut Room,
}

impl Write for Careful<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.room.wrote(written)?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
