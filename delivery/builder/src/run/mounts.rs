//! Turns the `--mount` options of a RUN into parts of its cache key, and into mounts for its container.

use std::fmt::Write as _;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kubelet_runtime::{cri, files};

use super::secrets::SecretFile;
use crate::build::Build;
use crate::cache::mounts::{Lease, Wanted};
use crate::files::owner::Owner;
use crate::files::target::{Target, set_attributes};
use crate::input::{Files, Input, Query};
use crate::key::Key;
use crate::plan::{self, Mount, Source};
use crate::step::{Job, Workspace};
use crate::{Error, NetworkMode};

/// How often a step tries to take a cache mount that another step has locked.
const LOCK_INTERVAL: Duration = Duration::from_millis(50);

fn add_owner<'a>(key: &'a mut Key, owner: &plan::Owner) -> &'a mut Key {
    key.number(owner.uid.into()).number(owner.gid.into()).number(owner.mode.into())
}

/// Adds the mounts to a step's key, without the contents of secrets and caches. Returns the bind mounts' files.
pub fn hash(build: &Build, job: &Job, mounts: &[Mount], key: &mut Key) -> Result<Vec<Input>> {
    let mut inputs = Vec::new();
    for mount in mounts {
        match mount {
            Mount::Bind { target, from, path, writable } => {
                let input = Query::literal(from, path).hash(build, job)?;
                key.add("bind").add(target).add(&input.digest).number((*writable).into());
                inputs.push(input);
            }
            Mount::Cache { target, read_only, .. } => {
                key.add("cache").add(target).add(cache_key(build, job, mount)?).number((*read_only).into());
            }
            Mount::Tmpfs { target, size } => _ = key.add("tmpfs").add(target).number(size.unwrap_or(0)),
            Mount::Secret { id, target, env, required, owner } => {
                key.add("secret").add(id).add(target.as_deref().unwrap_or("")).add(env.as_deref().unwrap_or(""));
                add_owner(key, owner).number((*required).into());
            }
            Mount::Script { target, content } => _ = key.add("script").add(target).add(content),
        }
    }
    Ok(inputs)
}

/// Cache mounts with the same ID and the same initial content share a directory. Empty for other mounts.
fn cache_key(build: &Build, job: &Job, mount: &Mount) -> Result<String> {
    let Mount::Cache { id, from, path, owner, .. } = mount else { return Ok(String::new()) };
    let mut key = build.key("cache mount");
    key.add(id).add(job.input(from)?.top()).add(path);
    Ok(add_owner(&mut key, owner).finish())
}

/// Waits until the step can have all of its cache mounts.
pub async fn lease_caches(build: &Arc<Build>, job: &Arc<Job>, run: &Arc<plan::Run>) -> Result<Vec<Lease>> {
    if !run.mounts.iter().any(|mount| matches!(mount, Mount::Cache { .. })) {
        return Ok(Vec::new());
    }
    let mut has_waited = false;
    loop {
        let (own_job, run) = (Arc::clone(job), Arc::clone(run));
        if let Some(leases) = build.blocking(move |build| try_lease(build, &own_job, &run.mounts)).await? {
            return Ok(leases);
        }
        if !std::mem::replace(&mut has_waited, true) {
            job.report(build, "waiting for a cache mount that another step uses").await;
        }
        build.cancel.run_until_cancelled(tokio::time::sleep(LOCK_INTERVAL)).await.ok_or(Error::Canceled)?;
    }
}

fn try_lease(build: &Build, job: &Job, mounts: &[Mount]) -> Result<Option<Vec<Lease>>> {
    let (mut wanted, mut sources) = (Vec::<Wanted>::new(), Vec::new());
    // Held throughout, so that `--no-cache` empties each cache once per build.
    let mut used = build.cache_mounts.lock();
    for mount in mounts {
        let Mount::Cache { id, sharing, from, path, owner, .. } = mount else { continue };
        let key = cache_key(build, job, mount)?;
        if wanted.iter().all(|other| other.key != key) {
            let fresh = build.request.no_cache && !used.contains(&key);
            sources.push((key.clone(), from, path, owner));
            wanted.push(Wanted { key, id: id.clone(), sharing: *sharing, fresh });
        }
    }
    let leases = build.cache.lease(&wanted, |key, directory| {
        let (_, from, path, owner) = sources.iter().find(|source| source.0 == key).context("unknown cache mount")?;
        if matches!(from, Source::Empty | Source::Context) {
            fs::create_dir(directory)?;
            return Ok(set_attributes(directory, Owner { uid: owner.uid, gid: owner.gid }, Some(owner.mode))?);
        }
        copy_to(build, &Files::of(build, job, from, path)?, directory)
    })?;
    used.extend(leases.iter().flatten().map(|lease| lease.key.clone()));
    Ok(leases)
}

/// Copies a file or directory to a path on the node that does not exist yet.
fn copy_to(build: &Build, files: &Files, path: &Path) -> Result<()> {
    let (root, name) = path.parent().zip(path.file_name()).context("the path has no parent")?;
    let target = Target { root: root.to_owned(), chown: None, chmod: None, cancel: &build.cancel };
    target.copy_whole(&files.tree, files.single()?, &name.to_string_lossy())
}

/// What a step's container gets besides its root.
#[derive(Default)]
pub struct Prepared {
    pub binds: Vec<cri::Mount>,
    pub tmpfs: Vec<cri::Tmpfs>,
    pub secret_env: Vec<(String, String)>,
    pub secret_files: Vec<SecretFile>,
    pub secret_directory: PathBuf,
    /// A bind mount's source changed after it was hashed.
    pub sources_changed: bool,
}

