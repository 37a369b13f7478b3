//! Bind mounts. One claim stands for the host's file system, so mounts of overlapping paths show the same files.
//!
//! A path that no service can write is mounted from a ConfigMap instead, which leaves its Pods free to move.

use std::collections::{BTreeMap, BTreeSet};

use semantics::compose::{BIND_MOUNTS_SUFFIX, SyncedPath};
use serde_json::{Value, json};

use crate::context::{Content, File, Options, below};
use crate::files::{self, Holder};
use crate::model::{Mount, Project};
use crate::names::{digest, label};
use crate::objects::claim_name;
use crate::record::Record;
use crate::storage::{Planner, claim_source};

/// How far above the checkout its location is random. Higher up, a path is one of the host.
const MAX_PARENTS: usize = 2;
/// Files that only keep an empty directory in Git, in lower case.
const PLACEHOLDERS: [&str; 6] = [".gitkeep", ".keep", ".gitignore", ".empty", "readme", "readme.md"];
const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];
/// A mount from these wants the host's own files, which a claim cannot replace.
const SYSTEM_DIRECTORIES: &str = "/bin /boot /dev /etc /lib /proc /run /sys /usr /var/lib/docker /var/log /var/run";
/// The directory of a ConfigMap's volume that is mounted. The volume's root has links and `..data`.
const FILES: &str = "files";

/// The source of a bind mount.
pub(crate) struct Source {
    /// Relative to the repository's root, or absolute. It starts with `../` if it is beside the checkout.
    pub path: String,
    pub is_in_repository: bool,
}

impl Source {
    pub fn of(options: &Options<'_>, mount: &Mount) -> Self {
        let source = mount.source.as_deref().unwrap_or_default();
        if let Some(path) = options.relative(source) {
            return Self { path: path.to_owned(), is_in_repository: true };
        }
        // The checkout's own location differs between runs.
        let root = options.repository.root();
        let parents = root.rmatch_indices('/').map(|(end, _)| &root[..end]).take(MAX_PARENTS).zip(1..);
        let mut parents = parents.filter(|(parent, _)| !parent.is_empty());
        let beside = parents.find_map(|(parent, up)| Some(format!("{}{}", "../".repeat(up), below(parent, source)?)));
        Self { path: beside.unwrap_or_else(|| source.to_owned()), is_in_repository: false }
    }

    /// Its place in the claim. A change of this function would detach data.
    fn key(&self) -> String {
        let (top, path) = match self.is_in_repository {
            true => ("project", self.path.clone()),
            false => ("host", self.path.replace("../", "_parent/")),
        };
        let parts = path.split('/').filter(|part| !matches!(*part, "" | "." | ".."));
        std::iter::once(top).chain(parts).collect::<Vec<_>>().join("/")
    }

    /// The claim of its own that version 0.3 gave a data directory.
    fn old_claim(&self, options: &Options<'_>) -> String {
        claim_name(&format!("{}-dir", options.name), &self.path)
    }

    /// Fails for a path of the host that only the host can have.
    fn refuse_system_path(&self) -> Result<(), String> {
        let path = self.path.as_str();
        if file_name(path) == "docker.sock" {
            return Err("Pods cannot use docker.sock; remove the mount, or the service if it needs Docker. The \
                        Ingress replaces a proxy"
                .to_owned());
        }
        if path == "/" || SYSTEM_DIRECTORIES.split(' ').any(|system| below(system, path).is_some()) {
            return Err(unavailable(path));
        }
        Ok(())
    }
}

/// The problem with a path of the host.
fn unavailable(path: &str) -> String {
    format!(
        "{path} is a path of the host, which Pods do not get; remove the mount, or use a path in the project or a \
         named volume"
    )
}

/// The name of the claim for an App's bind mounts.
fn claim(options: &Options<'_>) -> String {
    format!("{}{BIND_MOUNTS_SUFFIX}", options.name)
}

