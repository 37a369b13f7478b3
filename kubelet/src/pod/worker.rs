//! The task of one Pod. It feeds events to the state machine and performs its actions, and decides nothing itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::finished::{Finished, Record};
use super::machine::protocol::{Action, Event, Hold, Operation, Output, Task};
use super::machine::{Adoption, Stage, State};
use super::registry::Entry;
use super::timing::Timing;
use super::{claim_wait, listing, operations, resize, resource_claims, run_once};
use crate::agent::Agent;
use crate::shutdown::Guard;
use crate::time::{self, Nanos};
use crate::{probe, spec};

/// How long operations may take to finish when the kubelet stops, so that no container is left half created.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

struct Worker {
    agent: Arc<Agent>,
    entry: Arc<Entry>,
    state: State,
    operations: JoinSet<(Option<Task>, Event)>,
    /// The operations and probes that can be cancelled.
    tasks: BTreeMap<Task, AbortHandle>,
    guards: BTreeMap<Hold, Guard>,
    probe_mode: watch::Sender<probe::Mode>,
}

/// Where a worker begins.
pub enum Begin {
    Adopt(Adoption),
    /// An earlier worker of this kubelet has cleaned up after the Pod.
    Resume(Record),
}

/// Runs until the Pod is gone from the node and the API, or has finished and only waits for its deletion. Returns what
/// to keep in the second case. If `cancel` fires first, the Pod's containers keep running.
pub async fn run(agent: Arc<Agent>, entry: Arc<Entry>, begin: Begin, cancel: CancellationToken) -> Option<Finished> {
    let (mut timing, (state, output)) = match begin {
        Begin::Adopt(mut adoption) => {
            let timing = Timing::new(&entry.snapshot().status);
            inspect(&agent, &mut adoption, &cancel).await?;
            (timing, State::new(adoption, &*agent, time::now()))
        }
        Begin::Resume(record) => (Timing::resumed(), State::resume(record, &*agent, time::now())),
    };
    let (operations, probe_mode) = (JoinSet::new(), watch::Sender::new(probe::Mode::All));
    let (tasks, guards) = (BTreeMap::new(), BTreeMap::new());
    let mut worker = Worker { agent, entry, state, operations, tasks, guards, probe_mode };
    let mut wake_at = worker.perform_all(output);
    loop {
        timing.observe_status(&worker.agent.latencies, worker.state.status());
        if worker.operations.is_empty() {
            timing.settled(&worker.agent.latencies, !worker.state.stage().is_running());
        }
        if worker.state.stage() == Stage::Done {
            worker.forget();
            worker.agent.users.forget(spec::uid(worker.state.pod()));
            return None;
        }
        if wake_at.is_none()
            && let Some(finished) = worker.pack()
        {
            worker.forget();
            return Some(finished);
        }
        let Some(events) = cancel.run_until_cancelled(worker.next_events(wake_at)).await else {
            worker.leave().await;
            return None;
        };
        timing.woke();
        for event in events {
            let output = worker.state.step(event, &*worker.agent, time::now());
            wake_at = worker.perform_all(output);
        }
    }
}

/// Adds what the Pod's directory and the hooks have to say. Returns `None` if `cancel` fires first.
async fn inspect(agent: &Agent, adoption: &mut Adoption, cancel: &CancellationToken) -> Option<()> {
    let Adoption { pod, observed, failure, denial, .. } = adoption;
    listing::add_messages(agent, pod, observed, &BTreeSet::new()).await;
    // The Pod must not start before it is known whether it has run.
    let (work, mut backoff) = (format!("adopt Pod {}", spec::format(pod)), client::Backoff::default());
    let _clear = task::defer(|| agent.config.failures.clear(&work));
    let removed = loop {
        match agent.config.failures.track(&work, run_once::removed_containers(&agent.config, pod, observed)) {
            Some(removed) => break removed,
            None => cancel.run_until_cancelled(tokio::time::sleep(backoff.wait())).await?,
        }
    };
    *failure = failure.take().or(removed);
    let by_hooks = agent.config.pod_hooks.iter().find_map(|hooks| hooks.admit_pod(pod).err());
    *denial = by_hooks.or_else(|| resource_claims::denial(pod, observed));
    Some(())
}

impl Drop for Worker {
    /// Probes would otherwise outlive a worker that panics.
    fn drop(&mut self) {
        self.tasks.values().for_each(AbortHandle::abort);
    }
}

