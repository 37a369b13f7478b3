//! Why an App's newest revision is not live, and how an App concerns the objects that it deploys.

use std::collections::HashMap;

use json::Value;
use views::{ConditionStatus, ConditionType, List};

use super::{SLOW, WORKLOADS, generic, workload};
use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::sources::{APP, ROUTES};
use crate::text::{shell_word, with_message};
use crate::time::Timestamp as _;
use crate::world::{Key, Object};

const NAME_LABEL: &str = "delivery.coxswain.io/name";
const NAMESPACE_LABEL: &str = "delivery.coxswain.io/namespace";
/// Seconds after which a run counts as stalled. The default timeouts of its steps add up to less.
const STALLED: i64 = 3600;
/// The workloads whose Pods are meant to keep running.
const SERVING: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];

views::view! {
    struct App<'a> {
        spec: Spec<'a>,
        status: Status<'a>,
    }

    struct Spec<'a> {
        suspend: bool,
        promote_only: bool = "promoteOnly",
    }

    struct Status<'a> {
        last_applied_revision: &'a str = "lastAppliedRevision",
        /// The newest first.
        runs: List<'a, Run<'a>>,
    }

    struct Run<'a> {
        revision: &'a str,
        spec_hash: &'a str = "specHash",
        outcome: Option<Outcome>,
        started_at: &'a str = "startedAt",
        steps: List<'a, StepTime<'a>>,
        failure: Failure<'a>,
    }

    struct StepTime<'a> {
        step: &'a str,
    }

    struct Failure<'a> {
        step: &'a str,
        fault: Option<Fault>,
        message: &'a str,
    }
}

views::names! {
    /// The outcomes of a run that have a wording of their own.
    enum Outcome { Running, RolledBack }
    enum Fault { Revision, Environment }
    /// The reasons of a Ready condition that is not true, and that do not come from a run.
    enum NotReady { AwaitingPromotion, InvalidSpec, PollFailed, Disabled }
}

