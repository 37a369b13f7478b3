//! `local-path` volumes with an enforced size. Such a volume is a sparse file with an ext4 file system, at the path
//! where other volumes have their directory. That works on any file system, and needs no quota support.
//!
//! An image is mounted only while something uses it, and its loop device goes away with the last mount, so a reboot or
//! a crash leaves nothing to clean up. All functions block.

mod layout;
mod loop_device;
mod mount;

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use layout::Layout;
use loop_device::LoopDevice;

/// Where e2fsprogs is, which a service's `PATH` may lack.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin";

/// The top directory of a volume's files.
pub struct Root {
    path: PathBuf,
    _mount: Option<OwnedFd>,
}

impl Root {
    /// Valid in this process and its children, until `self` is dropped.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn of(device: &LoopDevice) -> io::Result<Self> {
        let mount = mount::detached(device.path())?;
        // The last component makes this a directory for callers that do not follow a final symlink.
        let path = format!("/proc/{}/fd/{}/.", std::process::id(), mount.as_raw_fd()).into();
        Ok(Self { path, _mount: Some(mount) })
    }
}

/// Whether the volume at `path` is an image, and not a directory.
///
/// # Errors
/// The path cannot be inspected.
pub fn is_image(path: &Path) -> io::Result<bool> {
    Ok(util::fs::symlink_metadata(path)?.is_some_and(|metadata| metadata.is_file()))
}

/// Gives access to the files of a volume, whether it is a directory or an image, and whether or not it is in use.
///
/// # Errors
/// It does not exist, or its image cannot be mounted.
pub fn open(path: &Path) -> io::Result<Root> {
    if !fs::symlink_metadata(path)?.is_file() {
        return Ok(Root { path: path.to_owned(), _mount: None });
    }
    Root::of(&LoopDevice::of(path)?)
}

/// Mounts an image on a directory. All mounts of one image share its file system.
///
/// # Errors
/// There is no loop device, or the file system is damaged.
pub fn mount_at(image: &Path, target: &Path) -> io::Result<()> {
    mount::at(LoopDevice::of(image)?.path(), target)
}

/// Where [`convert`] builds an image. Whoever removes a volume also removes this.
pub fn scratch_path(path: &Path) -> PathBuf {
    path.with_extension("converting")
}

/// Replaces a directory with an image that has its files and room for `bytes` in all. An image is left as it is.
/// Whenever this is interrupted, `path` is the complete volume. Calls for one path must not overlap.
///
/// # Errors
/// The files do not fit, or `mkfs.ext4` or a loop device is missing.
pub fn convert(path: &Path, bytes: u64) -> io::Result<()> {
    let scratch = scratch_path(path);
    remove(&scratch)?;
    if fs::symlink_metadata(path)?.is_file() {
        return Ok(());
    }
    let converted = build(&scratch, path, bytes).and_then(|()| {
        renameat2(AT_FDCWD, &scratch, AT_FDCWD, path, RenameFlags::RENAME_EXCHANGE)?;
        path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    });
    // An image that did not replace the directory is useless. A directory must stay until its replacement is durable.
    if converted.is_ok() || matches!(is_image(&scratch), Ok(true)) {
        remove(&scratch)?;
    }
    converted
}

fn build(image: &Path, files: &Path, bytes: u64) -> io::Result<()> {
    let layout = Layout::of(bytes);
    let file = File::options().write(true).create_new(true).mode(0o600).open(image)?;
    file.set_len(layout.bytes())?;
    let mut mkfs = program("mkfs.ext4");
    mkfs.args(["-q", "-F", "-T", "default", "-m", "0", "-b", "4096", "-I", "256", "-i", "8192", "-J"]);
    // A sparse file reads as zeros, so the journal need not be written.
    mkfs.arg(format!("size={}", layout.journal_mib)).args(["-E", "lazy_journal_init=1"]);
    run(mkfs.arg(image), 0)?;
    let root = open(image)?;
    // Databases refuse a data directory that is not empty.
    fs::remove_dir(root.path().join("lost+found"))?;
    run(program("cp").arg("-a").arg(files.join(".")).arg(root.path()), 0)?;
    nix::unistd::syncfs(File::open(root.path())?)?;
    drop(root);
    file.sync_all()
}

/// Grows an image so that it has room for `bytes`. It never shrinks. Calls for one path must not overlap.
///
/// # Errors
/// It is in use on a node without `CAP_SYS_RESOURCE`, or the disk refuses.
pub fn grow(image: &Path, bytes: u64) -> io::Result<()> {
    let layout = Layout::of(bytes);
    let device = LoopDevice::of(image)?;
    if layout::blocks_of(device.file())? >= layout.blocks {
        return Ok(());
    }
    let file = File::options().write(true).open(image)?;
    if file.metadata()?.len() < layout.bytes() {
        file.set_len(layout.bytes())?;
        file.sync_all()?;
    }
    device.refresh_size()?;
    // A statement of its own, so that this mount is gone before the fallback.
    let resized = mount::resize(Root::of(&device)?.path(), layout.blocks);
    match resized {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => grow_unmounted(&device, layout.blocks),
        other => other,
    }
}

fn grow_unmounted(device: &LoopDevice, blocks: u64) -> io::Result<()> {
    if device.is_mounted()? {
        return Err(io::Error::other(
            "this node cannot grow a mounted file system; the volume grows when its Pods restart",
        ));
    }
    // Status 1 means that errors were corrected.
    run(program("e2fsck").args(["-f", "-p"]).arg(device.path()), 1)?;
    run(program("resize2fs").arg(device.path()).arg(blocks.to_string()), 0)?;
    // e2fsck creates it. It stays if it holds anything.
    drop(fs::remove_dir(Root::of(device)?.path().join("lost+found")));
    Ok(())
}

fn program(name: &str) -> Command {
    let mut command = Command::new(name);
    let inherited = std::env::var("PATH").map(|path| format!("{path}:")).unwrap_or_default();
    command.env("PATH", inherited + SYSTEM_PATH).env("LC_ALL", "C").stdin(Stdio::null());
    command
}

fn run(command: &mut Command, highest_good_status: i32) -> io::Result<()> {
    let name = command.get_program().display().to_string();
    let output = command.output().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::other(format!("{name} is not installed; install e2fsprogs on this node")),
        _ => io::Error::other(format!("run {name}: {error}")),
    })?;
    if output.status.code().is_some_and(|code| code <= highest_good_status) {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    if text.contains("No space left on device") {
        return Err(io::Error::other("its files do not fit; request more storage in the claim, or free disk space"));
    }
    Err(io::Error::other(format!("{name}: {}: {}", output.status, text.trim().lines().next().unwrap_or_default())))
}

fn remove(path: &Path) -> io::Result<()> {
    match util::fs::symlink_metadata(path)? {
        Some(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    }
}
