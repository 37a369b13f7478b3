//! OCI runtimes behind RuntimeClass handlers: programs with runc's command line. A container's shim has them create,
//! start and exec (`shim/delegate.rs`); the core has them signal and delete.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::config::Config;
use crate::cri::RuntimeHandler;
use crate::transient::{is_transient, retry};
use crate::{gvisor, helper};

/// In a container's directory: the runtime's own state goes with it.
const STATE: &str = "oci";
/// Shims have no environment, and runtimes have helpers.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Handlers and the programs that provide them: the OCI runtimes that k3s looks for, and gVisor.
const WELL_KNOWN: [(&str, &str); 5] = [
    ("crun", "crun"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
    ("nvidia-experimental", "nvidia-container-runtime-experimental"),
    ("runsc", "runsc"),
];

/// The well-known runtimes in `$PATH` or the standard directories, unless their handlers are configured. One that
/// cannot be run is left out, because the user may never have meant to use it.
pub fn detect(config: &Config) -> Vec<Handler> {
    if !config.detects_handlers {
        return Vec::new();
    }
    let own = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&own).chain(std::env::split_paths(PATH));
    let directories: Vec<PathBuf> = directories.filter(|directory| directory.is_absolute()).collect();
    let is_file = |path: &PathBuf| retry(|| util::fs::is_file(path)).unwrap_or(false);
    let find = |(name, file): (&str, &str)| {
        let program = directories.iter().map(|directory| directory.join(file)).find(is_file)?;
        let handler = retry(|| Handler::ask(name, &program, config.patience));
        handler.inspect_err(|error| tracing::warn!(%error, "ignoring an installed OCI runtime")).ok()
    };
    WELL_KNOWN.into_iter().filter(|(name, _)| !config.handlers.contains_key(*name)).filter_map(find).collect()
}

/// A runtime that the node was told of.
pub struct Handler {
    pub program: PathBuf,
    pub is_gvisor: bool,
    pub features: RuntimeHandler,
}

impl Handler {
    /// Asks the program what it can do. One that does not know the question has no features.
    pub fn ask(name: &str, program: &Path, patience: Duration) -> io::Result<Handler> {
        let version = match helper::run(Command::new(program).arg("--version"), &[], patience) {
            Err(error) if is_transient(&error) => {
                return Err(io::Error::new(error.kind(), format!("runtime handler {name}: {error}")));
            }
            version => version,
        };
        if version.is_ok_and(|text| text.starts_with("runsc version")) {
            let features = RuntimeHandler { name: name.to_owned(), ..RuntimeHandler::default() };
            return Ok(Handler { program: program.to_owned(), is_gvisor: true, features });
        }
        let told = match helper::run(Command::new(program).arg("features"), &[], patience) {
            Err(error) if error.kind() != io::ErrorKind::Other => {
                return Err(io::Error::new(error.kind(), format!("runtime handler {name}: {error}")));
            }
            told => told.ok().and_then(|text| serde_json::from_str::<Value>(&text).ok()).unwrap_or_default(),
        };
        let recursive_read_only_mounts = told["mountOptions"].as_array().is_some_and(|all| all.contains(&"rro".into()));
        // They make a container's root as its own users, who have no way into the data directory.
        let features = RuntimeHandler { name: name.to_owned(), recursive_read_only_mounts, user_namespaces: false };
        Ok(Handler { program: program.to_owned(), is_gvisor: false, features })
    }
}

/// One container of such a runtime.
pub struct Delegated<'a> {
    pub program: &'a Path,
    pub bundle: &'a Path,
    pub id: &'a str,
    pub gvisor: Option<&'a gvisor::Sandbox>,
}

impl Delegated<'_> {
    /// The runtime's command line up to its verb.
    pub fn command(&self) -> Command {
        let mut command = Command::new(self.program);
        command.env_clear().env("PATH", PATH).current_dir(self.bundle).arg("--root");
        match self.gvisor {
            // The shim starts runsc in the sandbox's cgroup.
            Some(sandbox) => command.arg(sandbox.bundle.join(STATE)).arg("--ignore-cgroups"),
            None => command.arg(self.bundle.join(STATE)),
        };
        command
    }

    /// Signals the container's first process, which need not be a process of the node.
    pub fn signal(&self, signal: i32, patience: Duration) -> io::Result<()> {
        helper::run(self.command().args(["kill", self.id, &signal.to_string()]), &[], patience).map(drop)
    }

    /// Lets the runtime give back what it has of the container, if it ever heard of it.
    pub fn delete(&self, patience: Duration) -> io::Result<()> {
        if !util::fs::exists(self.bundle.join(STATE))? {
            return Ok(());
        }
        helper::run(self.command().args(["delete", "--force", self.id]), &[], patience).map(drop)
    }
}
