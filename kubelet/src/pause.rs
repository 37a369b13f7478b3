//! Lets the embedding program pause a Pod briefly with the cgroup freezer, without failing its probes.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;

use crate::Inspector;
use crate::agent::Agent;
use crate::pod::registry::Mailbox;

/// Counts the starts and ends of a Pod's pauses, so it is odd during one.
#[derive(Debug, Default)]
pub(crate) struct Pauses(watch::Sender<u64>);

impl Pauses {
    /// Runs a probe between pauses. Its outcome is an `Err` if one started meanwhile.
    pub(crate) async fn between<T>(&self, probe: impl Future<Output = T>) -> Result<T, T> {
        let before = self.0.subscribe().wait_for(|count| count % 2 == 0).await.map_or(0, |count| *count);
        let outcome = probe.await;
        if *self.0.borrow() == before { Ok(outcome) } else { Err(outcome) }
    }

    fn set(&self, is_paused: bool) {
        self.0.send_modify(|count| *count += u64::from((*count % 2 == 1) != is_paused));
    }
}

/// A Pod of this node. Only one value for a Pod may be paused at a time. Dropping it resumes the Pod. All calls block.
pub struct PausablePod {
    pub pod: Arc<Pod>,
    /// The path of its cgroup, which also holds the containers that start later.
    pub cgroup: String,
    agent: Arc<Agent>,
    mailbox: Arc<Mailbox>,
    is_paused: bool,
}

impl Inspector {
    /// The Pod with this UID, if it has a cgroup.
    pub fn pausable(&self, uid: &str) -> Option<PausablePod> {
        let (agent, entry) = (Arc::clone(&self.agent), self.agent.pods.get(uid)?);
        let pod = Arc::clone(&entry.snapshot().pod);
        let (cgroup, mailbox) = (agent.cgroups.of_pod(&pod), Arc::clone(&entry.mailbox));
        agent.cgroups.layout().exists(&cgroup).then(|| PausablePod { pod, cgroup, agent, mailbox, is_paused: false })
    }
}

impl PausablePod {
    /// Returns when all of its processes have stopped. Fails with `TimedOut` if one has not by the deadline.
    pub fn pause(&mut self, deadline: Instant) -> io::Result<()> {
        self.is_paused = true;
        self.mailbox.pauses.set(true);
        self.agent.cgroups.layout().set_frozen_by(&self.cgroup, true, deadline)
    }

    /// Whether nothing has resumed it, as the end of the Pod does.
    pub fn is_still_paused(&self) -> bool {
        self.agent.cgroups.layout().is_frozen(&self.cgroup)
    }
}

impl Drop for PausablePod {
    fn drop(&mut self) {
        if self.is_paused {
            resume(&self.agent, &self.cgroup);
            self.mailbox.pauses.set(false);
        }
    }
}

/// Resumes the Pods that an earlier process left paused, because it was killed together with its timer.
pub(crate) fn resume_all(agent: &Agent) {
    for (_, cgroup) in agent.cgroups.pods().iter().filter(|(_, cgroup)| agent.cgroups.layout().is_frozen(cgroup)) {
        resume(agent, cgroup);
    }
}

fn resume(agent: &Agent, cgroup: &str) {
    match agent.cgroups.layout().set_frozen(cgroup, false) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::warn!(%error, "failed to resume a Pod"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_probe_waits_for_a_pause_and_does_not_count_across_one() {
        let pauses = Pauses::default();
        assert_eq!(pauses.between(async { 1 }).await, Ok(1));
        assert_eq!(pauses.between(async { [true, false].map(|it| pauses.set(it)).len() }).await, Err(2));
        pauses.set(true);
        let mut probe = Box::pin(pauses.between(async { 3 }));
        assert!(futures::poll!(&mut probe).is_pending());
        pauses.set(false);
        assert_eq!(probe.await, Ok(3));
    }
}
