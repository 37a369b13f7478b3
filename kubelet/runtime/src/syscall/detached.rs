//! Mounts that are in no namespace, and so end with their last descriptor, even after a crash.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::Mode;
use nix::sys::statvfs::{FsFlags, fstatvfs};

use super::mount::{self, FSCONFIG_CMD_CREATE, FSCONFIG_SET_FLAG, config, config_string};

/// These features store a change as a reference into the lower layers, which an image layer cannot express.
const DISABLED_FEATURES: [&CStr; 3] = [c"redirect_dir", c"metacopy", c"index"];

struct Writable {
    upper: PathBuf,
    work: PathBuf,
    durable: bool,
}

impl Writable {
    fn prepare(directory: &Path, durable: bool) -> io::Result<Self> {
        let work = directory.join("work");
        // A volatile mount leaves a marker that refuses the next mount.
        crate::files::remove(&work.join("work/incompat"))?;
        Ok(Self { upper: directory.join("upper"), work, durable })
    }
}

/// Runs `work` on a new thread that has its own root and working directory. The thread ends with it.
pub fn on_own_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            unshare(CloneFlags::CLONE_FS)?;
            work()
        })?;
        thread.join().map_err(|_| io::Error::other("the operation was interrupted"))?
    })
}

/// Runs `work` in a temporary mount namespace from which no mount propagates.
pub fn in_private_namespace<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_own_thread(|| {
        unshare(CloneFlags::CLONE_NEWNS)?;
        nix::mount::mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        work()
    })
}

/// An overlay of `lower`, topmost first. `writable` holds `upper/` and `work/`; without it, two layers are needed.
///
/// Unless it is `durable`, the mount ignores `fsync`, and unmounting does not sync the whole file system below it.
pub fn overlay(lower: &[PathBuf], writable: Option<&Path>, durable: bool) -> io::Result<OwnedFd> {
    let writable = writable.map(|directory| Writable::prepare(directory, durable)).transpose()?;
    try_overlay_by_layer(lower, writable.as_ref())?.map_or_else(|| overlay_by_options(lower, writable.as_ref()), Ok)
}

/// As [`overlay`], but mounted on `target`. It starts no thread, which would count against a container's process limit.
pub fn overlay_at(lower: &[PathBuf], writable: &Path, durable: bool, target: &Path) -> io::Result<()> {
    let writable = Writable::prepare(writable, durable)?;
    Ok(match try_overlay_by_layer(lower, Some(&writable))? {
        Some(tree) => mount::attach_tree(&tree, target),
        None => mount::overlay_of(lower, &writable_options(&writable), target, MsFlags::empty()),
    }?)
}

/// Returns `None` if the kernel lacks `lowerdir+`, or a path is too long for it.
fn try_overlay_by_layer(lower: &[PathBuf], writable: Option<&Writable>) -> nix::Result<Option<OwnedFd>> {
    if !mount::kernel_is_at_least((6, 5)) {
        return Ok(None);
    }
    match overlay_by_layer(lower, writable) {
        Err(Errno::EINVAL) => Ok(None),
        other => other.map(Some),
    }
}

fn overlay_by_layer(lower: &[PathBuf], writable: Option<&Writable>) -> nix::Result<OwnedFd> {
    let context = open_context(c"overlay")?;
    for layer in lower {
        config_string(&context, c"lowerdir+", layer)?;
    }
    if let Some(Writable { upper, work, durable }) = writable {
        config_string(&context, c"upperdir", upper)?;
        config_string(&context, c"workdir", work)?;
        if !durable {
            config(&context, FSCONFIG_SET_FLAG, Some(c"volatile"), None)?;
        }
        for feature in DISABLED_FEATURES {
            config_string(&context, feature, Path::new("off"))?;
        }
    }
    create(&context)
}

fn overlay_by_options(lower: &[PathBuf], writable: Option<&Writable>) -> io::Result<OwnedFd> {
    let target = lower.first().ok_or(Errno::EINVAL)?;
    in_private_namespace(|| {
        mount::overlay_of(lower, &writable.map(writable_options).unwrap_or_default(), target, MsFlags::empty())?;
        Ok(mount::clone_tree(target)?)
    })
}

fn writable_options(Writable { upper, work, durable }: &Writable) -> String {
    let features = DISABLED_FEATURES.map(|feature| format!("{}=off", feature.to_string_lossy())).join(",");
    let volatile = if *durable { "" } else { ",volatile" };
    format!(",upperdir={},workdir={}{volatile},{features}", upper.display(), work.display())
}

/// A bind mount of `path` inside `root`. No symbolic link leads out of `root`, even if it changes meanwhile.
pub fn subpath(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    let opened = super::fs::open_in_root(&std::fs::File::open(root)?, path, libc::O_PATH, 0)?;
    Ok(mount::clone_file(&opened)?)
}

