//! Runs the steps of a drill: injects a fault under load, and observes the Pods until they have recovered.

use std::time::Duration;

use anyhow::{Context as _, Result};
use client::error::has_code;
use client::objects::{self, Body, Method, Objects, Watched};
use client::watch::{self, Event};
use futures::StreamExt as _;
use json::{Value, json};
use kube::Client;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use views::core::v1::Pod;

use super::judge::{self, Facts, Measured, REACTION, Termination};
use super::traffic::Traffic;
use super::{Drill, Outcome, Step, StepReport};
use crate::fault::{Fault, Kind, Subject};
use crate::injector::{Eviction, Injector, evict, status_code};
use crate::workload::{Workload, is_ready, is_unschedulable};

const POLL: Duration = Duration::from_millis(200);
/// How long Pods may take to become ready, beyond the grace period of those that they replace.
const READY_TIMEOUT: Duration = Duration::from_secs(180);
/// The longest wait for a readiness probe to fail, for a Pod to terminate, or for a drain.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Requests are under way for this long when a fault begins.
const LEAD_IN: Duration = Duration::from_millis(500);
/// How long a fault lasts after its first lost request, if there is no reaction to wait for.
const HOLD: Duration = Duration::from_millis(1500);
const MAX_RESTARTS: usize = 3;

pub(super) struct Runner<'a> {
    drill: &'a Drill,
    injector: &'a Injector,
    workload: Workload,
    /// As last read.
    pods: Vec<Value>,
    /// As they were before the current step.
    facts: Facts,
}

/// The Pods that a step hits.
struct Plan {
    title: &'static str,
    victims: Vec<Value>,
}

impl<'a> Runner<'a> {
    pub fn new(drill: &'a Drill, injector: &'a Injector) -> Self {
        Self { drill, injector, workload: drill.workload.clone(), pods: Vec::new(), facts: Facts::default() }
    }

