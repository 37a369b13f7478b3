//! `cox deploy`: runs an App's steps on a working directory, as the user.

mod args;
mod name;
mod namespace;
mod node;
mod preview;
mod progress;
mod watchdog;

use std::process::ExitCode;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow, bail};
use app::{Failure, Fault, Id};
use app_objects::{object, words};
use app_rollout::{Context, Outcome};
use app_source::guards::Guards;
use app_source::{Cluster, Input, Source, delegate};
use client::Objects;
use ctl::interrupt::Interrupt;
use kube::Client;
use tokio_util::sync::CancellationToken;
use util::output::{note, print};

pub use self::args::Args;
use self::progress::Progress;
use crate::{report, secrets};

/// Exits with 0 if the release is live, and with 128 plus the signal's number if a signal ended the run.
pub fn run(args: &Args) -> Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    crate::connection::block_on(Box::pin(async {
        code = match args.dry_run {
            Some(mode) => preview::run(args, mode).await?,
            None => deploy(args).await?,
        };
        Ok(())
    }))?;
    Ok(code)
}

async fn deploy(args: &Args) -> Result<ExitCode> {
    let (start, (spec, secrets)) = (Instant::now(), args.spec()?);
    let connection = args.cluster.connect().await?;
    let client = &connection.client;
    let named = Box::pin(name::resolve(args, &spec, &secrets, Some((client, connection.namespace.as_str())))).await?;
    let id = Id { namespace: connection.namespace.clone(), name: named.name };
    let refusal = refuse_app(&Objects::new(client.clone()), &id).await;
    let context = || format!("cannot deploy {id} to {}", connection.server);
    refusal.with_context(context)?;
    namespace::ensure(&Objects::new(client.clone()), &id.namespace, args).await.with_context(context)?;
    if args.delete {
        return delete(client, &id).await.map(|()| ExitCode::SUCCESS);
    }
    let data_dir = node::data_dir(&args.cluster, &Objects::new(client.clone()), &id).await?;
    // A server checks the namespace's guards for a user who cannot.
    let data_dir = match data_dir {
        Some(dir) if node::may_check_guards(&Objects::new(client.clone()), &id).await? => Some(dir),
        _ => None,
    };
    let compose_project = named.project;
    let input = Input { id: id.clone(), spec: spec.clone(), secrets, data_dir, compose_project, ..Input::default() };
    let input = with_cluster(input, client).await?;
    let (progress, objects) = (Progress::default(), Objects::new(client.clone()));
    tokio::select! {
        result = Box::pin(execute(args, client, &input, &progress, start)) => result,
        outage = watchdog::outage(&objects, &id.namespace) => {
            progress.finish();
            let step = words::step(progress.current_step());
            bail!("{step} failed: {outage}\nhint: nothing was rolled back; deploy again when the cluster is back")
        }
    }
}

/// Runs the steps, undoes an unfinished run, and reports the result.
async fn execute(args: &Args, client: &Client, input: &Input, progress: &Progress, start: Instant) -> Result<ExitCode> {
    let (id, interrupt) = (&input.id, Interrupt::listen()?);
    let cx = Context { client, id, spec: &input.spec, log: progress, cancel: &interrupt.cancel };

    let (mut revision, mut has_built) = (String::new(), false);
    let source = Source::Directory(args.directory()?);
    let outcome = match app_source::prepare(input, &source, client, cx.log, cx.cancel).await {
        Ok(release) => {
            (revision, has_built) = (release.revision.id.clone(), !release.images.is_empty());
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
            let announce = async {
                cx.cancel.cancelled().await;
                note("canceling; interrupt again to leave the cluster as it is");
                std::future::pending::<Outcome>().await
            };
            let run = format!("deploy-{now}-{}", std::process::id());
            tokio::select! {
                biased;
                never = announce => never,
                outcome = app_rollout::deploy(cx, &run, release) => outcome,
            }
        }
        Err(failure) => Outcome::Failed(failure),
    };
    // No controller goes on with an unfinished run, so it is undone here.
    let is_unfinished = match &outcome {
        Outcome::Canceled => true,
        Outcome::Failed(failure) => failure.fault == Fault::Environment || cx.cancel.is_cancelled(),
        Outcome::Live | Outcome::RolledBack(_) | Outcome::Superseded(_) => false,
    };
    let mut is_restored = false;
    if is_unfinished && !revision.is_empty() {
        match app_rollout::restore(Context { cancel: &CancellationToken::new(), ..cx }).await {
            Ok(restored) => is_restored = restored,
            Err(failure) => note(&format!("warning: the rollback failed: {}", failure.message)),
        }
    }
    progress.finish();
    if has_built {
        release_images(client, id).await;
    }
    match (outcome, interrupt.exit_code()) {
        (Outcome::Live, _) => {
            print(&format!("{id} is live at {revision} after {:.1} s", start.elapsed().as_secs_f64()))?;
            Ok(ExitCode::SUCCESS)
        }
        (Outcome::RolledBack(failure), _) => Err(failed(&failure, true)),
        (Outcome::Failed(failure) | Outcome::Superseded(failure), None) => Err(failed(&failure, is_restored)),
        (Outcome::Failed(_) | Outcome::Superseded(_) | Outcome::Canceled, code) => {
            note(if is_restored { "canceled, and rolled back" } else { "canceled" });
            Ok(ExitCode::from(code.unwrap_or(1)))
        }
    }
}