/// What the bind mounts of a whole project have in common. Paths are as in the claim.
#[derive(Default)]
pub(crate) struct Layout {
    /// What a service can write, or could in an earlier release.
    written: BTreeSet<String>,
    /// The directories that the live release has in the claim.
    recorded: BTreeSet<String>,
    /// The directories that have their data in a claim of version 0.3, with its name.
    old_claims: BTreeMap<String, String>,
}

impl Layout {
    pub fn of(project: &Project, options: &Options<'_>) -> Self {
        let recorded: BTreeSet<String> = Record::all(options.surroundings).flat_map(|it| it.directories).collect();
        let mut layout = Self { written: recorded.clone(), recorded, old_claims: BTreeMap::new() };
        for mount in project.services.values().flat_map(|it| &it.volumes).filter(|mount| mount.kind == "bind") {
            let source = Source::of(options, mount);
            if !mount.read_only {
                layout.written.insert(source.key());
            }
            if options.has_claim(&source.old_claim(options)) {
                layout.old_claims.insert(source.key(), source.old_claim(options));
            }
        }
        layout
    }

    fn is_written(&self, key: &str) -> bool {
        let mut all = self.written.iter().chain(self.old_claims.keys());
        all.any(|other| below(other, key).is_some() || below(key, other).is_some())
    }
}

/// The files that a mount has in the working directory.
#[derive(Default)]
struct Listing {
    /// The source, or its parent if it is a file. The other paths are relative to it.
    directory: String,
    /// The source's name, if it is a file.
    file: Option<String>,
    exists: bool,
    committed: Vec<String>,
    ignored: Vec<String>,
}

impl Listing {
    /// For a source that is a file which Git ignores.
    fn of_ignored_file(path: &str) -> Self {
        let (directory, name) = path.rsplit_once('/').unwrap_or((".", path));
        let (directory, name) = (directory.to_owned(), name.to_owned());
        Self { directory, file: Some(name.clone()), exists: true, committed: Vec::new(), ignored: vec![name] }
    }
}

