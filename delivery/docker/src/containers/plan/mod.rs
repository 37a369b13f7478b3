//! Pure decisions about containers: from a request to a record, and from a record to the runtime's configuration.

mod create;
pub(super) mod health;
pub(super) mod links;
pub(super) mod mounts;
pub(super) mod policy;
mod refusals;
mod request;
mod resources;
pub(super) mod runtime;
mod seccomp;
mod security;
#[cfg(test)]
mod tests;

pub(super) use create::{Environment, record};
pub(super) use request::Request;
pub(super) use resources::update;

use crate::error::{Error, Result};

/// What plans need to know about the machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Host {
    pub hostname: String,
    pub cpus: i64,
    pub has_cgroup_v2: bool,
}

/// A 400 with `message` unless `condition` holds.
fn ensure(condition: bool, message: impl Into<String>) -> Result<()> {
    if condition { Ok(()) } else { Err(Error::invalid(message)) }
}

/// The part of a create request that has the format of an update.
#[derive(Default, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CreateBody {
    host_config: serde_json::Value,
}

/// Plans a container from the body of a create request, and then updates it with the same body. For fuzzing.
pub fn plan_container(body: &[u8]) -> Result<()> {
    let body: serde_json::Value = serde_json::from_slice(body).map_err(|error| Error::invalid(error.to_string()))?;
    let host = Host { cpus: 2, ..Host::default() };
    let environment = Environment { host: host.clone(), ..Environment::default() };
    let (record, _) = record(Request::decode(body.clone())?, environment)?;
    runtime::plan(&record, &runtime::Placement::default())?;
    let CreateBody { host_config } = serde_json::from_value(body).unwrap_or_default();
    update(&record.host_config, host_config, &host).map(drop)
}
