//! Follows the new replicas of a wave while their Deployments are held, and lets all go on once each has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use canary::Report;
use diagnose::Key;
use futures::FutureExt as _;
use tokio::time::{Instant, timeout};

use super::{Look, Target, Verifier, exit_line, now};
use crate::canaries::{Canary, OUTAGE_LAG, Replicas};
use crate::error::{self, Error, Result};
use crate::objects::Objects;
use crate::plan::Plan;
use crate::progress::{Container, Progress};
use crate::regressions::Before;
use crate::route_errors;
use crate::workload::{Workload, metadata};

/// How often the proxies' counts are read.
pub(super) const POLL: Duration = Duration::from_millis(250);
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the counts go to the run's status, and to its log.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// The most of the settling time that a new replica gets. The rest follows the rollout.
const MAX_QUIET: Duration = Duration::from_secs(60);
/// What it gets if more follows the rollout: enough to see whether there is traffic.
const BRIEF: Duration = Duration::from_secs(2);
/// The most time that the comparison adds to a wave's timeout.
const MAX_MEASURED: Duration = Duration::from_secs(180);

/// The canaries of the current wave, and what the settling time needs to know of all.
#[derive(Default)]
pub struct Canaries {
    /// Whether only the settling time follows this wave, so that it can begin with the new replicas.
    is_last: bool,
    /// The Deployments that were applied with a hold, each with its title, UID and generation.
    tried: BTreeMap<Key, (String, String, i64)>,
    /// Those that their controller holds.
    held: BTreeMap<Key, Canary>,
    passed: BTreeSet<Key>,
    /// For how long all new replicas have been ready. The wave's timeout does not count that.
    measured: Duration,
    /// Since when every workload of the wave has been ready, or its new replica has.
    calm_since: Option<Instant>,
    /// The containers that ran then, whose later crashes count.
    watched: BTreeSet<String>,
    /// The settling time that earlier waves have used.
    spent: Duration,
    /// The Deployments that have passed with requests, and whether their old version failed many.
    compared: BTreeMap<Key, bool>,
    observed: Option<Instant>,
    polled: Option<Instant>,
    shown: Option<Instant>,
    logged: Option<Instant>,
    warned: BTreeSet<String>,
}

impl Canaries {
    /// Forgets the wave before.
    pub fn start_wave(&mut self, is_last: bool) {
        *self = Self { is_last, spent: self.spent, compared: std::mem::take(&mut self.compared), ..Self::default() };
    }

    /// Adds a Deployment that was applied with a hold.
    pub fn add(&mut self, target: &Target<'_>) {
        self.tried.insert(target.key.clone(), (target.object.title.clone(), target.uid.clone(), target.generation));
    }

    pub(super) fn targets<'p>(&self, plan: &'p Plan) -> Vec<Target<'p>> {
        let target = |(key, (title, uid, generation)): (&Key, &(String, String, i64))| {
            let object = plan.objects.iter().find(|object| object.title == *title)?;
            Some(Target { object, key: key.clone(), uid: uid.clone(), generation: *generation })
        };
        self.tried.iter().filter_map(target).collect()
    }

    pub fn measured(&self) -> Duration {
        self.measured.min(MAX_MEASURED)
    }

    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn holds(&self, workload: &Key) -> bool {
        self.held.contains_key(workload)
    }

    /// Whether the workload is held, and has nothing more to start.
    pub(super) fn is_available(&self, workload: &Key) -> bool {
        self.held.get(workload).is_some_and(|canary| canary.replicas.is_available)
    }

    /// Whether the settling time has begun while the Deployments are held.
    pub(super) fn is_settling(&self) -> bool {
        self.is_holding() && self.calm_since.is_some()
    }

    pub(super) fn is_watched(&self, container: &str) -> bool {
        self.watched.contains(container)
    }

    /// Whether errors that the Ingress reports say nothing about the release: the old version had them too, and either
    /// they began before the release, or nothing else in it can have caused them.
    pub(super) fn explains_errors(&self, before: &Before) -> bool {
        let are_compared = |backends: &BTreeSet<Key>| backends.iter().all(|key| self.compared.contains_key(key));
        let is_outage = before.had_route_errors || before.backends.as_ref().is_some_and(are_compared);
        self.is_holding() || (is_outage && self.compared.values().any(|has_failed| *has_failed))
    }

    /// What remains of the settling time. A fifth always follows the rollout, for what shows only without old Pods.
    pub(super) fn remaining(&self, settle: Duration) -> Duration {
        let calm = self.calm_since.filter(|_| self.is_last && !self.passed.is_empty());
        settle.saturating_sub(self.spent + calm.map_or(Duration::ZERO, |since| since.elapsed())).max(settle / 5)
    }

    /// How long a new replica must have been available.
    fn quiet(&self, settle: Duration) -> Duration {
        match self.is_last {
            _ if self.held.values().any(Canary::is_a_fix) => Duration::ZERO,
            true => (settle * 4 / 5).saturating_sub(self.spent).clamp(2 * POLL, MAX_QUIET),
            false => (settle / 5).clamp(2 * POLL, BRIEF),
        }
    }
}

