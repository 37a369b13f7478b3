//! Reads the manifest files of one directory, within fixed limits.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".json"];
const MAX_FILES: usize = 256;
/// For all files of a directory together.
const MAX_BYTES: u64 = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub name: String,
    pub content: Vec<u8>,
}

/// The sorted paths of the manifests in `directory`. Subdirectories are skipped.
///
/// # Errors
/// The directory cannot be read, or has too many manifests.
#[expect(clippy::disallowed_methods, reason = "a missing directory is an error, and a huge one is not read in full")]
pub fn list(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let failed = |error: io::Error| format!("cannot read the directory: {error}");
    // What cannot be inspected counts as a file, so reading it reports the error.
    let is_dir = |path: &Path| util::fs::is_dir(path).unwrap_or(false);
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = file_name(&path).to_ascii_lowercase();
        if EXTENSIONS.iter().any(|extension| name.ends_with(extension)) && !is_dir(&path) {
            paths.push(path);
        }
        if paths.len() > MAX_FILES {
            return Err(format!("the directory has more than {MAX_FILES} manifest files"));
        }
    }
    paths.sort();
    Ok(paths)
}

/// The files of [`list`], without the empty ones.
pub fn read(directory: &Path) -> Result<Vec<File>, String> {
    let (mut files, mut left) = (Vec::new(), MAX_BYTES);
    for path in list(directory)? {
        let name = file_name(&path);
        let content = read_regular_file(&path, left).map_err(|error| match error.kind() {
            ErrorKind::FileTooLarge => format!("the manifest files have more than {} MiB together", MAX_BYTES >> 20),
            _ => format!("{name}: {error}"),
        })?;
        left -= content.len() as u64;
        if !content.is_empty() {
            files.push(File { name, content });
        }
    }
    Ok(files)
}

fn read_regular_file(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    // Opening a pipe could block forever.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    util::text::read_raw(fs::File::open(path)?, limit)
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The hash that upstream reports for the same files. It is empty if there are none.
pub fn hash(files: &[File]) -> String {
    if files.is_empty() {
        return String::new();
    }
    let mut hasher = Sha256::new();
    for file in files {
        hasher.update(&file.content);
        hasher.update(b"\0");
    }
    format!("sha256:{}", hex::encode(hasher.finalize()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_direct_children_with_a_manifest_extension_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::create_dir(path("nested.yaml")).unwrap();
        for name in ["c.json", "a.YAML", "b.yml", "notes.txt", "a.yaml.tmp", "nested.yaml/x.yaml"] {
            fs::write(path(name), name).unwrap();
        }
        fs::write(path("empty.yaml"), "").unwrap();
        std::os::unix::fs::symlink(path("notes.txt"), path("link.yaml")).unwrap();
        let files = read(directory.path()).unwrap();
        let names: Vec<&str> = files.iter().map(|file| file.name.as_str()).collect();
        assert_eq!(names, ["a.YAML", "b.yml", "c.json", "link.yaml"]);
        assert_eq!(hash(&files[..2]), format!("sha256:{}", hex::encode(Sha256::digest(b"a.YAML\0b.yml\0"))));

        fs::remove_file(path("notes.txt")).unwrap();
        assert!(read(directory.path()).unwrap_err().starts_with("link.yaml: "));
        assert!(read(&path("missing")).unwrap_err().starts_with("cannot read the directory: "));
    }

    #[test]
    fn size_and_count_are_limited() {
        let directory = tempfile::tempdir().unwrap();
        let write = |index: usize, size: u64| {
            fs::File::create(directory.path().join(format!("{index}.yaml"))).unwrap().set_len(size).unwrap();
        };
        (0..MAX_FILES).for_each(|index| write(index, 0));
        write(0, MAX_BYTES);
        assert_eq!(read(directory.path()).unwrap().len(), 1);
        write(1, 1);
        assert_eq!(read(directory.path()).unwrap_err(), "the manifest files have more than 4 MiB together");
        write(MAX_FILES, 0);
        assert_eq!(read(directory.path()).unwrap_err(), "the directory has more than 256 manifest files");
    }
}