impl Prepared {
    fn bind(&mut self, source: &Path, target: &str, readonly: bool) {
        let (container_path, host_path) = (target.to_owned(), source.to_string_lossy().into_owned());
        self.binds.push(cri::Mount { container_path, host_path, readonly, ..cri::Mount::default() });
    }

    /// Creates the mounts' sources in the workspace. A bind mount shows a copy, so the step can neither see ignored
    /// files nor change the original.
    pub fn new(
        build: &Build,
        job: &Job,
        mounts: &[Mount],
        inputs: Vec<Input>,
        leases: &[Lease],
        workspace: &Workspace,
    ) -> Result<Self> {
        let mut prepared = Self { secret_directory: workspace.path().join("secrets"), ..Self::default() };
        let (mut inputs, mut copies) = (inputs.into_iter(), Vec::new());
        for (position, mount) in mounts.iter().enumerate() {
            let path = workspace.path().join(format!("mount-{position}"));
            match mount {
                Mount::Bind { target, writable, .. } => {
                    let files = inputs.next().context("a bind mount was not hashed")?.open(build, job)?;
                    copy_to(build, &files, &path)?;
                    prepared.sources_changed |= !files.are_unchanged(build);
                    prepared.bind(&path, target, !writable);
                    copies.push((Path::new(target), path));
                }
                Mount::Cache { target, read_only, .. } => {
                    let key = cache_key(build, job, mount)?;
                    let lease = leases.iter().find(|lease| lease.key == key).context("a cache mount is missing")?;
                    build.meter.watch(&lease.data());
                    prepared.bind(&lease.data(), target, *read_only);
                }
                Mount::Tmpfs { target, size } => {
                    let options = std::iter::once("exec".to_owned()).chain(size.map(|size| format!("size={size}")));
                    prepared.tmpfs.push(cri::Tmpfs { path: target.clone(), options: options.collect() });
                }
                Mount::Secret { id, target, env, required, owner } => match build.request.secrets.get(id) {
                    Some(content) => prepared.add_secret(id, content, target.as_deref(), env.as_deref(), owner)?,
                    None if *required => bail!("secret {id}: not found\nhint: pass --secret id={id},src=FILE"),
                    None => {}
                },
                Mount::Script { target, content } => {
                    fs::write(&path, content).and_then(|()| set_attributes(&path, Owner::default(), Some(0o755)))?;
                    prepared.bind(&path, target, true);
                }
            }
        }
        prepared.create_mount_points(build, &copies)?;
        if prepared.binds.iter().all(|bind| !Path::new("/etc/hosts").starts_with(&bind.container_path)) {
            let path = workspace.path().join("hosts");
            files::public(&path, hosts(build)?.as_bytes())?;
            prepared.bind(&path, "/etc/hosts", false);
        }
        Ok(prepared)
    }

    /// Creates the targets of mounts inside bind mounts, which the runtime cannot do in a read-only one.
    /// `copies` has the target and the source of each bind mount.
    fn create_mount_points(&self, build: &Build, copies: &[(&Path, PathBuf)]) -> Result<()> {
        let binds = self.binds.iter().map(|bind| (&bind.container_path, util::fs::is_dir(&bind.host_path)));
        for (inner, is_directory) in binds.chain(self.tmpfs.iter().map(|tmpfs| (&tmpfs.path, Ok(true)))) {
            let around =
                copies.iter().filter_map(|(outer, root)| Some((Path::new(inner).strip_prefix(outer).ok()?, root)));
            let around = around.filter(|(relative, _)| !relative.as_os_str().is_empty());
            let Some((relative, root)) = around.min_by_key(|(relative, _)| relative.iter().count()) else { continue };
            let target = Target { root: root.clone(), chown: None, chmod: None, cancel: &build.cancel };
            target
                .make_mount_point(relative, is_directory?)
                .with_context(|| format!("create the mount point {inner}"))?;
        }
        Ok(())
    }

    fn add_secret(
        &mut self,
        id: &str,
        content: &[u8],
        target: Option<&str>,
        variable: Option<&str>,
        owner: &plan::Owner,
    ) -> Result<()> {
        if let Some(name) = variable {
            let value = std::str::from_utf8(content).ok().filter(|value| !value.contains('\0'));
            let value = value.with_context(|| format!("secret {id} is not text, so it cannot be a variable"))?;
            ensure!(value.len() <= 64 << 10, "secret {id} is larger than 64 KiB, so it cannot be a variable");
            self.secret_env.push((name.to_owned(), value.to_owned()));
        }
        if let Some(target) = target {
            let path = self.secret_directory.join(self.secret_files.len().to_string());
            files::private_directory(&self.secret_directory)?;
            files::private(&path, b"")?;
            self.bind(&path, target, true);
            let (mode, owner) = (owner.mode, Owner { uid: owner.uid, gid: owner.gid });
            self.secret_files.push(SecretFile { path, content: content.to_vec(), owner, mode });
        }
        Ok(())
    }
}

/// The content of a step's `/etc/hosts`.
fn hosts(build: &Build) -> Result<String> {
    let node = (build.request.network == NetworkMode::Host).then(|| fs::read_to_string("/etc/hosts").ok()).flatten();
    let mut text = String::new();
    for (name, address) in &build.request.extra_hosts {
        let address = match (address, build.request.network) {
            (Some(address), _) => *address,
            (None, NetworkMode::Default) => build.settings.network.gateway().context("resolve host-gateway")?,
            (None, NetworkMode::Host | NetworkMode::None) => Ipv4Addr::LOCALHOST.into(),
        };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{address}\t{name}");
    }
    let name = super::HOSTNAME;
    Ok(format!(
        "127.0.0.1\tlocalhost {name}\n::1\tlocalhost ip6-localhost ip6-loopback\n{text}{}",
        node.unwrap_or_default()
    ))
}
