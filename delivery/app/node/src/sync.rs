//! Writes a release's files into a claim before a container of a Compose service starts, as `git pull` does to a
//! bind mount. A file is written only when the release changes it, so what the container writes stays.
//!
//! The node writes only what the container could: see [`Writable`]. It opens only regular files.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, Volume};
use kubelet::pod_hooks::{Content, Files, NewContainer, clean_path, is_read_only};
use kubelet_runtime::DirectoryLock;
use kubelet_runtime::images::digest_of;
use kubelet_runtime::syscall::fs as at;
use semantics::compose::{BIND_MOUNTS_SUFFIX, SyncedPath};
use serde::{Deserialize, Serialize};

use crate::writable::{Writable, is_refusal, path_of};

/// Among the [`Records`]: what was last written to each path.
const STATE: &str = "synced.json";
/// Among the [`Records`]: the container's versions of the committed files that a release has changed too.
pub const REPLACED: &str = "replaced";
/// How many versions of a file [`REPLACED`] has. A further one takes the place of the last.
const MAX_VERSIONS: usize = 10;
const TEMPORARY: &str = ".cox-sync";
const MAX_STATE_BYTES: u64 = 16 << 20;
/// For a file that is compared. No ConfigMap or Secret has one this large.
const MAX_FILE_BYTES: u64 = (1 << 20) + 1;
/// How many files one update examines for deletion. A container can write the state, and list any number there.
const MAX_REMOVED: usize = 1000;

#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
struct Written {
    digest: String,
    mode: u32,
    is_committed: bool,
}

type State = BTreeMap<String, Written>;

/// What a release has at or below one path of a claim.
struct Release {
    path: String,
    committed: Files,
    ignored: Files,
    owner: u32,
    writable: Writable,
    records: Records,
}

/// Where [`STATE`] and [`REPLACED`] are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Records {
    /// In the root of an App's claim for bind mounts. Its services share them, whatever part each mounts.
    InRoot,
    /// Of any other claim the node may change only the mounted directory.
    InMount,
}

/// The files that could not simply be updated.
#[derive(Default)]
pub struct Conflicts {
    /// Committed ones that a container has changed too. The container's version is in [`REPLACED`].
    pub replaced: Vec<String>,
    /// Ignored ones, which may be data, such as a developer's own database. The container's version stays.
    pub kept: Vec<String>,
    /// Those that the container could not write. They stay as they are.
    pub refused: Vec<String>,
}

/// Updates one path, and gives the files that it writes to the user `owner`. `writable` is the container's mount that
/// has the path.
///
/// # Errors
/// The volume is not a writable claim, a source cannot be read, or the storage fails.
pub async fn run(
    new: &NewContainer<'_>,
    synced: &SyncedPath,
    writable: Option<Writable>,
    owner: u32,
) -> Result<Conflicts, String> {
    let (name, path) = (&synced.volume, clean_path(&synced.path));
    let volume = volume(new.pod, name).filter(|_| !is_read_only(new.pod, name));
    let found = volume.and_then(|volume| volume.persistent_volume_claim.as_ref()).zip(new.volumes.get(name).cloned());
    let (claim, root) = found.ok_or_else(|| format!("cannot sync {path:?}: {name:?} is not a writable claim"))?;
    let Some(writable) = writable else {
        // Without files it is only a mount point, which the runtime creates in a writable mount.
        let has_files = synced.committed.is_some() || synced.ignored.is_some();
        return Ok(Conflicts { refused: has_files.then_some(path).into_iter().collect(), ..Conflicts::default() });
    };
    let records = if claim.claim_name.ends_with(BIND_MOUNTS_SUFFIX) { Records::InRoot } else { Records::InMount };
    let committed = source(new, synced.committed.as_deref()).await?;
    let ignored = source(new, synced.ignored.as_deref()).await?;
    let release = Release { path, committed, ignored, owner, writable, records };
    let written = task::spawn_blocking(move || {
        let applied = File::open(root).and_then(|root| apply(&root, &release));
        applied.map_err(|error| format!("cannot write the release's files to {:?}: {error}", release.path))
    });
    written.await.map_err(|error| format!("writing the release's files was interrupted: {error}"))?
}

/// The Pod's volume of this name.
pub fn volume<'a>(pod: &'a Pod, name: &str) -> Option<&'a Volume> {
    pod.spec.as_ref()?.volumes.iter().flatten().find(|volume| volume.name == name)
}

async fn source(new: &NewContainer<'_>, name: Option<&str>) -> Result<Files, String> {
    let Some(name) = name else { return Ok(Files::new()) };
    let volume = volume(new.pod, name).filter(|volume| volume.config_map.is_some() || volume.secret.is_some());
    let volume = volume.ok_or_else(|| format!("cannot sync from {name:?}: it is not a ConfigMap or Secret volume"))?;
    new.files_of(volume).await
}

