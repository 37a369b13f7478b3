//! Runs one scenario: performs its steps, waits for the objects to settle, and collects facts and violations.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::canary::Canary;
use crate::facts::{self, Facts};
use crate::faults::{Faults, MAX_HOLD, MIN_TERM};
use crate::invariants::{Checker, Segment, pending_that_fits};
use crate::known::Known;
use crate::mock::WEBHOOK_LABEL;
use crate::object::{Kind, Object as _};
use crate::record::Record;
use crate::step::{Action, Placement, Scenario, Then};
use crate::world::{MAX_CHANGES, Scope, State};
use crate::{act, kubelet, situations};

/// Upstream has settled when nothing has changed for this long. Its Job controller batches events for a second.
const UPSTREAM_QUIET: Duration = Duration::from_secs(3);
/// A replay goes on when the facts match and nothing has changed for this long. Creation times have whole seconds and
/// decide the order of ReplicaSets, so it is over a second.
const REPLAY_QUIET: Duration = Duration::from_millis(1100);
/// The longest wait after a step.
const TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How a replay compares.
#[derive(Clone, Copy)]
pub struct Replay<'a> {
    pub known: &'a Known,
    /// How long the facts of a checkpoint may differ without any change before the replay fails.
    pub timeout: Duration,
    /// What the controller manager and the scheduler must withstand.
    pub faults: Option<Faults>,
}

impl Replay<'_> {
    /// A lagging watch must catch up before the next step. Otherwise upstream too could choose differently.
    fn quiet(&self) -> Duration {
        REPLAY_QUIET + self.faults.map_or(Duration::ZERO, |_| MAX_HOLD)
    }
}

/// What to do with a scenario.
#[derive(Clone, Copy)]
pub enum Job<'a> {
    Record(&'a Scenario, &'a Canary),
    Replay(&'a Record, Replay<'a>),
}

impl Job<'_> {
    pub fn scenario(&self) -> &Scenario {
        match self {
            Self::Record(scenario, _) => scenario,
            Self::Replay(record, _) => &record.scenario,
        }
    }
}

/// The result of a run.
#[derive(Default)]
pub struct Outcome {
    /// The facts at each checkpoint that was passed.
    pub checkpoints: Vec<Facts>,
    /// The index of the last step that was started.
    pub step: usize,
    /// How the facts differ from the record's after that step.
    pub differences: Vec<String>,
    pub violations: BTreeSet<String>,
    /// Whether a known difference has ended the replay.
    pub has_diverged: bool,
    /// Why the run could not go on.
    pub error: Option<String>,
    /// The step in which the scheduler bound each Pod, by `NAMESPACE/NAME`.
    pub bound_in: HashMap<String, usize>,
    /// The writes after which a leader died.
    pub last_writes: Vec<String>,
}

impl Outcome {
    /// Whether it matched its record and kept all invariants.
    pub fn is_clean(&self) -> bool {
        self.differences.is_empty() && self.violations.is_empty() && self.error.is_none()
    }

    /// What went wrong in `scenario`, for a person to read.
    pub fn describe(&self, scenario: &Scenario) -> String {
        let step = scenario.steps.get(self.step).map(|step| json!(step).to_string()).unwrap_or_default();
        let head = format!("{}, step {}: {step:.300}", scenario.header.name, self.step + 1);
        let death = self.last_writes.last().map(|write| format!("the last leader died after {write}"));
        let details = self.violations.iter().chain(&self.error).chain(&self.differences).chain(&death);
        details.fold(head, |text, line| format!("{text}\n    {line}"))
    }
}

/// Runs `job` in the namespace of `scope`, which it creates.
pub async fn run(scope: &Scope, job: Job<'_>) -> Outcome {
    let mut outcome = Outcome::default();
    let result = tokio::select! {
        result = steps(scope, job, &mut outcome) => result,
        result = kubelet::run(scope) => result,
    };
    outcome.error = result.err().map(|error| format!("{error:#}")).or(outcome.error);
    outcome.last_writes = std::mem::take(&mut scope.state.lock().last_writes);
    let bound_in = std::mem::take(&mut scope.state.lock().bound_in).into_iter();
    outcome.bound_in = bound_in.map(|(pod, step)| (format!("{}/{pod}", scope.namespace), step)).collect();
    outcome
}

async fn steps(scope: &Scope, job: Job<'_>, outcome: &mut Outcome) -> Result<()> {
    let scenario = job.scenario();
    create_namespace(scope, scenario.steps.iter().any(|step| matches!(step.action, Action::Webhook(_)))).await?;
    let kills = matches!(job, Job::Replay(_, Replay { faults: Some(Faults { kills: true, .. }), .. }));
    let (mut checker, mut first) = (Checker::with_restarts(kills.then_some(MIN_TERM)), 0);
    for (index, step) in scenario.steps.iter().enumerate() {
        (outcome.step, scope.state.lock().step) = (index, index);
        let codes = act::perform(scope, &step.action, scenario.header.placement).await?;
        scope.has_work.notify_one();
        match step.then {
            Then::Race(milliseconds) => {
                wait_until_observed(scope, &step.action).await?;
                sleep(Duration::from_millis(milliseconds)).await;
            }
            Then::Wait(seconds) | Then::Settle(seconds) => sleep(Duration::from_secs(seconds)).await,
        }
        if matches!(step.then, Then::Settle(_)) {
            scope.state.lock().waiting_since = Some(Instant::now());
            let settled = settle(scope, job, &codes, outcome).await;
            scope.state.lock().waiting_since = None;
            settled?;
        }
        if matches!(step.then, Then::Settle(_)) || index + 1 == scenario.steps.len() {
            let steps = &scenario.steps[first..=index];
            let is_disrupted = steps.iter().any(|step| step.action.is_disruptive());
            let changes = std::mem::take(&mut scope.state.lock().changes);
            ensure!(changes.len() <= MAX_CHANGES, "more than {MAX_CHANGES} changes since the last checkpoint");
            outcome.violations.extend(checker.check(Segment { changes, steps: steps.len(), is_disrupted }));
            first = index + 1;
        }
        if matches!(job, Job::Replay(..)) && (outcome.has_diverged || !outcome.is_clean()) {
            break;
        }
    }
    Ok(())
}

