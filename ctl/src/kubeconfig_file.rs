//! Reads and replaces one kubeconfig file, keeping the fields that this program does not know.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use json::Value;
use util::file::{Durability, Replace, Temporary};

/// The most symbolic links that are followed, as in Linux.
const MAX_LINKS: usize = 40;

/// Whether a file may be at `path`. After an error it may, so that reading it reports the error, and no other file
/// takes its place. A file in a directory that is closed to the user is not theirs.
pub fn may_exist(path: &Path) -> bool {
    util::fs::exists(path).unwrap_or_else(|error| error.kind() != ErrorKind::PermissionDenied)
}

/// Parses the file.
///
/// # Errors
/// It cannot be read, or is not YAML.
pub fn read(path: &Path) -> Result<Value> {
    let bytes = fs::read(path).with_context(|| format!("read {}", path.display()))?;
    let document = api::yaml::parse(&bytes).map_err(|error| anyhow::anyhow!(error.with_column()));
    Ok(document.with_context(|| format!("read {}", path.display()))?.value)
}

/// Replaces the file atomically, with mode 0600. A symbolic link stays a link, and root keeps the file's owner.
///
/// # Errors
/// The file or its directory cannot be written. The old content is then unchanged.
pub fn write(path: &Path, config: &Value) -> Result<()> {
    let path = follow_links(path)?;
    if let Some(parent) = path.parent() {
        util::fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
    }
    let mut temporary = path.clone().into_os_string();
    temporary.push(format!(".{}.tmp", jiff::Timestamp::now().as_nanosecond()));
    let failed = || format!("write {}", path.display());
    let replace = || {
        let staged = Replace::private(Temporary::Exclusive(temporary.into()), Durability::File).stage(&path)?;
        if let Some(old) = util::fs::metadata(&path)?.filter(|_| nix::unistd::geteuid().is_root()) {
            fchown(staged.file(), Some(old.uid()), Some(old.gid()))?;
        }
        staged.file().write_all(api::yaml::to_string(config).as_bytes())?;
        staged.commit()
    };
    replace().with_context(failed)
}

/// Unlike `fs::canonicalize`, also follows a link whose target does not exist yet.
fn follow_links(path: &Path) -> Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let target = match fs::read_link(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::NotFound) => break,
            target => target.with_context(|| format!("inspect {}", path.display()))?,
        };
        path = path.parent().unwrap_or(Path::new("")).join(target);
    }
    Ok(path)
}
