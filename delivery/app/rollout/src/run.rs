//! The steps of one run, from a release to its outcome. Each is recorded before the next depends on it.

mod adoption;
mod canceling;
mod failure;
mod hook_start;
mod pruning;

use std::time::Duration;

use app::{Failure, Fault, Release, Step};
use futures::FutureExt as _;
use futures::future::OptionFuture;

use self::canceling::WriteLock;
use crate::baseline::has_values;
use crate::error::{Error, Result};
use crate::hooks::Phase;
use crate::objects::{Mode, Objects};
use crate::plan::{Object, Plan, hash};
use crate::regressions::{self, Before};
use crate::safeguards::Safeguard;
use crate::storage::{Attempt, Entry, LastResult, Stage, Storage, Stored};
use crate::verify::{Options, Target, Verifier};
use crate::workload::metadata;
use crate::{Context, Outcome, canaries, checks, mistakes, published, rights, route_errors, sleep};

/// How many tolerated problems the state keeps.
const MAX_PROBLEMS: usize = 200;
/// How long a rollout may stall before it is assumed to wait for a chart's post hooks.
const MAX_STALL: Duration = Duration::from_secs(20);
/// What every rollback writes to the log.
pub const MIGRATIONS_NOTE: &str = "a rollback does not undo migrations or other changes to data";

/// Deploys a release. `run` identifies this attempt: a second call with the same one goes on where the first stopped,
/// or returns its outcome.
pub async fn deploy(cx: Context<'_>, run: &str, release: Release) -> Outcome {
    execute(cx, run, Start::New(release)).await.unwrap_or(Outcome::Canceled)
}

/// As [`deploy`], with the release that `run` has stored. `None` if it has stored none.
pub async fn resume(cx: Context<'_>, run: &str) -> Option<Outcome> {
    execute(cx, run, Start::Resume).await
}

/// Deploys the stored good release whose revision starts with `revision`, or else the one before what is applied. Of
/// its hooks only those for rollbacks run, and `spec.checks` do not.
pub async fn rollback(cx: Context<'_>, run: &str, revision: Option<&str>) -> Outcome {
    execute(cx, run, Start::Earlier(revision)).await.unwrap_or(Outcome::Canceled)
}

/// Applies the last good release again if a run that did not finish has left changes, and rollbacks are on. Returns
/// whether it did. It also deletes that run's hooks that have not started, and what was created for its hooks.
///
/// # Errors
/// The release could not be applied or did not become ready, or the call was canceled.
pub async fn restore(cx: Context<'_>) -> std::result::Result<bool, Failure> {
    let restore = async {
        let storage = Storage::load(cx.client, cx.id).await?;
        let id = storage.state.attempt.as_ref().map(|attempt| attempt.run.clone()).unwrap_or_default();
        let mut run = Run::new(cx, &id, storage);
        if run.undo_preparations().boxed().await? {
            run.storage.save().await?;
        }
        let is_needed = run.storage.state.is_dirty && run.may_roll_back();
        if is_needed {
            run.roll_back().await?;
        }
        Ok::<bool, Error>(is_needed)
    };
    let result = cx.cancel.run_until_cancelled(restore.boxed()).await;
    result.unwrap_or_else(|| Err(Error::environment("canceled"))).map_err(|error| error.at(Step::Rollback))
}

enum Start<'a> {
    New(Release),
    Resume,
    Earlier(Option<&'a str>),
}

/// `None` only for [`Start::Resume`].
async fn execute(cx: Context<'_>, id: &str, start: Start<'_>) -> Option<Outcome> {
    let writes = WriteLock::default();
    let execute = async {
        let mut run = match Storage::load(cx.client, cx.id).await {
            Ok(storage) => Run { writes: writes.clone(), ..Run::new(cx, id, storage) },
            Err(error) => return Some(Outcome::Failed(error.at(Step::Apply))),
        };
        Some(match run.execute(start).await? {
            Outcome::Failed(failure) if failure.fault == Fault::Environment && run.storage.is_superseded => {
                Outcome::Superseded(failure)
            }
            outcome => outcome,
        })
    };
    canceling::supervise(cx, id, &writes, execute.boxed()).await
}

struct Run<'a> {
    cx: Context<'a>,
    id: &'a str,
    storage: Storage,
    objects: Objects<'a>,
    verifier: Verifier<'a>,
    /// The step that a failure belongs to.
    step: Step,
    /// The last step that the log was told of.
    announced: Option<Step>,
    writes: WriteLock,
}

