//! Copies the files of a working directory that a commit would have.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::error::{Error, Result};
use crate::job::Job;
use crate::programs::{as_user, command, too_large};
use crate::state::private_temporary;
use crate::tree::{Entry, MAX_FILES, Tree};

const LIST: [&str; 5] = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];

/// The files of a working directory that a commit would have.
struct Listing {
    /// Absolute, and without links.
    root: PathBuf,
    /// Sorted, and relative to `root`.
    files: BTreeMap<PathBuf, Entry>,
    bytes: u64,
}

/// Stops early if the files have more than `max_bytes`.
async fn files_of(source: &Path, max_bytes: u64) -> Result<Listing> {
    let source = source.canonicalize().map_err(Error::io("open", source))?;
    if !util::fs::is_dir(&source)? {
        return Err(Error::revision(format!("{} is not a directory", source.display())));
    }
    let (mut files, mut pending, mut bytes) = (BTreeMap::new(), vec![PathBuf::new()], 0_u64);
    while let Some(directory) = pending.pop() {
        for name in list(&source.join(&directory)).await? {
            let path = directory.join(name);
            // Git also lists tracked files that were deleted, or whose directory has become a link.
            let Some(metadata) = inspect(&source.join(&path)).map_err(Error::io("read", &source.join(&path)))? else {
                continue;
            };
            if metadata.is_dir() {
                // A submodule, or another repository.
                pending.extend(util::fs::exists(source.join(&path).join(".git"))?.then_some(path));
            } else if metadata.is_file() || metadata.is_symlink() {
                bytes += metadata.len();
                files.insert(path, if metadata.is_file() { Entry::File(metadata.len()) } else { Entry::Link });
            }
        }
        if bytes > max_bytes {
            break;
        }
        if files.len() as u64 > MAX_FILES {
            return Err(Error::revision(format!("{} has more than {MAX_FILES} files", source.display())));
        }
    }
    Ok(Listing { root: source, files, bytes })
}

/// The metadata of what is at `path`. `None` if it is absent, or if a link leads to it.
fn inspect(path: &Path) -> io::Result<Option<fs::Metadata>> {
    let parent = path.parent().unwrap_or(path);
    match parent.canonicalize() {
        Ok(real) if real == parent => match util::fs::optional(path.symlink_metadata()) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(None),
            found => found,
        },
        Err(error) if !crate::tree::is_bad_path(&error) => Err(error),
        _ => Ok(None),
    }
}

/// What [`copy`] would copy, in place. Nothing may write to it.
pub async fn scan(source: &Path) -> Result<Tree> {
    let Listing { root, files, .. } = files_of(source, u64::MAX).await?;
    let entries = files.into_iter().filter_map(|(path, entry)| Some((path.to_str()?.to_owned(), entry)));
    Ok(Tree::new(root, entries.collect()))
}

/// Copies what Git does not ignore into `target`, and returns an ID of the content.
pub async fn copy(job: &Job, source: &Path, target: &Path) -> Result<String> {
    let max_bytes = job.input.settings.repository_bytes;
    let Listing { root: source, files, bytes } = files_of(source, max_bytes).await?;
    if bytes > max_bytes {
        return Err(too_large(job, &format!("{}, without what .gitignore lists,", source.display())));
    }
    let mut digest = Sha256::new();
    for path in files.keys() {
        digest.update([path.as_os_str().as_bytes(), b"\0"].concat());
        let from = source.join(path);
        digest.update(copy_file(&from, &target.join(path)).map_err(Error::io("copy", &from))?);
    }
    job.note(&format!("copied {} files ({}) from {}", files.len(), util::size::display(bytes), source.display()));
    Ok(digest.finalize()[..6].iter().fold("dir-".to_owned(), |id, byte| format!("{id}{byte:02x}")))
}

