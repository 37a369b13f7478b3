//! Images as volumes: mounted in the container's own mount namespace, so that they go with it.

use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::Mode;

use super::protocol::ImageTree;
use super::users;
use crate::syscall::mount;

/// Shows each image, or the part of it that is asked for. With the Pod's own users, its files belong to them.
pub fn show(trees: &[ImageTree], users: Option<&OwnedFd>) -> Result<(), String> {
    trees.iter().try_for_each(|tree| {
        one(tree, users).map_err(|why| format!("failed to mount image volume at {}: {why}", tree.directory.display()))
    })
}

fn one(tree: &ImageTree, users: Option<&OwnedFd>) -> Result<(), String> {
    let shown = tree.directory.join(ImageTree::SHOWN);
    let lower = match users {
        Some(users) => users::layers(&tree.lower, &tree.directory.join("layers"), users)?,
        None => tree.lower.clone(),
    };
    if tree.sub_path.is_empty() {
        return mount::layers(&lower, &shown).map_err(|error| error.to_string());
    }
    let whole = tree.directory.join("whole");
    util::fs::create_dir_all(&whole).map_err(|error| format!("make its directory: {error}"))?;
    mount::layers(&lower, &whole).map_err(|error| error.to_string())?;
    let part = inside(&whole, &tree.sub_path).map_err(|error| format!("find {:?} in it: {error}", tree.sub_path))?;
    if !fs::metadata(format!("/proc/self/fd/{}", part.as_raw_fd())).is_ok_and(|found| found.is_dir()) {
        fs::remove_dir(&shown)
            .and_then(|()| fs::write(&shown, ""))
            .map_err(|error| format!("make a file to mount it on: {error}"))?;
    }
    mount::clone_file(&part).and_then(|part| mount::attach_tree(&part, &shown)).map_err(|error| error.to_string())
}

/// A path of the image. Its links lead nowhere outside of it.
fn inside(whole: &Path, path: &str) -> nix::Result<OwnedFd> {
    let root = nix::fcntl::open(whole, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    openat2(&root, path, how)
}
