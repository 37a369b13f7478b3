//! Executes one run: it prepares a release, deploys it, stores the log and reports to the forge.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use app::promotion::Promotion;
use app::status::{MAX_RUNS, Run, Trigger};
use app::{Failure, Fault, Release, Revision, Spec, Step};
use app_forge::status::{Report, State};
use app_rollout::{Baseline, Context, Outcome, Repeat, Stored};
use app_source::guards::{Guards, POD_CREATOR};
use app_source::{Cluster, Input, Owner, Source};
use client::{EventType, Objects};
use futures::FutureExt as _;
use kube::Client;
use task::shares::Permit;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::builds::OtherBuilds;
use crate::object::App;
use crate::progress::Progress;
use crate::promoted::Reuse;
use crate::promotion::{self, Images};
use crate::shared::{Shared, describe, environment};
use crate::slots::Slots;
use crate::{account, install, logs, runs, settings, words};

/// The delay between writes of a short log. A longer one waits a millisecond more for each [`LOG_BYTES_PER_MS`].
const LOG_INTERVAL: Duration = Duration::from_millis(500);
const LOG_BYTES_PER_MS: usize = 32;
/// How long a node that has just restarted may take to confirm that it has an image.
const NODE_TIMEOUT: Duration = Duration::from_secs(15);
const NODE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One attempt at a run.
pub struct Execution {
    pub shared: Arc<Shared>,
    pub app: Arc<App>,
    pub run: Run,
    /// The one that is in force.
    pub promotion: Option<Promotion>,
    pub progress: Arc<Progress>,
    pub cancel: CancellationToken,
}

impl Execution {
    /// Returns once the log is stored. Dropping the future leaves a run that any leader can go on with.
    pub async fn execute(self) -> Outcome {
        let Self { shared, app, run, progress, .. } = &self;
        // The run matters more than its log.
        progress.prepend(logs::read(&shared.objects, app, run.number).await.unwrap_or_default());
        let verb = if run.steps.is_empty() && run.retries == 0 { "starts" } else { "resumes" };
        progress.note(&format!(
            "run {} of {} {verb} on {}",
            run.number,
            words::short(&run.revision),
            shared.config.node
        ));
        let ended = CancellationToken::new();
        let work = async {
            self.report(State::Pending).await;
            let outcome = match Box::pin(self.attempt()).await.unwrap_or_else(Outcome::Failed) {
                // A release that has failed by its own fault stays failed.
                Outcome::Failed(why) | Outcome::Superseded(why)
                    if self.cancel.is_cancelled() && (why.fault == Fault::Environment || why.step <= Step::Render) =>
                {
                    Outcome::Canceled
                }
                Outcome::Failed(mut failure) if !failure.missing_rights.is_empty() => {
                    let app::Id { namespace, name } = &app.id;
                    failure.message +=
                        &format!("; an administrator can grant them: cox app grant {name} -n {namespace}");
                    Outcome::Failed(failure)
                }
                outcome => outcome,
            };
            let warnings = progress.warnings();
            if warnings != run.warnings {
                shared.event(app, EventType::Warning, "RunWarning", &warnings.join("; "));
            }
            let (line, state) = match &outcome {
                Outcome::Live if progress.is_held() => ("unchanged".to_owned(), State::Success),
                Outcome::Live => ("live".to_owned(), State::Success),
                Outcome::Canceled => ("canceled".to_owned(), State::Canceled),
                Outcome::Failed(why) | Outcome::Superseded(why) => {
                    (format!("failed: {}", why.message), State::Failure(why.step))
                }
                Outcome::RolledBack(why) => (format!("rolled back: {}", why.message), State::Failure(why.step)),
            };
            progress.end();
            progress.note(&line);
            ended.cancel();
            self.report(state).await;
            outcome
        };
        futures::future::join(work, self.store_log(&ended)).await.0
    }

