//! A service's volumes, tmpfs, secrets and configs.

use std::collections::{BTreeMap, BTreeSet};

use semantics::compose::{NODE_MOUNTS, SyncedPath};
use serde_json::{Value, json};

use crate::binds::Layout;
use crate::context::{Findings, Options, below};
use crate::files::{self, MAX_PROJECT_BYTES};
use crate::images::Image;
use crate::model::{FileSource, FileUse, Mount, Project, Scalar, Service};
use crate::names::label;
use crate::objects::{claim_name, is_temporary, secret, set};
use crate::record::Record;
use crate::support::USE_MANIFESTS;

const MAX_MOUNTS: usize = 64;
const POSTGRES: &str = "/var/lib/postgresql";
/// A volume there would only break the container.
const KERNEL_DIRECTORIES: [&str; 3] = ["/dev", "/proc", "/sys"];

/// What the services of a project share.
#[derive(Default)]
pub(crate) struct Shared {
    /// What each claim stands for, by its name.
    pub claims: BTreeMap<String, String>,
    pub layout: Layout,
    /// Of all mounted files.
    pub bytes: usize,
}

impl Shared {
    /// Counts files against the project's limit.
    pub fn spend(&mut self, bytes: usize) -> Result<(), String> {
        self.bytes += bytes;
        if self.bytes > MAX_PROJECT_BYTES {
            let limit = MAX_PROJECT_BYTES >> 20;
            return Err(format!("all mounts, secrets and configs have more than {limit} MiB; copy files into images"));
        }
        Ok(())
    }
}

/// The storage of one service.
#[derive(Default)]
pub(crate) struct Storage {
    pub volumes: Vec<Value>,
    pub mounts: Vec<Value>,
    /// The mounts whose volumes an init container fills with the image's files.
    pub filled: Vec<Value>,
    /// The paths of those that the runtime fills, because the image may have no shell.
    pub filled_by_node: Vec<String>,
    /// See [`Record::filled_claims`].
    pub filled_claims: Vec<String>,
    pub synced: Vec<SyncedPath>,
    /// The directories that it mounts of the claim for bind mounts.
    pub directories: Vec<String>,
    /// ConfigMaps and Secrets.
    pub objects: Vec<Value>,
}

impl Storage {
    pub fn claims(&self) -> BTreeSet<String> {
        self.volumes.iter().filter_map(claim_of).map(str::to_owned).collect()
    }
}

/// The source of a volume.
pub(crate) fn claim_source(claim: &str) -> Value {
    json!({"persistentVolumeClaim": {"claimName": claim}})
}

/// The claim of a Pod's volume.
pub(crate) fn claim_of(volume: &Value) -> Option<&str> {
    volume["persistentVolumeClaim"]["claimName"].as_str()
}

/// Builds the [`Storage`] of one service.
pub(crate) struct Planner<'a> {
    pub project: &'a Project,
    pub options: &'a Options<'a>,
    pub name: &'a str,
    pub service: &'a Service,
    pub image: &'a Image,
    pub is_built: bool,
    pub replicas: u32,
    pub shared: &'a mut Shared,
    pub findings: &'a mut Findings,
    pub storage: Storage,
}

