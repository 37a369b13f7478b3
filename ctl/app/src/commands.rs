//! The subcommands of `cox app` that read an App or ask something of it.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use app::status::{Condition, MAX_RUNS, Outcome, Run, Trigger};
use app::{Id, Status};
use app_objects::object::{self, App, Leftover, Obstacle};
use app_objects::words::short;
use app_objects::{install, logs};
use app_releases::History;
use app_releases::requests;
use client::Objects;
use client::objects::{collection, optional, with_query};
use config::args::common::OutputArgs;
use diagnose_fetch::AppHealth;
use json::{Value, json};
use tokio::time::{Instant, sleep};
use views::core::v1::Event;

use crate::args::{Action, AppArgs, Format};
use crate::connection::{self, ClusterArgs, Connection};
use crate::output::{note, print, show};
use crate::{create, grant, health, outage, promote, report, set, settings, waits};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For the controller to start a run, or to remove an App.
const TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Runs `cox app`.
pub fn run(args: &AppArgs) -> Result<()> {
    connection::block_on(Box::pin(dispatch(args)))
}

async fn dispatch(args: &AppArgs) -> Result<()> {
    let open = async || Session::open(&args.cluster).await;
    match &args.action {
        Action::Create(create) => create::run(create, &args.cluster).await,
        Action::Set(args) => set::run(args, &open().await?).await,
        Action::Promote(args) => promote::run(args, &open().await?).await,
        Action::Grant { name, dry_run, yes } => {
            let mode = match (dry_run, yes) {
                (true, _) => grant::Mode::Show,
                (_, true) => grant::Mode::Grant,
                _ => grant::Mode::Ask,
            };
            grant::run(&open().await?, name, mode).await
        }
        Action::List { all_namespaces, format } => open().await?.list(*all_namespaces, *format).await,
        Action::Status { name, format, .. } if format.is_json() => {
            show(Format::Json, vec![open().await?.get_object(name).await?])
        }
        Action::Status { name, wide, .. } => open().await?.status(name, *wide).await,
        Action::Logs { name, revision, run, follow } => {
            open().await?.logs(name, revision.as_deref(), *run, *follow).await
        }
        Action::Retry { name, wait } => open().await?.retry(name, *wait).await,
        Action::Rollback { name, revision, wait } => open().await?.roll_back(name, revision.as_deref(), *wait).await,
        Action::Suspend { name } => open().await?.set_suspended(name, true).await,
        Action::Resume { name } => open().await?.set_suspended(name, false).await,
        Action::Delete { name, keep } => open().await?.delete(name, *keep).await,
        Action::Enable => match install::enable(&open().await?.objects).await? {
            true => print("Apps enabled\n"),
            false => print("Apps are already enabled\n"),
        },
        Action::Settings(args) => settings::run(&open().await?.objects, args).await,
    }
}

/// Fails with the cause unless the run went live.
pub fn ensure_passed(run: &Run) -> Result<()> {
    let summary = format!("{} {}", short(&run.revision), report::outcome(run));
    match (run.outcome, &run.failure) {
        (Outcome::Live | Outcome::Replaced, _) => Ok(()),
        (_, Some(failure)) => match report::missing_rights(&failure.missing_rights) {
            Some(rights) => bail!("{summary}: {}\n{rights}", failure.message),
            None => bail!("{summary}: {}", failure.message),
        },
        (_, None) => bail!("{summary}"),
    }
}

/// The newest run of the source with the App's current spec, unless another must still start.
pub fn spec_run<'a>(app: &App, status: &'a Status) -> Option<&'a Run> {
    let is_of_source = |run: &&Run| matches!(run.trigger, Trigger::Revision | Trigger::Spec | Trigger::Retry);
    let run = status.runs.iter().find(is_of_source)?;
    (run.spec_hash == app.spec_hash && run.outcome != Outcome::Canceled).then_some(run)
}

/// A connection to the cluster.
#[derive(Clone)]
pub struct Session {
    pub objects: Objects,
    pub server: String,
    namespace: String,
    /// ` -n NAME` if the user gave it, for the commands in hints.
    pub namespace_flag: String,
}

