//! Pods that CNI plugins connect. What they are told is on disk before the first is called, so that whatever becomes of
//! this process, the machine or the configuration, the same plugins are asked to undo it.

mod directory;
mod list;
mod parse;
pub mod plugin;
pub mod published;
pub(crate) mod switch;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::directory::{MainPlugin, dependents, has_configuration, leftovers, main_plugin};
pub(crate) use self::list::List;
use self::list::Plugin;
use crate::config::Config;
use crate::cri::PodSandboxConfig;
use crate::state::{self, SandboxState};
use crate::syscall::fs::memory_file;
use crate::syscall::mount;
use crate::{faults, files, helper};

/// In a sandbox's directory, from before the first ADD until after the last DEL.
const FILE: &str = "cni.json";
/// Where plugins that run in Pods themselves expect namespaces.
const NAMESPACES: &str = "/var/run/netns";
const LINK: &str = "eth0";
/// How long a plugin may take to report its status. The Node's status waits for it.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// One sandbox in one network.
#[derive(Serialize, Deserialize)]
struct Attachment {
    id: String,
    list: List,
    bin_dirs: Vec<PathBuf>,
    /// `CNI_ARGS`.
    args: String,
    offered: Map<String, Value>,
    result: Option<Value>,
}

/// The network that new Pods come into; `None` is our own. Fails where it is wrong or lacks a plugin.
pub(crate) fn network(config: &Config) -> io::Result<Option<List>> {
    let select = |path| directory::select(path, &config.root, config.network_role);
    let list = config.cni_conf_dir.as_deref().map_or(Ok(None), select)?;
    if let Some(directory) = config.cni_conf_dir.as_ref().filter(|_| config.requires_cni && list.is_none()) {
        let directory = directory.display();
        return Err(io::Error::other(format!("cni plugin not initialized: no network configuration in {directory}")));
    }
    for plugin in list.iter().flat_map(|list| &list.plugins) {
        program(&config.cni_bin_dirs, plugin)?;
    }
    Ok(list)
}

/// Asks the plugins whether they can connect Pods, if their version has STATUS. An error names the first that cannot.
pub(crate) async fn status(config: &Config, list: &List) -> io::Result<()> {
    for plugin in list.plugins.iter().filter(|_| parse::has_status(list)) {
        let mut command = Command::new(program(&config.cni_bin_dirs, plugin)?);
        command.env("CNI_COMMAND", "STATUS");
        command.env("CNI_PATH", std::env::join_paths(&config.cni_bin_dirs).map_err(io::Error::other)?);
        let request = list.request(plugin, &Map::new(), None).to_string();
        let call = move || helper::finish(&mut command, request.as_bytes(), &memory_file()?, STATUS_TIMEOUT);
        let why = match task::spawn_blocking(call).await.map_err(io::Error::other)? {
            Ok(ended) if ended.status.success() => continue,
            Ok(ended) => complaint(&ended),
            Err(error) => error.to_string(),
        };
        return Err(io::Error::other(format!("plugin type={:?} failed (status): {why}", plugin.kind)));
    }
    Ok(())
}

/// Connects the network namespace of the process `shim`; the Pod's addresses. Whatever fails, [`detach`] undoes it.
pub(crate) fn attach(
    config: &Config,
    list: List,
    sandbox: &SandboxState,
    shim: i32,
    pod_cidrs: &[String],
) -> io::Result<Vec<String>> {
    let (id, pod) = (sandbox.id.as_str(), &sandbox.config);
    let PodSandboxConfig { name, namespace, uid, .. } = pod;
    let args = format!(
        "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_UID={uid};\
         K8S_POD_INFRA_CONTAINER_ID={id}"
    );
    for ignored in &list.ignored {
        tracing::warn!(network = list.name, "CNI configuration: {ignored}");
    }
    let (offered, bin_dirs) = (list::offered(pod, pod_cidrs)?, config.cni_bin_dirs.clone());
    let mut attachment = Attachment { id: id.to_owned(), list, bin_dirs, args, offered, result: None };
    let file = config.sandbox_directory(id).join(FILE);
    files::replace_durably(&file, &serde_json::to_vec(&attachment)?)?;
    mount::name_namespace(format!("/proc/{shim}/ns/net").as_ref(), NAMESPACES.as_ref(), &attachment.name())
        .map_err(|error| io::Error::other(format!("bind the Pod's network namespace in {NAMESPACES}: {error}")))?;
    faults::here("network named");
    if let Some(network) = &sandbox.network {
        plugin::assign(id, network)?;
    }
    for plugin in &attachment.list.plugins {
        let said = attachment.call(config, plugin, "ADD")?;
        let result = serde_json::from_str(&said);
        attachment.result =
            Some(result.map_err(|e| io::Error::other(format!("result of plugin {}: {e}", plugin.kind)))?);
        faults::here("plugin added");
    }
    files::replace_durably(&file, &serde_json::to_vec(&attachment)?)?;
    let addresses = attachment.result.map(|result| list::addresses(&result, LINK)).filter(|all| !all.is_empty());
    addresses.ok_or_else(|| io::Error::other(format!("the plugins assigned no address to {LINK}")))
}

