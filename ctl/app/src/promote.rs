//! `cox app promote`: writes one App's release into another's `spec.promotion`, and follows the run.

mod plan;

use anyhow::{Context as _, Result, anyhow, ensure};
use app::promotion::Promotion;
use app::status::Outcome;
use app_objects::object::{self, App};
use app_objects::words::short;
use app_releases::History;
use client::objects::{Body, Method};
use json::json;

use crate::args::PromoteArgs;
use crate::commands::{Session, ensure_passed};
use crate::manifest;
use crate::output::{note, print};

/// Resolves `[NAMESPACE/]NAME`.
fn locate<'a>(session: &Session, text: &'a str) -> Result<(Session, &'a str)> {
    match text.split_once('/') {
        Some((namespace, name)) => Ok((session.in_namespace(namespace)?, name)),
        None => Ok((session.clone(), text)),
    }
}

pub async fn run(args: &PromoteArgs, session: &Session) -> Result<()> {
    let ((from, source_name), (to, name)) = (locate(session, &args.source)?, locate(session, &args.target)?);
    let ((source, source_status), (target, status)) = (from.get(source_name).await?, to.get(name).await?);
    let failed = || format!("cannot promote {} to {}", source.id, target.id);
    plan::ensure_compatible(&source, &target).with_context(failed)?;
    let history = History::load(&from.objects, &source.id).await.with_context(failed)?;
    let release = plan::release(&source, &source_status, &history, args.revision.as_deref()).with_context(failed)?;
    if args.revision.is_none() {
        plan::newer_failure(&source.id, &source_status, release).iter().for_each(|text| note(text));
    }
    let promotion = plan::promotion(&source.id, release, args.revision.as_deref(), jiff::Timestamp::now().to_string());
    let revision = short(&promotion.revision);
    match plan::repeated(&target, &status, &promotion).map(|run| run.outcome) {
        Some(Outcome::Live) => return print(&format!("app {name} already runs {revision} from {}\n", source.id)),
        Some(Outcome::Running) => {}
        _ => {
            write(&to, &target, &promotion).await.with_context(failed)?;
            crate::waits::report(&to, name, &status).await;
        }
    }
    let until = if target.spec.promote_only { "" } else { ", until its own source has a new revision" };
    print(&format!("app {name}: promoting {revision} from {}{until}\n", source.id))?;
    if args.no_wait {
        return to.wait_or_hint(&target.id, false).await;
    }
    follow(&to, name, &promotion).await
}

async fn write(session: &Session, target: &App, promotion: &Promotion) -> Result<()> {
    let sent = json!({"spec": {"promotion": promotion}});
    let mut patch = sent.clone();
    // The poll that handles the annotation tells a source that still fails from an earlier failure.
    patch["metadata"] = json!({"uid": target.uid, "annotations": {app::POLL_ANNOTATION: promotion.requested_at}});
    // Every field is set, and a list is replaced as a whole, so nothing of an earlier promotion stays.
    let stored = session.objects.send(Method::PATCH, &object::path(&target.id), Body::MergePatch(&patch)).await?;
    manifest::ensure_stored(&sent, &stored)
}

async fn follow(session: &Session, name: &str, promotion: &Promotion) -> Result<()> {
    let run = session.follow_spec(name).await?;
    let source = promotion.source().to_string();
    ensure!(
        run.revision == promotion.revision && run.promoted_from.as_ref() == Some(&source),
        "{} has replaced the promotion of {}",
        short(&run.revision),
        short(&promotion.revision)
    );
    let Err(error) = ensure_passed(&run) else { return Ok(()) };
    let (app, status) = session.get(name).await?;
    let flag = &session.namespace_flag;
    let Some(live) = status.last_applied_revision.as_deref() else { return Err(error) };
    let mut hint = "the App still has the promotion, so `cox app set` and `cox app retry` try it again".to_owned();
    if app.spec.promote_only {
        hint += &format!("; to drop it, run `cox app rollback {name} {}{flag}`", short(live));
    }
    Err(anyhow!("{error}\nhint: {hint}"))
}
