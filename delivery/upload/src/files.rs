//! A directory on its way to a server. The format has no devices, owners or hard links, so any user may send it.

use std::collections::HashSet;
use std::fs::{self, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, anyhow, ensure};
use dockerfile::Ignore;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use util::size;

use crate::{Bounded, Connection};

const MAX_ENTRIES: usize = 200_000;
/// What a directory takes on disk, and a file at most beyond its contents.
const BLOCK_BYTES: u64 = 4096;
const PIECE_BYTES: u64 = 256 << 10;
/// Without set-user-ID and set-group-ID, because root owns the files on the server.
const MODE_MASK: u32 = 0o1777;

/// A file, link or directory. In a list, a directory precedes what it contains.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Entry {
    /// Relative, with slashes.
    pub path: String,
    pub kind: Kind,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Kind {
    Directory {
        mode: u32,
    },
    /// `modified` is in seconds since 1970.
    File {
        mode: u32,
        bytes: u64,
        modified: u32,
    },
    Link {
        target: String,
    },
}

impl Kind {
    /// That of a regular file.
    pub fn of_file(metadata: &Metadata) -> Self {
        Self::File { mode: metadata.mode(), bytes: metadata.len(), modified: metadata.mtime().try_into().unwrap_or(0) }
    }
}

/// What is in `root`, without the ignored paths, sockets, pipes and devices. It follows no link.
pub fn list(root: &Path, ignore: &Ignore) -> Result<Vec<Entry>> {
    ensure!(util::fs::is_dir(root)?, "{} is not a directory", root.display());
    let mut entries = Vec::new();
    add_directory(root, "", ignore, &mut entries)?;
    Ok(entries)
}

/// `prefix` is the directory's path in the list, with its slash.
fn add_directory(directory: &Path, prefix: &str, ignore: &Ignore, entries: &mut Vec<Entry>) -> Result<()> {
    for child in util::fs::list(directory)? {
        let (full, path) = (child.path, format!("{prefix}{}", child.name.display()));
        let (failed, is_ignored) = (|| format!("read {}", full.display()), ignore.excludes(&path));
        let metadata = full.symlink_metadata().with_context(failed)?;
        if is_ignored && !(metadata.is_dir() && ignore.may_contain_included(&path)) {
            continue;
        }
        ensure!(child.name.to_str().is_some(), "the name of {} is not UTF-8", full.display());
        ensure!(entries.len() < MAX_ENTRIES, "there are more than {MAX_ENTRIES} files");
        if metadata.is_dir() {
            entries.push(Entry { path: path.clone(), kind: Kind::Directory { mode: metadata.mode() } });
            let count = entries.len();
            add_directory(&full, &format!("{path}/"), ignore, entries)?;
            if is_ignored && entries.len() == count {
                entries.pop();
            }
        } else if metadata.is_symlink() {
            let target = fs::read_link(&full).with_context(failed)?.into_os_string().into_string();
            let target = target.map_err(|_| anyhow!("the target of {} is not UTF-8", full.display()))?;
            entries.push(Entry { path, kind: Kind::Link { target } });
        } else if metadata.is_file() {
            entries.push(Entry { path, kind: Kind::of_file(&metadata) });
        }
    }
    Ok(())
}

/// The size of all contents.
pub fn total_bytes(entries: &[Entry]) -> u64 {
    let bytes = |entry: &Entry| if let Kind::File { bytes, .. } = entry.kind { bytes } else { 0 };
    entries.iter().map(bytes).fold(0, u64::saturating_add)
}

/// The space that the entries need on disk, also those without contents.
pub fn disk_bytes(entries: &[Entry]) -> u64 {
    total_bytes(entries).saturating_add(entries.len() as u64 * BLOCK_BYTES)
}

/// Parses a client's list, which [`Checked::new`] must accept before it is used.
pub fn parse_list(line: &[u8]) -> Result<Vec<Entry>> {
    crate::parse::<Bounded<Entry, MAX_ENTRIES>>(line).map(|list| list.0)
}

/// Whether `name` names something directly in a directory.
pub(crate) fn is_file_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(['/', '\0'])
}

/// A list whose every parent is a directory of the same list, so that no entry is written through a link.
pub struct Checked(Vec<Entry>);

impl Checked {
    /// Fails if a path is invalid or repeated, or the contents exceed `max_bytes`.
    pub fn new(entries: Vec<Entry>, max_bytes: u64) -> Result<Self> {
        ensure!(entries.len() <= MAX_ENTRIES, "there are more than {MAX_ENTRIES} files");
        let (total, limit) = (total_bytes(&entries), size::display(max_bytes));
        ensure!(total <= max_bytes, "the files have {}, and the server takes {limit}", size::display(total));
        let (mut paths, mut directories) = (HashSet::new(), HashSet::new());
        for Entry { path, kind } in &entries {
            let is_valid = match path.rsplit_once('/') {
                Some((parent, name)) => directories.contains(parent) && is_file_name(name),
                None => is_file_name(path),
            };
            ensure!(is_valid && paths.insert(path.as_str()), "the path {path:?} is invalid");
            if matches!(kind, Kind::Directory { .. }) {
                directories.insert(path.as_str());
            }
        }
        Ok(Self(entries))
    }