pub(super) fn diagnose<'w>(engine: &Engine<'w>, app: &'w Object) -> Cause {
    let (title, live) = (engine.title(&app.key), short(App::of(app).status().last_applied_revision()));
    let state = match live {
        "" => "nothing is live".to_owned(),
        live => format!("{live} is live"),
    };
    if App::of(app).spec().suspend() {
        return Cause::notice(app, Reason::State, format!("{title} is suspended, and {state}"))
            .suggest(format!("to deploy again: {}", command(engine, app, "resume")));
    }
    let Some(ready) = app.conditions().find(ConditionType::Ready) else {
        let cause = Cause::broken(app, Reason::NoController, "no controller has acted on it")
            .suggest("check the log of the leading server")
            .only_if(engine.has_lasted(app.created(), SLOW));
        return Cause::state(app, format!("{title} has not started"), vec![cause]);
    };
    let run = App::of(app).status().runs().first().unwrap_or(Run::of(&Value::Null));
    let (reason, message) = (ready.reason(), ready.message());
    let logs = command(engine, app, "logs");
    let (text, cause) = match (ready.status(), NotReady::parse(reason)) {
        (Some(ConditionStatus::True), _) => {
            return Cause::state(app, format!("{title}: {state}"), undelivered_statuses(engine, app));
        }
        (_, Some(NotReady::AwaitingPromotion)) => {
            return Cause::notice(app, Reason::State, with_message(format!("{title} has no release yet"), message));
        }
        (Some(ConditionStatus::False), Some(NotReady::InvalidSpec)) => {
            let cause = Cause::broken(app, Reason::Condition, with_message("its spec is invalid", message));
            let cause = cause.with_variant(reason);
            ("cannot deploy".to_owned(), cause.suggest(engine.command_on("edit", &app.key, "")))
        }
        (Some(ConditionStatus::False), Some(NotReady::PollFailed)) => {
            let cause = Cause::broken(app, Reason::AppSourceFailed, with_message("its source cannot be read", message));
            let cause = if message.is_empty() { cause.suggest(command(engine, app, "status")) } else { cause };
            ("cannot deploy".to_owned(), cause.suggest("check the App's URL and Secret, and that the server is up"))
        }
        (Some(ConditionStatus::False), reason) if run.failure().is_set() && reason != Some(NotReady::Disabled) => {
            let step = format!("step {} failed", run.failure().step());
            let cause = Cause::broken(app, Reason::AppRunFailed, with_message(step, run.failure().message()));
            let fix = if App::of(app).spec().promote_only() { "promote" } else { "push" };
            let cause = match run.failure().fault() {
                Some(Fault::Revision) => cause
                    .with_variant(variant(run, run.failure().step()))
                    .suggest(logs)
                    .suggest(format!("{fix} a fix, or {}", command(engine, app, "retry"))),
                // Each attempt may get to another step.
                _ => cause.with_variant(variant(run, "retried")).aside("it is retried").suggest(logs),
            };
            let revision = short(run.revision());
            match run.outcome() {
                Some(Outcome::RolledBack) => (format!("rolled {revision} back"), cause),
                _ => (format!("could not deploy {revision}"), cause),
            }
        }
        (Some(ConditionStatus::False), _) => {
            let cause = Cause::broken(app, Reason::Condition, with_message(reason, message));
            ("cannot deploy".to_owned(), cause.with_variant(reason))
        }
        _ if run.outcome() == Some(Outcome::Running) => {
            let step = run.steps().iter().next_back().map_or("fetch", |step| step.step());
            let started = run.started_at().seconds().unwrap_or(engine.now);
            let cause = Cause::broken(app, Reason::AppRunStalled, format!("it is at step {step}"))
                .with_variant(variant(run, "stalled"))
                .aside(format!("the run started {} ago", engine.since(started)))
                .suggest(logs)
                .only_if(engine.has_lasted(started, STALLED));
            let verb = if cause.health.is_problem() { "has stalled on" } else { "is deploying" };
            (format!("{verb} {}", short(run.revision())), cause)
        }
        _ => ("is waiting".to_owned(), Cause::progressing(app, with_message(reason, message))),
    };
    // While a good version serves, only the delivery is impaired.
    let cause = if live.is_empty() { cause } else { cause.at_most(Health::Degraded) };
    let last_good = if live.is_empty() { String::new() } else { format!(" (last good: {live})") };
    let causes = std::iter::once(cause).chain(undelivered_statuses(engine, app)).collect();
    Cause::state(app, format!("{title} {text}{last_good}"), causes)
}

/// The same for every run of one revision and spec that ends in this way.
fn variant(run: Run<'_>, end: &str) -> String {
    let spec = run.spec_hash().get(..6).unwrap_or_default();
    format!("{}/{end}/{spec}", short(run.revision())).trim_end_matches('/').to_owned()
}

/// No condition shows that the forge refuses commit statuses.
fn undelivered_statuses<'w>(engine: &Engine<'w>, app: &'w Object) -> Vec<Cause> {
    Vec::from_iter(engine.event(app, &["CommitStatusFailed"]).map(|event| generic::warning(engine, app, event)))
}

/// The top-level objects that each App has deployed.
pub(crate) fn objects_by_app<'w>(engine: &Engine<'w>) -> HashMap<&'w Key, Vec<&'w Object>> {
    let kinds = WORKLOADS.into_iter().chain(["CronJob", "PersistentVolumeClaim", "Service", "Ingress"]).chain(ROUTES);
    let objects = kinds.flat_map(|kind| engine.world.list(kind, None)).filter(|object| object.controller().is_none());
    let mut by_app: HashMap<&'w Key, Vec<&'w Object>> = HashMap::new();
    for object in objects {
        if let Some(app) = owner(engine, object) {
            by_app.entry(&app.key).or_default().push(object);
        }
    }
    by_app
}

