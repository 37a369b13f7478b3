//! The normalized Compose file. Each `other` holds the keys that have no field, so that none is lost unnoticed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) type Other = BTreeMap<String, Value>;

const MAX_SERVICES: usize = 100;
/// In `extra_hosts`, it stands for the host's address.
pub(crate) const HOST_GATEWAY: &str = "host-gateway";

/// A Compose project, with its variables resolved and its paths absolute.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Project {
    pub(crate) services: BTreeMap<String, Service>,
    pub(crate) volumes: BTreeMap<String, Volume>,
    pub(crate) networks: BTreeMap<String, Network>,
    pub(crate) secrets: BTreeMap<String, FileSource>,
    pub(crate) configs: BTreeMap<String, FileSource>,
    #[serde(flatten)]
    pub(crate) other: Other,
}

impl Project {
    /// Reads the output of `docker compose config --format json`. The error quotes no value, which may be secret.
    pub fn parse(output: &[u8]) -> Result<Self, String> {
        // Compose doubles each `$`, so that it can read its own output.
        let text = String::from_utf8_lossy(output).replace("$$", "$");
        let project: Self = serde_json::from_str(&text).map_err(|error| {
            let line = error.line();
            format!("cannot read line {line} of Compose's output; install Docker Compose 2.24 or later")
        })?;
        match project.services.len() {
            0 => Err("it has no active service; the variable COMPOSE_PROFILES must name a profile of one".to_owned()),
            1..=MAX_SERVICES => Ok(project),
            _ => Err(format!("it has more than {MAX_SERVICES} services")),
        }
    }

    /// Whether a mount has `bind` options without `create_host_path`. Compose 2 leaves out `false`, and later versions
    /// leave out `true`.
    pub fn omits_create_host_path(&self) -> bool {
        let mounts = self.services.values().flat_map(|service| &service.volumes);
        mounts.flat_map(|mount| &mount.bind).any(|bind| bind.create_host_path.is_none())
    }

    /// Sets `create_host_path` where [`Project::omits_create_host_path`] finds it missing.
    pub fn fill_create_host_path(&mut self, value: bool) {
        let mounts = self.services.values_mut().flat_map(|service| &mut service.volumes);
        for bind in mounts.flat_map(|mount| &mut mount.bind) {
            bind.create_host_path.get_or_insert(value);
        }
    }