fn apply(root: &File, release: &Release) -> io::Result<Conflicts> {
    // Services that share a claim start at the same time.
    let _lock = DirectoryLock::acquire(root)?;
    let records = if release.records == Records::InRoot { Writable::everything() } else { release.writable.clone() };
    let mut update = Update { root, release, records, conflicts: Conflicts::default() };
    let state_path = update.records.base.join(STATE);
    let before: State = match read(root, &update.records, &state_path, MAX_STATE_BYTES)? {
        Found::File(bytes) => serde_json::from_slice(&bytes).unwrap_or_default(),
        Found::Nothing | Found::Other => State::new(),
    };
    let mut state = before.clone();
    let has = |path: &String| release.committed.contains_key(path) || release.ignored.contains_key(path);
    // What another mount hides is updated through that mount, if at all.
    let is_visible = |path: &str| !release.writable.is_covered(Path::new(path));
    let is_removed = |(path, written): &(&String, &Written)| {
        written.is_committed && Path::new(path).starts_with(&release.path) && !has(path) && is_visible(path)
    };
    for (path, written) in before.iter().filter(is_removed).take(MAX_REMOVED) {
        let removed = update.remove(Path::new(path), written);
        if update.unless_refused(path, removed)?.is_some() {
            state.remove(path);
        }
    }
    if !has(&release.path) {
        update.unless_refused(&release.path, release.writable.create_directory(root, Path::new(&release.path)))?;
    }
    for (files, is_committed) in [(&release.committed, true), (&release.ignored, false)] {
        for (path, content) in files.iter().filter(|(path, _)| is_visible(path)) {
            let new = Written { digest: digest_of(&content.data), mode: content.mode, is_committed };
            let updated = update.file(path, content, before.get(path), &new);
            if update.unless_refused(path, updated)? == Some(true) {
                state.insert(path.clone(), new);
            }
        }
    }
    if state != before {
        let content = Content { data: serde_json::to_vec(&state)?, mode: 0o600, user: None };
        update.unless_refused(STATE, write(root, &update.records, &state_path, &content, release.owner))?;
    }
    Ok(update.conflicts)
}

/// One run of [`apply`].
struct Update<'a> {
    root: &'a File,
    release: &'a Release,
    /// Its base has the [`Records`].
    records: Writable,
    conflicts: Conflicts,
}

