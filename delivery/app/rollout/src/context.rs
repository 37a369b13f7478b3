//! What a rollout is given, and how it can end.

use std::time::Duration;

use app::{Failure, Id, Log, Spec};
use kube::Client;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

/// For the rollout of each wave, and for each hook.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
pub const DEFAULT_SETTLE: Duration = Duration::from_secs(10);
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_DURATION: Duration = Duration::from_hours(24);

/// The App that is deployed, and the caller's means.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// Acts as the App's ServiceAccount, or as the user.
    pub client: &'a Client,
    pub id: &'a Id,
    pub spec: &'a Spec,
    pub log: &'a dyn Log,
    pub cancel: &'a CancellationToken,
}

impl Context<'_> {
    pub(crate) fn timeout(&self) -> Duration {
        duration("timeout", self.spec.timeout.as_deref(), MIN_TIMEOUT).ok().flatten().unwrap_or(DEFAULT_TIMEOUT)
    }

    pub(crate) fn settle(&self) -> Duration {
        duration("settle", self.spec.settle.as_deref(), Duration::ZERO).ok().flatten().unwrap_or(DEFAULT_SETTLE)
    }

    /// Writes one line to the run's log.
    pub(crate) fn line(&self, text: &str) {
        self.log.write(&format!("{text}\n"));
    }
}

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Outcome {
    /// The release passed, and is the last good one.
    Live,
    /// Nothing was undone, or the rollback failed too. After [`app::Fault::Environment`] the same run can go on.
    Failed(Failure),
    /// The last good release is applied again. It is ready, unless the message says otherwise.
    RolledBack(Failure),
    /// Another run of the App has started meanwhile, so the caller must undo nothing. It is never stored.
    Superseded(Failure),
    /// Nothing was undone. The next run, or [`crate::restore`], takes over.
    Canceled,
}

/// Checks the fields of a spec that this crate reads.
///
/// # Errors
/// A message that names the field.
pub fn validate(spec: &Spec) -> Result<(), String> {
    spec.checks.scan.as_ref().map(crate::checks::vulnerabilities::severity).transpose()?;
    spec.checks.load.as_ref().map(crate::checks::load::parse).transpose()?;
    spec.checks.drill.as_ref().map_or(Ok(()), crate::checks::drill::validate)?;
    duration("timeout", spec.timeout.as_deref(), MIN_TIMEOUT)?;
    duration("settle", spec.settle.as_deref(), Duration::ZERO).map(drop)
}

fn duration(field: &str, text: Option<&str>, min: Duration) -> Result<Option<Duration>, String> {
    let Some(text) = text else { return Ok(None) };
    match util::duration::parse_flag(text) {
        Ok(duration) if (min..=MAX_DURATION).contains(&duration) => Ok(Some(duration)),
        Ok(_) => Err(format!("spec.{field} {text:?} is not between {}s and 24h", min.as_secs())),
        Err(error) => Err(format!("spec.{field} {text:?} is invalid: {error}")),
    }
}
