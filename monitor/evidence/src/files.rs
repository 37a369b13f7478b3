//! Finds data that a container keeps outside its claims, where a restart loses it. Every function blocks.
//!
//! It reads names and times, never contents. The container can change its files meanwhile, so no link is followed.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use monitor_api::evidence::UnsavedData;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

/// For one directory tree. Data lies near the top, which is read first.
const MAX_ENTRIES: usize = 5000;
const MAX_IMAGE_VOLUMES: usize = 8;
const MAX_TABLE_BYTES: u64 = 1 << 20;
/// A container may write a little before the time that its status gives for its start.
const START_MARGIN: Duration = Duration::from_secs(5);
/// The files by which the directory of a database server is recognized.
const SERVERS: [(&str, &str); 3] = [("PG_VERSION", "PostgreSQL"), ("ibdata1", "MySQL"), ("WiredTiger", "MongoDB")];
/// The endings of the files of SQLite, Redis, H2 and the like.
const DATABASE_FILES: [&str; 7] = [".db", ".db-wal", ".sqlite", ".sqlite3", ".rdb", ".aof", ".duckdb"];
const DISPOSABLE_FILES: [&str; 4] = [".pid", ".lock", ".log", ".tmp"];
const DISPOSABLE_DIRECTORIES: [&str; 16] = [
    "tmp",
    "temp",
    "cache",
    ".cache",
    "run",
    "log",
    "logs",
    "etc",
    ".pki",
    "rpm",
    "node_modules",
    "site-packages",
    ".ipython",
    ".jupyter",
    "jupyter",
    ".mozilla",
];
/// The beginnings of the names of databases that their programs rebuild.
const DISPOSABLE_DATABASES: [&str; 2] = ["celerybeat", "cache"];
/// Parts of the directories that the built-in runtime and containerd make for an image's `VOLUME`.
const IMAGE_VOLUMES: [&[&str]; 2] =
    [&["/anonymous-volumes/"], &["/io.containerd.grpc.v1.cri/containers/", "/volumes/"]];
/// The file systems that cannot hang when a server is down.
const LOCAL: [&str; 9] = ["ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "tmpfs", "overlay"];

/// A running container that mounts claims.
pub struct Container<'a> {
    pub pid: &'a str,
    /// The directory with what it has written to its root file system. It need not exist.
    pub layer: &'a Path,
    pub started: SystemTime,
    /// Where it mounts claims for writing.
    pub claims: &'a [&'a str],
}

/// A directory with files that are lost at a restart. A database server's always counts. Other databases, and files in
/// a `VOLUME` of the image, may be disposable, so they count only while the claims are empty.
pub fn unsaved(container: &Container<'_>) -> Option<UnsavedData> {
    let mut table = String::new();
    let file = File::open(format!("/proc/{}/mountinfo", container.pid)).ok()?;
    file.take(MAX_TABLE_BYTES).read_to_string(&mut table).ok()?;
    examine(container, &File::open(format!("/proc/{}/root", container.pid)).ok()?, &table)
}

fn examine(container: &Container<'_>, root: &File, table: &str) -> Option<UnsavedData> {
    let mounts: Vec<Mount<'_>> = table.lines().filter_map(Mount::parse).collect();
    // The runtime creates the layer before the container runs, and keeps the times of the files that it copies.
    let created = fs::metadata(container.layer).and_then(|metadata| metadata.created());
    let since = created.ok().or(container.started.checked_sub(START_MARGIN))?;
    let mut found = Vec::new();
    if let Ok(layer) = File::open(container.layer) {
        found.extend(search(&layer.into(), Path::new("/"), since, false));
    }
    for mount in mounts.iter().filter(|mount| mount.is_image_volume()).take(MAX_IMAGE_VOLUMES) {
        // Some images unpack their program into a volume, of which users keep only a part.
        let is_for_data = !container.claims.iter().any(|claim| Path::new(claim).starts_with(&mount.path));
        found.extend(mount.open(root).and_then(|volume| search(&volume, &mount.path, since, is_for_data)));
    }
    let (certainty, data) = found.into_iter().max_by_key(|(certainty, _)| *certainty)?;
    let is_empty = |claim: &&str| {
        let mount = mounts.iter().rfind(|mount| mount.path == Path::new(claim));
        mount.and_then(|mount| mount.open(root)).is_some_and(|volume| has_no_files(&volume))
    };
    (certainty == Certainty::Server || container.claims.iter().all(is_empty)).then_some(data)
}