    /// Creates the directory `root` with the entries, and reads their contents from the connection.
    pub async fn receive(&self, connection: &mut Connection, root: &Path) -> Result<()> {
        create_directory(root, 0o755).await.context("create a directory for the files")?;
        for Entry { path, kind } in &self.0 {
            let created = create(connection, &root.join(path), kind).await;
            created.with_context(|| format!("receive {path}"))?;
        }
        Ok(())
    }
}

async fn create_directory(path: &Path, mode: u32) -> std::io::Result<()> {
    tokio::fs::create_dir(path).await?;
    tokio::fs::set_permissions(path, Permissions::from_mode(mode & MODE_MASK)).await
}

async fn create(connection: &mut Connection, path: &Path, kind: &Kind) -> Result<()> {
    match *kind {
        Kind::Directory { mode } => create_directory(path, mode).await?,
        Kind::Link { ref target } => tokio::fs::symlink(target, path).await?,
        Kind::File { mode, bytes, modified } => {
            let mut file = tokio::fs::File::create_new(path).await?;
            for length in pieces(bytes) {
                let mut piece = vec![0; length];
                connection.fill(&mut piece).await?;
                file.write_all(&piece).await?;
            }
            file.flush().await?;
            let file = file.into_std().await;
            file.set_permissions(Permissions::from_mode(mode & MODE_MASK))?;
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(modified.into()))?;
        }
    }
    Ok(())
}

/// The lengths in which a file of this size is copied.
fn pieces(bytes: u64) -> impl Iterator<Item = usize> {
    (0..bytes.div_ceil(PIECE_BYTES)).map(move |index| (bytes - index * PIECE_BYTES).min(PIECE_BYTES) as usize)
}

/// Sends the contents. Of a file that has grown since the list was made, it sends the start.
pub(crate) async fn send(connection: &mut Connection, root: &Path, entries: &[Entry]) -> Result<()> {
    for entry in entries {
        let Kind::File { bytes, .. } = entry.kind else { continue };
        let path = root.join(&entry.path);
        let mut file = tokio::fs::File::open(&path).await.with_context(|| format!("read {}", path.display()))?;
        for length in pieces(bytes) {
            let mut piece = vec![0; length];
            file.read_exact(&mut piece).await.with_context(|| format!("read {}", path.display()))?;
            connection.write(&piece).await?;
        }
    }
    connection.flush().await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::*;

    #[tokio::test]
    async fn a_directory_arrives_without_what_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        let large = vec![7; PIECE_BYTES as usize + 1];
        for name in ["run", "cache/a/drop", "cache/b/keep", "secret"] {
            fs::create_dir_all(from.join(name).parent().unwrap()).unwrap();
            fs::write(from.join(name), &large).unwrap();
        }
        fs::set_permissions(from.join("run"), Permissions::from_mode(0o4755)).unwrap();
        std::os::unix::fs::symlink("secret", from.join("link")).unwrap();
        let entries = list(&from, &Ignore::parse(b"secret\ncache\n!cache/*/keep").unwrap()).unwrap();
        let paths: Vec<&str> = entries.iter().map(|entry| entry.path.as_str()).collect();
        assert_eq!(paths, ["cache", "cache/b", "cache/b/keep", "link", "run"]);

        let (client, server) = tokio::io::duplex(4096);
        let (mut client, mut server) = (Connection::new(Box::new(client)), Connection::new(Box::new(server)));
        let checked = Checked::new(entries.clone(), u64::MAX).unwrap();
        tokio::try_join!(send(&mut client, &from, &entries), checked.receive(&mut server, &to)).unwrap();
        assert!(fs::read(to.join("run")).unwrap() == large && to.join("link").is_symlink());
        assert_eq!(to.join("run").metadata().unwrap().mode() & 0o7777, 0o755);
    }

    #[test]
    fn no_entry_leaves_the_directory_or_exceeds_the_limit() {
        let entry = |text: &str| {
            let kind = match text.chars().last() {
                Some('/') => Kind::Directory { mode: 0o755 },
                Some('@') => Kind::Link { target: "elsewhere".to_owned() },
                _ => Kind::File { mode: 0o644, bytes: 5, modified: 0 },
            };
            Entry { path: text.trim_end_matches(['/', '@']).to_owned(), kind }
        };
        let is_accepted = |list: &str| Checked::new(list.split(' ').map(entry).collect(), 10).is_ok();
        assert!(is_accepted("a/ a/b c@ d"));
        for list in ["/a", "../a", "a/b", "a@ a/b", "a@ a/", "a/ a/../b", "a/ a/..", "a a", "a b c"] {
            assert!(!is_accepted(list), "{list}");
        }
    }
}