/// What Git tracks or would track in `directory`, which need not be in a repository.
async fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let git = async |args: &[&[&str]]| {
        // Under sudo the directory is another user's. Its configuration must then start no program.
        let options = ["-c", "safe.directory=*", "-c", "core.fsmonitor=false", "--no-optional-locks"];
        let mut git = command("git", &[&options[..], &args.concat()].concat());
        git.directory = Some(directory.to_owned());
        as_user(git).await
    };
    let mut output = git(&[&LIST]).await?;
    if output.code != 0 || output.stdout.is_empty() {
        // An empty repository elsewhere makes git apply the directory's `.gitignore` files.
        let empty = private_temporary()?;
        crate::git::create_repository(empty.path(), 0)?;
        output = git(&[&["--git-dir", &empty.path().to_string_lossy(), "--work-tree=."], &LIST]).await?;
    }
    // Git only warns of a directory or a `.gitignore` that it cannot read.
    let is_unread = |line: &str| {
        line.contains("could not open directory")
            || (line.contains(".gitignore")
                && ["Input/output error", "Too many open files"].iter().any(|it| line.contains(it)))
    };
    if output.code != 0 || output.stderr.lines().any(is_unread) {
        return Err(Error::environment(format!("list the files of {}: {}", directory.display(), output.stderr)));
    }
    let names = output.stdout.split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != b"./");
    Ok(names.map(|name| PathBuf::from(std::ffi::OsStr::from_bytes(name))).collect())
}

/// Copies a file with the mode that a checkout would give it, or a link. Returns a digest of both.
fn copy_file(from: &Path, to: &Path) -> io::Result<[u8; 32]> {
    util::fs::create_dir_all(to.parent().unwrap_or(to))?;
    if from.symlink_metadata()?.is_symlink() {
        let link = fs::read_link(from)?;
        std::os::unix::fs::symlink(&link, to)?;
        return Ok(Sha256::digest(link.as_os_str().as_bytes()).into());
    }
    let mut source = File::open(from)?;
    let metadata = source.metadata()?;
    let mode: u32 = if metadata.permissions().mode() & 0o100 == 0 { 0o644 } else { 0o755 };
    let mut target = File::options().write(true).create_new(true).mode(mode).open(to)?;
    let (mut digest, mut buffer) = (Sha256::new_with_prefix(mode.to_le_bytes()), [0; 16 << 10]);
    // A file that grows meanwhile, such as a log, must not get around the size limit.
    let mut source = (&mut source).take(metadata.len());
    loop {
        let count = source.read(&mut buffer)?;
        if count == 0 {
            return Ok(digest.finalize().into());
        }
        digest.update(&buffer[..count]);
        target.write_all(&buffer[..count])?;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::tree::fixture;

    async fn copied(job: &Job, source: &Path) -> Result<(String, String)> {
        let target = tempfile::tempdir().unwrap();
        let id = copy(job, source, target.path()).await?;
        Ok((id, Tree::scan(target.path()).unwrap().entries.into_keys().collect::<Vec<_>>().join(" ")))
    }

    #[tokio::test]
    #[ignore = "needs git"]
    async fn ignored_files_are_left_out_with_and_without_a_repository() {
        let files = [(".gitignore", ".env\nbig/"), (".env", "A=1"), ("big/x", ""), ("src/a", "1"), ("l", "-> src")];
        let (directory, before) = fixture(&files);
        let mut job = Job::for_test(app::Spec::default());
        let (id, names) = copied(&job, directory.path()).await.unwrap();
        assert_eq!(names, ".gitignore l src/a");
        assert_eq!(Tree::scan(directory.path()).unwrap().entries, before.entries);

        crate::git::create_repository(&directory.path().join(".git"), 0).unwrap();
        fs::write(directory.path().join(".git/config"), "").unwrap();
        assert_eq!(copied(&job, directory.path()).await.unwrap(), (id.clone(), names));
        fs::write(directory.path().join("src/a"), "2").unwrap();
        assert_ne!(copied(&job, directory.path()).await.unwrap().0, id);

        job.input.settings.repository_bytes = 5;
        assert!(copied(&job, directory.path()).await.unwrap_err().message.contains("larger than the limit of 5 B"));
    }
}
