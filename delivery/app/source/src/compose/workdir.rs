//! The files of a working directory that Git ignores. Compose reads them, but they enter no build and no upload.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use app_compose::{Content, MAX_FILES};
use dockerfile::path::clean;

use super::Choice;
use super::normalize::HOME;
use crate::Source;
use crate::job::Job;
use crate::tree::{self, MAX_FILE_BYTES, Tree, join};

/// The directory that `cox deploy` has copied a checkout from. It has no files in any other run.
pub struct Workdir<'a> {
    root: Option<PathBuf>,
    tree: &'a Tree,
}

impl<'a> Workdir<'a> {
    pub fn of(job: &Job, tree: &'a Tree) -> Self {
        let root = match &job.source {
            Some(Source::Directory(path) | Source::DirectoryPreview(path)) => {
                tree.track(path, path.canonicalize()).ok()
            }
            _ => None,
        };
        Self { root, tree }
    }

    pub fn exists(&self) -> bool {
        self.root.is_some()
    }

    /// `None` for a committed file, and for a path that the checkout's own content could lead out of the directory.
    fn locate(&self, path: &str) -> Option<PathBuf> {
        let path = clean(path);
        let is_inside = !path.starts_with('/') && path.split('/').all(|part| !matches!(part, ".." | ".git"));
        let is_free = !self.tree.entries.contains_key(&path) && !self.tree.has_link(&path);
        self.root.as_ref().filter(|_| is_inside && is_free).map(|root| root.join(path))
    }

    pub fn has_file(&self, path: &str) -> bool {
        self.locate(path).is_some_and(|path| self.is_file(&path))
    }

    fn is_file(&self, real: &Path) -> bool {
        self.tree.metadata(real).is_some_and(|found| found.is_file())
    }

    /// The paths of the ignored files in a directory itself.
    pub fn files_in(&self, directory: &str) -> Vec<String> {
        let real = self.locate(directory).filter(|real| self.tree.metadata(real).is_some_and(|found| found.is_dir()));
        let entries = real.and_then(|real| self.tree.track(&real, util::fs::list(&real)).ok()).unwrap_or_default();
        let paths = entries.iter().filter_map(|entry| Some(join(directory, entry.name.to_str()?)));
        paths.filter(|path| self.has_file(path)).collect()
    }

    pub fn read(&self, path: &str) -> Result<app_compose::File, String> {
        let read = || -> io::Result<app_compose::File> {
            let real = self.locate(path).filter(|path| self.is_file(path)).ok_or(io::ErrorKind::NotFound)?;
            let (file, mut bytes) = (self.tree.track(&real, File::open(&real))?, Vec::new());
            let metadata = self.tree.track(&real, file.metadata())?;
            if metadata.len() > MAX_FILE_BYTES {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            self.tree.track(&real, file.take(MAX_FILE_BYTES).read_to_end(&mut bytes))?;
            Ok(app_compose::File { bytes, is_executable: metadata.permissions().mode() & 0o100 != 0 })
        };
        read().map_err(|error| format!("read {}: {error}", clean(path)))
    }

    /// See [`app_compose::Repository::find_ignored`].
    pub fn find(&self, path: &str) -> Result<Content, String> {
        let Some(top) = self.locate(path) else { return Ok(Content::Missing) };
        let Some(found) = self.tree.metadata(&top) else { return Ok(Content::Missing) };
        if !found.is_dir() {
            return Ok(if found.is_file() { Content::File } else { Content::Missing });
        }
        let (mut files, mut pending, mut visited) = (Vec::new(), vec![".".to_owned()], 0_u64);
        while let Some(directory) = pending.pop() {
            let failed = |error: io::Error| format!("read {}: {error}", join(path, &directory));
            #[expect(clippy::disallowed_methods, reason = "a directory may be huge, and the walk stops at a limit")]
            for entry in std::fs::read_dir(top.join(&directory)).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let name = entry.file_name().into_string().map_err(|_| format!("a name in {path} is not UTF-8"))?;
                let inner = join(&directory, &name);
                visited += 1;
                if visited > 2 * tree::MAX_FILES {
                    return Err(format!("{path} has too many entries"));
                }
                let Some(real) = self.locate(&join(path, &inner)) else { continue };
                if entry.file_type().map_err(failed)?.is_dir() {
                    pending.push(inner);
                } else if self.tree.metadata(&real).is_some_and(|found| found.is_dir()) {
                    return Err(format!("{} is a link to a directory", join(path, &inner)));
                } else if self.is_file(&real) {
                    files.push(inner);
                    if files.len() > MAX_FILES {
                        return Ok(Content::Directory(files));
                    }
                }
            }
        }
        files.sort();
        Ok(Content::Directory(files))
    }

    /// Whether a path that is absolute, or starts with `../`, is a file of this machine.
    pub fn has_file_outside(&self, path: &str) -> bool {
        let is_outside = path.starts_with('/') || path.starts_with("../");
        is_outside && self.root.as_ref().is_some_and(|root| self.is_file(&root.join(path)))
    }

    /// What to do about a file outside the directory that Compose would read. The App keeps its name.
    pub fn outside_problem(&self, job: &Job, choice: &Choice, path: &str) -> String {
        let levels = path.split('/').take_while(|part| *part == "..").count();
        let flags = self.root.as_deref().filter(|_| levels > 0).and_then(|root| {
            let parent = root.ancestors().nth(levels)?;
            let own = if choice.is_named { choice.file.as_str() } else { choice.directory() };
            let inner = join(root.strip_prefix(parent).ok()?.to_str()?, own);
            Some(format!("deploy {} with --path {inner} --name {}", parent.display(), job.input.id.name))
        });
        let advice = flags.unwrap_or_else(|| "copy it there, and name the copy".to_owned());
        format!("{path} is outside of the deployed directory or repository; {advice}")
    }

    /// See [`app_compose::Repository::has_files_outside`].
    pub fn has_files_outside(&self, path: &str) -> bool {
        let Some(root) = &self.root else { return false };
        let real = match (Path::new(path).strip_prefix(HOME), std::env::var_os("HOME")) {
            (Ok(rest), Some(home)) => Path::new(&home).join(rest),
            _ => root.join(path),
        };
        // A directory that only its service's user can list is in use.
        self.tree.metadata(&real).is_some() && !util::fs::list(&real).is_ok_and(|entries| entries.is_empty())
    }
}