impl Session {
    pub async fn open(cluster: &ClusterArgs) -> Result<Self> {
        let Connection { client, namespace, server } = cluster.connect().await?;
        ensure!(api::names::dns1123_label(&namespace).is_empty(), "invalid namespace {namespace:?}");
        let namespace_flag = cluster.namespace.as_ref().map(|name| format!(" -n {name}")).unwrap_or_default();
        Ok(Self { objects: Objects::new(client), server, namespace, namespace_flag })
    }

    /// The same connection, for the Apps of another namespace.
    pub fn in_namespace(&self, namespace: &str) -> Result<Self> {
        ensure!(api::names::dns1123_label(namespace).is_empty(), "invalid namespace {namespace:?}");
        Ok(Self { namespace: namespace.to_owned(), namespace_flag: format!(" -n {namespace}"), ..self.clone() })
    }

    pub fn id(&self, name: &str) -> Result<Id> {
        ensure!(api::names::dns1123_label(name).is_empty(), "invalid name {name:?}");
        Ok(Id { namespace: self.namespace.clone(), name: name.to_owned() })
    }

    pub async fn get(&self, name: &str) -> Result<(App, Status)> {
        self.get_object(name).await.map(|object| (App::parse(&object), object::status(&object)))
    }

    pub async fn get_object(&self, name: &str) -> Result<Value> {
        let found = self.objects.get_opt(&object::path(&self.id(name)?)).await;
        let Some(object) = found.with_context(|| format!("read the App {name}"))? else {
            bail!("there is no App {name} in the namespace {}\nhint: `cox app list -A` lists all", self.namespace);
        };
        Ok(object)
    }

    async fn patch(&self, app: &App, patch: Value) -> Result<()> {
        let patched = self.objects.merge_patch(&object::path(&app.id), &patch).await;
        patched.map(drop).with_context(|| format!("update the App {}", app.id.name))
    }