    async fn attempt(&self) -> Result<Outcome, Failure> {
        let Self { shared, app, run, progress, cancel, .. } = self;
        let is_recovery = run.trigger == Trigger::Rollback || progress.last_step() > Step::Render;
        let slots = if is_recovery { &shared.slots.recoveries } else { &shared.slots.runs };
        let Some(_slot) = self.slot(slots).await else { return Ok(Outcome::Canceled) };
        let client = async {
            // An earlier App of this name had the same account, and may have lost its finalizer.
            if run.number == 1 {
                install::revoke_grants(&shared.objects, &app.id, Some(&app.uid)).await?;
            }
            account::client(shared, app).await
        };
        let client = client.await.map_err(|error| environment(Step::Apply, &error))?;
        let context = Context { client: &client, id: &app.id, spec: &app.spec, log: &**progress, cancel };
        let name = app_releases::run_name(&app.uid, run.number);
        let history = app_rollout::history(&client, &app.id).await.map_err(|error| environment(Step::Apply, &error))?;
        if self.has_lost_images(&client, &history).await.map_err(|error| environment(Step::Apply, &error))? {
            // The plan repeats a canceled run, which builds them again.
            progress.note("canceling: no node has the images that this run has built");
            return Ok(Outcome::Canceled);
        }
        if let Some(outcome) = app_rollout::resume(context, &name).await {
            return Ok(outcome);
        }
        if run.trigger == Trigger::Rollback {
            let mut candidates = history.iter().skip(usize::from(run.revision.is_empty()));
            if let Some(found) = candidates.find(|stored| stored.matches(&run.revision)) {
                progress.set_origin(promotion::origin(found));
                progress.identify(&found.revision.id, &found.subject);
            }
            let revision = Some(run.revision.as_str()).filter(|revision| !revision.is_empty());
            return Ok(app_rollout::rollback(context, &name, revision).await);
        }
        let baseline = app_rollout::baseline(&client, &app.id, &app.spec).await;
        let baseline = baseline.map_err(|error| environment(Step::Apply, &error))?;
        let Some(release) = self.prepare(&client, &baseline, &history).await? else { return Ok(Outcome::Canceled) };
        progress.identify(&run.revision, &release.subject);
        // Any other trigger asks for the run itself, or may have changed its checks.
        if run.trigger == Trigger::Revision
            && let Some(repeat) = app_rollout::repeat(context, &release).await?
        {
            progress.set_repeat(&repeat);
            return Ok(if let Repeat::Failed(failure) = repeat { Outcome::Failed(failure) } else { Outcome::Live });
        }
        Ok(app_rollout::deploy(context, &name, release).await)
    }

    /// Whether an earlier attempt built images that were lost with its server. The rollout would blame the revision.
    async fn has_lost_images(&self, client: &Client, history: &[Stored]) -> Result<bool> {
        let is_deploying =
            self.run.steps.last().is_some_and(|time| (Step::Render..Step::Rollback).contains(&time.step));
        if !is_deploying || self.run.trigger == Trigger::Rollback {
            return Ok(false);
        }
        let mut images = app_rollout::images_in_use(client, &self.app.id).await?;
        images.retain(|image| !history.iter().any(|stored| stored.images.contains(image)));
        let deadline = Instant::now() + NODE_TIMEOUT;
        for image in &images {
            loop {
                match app_retention::is_available(&self.shared.client, image).await {
                    Ok(true) => break,
                    _ if self.cancel.is_cancelled() => return Ok(false),
                    _ if Instant::now() >= deadline => return Ok(true),
                    _ => tokio::time::sleep(NODE_POLL_INTERVAL).await,
                }
            }
        }
        Ok(false)
    }

