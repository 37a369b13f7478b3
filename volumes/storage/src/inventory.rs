//! Lists what `storage/` holds, so that a server can tell which of it no claim uses. All calls block.

use std::fs;
use std::path::{Component, Path, PathBuf};

use volume_api::{DELETED_DIRECTORY, Inventory, standby};

use crate::deleted;

const MAX_PATHS: usize = 20_000;

fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

pub(crate) fn read(storage: &Path) -> Inventory {
    let mut paths = Vec::new();
    for path in children(storage).take(MAX_PATHS) {
        match path.file_name().unwrap_or_default().to_string_lossy().as_ref() {
            // Temporary copies are removed by what made them.
            "lost+found" | ".copies" => {}
            DELETED_DIRECTORY => paths.extend(deleted::remains(storage)),
            standby::DIRECTORY => paths.extend(children(&path)),
            ".transfers" => paths.extend(children(&path).filter(|it| it.extension().is_none_or(|it| it != "id"))),
            name if name.starts_with("replaced-") && path.is_dir() => paths.extend(children(&path)),
            _ => paths.push(path),
        }
    }
    let holds_data = |path: &&PathBuf| fs::read_dir(path).map_or(true, |mut entries| entries.next().is_some());
    let relative = |path: &PathBuf| Some(path.strip_prefix(storage).ok()?.to_string_lossy().into_owned());
    let paths = paths.iter().filter(holds_data).filter_map(relative).take(MAX_PATHS).collect();
    Inventory { storage: storage.to_string_lossy().into_owned(), deleted: deleted::list(storage), paths }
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
    #![allow(clippy::unwrap_used)]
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
        let mut paths = read(dir.path()).paths;
        paths.sort();
        assert_eq!(paths, listed);
        assert!(listed.iter().all(|path| size(dir.path(), path).is_ok()));
        assert!(["", "..", "/", "pvc-a/content"].iter().all(|path| size(dir.path(), path).is_err()));
    }
}
