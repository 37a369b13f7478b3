//! Copies an image's files into an empty volume.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use kubelet_runtime::files;
use kubelet_runtime::images::{Store, pack_tree, sync_trees};
use kubelet_runtime::rootfs::View;
use kubelet_runtime::syscall::fs::open_in_root;
use parking_lot::Mutex;

use super::Volume;
use crate::error::{During, Result};

const STAGING: &str = ".cox-populating";

/// Containers that are created together must not both find a volume empty.
static POPULATING: Mutex<()> = Mutex::new(());

/// If the volume is empty, gives it the files, owner and mode that the image with these layers has at `destination`.
/// Blocks.
pub fn populate(images: &Store, layers: &[String], destination: &str, volume: &Volume) -> Result<()> {
    // Files are extracted where no container can replace a directory with a link, and then moved. A volume with options
    // has no such place on its file system, so it is populated only for its first user.
    let staging = match volume.options.is_empty() {
        true => volume.path.with_file_name(STAGING),
        false if volume.shared => return Ok(()),
        false => volume.path.join(STAGING),
    };
    let _one_at_a_time = POPULATING.lock();
    let populate = || {
        files::remove(&staging)?;
        #[expect(clippy::disallowed_methods, reason = "a volume may be huge, and one entry suffices")]
        let is_needless = layers.is_empty() || fs::read_dir(&volume.path)?.next().transpose()?.is_some();
        if is_needless {
            return Ok(());
        }
        let view = View::open(&images.directories(layers), None)?;
        let flags = libc::O_RDONLY | libc::O_DIRECTORY;
        let source = match open_in_root(&File::open(view.path())?, Path::new(destination), flags, 0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => File::from(opened?),
        };
        let copied = copy(&source, &staging, &volume.path);
        files::remove(&staging)?;
        copied
    };
    populate().during(format!("copy {destination} from the image to volume {}", volume.name))
}

fn copy(source: &File, staging: &Path, target: &Path) -> anyhow::Result<()> {
    files::private_directory(staging)?;
    let root = PathBuf::from(format!("/proc/self/fd/{}/.", source.as_raw_fd()));
    let (mut reader, writer) = io::pipe()?;
    std::thread::scope(|scope| {
        let packer = scope.spawn(|| {
            let mut out = BufWriter::new(writer);
            pack_tree(&root, Path::new(""), &mut out).and_then(|()| out.flush())
        });
        let extracted = builder::extract_archive(&mut reader, staging);
        io::copy(&mut reader, &mut io::sink())?;
        packer.join().map_err(|_| io::Error::other("the reading thread failed"))??;
        extracted
    })?;
    // A volume that has files is never populated again, so a power cut must not leave them empty.
    let entries = util::fs::list(staging)?;
    if !entries.is_empty() {
        sync_trees(&[staging.to_owned()])?;
    }
    for entry in entries {
        fs::rename(&entry.path, target.join(&entry.name))?;
    }
    let metadata = source.metadata()?;
    chown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    Ok(fs::set_permissions(target, metadata.permissions())?)
}