impl<'a> Run<'a> {
    fn new(cx: Context<'a>, id: &'a str, storage: Storage) -> Self {
        let (objects, verifier) = (Objects::new(cx.client, cx.id, cx.timeout()), Verifier::new(cx, Options::default()));
        objects.dropped.lock().clone_from(&storage.state.dropped);
        Self { cx, id, storage, objects, verifier, step: Step::Apply, announced: None, writes: WriteLock::default() }
    }

    fn attempt(&mut self) -> Option<&mut Attempt> {
        self.storage.state.attempt.as_mut().filter(|attempt| attempt.run == self.id)
    }

    fn enter(&mut self, step: Step) {
        self.step = step;
        if self.announced.replace(step) != Some(step) {
            self.cx.log.step(step);
        }
    }

    async fn set_stage(&mut self, stage: Stage) -> Result<()> {
        if let Some(attempt) = self.attempt() {
            attempt.stage = stage;
        }
        self.storage.state.dropped.clone_from(&self.objects.dropped.lock());
        self.storage.save().await
    }

    fn has_passed(&mut self, token: &str) -> bool {
        self.attempt().is_some_and(|attempt| attempt.passed.iter().any(|passed| passed == token))
    }

    async fn pass(&mut self, token: &str) -> Result<()> {
        if let Some(attempt) = self.attempt() {
            attempt.passed.push(token.to_owned());
        }
        self.storage.save().await
    }

