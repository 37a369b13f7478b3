//! Lists what `storage/` holds, so that a server can tell which of it no claim uses. All calls block.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use volume_api::{DELETED_DIRECTORY, Inventory, standby};

use crate::deleted;

const MAX_PATHS: usize = 20_000;

fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(util::fs::list(directory)?.into_iter().map(|entry| entry.path).collect())
}

/// False only for a directory that is known to be empty.
#[expect(clippy::disallowed_methods, reason = "a volume's directory can have any size")]
fn holds_data(path: &Path) -> bool {
    fs::read_dir(path).map_or(true, |mut entries| entries.next().is_some())
}

/// Fails rather than leave out what it cannot read.
pub(crate) fn read(storage: &Path) -> io::Result<Inventory> {
    let mut paths = Vec::new();
    for path in children(storage)?.into_iter().take(MAX_PATHS) {
        match path.file_name().unwrap_or_default().to_string_lossy().as_ref() {
            // Temporary copies are removed by what made them.
            "lost+found" | ".copies" => {}
            DELETED_DIRECTORY => paths.extend(deleted::remains(storage)?),
            standby::DIRECTORY => paths.extend(children(&path)?),
            ".transfers" => {
                paths.extend(children(&path)?.into_iter().filter(|it| it.extension().is_none_or(|it| it != "id")));
            }
            name if name.starts_with("replaced-") && util::fs::is_dir(&path)? => paths.extend(children(&path)?),
            _ => paths.push(path),
        }
    }
    let relative = |path: &PathBuf| Some(path.strip_prefix(storage).ok()?.to_string_lossy().into_owned());
    let paths = paths.iter().filter(|path| holds_data(path)).filter_map(relative).take(MAX_PATHS).collect();
    Ok(Inventory { storage: storage.to_string_lossy().into_owned(), deleted: deleted::list(storage)?, paths })
}

/// The disk space of a deleted volume, or of one of [`Inventory::paths`].
pub(crate) fn size(storage: &Path, path: &str) -> Result<u64, String> {
    let parts: Vec<Component<'_>> = Path::new(path).components().collect();
    // A volume's content is its Pods', and may link to anywhere.
    let is_listed = match parts[..] {
        [Component::Normal(_)] => true,
        [Component::Normal(parent), Component::Normal(_)] => !parent.as_encoded_bytes().starts_with(b"pvc-"),
        _ => false,
    };
    if !is_listed {
        return Err(format!("{path:?} is not an entry of the directory of volumes"));
    }
    deleted::size(&storage.join(path)).map_err(|error| format!("measure {path}: {error}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::*;

    #[test]
    fn everything_that_holds_data_is_listed() {
        let dir = tempfile::tempdir().unwrap();
        let listed = [".deleted/pvc-half", ".transfers/pvc-b.new", "notes", "pvc-a", "replaced-1/pvc-a"];
        for path in listed.iter().chain(&[".copies/x", "lost+found"]) {
            fs::create_dir_all(dir.path().join(path).join("content")).unwrap();
        }
        fs::create_dir(dir.path().join("pvc-empty")).unwrap();
        fs::write(dir.path().join(".transfers/pvc-b.id"), "mark").unwrap();
        let mut paths = read(dir.path()).unwrap().paths;
        paths.sort();
        assert_eq!(paths, listed);
        assert!(listed.iter().all(|path| size(dir.path(), path).is_ok()));
        assert!(["", "..", "/", "pvc-a/content"].iter().all(|path| size(dir.path(), path).is_err()));
    }
}