impl Planner<'_> {
    pub fn plan(mut self) -> Storage {
        let (service, project) = (self.service, self.project);
        if service.volumes.len() + service.secrets.len() + service.configs.len() > MAX_MOUNTS {
            self.findings.refuse(self.name, format!("it has more than {MAX_MOUNTS} volumes, secrets and configs"));
            return self.storage;
        }
        // Volumes are named by their position, so another order would replace the Pods.
        let (binds, others): (Vec<_>, Vec<_>) = service.volumes.iter().partition(|mount| mount.kind == "bind");
        for mount in binds.into_iter().chain(others) {
            let result = match mount.kind.as_str() {
                "bind" => self.bind(mount),
                "volume" => self.volume(mount),
                "tmpfs" => {
                    if mount.tmpfs.mode.is_some() {
                        self.warn_of_tmpfs(&mount.target);
                    }
                    self.memory(&mount.target, mount.tmpfs.size.as_ref().map(Scalar::to_string), mount.read_only);
                    Ok(())
                }
                kind => Err(format!("the type `{kind}` is not supported; {USE_MANIFESTS}")),
            };
            if let Err(problem) = result {
                self.findings.refuse(self.name, format!("the mount at {}: {problem}", mount.target));
            }
        }
        for entry in &service.tmpfs {
            let (target, options) = entry.split_once(':').unwrap_or((entry, ""));
            if ["uid=", "gid=", "mode="].into_iter().any(|option| options.contains(option)) {
                self.warn_of_tmpfs(target);
            }
            let size = options.split(',').find_map(|option| option.strip_prefix("size=")).map(quantity);
            self.memory(target, size, options.split(',').any(|option| option == "ro"));
        }
        if let Some(size) = &service.shm_size {
            self.memory("/dev/shm", Some(size.to_string()), false);
        }
        self.image_volumes();
        self.secret_files("secrets", &service.secrets, &project.secrets, "/run/secrets");
        self.secret_files("configs", &service.configs, &project.configs, "");
        // A parent must be mounted before what is below it.
        self.storage.mounts.sort_by_key(|mount| mount["mountPath"].as_str().map(|path| path.matches('/').count()));
        self.storage
    }

    pub(crate) fn owner(&self) -> String {
        format!("{}-{}", self.options.name, label(self.name))
    }

    /// Adds a volume, and returns its name. A Pod must not have two volumes of one claim.
    pub(crate) fn add_volume(&mut self, source: Value) -> String {
        let volumes = &mut self.storage.volumes;
        let same = claim_of(&source).and_then(|claim| volumes.iter().position(|other| claim_of(other) == Some(claim)));
        let name = format!("volume-{}", same.unwrap_or(volumes.len()));
        if same.is_none() {
            let mut volume = source;
            volume["name"] = name.as_str().into();
            volumes.push(volume);
        }
        name
    }

    /// Mounts a volume, and returns the mount.
    pub(crate) fn mount(&mut self, source: Value, target: &str, sub_path: Option<&str>, read_only: bool) -> Value {
        let name = self.add_volume(source);
        let mut mount = json!({"name": name, "mountPath": target});
        set(&mut mount, "subPath", sub_path);
        set(&mut mount, "readOnly", read_only);
        self.storage.mounts.push(mount.clone());
        mount
    }

    /// Lets the node write to a part of a claim that the container may only read.
    pub(crate) fn let_node_write(&mut self, claim: &str, sub_path: Option<&str>) {
        let target = format!("{NODE_MOUNTS}{}", self.storage.mounts.len());
        self.mount(claim_source(claim), &target, sub_path, false);
    }

    fn memory(&mut self, target: &str, size: Option<String>, read_only: bool) {
        let mut source = json!({"emptyDir": {"medium": "Memory"}});
        set(&mut source["emptyDir"], "sizeLimit", size);
        self.mount(source, target, None, read_only);
    }

    /// Has the claim created. `origin` tells apart things whose names differ only in punctuation.
    pub(crate) fn create_claim(&mut self, claim: &str, origin: String) -> Result<(), String> {
        match self.shared.claims.entry(claim.to_owned()).or_insert_with(|| origin.clone()) {
            other if *other == origin => Ok(()),
            other => Err(format!("{origin} and {other} would share the claim {claim}; rename one")),
        }
    }

    fn warn_of_tmpfs(&mut self, target: &str) {
        self.findings.warn(self.name, format!("every user can write to the tmpfs at {target}, whatever its options"));
    }

    /// Fails if another mount is below a read-only one with these files, where no mount point can be created.
    pub(crate) fn refuse_missing_mount_point(&self, target: &str, files: &[String]) -> Result<(), String> {
        let exists = |inner: &str| inner == "." || files.iter().any(|path| below(inner, path).is_some());
        let is_blocked = |other: &&Mount| below(target, &other.target).is_some_and(|inner| !exists(inner));
        match self.service.volumes.iter().find(is_blocked) {
            Some(inner) => Err(format!("it is read-only, so {} cannot be mounted in it; add that path", inner.target)),
            None => Ok(()),
        }
    }

    fn mount_claim(&mut self, claim: &str, mount: &Mount) {
        let sub_path = &mount.volume.subpath;
        let mounted = self.mount(claim_source(claim), &mount.target, sub_path.as_deref(), mount.read_only);
        if mount.volume.nocopy || sub_path.is_some() {
            return;
        }
        let target = &mount.target;
        if self.image.can_copy {
            self.storage.filled.push(mounted);
        } else {
            self.storage.filled_by_node.push(target.clone());
            if mount.read_only && self.may_fill_read_only(claim) {
                self.let_node_write(claim, None);
                self.storage.filled_claims.push(claim.to_owned());
            }
        }
    }

    /// A running service gets no further mount for a claim that exists, because that would replace its Pods.
    fn may_fill_read_only(&self, claim: &str) -> bool {
        let live = self.options.surroundings.workloads.iter().find(|workload| workload.name == label(self.name));
        let is_new = self.shared.claims.contains_key(claim) && !self.options.has_claim(claim);
        is_new || live.and_then(Record::of).is_none_or(|record| record.filled_claims.iter().any(|it| it == claim))
    }

    fn volume(&mut self, mount: &Mount) -> Result<(), String> {
        let target = mount.target.trim_end_matches('/');
        let source = mount.source.as_deref().filter(|source| !source.is_empty());
        let Some(source) = source else {
            let claim = claim_name(&self.owner(), target);
            if self.replicas > 1 {
                // A volume of any other name would start empty.
                let advice = if self.options.has_claim(&claim) {
                    let name = claim_name(&label(self.name), target);
                    format!("to share the data in the claim {claim}, mount a volume named {name} there")
                } else {
                    "mount a named volume there to share it, or a tmpfs".to_owned()
                };
                return Err(format!("each replica needs its own volume at {target}; {advice}"));
            }
            self.create_claim(&claim, format!("{target} of {}", self.name))?;
            self.mount_claim(&claim, mount);
            return Ok(());
        };
        let volume = self.project.volumes.get(source).ok_or_else(|| format!("the volume {source} is not defined"))?;
        if !volume.driver_opts.is_empty() || volume.driver.as_deref().is_some_and(|driver| driver != "local") {
            return Err(format!(
                "`driver` and `driver_opts` of the volume {source} are not supported; remove them, or create a claim \
                 and mark the volume as `external`"
            ));
        }
        let claim = if volume.external {
            let claim = label(volume.name.as_deref().unwrap_or(source));
            if self.options.surroundings.all_claims.as_ref().is_some_and(|all| !all.contains(&claim)) {
                return Err(format!(
                    "the external volume {source} needs the claim {claim}; create it, or remove `external`"
                ));
            }
            self.findings.note(self.name, format!("the external volume {source} is the claim {claim}: it must exist"));
            claim
        } else {
            // As under Compose, `name` identifies the volume. By default it is the key, after the project's name.
            let name = volume.name.as_deref().unwrap_or(source);
            let claim =
                claim_name(self.options.name, name.strip_prefix(&format!("{}_", self.options.name)).unwrap_or(name));
            self.create_claim(&claim, format!("the volume {name}"))?;
            claim
        };
        self.mount_claim(&claim, mount);
        Ok(())
    }

    /// Gives a claim to each `VOLUME` that no mount covers.
    fn image_volumes(&mut self) {
        let (options, owner) = (self.options, self.owner());
        let has_claim = |path: &str| options.has_claim(&claim_name(&owner, path));
        let mut paths = self.image.volumes.clone();
        if !self.is_built {
            paths.extend(Image::by_name(&self.image.reference).volumes.into_iter().filter(|path| has_claim(path)));
        }
        paths.retain(|path| path != "/" && KERNEL_DIRECTORIES.iter().all(|it| below(it, path).is_none()));
        paths.sort();
        paths.dedup();
        if paths.len() > MAX_MOUNTS {
            self.findings.refuse(self.name, format!("its image has more than {MAX_MOUNTS} volumes"));
        }
        let moved = [POSTGRES.to_owned(), format!("{POSTGRES}/data")];
        for path in paths.iter().take(MAX_MOUNTS) {
            if self.is_covered(path) {
                continue;
            }
            // PostgreSQL's `VOLUME` has moved to the parent of `data`.
            let is_lost = |old: &&String| !paths.contains(old) && !self.is_covered(old) && has_claim(old);
            if let Some(old) = moved.iter().find(is_lost).filter(|_| moved.contains(path)) {
                let problem = format!("its data is at {old}, but this image may use {path}; add `volumes: [{old}]`");
                self.findings.refuse(self.name, problem);
            } else if is_temporary(path) {
                self.mount(json!({"emptyDir": {}}), path, None, false);
                self.storage.filled_by_node.push(path.clone());
            } else if let Err(problem) = self.volume(&Mount { target: path.clone(), ..Mount::default() }) {
                self.findings.refuse(self.name, problem);
            }
        }
    }

    /// Whether the files at a `VOLUME` belong to another mount.
    fn is_covered(&self, path: &str) -> bool {
        let (service, options) = (self.service, self.options);
        let tmpfs = service.tmpfs.iter().filter_map(|entry| entry.split(':').next());
        let mut targets = service.volumes.iter().map(|mount| mount.target.as_str()).chain(tmpfs);
        // Docker mounts a `VOLUME` below another mount too. A new claim there would hide the data of an existing one.
        let has_data = |mount: &Value| {
            let volume = self.storage.volumes.iter().find(|volume| volume["name"] == mount["name"]);
            volume.and_then(claim_of).is_some_and(|claim| options.has_claim(claim))
                && mount["readOnly"].is_null()
                && mount["mountPath"].as_str().is_some_and(|target| below(target, path).is_some())
        };
        targets.any(|target| below(target, path) == Some("."))
            || !options.has_claim(&claim_name(&self.owner(), path)) && self.storage.mounts.iter().any(has_data)
    }

    /// Configs are in a Secret too, because their `content` can have secret variables.
    fn secret_files(&mut self, key: &str, uses: &[FileUse], all: &BTreeMap<String, FileSource>, directory: &str) {
        let (name, mut entries) = (format!("{}-{key}", self.owner()), BTreeMap::<String, Vec<u8>>::new());
        for used in uses {
            let read = self.shared.spend(0).and_then(|()| files::content(self.options, all, &used.source));
            let is_new = !entries.contains_key(&used.source);
            let counted =
                read.and_then(|file| self.shared.spend(if is_new { file.bytes.len() } else { 0 }).map(|()| file));
            let file = match counted {
                Ok(file) => file,
                Err(problem) => {
                    self.findings.refuse(self.name, format!("`{key}`: {problem}"));
                    continue;
                }
            };
            // Compose mounts a file as it is, and applies the owner and the mode only to other content.
            let applies = all.get(&used.source).is_some_and(|it| it.file.is_none());
            let given = used.mode.as_ref().filter(|_| applies).and_then(mode);
            let mut mode = given.unwrap_or(if file.is_executable { 0o555 } else { 0o444 });
            if applies && (used.uid.is_some() || used.gid.is_some()) {
                let message = format!("`uid` and `gid` of {} have no effect, so every user can read it", used.source);
                self.findings.warn(self.name, message);
                mode |= 0o444;
            }
            let target = used.target.as_ref().unwrap_or(&used.source);
            let target = if target.starts_with('/') { target.clone() } else { format!("{directory}/{target}") };
            let items = json!([{"key": used.source, "path": used.source, "mode": mode}]);
            self.mount(json!({"secret": {"secretName": name, "items": items}}), &target, Some(&used.source), true);
            entries.insert(used.source.clone(), file.bytes);
        }
        if !entries.is_empty() {
            self.storage.objects.push(secret(&name, &entries));
        }
    }
}

fn mode(mode: &Scalar) -> Option<u32> {
    let radix = if matches!(mode, Scalar::Text(_)) { 8 } else { 10 };
    u32::from_str_radix(&mode.to_string(), radix).ok().map(|mode| mode & 0o777)
}

/// Converts a size such as `64m`.
fn quantity(size: &str) -> String {
    let size = size.to_ascii_uppercase();
    let size = size.trim_end_matches('B');
    if size.ends_with(['K', 'M', 'G']) { format!("{size}i") } else { size.to_owned() }
}
