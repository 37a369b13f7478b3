//! Turns captured volumes into the entries of an archive.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use volume_archive::source::{Extents, find_data, unless_gone};
use volume_archive::{Entry, Kind, Packed, Sink, open_no_follow, within};

use crate::capture::Captured;
use crate::staging::Releasing;
use crate::stamps::Stamp;
use crate::survey::Volume;
use crate::tracker::{Body, Inode, Key, Name};

/// Returns what each volume's copy lacks. [`Packed::changed`] counts the files in place that changed since the instant.
pub(crate) fn run(volumes: &[Volume], captured: &Captured, sink: &mut dyn Sink) -> Result<BTreeMap<String, Packed>> {
    let names = &captured.tracker.names;
    let mut names_left: HashMap<Key, usize> = HashMap::new();
    names.iter().for_each(|name| *names_left.entry(name.key).or_default() += 1);
    let mut all = BTreeMap::new();
    for (volume, names) in volumes.iter().zip(names.chunk_by(|_, next| next.depth > 0)) {
        let (first_names, packed) = (HashMap::new(), Packed::default());
        let names_left = &mut names_left;
        let mut emitter = Emitter { volume, captured, sink, names_left, first_names, directory: None, packed };
        let (mut path, mut depth) = (PathBuf::new(), 0);
        let mut sorted = Vec::new();
        sort(names, &mut sorted);
        for name in sorted {
            for _ in name.depth..depth {
                path.pop();
            }
            path.push(&*name.name);
            depth = name.depth + 1;
            emitter.add(name, &path).with_context(|| format!("copy {}", path.display()))?;
        }
        all.insert(volume.name.clone(), emitter.packed);
    }
    Ok(all)
}

/// Appends a directory and its content in the order in which `pack` visits them, so that checksums of both agree.
fn sort<'a>(tree: &'a [Name], sorted: &mut Vec<&'a Name>) {
    let Some((top, content)) = tree.split_first() else { return };
    sorted.push(top);
    let mut children: Vec<&[Name]> = content.chunk_by(|_, next| next.depth > top.depth + 1).collect();
    children.sort_unstable_by_key(|child| &child[0].name);
    children.into_iter().for_each(|child| sort(child, sorted));
}

struct Emitter<'a> {
    volume: &'a Volume,
    captured: &'a Captured,
    sink: &'a mut dyn Sink,
    /// How many names of each file are still to come, in all volumes.
    names_left: &'a mut HashMap<Key, usize>,
    /// Of the files that have further names.
    first_names: HashMap<Key, PathBuf>,
    /// The directory of the last file that was read in place.
    directory: Option<(PathBuf, File)>,
    packed: Packed,
}

impl Emitter<'_> {
    fn add(&mut self, name: &Name, path: &Path) -> Result<()> {
        let inode = self.captured.tracker.inodes.get(&name.key).context("it is not in the temporary copy")?;
        let left = self.names_left.entry(name.key).or_default();
        *left = left.saturating_sub(1);
        let is_last = *left == 0;
        let entry = |kind: Kind| Entry { path: path.to_owned(), kind, attributes: inode.attributes.clone() };
        if let Some(first) = self.first_names.get(&name.key) {
            let mut link = entry(Kind::HardLink(first.clone()));
            link.attributes.extended.clear();
            return Ok(self.sink.add(&link, &mut io::empty())?);
        }
        self.packed.include(&inode.losses);
        match &inode.body {
            Body::Other(None) => return Ok(()),
            // A directory that is mounted twice cannot become a link.
            Body::Other(Some(Kind::Directory)) => {
                return Ok(self.sink.add(&entry(Kind::Directory), &mut io::empty())?);
            }
            Body::Other(Some(kind)) => self.sink.add(&entry(kind.clone()), &mut io::empty())?,
            Body::Replicated(content) => {
                let file = &self.captured.staging.open(content.file, is_last)?;
                let data = find_data(file, &file.metadata()?)?;
                let content = Extents::new(file, &data);
                let mut content = Releasing { file: is_last.then_some(file), content, read: 0 };
                self.sink.add(&entry(Kind::File(data)), &mut content)?;
            }
            Body::InPlace => {
                let Some(file) = self.open_in_place(path)? else {
                    self.packed.changed += 1;
                    return Ok(());
                };
                let data = find_data(&file, &file.metadata()?)?;
                let mut content = Extents::new(&file, &data);
                self.sink.add(&entry(Kind::File(data)), &mut content)?;
                self.packed.changed += usize::from(!is_unchanged(&file, inode)?);
            }
        }
        if !is_last {
            self.first_names.insert(name.key, path.to_owned());
        }
        Ok(())
    }

    /// `None` if no regular file has this path any more. No symbolic link is followed.
    fn open_in_place(&mut self, path: &Path) -> io::Result<Option<File>> {
        let parent = path.parent().unwrap_or(path);
        let directory = match self.directory.take() {
            Some((open, directory)) if open == parent => directory,
            _ => {
                let descend = |dir: File, name| open_no_follow(&within(&dir, name));
                let opened = parent.iter().skip(1).try_fold(self.volume.root.dir.try_clone()?, descend);
                let Some(directory) = unless_gone(opened)? else { return Ok(None) };
                directory
            }
        };
        let file = unless_gone(open_no_follow(&within(&directory, path.file_name().unwrap_or_default())))?;
        self.directory = Some((parent.to_owned(), directory));
        let Some(file) = file else { return Ok(None) };
        Ok(file.metadata()?.is_file().then_some(file))
    }
}

fn is_unchanged(file: &File, inode: &Inode) -> io::Result<bool> {
    Ok(Stamp::of(&file.metadata()?) == inode.stamp)
}