/// Adds the problems of an App's objects to its chain. An overview lists those on their own.
pub(super) fn add_objects<'w>(engine: &Engine<'w>, app: &'w Object, chain: &mut Cause) {
    let own = engine.objects_of_app(app).into_iter();
    let is_problem = |cause: &Cause| cause.health.is_problem();
    let problem = |it| engine.diagnose(it).filter(is_problem).or_else(|| crate::data_risks::unsaved(engine, it));
    let mut problems: Vec<Cause> = own.filter_map(problem).collect();
    // A Service, an Ingress or a route only repeats the problem of its workload.
    if problems.iter().any(|problem| WORKLOADS.contains(&problem.object.kind.as_str())) {
        let repeats = |kind: &str| ["Service", "Ingress"].contains(&kind) || ROUTES.contains(&kind);
        problems.retain(|problem| !repeats(&problem.object.kind));
    }
    // A failed hook or nightly Job does not take the site down.
    if engine.objects_of_app(app).iter().any(|object| SERVING.contains(&object.kind())) {
        for problem in problems.iter_mut().filter(|problem| problem.object.kind.ends_with("Job")) {
            problem.health = problem.health.min(Health::Degraded);
        }
    }
    if problems.is_empty() {
        return add_idle_workloads(engine, app, chain);
    }
    if !chain.health.is_problem() {
        chain.text.push_str(", but its objects have problems");
    }
    chain.health = chain.health.max(crate::cause::worst(&problems));
    chain.causes.extend(problems);
}

/// Adds the workloads that are starting or scaled to 0. They have no problem, but the app may not serve.
fn add_idle_workloads<'w>(engine: &Engine<'w>, app: &'w Object, chain: &mut Cause) {
    for object in engine.objects_of_app(app).into_iter().filter(|object| SERVING.contains(&object.kind())) {
        let is_idle = |cause: &Cause| cause.health == Health::Progressing || workload::desired(object) == 0;
        if let Some(cause) = engine.diagnose(object).filter(is_idle) {
            chain.health = chain.health.max(cause.health);
            chain.causes.push(cause);
        }
    }
}

/// Why none of an App's workloads has replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idle {
    /// An autoscaler wakes at least one of them on demand.
    Asleep,
    Stopped,
}

impl Engine<'_> {
    /// The top-level objects that an App has deployed, as far as they are in the world.
    pub fn deployed_by(&self, app: &Key) -> Vec<&Key> {
        let objects = self.world.get(app).map(|app| self.objects_of_app(app)).unwrap_or_default();
        objects.into_iter().map(|object| &object.key).collect()
    }

    /// `None` if one of the App's Deployments, StatefulSets or DaemonSets should have Pods, or if it has none of these.
    pub fn idleness(&self, app: &Key) -> Option<Idle> {
        let mut workloads = self.objects_of_app(self.world.get(app)?);
        workloads.retain(|object| SERVING.contains(&object.kind()));
        if workloads.is_empty() || workloads.iter().any(|object| workload::desired(object) > 0) {
            return None;
        }
        Some(if workloads.iter().any(|object| self.is_asleep(&object.key)) { Idle::Asleep } else { Idle::Stopped })
    }
}

/// Says which App deploys an object, because it undoes a fix by hand. For a healthy object, it adds why the App's
/// newest revision has not arrived.
pub(super) fn add_owner<'w>(engine: &Engine<'w>, object: &'w Object, chain: &mut Cause) {
    let Some(app) = owner(engine, object) else { return };
    if chain.health.is_problem() {
        let undoes = if App::of(app).spec().suspend() { "is suspended" } else { "undoes changes made by hand" };
        let (title, status) = (engine.title(&app.key), command(engine, app, "status"));
        chain.details.push(format!("{title} deploys it, and {undoes}: see {status}"));
    } else if let Some(failed) = engine.diagnose(app).filter(|cause| cause.health.is_problem()) {
        chain.health = chain.health.max(Health::Notice);
        chain.causes.push(failed.at_most(Health::Notice));
    }
}

fn owner<'w>(engine: &Engine<'w>, object: &Object) -> Option<&'w Object> {
    let labels = object.metadata().labels();
    engine.world.find(APP, labels.get(NAMESPACE_LABEL)?, labels.get(NAME_LABEL)?)
}

fn command(engine: &Engine<'_>, app: &Object, verb: &str) -> String {
    engine.command(app.namespace(), format!("app {verb} {}", shell_word(app.name())))
}

/// Abbreviates a commit's hash, but not a chart's version.
fn short(revision: &str) -> &str {
    let is_hash = revision.len() >= 40 && revision.bytes().all(|byte| byte.is_ascii_hexdigit());
    revision.get(..7).filter(|_| is_hash).unwrap_or(revision)
}