fn failed(failure: &Failure, is_rolled_back: bool) -> anyhow::Error {
    let mut text = format!("{} failed: {}", words::step(failure.step), failure.message);
    text.extend(report::missing_rights(&failure.missing_rights).map(|rights| format!("\n{rights}")));
    if is_rolled_back {
        text += &format!("\nrolled back to the last good release; {}", app_rollout::MIGRATIONS_NOTE);
    }
    anyhow!(text)
}

/// The controller would undo what this command applies under an App's name.
async fn refuse_app(client: &Objects, id: &Id) -> Result<()> {
    // A user who may not read Apps can still deploy to a cluster that has none.
    if client.get_opt(&format!("/apis/{}", object::API_VERSION)).await?.is_some()
        && client.get_opt(&object::path(id)).await?.is_some()
    {
        bail!(
            "an App of that name exists, and deploys from its repository\n\
             hint: push your change, or try it elsewhere with --namespace"
        );
    }
    Ok(())
}

/// Adds what the steps must know of the cluster, and of earlier releases.
async fn with_cluster(mut input: Input, client: &Client) -> Result<Input> {
    let (id, objects) = (input.id.clone(), Objects::new(client.clone()));
    let baseline = app_rollout::baseline(client, &id, &input.spec).await?;
    input.upgrade = baseline.is_upgrade;
    (input.inherited_values, input.helm_revision) = (baseline.inherited_values, baseline.helm_revision);
    (input.claims, input.surroundings) = (baseline.claims, baseline.surroundings);
    let had_manifests = baseline.live.map(|live| app_source::had_manifests(&live.images));
    (input.had_manifests, input.had_only_dockerfile) = (had_manifests == Some(true), had_manifests == Some(false));
    let (cluster, unread) = Cluster::read_as_user(client).await.map_err(|failure| anyhow!(failure.message))?;
    input.cluster = cluster;
    if let Some(failure) = unread.filter(|_| input.data_dir.is_some()) {
        note(&format!("warning: build steps can reach other nodes, unlike those of an App: {}", failure.message));
    }
    if let Some(name) = input.spec.pull.as_ref().map(|pull| &pull.secret_ref.name) {
        let missing = || format!("--pull-secret: there is no Secret {name} in the namespace {}", id.namespace);
        input.secrets.pull = secrets::read(&objects, &id, name).await?.with_context(missing)?;
    }
    match app_objects::settings::read(&objects).await {
        Ok(settings) => input.settings = settings,
        Err(error) if client::error::has_code(&*error, 403) => {}
        Err(error) => return Err(error),
    }
    if input.data_dir.is_some() {
        let owner = &mut input.owner;
        if let Some(uid) = if_allowed(app_retention::namespace_uid(&objects, &id.namespace).await)? {
            owner.images = if_allowed(app_retention::names(&objects, &uid).await)?;
            owner.namespace_uid = uid;
        }
        input.guards = Box::pin(Guards::read(&objects, &objects, &input)).await?;
    }
    Ok(input)
}

/// `None` if the user may not read the value. Only root builds here, and root can read the node's images anyway.
fn if_allowed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if client::error::has_code(&*error, 403) => Ok(None),
        result => result.map(Some),
    }
}

/// Lets the nodes remove the images that no stored release needs.
async fn release_images(client: &Client, id: &Id) {
    let released = async {
        let in_use = app_rollout::images_in_use(client, id).await?;
        match app_retention::keep(client, id, &in_use).await {
            Err(error) if client::error::has_code(&*error, 403) => delegate::release(client, id, &in_use).await,
            result => result,
        }
    };
    if let Err(error) = released.await {
        note(&format!("warning: cannot release old images: {}", client::error::message(&*error)));
    }
}

async fn delete(client: &Client, id: &Id) -> Result<()> {
    if !app_rollout::is_deployed(client, id).await? {
        bail!("cannot delete {id}: nothing was deployed under that name");
    }
    let has_images = !app_rollout::images_in_use(client, id).await?.is_empty();
    for kept in app_rollout::remove(client, id).await? {
        print(&format!("{kept} kept"))?;
    }
    if has_images {
        release_images(client, id).await;
    }
    print(&format!("{id} deleted"))
}