impl Planner<'_> {
    pub(crate) fn bind(&mut self, mount: &Mount) -> Result<(), String> {
        let source = Source::of(self.options, mount);
        if TIME_ZONE_FILES.contains(&source.path.as_str()) {
            self.time_zone(&source.path, &mount.target);
            return Ok(());
        }
        let key = source.key();
        let layout = &self.shared.layout;
        let is_written = layout.is_written(&key);
        // The last one is the innermost.
        let outer = layout
            .old_claims
            .iter()
            .rev()
            .find_map(|(path, claim)| Some((claim.clone(), path.clone(), below(path, &key)?.to_owned())));
        let is_known = outer.is_some() || layout.recorded.contains(&key);
        let listing = match source.is_in_repository {
            true => self.list(&source.path, is_known)?,
            false => self.check_host_path(&source, mount, is_written, is_known).map(|()| Listing::default())?,
        };
        if !listing.exists && !is_known && source.is_in_repository {
            check_missing(&source.path, mount)?;
        }
        if let Some((claim, path, inner)) = outer.filter(|_| listing.file.is_none()) {
            if !listing.committed.iter().all(|file| PLACEHOLDERS.contains(&&*file_name(file).to_ascii_lowercase())) {
                let message = format!("{} stays in the claim {claim}, so its files are not mounted", source.path);
                self.findings.warn(self.name, message);
            }
            self.create_claim(&claim, format!("the directory {path}"))?;
            let sub_path = Some(inner.as_str()).filter(|inner| *inner != ".");
            self.mount(claim_source(&claim), &mount.target, sub_path, mount.read_only);
            return self.mount_old_claims_below(&key, &claim, sub_path.unwrap_or_default(), mount);
        }
        if !is_written {
            return self.mount_read_only(&listing, &mount.target);
        }
        self.mount_from_claim(&source, &listing, mount)?;
        self.mount_old_claims_below(&key, &claim(self.options), &key, mount)
    }

    /// `is_known` means that the directory's data is in a claim already.
    fn list(&mut self, path: &str, is_known: bool) -> Result<Listing, String> {
        let repository = self.options.repository;
        let (exists, committed) = match repository.find(path)? {
            Content::File => {
                let file = Listing::of_ignored_file(path);
                return Ok(Listing { committed: file.ignored.clone(), ignored: Vec::new(), ..file });
            }
            Content::Directory(paths) => (true, paths),
            Content::Missing => (false, Vec::new()),
        };
        let mut listing = Listing { directory: path.to_owned(), exists, committed, ..Listing::default() };
        let problem = match repository.find_ignored(path) {
            Ok(Content::Missing) => return Ok(listing),
            Ok(Content::File) => return Ok(Listing::of_ignored_file(path)),
            Ok(Content::Directory(paths)) => match files::read_all(self.options, path, &paths) {
                Ok(Some(_)) => {
                    (listing.exists, listing.ignored) = (true, paths);
                    return Ok(listing);
                }
                Ok(None) => format!("they are {}", files::too_many()),
                Err(problem) => problem,
            },
            Err(problem) => problem,
        };
        let problem = format!("cannot copy the files in {path} that Git ignores: {problem}");
        if !is_known {
            return Err(format!(
                "{problem}; {}move them away, and copy what the service needs with `cox cp` once it runs",
                self.advice_for_code()
            ));
        }
        self.findings.warn(self.name, problem);
        Ok(listing)
    }

    fn advice_for_code(&self) -> &'static str {
        if self.is_built { "remove the mount if the image has this code, or else " } else { "" }
    }

    fn check_host_path(
        &mut self,
        source: &Source,
        mount: &Mount,
        is_written: bool,
        is_known: bool,
    ) -> Result<(), String> {
        let path = source.path.as_str();
        source.refuse_system_path()?;
        if is_known {
            return Ok(());
        }
        if !is_written || looks_like_file(path) || mount.needs_source() {
            return Err(unavailable(path));
        }
        if self.options.repository.has_files_outside(path) {
            return Err(format!(
                "{path} has files, and is outside of the deployed directory; mount a path in the project or a named \
                 volume, and copy them there"
            ));
        }
        self.findings.warn(self.name, format!("the host's directory {path} starts empty, in a claim"));
        Ok(())
    }

    fn time_zone(&mut self, path: &str, target: &str) {
        let Some(bytes) = self.options.repository.time_zone_file(path) else {
            return self.findings.note(self.name, format!("the host has no {path} to mount"));
        };
        let name = file_name(path);
        let content = BTreeMap::from([(name.to_owned(), File { bytes, is_executable: false })]);
        let volume = self.hold(&content, Holder::ConfigMap, target, "");
        self.mount(volume, target, Some(name), true);
    }

    fn read(&mut self, directory: &str, paths: &[String]) -> Result<BTreeMap<String, File>, String> {
        self.shared.spend(0)?;
        let Some(content) = files::read_all(self.options, directory, paths)? else {
            return Err(format!(
                "it has {}; {}copy them into an image with `build`, or use a named volume",
                files::too_many(),
                self.advice_for_code()
            ));
        };
        self.shared.spend(content.values().map(|file| file.bytes.len()).sum())?;
        Ok(content)
    }

    /// Adds the object that holds the files of the mount at `target`, and returns the source of a volume that has them
    /// below `prefix`.
    fn hold(&mut self, content: &BTreeMap<String, File>, holder: Holder, target: &str, prefix: &str) -> Value {
        let suffix = match holder {
            // A changed object would take the files from the previous release's Pods while they still serve.
            Holder::ConfigMap => digest(&files::pack("", content, holder, prefix).0.to_string())[..8].to_owned(),
            // A digest would confirm a guessed password.
            Holder::Secret => "files".to_owned(),
        };
        let (object, volume) =
            files::pack(&format!("{}-{}-{suffix}", self.owner(), label(target)), content, holder, prefix);
        self.storage.objects.push(object);
        volume
    }

    fn mount_read_only(&mut self, listing: &Listing, target: &str) -> Result<(), String> {
        let paths = [&listing.committed[..], &listing.ignored[..]].concat();
        self.refuse_missing_mount_point(target, &paths)?;
        if paths.is_empty() {
            self.mount(json!({"emptyDir": {}}), target, None, true);
            return Ok(());
        }
        let content = self.read(&listing.directory, &paths)?;
        let holder = if listing.ignored.is_empty() { Holder::ConfigMap } else { Holder::Secret };
        let prefix = if listing.file.is_none() && holder == Holder::ConfigMap { FILES } else { "" };
        let volume = self.hold(&content, holder, target, prefix);
        self.mount(volume, target, listing.file.as_deref().or(Some(prefix).filter(|it| !it.is_empty())), true);
        Ok(())
    }

    fn mount_from_claim(&mut self, source: &Source, listing: &Listing, mount: &Mount) -> Result<(), String> {
        let (claim, key) = (claim(self.options), source.key());
        self.create_claim(&claim, "the bind mounts".to_owned())?;
        let prefix = Source { path: listing.directory.clone(), is_in_repository: true }.key();
        let mut add = |paths: &[String], holder: Holder| -> Result<Option<String>, String> {
            if paths.is_empty() {
                return Ok(None);
            }
            let content = self.read(&listing.directory, paths)?;
            let volume = self.hold(&content, holder, &mount.target, &prefix);
            Ok(Some(self.add_volume(volume)))
        };
        let (committed, ignored) =
            (add(&listing.committed, Holder::ConfigMap)?, add(&listing.ignored, Holder::Secret)?);
        let hint = if committed.is_some() && !mount.read_only { "; with `:ro` it needs none" } else { "" };
        self.findings.note(self.name, format!("{} is {key} in the claim {claim}{hint}", source.path));
        if ignored.is_some() {
            let rule = "except over a file that a container has changed";
            self.findings.note(self.name, format!("what Git ignores at {} is copied there, {rule}", source.path));
        }
        let volume = self.add_volume(claim_source(&claim));
        self.storage.synced.push(SyncedPath { volume, path: key.clone(), committed, ignored });
        self.mount(claim_source(&claim), &mount.target, Some(&key), mount.read_only);
        if mount.read_only {
            self.let_node_write(&claim, Some(&key));
        }
        if listing.file.is_none() {
            self.storage.directories.push(key);
        }
        Ok(())
    }

    /// Shows the claims of version 0.3 that are below `key`, which is mounted from `inner` of the claim `outer`.
    fn mount_old_claims_below(&mut self, key: &str, outer: &str, inner: &str, mount: &Mount) -> Result<(), String> {
        for (path, claim) in self.shared.layout.old_claims.clone() {
            let Some(rest) = below(key, &path).filter(|rest| *rest != ".") else { continue };
            let target = format!("{}/{rest}", mount.target.trim_end_matches('/'));
            if self.service.volumes.iter().any(|other| other.target == target) {
                continue;
            }
            self.create_claim(&claim, format!("the directory {path}"))?;
            self.mount(claim_source(&claim), &target, None, mount.read_only);
            // The runtime cannot create a mount point in a read-only mount.
            let (volume, path) = (self.add_volume(claim_source(outer)), format!("{inner}/{rest}"));
            if mount.read_only {
                // `inner` is empty for the root of a claim, and a `subPath` must be relative.
                self.let_node_write(outer, Some(path.trim_start_matches('/')));
            }
            self.storage.synced.push(SyncedPath { volume, path, ..SyncedPath::default() });
        }
        Ok(())
    }
}

/// Docker creates a directory for a source that is missing.
fn check_missing(path: &str, mount: &Mount) -> Result<(), String> {
    if mount.needs_source() {
        return Err(format!("{path} does not exist; create it, with a file such as .gitkeep if it is a directory"));
    }
    if looks_like_file(path) && looks_like_file(&mount.target) {
        return Err(format!(
            "{path} does not exist, and Docker would mount an empty directory; create the file, or {path}/.gitkeep \
             if a directory is meant"
        ));
    }
    Ok(())
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn looks_like_file(path: &str) -> bool {
    match file_name(path).rsplit_once('.') {
        Some(("", name)) => name == "env",
        Some((_, extension)) => extension != "d" && extension.chars().all(|c| c.is_ascii_alphanumeric()),
        None => false,
    }
}