    /// `reader` acts as the App's account. `None` if the run was canceled before its turn.
    async fn prepare(
        &self,
        reader: &Client,
        baseline: &Baseline,
        history: &[Stored],
    ) -> Result<Option<Release>, Failure> {
        let Self { shared, app, run, promotion, progress, cancel } = self;
        let reuse = Reuse { shared, app, progress };
        let (revision, images) = match promotion::images(app, run, promotion.as_ref(), history) {
            Images::Build => return self.build(reader, baseline).await,
            Images::Promote(promotion) => (promotion.revision(), reuse.promote(promotion).boxed()),
            Images::Keep(stored) => (stored.revision.clone(), reuse.keep(stored).boxed()),
            Images::Obsolete => return Ok(None),
            Images::Missing => {
                let message = "the App changes only by promotion, and has no images for this revision";
                return Err(Failure::new(Step::Fetch, Fault::Revision, message));
            }
        };
        let Some(promoted) = cancel.run_until_cancelled(images).await.transpose()? else { return Ok(None) };
        let Some(_slot) = self.slot(&shared.slots.fetches).await else { return Ok(None) };
        let input = Input { promoted: Some(promoted), ..self.input(baseline).await? };
        app_source::prepare(&input, &Source::Revision(revision), reader, &**progress, cancel).await.map(Some)
    }

    /// As [`Self::prepare`], for a revision whose images the App builds itself.
    async fn build(&self, reader: &Client, baseline: &Baseline) -> Result<Option<Release>, Failure> {
        let Self { shared, app, run, progress, cancel, .. } = self;
        let revision = Revision { id: run.revision.clone(), reference: run.reference.clone() };
        // Only the checkout shows whether there are images. With a free build slot, one pass serves both cases.
        let may_build = app.spec.chart.is_none() && app.spec.build != Some(false);
        let mut build_slot = if may_build { shared.slots.builds.try_take(&app.id.namespace).ok() } else { None };
        if build_slot.is_none() {
            let Some(fetch_slot) = self.slot(&shared.slots.fetches).await else { return Ok(None) };
            let input = self.input(baseline).await?;
            let release = app_source::prepare_without_build(&input, &revision, reader, &**progress, cancel).await?;
            if release.is_some() {
                return Ok(release);
            }
            drop(fetch_slot);
            build_slot = self.slot(&shared.slots.builds).await;
        }
        let Some(_slot) = build_slot else { return Ok(None) };
        let input = self.input(baseline).await?;
        let source = Source::Revision(revision.clone());
        let prepared = app_source::prepare_with_variants(&input, &source, reader, &**progress, cancel).await?;
        let others = OtherBuilds { shared, app, progress, cancel, input: &input, reader, revision: &revision };
        Box::pin(others.add_to(prepared)).await.map(Some)
    }

    /// Takes a slot, and reports a wait in the log and the status. `None` if the run was canceled first.
    async fn slot(&self, slots: &Slots) -> Option<Permit> {
        let Self { app, progress, cancel, .. } = self;
        let why = match slots.try_take(&app.id.namespace) {
            Ok(permit) => return Some(permit),
            Err(why) => why,
        };
        progress.note(&why);
        progress.set_waiting(Some(why));
        let permit = cancel.run_until_cancelled(slots.take(&app.id.namespace)).await;
        progress.set_waiting(None);
        permit
    }

    /// Call it after waiting for a slot, because Secrets and addresses may change meanwhile.
    async fn input(&self, baseline: &Baseline) -> Result<Input, Failure> {
        let input = self.input_of_app().await.map_err(|error| environment(Step::Fetch, &error))?;
        let had_manifests = baseline.live.as_ref().map(|live| app_source::had_manifests(&live.images));
        Ok(Input {
            cluster: Cluster::read(&self.shared.client).await?,
            upgrade: baseline.is_upgrade,
            helm_revision: baseline.helm_revision,
            had_manifests: had_manifests == Some(true),
            had_only_dockerfile: had_manifests == Some(false),
            claims: baseline.claims.clone(),
            surroundings: baseline.surroundings.clone(),
            inherited_values: baseline.inherited_values.clone(),
            ..input
        })
    }