/// A bind mount of `source`, with the mounts below it if `is_recursive`. Its top mount gets these `MOUNT_ATTR_*`.
pub fn bind(source: &Path, is_recursive: bool, attributes: u64) -> io::Result<OwnedFd> {
    // A link such as /proc/1/root leads into another mount namespace, whose mounts cannot be cloned.
    let resolved = source.starts_with("/proc").then(|| source.canonicalize()).transpose()?;
    let source = resolved.as_deref().unwrap_or(source);
    let tree = if is_recursive {
        mount::clone_tree(source)?
    } else {
        mount::clone_file(&nix::fcntl::open(source, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?)?
    };
    if attributes != 0 {
        set_attributes(&tree, attributes, 0)?;
    }
    Ok(tree)
}

/// Makes a tree receive the mounts and unmounts below its source, and send none back.
pub fn receive_only(tree: &OwnedFd) -> nix::Result<()> {
    let attributes = libc::mount_attr { attr_set: 0, attr_clr: 0, propagation: libc::MS_SLAVE, userns_fd: 0 };
    mount_setattr(tree, attributes, libc::AT_RECURSIVE)
}

/// Makes a tree neither receive mounts and unmounts from its source, nor send any.
pub fn isolate(tree: &OwnedFd) -> nix::Result<()> {
    let attributes = libc::mount_attr { attr_set: 0, attr_clr: 0, propagation: libc::MS_PRIVATE, userns_fd: 0 };
    mount_setattr(tree, attributes, libc::AT_RECURSIVE)
}

fn set_attributes(tree: &OwnedFd, attr_set: u64, flags: libc::c_int) -> nix::Result<()> {
    mount_setattr(tree, libc::mount_attr { attr_set, attr_clr: 0, propagation: 0, userns_fd: 0 }, flags)
}

fn mount_setattr(tree: &OwnedFd, attributes: libc::mount_attr, flags: libc::c_int) -> nix::Result<()> {
    let (flags, size) = (libc::AT_EMPTY_PATH | flags, size_of::<libc::mount_attr>());
    // SAFETY: the string and the structure outlive the call.
    let result =
        unsafe { libc::syscall(libc::SYS_mount_setattr, tree.as_raw_fd(), c"".as_ptr(), flags, &attributes, size) };
    Errno::result(result).map(drop)
}

/// An empty tmpfs.
pub fn empty() -> nix::Result<OwnedFd> {
    let context = open_context(c"tmpfs")?;
    config_string(&context, c"mode", Path::new("755"))?;
    create(&context)
}

fn open_context(kind: &CStr) -> nix::Result<OwnedFd> {
    // SAFETY: a C string and flags.
    let raw = Errno::result(unsafe { libc::syscall(libc::SYS_fsopen, kind.as_ptr(), mount::FSOPEN_CLOEXEC) })?;
    // SAFETY: fsopen returned a new descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(raw as i32) })
}

fn create(context: &OwnedFd) -> nix::Result<OwnedFd> {
    config(context, FSCONFIG_CMD_CREATE, None, None)?;
    // SAFETY: a descriptor and flags.
    let raw = unsafe { libc::syscall(libc::SYS_fsmount, context.as_raw_fd(), mount::FSMOUNT_CLOEXEC, 0) };
    // SAFETY: fsmount returned a new descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(Errno::result(raw)? as i32) })
}

/// Forbids opening devices in a tree of mounts, and optionally writing. Returns false on Linux 5.11, which cannot.
pub fn restrict(tree: &OwnedFd, read_only: bool) -> nix::Result<bool> {
    let attr_set = libc::MOUNT_ATTR_NODEV | if read_only { libc::MOUNT_ATTR_RDONLY } else { 0 };
    match set_attributes(tree, attr_set, libc::AT_RECURSIVE) {
        Err(Errno::ENOSYS) => Ok(false),
        other => other.map(|()| true),
    }
}

/// As [`restrict`], for a tree that is attached in this thread's namespace. Linux 5.11 restricts only its top mount.
pub fn restrict_attached(tree: &OwnedFd, read_only: bool) -> nix::Result<()> {
    if restrict(tree, read_only)? {
        return Ok(());
    }
    let was_read_only = fstatvfs(tree)?.flags().contains(FsFlags::ST_RDONLY);
    let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_NODEV;
    flags.set(MsFlags::MS_RDONLY, read_only || was_read_only);
    let path = format!("/proc/self/fd/{}", tree.as_raw_fd());
    nix::mount::mount(None::<&str>, path.as_str(), None::<&str>, flags, None::<&str>)
}

/// Mounts a detached tree on an open file or directory.
pub fn attach_at(tree: &OwnedFd, target: &OwnedFd) -> nix::Result<()> {
    let (empty, flags) = (c"".as_ptr(), libc::MOVE_MOUNT_F_EMPTY_PATH | libc::MOVE_MOUNT_T_EMPTY_PATH);
    // SAFETY: descriptors, empty strings and flags.
    let result =
        unsafe { libc::syscall(libc::SYS_move_mount, tree.as_raw_fd(), empty, target.as_raw_fd(), empty, flags) };
    Errno::result(result).map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn the_fallback_for_older_kernels_gives_a_detached_overlay() {
        let directory = tempfile::tempdir().unwrap();
        let [lower, upper, work] = ["lower", "upper", "work"].map(|name| directory.path().join(name));
        [&lower, &upper, &work].iter().for_each(|path| std::fs::create_dir(path).unwrap());
        std::fs::write(lower.join("old"), "1").unwrap();
        let mount = overlay_by_options(
            std::slice::from_ref(&lower),
            Some(&Writable { upper: upper.clone(), work, durable: false }),
        )
        .unwrap();
        let root = PathBuf::from(format!("/proc/self/fd/{}", mount.as_raw_fd()));
        std::fs::copy(root.join("old"), root.join("new")).unwrap();
        assert!(upper.join("new").exists() && !lower.join("new").exists());
    }
}