    async fn list(&self, all_namespaces: bool, format: OutputArgs) -> Result<()> {
        let path = if all_namespaces { object::ALL.to_owned() } else { object::collection(&self.namespace) };
        let list = optional(self.objects.list(&path).await).context("list the Apps")?.unwrap_or_default();
        if format.is_json() {
            return show(
                Format::Json,
                vec![json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": list})],
            );
        }
        let apps: Vec<(App, Status)> = list.iter().map(|it| (App::parse(it), object::status(it))).collect();
        if apps.is_empty() {
            let place = if all_namespaces { String::new() } else { format!(" in the namespace {}", self.namespace) };
            note(&format!("No Apps{place}. To create one: cox app create NAME --repo URL"));
            return Ok(());
        }
        print(&report::list(&apps, &self.examine(&list, all_namespaces).await, all_namespaces))
    }

    async fn status(&self, name: &str, is_wide: bool) -> Result<()> {
        let found = self.get_object(name).await?;
        let (app, status) = (App::parse(&found), object::status(&found));
        print(&report::status(&app, &status, is_wide))?;
        let healths = self.examine(&[found], false).await;
        let why = format!("cox why app/{name}{}", self.namespace_flag);
        healths.iter().try_for_each(|health| print(&report::health(health, &why)))
    }

    /// The health of each App. It prints why one is unknown.
    async fn examine(&self, apps: &[Value], all_namespaces: bool) -> Vec<AppHealth> {
        let scope = (!all_namespaces).then_some(self.namespace.as_str());
        let examined = health::examine(self.objects.client(), apps, scope, &self.namespace).await;
        for line in &examined.notes {
            note(&format!("note: {}", util::terminal::escape_line(line)));
        }
        examined.healths
    }

    async fn logs(&self, name: &str, revision: Option<&str>, number: Option<u64>, follow: bool) -> Result<()> {
        let is_newest = revision.is_none() && number.is_none();
        let (app, status) = if follow && is_newest { self.await_run(name).await? } else { self.get(name).await? };
        let is_match = |run: &&Run| {
            number.is_none_or(|number| run.number == number) && run.revision.starts_with(revision.unwrap_or_default())
        };
        let Some(run) = status.runs.iter().find(is_match) else {
            let which = if is_newest { "no runs" } else { "no such run among its last ten" };
            bail!("the App {name} has {which}\nhint: see `cox app status {name}{} --wide`", self.namespace_flag);
        };
        if follow {
            return self.follow(name, run.number).await.map(drop);
        }
        let log = logs::read(&self.objects, &app, run.number).await.context("read the run's log")?;
        if log.written() == 0 {
            note(&format!("Run {} has no log.", run.number));
        }
        print(&log.since(0))
    }

    /// Waits until the App has a run, and the runs that were asked for have started.
    async fn await_run(&self, name: &str) -> Result<(App, Status)> {
        let (deadline, (mut app, mut status)) = (Instant::now() + TIMEOUT, self.get(name).await?);
        loop {
            let is_current = status.observed_generation >= app.generation;
            let needs_poll = !app.spec.suspend && (status.runs.is_empty() || app.wants_retry(&status));
            if is_current && !needs_poll && app.wanted_rollback(&status).is_none() {
                return Ok((app, status));
            }
            let has_polled = needs_poll && app.poll_request == status.last_handled_reconcile_at;
            let is_final =
                |reason: &str| is_current && (has_polled || Obstacle::parse(reason) != Some(Obstacle::PollFailed));
            if let Some(obstacle) = report::obstacle(&status).filter(|obstacle| is_final(&obstacle.reason)) {
                bail!("the App {name} cannot start a run: {}", obstacle.message);
            }
            ensure!(Instant::now() < deadline, "the App {name} has not started a run; see `cox status`");
            sleep(POLL_INTERVAL).await;
            (app, status) = outage::retry(async || self.get(name).await).await?;
        }
    }

    /// Prints a run's log until the run has ended, and returns it.
    async fn follow(&self, name: &str, number: u64) -> Result<Run> {
        let mut printed = 0;
        loop {
            // The log is complete before the status shows the outcome.
            let (app, status) = outage::retry(async || self.get(name).await).await?;
            let run = status.runs.into_iter().find(|run| run.number == number).context("the run is no longer kept")?;
            let read = async || logs::read(&self.objects, &app, number).await.context("read the run's log");
            let log = outage::retry(read).await?;
            print(&log.since(printed))?;
            printed = printed.max(log.written());
            if run.outcome != Outcome::Running {
                return Ok(run);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// With `wait`, follows the run that was just asked for, and fails unless it goes live.
    pub async fn wait_or_hint(&self, id: &Id, wait: bool) -> Result<()> {
        if !wait {
            return print(&format!("To follow it: cox app logs -f {}{}\n", id.name, self.namespace_flag));
        }
        let number = self.await_run(&id.name).await?.1.runs.first().context("the App is suspended")?.number;
        ensure_passed(&self.follow(&id.name, number).await?)
    }

    /// Follows the run that deploys the App's current spec, and returns it once it has ended. If a push or a later
    /// change of the spec cancels that run, it follows the next.
    pub async fn follow_spec(&self, name: &str) -> Result<Run> {
        for _ in 0..MAX_RUNS {
            let run = self.follow(name, self.await_spec_run(name).await?).await?;
            if run.outcome != Outcome::Canceled {
                return Ok(run);
            }
        }
        bail!("{MAX_RUNS} runs of the App {name} were canceled in a row")
    }

    /// Returns the number of the run of the current spec, once there is one.
    async fn await_spec_run(&self, name: &str) -> Result<u64> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (app, status) = outage::retry(async || self.get(name).await).await?;
            if let Some(run) = spec_run(&app, &status) {
                return Ok(run.number);
            }
            ensure!(!app.spec.suspend, "the App {name} was suspended");
            let is_held = status.held && status.last_attempted_spec.as_ref() == Some(&app.spec_hash);
            ensure!(!is_held, "a rollback of the App {name} has canceled the run");
            // An earlier poll's failure may be what the change has fixed.
            let has_polled = app.poll_request == status.last_handled_reconcile_at;
            let is_final = |obstacle: &&Condition| {
                let is_poll = Obstacle::parse(&obstacle.reason) == Some(Obstacle::PollFailed);
                status.observed_generation >= app.generation && (has_polled || !is_poll)
            };
            if let Some(obstacle) = report::obstacle(&status).filter(is_final) {
                bail!("the App {name} cannot start a run: {}", obstacle.message);
            }
            ensure!(Instant::now() < deadline, "the App {name} has not started a run; see `cox status`");
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn retry(&self, name: &str, wait: bool) -> Result<()> {
        let (app, status) = self.get(name).await?;
        let flag = &self.namespace_flag;
        ensure!(!app.awaits_promotion(&status), "the App {name} has nothing to deploy before its first promotion");
        let Some(patch) = requests::retry(&app.spec, &jiff::Timestamp::now().to_string()) else {
            bail!("the App {name} is suspended\nhint: run `cox app resume {name}{flag}`")
        };
        self.patch(&app, patch).await?;
        print(&format!("app {name}: retry requested\n"))?;
        waits::report(self, name, &status).await;
        self.wait_or_hint(&app.id, wait).await
    }

    async fn roll_back(&self, name: &str, revision: Option<&str>, wait: bool) -> Result<()> {
        let (app, status) = self.get(name).await?;
        let history = History::load(&self.objects, &app.id).await?;
        let good: Vec<&str> = history.good.iter().map(|stored| stored.revision.id.as_str()).collect();
        // While another version is being deployed, or was left in place, the one to go back to is the last good one.
        let has_left_live = status.runs.first().is_some_and(|run| {
            let has_applied = run.steps.iter().any(|time| time.step == app::Step::Apply);
            run.outcome == Outcome::Running || (run.outcome == Outcome::Failed && has_applied)
        });
        let target = match revision {
            Some(start) => history.good.iter().position(|stored| !start.is_empty() && stored.matches(start)),
            None => Some(usize::from(!has_left_live)),
        };
        let Some((index, target)) = target.and_then(|index| Some((index, *good.get(index)?))) else {
            let stored = good.iter().map(|id| short(id)).collect::<Vec<&str>>().join(", ");
            let missing = revision.map_or("no earlier good version".to_owned(), |it| format!("no good version {it}"));
            bail!("the App {name} has {missing}; stored: {}", if good.is_empty() { "none" } else { &stored });
        };
        let Some(patch) = requests::rollback(&history, index, &jiff::Timestamp::now().to_string()) else {
            let (target, flag) = (short(target), &self.namespace_flag);
            bail!(
                "the App {name} has several versions of {target}\n\
                 hint: `cox app rollback {name} {target}{flag}` applies the newest of them"
            );
        };
        self.patch(&app, patch).await?;
        print(&format!("app {name}: rolling back to {}, until {}\n", short(target), app.next_change()))?;
        note(report::MIGRATION_NOTE);
        waits::report(self, name, &status).await;
        self.wait_or_hint(&app.id, wait).await
    }

    async fn set_suspended(&self, name: &str, is_suspended: bool) -> Result<()> {
        let (app, status) = self.get(name).await?;
        self.patch(&app, requests::set_suspended(is_suspended)).await?;
        print(&format!("app {name} {}\n", if is_suspended { "suspended" } else { "resumed" }))?;
        match status.runs.first().filter(|run| is_suspended && run.outcome == Outcome::Running) {
            Some(run) if run.trigger == Trigger::Rollback => note("note: the rollback that is under way goes on"),
            Some(_) => waits::report(self, name, &status).await,
            None => {}
        }
        Ok(())
    }

    async fn delete(&self, name: &str, keep: bool) -> Result<()> {
        let (app, status) = self.get(name).await?;
        if keep && !app.keeps_objects() {
            self.patch(&app, json!({"spec": {"deletionPolicy": "Orphan"}})).await?;
        }
        let (path, failed) = (object::path(&app.id), || format!("delete the App {name}"));
        self.objects.delete(&path).await.with_context(failed)?;
        waits::report(self, name, &status).await;
        let deadline = Instant::now() + TIMEOUT;
        let is_same = |object: Value| views::Object::of(&object).metadata().uid() == app.uid;
        while self.objects.get_opt(&path).await.with_context(failed)?.is_some_and(is_same) {
            ensure!(Instant::now() < deadline, "the App {name} is still being deleted; see `cox describe app {name}`");
            sleep(POLL_INTERVAL / 4).await;
        }
        let kept = if keep || app.keeps_objects() { "; its objects are kept" } else { "" };
        print(&format!("app {name} deleted{kept}\n"))?;
        // The controller reports in events what it has left.
        let events = collection("v1", Some(&app.id.namespace), "events");
        let events = with_query(&events, "fieldSelector", &format!("involvedObject.uid={}", app.uid));
        for event in self.objects.list(&events).await.unwrap_or_default().iter().map(Event::of) {
            match Leftover::parse(event.reason()) {
                Some(Leftover::Kept) => note(&format!("note: {}", event.message())),
                Some(Leftover::Abandoned) => note(&format!("warning: {}", event.message())),
                None => {}
            }
        }
        Ok(())
    }
}
