//! A service's volumes, bind mounts, tmpfs, secrets and configs.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::context::{Content, Findings, Options, below};
use crate::files;
use crate::images::Image;
use crate::model::{FileSource, FileUse, Mount, Project, Scalar, Service};
use crate::names::label;
use crate::objects::{claim_name, is_temporary, secret, set};
use crate::support::USE_MANIFESTS;

const MAX_MOUNTS: usize = 64;
/// How far above the checkout its location is random. Higher up, a path is one of the host.
const MAX_PARENTS: usize = 2;
/// Files that only keep an empty directory in Git, in lower case.
const PLACEHOLDERS: [&str; 6] = [".gitkeep", ".keep", ".gitignore", ".empty", "readme", "readme.md"];
/// A volume at such a path would keep the first image's dependencies forever.
const DEPENDENCY_DIRECTORIES: [&str; 3] = ["node_modules", ".venv", "site-packages"];
const POSTGRES: &str = "/var/lib/postgresql";
const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];
/// A mount from these wants the host's own files, which a claim cannot replace.
const SYSTEM_DIRECTORIES: &str = "/bin /boot /dev /etc /lib /proc /run /sys /usr /var/lib/docker /var/log /var/run";

/// What the services of a project share.
#[derive(Default)]
pub(crate) struct Shared {
    /// What each claim stands for, by its name.
    pub claims: BTreeMap<String, String>,
    /// Of all mounted files.
    bytes: usize,
}

/// The storage of one service.
#[derive(Default)]
pub(crate) struct Storage {
    pub volumes: Vec<Value>,
    pub mounts: Vec<Value>,
    /// The mounts whose volumes start with the image's files.
    pub filled: Vec<Value>,
    /// ConfigMaps and Secrets.
    pub objects: Vec<Value>,
    pub has_claim: bool,
}

/// Builds the [`Storage`] of one service.
pub(crate) struct Planner<'a> {
    pub project: &'a Project,
    pub options: &'a Options<'a>,
    pub name: &'a str,
    pub service: &'a Service,
    pub image: &'a Image,
    /// The build context, if the image is built.
    pub context: Option<&'a str>,
    pub shared: &'a mut Shared,
    pub findings: &'a mut Findings,
    pub storage: Storage,
    /// The targets of the mounts of source code, which are left out.
    pub source_mounts: Vec<&'a str>,
}