    fn client(&self) -> &'a Client {
        self.injector.client()
    }

    async fn refresh(&mut self) -> Result<()> {
        let client = self.client();
        self.workload.refresh(client).await?;
        self.pods = self.workload.pods(client).await?;
        Ok(())
    }

    /// Reads the Pods until `is_done`. Returns false if `limit` passes first.
    async fn wait(&mut self, limit: Duration, is_done: &(dyn Fn(&Self) -> bool + Sync)) -> Result<bool> {
        let deadline = Instant::now() + limit;
        loop {
            self.refresh().await?;
            if is_done(self) {
                return Ok(true);
            } else if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(POLL).await;
        }
    }

    fn is_settled(&self) -> bool {
        !self.pods.is_empty()
            && self.pods.len() == self.workload.replicas()
            && self.pods.iter().map(Pod::of).all(is_ready)
    }

    /// The present state of a Pod, unless it is gone.
    fn current(&self, pod: &Value) -> Option<&Value> {
        self.pods.iter().find(|other| uid(other) == uid(pod))
    }

    fn are_unready(&self, pods: &[Value]) -> bool {
        pods.iter().all(|pod| !self.current(pod).map(Pod::of).is_some_and(is_ready))
    }

    fn recovery_limit(&self) -> Duration {
        READY_TIMEOUT + self.facts.grace_period.min(MAX_WAIT)
    }

    pub async fn wait_until_ready(&mut self) -> Result<bool> {
        self.wait(READY_TIMEOUT / 3, &Self::is_settled).await
    }

    pub async fn run(&mut self, step: Step, timeout: Duration) -> Result<StepReport> {
        self.facts = Facts::of(&self.pods);
        let Plan { title, victims } = self.plan(step);
        if let Some(reason) = self.obstacle(step) {
            return Ok(StepReport::skipped(step, title, reason));
        }
        let traffic = Traffic::start(&self.drill.target, self.drill.options.rate, timeout)?;
        sleep(LEAD_IN).await;
        let began = traffic.elapsed();
        let hit_all = step != Step::Restart && victims.len() == self.pods.len();
        let mut measured = Measured { hit_all, has_recovered: true, ..Measured::default() };
        let injected = match step {
            Step::Kill => self.kill(&victims, &mut measured).await,
            Step::Freeze => self.cut_off(Kind::Freeze, &victims, &traffic, &mut measured).await,
            Step::Partition => self.cut_off(Kind::Partition, &victims, &traffic, &mut measured).await,
            Step::Loss => self.impair(Kind::Loss(5), &victims).await,
            Step::Delay => self.impair(Kind::Delay(Duration::from_millis(100)), &victims).await,
            Step::Drain => self.drain(&victims, &mut measured).await,
            Step::Restart => self.restart(&victims, &mut measured).await,
        };
        let stopped = self.injector.stop_all().await;
        match injected {
            // The Pod or its node cannot have this fault, or the user may not inject it.
            Err(error) if matches!(status_code(&error), Some(400 | 403 | 501)) => {
                self.wait(self.recovery_limit(), &Self::is_settled).await?;
                return Ok(StepReport::skipped(step, title, &error.root_cause().to_string()));
            }
            result => result.and(stopped)?,
        }
        measured.has_recovered = measured.has_recovered && self.recover(&traffic).await?;
        let totals = traffic.finish().await;
        (measured.requests, measured.lost) = (totals.requests, totals.lost);
        measured.recovery = totals.last_loss.saturating_sub(began);
        let verdict = judge::judge(step, &self.facts, &measured);
        let outcome = if verdict.has_passed { Outcome::Passed } else { Outcome::Failed };
        let Measured { requests, lost, recovery, .. } = measured;
        let note = totals.bottleneck.filter(|_| verdict.causes.iter().any(|cause| cause.can_be_overload()));
        Ok(StepReport { step, title, outcome, requests, lost, recovery, causes: verdict.causes, note })
    }

    fn has_several_nodes(&self) -> bool {
        self.drill.schedulable_nodes > 1 || self.pods.iter().any(|pod| node(pod) != node(&self.pods[0]))
    }

    fn plan(&self, step: Step) -> Plan {
        let neighbours = |pod: &Value| self.pods.iter().filter(|other| node(other) == node(pod)).count();
        // Pods that the drill has killed come first, so that the restart replaces them; then those of the fullest node.
        let mut ranked: Vec<(i64, usize, usize)> =
            self.pods.iter().enumerate().map(|(at, pod)| (restarts(pod), neighbours(pod), at)).collect();
        ranked.sort_unstable();
        let first = |count: usize| ranked.iter().rev().take(count).map(|it| self.pods[it.2].clone()).collect();
        let fullest = self.pods.iter().max_by_key(|pod| neighbours(pod)).map(node);
        let of_fullest = || self.pods.iter().filter(|pod| Some(node(pod)) == fullest).cloned().collect();
        let (title, victims) = match step {
            // The Pod with the fewest restarts has the shortest back-off.
            Step::Kill => ("kill one Pod", ranked.iter().take(1).map(|it| self.pods[it.2].clone()).collect()),
            Step::Freeze => ("freeze one Pod", first(1)),
            Step::Partition if self.has_several_nodes() => ("cut off a node's Pods", of_fullest()),
            Step::Partition => ("cut off one Pod", first(1)),
            Step::Loss => ("lose 5% of packets", first(1)),
            Step::Delay => ("delay by 100 ms", first(1)),
            Step::Drain => ("drain a node", of_fullest()),
            Step::Restart => ("restart", first(MAX_RESTARTS)),
        };
        Plan { title, victims }
    }

    /// Why a step cannot run.
    fn obstacle(&self, step: Step) -> Option<&'static str> {
        match step {
            Step::Drain if !self.has_several_nodes() => Some("no other node takes Pods"),
            Step::Drain if self.workload.kind() == "DaemonSet" => Some("a drain leaves a DaemonSet's Pods"),
            Step::Drain if !self.drill.may_drain => Some("it needs the right to create nodes/chaos"),
            _ => None,
        }
    }

    async fn inject(&self, kind: Kind, duration: Duration, victims: &[Value]) -> Result<()> {
        let fault = Fault::new(kind, duration);
        for pod in victims {
            self.injector.start(&fault, &Subject::of_pod(Pod::of(pod))).await?;
        }
        Ok(())
    }

    /// Waits until all Pods are ready, and requests have succeeded since.
    async fn recover(&mut self, traffic: &Traffic) -> Result<bool> {
        if !self.wait(self.recovery_limit(), &Self::is_settled).await? {
            return Ok(false);
        }
        let since = traffic.elapsed();
        self.wait(READY_TIMEOUT, &|runner| runner.is_settled() && traffic.is_clean_since(since)).await
    }

    async fn kill(&mut self, victims: &[Value], measured: &mut Measured) -> Result<()> {
        let began = Instant::now();
        self.inject(Kind::Kill, Duration::ZERO, victims).await?;
        // Until then the Pod's status may be that from before the kill.
        let has_restarted = |runner: &Self| {
            victims.iter().all(|pod| runner.current(pod).is_none_or(|now| restarts(now) > restarts(pod)))
        };
        self.wait(READY_TIMEOUT, &|runner| runner.are_unready(victims) || has_restarted(runner)).await?;
        measured.until_reported = began.elapsed();
        self.wait(READY_TIMEOUT, &has_restarted).await.map(drop)
    }

    /// Makes Pods unresponsive until the others have taken over, or should have.
    async fn cut_off(
        &mut self,
        kind: Kind,
        victims: &[Value],
        traffic: &Traffic,
        measured: &mut Measured,
    ) -> Result<()> {
        let detection = self.facts.detection.filter(|_| !measured.hit_all).map(|it| it.min(MAX_WAIT));
        let effect_limit = traffic.timeout + detection.unwrap_or_default() + REACTION;
        let takeover_limit = if detection.is_some() { traffic.timeout + REACTION } else { HOLD };
        // The fault must outlast the observation, or its end would pass for a takeover.
        self.inject(kind, effect_limit + takeover_limit + REACTION, victims).await?;
        let since = traffic.elapsed();
        let has_effect = |runner: &Self| match detection {
            Some(_) => runner.are_unready(victims),
            None => traffic.has_failed_since(since),
        };
        // The time for a takeover starts with the effect, however long a busy machine takes to show that.
        if self.wait(effect_limit, &|runner| has_effect(runner) || traffic.is_clean_since(since)).await? {
            measured.was_contained = self.wait(takeover_limit, &|_| traffic.is_clean_since(since)).await?;
        }
        measured.was_noticed = self.are_unready(victims);
        Ok(())
    }

    async fn impair(&mut self, kind: Kind, victims: &[Value]) -> Result<()> {
        self.inject(kind, 2 * HOLD + REACTION, victims).await?;
        sleep(2 * HOLD).await;
        Ok(())
    }

    /// Taints the victims' node, and evicts them as their budget allows. Other workloads' Pods stay.
    async fn drain(&mut self, victims: &[Value], measured: &mut Measured) -> Result<()> {
        let subject = Subject::Node(victims.first().map(node).unwrap_or_default().to_owned());
        self.injector.start(&Fault::new(Kind::Drain, MAX_WAIT), &subject).await?;
        // The scheduler must have seen the taint before it sees a replacement.
        sleep(LEAD_IN).await;
        let (deadline, mut unsettled) = (Instant::now() + MAX_WAIT, Instant::now());
        let (mut pending, mut watches): (Vec<&Value>, Vec<Watch>) = (victims.iter().collect(), Vec::new());
        while Instant::now() < deadline {
            for pod in std::mem::take(&mut pending) {
                let events = Watch::subscribe(self.client(), Pod::of(pod)).await;
                let began = Instant::now();
                match evict(self.client(), Pod::of(pod)).await? {
                    Eviction::Accepted => watches.push(Watch::start(events, began)),
                    Eviction::Blocked => pending.push(pod),
                }
            }
            sleep(POLL).await;
            self.refresh().await?;
            let are_gone = victims.iter().all(|pod| self.current(pod).is_none());
            // A replacement that fits no other node waits for the end of the drain.
            let is_stuck = self.pods.iter().map(Pod::of).any(is_unschedulable)
                && !self.pods.iter().any(|pod| Pod::of(pod).metadata().is_terminating());
            if !self.is_settled() {
                unsettled = Instant::now();
            }
            measured.was_blocked = !pending.is_empty() && unsettled.elapsed() > REACTION;
            if (are_gone && self.is_settled()) || is_stuck || measured.was_blocked {
                break;
            }
        }
        for watch in watches {
            measured.terminations.extend(watch.finish().await);
        }
        Ok(())
    }

    /// Deletes Pods one after another. Unlike `rollout restart`, that leaves the workload's object as it is.
    async fn restart(&mut self, victims: &[Value], measured: &mut Measured) -> Result<()> {
        for pod in victims {
            let options = json!({"preconditions": {"uid": uid(pod)}});
            let events = Watch::subscribe(self.client(), Pod::of(pod)).await;
            let (metadata, began) = (Pod::of(pod).metadata(), Instant::now());
            let path = objects::path("v1", Some(metadata.namespace()), "pods", metadata.name());
            match Objects::new(self.client().clone()).send(Method::DELETE, &path, Body::Json(&options)).await {
                Err(error) if has_code(&error, 404) || has_code(&error, 409) => continue,
                result => result.with_context(|| format!("cannot delete {}", Subject::of_pod(Pod::of(pod))))?,
            };
            let watch = Watch::start(events, began);
            let is_replaced = |runner: &Self| runner.current(pod).is_none() && runner.is_settled();
            measured.has_recovered = self.wait(self.recovery_limit(), &is_replaced).await?;
            measured.terminations.extend(watch.finish().await);
            if !measured.has_recovered {
                break;
            }
        }
        Ok(())
    }
}