    async fn execute(&mut self, start: Start<'_>) -> Option<Outcome> {
        let release = match self.begin(start).await {
            Ok(release) => release,
            Err(error) => return Some(Outcome::Failed(error.at(self.step))),
        };
        let stage = self.attempt()?.stage.clone();
        let plan = release.as_ref().map(|release| Plan::new(self.cx.id, &release.objects, self.id));
        let valid = plan.as_ref().and_then(|plan| plan.as_ref().ok());
        let result = match stage {
            Stage::Done(outcome) => Ok(outcome),
            Stage::Failing(failure) => self.fail(valid, failure).await,
            Stage::Running => {
                let result = match (&release, &plan) {
                    (Some(release), Some(Ok(plan))) => self.roll_out(release, plan).boxed().await,
                    (_, Some(Err(error))) => Err(error.clone().at(Step::Render)),
                    _ => return None,
                };
                match result {
                    Ok(()) => Ok(Outcome::Live),
                    Err(failure) if failure.fault == Fault::Environment => {
                        return Some(Outcome::Failed(failure));
                    }
                    Err(failure) => self.fail(valid, failure).await,
                }
            }
        };
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => return Some(Outcome::Failed(error.at(self.step))),
        };
        if let Err(error) = self.clean_up(valid, &outcome).await {
            self.cx.line(&format!("warning: {error}"));
        }
        Some(outcome)
    }

    /// Records the run if it is new, and returns its release.
    async fn begin(&mut self, start: Start<'_>) -> Result<Option<Release>> {
        if let Some(attempt) = self.attempt().cloned() {
            let release = self.storage.read(&attempt.release).await?;
            // Without a release, the first call was interrupted before it had stored that.
            if release.is_some() || !matches!(attempt.stage, Stage::Running) {
                return Ok(release);
            }
        }
        match start {
            Start::Resume => Ok(None),
            Start::New(mut release) => {
                self.storage.state.add_config_hashes(self.cx, &mut release.objects);
                self.storage.begin(self.id, &release).await.map(|()| Some(release))
            }
            Start::Earlier(revision) => {
                self.step = Step::Rollback;
                let stored = self.choose(revision)?;
                let release = self.storage.require(&stored).await?;
                let state = &mut self.storage.state;
                // The user also rejects the release that this rollback has interrupted.
                let is_interrupted = |it: &&Attempt| !it.is_manual_rollback && matches!(it.stage, Stage::Running);
                if let Some(attempt) = state.attempt.as_ref().filter(is_interrupted) {
                    state.last_result = Some(LastResult { release: attempt.release.clone(), failure: None });
                }
                self.storage.begin_stored(self.id, stored, true).await.map(|()| Some(release))
            }
        }
    }

    fn choose(&self, revision: Option<&str>) -> Result<Stored> {
        let (state, app) = (&self.storage.state, self.cx.id);
        let Some(prefix) = revision else {
            let earlier = state.good.get(usize::from(!state.is_dirty)).cloned();
            return earlier.ok_or_else(|| Error::revision(format!("App {app} has no earlier good release")));
        };
        let exact = state.good.iter().find(|good| good.revision.id == prefix);
        let mut matches = state.good.iter().filter(|good| good.matches(prefix));
        match exact.or(matches.next()) {
            Some(found) if exact.is_some() || matches.all(|it| it.revision.id == found.revision.id) => {
                Ok(found.clone())
            }
            Some(_) => Err(Error::revision(format!("several revisions of App {app} start with {prefix}"))),
            None => {
                let stored: Vec<&str> = state.good.iter().map(|good| short(&good.revision.id)).collect();
                let stored = if stored.is_empty() { "none".to_owned() } else { stored.join(", ") };
                Err(Error::revision(format!("App {app} has no good release {prefix}; it has {stored}")))
            }
        }
    }

    /// Everything up to the moment at which the release is recorded as good.
    async fn roll_out(&mut self, release: &Release, plan: &Plan) -> std::result::Result<(), Failure> {
        let is_manual = self.attempt().is_some_and(|attempt| attempt.is_manual_rollback);
        let last_good = match self.storage.state.good.first() {
            Some(good) => self.storage.read(good).await.map_err(|error| error.at(self.step))?,
            None => None,
        };
        let (cx, checks) = (self.cx, &self.cx.spec.checks);
        if !is_manual && (checks.signed || checks.scan.is_some()) && !self.has_passed("images") {
            checks::before_apply(cx, release, last_good.as_ref()).boxed().await?;
            self.pass("images").await.map_err(|error| error.at(self.step))?;
        }
        let previous = last_good.and_then(|good| Plan::new(cx.id, &good.objects, "").ok());
        let result = self.apply(release, plan, previous.as_ref(), is_manual).await;
        let targets = result.map_err(|error| error.at(self.step))?;
        if !is_manual && (checks.load.is_some() || checks.drill.is_some()) && !self.has_passed("traffic") {
            self.verifier.pause();
            checks::after_rollout(cx, release).boxed().await?;
            self.pass("traffic").await.map_err(|error| error.at(self.step))?;
        }
        self.enter(Step::Verify);
        self.verifier.settle(&self.objects, plan, &targets).await.map_err(|error| error.at(Step::Verify))?;
        self.verifier.pause();
        let served = published::verify(cx, &self.objects, plan, self.frees_ports(plan)).boxed().await;
        served.map_err(|error| error.at(Step::Verify))?;
        self.promote(plan);
        self.set_stage(Stage::Done(Outcome::Live)).await.map_err(|error| error.at(Step::Verify))
    }

    /// Whether an object that is pruned after the release may hold ports of the nodes.
    fn frees_ports(&self, plan: &Plan) -> bool {
        self.storage.state.inventory.iter().any(|entry| {
            let has_ports = entry.key.kind == "Ingress" || entry.key.name.ends_with("-published");
            has_ports && !plan.objects.iter().any(|object| entry.is(&object.key))
        })
    }

    /// Makes the run's release the last good one, in the state that is saved next.
    fn promote(&mut self, plan: &Plan) {
        let Some(attempt) = self.attempt().cloned() else { return };
        self.note_result(None);
        let (spec, state) = (self.cx.spec, &mut self.storage.state);
        if !attempt.is_manual_rollback {
            state.inherited_values.take_if(|_| has_values(spec));
        }
        state.promote(attempt.release);
        state.problems = self.verifier.tolerated.iter().take(MAX_PROBLEMS).cloned().collect();
        for entry in &mut state.inventory {
            let is_applied = plan.objects.iter().chain(&plan.hooks).any(|object| entry.is(&object.key));
            entry.is_adopted &= !is_applied && !entry.is_inherited;
        }
    }

    /// Lets [`crate::repeat`] recognize a later revision with the same objects.
    fn note_result(&mut self, failure: Option<Failure>) {
        if let Some(attempt) = self.attempt().filter(|attempt| !attempt.is_manual_rollback) {
            let release = attempt.release.clone();
            self.storage.state.last_result = Some(LastResult { release, failure });
        }
    }

    /// The dry run, the hooks, the apply and the rollout.
    async fn apply<'p>(
        &mut self,
        release: &Release,
        plan: &'p Plan,
        previous: Option<&Plan>,
        is_manual: bool,
    ) -> Result<Vec<Target<'p>>> {
        if self.storage.state.is_blank() {
            self.adopt(plan).boxed().await?;
        }
        // A mistake in a template must not make every object look removed.
        if plan.objects.is_empty() && !is_manual && self.storage.state.inventory.iter().any(|entry| !entry.is_hook) {
            return Err(Error::revision("the manifests have no objects but hooks; nothing was deleted"));
        }
        let is_first = self.storage.state.good.is_empty();
        let (pre, post, mode) = match (is_manual, is_first && !self.storage.state.is_continued) {
            (true, _) => (Phase::PreRollback, Phase::PostRollback, Mode::Rollback),
            (false, true) => (Phase::PreInstall, Phase::PostInstall, Mode::Deploy { previous }),
            (false, false) => (Phase::PreUpgrade, Phase::PostUpgrade, Mode::Deploy { previous }),
        };
        let (pre_hooks, post_hooks) = (plan.hooks_of(pre), plan.hooks_of(post));
        let sync_hooks = if is_manual { Vec::new() } else { plan.hooks_of(Phase::Sync) };
        self.enter(if pre_hooks.is_empty() { Step::Apply } else { Step::PreHooks });
        plan.notes.iter().for_each(|note| self.cx.line(note));
        for warning in &plan.warnings {
            self.cx.log.warn(&diagnose::clean(&plan.mask(warning)));
        }
        if is_manual {
            self.cx.line(MIGRATIONS_NOTE);
        } else {
            mistakes::warn(self.cx, release, plan).boxed().await;
        }

        self.step = Step::Apply;
        let hooks = [&pre_hooks, &sync_hooks, &post_hooks].into_iter().flatten().copied();
        let all: Vec<&Object> = plan.objects.iter().chain(hooks).collect();
        let adopt = self.cx.spec.adopt;
        // An object of the live release is the App's even if somebody has removed its labels.
        let is_live = |object: &Object| previous.is_some_and(|it| it.objects.iter().any(|old| old.key == object.key));
        // The App's own namespace always exists before it, and is never deleted.
        let is_home = |object: &Object| object.is("", "Namespace") && object.key.name == self.cx.id.namespace;
        let may_adopt = |object: &Object| adopt || is_live(object) || is_home(object);
        let check = self.objects.check(plan, all.clone(), mode, &may_adopt);
        // While a release that has not passed is applied, the problems may be its own.
        let has_baseline = (!is_first || adopt) && !self.storage.state.is_dirty;
        let (client, namespace) = (self.cx.client, self.cx.id.namespace.as_str());
        let before =
            OptionFuture::from(has_baseline.then(|| diagnose_fetch::snapshot(client, Some(namespace), namespace)));
        let recent = jiff::Timestamp::now().as_second() - 60;
        let errors = OptionFuture::from(has_baseline.then(|| route_errors::since(self.cx, plan, recent).boxed()));
        let (entries, before, errors) = futures::future::join3(check, before, errors).await;
        let entries = rights::review(self.cx, &self.objects, &all, entries).boxed().await?;
        published::check(self.cx, plan, self.frees_ports(plan)).boxed().await?;
        self.record(entries);
        let is_unproven = |object: &&Object| {
            let old = previous.and_then(|previous| previous.objects.iter().find(|old| old.key == object.key));
            !old.is_some_and(|old| self.has_probe(old))
        };
        self.verifier.unproven = plan.objects.iter().filter(is_unproven).map(|object| object.title.clone()).collect();
        let state = &self.storage.state;
        let is_removed = |entry: &&Entry| !entry.is_hook && !plan.objects.iter().any(|object| entry.is(&object.key));
        self.verifier.before = Before {
            world: before.and_then(|before| before.ok()).map(|before| before.world).unwrap_or_default(),
            objects: previous.iter().flat_map(|plan| &plan.objects).map(regressions::key).collect(),
            problems: state.problems.clone(),
            removed_kinds: state.inventory.iter().filter(is_removed).map(|entry| entry.key.kind.clone()).collect(),
            had_route_errors: errors.iter().flatten().any(|it| route_errors::are_frequent(it.errors, it.requests)),
            backends: previous.and_then(|previous| regressions::backends(plan, previous)),
        };
        self.verifier.options = Options {
            since: state.attempt.as_ref().map_or(0, |attempt| attempt.started),
            unsticks: state.is_dirty,
            is_strict: !is_first,
            honors_deadlines: true,
            min_timeout: Duration::ZERO,
        };

        // A rollback is urgent, and its release has passed before.
        let has_canaries = !is_manual && (!is_first || adopt);
        let applied = previous.filter(|_| !state.is_dirty);
        let has_later_steps =
            !post_hooks.is_empty() || self.cx.spec.checks.load.is_some() || self.cx.spec.checks.drill.is_some();

        self.end_earlier_tasks(&all).boxed().await?;
        if !pre_hooks.is_empty() {
            self.storage.save().await?;
            // The hooks may need the release's namespaces and kinds.
            for object in plan.objects.iter().filter(|object| object.key.rank() == 0) {
                match self.objects.live(&object.key, &object.version).await {
                    Ok(None) => drop(self.apply_one(plan, object, mode).await?),
                    Err(error) if crate::error::fault(&error) == Fault::Environment => {
                        let cause = crate::error::message(&error);
                        return Err(Error::environment(format!("read {}: {cause}", object.title)));
                    }
                    _ => {}
                }
            }
            self.step = Step::PreHooks;
            self.run_hooks(plan, pre, &pre_hooks).await?;
        }
        // A run that was canceled during its last hook ends here.
        drop(self.lock_writes().await);
        self.enter(Step::Apply);
        self.storage.state.is_dirty = true;
        self.storage.save().await?;
        let mut waves: Vec<i64> = plan.objects.iter().chain(sync_hooks.iter().copied()).map(|it| it.wave).collect();
        waves.sort_unstable();
        waves.dedup();
        let mut targets = Vec::new();
        let final_wave = waves.last().copied();
        // What an earlier wave has only started must be ready by the end of the last.
        let waits_again = plan.objects.iter().any(Object::awaits_only_start);
        for wave in waves {
            let first = if waits_again { 0 } else { targets.len() };
            let writing = self.lock_writes().await;
            self.step = Step::Apply;
            let objects: Vec<&Object> = plan.objects.iter().filter(|object| object.wave == wave).collect();
            if self.cx.spec.prune != Some(false) {
                // Elsewhere, a rollback would not create a deleted workload again.
                let own = objects.iter().filter(|object| object.key.namespace == self.cx.id.namespace);
                self.make_room(plan, &Vec::from_iter(own.copied())).boxed().await?;
            }
            self.verifier.canaries.start_wave(final_wave == Some(wave) && !has_later_steps);
            for object in objects {
                let is_tried = has_canaries && canaries::is_candidate(object, applied);
                if is_tried {
                    self.objects.hold(object, self.id);
                }
                let target = self.apply_one(plan, object, mode).await?;
                target.iter().filter(|_| is_tried).for_each(|target| self.verifier.canaries.add(target));
                targets.extend(target);
            }
            drop(writing);
            self.enter(Step::Rollout);
            let hooks: Vec<&Object> = sync_hooks.iter().copied().filter(|hook| hook.wave == wave).collect();
            self.run_hooks(plan, Phase::Sync, &hooks).await?;
            let awaited = if final_wave == Some(wave) { &post_hooks[..] } else { &[] };
            self.verifier.accepts_started = final_wave != Some(wave);
            let waited = self.wait_for_wave(plan, &targets[first..], post, awaited).boxed().await;
            self.verifier.accepts_started = false;
            waited?;
        }
        if !post_hooks.is_empty() {
            self.enter(Step::PostHooks);
            self.run_hooks(plan, post, &post_hooks).await?;
        }
        Ok(targets)
    }

    /// Waits for `targets`. If they stall, it first runs Helm's among the `hooks` that are due after them.
    async fn wait_for_wave(
        &mut self,
        plan: &Plan,
        targets: &[Target<'_>],
        post: Phase,
        hooks: &[&Object],
    ) -> Result<()> {
        let is_of_helm = |object: &&Object| object.hook.as_ref().is_some_and(|hook| hook.is_of_helm);
        let hooks: Vec<&Object> = hooks.iter().copied().filter(is_of_helm).collect();
        if !hooks.is_empty() {
            loop {
                let measured = self.verifier.canaries.measured();
                let wait = self.verifier.wait(&self.objects, plan, targets);
                match tokio::time::timeout(MAX_STALL.min(self.cx.timeout() / 2), wait).await {
                    Ok(result) => return result,
                    // The comparison of new replicas, which has a limit, is no stall.
                    Err(_) if self.verifier.canaries.measured() > measured => {}
                    Err(_) => break,
                }
            }
            self.cx.line(&format!("the workloads may be waiting for the {} hooks", post.name()));
            self.enter(Step::PostHooks);
            self.run_hooks(plan, post, &hooks).await?;
            self.enter(Step::Rollout);
        }
        self.verifier.wait(&self.objects, plan, targets).await
    }

    /// Whether the workload is applied with a readiness probe.
    fn has_probe(&self, object: &Object) -> bool {
        let is_dropped = |it: &Safeguard| matches!(it, Safeguard::Probe(_)) && self.objects.is_dropped(*it, object);
        let containers = object.workload().spec().template().spec().containers();
        containers.iter().any(|it| it.readiness_probe().is_set()) && !object.safeguards.iter().any(is_dropped)
    }

    /// Adds objects to the inventory. It must be saved before they are applied.
    fn record(&mut self, entries: Vec<Entry>) {
        let inventory = &mut self.storage.state.inventory;
        for entry in entries {
            match inventory.iter_mut().find(|known| known.key.is_same(&entry.key, entry.is_namespaced)) {
                Some(known) => {
                    let is_hook = known.is_hook && entry.is_hook;
                    *known = Entry { is_adopted: known.is_adopted, is_hook, ..entry };
                }
                None => inventory.push(entry),
            }
        }
    }

    async fn apply_one<'p>(&mut self, plan: &Plan, object: &'p Object, mode: Mode<'_>) -> Result<Option<Target<'p>>> {
        let applied = self.objects.apply(plan, object, mode).await?;
        if let Some(change) = applied.change {
            self.cx.line(&format!("{} {change}", object.title));
        }
        let Some(stored) = applied.stored else { return Ok(None) };
        let woken = match mode {
            Mode::Deploy { previous } => sleep::wake(self.cx, object, &stored, previous).boxed().await,
            Mode::Rollback | Mode::Drift | Mode::Hook(_) => None,
        };
        Ok(Some(Target::new(object, metadata(woken.as_ref().unwrap_or(&stored)))))
    }

    /// Runs hooks one after the other, except those that have passed in this run.
    async fn run_hooks(&mut self, plan: &Plan, phase: Phase, hooks: &[&Object]) -> Result<()> {
        let marker = hash(format!("{}/{}", self.id, phase.name()).as_bytes(), 8);
        for (index, &hook) in hooks.iter().enumerate() {
            let token = token(phase, hook);
            if self.has_passed(&token) {
                continue;
            }
            let run = async {
                let stored = self.start_hook(plan, phase, &hooks[index..], &marker).await?;
                let targets = Vec::from_iter(stored.map(|stored| Target::new(hook, metadata(&stored))));
                self.verifier.wait(&self.objects, plan, &targets).await
            };
            if let Err(error) = run.boxed().await {
                if let Some(attempt) = self.attempt().filter(|_| error.fault == Fault::Revision) {
                    attempt.failed_hooks.push(token);
                    self.withdraw_hooks().boxed().await;
                }
                return Err(error);
            }
            self.pass(&token).await?;
        }
        Ok(())
    }

    /// As [`Self::run_hooks`], for a phase that no dry run has covered. A failure is only logged.
    async fn try_hooks(&mut self, plan: &Plan, phase: Phase) {
        let hooks = plan.hooks_of(phase);
        let (adopt, mode) = (self.cx.spec.adopt, Mode::Hook(""));
        let run = async {
            if !hooks.is_empty() {
                let entries = self.objects.check(plan, hooks.clone(), mode, &|_| adopt).await?;
                self.record(entries);
                self.storage.save().await?;
            }
            self.run_hooks(plan, phase, &hooks).await
        };
        if let Err(error) = run.await {
            self.cx.log.warn(&error.message);
        }
    }
}

/// Identifies a hook's run within an attempt.
fn token(phase: Phase, hook: &Object) -> String {
    format!("{} {}", phase.name(), hook.title)
}

/// A commit's hash as Git abbreviates it. Any other revision stays whole.
pub fn short(revision: &str) -> &str {
    // A chart with values from Git has `VERSION@COMMIT`.
    let commit = revision.rsplit('@').next().unwrap_or_default();
    let is_hash = commit.len() >= 40 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_hash { &revision[..revision.len() - commit.len() + 7] } else { revision }
}
