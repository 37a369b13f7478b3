//! The check `checks.scan`: the release's images may have no severe finding that the last good release lacks.

use app::{Failure, Release, Step, checks};
use scan::Severity;

use crate::Context;
use crate::error::{self, Error};

/// The most findings that are logged.
const MAX_LOGGED: usize = 100;

pub(crate) fn severity(check: &checks::Scan) -> Result<Option<Severity>, String> {
    let severity = check.severity.as_deref().map(Severity::parse).transpose();
    severity.map_err(|cause| format!("checks.scan is invalid: {cause}"))
}

/// An unknown result fails the run, which is retried.
pub(crate) async fn run(
    cx: Context<'_>,
    check: &checks::Scan,
    release: &Release,
    last_good: Option<&Release>,
) -> Result<(), Failure> {
    cx.log.step(Step::Scan);
    let severity = severity(check).map_err(|message| Error::revision(message).at(Step::Scan))?;
    let (earlier, log) = (last_good.map_or(&[][..], |release| &release.objects), |text: &str| cx.log.write(text));
    let client = client::Objects::new(cx.client.clone());
    let found = scan::check::new_findings(&client, &cx.id.namespace, &release.objects, earlier, severity, &log).await;
    let unknown = |cause| Error::environment(format!("the scan's result is unknown: {}", error::message(&cause)));
    let found = found.map_err(|cause| unknown(cause).at(Step::Scan))?;
    found.iter().take(MAX_LOGGED).for_each(|line| log(&format!("{line}\n")));
    let Some(first) = found.first() else { return Ok(()) };
    let more = if found.len() > 1 { format!(", and {} more", found.len() - 1) } else { String::new() };
    Err(Error::revision(format!("new vulnerability: {first}{more}")).at(Step::Scan))
}