    /// The keys of its services, volumes and networks. Compose puts no variable's value into a key.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.services.keys().chain(self.volumes.keys()).chain(self.networks.keys()).map(String::as_str)
    }

    /// The variables that secrets and configs take their content from.
    pub fn file_variables(&self) -> BTreeSet<&str> {
        self.secrets.values().chain(self.configs.values()).filter_map(|it| it.environment.as_deref()).collect()
    }

    /// The variables that a service or a build lists without a value, and that got none.
    pub fn unset_variables(&self) -> BTreeSet<&str> {
        let arguments = self.services.values().flat_map(|it| &it.build).flat_map(|build| &build.args);
        let all = self.services.values().flat_map(|service| &service.environment).chain(arguments);
        all.filter(|(_, value)| value.is_none()).map(|(name, _)| name.as_str()).collect()
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Service {
    pub image: Option<String>,
    pub build: Option<Build>,
    pub pull_policy: Option<String>,
    pub platform: Option<String>,
    pub command: Option<Vec<String>>,
    pub entrypoint: Option<Vec<String>>,
    pub working_dir: Option<String>,
    pub environment: BTreeMap<String, Option<String>>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub healthcheck: Option<Healthcheck>,
    pub depends_on: BTreeMap<String, Dependency>,
    pub restart: Option<String>,
    pub stop_grace_period: Option<String>,
    pub stop_signal: Option<String>,
    pub ulimits: BTreeMap<String, Limit>,
    pub init: bool,
    pub tty: bool,
    pub stdin_open: bool,

    pub user: Option<String>,
    pub group_add: Vec<Scalar>,
    pub read_only: bool,
    pub privileged: bool,
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    pub security_opt: Vec<String>,
    pub sysctls: BTreeMap<String, Scalar>,

    pub ports: Vec<Port>,
    pub expose: Vec<Scalar>,
    pub hostname: Option<String>,
    pub container_name: Option<String>,
    pub links: Vec<String>,
    pub networks: BTreeMap<String, Option<Attachment>>,
    pub network_mode: Option<String>,
    pub extra_hosts: Vec<String>,
    pub dns: Vec<String>,

    pub volumes: Vec<Mount>,
    pub tmpfs: Vec<String>,
    pub shm_size: Option<Scalar>,
    pub secrets: Vec<FileUse>,
    pub configs: Vec<FileUse>,

    pub deploy: Deploy,
    pub scale: Option<u32>,
    pub cpus: Option<Scalar>,
    pub mem_limit: Option<Scalar>,
    pub mem_reservation: Option<Scalar>,
    #[serde(flatten)]
    pub other: Other,
}

impl Service {
    pub fn is_on_host_network(&self) -> bool {
        self.network_mode.as_deref() == Some("host")
    }

    /// Whether its process is `true`, as in a container that only holds volumes.
    pub fn does_nothing(&self) -> bool {
        let words: Vec<&str> = self.entrypoint.iter().chain(&self.command).flatten().map(String::as_str).collect();
        matches!(words[..], ["true" | "/bin/true" | "/usr/bin/true"])
    }

    /// The keys of its networks. Docker's own bridge has a name that no key can have.
    pub fn network_names(&self) -> BTreeSet<&str> {
        match self.network_mode.as_deref() {
            Some("host") => BTreeSet::new(),
            Some("bridge") => BTreeSet::from(["(bridge)"]),
            _ if self.networks.is_empty() => BTreeSet::from(["default"]),
            _ => self.networks.keys().map(String::as_str).collect(),
        }
    }

    /// The names in `extra_hosts` that stand for the host.
    pub fn node_aliases(&self) -> impl Iterator<Item = &str> {
        let entries = self.extra_hosts.iter().filter_map(|entry| entry.split_once(['=', ':']));
        entries.filter(|(_, address)| *address == HOST_GATEWAY).map(|(name, _)| name)
    }
}

/// An entry of `ulimits`. Compose leaves out a value of 0.
#[derive(Clone, Copy, Deserialize)]
#[serde(untagged)]
pub(crate) enum Limit {
    Single(i64),
    Pair {
        #[serde(default)]
        soft: i64,
        #[serde(default)]
        hard: i64,
    },
}

impl Limit {
    pub fn soft_and_hard(self) -> (i64, i64) {
        match self {
            Self::Single(both) => (both, both),
            Self::Pair { soft, hard } => (soft, hard),
        }
    }
}

/// A value that versions of Compose print as a number or as a string.
#[derive(Clone, Deserialize)]
#[serde(untagged)]
pub(crate) enum Scalar {
    Number(serde_json::Number),
    Text(String),
}

impl std::fmt::Display for Scalar {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Text(text) => text.fmt(f),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Build {
    pub context: String,
    pub dockerfile: Option<String>,
    pub target: Option<String>,
    pub args: BTreeMap<String, Option<String>>,
    pub secrets: Vec<FileUse>,
    #[serde(flatten)]
    pub other: Other,
}

/// A service's `healthcheck`, or an image's `HEALTHCHECK`. Durations are in Go's notation.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Healthcheck {
    /// Starts with `CMD`, `CMD-SHELL` or `NONE`.
    pub test: Vec<String>,
    pub interval: Option<String>,
    pub timeout: Option<String>,
    pub retries: Option<u32>,
    pub start_interval: Option<String>,
    pub disable: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Dependency {
    pub condition: Condition,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) enum Condition {
    #[default]
    #[serde(rename = "service_started")]
    Started,
    #[serde(rename = "service_healthy")]
    Healthy,
    #[serde(rename = "service_completed_successfully")]
    Completed,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Port {
    pub target: u16,
    pub published: Option<Scalar>,
    pub host_ip: Option<String>,
    pub protocol: Option<String>,
}

/// A service's entry in `networks`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Attachment {
    pub aliases: Vec<String>,
    #[serde(flatten)]
    pub other: Other,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Mount {
    #[serde(rename = "type")]
    pub kind: String,
    pub source: Option<String>,
    pub target: String,
    pub read_only: bool,
    pub bind: Option<BindOptions>,
    pub volume: VolumeOptions,
    pub tmpfs: TmpfsOptions,
}

impl Mount {
    /// Whether Docker would fail if the source is missing, instead of creating a directory.
    pub fn needs_source(&self) -> bool {
        self.bind.as_ref().is_some_and(|bind| bind.create_host_path == Some(false))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct BindOptions {
    pub create_host_path: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct VolumeOptions {
    pub nocopy: bool,
    pub subpath: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TmpfsOptions {
    pub size: Option<Scalar>,
    pub mode: Option<Scalar>,
}

/// A service's entry in `secrets` or `configs`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct FileUse {
    pub source: String,
    pub target: Option<String>,
    pub uid: Option<Scalar>,
    pub gid: Option<Scalar>,
    pub mode: Option<Scalar>,
}

/// A top-level secret or config.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct FileSource {
    pub file: Option<String>,
    pub environment: Option<String>,
    pub content: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Deploy {
    pub mode: Option<String>,
    pub replicas: Option<u32>,
    pub resources: Resources,
    pub restart_policy: RestartPolicy,
    #[serde(flatten)]
    pub other: Other,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Resources {
    pub limits: Amounts,
    pub reservations: Amounts,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Amounts {
    pub cpus: Option<Scalar>,
    pub memory: Option<Scalar>,
    #[serde(flatten)]
    pub other: Other,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RestartPolicy {
    pub condition: Option<String>,
    pub max_attempts: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Volume {
    pub name: Option<String>,
    pub external: bool,
    pub driver: Option<String>,
    pub driver_opts: Other,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Network {
    pub external: bool,
    pub internal: bool,
    pub enable_ipv6: bool,
    pub driver: Option<String>,
    pub driver_opts: Other,
    pub ipam: Ipam,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Ipam {
    pub config: Vec<Pool>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Pool {
    pub subnet: String,
}
