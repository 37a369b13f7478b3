//! The checkout and its working directory, as the conversion sees them.

use std::os::unix::fs::PermissionsExt as _;

use app_compose::{Content, File, Repository};

use super::workdir::Workdir;
use crate::job::Job;
use crate::tree::{Tree, below};

pub struct Checkout<'a> {
    tree: &'a Tree,
    pub workdir: Workdir<'a>,
}

impl<'a> Checkout<'a> {
    pub fn of(job: &Job, tree: &'a Tree) -> Self {
        Self { tree, workdir: Workdir::of(job, tree) }
    }
}

impl Repository for Checkout<'_> {
    fn root(&self) -> &str {
        self.tree.root.to_str().unwrap_or_default()
    }

    fn find(&self, path: &str) -> Result<Content, String> {
        let tree = self.tree;
        let real = match tree.resolve(path) {
            Ok(real) => real,
            Err(error) if tree.has_link(path) => return Err(error.message),
            Err(_) => return Ok(Content::Missing),
        };
        if tree.entries.contains_key(&real) {
            return Ok(Content::File);
        }
        Ok(Content::Directory(tree.entries.keys().filter_map(|it| below(&real, it)).map(str::to_owned).collect()))
    }

    fn find_ignored(&self, path: &str) -> Result<Content, String> {
        self.workdir.find(path)
    }

    fn read(&self, path: &str) -> Result<File, String> {
        if self.workdir.has_file(path) {
            return self.workdir.read(path);
        }
        let bytes = self.tree.read(path).map_err(|error| error.message)?;
        let is_executable =
            self.tree.metadata(&self.tree.root.join(path)).is_some_and(|it| it.permissions().mode() & 0o100 != 0);
        Ok(File { bytes, is_executable })
    }

    fn has_files_outside(&self, path: &str) -> bool {
        self.workdir.has_files_outside(path)
    }

    fn time_zone_file(&self, path: &str) -> Option<Vec<u8>> {
        let read = std::fs::read(path);
        // A directory there means that the node has no such file.
        if read.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::IsADirectory) {
            return None;
        }
        self.tree.track(std::path::Path::new(path), read).ok()
    }
}