/// Whether `interval` has passed since `last`, which is then now.
fn is_due(last: &mut Option<Instant>, interval: Duration) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

impl Verifier<'_> {
    /// Reads the state of the held Deployments from the watches. Returns whether their controller has seen them all.
    pub(super) fn observe_canaries(&mut self, tried: &[&Target<'_>]) -> bool {
        let elapsed = self.canaries.observed.replace(Instant::now()).map_or(Duration::ZERO, |last| last.elapsed());
        let mut are_known = true;
        for target in tried {
            let world = self.observer.world(&target.key.namespace);
            let live = world.get(&target.key).filter(|live| {
                metadata(live).generation() >= Some(target.generation) && Workload::of(live).is_observed()
            });
            are_known &= live.is_some();
            match live.map(|live| Replicas::of(world, live, now())) {
                Some(Some(replicas)) => {
                    let canary = self.canaries.held.entry(target.key.clone());
                    canary.or_insert_with(|| Canary::new(replicas.clone())).observe(replicas, elapsed);
                }
                Some(None) => drop(self.canaries.held.remove(&target.key)),
                None => {}
            }
        }
        if self.canaries.is_holding() && self.canaries.held.values().all(|canary| canary.replicas.is_ready) {
            self.canaries.measured += elapsed;
        }
        are_known
    }

    /// Fails if a new replica is worse than the old ones, and ends the hold if all have passed.
    pub(super) async fn judge_canaries(
        &mut self,
        objects: &Objects<'_>,
        plan: &Plan,
        tried: &[&Target<'_>],
        are_known: bool,
    ) -> Result<()> {
        if tried.is_empty() {
            return Ok(());
        }
        let has_served = self.canaries.held.values().any(|canary| !canary.ready_time.is_zero());
        if has_served && is_due(&mut self.canaries.polled, POLL) {
            self.poll().await;
        }
        for target in tried {
            if let Some(fault) = self.canaries.held.get(&target.key).and_then(Canary::fault) {
                self.cx.log.canary(&format!("{} was stopped at one new replica: {fault}", target.object.title));
                let look = self.look(target);
                if let Some(container) = look.containers.iter().find(|container| container.is_running) {
                    self.show_log(plan, container, true).await;
                }
                return Err(Error::revision(format!("{}: {fault}", target.object.title)));
            }
        }
        let quiet = self.canaries.quiet(self.cx.settle());
        // A replica without room may need that of another Deployment's rollout, so nothing waits for it.
        let lacks_room =
            |target: &&Target| self.canaries.held.get(&target.key).is_some_and(|it| it.replicas.lacks_room);
        let placed: Vec<&Target> = tried.iter().copied().filter(|target| !lacks_room(target)).collect();
        let has_passed = |target: &&Target| self.canaries.held.get(&target.key).is_none_or(|it| it.has_passed(quiet));
        // A canceled run goes on while one of its Jobs runs, but must not replace more Pods.
        let may_pass = are_known && !self.cx.cancel.is_cancelled();
        let have_passed = may_pass && !placed.is_empty() && placed.iter().all(has_passed);
        let is_examined = |target: &&Target| {
            self.canaries.held.get(&target.key).is_some_and(|it| it.replicas.is_available && !it.replicas.has_outage)
        };
        let examined: Vec<&Target> = tried.iter().copied().filter(is_examined).collect();
        if have_passed || self.has_problem(&examined) {
            self.diagnose(objects, plan, &examined, false).await?;
        }
        self.show_canaries(if have_passed { &placed } else { tried }, have_passed);
        if have_passed {
            if !self.canaries.is_last && placed.iter().any(|target| self.canaries.holds(&target.key)) {
                self.canaries.spent += quiet;
            }
            for target in placed {
                objects.release(plan, target.object).boxed().await?;
                let Some(Canary { counts, .. }) = self.canaries.held.remove(&target.key) else { continue };
                self.canaries.passed.insert(target.key.clone());
                if counts.new.requests() > 0 {
                    let has_failed = route_errors::are_frequent(counts.old.failures, counts.old.requests());
                    self.canaries.compared.insert(target.key.clone(), has_failed);
                }
            }
        }
        Ok(())
    }

    /// Starts the settling time when every workload is ready, or its new replica is.
    pub(super) fn note_calm(&mut self, workloads: &[&Target<'_>]) {
        let Canaries { held, passed, calm_since, .. } = &self.canaries;
        if !workloads.iter().any(|target| held.contains_key(&target.key) || passed.contains(&target.key)) {
            return;
        }
        let is_calm = workloads.iter().all(|target| match held.get(&target.key) {
            Some(canary) => canary.replicas.is_available,
            None => passed.contains(&target.key) || self.look(target).progress == Progress::Done,
        });
        if is_calm && calm_since.is_none() {
            let crashes = self.crashes(workloads);
            self.canaries.watched = crashes.keys().cloned().collect();
            self.excused.extend(crashes);
            self.canaries.calm_since = Some(Instant::now());
        } else if !is_calm && calm_since.is_some() {
            self.canaries.calm_since = Some(Instant::now());
        }
    }

    /// Whether a crash of the new replica is not yet certain to be its own, because the old ones may be about to crash.
    pub(super) fn doubts_crash(&mut self, target: &Target<'_>, is_crashed: bool) -> bool {
        let Some(canary) = self.canaries.held.get_mut(&target.key) else { return false };
        let is_doubtful = is_crashed && !canary.ready_time.is_zero();
        canary.crashed = is_doubtful.then(|| canary.crashed.unwrap_or_else(Instant::now));
        canary.crashed.is_some_and(|since| since.elapsed() < OUTAGE_LAG)
    }

    /// Whether the old Pods are down too, so that the new one's crashes say nothing about the release.
    pub(super) async fn shares_outage(&mut self, plan: &Plan, target: &Target<'_>, look: &Look) -> bool {
        let has_outage = self.canaries.held.get(&target.key).is_some_and(|canary| canary.replicas.has_outage);
        let crashed: Option<&Container> = look.containers.iter().find(|container| container.crashes > 0);
        if let Some(container) = crashed.filter(|_| has_outage)
            && self.canaries.warned.insert(target.object.title.clone())
        {
            let cause = exit_line(container, &self.log_of(plan, container, false).await.unwrap_or_default());
            let title = &target.object.title;
            self.cx.log.warn(&format!("{title}: {cause}; the old Pods are down too, so the run waits for a recovery"));
        }
        has_outage
    }

    /// Reads the counts. A cluster or an account that can never provide them leaves the verdict to the Pods' state.
    async fn poll(&mut self) {
        let namespaces: BTreeSet<String> = self.canaries.held.keys().map(|key| key.namespace.clone()).collect();
        for namespace in namespaces {
            let (report, is_complete, problem) =
                match timeout(POLL_TIMEOUT, diagnose_fetch::canaries(self.cx.client, &namespace)).await {
                    Ok(Ok(report)) if report.missing.is_empty() => (report, true, None),
                    Ok(Ok(report)) => {
                        let problem = format!("no response from node {}", report.missing.join(", "));
                        (report, false, Some(problem))
                    }
                    Ok(Err(error)) => {
                        let is_final = matches!(error::code(&error), Some(400 | 403 | 404));
                        (Report::default(), is_final, Some(error::message(&error)))
                    }
                    Err(_) => (Report::default(), false, Some("the API server did not respond".to_owned())),
                };
            let mut passes_without = false;
            for (_, canary) in self.canaries.held.iter_mut().filter(|(key, _)| key.namespace == namespace) {
                canary.judge(report.canaries.get(&canary.replicas.id), is_complete);
                passes_without |= canary.has_passed(Duration::ZERO);
            }
            if let Some(problem) = problem.filter(|_| passes_without && self.canaries.warned.insert(namespace)) {
                self.cx
                    .log
                    .warn(&format!("the new replicas are judged without all of the Ingress's counts: {problem}"));
            }
        }
    }

    fn show_canaries(&mut self, tried: &[&Target<'_>], have_passed: bool) {
        let Canaries { held, shown, logged, .. } = &mut self.canaries;
        if held.is_empty() || !(is_due(shown, STATUS_INTERVAL) || have_passed) {
            return;
        }
        let line = |target: &&Target<'_>| {
            let (title, canary) = (&target.object.title, held.get(&target.key)?);
            Some(match canary.replicas.is_ready {
                _ if have_passed => format!("{title} passed with one new replica: {}", canary.summary()),
                true => format!("{title} runs one new replica first: {}", canary.summary()),
                false => format!("{title} runs one new replica first: it is not ready"),
            })
        };
        let lines: Vec<String> = tried.iter().filter_map(line).collect();
        self.cx.log.canary(&lines.join("; "));
        if is_due(logged, LOG_INTERVAL) || have_passed {
            for (target, line) in tried.iter().filter(|target| held.contains_key(&target.key)).zip(lines) {
                if self.reported.insert(target.key.clone(), line.clone()).is_none_or(|before| before != line) {
                    self.cx.line(&line);
                }
            }
        }
    }
}