    async fn input_of_app(&self) -> Result<Input> {
        let Self { shared, app, .. } = self;
        let mut input = shared.input(app).await?;
        input.secrets.decryption = shared.secret(app, app.spec.decryption.as_ref().map(|it| &it.secret_ref)).await?;
        input.secrets.push = shared.secret(app, app.spec.push.as_ref().and_then(|it| it.secret_ref.as_ref())).await?;
        let (spec, secrets) = (&app.spec, &mut input.secrets);
        for (data, source) in [
            (&mut secrets.variables, &spec.secret_variables),
            (&mut secrets.build, &spec.build_secrets),
            (&mut secrets.pull, &spec.pull),
        ] {
            *data = shared.secret(app, source.as_ref().map(|it| &it.secret_ref)).await?;
        }
        let namespace_uid = app_retention::namespace_uid(&shared.objects, &app.id.namespace).await?;
        let images = Some(app_retention::names(&shared.objects, &namespace_uid).await?);
        input.owner = Owner { namespace_uid, app_uid: app.uid.clone(), images };
        let creator = Objects::new((shared.config.clients)(POD_CREATOR));
        input.guards = Box::pin(Guards::read(&shared.objects, &creator, &input)).await?;
        Ok(input)
    }

    /// Writes the log whenever it has grown, and a last time after `ended`.
    async fn store_log(&self, ended: &CancellationToken) {
        let Self { shared, app, run, progress, .. } = self;
        let (mut written, mut delay, mut failure) = (0, LOG_INTERVAL, None);
        if let Some(oldest) = run.number.checked_sub(MAX_RUNS as u64).filter(|oldest| *oldest > 0) {
            failure = logs::delete(&shared.objects, &app.id, oldest).await.err();
        }
        let mut is_last = false;
        while !is_last {
            is_last = ended.run_until_cancelled(tokio::time::sleep(delay)).await.is_none();
            let Some(log) = progress.log_after(written) else { continue };
            delay = LOG_INTERVAL + Duration::from_millis((log.stored() / LOG_BYTES_PER_MS) as u64);
            match logs::write(&shared.objects, app, run.number, &log).await {
                Ok(()) => written = log.written(),
                Err(error) => failure = Some(error),
            }
        }
        if let Some(error) = failure {
            shared.event(app, EventType::Warning, "LogFailed", &format!("cannot store the run's log: {error}"));
        }
    }

    /// Queues the commit status, if the App has one.
    async fn report(&self, state: State) {
        let Self { shared, app, run, .. } = self;
        let Some(target) = app.spec.commit_status.as_ref().filter(|_| runs::follows_source(run)) else { return };
        let Some(commit) = app_source::commit_of(&app.spec, &run.revision) else { return };
        let warn = {
            let (shared, app) = (Arc::clone(shared), Arc::clone(app));
            move |message: String| shared.event(&app, EventType::Warning, "CommitStatusFailed", &message)
        };
        let report = async {
            let (denied, settings) = (shared.addresses().await?, settings::read(&shared.objects).await?);
            let restriction = sandbox::Restriction::parse(&denied, &settings.allow).map_err(anyhow::Error::msg)?;
            let network = Arc::clone(&shared.config.network);
            let rules = task::spawn_blocking(move || restriction.for_this_process(&*network)).await??;
            let forge = Spec { url: target.address.clone().or_else(|| app.spec.url.clone()), ..Spec::default() };
            anyhow::Ok(Report {
                id: app.id.clone(),
                spec: app.spec.clone(),
                secret: shared.secret(app, Some(&target.secret_ref)).await?,
                commit: commit.to_owned(),
                state,
                check: Box::new(move |address| rules.check(address, String::new)),
                hosts: app_source::service_hosts(&shared.client, &forge).await,
                on_failure: Box::new(warn.clone()),
            })
        };
        match report.await {
            Ok(report) => shared.reporter.report(report),
            Err(error) => warn(describe(&error)),
        }
    }
}
