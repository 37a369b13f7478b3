//! Files as memory. A store keeps where its values are, not their bytes: those stay in the page cache, which the kernel
//! takes back when it needs the room.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use memmap2::{Mmap, UncheckedAdvice};
use parking_lot::Mutex;

/// See [`note_read`].
const RELEASE_EVERY: usize = 4 << 20;

type Maps = Mutex<Vec<Weak<Mmap>>>;

/// Those of all disks, because a pinned value does not know its disk.
static DISKS: Mutex<Vec<Weak<Maps>>> = Mutex::new(Vec::new());

/// The mapped files of one disk.
pub struct Pages {
    maps: Arc<Maps>,
}

impl Default for Pages {
    fn default() -> Self {
        let (maps, mut disks) = (Arc::default(), DISKS.lock());
        disks.retain(|known| known.strong_count() > 0);
        disks.push(Arc::downgrade(&maps));
        Self { maps }
    }
}

/// Counts bytes of values that were read, and releases the touched pages after every few megabytes. Otherwise a list of
/// pinned values, or a snapshot for another member, would make the store's files count as the process's memory.
pub fn note_read(bytes: usize) {
    static READ: AtomicUsize = AtomicUsize::new(0);
    let before = READ.fetch_add(bytes, Ordering::Relaxed);
    if before % RELEASE_EVERY + bytes >= RELEASE_EVERY {
        let disks: Vec<_> = DISKS.lock().iter().filter_map(Weak::upgrade).collect();
        disks.into_iter().for_each(|maps| Pages { maps }.rest());
    }
}

/// What a mapping's slices hold: it goes with the last of them.
struct Owner(Arc<Mmap>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Pages {
    /// Maps a file as it is and will be. `None` where the file system has no such thing.
    pub fn map(&self, file: &File) -> io::Result<Option<Bytes>> {
        if file.metadata()?.len() == 0 {
            return Ok(Some(Bytes::new()));
        }
        // SAFETY: the store's files are its own (mode 0600, below a locked directory) and are never cut short. Of a
        // segment that is still written to only bytes that are complete are looked at, and those never change.
        match unsafe { Mmap::map(file) } {
            Ok(map) => {
                let map = Arc::new(map);
                let mut maps = self.maps.lock();
                maps.retain(|known| known.strong_count() > 0);
                maps.push(Arc::downgrade(&map));
                Ok(Some(Bytes::from_owner(Owner(map))))
            }
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENODEV | libc::EINVAL)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Gives back what was looked at: it counts as the process's memory until then, and comes again from the page
    /// cache.
    pub fn rest(&self) {
        let maps: Vec<_> = self.maps.lock().iter().filter_map(Weak::upgrade).collect();
        for map in maps {
            // SAFETY: pages of a file that is mapped to be read come back with the same content.
            if let Err(error) = unsafe { map.unchecked_advise(UncheckedAdvice::DontNeed) } {
                tracing::debug!(%error, "store: mapped pages stay in memory");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn what_is_written_later_shows_and_outlives_the_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, vec![0; 9000]).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let pages = Pages::default();
        let all = pages.map(&file).unwrap().unwrap();
        file.write_all_at(b"later", 5000).unwrap();
        let later = all.slice(5000..5005);
        drop((all, file));
        std::fs::remove_file(&path).unwrap();
        pages.rest();
        assert_eq!(later, "later");
        drop(later);
        std::fs::write(&path, b"").unwrap();
        assert!(pages.map(&File::open(&path).unwrap()).unwrap().unwrap().is_empty());
        assert_eq!(pages.maps.lock().len(), 1, "an empty file has no pages");
    }
}