fn uid(pod: &Value) -> &str {
    Pod::of(pod).metadata().uid()
}

fn node(pod: &Value) -> &str {
    Pod::of(pod).spec().node_name()
}

fn restarts(pod: &Value) -> i64 {
    Pod::of(pod).status().container_statuses().iter().filter_map(|status| status.restart_count()).sum()
}

/// When a terminating Pod was deleted. The kubelet's final deletion overwrites that, so it needs an earlier state.
fn deleted_at(pod: Pod<'_>) -> Option<i64> {
    let deadline = api::time::parse_rfc3339(pod.metadata().deletion_timestamp()).ok()?;
    Some(deadline.saturating_sub(pod.metadata().deletion_grace_period_seconds().unwrap_or(0)))
}

/// How a Pod ended, from its last state, the time of its deletion, and the time until it was removed.
fn termination(pod: Pod<'_>, deleted: Option<i64>, until_removed: Duration) -> Termination {
    let ends = || pod.status().container_statuses().iter().map(|status| status.state().terminated());
    let time = |text: &str| api::time::parse_rfc3339(text).ok();
    // A busy node removes a Pod long after its containers have exited. Their times have whole seconds.
    let exited = ends().filter_map(|end| time(end.finished_at())).max();
    // A Pod behind a Service gets SIGTERM a second after its deletion.
    let was_at_once =
        exited.zip(deleted).is_some_and(|(exited, deleted)| (0..=2).contains(&exited.saturating_sub(deleted)));
    let took = if was_at_once { until_removed.min(Duration::from_secs(1)) } else { until_removed };
    Termination { took, exit_code: ends().filter_map(|end| end.exit_code()).max() }
}

