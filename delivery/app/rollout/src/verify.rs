//! Waits for workloads and hooks, watches a finished rollout for the settling time, and names the cause of a failure.

mod canary;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use diagnose::{Cause, Engine, Key, Reason, Style};
use diagnose_fetch::Question;
use tokio::time::Instant;
use util::duration::display;
use views::batch::v1::Job;
use views::core::v1::Pod;
use views::meta::v1::ObjectMeta;

use self::canary::Canaries;
use crate::error::{self, Error, Result};
use crate::objects::{Mode, Objects};
use crate::observer::Observer;
use crate::plan::{Object, Plan};
use crate::progress::{self, Container, End, Progress, WORKLOADS};
use crate::regressions::{self, Before};
use crate::safeguards::Safeguard;
use crate::sleep::Rollouts;
use crate::workload::{Workload, metadata};
use crate::{Context, findings, host_ports, logs, route_errors};

/// Some of `diagnose`'s rules depend on the time alone.
const TICK: Duration = Duration::from_secs(1);
/// The hooks' logs that one run copies.
const MAX_LOGS: usize = 100;
/// The longest wait for the Pods of a Job that has ended. They may have been deleted.
const MAX_LAG: Duration = Duration::from_secs(5);
/// How long a safeguard may block a rollout before it is dropped.
const MAX_BLOCKED: Duration = Duration::from_secs(30);

/// An applied object.
pub struct Target<'p> {
    object: &'p Object,
    key: Key,
    /// The apply's response, by which an older view is recognized.
    uid: String,
    generation: i64,
}

impl<'p> Target<'p> {
    pub fn new(object: &'p Object, stored: ObjectMeta<'_>) -> Self {
        let kind = diagnose::kind_name(object.workload().api_version(), &object.key.kind);
        let key = Key::new(&kind, stored.namespace(), &object.key.name);
        Self { object, key, uid: stored.uid().to_owned(), generation: stored.generation().unwrap_or(0) }
    }

    fn is_workload(&self) -> bool {
        WORKLOADS.contains(&&*self.key.kind)
    }

    /// Whether it runs to an end, and has its own rules for retrying.
    fn is_task(&self) -> bool {
        self.key.kind == "Job" || (self.key.kind == "Pod" && self.object.hook.is_some())
    }
}

/// What one look at a workload found.
struct Look {
    progress: Progress,
    is_missing: bool,
    /// `None` for a kind without replicas, and until the watch shows the applied version.
    replicas: Option<i64>,
    /// The workload, and the ReplicaSet and Pods of its current version.
    own: BTreeSet<Key>,
    containers: Vec<Container>,
}

/// How strict a wait is.
#[derive(Clone, Copy, Default)]
pub struct Options {
    /// Pods that are older than this, in seconds since the epoch, are not blamed for earlier crashes.
    pub since: i64,
    /// Whether an earlier release failed, so that even a Pod that has started is deleted if it blocks a StatefulSet.
    pub unsticks: bool,
    /// Whether a single crash in the settling time fails the release. If not, it starts that time again.
    pub is_strict: bool,
    /// Whether a Deployment's own progress deadline ends the wait too.
    pub honors_deadlines: bool,
    /// The least time that workloads get to become ready, whatever the App's timeout.
    pub min_timeout: Duration,
}

pub struct Verifier<'a> {
    pub options: Options,
    pub before: Before,
    /// The problems that did not fail the settling time.
    pub tolerated: BTreeSet<String>,
    /// The workloads whose default probe may be dropped, because they have never passed a probe.
    pub unproven: BTreeSet<String>,
    /// Whether a wait passes a workload that has only started, if the workload allows that.
    pub accepts_started: bool,
    pub canaries: Canaries,
    /// Since when each safeguard has blocked its workload.
    blocked: BTreeMap<String, Instant>,
    cx: Context<'a>,
    observer: Observer,
    /// The crashes of each container that do not count.
    excused: BTreeMap<String, i64>,
    /// The UIDs of the Jobs and Pods that have finished, and may be gone.
    finished: BTreeSet<String>,
    /// The last line that was logged about each workload.
    reported: BTreeMap<Key, String>,
    /// The runs of each hook's container whose log has been copied.
    copied: BTreeMap<String, i64>,
    /// How each Job's container last failed. A Job can delete its Pods when it gives up.
    failures: BTreeMap<Key, String>,
    /// The problem that the log was last told of.
    obstacle: Option<Reason>,
    rollouts: Rollouts,
}