impl<'a> Planner<'a> {
    pub fn plan(mut self) -> Storage {
        let (service, project) = (self.service, self.project);
        if service.volumes.len() + service.secrets.len() + service.configs.len() > MAX_MOUNTS {
            self.findings.refuse(self.name, format!("it has more than {MAX_MOUNTS} volumes, secrets and configs"));
            return self.storage;
        }
        // Bind mounts go first, because they decide whether the volumes below them are needed.
        let (binds, others): (Vec<_>, Vec<_>) = service.volumes.iter().partition(|mount| mount.kind == "bind");
        for mount in binds.into_iter().chain(others) {
            let result = match mount.kind.as_str() {
                "bind" => self.bind(mount),
                "volume" => self.volume(mount),
                "tmpfs" => {
                    self.memory(&mount.target, mount.tmpfs.size.as_ref().map(Scalar::to_string));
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
            self.memory(target, options.split(',').find_map(|option| option.strip_prefix("size=")).map(quantity));
        }
        if let Some(size) = &service.shm_size {
            self.memory("/dev/shm", Some(size.to_string()));
        }
        self.image_volumes();
        self.secret_files("secrets", &service.secrets, &project.secrets, "/run/secrets");
        self.secret_files("configs", &service.configs, &project.configs, "");
        // A parent must be mounted before what is below it.
        self.storage.mounts.sort_by_key(|mount| mount["mountPath"].as_str().map(|path| path.matches('/').count()));
        self.storage
    }

    fn owner(&self) -> String {
        format!("{}-{}", self.options.name, label(self.name))
    }

    /// Mounts a volume, and returns the mount. A Pod must not have two volumes of one claim.
    fn mount(&mut self, source: Value, target: &str, sub_path: Option<&str>, read_only: bool) -> Value {
        let volumes = &mut self.storage.volumes;
        let claim = &source["persistentVolumeClaim"];
        let same = volumes.iter().position(|other| !claim.is_null() && other["persistentVolumeClaim"] == *claim);
        let name = format!("volume-{}", same.unwrap_or(volumes.len()));
        if same.is_none() {
            let mut volume = source;
            volume["name"] = name.as_str().into();
            volumes.push(volume);
        }
        let mut mount = json!({"name": name, "mountPath": target});
        set(&mut mount, "subPath", sub_path);
        set(&mut mount, "readOnly", read_only);
        self.storage.mounts.push(mount.clone());
        mount
    }

    fn memory(&mut self, target: &str, size: Option<String>) {
        let mut source = json!({"emptyDir": {"medium": "Memory"}});
        set(&mut source["emptyDir"], "sizeLimit", size);
        self.mount(source, target, None, false);
    }

    /// Has the claim created. `origin` tells apart things whose names differ only in punctuation.
    fn create_claim(&mut self, claim: &str, origin: String) -> Result<(), String> {
        match self.shared.claims.entry(claim.to_owned()).or_insert_with(|| origin.clone()) {
            other if *other == origin => Ok(()),
            other => Err(format!("{origin} and {other} would share the claim {claim}; rename one")),
        }
    }

    fn mount_claim(&mut self, claim: &str, mount: &Mount) {
        self.storage.has_claim = true;
        let (source, sub_path) = (json!({"persistentVolumeClaim": {"claimName": claim}}), &mount.volume.subpath);
        let mounted = self.mount(source, &mount.target, sub_path.as_deref(), mount.read_only);
        if mount.kind == "bind" || mount.volume.nocopy || sub_path.is_some() {
            return;
        }
        if self.image.can_copy {
            self.storage.filled.push(mounted);
        } else {
            let target = &mount.target;
            self.findings.note(self.name, format!("{claim} starts empty, without the image's files at {target}"));
        }
    }

    fn volume(&mut self, mount: &Mount) -> Result<(), String> {
        let target = mount.target.trim_end_matches('/');
        let source = mount.source.as_deref().filter(|source| !source.is_empty());
        let is_in_source = self.source_mounts.iter().any(|parent| below(parent, target).is_some());
        let has_dependencies = target.rsplit('/').next().is_some_and(|last| DEPENDENCY_DIRECTORIES.contains(&last));
        if self.context.is_some() && (has_dependencies || is_in_source && source.is_none()) {
            self.findings.warn(self.name, format!("the volume at {target} is left out, so the image's files are used"));
            return Ok(());
        }
        let Some(source) = source else {
            let claim = claim_name(&self.owner(), target);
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
        let (image, service) = (self.image, self.service);
        let tmpfs = || service.tmpfs.iter().filter_map(|entry| entry.split(':').next());
        let targets = || service.volumes.iter().map(|mount| mount.target.as_str()).chain(tmpfs());
        // PostgreSQL's `VOLUME` has moved to the parent of `data`, and a tag need not show which it is.
        let covers = |target: &str, path: &str| {
            below(target, path).is_some() || path == POSTGRES && below(path, target) == Some("data")
        };
        let uncovered = image.volumes.iter().filter(|path| !targets().any(|target| covers(target, path)));
        for path in uncovered.take(MAX_MOUNTS) {
            let moved = [POSTGRES.to_owned(), format!("{POSTGRES}/data")];
            let has_claim =
                |old: &&String| *old != path && self.options.claims.contains(&claim_name(&self.owner(), old));
            if let Some(old) = moved.iter().find(has_claim).filter(|_| moved.contains(path)) {
                let problem = format!("its data is at {old}, but this image may use {path}; add `volumes: [{old}]`");
                self.findings.refuse(self.name, problem);
            } else if is_temporary(path) {
                self.mount(json!({"emptyDir": {}}), path, None, false);
            } else if let Err(problem) = self.volume(&Mount { target: path.clone(), ..Mount::default() }) {
                self.findings.refuse(self.name, problem);
            }
        }
    }

    fn bind(&mut self, mount: &'a Mount) -> Result<(), String> {
        let source = mount.source.as_deref().unwrap_or_default();
        let Some(path) = self.options.relative(source) else { return self.bind_from_host(source, mount) };
        let is_placeholder = |file: &String| PLACEHOLDERS.contains(&file_name(file).to_ascii_lowercase().as_str());
        match self.options.repository.find(path)? {
            Content::Directory(paths) if self.options.claims.contains(&self.directory_claim(path)) => {
                if !paths.iter().all(is_placeholder) {
                    self.findings
                        .warn(self.name, format!("{path} stays a claim, so its committed files are not mounted"));
                }
                self.data_directory(path, mount)
            }
            Content::Missing if looks_like_file(path) => {
                Err(format!("{path} is not in the repository; commit it, or use `secrets` with a secret variable"))
            }
            Content::Missing => self.data_directory(path, mount),
            Content::Directory(paths) if paths.iter().all(is_placeholder) => self.data_directory(path, mount),
            Content::Directory(_) if self.is_source_code(path, &mount.target) => {
                self.leave_out_source(path, mount);
                Ok(())
            }
            Content::Directory(paths) => self.bind_files(path, &paths, None, mount),
            Content::File => {
                let (directory, name) = path.rsplit_once('/').unwrap_or((".", path));
                self.bind_files(directory, &[name.to_owned()], Some(name), mount)
            }
        }
    }

    /// Whether a mount replaces the code that the build copied, as for live reloading.
    fn is_source_code(&self, path: &str, target: &str) -> bool {
        let Some(context) = self.context else { return false };
        let directories = self.image.working_dir.iter().chain(&self.service.working_dir);
        let is_over_code = directories.filter(|it| *it != "/").any(|directory| below(directory, target).is_some());
        below(path, context).is_some() || is_over_code && below(context, path).is_some()
    }

    fn leave_out_source(&mut self, path: &str, mount: &'a Mount) {
        self.source_mounts.push(&mount.target);
        let message = format!(
            "the mount of the source directory {path} at {} is left out. The image must contain the code, and data \
             there needs a named volume",
            mount.target
        );
        self.findings.warn(self.name, message);
    }

    fn bind_files(
        &mut self,
        directory: &str,
        paths: &[String],
        sub_path: Option<&str>,
        mount: &'a Mount,
    ) -> Result<(), String> {
        const MAX_PROJECT_BYTES: usize = 4 << 20;
        let Some(files) = files::read_all(self.options, directory, paths)? else {
            if self.context.is_some_and(|context| below(context, directory).is_some()) && sub_path.is_none() {
                self.leave_out_source(directory, mount);
                return Ok(());
            }
            return Err(format!(
                "it has more than {} KiB or {} files; copy them into an image with `build`, or use a named volume",
                files::MAX_BYTES >> 10,
                files::MAX_FILES
            ));
        };
        self.shared.bytes += files.values().map(|file| file.bytes.len()).sum::<usize>();
        if self.shared.bytes > MAX_PROJECT_BYTES {
            return Err(format!("all mounts have more than {} MiB; copy files into images", MAX_PROJECT_BYTES >> 20));
        }
        // The runtime cannot create a mount point in a read-only volume.
        let exists = |inner: &str| inner == "." || paths.iter().any(|path| below(inner, path).is_some());
        let is_blocked = |other: &&Mount| below(&mount.target, &other.target).is_some_and(|inner| !exists(inner));
        if let Some(inner) = self.service.volumes.iter().find(is_blocked) {
            return Err(format!("it is read-only, so {} cannot be mounted in it; use `build`", inner.target));
        }
        if !mount.read_only {
            self.findings.note(self.name, format!("{} has files of the repository, and is read-only", mount.target));
        }
        let (object, source) = files::config_map(&format!("{}-{}", self.owner(), label(&mount.target)), &files);
        self.storage.objects.push(object);
        self.mount(source, &mount.target, sub_path, true);
        Ok(())
    }

    fn bind_from_host(&mut self, source: &str, mount: &Mount) -> Result<(), String> {
        if TIME_ZONE_FILES.contains(&source) {
            self.findings.warn(self.name, "the host's time zone is not mounted; set the variable TZ");
            return Ok(());
        }
        // The checkout's own location differs between runs.
        let root = self.options.repository.root();
        let parents = root.rmatch_indices('/').map(|(end, _)| &root[..end]).take(MAX_PARENTS).zip(1..);
        let mut parents = parents.filter(|(parent, _)| !parent.is_empty());
        let beside = parents.find_map(|(parent, up)| Some(format!("{}{}", "../".repeat(up), below(parent, source)?)));
        let path = beside.as_deref().unwrap_or(source);
        let is_system = path == "/" || SYSTEM_DIRECTORIES.split(' ').any(|system| below(system, path).is_some());
        if file_name(path) == "docker.sock" {
            return Err("Pods cannot use docker.sock; if the service is a proxy, remove it and use --host".to_owned());
        }
        if is_system || mount.read_only || looks_like_file(path) {
            return Err(format!("{path} is a path of the host, which Pods do not get; {USE_MANIFESTS}"));
        }
        self.findings.warn(self.name, format!("the host's directory {path} is replaced by a claim that starts empty"));
        self.data_directory(path, mount)
    }

    fn directory_claim(&self, path: &str) -> String {
        claim_name(&format!("{}-dir", self.options.name), path)
    }

    fn data_directory(&mut self, path: &str, mount: &Mount) -> Result<(), String> {
        let claim = self.directory_claim(path);
        self.create_claim(&claim, format!("the directory {path}"))?;
        self.findings.note(self.name, format!("the data directory {path} is the claim {claim}"));
        self.mount_claim(&claim, mount);
        Ok(())
    }

    /// Configs are in a Secret too, because their `content` can have secret variables.
    fn secret_files(&mut self, key: &str, uses: &[FileUse], all: &BTreeMap<String, FileSource>, directory: &str) {
        let (name, mut entries) = (format!("{}-{key}", self.owner()), BTreeMap::new());
        for used in uses {
            let file = match files::content(self.options, all, &used.source) {
                Ok(file) => file,
                Err(problem) => {
                    self.findings.refuse(self.name, format!("`{key}`: {problem}"));
                    continue;
                }
            };
            let mut mode = used.mode.as_ref().and_then(mode).unwrap_or(if file.is_executable { 0o555 } else { 0o444 });
            if used.uid.is_some() || used.gid.is_some() {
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