/// A line of `mountinfo`.
struct Mount<'a> {
    /// The directory within its file system.
    source: &'a str,
    path: PathBuf,
    file_system: &'a str,
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split(' ');
        let (source, path) = (fields.nth(3)?, fields.next()?.replace("\\040", " "));
        Some(Self { source, path: path.into(), file_system: fields.skip_while(|field| *field != "-").nth(1)? })
    }

    fn is_image_volume(&self) -> bool {
        IMAGE_VOLUMES.iter().any(|parts| parts.iter().all(|part| self.source.contains(part)))
    }

    fn open(&self, root: &File) -> Option<OwnedFd> {
        LOCAL.contains(&self.file_system).then(|| open(root, &self.path, ResolveFlag::RESOLVE_IN_ROOT)).flatten()
    }
}

fn open(parent: impl std::os::fd::AsFd, path: &Path, resolve: ResolveFlag) -> Option<OwnedFd> {
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC);
    openat2(parent, path, how.resolve(resolve | ResolveFlag::RESOLVE_NO_SYMLINKS)).ok()
}

/// A regular file.
struct Entry {
    name: String,
    modified: SystemTime,
}

/// Passes the relative path and the files of each directory to `visit`, outer ones first. Returns whether it saw all.
#[expect(clippy::disallowed_methods, reason = "a container's directory can be of any size")]
fn walk(top: &OwnedFd, visit: &mut dyn FnMut(&Path, &[Entry])) -> bool {
    let (mut pending, mut budget, mut is_whole) = (VecDeque::from([PathBuf::from(".")]), MAX_ENTRIES, true);
    while let Some(path) = pending.pop_front().filter(|_| budget > 0) {
        let directory = open(top.as_fd(), &path, ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_XDEV);
        let listing = directory.as_ref().and_then(|it| fs::read_dir(format!("/proc/self/fd/{}", it.as_raw_fd())).ok());
        is_whole &= listing.is_some();
        let mut files = Vec::new();
        for entry in listing.into_iter().flatten().take(budget) {
            budget -= 1;
            let Ok(entry) = entry else {
                is_whole = false;
                break;
            };
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => pending.push_back(path.join(entry.file_name())),
                Ok(metadata) if metadata.is_file() => files.push(Entry {
                    name: entry.file_name().to_string_lossy().into_owned(),
                    modified: metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH),
                }),
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => is_whole = false,
                _ => {}
            }
        }
        visit(&path, &files);
    }
    is_whole && budget > 0
}

fn has_no_files(top: &OwnedFd) -> bool {
    let mut has_files = false;
    walk(top, &mut |_, files| has_files |= !files.is_empty()) && !has_files
}

/// How sure it is that a directory's files are meant to last. Later variants are surer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Certainty {
    ImageVolume,
    Database,
    Server,
}