impl<'a> Verifier<'a> {
    pub fn new(cx: Context<'a>, options: Options) -> Self {
        Self {
            options,
            before: Before::default(),
            tolerated: BTreeSet::new(),
            unproven: BTreeSet::new(),
            accepts_started: false,
            canaries: Canaries::default(),
            blocked: BTreeMap::new(),
            cx,
            observer: Observer::default(),
            excused: BTreeMap::new(),
            finished: BTreeSet::new(),
            reported: BTreeMap::new(),
            copied: BTreeMap::new(),
            failures: BTreeMap::new(),
            obstacle: None,
            rollouts: Rollouts::default(),
        }
    }

    /// Ends the watches, which must not fall behind while nobody reads them.
    pub fn pause(&mut self) {
        self.observer = Observer::default();
    }

    /// Waits up to `limit` for changes in the cluster. Without that, a wait that has passed would pass again.
    pub async fn refresh(&mut self, limit: Duration) {
        self.observer.changed(Instant::now() + limit).await;
    }

    /// Waits until the workloads among `targets` are ready or complete.
    pub async fn wait(&mut self, objects: &Objects<'_>, plan: &Plan, targets: &[Target<'_>]) -> Result<()> {
        let workloads: Vec<&Target> = targets.iter().filter(|target| target.is_workload()).collect();
        // A hook may run while new replicas serve, or wait for their rollouts.
        let tried = self.canaries.targets(plan);
        self.follow(&Vec::from_iter(workloads.iter().copied().chain(&tried))).await?;
        let timeout = self.cx.timeout().max(self.options.min_timeout);
        let deadline = Instant::now() + timeout;
        let measured = self.canaries.measured();
        loop {
            let tried: Vec<&Target> = tried.iter().filter(|target| objects.is_held(target.object)).collect();
            let are_known = self.observe_canaries(&tried);
            let is_strict = self.options.is_strict && self.canaries.is_settling();
            let pending = self.examine(objects, plan, &workloads, is_strict).await?;
            self.note_calm(&workloads);
            self.judge_canaries(objects, plan, &tried, are_known).await?;
            self.report_obstacle(plan, pending.as_ref());
            let Some((target, look)) = pending else { return Ok(()) };
            let deadline = deadline + self.canaries.measured().saturating_sub(measured);
            if Instant::now() >= deadline {
                return Err(self.timed_out(plan, target, &look, &display(timeout)).await);
            }
            let tick = if self.canaries.is_holding() { canary::POLL } else { TICK };
            self.observer.changed(deadline.min(Instant::now() + tick)).await;
        }
    }

    /// Watches all `targets` until they have been free of problems for the settling time.
    pub async fn settle(&mut self, objects: &Objects<'_>, plan: &Plan, targets: &[Target<'_>]) -> Result<()> {
        // A CronJob's last run was of an earlier release.
        let is_examined = |target: &&Target| !target.key.namespace.is_empty() && target.key.kind != "CronJob";
        let all: Vec<&Target> = targets.iter().filter(is_examined).collect();
        let workloads: Vec<&Target> = all.iter().copied().filter(|target| target.is_workload()).collect();
        self.follow(&all).await?;
        let (settle, start) = (self.cx.settle(), Instant::now());
        let (mut end, deadline) = (start + self.canaries.remaining(settle), start + settle + self.cx.timeout());
        let mut crashes = self.crashes(&workloads);
        if self.options.is_strict {
            let unwatched = crashes.iter().filter(|(id, _)| !self.canaries.is_watched(id));
            self.excused.extend(unwatched.map(|(id, count)| (id.clone(), *count)));
        }
        loop {
            let pending = self.examine(objects, plan, &workloads, self.options.is_strict).await?;
            let before = std::mem::replace(&mut crashes, self.crashes(&workloads));
            if crashes.iter().any(|(id, count)| *count > before.get(id).copied().unwrap_or(0)) {
                end = deadline.min(Instant::now() + settle);
            }
            // `diagnose` blames a Pod for an Ingress's errors only after it has served for a while.
            let is_early = (end..start + settle).contains(&Instant::now()) && pending.is_none();
            if is_early && !route_errors::since(self.cx, plan, self.options.since).await.is_empty() {
                end = start + settle;
            }
            let is_over = pending.is_none() && Instant::now() >= end;
            // Asking the nodes and reading custom resources takes requests, so it is done once.
            if is_over || self.has_problem(&all) {
                self.diagnose(objects, plan, &all, is_over).await?;
            }
            match pending {
                None if is_over => return Ok(()),
                Some((target, look)) if Instant::now() >= deadline => {
                    return Err(self.timed_out(plan, target, &look, &display(self.cx.timeout())).await);
                }
                None => self.observer.changed(end.min(Instant::now() + TICK)).await,
                Some(_) => self.observer.changed(Instant::now() + TICK).await,
            }
        }
    }

    async fn follow(&mut self, targets: &[&Target<'_>]) -> Result<()> {
        for target in targets {
            let required: &[&str] = if target.is_workload() { &[target.key.kind.as_str(), "Pod"] } else { &[] };
            self.observer.follow(self.cx.client, &target.key.namespace, required).await?;
        }
        Ok(())
    }

    fn look(&self, target: &Target<'_>) -> Look {
        let world = self.observer.world(&target.key.namespace);
        let own = BTreeSet::from([target.key.clone()]);
        let progress = Progress::Waiting("waiting for its controller".to_owned());
        let mut look = Look { progress, is_missing: true, replicas: None, own, containers: Vec::new() };
        if self.finished.contains(&target.uid) {
            return Look { progress: Progress::Done, is_missing: false, ..look };
        }
        let Some(live) = world.get(&target.key).filter(|live| metadata(live).uid() == target.uid) else {
            return look;
        };
        look.is_missing = false;
        if target.is_workload() && metadata(live).generation().unwrap_or(0) >= target.generation {
            look.progress = progress::of(live, target.object.hook.is_some());
            // Its status can look complete while an old Pod is replaced, or while it is paused.
            if self.canaries.holds(&target.key) {
                look.progress = Progress::Waiting("one new replica runs first".to_owned());
            }
            look.replicas = Workload::of(live).spec().replicas();
            let pods = progress::current_pods(world, live);
            let set = progress::current_set(world, live);
            look.own.extend(pods.iter().copied().chain(set).map(|object| object.key.clone()));
            look.containers = pods.into_iter().flat_map(progress::containers).collect();
        }
        look
    }

    fn crashes(&self, workloads: &[&Target<'_>]) -> BTreeMap<String, i64> {
        let containers = workloads.iter().flat_map(|target| self.look(target).containers);
        containers.map(|container| (container.id, container.crashes)).collect()
    }

    /// Whether a Job of this run has ended, and the Pods' watch does not show the Pods that it counts yet.
    fn is_ahead_of_pods(&self, target: &Target<'_>) -> bool {
        let world = self.observer.world(&target.key.namespace);
        let is_open = target.key.kind == "Job" && !self.finished.contains(&target.uid);
        world.get(&target.key).filter(|job| is_open && metadata(job).uid() == target.uid).is_some_and(|job| {
            let status = Job::of(job).status();
            let counted = status.succeeded().unwrap_or(0) + status.failed().unwrap_or(0);
            let mut pods = progress::current_pods(world, job);
            pods.retain(|pod| Pod::of(pod).is_finished());
            // A Job that expires could vanish meanwhile, and its result with it.
            (target.object.hook.is_some()
                || (!target.object.expires() && progress::created(metadata(job)) >= self.options.since))
                && !matches!(progress::of(job, true), Progress::Waiting(_))
                && counted > pods.len() as i64
        })
    }

    /// Returns a workload that is not done, or fails if one certainly never will be.
    async fn examine<'t, 'p>(
        &mut self,
        objects: &Objects<'_>,
        plan: &Plan,
        workloads: &[&'t Target<'p>],
        is_strict: bool,
    ) -> Result<Option<(&'t Target<'p>, Look)>> {
        let deadline = Instant::now() + MAX_LAG;
        while Instant::now() < deadline && workloads.iter().any(|target| self.is_ahead_of_pods(target)) {
            self.observer.changed(deadline).await;
        }
        let looks: Vec<Look> = workloads.iter().map(|target| self.look(target)).collect();
        let is_starting = |(target, look): (&&Target<'_>, &Look)| {
            look.progress != Progress::Done
                && !self.canaries.is_available(&target.key)
                && look.containers.iter().all(|it| it.crashes == 0 || it.is_ready)
        };
        let starting: Vec<bool> = workloads.iter().zip(&looks).map(is_starting).collect();
        // A program may crash until another one of the release, such as its database, accepts connections.
        let limit = match workloads.len() {
            _ if is_strict => 1,
            1 => 2,
            _ => 3,
        };
        let mut pending = None;
        for (index, (&target, look)) in workloads.iter().zip(looks).enumerate() {
            self.report(target, &look);
            self.check_interruption(target, &look)?;
            if target.is_task() {
                self.copy_logs(plan, target, &look, false).await;
            } else {
                let others_start = !is_strict && starting.iter().enumerate().any(|(at, is)| *is && at != index);
                let is_excused = others_start || self.shares_outage(plan, target, &look).await;
                let crashed = self.crash_loop(&look, limit, is_excused);
                let is_doubted = self.doubts_crash(target, crashed.is_some());
                if let Some(container) = crashed.filter(|_| !is_doubted) {
                    return Err(self.crashed(plan, target, &look, &container).await);
                }
            }
            match look.progress {
                Progress::Done if target.is_task() => {
                    self.finished.insert(target.uid.clone());
                }
                Progress::Done => {}
                Progress::Failed => return Err(self.failed(plan, target, &look).await),
                Progress::Waiting(_) if self.accepts_started && self.has_started(target, &look) => {}
                Progress::Waiting(_) if look.is_missing && is_gone(objects, target).await => {
                    if !target.object.expires() || target.object.hook.is_some() {
                        return Err(Error::environment(format!("{} was deleted meanwhile", target.object.title)));
                    }
                    self.finished.insert(target.uid.clone());
                }
                Progress::Waiting(_) => {
                    self.fail_if_certain(plan, target, &look).await?;
                    let Options { honors_deadlines, since, .. } = self.options;
                    let live = self.observer.world(&target.key.namespace).get(&target.key);
                    if honors_deadlines && live.is_some_and(|live| progress::is_overdue(Workload::of(live), since)) {
                        return Err(self.timed_out(plan, target, &look, "its progress deadline").await);
                    }
                    self.unstick(objects, target).await;
                    self.unblock(objects, plan, target, &look).await?;
                    pending = pending.or(Some((target, look)));
                }
            }
        }
        Ok(pending)
    }

    /// Whether a Compose service runs in all its Pods, and has no old one that its name could still resolve to.
    fn has_started(&self, target: &Target<'_>, look: &Look) -> bool {
        let running = look.containers.iter().filter(|it| it.is_running && it.name == target.key.name).count();
        target.object.awaits_only_start()
            && running as i64 >= look.replicas.unwrap_or(1)
            && self.observer.world(&target.key.namespace).get(&target.key).is_some_and(|live| {
                let status = Workload::of(live).status();
                status.replicas() == status.updated_replicas()
            })
    }

    fn report(&mut self, target: &Target<'_>, look: &Look) {
        let state = match &look.progress {
            _ if self.canaries.holds(&target.key) => return,
            Progress::Done if target.is_task() => "finished",
            Progress::Done if look.replicas == Some(0) => "no replicas, so no Pod is checked",
            Progress::Done => "ready",
            Progress::Waiting(state) if look.own.len() > 1 && !target.is_task() => state,
            Progress::Waiting(_) | Progress::Failed => return,
        };
        if self.reported.insert(target.key.clone(), state.to_owned()).is_none_or(|before| before != state) {
            self.cx.line(&format!("{}: {state}", target.object.title));
        }
    }

    /// Reports a problem that holds up a wait, so that nobody has to wait for the timeout to learn of it.
    fn report_obstacle(&mut self, plan: &Plan, pending: Option<&(&Target<'_>, Look)>) {
        let found = pending.and_then(|(target, look)| {
            let chain = Engine::new(self.observer.world(&target.key.namespace), now()).explain(&target.key)?;
            let cause = findings::first(&chain, &look.own, &|cause| !findings::is_crash(cause))?;
            Some((cause.reason, format!("{}: {}", name(target), findings::line(cause, &|text| plan.mask(text)))))
        });
        let (reason, line) = found.unzip();
        if std::mem::replace(&mut self.obstacle, reason) != reason {
            line.iter().for_each(|line| self.cx.line(line));
            self.cx.log.blocked(line.as_deref());
        }
    }

    /// An autoscaler without a request metric scales an idle workload to 0 even if it is not ready. That fails the
    /// release only if the workload has had half of its time, because a short idle period says nothing about it.
    fn check_interruption(&mut self, target: &Target<'_>, look: &Look) -> Result<()> {
        let (is_done, now) = (look.progress == Progress::Done, Instant::now());
        let waited = look.replicas.and_then(|replicas| self.rollouts.observe(&target.key, replicas, is_done, now));
        let Some(waited) = waited else { return Ok(()) };
        let (title, time) = (&target.object.title, display(Duration::from_secs(waited.as_secs())));
        let problem = format!("{title} was not ready after {time}, when it was scaled to 0");
        if waited >= self.cx.timeout().max(self.options.min_timeout) / 2 {
            return Err(Error::revision(problem));
        }
        self.cx.log.warn(&format!("{problem}, so this release of it is not verified"));
        Ok(())
    }

    /// A container that has crashed `limit` times, at least once for a reason that lies in this release.
    fn crash_loop(&mut self, look: &Look, limit: i64, is_excused: bool) -> Option<Container> {
        let mut found = None;
        for container in &look.containers {
            let earlier = if container.created < self.options.since { container.crashes } else { 0 };
            let excused = self.excused.entry(container.id.clone()).or_insert(earlier);
            if is_excused && container.crashes > 0 {
                *excused = container.crashes.max(*excused);
            }
            if container.crashes >= limit && container.crashes > *excused {
                found = found.or(Some(container));
            }
        }
        found.cloned()
    }

    fn is_blocked_by(&self, safeguard: Safeguard, target: &Target<'_>, look: &Look) -> bool {
        let world = self.observer.world(&target.key.namespace);
        // Without a ReplicaSet, the controller has not started on this version.
        let Some(live) = world.get(&target.key).filter(|_| look.own.len() > 1) else {
            return false;
        };
        match safeguard {
            Safeguard::Probe(index) => {
                let name =
                    target.object.workload().spec().template().spec().containers().get(index).map(|it| it.name());
                let probed = || look.containers.iter().filter(|container| name == Some(&container.name));
                self.unproven.contains(&target.object.title)
                    && probed().any(|container| container.is_running)
                    && probed().all(|container| !container.is_ready && container.crashes == 0)
            }
            // Below four replicas, Kubernetes' default of 25% is 0 too.
            Safeguard::Surge => {
                let workload = Workload::of(live);
                workload.spec().replicas() >= Some(4)
                    && workload.status().replicas() > workload.status().updated_replicas()
                    && progress::current_pods(world, live).iter().all(|pod| Pod::of(pod).spec().node_name().is_empty())
            }
        }
    }

    /// Applies a workload again without a safeguard that has blocked it for too long.
    async fn unblock(&mut self, objects: &Objects<'_>, plan: &Plan, target: &Target<'_>, look: &Look) -> Result<()> {
        let object = target.object;
        let seconds = object.workload().spec().progress_deadline_seconds();
        let deadline = seconds.and_then(|seconds| u64::try_from(seconds).ok()).map(Duration::from_secs);
        let limit = MAX_BLOCKED.min(self.cx.timeout().min(deadline.unwrap_or(Duration::MAX)) / 2);
        for &safeguard in &object.safeguards {
            let token = safeguard.token(object);
            if objects.is_dropped(safeguard, object) || !self.is_blocked_by(safeguard, target, look) {
                self.blocked.remove(&token);
            } else if self.blocked.entry(token).or_insert_with(Instant::now).elapsed() >= limit {
                self.cx.log.warn(&format!("{} {}", object.title, safeguard.warning()));
                objects.drop_safeguard(safeguard, object);
                Box::pin(objects.apply(plan, object, Mode::Deploy { previous: None })).await?;
            }
        }
        Ok(())
    }

    /// Deletes the Pods that block a StatefulSet. A failure shows as a timeout.
    async fn unstick(&mut self, objects: &Objects<'_>, target: &Target<'_>) {
        let world = self.observer.world(&target.key.namespace);
        let is_current = |set: &&diagnose::Object| metadata(set).generation() >= Some(target.generation);
        let Some(set) = world.get(&target.key).filter(is_current) else {
            return;
        };
        let mut pods = progress::stuck_pods(world, set);
        pods.retain(|pod| self.options.unsticks || diagnose::has_not_started(Pod::of(pod)));
        for pod in pods {
            let (name, namespace) = (pod.key.name.clone(), pod.key.namespace.clone());
            let key = apply::Key { group: String::new(), kind: "Pod".to_owned(), name, namespace };
            let Ok(Some(resource)) = objects.cluster.resource(&key, "v1").await else {
                continue;
            };
            if objects.cluster.delete(&resource, &key, pod).await.is_ok() {
                self.cx.line(&format!("deleted Pod {}, which blocked {}", key.name, target.object.title));
            }
        }
    }

    /// Copies the logs of a Job's containers that have ended, or also of those that run.
    async fn copy_logs(&mut self, plan: &Plan, target: &Target<'_>, look: &Look, includes_running: bool) {
        for container in &look.containers {
            let is_current = includes_running && container.is_running;
            let copied = self.copied.get(&container.id).copied().unwrap_or(0);
            if !is_current && (container.runs <= copied || self.copied.len() >= MAX_LOGS) {
                continue;
            }
            self.copied.insert(container.id.clone(), container.runs);
            let log = self.log_of(plan, container, is_current).await;
            if container.crashes > 0 && !is_current {
                self.failures.insert(target.key.clone(), exit_line(container, log.as_deref().unwrap_or_default()));
            }
            let source = format!("Pod {}, container {}", container.pod.name, container.name);
            match log {
                // A plain Job may have run long before this release.
                _ if target.object.hook.is_none() && container.created < self.options.since => {}
                Ok(log) if log.is_empty() => {}
                Ok(log) => self.cx.log.write(&format!("log of {source}:\n{log}")),
                Err(error) => self.cx.line(&format!("cannot show the log of {source}: {}", error::message(&error))),
            }
        }
    }

    async fn log_of(&mut self, plan: &Plan, container: &Container, is_current: bool) -> anyhow::Result<String> {
        let pod = self.observer.world(&container.pod.namespace).get(&container.pod);
        let spec = pod.map(|pod| Pod::of(pod).spec().json().clone()).unwrap_or_default();
        logs::read(self.cx.client, plan, container, &spec, is_current).await
    }

    fn style(&self) -> Style {
        Style { namespace: Some(self.cx.id.namespace.clone()), ..Style::default() }
    }

    /// The chain of one object, with logs and what the nodes see.
    async fn explain(&mut self, target: &Target<'_>) -> Option<Cause> {
        let (mut world, style) = (self.observer.world(&target.key.namespace).clone(), self.style());
        let question = Question::Objects(vec![target.key.clone()]);
        diagnose_fetch::explain(self.cx.client, &mut world, &question, &style, now()).await.pop()
    }

    async fn fail_if_certain(&mut self, plan: &Plan, target: &Target<'_>, look: &Look) -> Result<()> {
        let chain = Engine::new(self.observer.world(&target.key.namespace), now()).explain(&target.key);
        // A Pod from before the run may report what the run has just fixed.
        let mut own = look.own.clone();
        own.retain(|key| key.kind != "Pod" || self.is_new(key));
        let refused = self.refused_by_node(target, &own);
        let is_certain = |cause: &Cause| findings::is_certain(cause) || Some(cause.reason) == refused;
        let Some(found) = chain.as_ref().and_then(|chain| findings::first(chain, &own, &is_certain)) else {
            return Ok(());
        };
        let detailed = self.explain(target).await;
        let cause = detailed.as_ref().and_then(|chain| findings::first(chain, &own, &is_certain));
        let cause = cause.unwrap_or(found);
        Err(blame(target, cause.container.as_deref(), &findings::line(cause, &|text| plan.mask(text))))
    }

    /// The reason that shows a node's refusal of a Compose service's sysctl or loopback port. Docker fails at once, and
    /// the previous Pod may have stopped already.
    fn refused_by_node(&self, target: &Target<'_>, own: &BTreeSet<Key>) -> Option<Reason> {
        let (body, world) = (&target.object.body, self.observer.world(&target.key.namespace));
        metadata(body).annotations().get(app::COMPOSE_ANNOTATION)?;
        let mut pods = own.iter().filter(|key| key.kind == "Pod").filter_map(|key| world.get(key));
        if pods.any(|pod| Pod::of(pod).status().reason() == "SysctlForbidden") {
            return Some(Reason::PodFailed);
        }
        (!host_ports::of(&body["spec"]["template"]["spec"]).is_empty()).then_some(Reason::SandboxFailed)
    }

    fn is_new(&self, pod: &Key) -> bool {
        self.observer
            .world(&pod.namespace)
            .get(pod)
            .is_some_and(|pod| progress::created(metadata(pod)) >= self.options.since)
    }

    /// Writes the end of a container's log to the run's, and returns the log.
    async fn show_log(&mut self, plan: &Plan, container: &Container, is_current: bool) -> String {
        let log = self.log_of(plan, container, is_current).await.unwrap_or_default();
        if !log.is_empty() {
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(20)..].join("\n");
            self.cx.line(&format!("log of Pod {}, container {}:\n{tail}", container.pod.name, container.name));
        }
        log
    }

    async fn crashed(&mut self, plan: &Plan, target: &Target<'_>, look: &Look, container: &Container) -> Error {
        // The log comes first, because the next restart replaces it.
        let log = self.show_log(plan, container, false).await;
        let chain = self.explain(target).await;
        let is_specific = |cause: &Cause| findings::is_crash(cause) && !findings::is_plain_exit(cause);
        match chain.as_ref().and_then(|chain| findings::first(chain, &look.own, &is_specific)) {
            Some(cause) => blame(target, cause.container.as_deref(), &findings::line(cause, &|text| plan.mask(text))),
            None => {
                let is_finished = matches!(container.end, End::ExitCode(0));
                let hint = if is_finished { one_off_hint(target, "is meant to end", true) } else { String::new() };
                blame(target, Some(&container.name), &format!("{}{hint}", exit_line(container, &log)))
            }
        }
    }

    /// Why a workload is not done, as far as anything shows.
    async fn cause(&mut self, plan: &Plan, target: &Target<'_>, look: &Look) -> Option<String> {
        let chain = self.explain(target).await;
        let cause = chain.as_ref().and_then(|chain| findings::obstacle(chain, &look.own));
        let is_general = |cause: &Cause| {
            matches!(cause.reason, Reason::JobFailed | Reason::InProgress) || findings::is_plain_exit(cause)
        };
        let failure = self.failures.get(&target.key).filter(|_| cause.is_none_or(is_general)).cloned();
        failure.or(cause.map(|cause| findings::line(cause, &|text| plan.mask(text))))
    }

    async fn failed(&mut self, plan: &Plan, target: &Target<'_>, look: &Look) -> Error {
        let cause = self.cause(plan, target, look).await.map(|cause| format!(": {cause}")).unwrap_or_default();
        Error::revision(format!("{} failed{cause}", name(target)))
    }

    async fn timed_out(&mut self, plan: &Plan, target: &Target<'_>, look: &Look, limit: &str) -> Error {
        if target.is_task() {
            self.copy_logs(plan, target, look, true).await;
        }
        let cause = match (self.cause(plan, target, look).await, &look.progress) {
            (Some(cause), _) => format!(": {cause}"),
            (None, Progress::Waiting(state)) if !target.is_task() => format!(": {state}"),
            (None, _) => String::new(),
        };
        let state = if target.is_task() { "has not finished" } else { "is not ready" };
        let is_running = target.is_task() && look.containers.iter().any(|container| container.is_running);
        let hint = if is_running { one_off_hint(target, "is meant to keep running", false) } else { String::new() };
        Error::revision(format!("{} {state} after {limit}{cause}{hint}", name(target)))
    }

    fn own(&self, targets: &[&Target<'_>]) -> BTreeSet<Key> {
        // A Job that is complete may have had Pods that failed.
        targets.iter().filter(|target| !target.is_task()).flat_map(|target| self.look(target).own).collect()
    }

    /// Whether a problem in the settling time fails the release.
    fn counts(&self, chain: &Cause, cause: &Cause) -> bool {
        // A replaced Ingress keeps its hosts until it is pruned.
        let is_contested = cause.reason == Reason::IngressRejected && self.before.removed_kinds.contains("Ingress");
        let is_route_error = findings::belongs_to(chain, cause, |outer| outer.reason == Reason::RouteErrors);
        !findings::is_external(cause)
            && !findings::belongs_to_crash(chain, cause)
            && !is_contested
            && !(is_route_error && self.canaries.explains_errors(&self.before))
            && self.before.is_worse(chain, cause, now())
    }

    fn has_problem(&self, targets: &[&Target<'_>]) -> bool {
        let own = self.own(targets);
        let namespaces: BTreeSet<&str> = targets.iter().map(|target| &*target.key.namespace).collect();
        namespaces.into_iter().any(|namespace| {
            let engine = Engine::new(self.observer.world(namespace), now());
            let keys = targets.iter().map(|target| &target.key).filter(|key| key.namespace == namespace);
            let mut chains = keys.filter_map(|key| engine.explain(key));
            chains.any(|chain| findings::first(&chain, &own, &|cause| self.counts(&chain, cause)).is_some())
        })
    }

    /// Fails if `diagnose`, with all its evidence, finds a problem. If `is_last`, it logs those that do not count.
    async fn diagnose(&mut self, objects: &Objects<'_>, plan: &Plan, all: &[&Target<'_>], is_last: bool) -> Result<()> {
        let (own, style) = (self.own(all), self.style());
        let namespaces: BTreeSet<String> = all.iter().map(|target| target.key.namespace.clone()).collect();
        for namespace in namespaces {
            let (mut world, mut keys) = (self.observer.world(&namespace).clone(), Vec::new());
            for target in all {
                if target.key.namespace != namespace || target.is_task() {
                    continue;
                }
                if target.key.kind.contains('.')
                    && let Ok(Some((_, live))) = objects.live(&target.object.key, &target.object.version).await
                {
                    world.apply(diagnose::Change::Upsert(diagnose::Object::new(&target.key.kind, live).into()));
                }
                keys.push(target.key.clone());
            }
            let question = Question::Objects(keys);
            for chain in diagnose_fetch::explain(self.cx.client, &mut world, &question, &style, now()).await {
                let line = |cause: &Cause| {
                    let text = findings::line(cause, &|text| plan.mask(text));
                    format!("{} {}: {text}", cause.object.short_kind(), cause.object.name)
                };
                if let Some(cause) = findings::first(&chain, &own, &|cause| self.counts(&chain, cause)) {
                    return Err(Error::revision(line(cause)));
                }
                if is_last {
                    let is_new = |cause: &Cause| {
                        !findings::belongs_to_crash(&chain, cause)
                            && !self.tolerated.contains(&regressions::token(cause))
                    };
                    if let Some(cause) = findings::first(&chain, &own, &is_new) {
                        self.cx.log.warn(&line(cause));
                    }
                    let problems = chain.walk().into_iter().filter(|cause| cause.health.is_problem());
                    self.tolerated.extend(problems.map(regressions::token));
                }
            }
        }
        Ok(())
    }
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// Whether the server confirms what the watch suggests.
async fn is_gone(objects: &Objects<'_>, target: &Target<'_>) -> bool {
    let live = objects.live(&target.object.key, &target.object.version).await;
    live.is_ok_and(|live| live.is_none_or(|(_, live)| metadata(&live).uid() != target.uid))
}

fn name(target: &Target<'_>) -> String {
    format!("{}{}", if target.object.hook.is_some() { "hook " } else { "" }, target.object.title)
}

/// A Compose file does not always show whether a service ends. It is empty for any other workload.
fn one_off_hint(target: &Target<'_>, condition: &str, value: bool) -> String {
    match metadata(&target.object.body).annotations().get(app::COMPOSE_ANNOTATION) {
        Some(_) => format!("; if the service {condition}, give it the label {}: \"{value}\"", app::ONE_OFF_LABEL),
        None => String::new(),
    }
}

/// Names the workload too, unless the container's name does.
fn blame(target: &Target<'_>, container: Option<&str>, cause: &str) -> Error {
    if !target.is_task() && container == Some(&*target.key.name) {
        Error::revision(cause)
    } else {
        Error::revision(format!("{}: {cause}", name(target)))
    }
}

/// Such as `container web exits with code 1: KeyError: 'DB_URL'`. `log` is masked already.
fn exit_line(container: &Container, log: &str) -> String {
    let how = match container.end {
        End::OutOfMemory => "runs out of memory".to_owned(),
        End::ExitCode(code) => format!("exits with code {code}"),
    };
    let quote = diagnose::telling_lines(log).first().map(|(_, line)| format!(": {}", line.trim())).unwrap_or_default();
    format!("container {} {how}{quote}", container.name)
}