impl Update<'_> {
    fn unless_refused<T>(&mut self, path: &str, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if is_refusal(&error) => {
                self.conflicts.refused.push(path.to_owned());
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// Removes a file that has left the release, unless a container has changed it.
    fn remove(&self, path: &Path, written: &Written) -> io::Result<()> {
        let writable = &self.release.writable;
        if read(self.root, writable, path, MAX_FILE_BYTES)?.digest().as_ref() == Some(&written.digest) {
            writable.entry_to_change(self.root, path)?.remove()?;
        }
        Ok(())
    }

    /// Returns whether the claim has this version of the file, or has had it.
    fn file(&mut self, name: &str, content: &Content, old: Option<&Written>, new: &Written) -> io::Result<bool> {
        let (release, path) = (self.release, Path::new(name));
        // A mount of one file has no room for the records.
        if !path.starts_with(&release.writable.base) || path == self.records.base {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let is_changed = old.is_none_or(|old| old.digest != new.digest || old.mode != new.mode);
        let found = read(self.root, &release.writable, path, MAX_FILE_BYTES)?;
        // A file that a container has deleted stays deleted, unless the mount is of that file.
        let is_needed = name == release.path && matches!(found, Found::Nothing);
        if !(is_changed || is_needed) {
            return Ok(true);
        }
        let is_ours = |digest: String| digest == new.digest || old.is_some_and(|old| old.digest == digest);
        if !matches!(found, Found::Nothing) && !found.digest().is_some_and(is_ours) {
            if !new.is_committed {
                self.conflicts.kept.push(name.to_owned());
                return Ok(false);
            }
            self.set_aside(path)?;
            self.conflicts.replaced.push(name.to_owned());
        }
        write(self.root, &release.writable, path, content, release.owner).map(|()| true)
    }

    fn set_aside(&self, path: &Path) -> io::Result<()> {
        let from = self.release.writable.entry_to_change(self.root, path)?;
        let base = &self.records.base;
        let first = base.join(REPLACED).join(path.strip_prefix(base).unwrap_or(path));
        let mut to = self.records.entry_to_change(self.root, &first)?;
        for version in 2..=MAX_VERSIONS {
            if util::fs::symlink_metadata(to.path())?.is_none() {
                break;
            }
            let name = PathBuf::from(format!("{}.{version}", from.name.display()));
            to = self.records.entry_to_change(self.root, &first.with_file_name(name))?;
        }
        to.remove()?;
        fs::rename(from.path(), to.path())
    }
}

enum Found {
    Nothing,
    /// As much of it as the limit allows.
    File(Vec<u8>),
    Other,
}

impl Found {
    fn digest(&self) -> Option<String> {
        match self {
            Self::File(bytes) => Some(digest_of(bytes)),
            Self::Nothing | Self::Other => None,
        }
    }
}

/// What the container cannot reach counts as missing.
fn read(root: &File, writable: &Writable, path: &Path, limit: u64) -> io::Result<Found> {
    let entry = writable.entry(root, path);
    let flags = libc::O_PATH | libc::O_NOFOLLOW;
    let handle = match entry.and_then(|entry| at::open_in_root(&entry.directory, &entry.name, flags, 0)) {
        Ok(handle) => File::from(handle),
        Err(error) if error.kind() == io::ErrorKind::NotFound || is_refusal(&error) => return Ok(Found::Nothing),
        Err(error) => return Err(error),
    };
    if !handle.metadata()?.is_file() {
        return Ok(Found::Other);
    }
    let mut bytes = Vec::new();
    File::open(path_of(&handle))?.take(limit).read_to_end(&mut bytes)?;
    Ok(Found::File(bytes))
}

fn write(root: &File, writable: &Writable, path: &Path, content: &Content, owner: u32) -> io::Result<()> {
    let mut entry = writable.entry_to_change(root, path)?;
    let target = entry.path();
    entry.name = TEMPORARY.into();
    entry.remove()?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(entry.path())?;
    // A network file system may refuse it, and the file is readable anyway.
    drop(fchown(&file, Some(owner), None));
    file.set_permissions(Permissions::from_mode(content.mode & 0o777))?;
    file.write_all(&content.data)?;
    file.sync_all()?;
    fs::rename(entry.path(), target)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use serde_json::{Value, json};

    use super::*;
    use crate::writable::User;

    fn writable(mounts: &Value, user: &User, path: &str) -> Option<Writable> {
        let container = serde_json::from_value(json!({"name": "c", "volumeMounts": mounts})).unwrap();
        Writable::find(&container, &[("OWN".into(), "own".into())], user, "v", Path::new(path))
    }

    fn tree(directory: &Path, prefix: &str) -> Vec<String> {
        let mut all = Vec::new();
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let name = format!("{prefix}{}", entry.file_name().display());
            if entry.file_type().unwrap().is_dir() {
                all.extend(tree(&entry.path(), &format!("{name}/")));
            }
            all.push(format!("{name}={}", fs::read_to_string(entry.path()).unwrap_or_default()));
        }
        all
    }

    #[test]
    fn the_node_writes_only_where_the_container_could() {
        let own = json!({"name": "v", "mountPath": "/m", "subPath": "own"});
        let with = |key: &str, value: Value| {
            let mut mount = own.clone();
            mount[key] = value;
            mount
        };
        let cover = |path: &str| json!({"name": "other", "mountPath": path});
        let other_user = User::Ordinary { uid: Some(54_321), groups: Some(vec![54_321]) };
        let expression = json!({"name": "v", "mountPath": "/m", "subPathExpr": "$(OWN)"});
        for (mounts, user, path, file, is_written) in [
            (json!([own]), &User::Root, "own", "own/sub/file", true),
            (json!([expression]), &User::Root, "own", "own/sub/file", true),
            (json!([own, cover("/m/su")]), &User::Root, "own", "own/sub/file", true),
            (json!([own]), &other_user, "own", "own/new/file", true),
            (json!([own]), &other_user, "own", "own/sub/file", false),
            (json!([own]), &other_user, "own", "own/sub/new/file", false),
            (json!([with("readOnly", true.into())]), &User::Root, "own", "own/sub/file", false),
            (json!([with("name", "other".into())]), &User::Root, "own", "own/sub/file", false),
            (json!([own]), &User::Root, "owner", "owner/file", false),
            (json!([own]), &User::Root, "own", "owner/file", false),
            (json!([expression]), &User::Root, "", "owner/file", false),
            (json!([own]), &User::Root, "own/../owner/new", "own/../owner/file", false),
            (json!([own]), &User::Root, "own", "own/relative/file", false),
            (json!([own]), &User::Root, "own/absolute", "own/absolute/file", false),
            (json!([own, cover("/m/sub")]), &User::Root, "own", "own/sub/file", false),
            (json!([own, cover("/m/sub")]), &User::Root, "own/sub", "own/sub/file", false),
            (json!([own, cover("/m/")]), &User::Root, "own", "own/sub/file", false),
            (json!([with("subPath", "owner/file".into())]), &User::Root, "owner/file", "owner/file", false),
        ] {
            let claim = tempfile::tempdir().unwrap();
            let at = |name: &str| claim.path().join(name);
            for directory in ["own/sub", "owner"] {
                fs::create_dir_all(at(directory)).unwrap();
                fs::write(at(directory).join("file"), "old").unwrap();
            }
            fs::set_permissions(at("own"), Permissions::from_mode(0o777)).unwrap();
            fs::set_permissions(at("own/sub"), Permissions::from_mode(0o755)).unwrap();
            std::os::unix::fs::symlink("../owner", at("own/relative")).unwrap();
            std::os::unix::fs::symlink("/owner", at("own/absolute")).unwrap();
            let (before, case) = (tree(claim.path(), ""), format!("{file} through {mounts}"));
            if let Some(writable) = writable(&mounts, user, path) {
                let committed = [(file.to_owned(), Content { data: "new".into(), mode: 0o644, user: None })].into();
                let (path, ignored, records) = (path.to_owned(), Files::new(), Records::InMount);
                let release = Release { path, committed, ignored, owner: 0, writable, records };
                apply(&File::open(claim.path()).unwrap(), &release).unwrap();
            }
            let mut changed = tree(claim.path(), "");
            changed.retain(|entry| !before.contains(entry));
            assert!(changed.iter().all(|entry| is_written && entry.starts_with("own/")), "{case}: {changed:?}");
            assert_eq!(changed.contains(&format!("{file}=new")), is_written, "{case}");
        }
    }

    /// Returns the files that were set aside.
    fn sync(claim: &Path, committed: &[(&str, &str)], ignored: &[(&str, &str)]) -> Vec<String> {
        let files = |all: &[(&str, &str)]| -> Files {
            let content = |text: &str| Content { data: text.into(), mode: 0o644, user: None };
            all.iter().map(|(name, text)| (format!("project/up/{name}"), content(text))).collect()
        };
        let owner = nix::unistd::getuid().as_raw();
        let (path, committed, ignored) = ("project/up".to_owned(), files(committed), files(ignored));
        let mounts = json!([{"name": "v", "mountPath": "/up", "subPath": path}]);
        let writable = writable(&mounts, &User::Root, &path).unwrap();
        let release = Release { path, committed, ignored, owner, writable, records: Records::InRoot };
        apply(&File::open(claim).unwrap(), &release).unwrap().replaced
    }

    #[test]
    fn a_release_changes_only_its_own_files() {
        let claim = tempfile::tempdir().unwrap();
        let path = |name: &str| claim.path().join("project/up").join(name);
        let text = |name: &str| fs::read_to_string(path(name)).unwrap_or_else(|_| "-".to_owned());
        let first = [("same", "1"), ("changed", "1"), ("both", "1"), ("sub/gone", "1"), ("edited", "1")];
        assert!(sync(claim.path(), &first, &[("local", "1")]).is_empty());
        for name in ["same", "both", "edited", "upload"] {
            fs::write(path(name), "container").unwrap();
        }
        let replaced = sync(claim.path(), &[("same", "1"), ("changed", "2"), ("both", "2")], &[]);
        assert_eq!(replaced, ["project/up/both"]);
        let all = ["same", "changed", "both", "sub/gone", "edited", "upload", "local"].map(text);
        assert_eq!(all.join(" "), "container 2 2 - container container 1");
        assert_eq!(fs::read_to_string(claim.path().join("replaced/project/up/both")).unwrap(), "container");
    }

    #[test]
    fn a_link_does_not_lead_out_of_the_claim() {
        let (claim, outside) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        sync(claim.path(), &[], &[]);
        std::os::unix::fs::symlink(outside.path(), claim.path().join("project/up/a")).unwrap();
        assert_eq!(sync(claim.path(), &[("a", "1")], &[]), ["project/up/a"]);
        assert_eq!(fs::read_to_string(outside.path()).unwrap(), "");
    }

    #[test]
    fn no_release_loses_what_a_container_wrote() {
        let claim = tempfile::tempdir().unwrap();
        for release in ["1", "2", "3"] {
            sync(claim.path(), &[("config", release)], &[("database", release), ("key", release)]);
            if release == "1" {
                fs::write(claim.path().join("project/up/database"), "rows").unwrap();
            }
            fs::write(claim.path().join("project/up/config"), format!("edit{release}")).unwrap();
        }
        let all =
            ["project/up/database", "project/up/key", "replaced/project/up/config", "replaced/project/up/config.2"];
        assert_eq!(all.map(|it| fs::read_to_string(claim.path().join(it)).unwrap()).join(" "), "rows 3 edit1 edit2");
    }
}