/// The surest directory below `top`, which the container sees at `path`, with a file that was written `since`.
fn search(top: &OwnedFd, path: &Path, since: SystemTime, is_for_data: bool) -> Option<(Certainty, UnsavedData)> {
    let mut best: Option<(Certainty, UnsavedData)> = None;
    walk(top, &mut |inner, files| {
        let directory: PathBuf = path.join(inner).components().collect();
        let is_disposable = directory.iter().any(|name| DISPOSABLE_DIRECTORIES.iter().any(|it| name == *it));
        let written = || files.iter().filter(|file| file.modified >= since);
        let has_ending = |file: &Entry, endings: &[&str]| endings.iter().any(|it| file.name.ends_with(it));
        let is_rebuilt = |file: &Entry| DISPOSABLE_DATABASES.iter().any(|it| file.name.starts_with(it));
        let server = SERVERS.iter().find(|(marker, _)| files.iter().any(|file| file.name == *marker));
        let (certainty, directory, database) = match server {
            Some((_, name)) if written().next().is_some() => {
                (if is_disposable { Certainty::Database } else { Certainty::Server }, directory.as_path(), *name)
            }
            _ if is_disposable => return,
            _ if written().any(|file| has_ending(file, &DATABASE_FILES) && !is_rebuilt(file)) => {
                (Certainty::Database, &*directory, "")
            }
            _ if is_for_data && written().any(|file| !has_ending(file, &DISPOSABLE_FILES)) => {
                (Certainty::ImageVolume, path, "")
            }
            _ => return,
        };
        if best.as_ref().is_none_or(|(other, _)| certainty > *other) {
            let directory = directory.to_string_lossy().into_owned();
            best = Some((certainty, UnsavedData { directory, database: database.to_owned() }));
        }
    });
    best
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::*;

    const TABLE: &str = "1 0 0:1 / / rw - overlay overlay rw\n\
        2 1 8:1 /cox/runtime/containers/1/anonymous-volumes/0 /volume rw master:1 - ext4 /dev/a rw\n\
        3 1 8:1 /cox/storage/pvc-1 /claim rw - ext4 /dev/a rw\n\
        4 1 8:1 /cox/storage/pvc-2 /volume/claim rw - ext4 /dev/a rw\n\
        5 1 0:9 / /remote rw - nfs4 server:/ rw\n";

    /// A path that starts with `layer` is in the root file system. One that ends with `!` comes from the image.
    fn found(claim: &str, files: &[&str]) -> Option<String> {
        let root = tempfile::tempdir().unwrap();
        for directory in ["layer", "volume/claim", "claim/lost+found", "remote"] {
            fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        for name in files {
            let path = root.path().join(name.trim_end_matches('!'));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let file = File::create(path).unwrap();
            if name.ends_with('!') {
                file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            }
        }
        let outside = tempfile::tempdir().unwrap();
        File::create(outside.path().join("PG_VERSION")).unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join("layer/link")).unwrap();
        let layer = root.path().join("layer");
        let container = Container { pid: "", layer: &layer, started: SystemTime::now(), claims: &[claim] };
        let data = examine(&container, &File::open(root.path()).unwrap(), TABLE)?;
        Some(format!("{} {}", data.directory, data.database).trim_end().to_owned())
    }

    #[test]
    fn data_is_told_from_disposable_files() {
        let cases: [(&str, &[&str], Option<&str>); 15] = [
            ("/claim", &[], None),
            ("/claim", &["layer/pg/PG_VERSION", "layer/pg/base/1/PG_VERSION", "claim/dump"], Some("/pg PostgreSQL")),
            ("/claim", &["volume/ibdata1!", "volume/server.pid"], Some("/volume MySQL")),
            ("/claim", &["volume/ibdata1!"], None),
            ("/claim", &["layer/tmp/pg/PG_VERSION"], Some("/tmp/pg PostgreSQL")),
            ("/claim", &["layer/tmp/pg/PG_VERSION", "claim/work"], None),
            ("/claim", &["layer/app/notes.sqlite3"], Some("/app")),
            ("/claim", &["layer/app/notes.sqlite3", "claim/a/upload"], None),
            ("/claim", &["layer/root/.cache/index.db", "layer/app/main.pyc", "layer/etc/aliases.db"], None),
            ("/claim", &["layer/app/celerybeat-schedule.db", "layer/root/.ipython/history.sqlite"], None),
            ("/claim", &["volume/a/b"], Some("/volume")),
            ("/claim", &["volume/seed!", "volume/app.pid", "volume/logs/today"], None),
            ("/volume/claim", &["volume/index.php"], None),
            ("/volume/claim", &["volume/18/PG_VERSION"], Some("/volume/18 PostgreSQL")),
            ("/remote", &["volume/a"], None),
        ];
        for (claim, files, expected) in cases {
            assert_eq!(found(claim, files).as_deref(), expected, "{claim} {files:?}");
        }
    }
}