impl Worker {
    async fn next_events(&mut self, wake_at: Option<Nanos>) -> Vec<Event> {
        let delay = wake_at.map(|at| Duration::from_nanos(u64::try_from(at - time::now()).unwrap_or(0)));
        tokio::select! {
            biased;
            Some(ended) = self.operations.join_next_with_id() => match ended {
                // It ended before its cancellation took effect.
                Ok((id, (Some(task), _))) if self.tasks.get(&task).is_none_or(|it| it.id() != id) => Vec::new(),
                Ok((_, (task, event))) => {
                    task.and_then(|task| self.tasks.remove(&task));
                    vec![event]
                }
                Err(error) => {
                    if !error.is_cancelled() {
                        tracing::error!(pod = %spec::format(self.state.pod()), %error, "an operation crashed");
                    }
                    Vec::new()
                }
            },
            () = self.entry.mailbox.wait() => {
                let inbox = self.entry.mailbox.take();
                self.guards.extend(inbox.shutdown.clone().map(|(guard, _)| (Hold::Shutdown, guard)));
                self.guards.extend(inbox.eviction.as_ref().and_then(|it| Some((Hold::Eviction, it.guard.clone()?))));
                inbox.into_events()
            }
            () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => vec![Event::Wake],
        }
    }

    /// Returns when to wake the machine.
    fn perform_all(&mut self, mut output: Output) -> Option<Nanos> {
        loop {
            let mut response = None;
            for action in output.actions {
                response = self.perform(action).or(response);
            }
            let Some(response) = response else { return output.wake_at };
            output = self.state.step(response, &*self.agent, time::now());
        }
    }

    /// Returns the action's immediate response, if it has one.
    fn perform(&mut self, action: Action) -> Option<Event> {
        let (agent, pod) = (&self.agent, self.state.pod());
        match action {
            Action::Run(operation) => self.spawn(operation),
            Action::Allocate(wanted) => return Some(Event::Allocated(resize::allocate(agent, &self.entry, &wanted))),
            Action::Probe { id, container, started_at, has_started } => {
                let subject = probe::worker::Subject {
                    agent: Arc::clone(agent),
                    mailbox: Arc::clone(&self.entry.mailbox),
                    pod: Arc::clone(pod),
                    container: *container,
                    container_id: id.clone(),
                    pod_ip: self.state.pod_ip(&**agent),
                    started_at,
                    was_started: has_started,
                    mode: self.probe_mode.subscribe(),
                };
                let task = client::spawn(probe::worker::run(subject).in_current_span());
                self.tasks.insert(Task::Probes(id), task.abort_handle());
            }
            Action::SetProbeMode(mode) => drop(self.probe_mode.send_replace(mode)),
            Action::Cancel(task) => self.tasks.remove(&task).iter().for_each(AbortHandle::abort),
            Action::InterruptMounts => agent.csi.cancel(spec::uid(pod)),
            Action::ForgetPullFailures => agent.images.forget(spec::uid(pod)),
            Action::Release(Hold::Claims) => claim_wait::release(&agent.pods, &self.entry, pod),
            Action::Release(Hold::Devices) => agent.devices.release(&|uid| uid == spec::uid(pod)),
            Action::Release(hold @ (Hold::Eviction | Hold::Shutdown)) => drop(self.guards.remove(&hold)),
            Action::Record { container: None, kind, reason, message } => agent.recorder.pod(pod, kind, reason, message),
            Action::Record { container: Some(name), kind, reason, message } => {
                agent.recorder.container(pod, &name, kind, reason, message);
            }
            Action::Show { snapshot, deferred } => {
                agent.pods.publish(&self.entry, *snapshot);
                agent.pods.defer(spec::uid(pod), deferred);
            }
        }
        None
    }

    fn spawn(&mut self, operation: Operation) {
        let (agent, pod, task) = (Arc::clone(&self.agent), Arc::clone(self.state.pod()), operation.task());
        let (work, key) = (operations::run(agent, pod, self.state.pod_ip(&*self.agent), operation), task.clone());
        let handle = self.operations.spawn(task::boxed(async move { (key, work.await) }.in_current_span()));
        self.tasks.extend(task.map(|task| (task, handle)));
    }

    /// The kubelet stops, and the Pod goes on.
    async fn leave(mut self) {
        self.tasks.values().for_each(AbortHandle::abort);
        let finish = async { while self.operations.join_next().await.is_some() {} };
        if tokio::time::timeout(STOP_TIMEOUT, finish).await.is_err() {
            tracing::info!(pod = %spec::format(self.state.pod()), "operations were cancelled before they finished");
        }
    }

    /// `None` while the worker has anything to do.
    fn pack(&self) -> Option<Finished> {
        if !self.operations.is_empty() || self.entry.mailbox.has_changes() {
            return None;
        }
        Finished::pack(&self.state.to_record()?)
    }

    /// Drops what only a Pod that runs has a use for.
    fn forget(&self) {
        let (agent, uid) = (&self.agent, spec::uid(self.state.pod()));
        agent.config_maps.release(uid);
        agent.secrets.release(uid);
        agent.tokens.forget(uid);
        crate::volumes::stop_refreshing(agent, uid);
        agent.images.forget(uid);
        agent.probes.forget(uid);
    }
}