/// Follows a deleted Pod to its end. Its exit codes are visible for too short a time to poll for them.
struct Watch(JoinHandle<Option<Termination>>);

impl Watch {
    /// The Pod's events from now on. Call it before the deletion. `None` if the Pod cannot be listed in time.
    async fn subscribe(client: &Client, pod: Pod<'_>) -> Option<watch::Watch<Watched>> {
        let path = objects::collection("v1", Some(pod.metadata().namespace()), "pods");
        let config = watch::Config::default().fields(&format!("metadata.name={}", pod.metadata().name()));
        let mut events = Objects::new(client.clone()).watch(&path, config);
        while !matches!(tokio::time::timeout(REACTION, events.next()).await.ok()??, Event::InitDone) {}
        Some(events)
    }

    /// `began` is the time of the deletion.
    fn start(events: Option<watch::Watch<Watched>>, began: Instant) -> Self {
        Self(task::spawn(async move {
            let (mut events, mut deleted) = (events?, None);
            loop {
                match events.next().await? {
                    Event::Apply(pod) => deleted = deleted.or_else(|| deleted_at(Pod::of(&pod.value))),
                    Event::Delete(pod) => return Some(termination(Pod::of(&pod.value), deleted, began.elapsed())),
                    _ => {}
                }
            }
        }))
    }

    /// Call it once the Pod is gone. `None` if the watch broke.
    async fn finish(mut self) -> Option<Termination> {
        tokio::time::timeout(REACTION, &mut self.0).await.ok()?.ok()?
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.abort();
    }
}