/// Returns when Pods can be created in it.
pub async fn create_namespace(scope: &Scope, has_webhook: bool) -> Result<()> {
    let metadata = json!({"name": scope.namespace, "labels": {WEBHOOK_LABEL: has_webhook.to_string()}});
    scope
        .api
        .post("/api/v1/namespaces", &json!({"metadata": metadata}))
        .await?
        .json()
        .context("create the namespace")?;
    let (account, start) = (format!("/api/v1/namespaces/{}/serviceaccounts/default", scope.namespace), Instant::now());
    while scope.api.get(&account).await?.code != 200 {
        ensure!(start.elapsed() < TIMEOUT, "the namespace has no service account after {TIMEOUT:?}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Without this wait, whether a controller sees each of two changes would be a free choice.
async fn wait_until_observed(scope: &Scope, action: &Action) -> Result<()> {
    let (kind, name) = match action {
        Action::Patch { kind, name, .. } => (*kind, name),
        Action::Undo(name) => (Kind::Deployment, name),
        _ => return Ok(()),
    };
    let Ok(written) = scope.api.get(&scope.path(kind, name)).await?.json() else { return Ok(()) };
    let is_observed = |state: &State| {
        let object = state.objects.get(kind, name);
        object.is_none_or(|object| object.revision() >= written.revision() && facts::is_observed(object))
    };
    let start = Instant::now();
    while !is_observed(&scope.state.lock()) {
        ensure!(start.elapsed() < TIMEOUT, "the change is not observed after {TIMEOUT:?}");
        sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

async fn settle(scope: &Scope, job: Job<'_>, codes: &[u16], outcome: &mut Outcome) -> Result<()> {
    let (start, scenario) = (Instant::now(), job.scenario());
    scope.state.lock().last_activity = Some(start);
    let facts = match job {
        Job::Record(_, canary) => {
            if scenario.needs_nudges() {
                for _ in 0..2 {
                    wait_until_quiet(scope, REPLAY_QUIET, start + TIMEOUT).await;
                    act::nudge(scope).await?;
                }
            }
            let has_caught_up = || scope.state.lock().last_activity.is_some_and(|last| canary.has_caught_up(last));
            while !(wait_until_quiet(scope, UPSTREAM_QUIET, start + TIMEOUT).await && has_caught_up()) {
                ensure!(start.elapsed() < TIMEOUT, "the objects have not settled after {TIMEOUT:?}");
                sleep(POLL_INTERVAL).await;
            }
            outcome.violations.extend(stuck_pod(&scope.state.lock()));
            current(scope, scenario.header.placement, codes)
        }
        Job::Replay(record, replay) => loop {
            let expected = record.checkpoints.get(outcome.checkpoints.len()).context("the record lacks its facts")?;
            let is_quiet = wait_until_quiet(scope, replay.quiet(), start + TIMEOUT).await;
            let mut facts = current(scope, scenario.header.placement, codes);
            if !replay.known.differences(expected, &facts).is_empty() {
                facts.extend(situations::changed_since_recording(&scope.state.lock().objects));
            }
            let (differences, stuck) = (replay.known.differences(expected, &facts), stuck_pod(&scope.state.lock()));
            if is_quiet && differences.is_empty() && stuck.is_none() {
                outcome.has_diverged = replay.known.have_diverged(expected, &facts);
                break facts;
            }
            let is_stuck = scope.state.lock().last_activity.is_some_and(|last| last.elapsed() >= replay.timeout);
            if is_stuck || start.elapsed() >= TIMEOUT {
                outcome.error = (!is_stuck).then(|| format!("the objects still change after {TIMEOUT:?}"));
                outcome.differences = differences;
                outcome.violations.extend(stuck);
                return Ok(());
            }
            sleep(REPLAY_QUIET / 2).await;
        },
    };
    outcome.checkpoints.push(facts);
    Ok(())
}

fn stuck_pod(state: &State) -> Option<String> {
    let is_refused = state.rules.iter().any(|rule| rule.write == "CREATE pods/binding");
    pending_that_fits(&state.objects).filter(|_| !is_refused)
}

fn current(scope: &Scope, placement: Placement, codes: &[u16]) -> Facts {
    let mut facts = facts::facts(&scope.state.lock().objects, placement, &scope.namespace);
    facts.extend(codes.iter().filter(|code| **code >= 300).map(|code| format!("The request fails with {code}")));
    facts
}

/// Returns whether nothing has changed for `quiet`, at `deadline` at the latest.
async fn wait_until_quiet(scope: &Scope, quiet: Duration, deadline: Instant) -> bool {
    loop {
        let left = {
            let mut state = scope.state.lock();
            let left = state.last_activity.map_or(Duration::ZERO, |last| quiet.saturating_sub(last.elapsed()));
            if left.is_zero() && kubelet::is_idle(&mut state) {
                return true;
            }
            left
        };
        if Instant::now() >= deadline {
            return false;
        }
        sleep(left.max(POLL_INTERVAL)).await;
    }
}
