//! The check `checks.load`: a load test of the namespace's own Pods.

use app::{Failure, Step, checks};
use monitor_load::check::Check;

use crate::Context;
use crate::error::{self, Error};

pub(crate) fn parse(check: &checks::Load) -> Result<Check, String> {
    let parsed = Check::new(&check.target, check.rate, check.duration.as_deref(), &check.thresholds);
    parsed.map_err(|cause| format!("checks.load is invalid: {}", error::message(&cause)))
}

/// A test that cannot run fails the revision too, unless the cause is an outage of the API.
pub(crate) async fn run(cx: Context<'_>, check: &checks::Load) -> Result<(), Failure> {
    cx.log.step(Step::Load);
    let test = parse(check).map_err(|message| Error::revision(message).at(Step::Load))?;
    let outcome = test.run(cx.client, &cx.id.namespace).await.map_err(|cause| {
        let message = format!("cannot run the load test: {}", error::message(&cause));
        let is_from_api = cause.chain().any(|cause| cause.is::<client::Error>());
        Error::new(if is_from_api { error::fault(&cause) } else { app::Fault::Revision }, message).at(Step::Load)
    })?;
    cx.log.write(&format!("{}\n", outcome.summary));
    if outcome.failures.is_empty() {
        return Ok(());
    }
    let message = format!("{} failed the load test: {}", check.target, outcome.failures.join(", "));
    Err(Error::revision(message).at(Step::Load))
}
