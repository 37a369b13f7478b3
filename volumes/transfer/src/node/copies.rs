//! A node's copies of one volume: receiving one, and keeping or removing it when its transfer is decided. All calls
//! block.
//!
//! Both copies of a transfer are marked with its ID, and only a copy with the right mark is ever removed. So a late or
//! repeated request cannot remove what another transfer has put there.

use std::fs;
use std::io::Read;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use util::file::{Durability, Replace, Temporary, sync_parent};
use volume_copy::{MOUNTS, Mirror};

use super::Host;
use crate::archive::{Inventory, Unpacker, read_volume};

/// The directory in `storage/` for marks and incomplete copies.
const WORK: &str = ".transfers";
const PROBES: usize = 4;
const PROBE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub struct Copies<'a> {
    pub host: &'a Host,
    pub volume: &'a str,
    /// The transfer's ID.
    pub id: &'a str,
}

impl Copies<'_> {
    pub fn path(&self) -> PathBuf {
        self.host.storage.join(self.volume)
    }

    fn work(&self, suffix: &str) -> PathBuf {
        self.host.storage.join(WORK).join(format!("{}.{suffix}", self.volume))
    }

    /// Fails if the transfer has ended on this node.
    pub fn check(&self) -> Result<()> {
        self.host.memory.check(self.volume, self.id)
    }

    /// How the volume's disk has failed, if it has. A cached directory can still be read then, but not changed.
    pub fn disk_failure(&self) -> Option<String> {
        use nix::libc::{EIO, ENODEV, ENXIO, EROFS, EUCLEAN};
        let mut failure = None;
        // One failed call is no dead disk.
        for _ in 0..PROBES {
            std::thread::sleep(if failure.is_some() { PROBE_PAUSE } else { Duration::ZERO });
            let error = fs::File::open(self.path()).map_or_else(
                |error| error,
                |volume| {
                    // SAFETY: the name is a C string. No file has that attribute, so this fails, and writes nothing.
                    unsafe { nix::libc::fremovexattr(volume.as_raw_fd(), c"user.coxswain.probe".as_ptr()) };
                    std::io::Error::last_os_error()
                },
            );
            [EIO, ENODEV, ENXIO, EROFS, EUCLEAN].contains(&error.raw_os_error()?).then_some(())?;
            failure = Some(format!("the disk of {} has failed: {error}", self.path().display()));
        }
        failure
    }

    fn exists(&self) -> Result<bool> {
        Ok(util::fs::symlink_metadata(self.path())?.is_some())
    }

    /// Whether a Pod has the volume mounted, even one that the API no longer has.
    pub fn is_mounted(&self) -> Result<bool> {
        let own = util::fs::metadata(self.path())?.map(|own| (own.dev(), own.ino()));
        for pod in util::fs::list(&self.host.pods)? {
            let point = pod.path.join(MOUNTS).join(self.volume);
            // After a reboot the directory is there with nothing mounted on it.
            if let Some(it) = util::fs::metadata(&point)?
                && let Some(parent) = util::fs::metadata(point.join(".."))?
                && (Some((it.dev(), it.ino())) == own || it.dev() != parent.dev())
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes the node's copy part of this transfer.
    pub fn mark(&self) -> Result<()> {
        self.check()?;
        let path = self.work("id");
        create_private(&self.host.storage.join(WORK))?;
        let replace = Replace::private(Temporary::Reused(self.work("id-new")), Durability::FileAndDirectory);
        replace.write(&path, self.id.as_bytes()).with_context(|| format!("write {}", path.display()))
    }

    pub fn is_marked(&self) -> Result<bool> {
        Ok(util::fs::read(self.work("id"))?.is_some_and(|id| id == self.id.as_bytes()))
    }

    /// Extracts an archive of the volume `name` beside this one, and syncs it. Returns how many extended attributes
    /// could not be set.
    pub fn stage(&self, name: &str, archive: &mut dyn Read) -> Result<usize> {
        self.clean()?;
        create_private(&self.work("new"))?;
        let mut unpacker = Unpacker::new(&self.work("new"))?;
        read_volume(archive, name, &mut unpacker)?;
        unpacker.finish().context("write the copy to the disk")
    }

    /// As [`Self::stage`], from a mirror.
    pub fn stage_from(&self, mirror: &Mirror) -> Result<usize> {
        (self.host.remove_tree)(&self.work("new"))?;
        create_private(&self.work("new"))?;
        mirror.build(self.volume, &self.work("new"))
    }

    /// Fails unless the staged files have this [`Inventory::checksum`].
    pub fn verify(&self, name: &str, checksum: u64) -> Result<()> {
        let found = Inventory::of(&self.work("new"), name)?.checksum();
        ensure!(u64::from(found) == checksum, "the copy's names, sizes, owners or modes differ from the original's");
        Ok(())
    }

    /// Puts the staged copy in place. Returns where an earlier one went.
    pub fn install(&self) -> Result<Option<PathBuf>> {
        ensure!(!self.is_mounted()?, "a Pod still has the volume mounted");
        self.check()?;
        // The rename replaces an empty directory in one step.
        let aside = if is_empty_directory(&self.path())? { None } else { self.move_aside()? };
        (self.host.fault_point)("volume moved aside");
        self.mark()?;
        rename(&self.work("new").join(self.volume), &self.path())?;
        Ok(aside)
    }

    /// Whether an earlier attempt of this transfer has put its copy in place, and that is on the disk.
    pub fn is_installed(&self) -> Result<bool> {
        // An empty directory may be the one that the copy was to replace.
        if !self.is_marked()? || !self.exists()? || is_empty_directory(&self.path())? {
            return Ok(false);
        }
        sync_parent(&self.path()).with_context(|| format!("sync {}", self.host.storage.display()))?;
        Ok(true)
    }

    /// Gives the staged copy of `original` this volume's name, unless an earlier attempt has done that.
    pub fn install_clone(&self, original: &str) -> Result<()> {
        if self.exists()? { Ok(()) } else { rename(&self.work("new").join(original), &self.path()) }
    }

    /// Ends the transfer on the node whose copy stays. Puts the data back if [`Self::install`] was interrupted after
    /// moving it aside. Unless `is_alone`, it fails if there is no copy, so that the caller keeps the other one.
    pub fn keep(&self, is_alone: bool) -> Result<()> {
        ensure!(is_alone || self.exists()?, "{} does not exist", self.path().display());
        self.clean()?;
        if self.is_marked()? {
            let (storage, suffix) = (&self.host.storage, format!("Z-{:.4}", self.id));
            let dirs = util::fs::list(storage)?
                .into_iter()
                .map(|it| it.path)
                .filter(|it| it.to_string_lossy().ends_with(&suffix));
            if let Some(dir) = dirs.max() {
                if !self.exists()? && util::fs::exists(dir.join(self.volume))? {
                    rename(&dir.join(self.volume), &self.path())?;
                }
                // This fails, as it should, if the directory still holds replaced data.
                drop(fs::remove_dir(dir));
            }
        }
        self.unmark()
    }

    /// Ends the transfer on the other node. With `keeps_data` the copy is moved aside, and its new place is returned.
    pub fn discard(&self, keeps_data: bool) -> Result<Option<PathBuf>> {
        self.clean()?;
        let mut aside = None;
        if self.is_marked()? && self.exists()? {
            ensure!(!self.is_mounted()?, "a Pod still has the volume mounted");
            if keeps_data {
                aside = self.move_aside()?;
            } else {
                // A half-removed copy must not have the volume's name.
                rename(&self.path(), &self.work("old"))?;
                self.clean()?;
            }
        }
        self.unmark().map(|()| aside)
    }

    /// Removes incomplete copies. Release 0.5 kept the mirror of a move here too.
    pub fn clean(&self) -> Result<()> {
        ["new", "old", "id-new", "mirror"]
            .iter()
            .try_for_each(|suffix| Ok((self.host.remove_tree)(&self.work(suffix))?))
    }

    fn unmark(&self) -> Result<()> {
        let path = self.work("id");
        if self.is_marked()? {
            let removed = fs::remove_file(&path).and_then(|()| sync_parent(&path));
            removed.with_context(|| format!("remove {}", path.display()))?;
        }
        Ok(())
    }

    /// Where the volume's data was last set aside on this node, if that is still there.
    pub fn last_aside(&self) -> Result<Option<PathBuf>> {
        for entry in util::fs::list(&self.host.storage)?.into_iter().rev() {
            let path = entry.path.join(self.volume);
            if entry.name.as_encoded_bytes().starts_with(b"replaced-") && util::fs::exists(&path)? {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    fn move_aside(&self) -> Result<Option<PathBuf>> {
        // An empty directory is not worth keeping.
        if !self.exists()? || fs::remove_dir(self.path()).is_ok() {
            return Ok(None);
        }
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        let dir = self.host.storage.join(format!("replaced-{time}-{:.4}", self.id));
        create_private(&dir)?;
        rename(&self.path(), &dir.join(self.volume))?;
        Ok(Some(dir.join(self.volume)))
    }
}

#[expect(clippy::disallowed_methods, reason = "a volume's directory can have any size")]
fn is_empty_directory(path: &Path) -> Result<bool> {
    let first = || fs::read_dir(path)?.next().transpose();
    Ok(util::fs::symlink_metadata(path)?.is_some_and(|found| found.is_dir())
        && first().with_context(|| format!("list {}", path.display()))?.is_none())
}

fn create_private(dir: &Path) -> Result<()> {
    let created = util::fs::create_dir_all_with_mode(dir, 0o700).and_then(|()| sync_parent(dir));
    created.with_context(|| format!("create {}", dir.display()))
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    let renamed = fs::rename(from, to).and_then(|()| sync_parent(to)).and_then(|()| sync_parent(from));
    renamed.with_context(|| format!("move {} to {}", from.display(), to.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::*;
    use crate::archive::{Writer, pack};

    struct NoPods;

    impl crate::node::Pods for NoPods {
        fn pause<'a>(&'a self, _: &'a [String]) -> Result<Box<dyn volume_copy::Pause + 'a>> {
            anyhow::bail!("no Pods")
        }
    }

    fn host(dir: &Path) -> Host {
        Host {
            storage: dir.join("storage"),
            pods: dir.join("pods"),
            pods_control: Box::new(NoPods),
            eviction_threshold: Box::new(|_| 0),
            deleted: super::super::DeletedVolumes { bytes: |_| 0, free: |_, _| 0 },
            peer_tls: Box::new(|| anyhow::bail!("no TLS")),
            remove_tree: |path| if path.exists() { fs::remove_dir_all(path) } else { Ok(()) },
            fault_point: |_| (),
            memory: std::sync::Arc::default(),
        }
    }

    fn receive(host: &Host, id: &str, content: &str) -> Option<PathBuf> {
        let (source, mut archive) = (tempfile::tempdir().unwrap(), Vec::new());
        fs::create_dir(source.path().join("pvc-1")).unwrap();
        fs::write(source.path().join("pvc-1/file"), content).unwrap();
        pack(source.path(), "pvc-1", &mut Writer::new(&mut archive)).unwrap();
        let copies = Copies { host, volume: "pvc-1", id };
        copies.stage("pvc-1", &mut &archive[..]).unwrap();
        let checksum = u64::from(Inventory::of(source.path(), "pvc-1").unwrap().checksum());
        assert!(copies.verify("pvc-1", checksum).is_ok() && copies.verify("pvc-1", checksum ^ 1).is_err());
        copies.install().unwrap()
    }

    #[test]
    fn a_copy_stops_at_the_eviction_threshold() {
        let dir = tempfile::tempdir().unwrap();
        let copy = |host: &Host| {
            let mut input = std::io::repeat(0).take(64 << 20);
            std::io::copy(&mut super::super::space::Guarded::new(&mut input, host), &mut std::io::sink())
        };
        assert!(copy(&host(dir.path())).is_ok());
        let error = copy(&Host { eviction_threshold: Box::new(|size| size), ..host(dir.path()) }).unwrap_err();
        assert!(error.to_string().contains("evict"), "{error}");
        let deleted = super::super::DeletedVolumes { bytes: |_| u64::MAX, free: |_, _| 0 };
        let full = Host { eviction_threshold: Box::new(|size| size), deleted, ..host(dir.path()) };
        assert!(super::super::space::usable(&full).unwrap() > 0, "deleted volumes would give way");
    }

    #[test]
    fn only_the_copy_of_an_undecided_transfer_can_be_discarded() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path());
        let of = |id| Copies { host: &host, volume: "pvc-1", id };
        let content = || fs::read_to_string(host.storage.join("pvc-1/file")).ok();
        assert!(of("a").keep(false).is_err());
        assert_eq!(receive(&host, "a", "first"), None);
        let aside = receive(&host, "b", "second").unwrap();
        assert_eq!(fs::read_to_string(aside.join("file")).unwrap(), "first");
        of("a").discard(false).unwrap();
        of("b").keep(false).unwrap();
        of("b").discard(false).unwrap();
        assert_eq!(content().as_deref(), Some("second"));
        of("c").mark().unwrap();
        of("c").discard(false).unwrap();
        assert_eq!(content(), None);
        assert_eq!(fs::read_dir(host.storage.join(WORK)).unwrap().count(), 0);
    }

    #[test]
    fn only_the_copy_of_this_transfer_counts_as_installed() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path());
        let of = |id| Copies { host: &host, volume: "pvc-1", id };
        fs::create_dir_all(of("a").path()).unwrap();
        of("a").mark().unwrap();
        assert!(!of("a").is_installed().unwrap());
        receive(&host, "a", "first");
        assert!(of("a").is_installed().unwrap() && !of("b").is_installed().unwrap());
    }

    #[test]
    fn a_transfer_that_has_ended_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path());
        receive(&host, "a", "first");
        let late = Copies { host: &host, volume: "pvc-1", id: "late" };
        fs::create_dir_all(late.work("new").join("pvc-1")).unwrap();
        host.memory.end("pvc-1", "late");
        assert!(late.mark().is_err() && late.install().is_err());
        assert_eq!(fs::read_to_string(host.storage.join("pvc-1/file")).unwrap(), "first");
    }

    #[test]
    fn a_copy_stays_while_the_pods_cannot_be_listed() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path());
        receive(&host, "a", "first");
        std::os::unix::fs::symlink(&host.pods, &host.pods).unwrap();
        assert!(Copies { host: &host, volume: "pvc-1", id: "a" }.discard(false).is_err());
        assert!(volume_copy::mounted_by(&host.pods, "pvc-1").is_err());
        assert_eq!(fs::read_to_string(host.storage.join("pvc-1/file")).unwrap(), "first");
    }
}
