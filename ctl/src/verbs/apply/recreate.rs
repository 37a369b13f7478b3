//! `apply --force`: deletes and recreates an object that cannot be patched.

use anyhow::Context as _;
use json::Value;

use super::CLIENT_SIDE_MANAGER;
use crate::apply::without_nulls;
use crate::error::{Result, has_reason};
use crate::flags::Args;
use crate::output::DryRun;
use crate::session::Session;
use crate::target::Target;
use crate::verbs::create::{send, write_query};
use crate::verbs::delete::Deletion;

/// Replaces the object `current` with `wanted`, and returns the new one.
///
/// # Errors
/// If the server refuses `wanted`, the object stays, or is created again as it was.
pub(super) async fn run(
    session: &Session,
    args: &Args,
    target: &Target,
    wanted: &Value,
    current: &Value,
) -> Result<Value> {
    let collection = target.resource.path(&target.namespace);
    let uri = |dry| write_query(args, dry, CLIENT_SIDE_MANAGER).map(|query| query.on(&collection));
    let wanted = without_nulls(wanted.clone());
    // A dry run refuses a Service whose address or node ports the old one still holds.
    let may_be_invalid = target.resource.is("", "Service");
    let is_due_to_old =
        |error: &_| has_reason(error, "AlreadyExists") || (may_be_invalid && has_reason(error, "Invalid"));
    if let Err(error) = send(session, &uri(DryRun::Server)?, &wanted).await
        && !is_due_to_old(&error)
    {
        return Err(error);
    }
    Deletion::from_flags(args)?.delete(session, target, true).await?;
    let uri = uri(DryRun::No)?;
    let error = match send(session, &uri, &wanted).await {
        Ok(object) => return Ok(object),
        Err(error) => error,
    };
    match send(session, &uri, current).await {
        Ok(_) => eprintln!("Warning: {} was deleted, and has been restored as it was", target.shown()),
        Err(failure) => eprintln!("Warning: {} was deleted, and cannot be restored: {failure:#}", target.shown()),
    }
    Err(error).context("recreate the object")
}
