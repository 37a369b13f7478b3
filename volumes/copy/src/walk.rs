//! Visits all files of a volume with one `stat` each, which is what a pause costs for a file that has not changed.
//!
//! A Pod controls the volume's content, so no symbolic link is followed. What vanishes during the walk is skipped; the
//! ctime of its directory shows that.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use volume_archive::source::unless_gone;
use volume_archive::{MAX_DEPTH, open_no_follow, within};

use crate::stamps::Tracking;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// A directory, before its content.
    Enter,
    /// A directory after its content, with new metadata.
    Leave,
    Other,
}

/// One step of a walk.
pub struct Found<'a> {
    pub step: Step,
    pub name: &'a OsStr,
    /// 0 for the top directory.
    pub depth: usize,
    pub metadata: &'a Metadata,
    pub tracking: Tracking,
    /// The directory itself, or the one that the file is in.
    pub dir: &'a File,
}

impl Found<'_> {
    /// A path that no symbolic link above the file can redirect.
    pub fn path(&self) -> PathBuf {
        within(self.dir, if self.step == Step::Other { self.name } else { OsStr::new(".") })
    }

    /// Opens a regular file. `None` if its name leads elsewhere by now.
    pub fn open(&self) -> io::Result<Option<File>> {
        let Some(file) = unless_gone(open_no_follow(&self.path()))? else { return Ok(None) };
        let now = file.metadata()?;
        Ok((now.is_file() && (now.dev(), now.ino()) == (self.metadata.dev(), self.metadata.ino())).then_some(file))
    }
}

pub type Visit<'a> = &'a mut dyn FnMut(&Found<'_>) -> Result<()>;

/// Walks the directory `root`, and calls it `name`.
pub fn walk(root: &File, name: &str, visit: Visit<'_>) -> Result<()> {
    let (name, metadata, tracking) = (OsStr::new(name), &root.metadata()?, Tracking::of(root)?);
    directory(&Found { step: Step::Enter, name, depth: 0, metadata, tracking, dir: root }, visit)
}

#[expect(clippy::disallowed_methods, reason = "a Pod's directory can have any size")]
fn directory(this: &Found<'_>, visit: Visit<'_>) -> Result<()> {
    ensure!(this.depth < MAX_DEPTH, "its directories are nested more than {MAX_DEPTH} deep");
    visit(this)?;
    for entry in unless_gone(fs::read_dir(this.path()))?.into_iter().flatten() {
        let Some(entry) = unless_gone(entry)? else { break };
        let Some(metadata) = &unless_gone(entry.metadata())? else { continue };
        let name = &entry.file_name();
        let found = Found { step: Step::Other, name, depth: this.depth + 1, metadata, ..*this };
        if !metadata.is_dir() {
            visit(&found)?;
        } else if let Some(dir) = &unless_gone(open_no_follow(&found.path()))?
            && let metadata = &dir.metadata()?
            && metadata.is_dir()
        {
            let tracking = if metadata.dev() == this.metadata.dev() { this.tracking } else { Tracking::of(dir)? };
            directory(&Found { step: Step::Enter, metadata, tracking, dir, ..found }, visit)?;
        }
    }
    visit(&Found { step: Step::Leave, metadata: &this.dir.metadata()?, ..*this })
}
