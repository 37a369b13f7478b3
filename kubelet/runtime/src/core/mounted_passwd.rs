//! The `/etc/passwd` that a volume puts over the image's. Pods mount one to give their user ID a home directory.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use super::processes::read_user_file;
use crate::cri::Mount;

/// The file's content, which is empty if the volume has none. `None` if no volume of the node covers that path.
pub(super) fn read(mounts: &[Mount]) -> io::Result<Option<String>> {
    let passwd = Path::new("/etc/passwd");
    let covering = mounts.iter().filter(|mount| !mount.host_path.is_empty()).filter_map(|mount| {
        let rest = passwd.strip_prefix(Path::new("/").join(&mount.container_path)).ok()?;
        Some((Path::new(&mount.host_path), rest))
    });
    let Some((source, rest)) = covering.min_by_key(|(_, rest)| rest.components().count()) else { return Ok(None) };
    let read = || {
        let is_file = rest.as_os_str().is_empty();
        let (root, path) = if is_file { (source.parent()?, Path::new(source.file_name()?)) } else { (source, rest) };
        // Opening a pipe would block.
        match File::options().read(true).custom_flags(libc::O_DIRECTORY).open(root) {
            Ok(root) => Some(read_user_file(&root, path)),
            Err(error) => crate::transient::is_transient(&error).then_some(Err(error)),
        }
    };
    read().unwrap_or(Ok(String::new())).map(Some)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_innermost_mount_counts_and_links_stay_inside_it() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("file"), "own").unwrap();
        std::os::unix::fs::symlink("/etc/passwd", root.path().join("passwd")).unwrap();
        let mount = |at: &str, name: &str| Mount {
            container_path: at.to_owned(),
            host_path: root.path().join(name).to_string_lossy().into_owned(),
            ..Mount::default()
        };
        assert_eq!(read(&[mount("/etc/passwd.d", "")]).unwrap(), None);
        assert_eq!(read(&[mount("/etc", "")]).unwrap().as_deref(), Some(""));
        assert_eq!(read(&[mount("/etc/passwd", "file"), mount("/etc", "")]).unwrap().as_deref(), Some("own"));
    }
}
