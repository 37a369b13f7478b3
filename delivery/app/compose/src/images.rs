//! What is known of a service's image.

use serde::{Deserialize, Serialize};

use crate::builds::Build;
use crate::model::{Healthcheck, Project, Service};

/// The paths that version 0.3 gave a claim, by the last part of a pulled image's name. Those claims stay mounted.
const KNOWN_VOLUMES: [(&str, &str); 17] = [
    ("cassandra", "/var/lib/cassandra"),
    ("clickhouse-server", "/var/lib/clickhouse"),
    ("couchdb", "/opt/couchdb/data"),
    ("ghost", "/var/lib/ghost/content"),
    ("gitea", "/data"),
    ("influxdb", "/var/lib/influxdb2"),
    ("mariadb", "/var/lib/mysql"),
    ("mongo", "/data/db"),
    ("mysql", "/var/lib/mysql"),
    ("mysql-server", "/var/lib/mysql"),
    ("neo4j", "/data"),
    ("nextcloud", "/var/www/html"),
    ("percona", "/var/lib/mysql"),
    ("rabbitmq", "/var/lib/rabbitmq"),
    ("redis", "/data"),
    ("valkey", "/data"),
    ("wordpress", "/var/www/html"),
];
/// The first version of PostgreSQL's image whose `VOLUME` is the parent of `data`.
const POSTGRES_PARENT_VOLUME: u32 = 18;

/// An image, and the parts of its configuration that affect the objects.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Image {
    pub reference: String,
    /// The digest of a pulled image's config.
    pub id: String,
    /// Its `USER`.
    pub user: Option<String>,
    /// The exposed TCP ports, the main one first.
    pub ports: Vec<u16>,
    pub volumes: Vec<String>,
    /// Only stored, in a [`crate::Record`]. If that changed, so would every release that has a pulled image.
    pub working_dir: Option<String>,
    pub healthcheck: Option<Healthcheck>,
    /// Whether it is known to have `sh`, `ls` and `cp`, which fill a new volume with its files.
    pub can_copy: bool,
}

impl Image {
    /// What a pulled image's name suggests. It stands in for one that a dry run cannot read.
    pub(crate) fn by_name(reference: &str) -> Self {
        let last = reference.split('@').next().and_then(|it| it.rsplit('/').next()).unwrap_or_default();
        let (name, tag) = last.split_once(':').unwrap_or((last, ""));
        let volume = match name {
            // Bitnami's images have the same names, and other paths.
            _ if reference.contains("bitnami") => None,
            "postgres" | "postgis" | "pgvector" | "timescaledb" => Some(postgres_volume(tag)),
            "influxdb" if tag.starts_with("1.") => Some("/var/lib/influxdb"),
            _ => KNOWN_VOLUMES.iter().find(|known| known.0 == name).map(|known| known.1),
        };
        let volumes = volume.into_iter().map(str::to_owned).collect();
        Self { reference: reference.to_owned(), volumes, ..Self::default() }
    }
}

/// When a node asks the registry for an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum PullPolicy {
    Never,
    IfNotPresent,
    Always,
}

impl PullPolicy {
    pub(crate) fn of(service: &Service) -> Self {
        match service.pull_policy.as_deref().filter(|_| service.build.is_none()) {
            None | Some("missing" | "if_not_present" | "build") => Self::IfNotPresent,
            Some("never") => Self::Never,
            Some(_) => Self::Always,
        }
    }
}

/// An image that a project runs without building it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Pulled {
    pub reference: String,
    pub policy: PullPolicy,
}

/// The images whose configuration the conversion needs, each once.
pub fn pulled(project: &Project, builds: &[Build]) -> Vec<Pulled> {
    let mut all: Vec<Pulled> = Vec::new();
    for (name, service) in &project.services {
        let is_built = builds.iter().any(|build| build.services.contains(name));
        let Some(reference) = service.image.as_ref().filter(|_| !is_built) else { continue };
        if all.iter().all(|other| other.reference != *reference) {
            all.push(Pulled { reference: reference.clone(), policy: PullPolicy::of(service) });
        }
    }
    all
}

fn postgres_volume(tag: &str) -> &'static str {
    let version = tag.rsplit("pg").next().unwrap_or(tag);
    match version.split(|c: char| !c.is_ascii_digit()).next().and_then(|major| major.parse::<u32>().ok()) {
        Some(major) if major < POSTGRES_PARENT_VOLUME => "/var/lib/postgresql/data",
        _ => "/var/lib/postgresql",
    }
}