/// Whether plugins may have something of the sandbox.
pub(crate) fn is_attached(config: &Config, id: &str) -> bool {
    util::fs::exists(config.sandbox_directory(id).join(FILE)).unwrap_or(true)
}

/// What [`detach`] does when a plugin's DEL fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnFailure {
    /// It fails, so that the caller retries. The plugin of a retired sandbox may be uninstalled, and gets one attempt.
    Retry,
    GiveUp,
}

/// Has the plugins give back what they have of a sandbox. May be repeated, and must be after a failure.
pub(crate) fn detach(config: &Config, id: &str, on_failure: OnFailure) -> io::Result<()> {
    let file = config.sandbox_directory(id).join(FILE);
    let attachment: Attachment = match fs::read(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => serde_json::from_slice(&other?)?,
    };
    let mut failed = None;
    for plugin in attachment.list.plugins.iter().rev() {
        // Uninstalling Istio deletes its plugin, which must not keep its Pods from ending.
        if let Err(error) = program(&attachment.bin_dirs, plugin) {
            if error.kind() != io::ErrorKind::NotFound && on_failure == OnFailure::Retry {
                return Err(error);
            }
            tracing::warn!(id, %error, "skipping a plugin in the clean-up of a Pod's network");
            continue;
        }
        // Those before it have their turn all the same: it may be they who hold the address.
        failed = failed.or(attachment.call(config, plugin, "DEL").err());
        faults::here("plugin deleted");
    }
    let is_retired =
        || matches!(state::load(&config.sandbox_directory(id)), Ok(Some(SandboxState { is_retired: true, .. })));
    match failed {
        Some(error) if attachment.result.is_some() && on_failure == OnFailure::Retry && !is_retired() => {
            return Err(io::Error::other(format!("failed to destroy network for sandbox {id:?}: {error}")));
        }
        // Settings that a plugin refused at ADD it will refuse for ever.
        Some(error) => tracing::warn!(id, %error, "failed to clean up a Pod's network"),
        None => {}
    }
    plugin::unassign(id)?;
    let namespace = attachment.namespace();
    mount::detach(&namespace)?;
    files::remove(&namespace)?;
    files::remove(&file)
}

impl Attachment {
    fn name(&self) -> String {
        format!("cni-{}", self.id)
    }

    fn namespace(&self) -> PathBuf {
        Path::new(NAMESPACES).join(self.name())
    }

    fn call(&self, config: &Config, plugin: &Plugin, verb: &str) -> io::Result<String> {
        use nix::sys::statfs::{NSFS_MAGIC, statfs};
        // After a restart of the machine there is none, and plugins still have addresses to give back.
        let namespace =
            Some(self.namespace()).filter(|it| statfs(it).is_ok_and(|on| on.filesystem_type() == NSFS_MAGIC));
        let mut command = Command::new(program(&self.bin_dirs, plugin)?);
        command.env("CNI_COMMAND", verb).env("CNI_CONTAINERID", &self.id).env("CNI_IFNAME", LINK);
        command.env("CNI_NETNS", namespace.unwrap_or_default()).env("CNI_ARGS", &self.args);
        command.env("CNI_PATH", std::env::join_paths(&self.bin_dirs).map_err(io::Error::other)?);
        let request = self.list.request(plugin, &self.offered, self.result.as_ref()).to_string();
        let log = turn(&config.sandbox_directory(&self.id).join("cni.log"), config.patience)?;
        let ended = helper::finish(&mut command, request.as_bytes(), &log, config.patience);
        log.unlock()?;
        let why = match ended {
            Ok(ended) if ended.status.success() => return Ok(ended.stdout),
            Ok(ended) => complaint(&ended),
            Err(error) => error.to_string(),
        };
        let verb = if verb == "ADD" { "add" } else { "delete" };
        Err(io::Error::other(format!("plugin type={:?} failed ({verb}): {why}", plugin.kind)))
    }
}

/// The standard error of the next plugin, locked. One that outlives a killed core holds the lock, so that the next core
/// does not undo what is still being done.
fn turn(log: &Path, patience: Duration) -> io::Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(true).open(log)?;
    let since = Instant::now();
    while file.try_lock().is_err() && since.elapsed() < patience {
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(file)
}

fn complaint(ended: &helper::Ended) -> String {
    let error: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
    match (error["msg"].as_str(), error["details"].as_str()) {
        (Some(message), Some(details)) => format!("{message}; {details}"),
        (Some(message), None) => message.to_owned(),
        (None, _) => format!("{}: {}", ended.status, ended.stderr.trim()),
    }
}

fn program(bin_dirs: &[PathBuf], plugin: &Plugin) -> io::Result<PathBuf> {
    for path in bin_dirs.iter().map(|directory| directory.join(&plugin.kind)) {
        if util::fs::is_file(&path)? {
            return Ok(path);
        }
    }
    let path: Vec<_> = bin_dirs.iter().map(|directory| directory.to_string_lossy()).collect();
    let message = format!("failed to find plugin {:?} in path [{}]", plugin.kind, path.join(" "));
    Err(io::Error::new(io::ErrorKind::NotFound, message))
}
