//! Lets the embedding program pause a Pod briefly with the cgroup freezer, without failing its probes.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::Pod;

use crate::Inspector;
use crate::agent::Agent;
use crate::pod::registry::Mailbox;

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
    /// The caller must see to it that they are resumed by then, because the kubelet assumes so.
    pub fn pause(&mut self, deadline: Instant) -> io::Result<()> {
        self.is_paused = true;
        let left = i64::try_from(deadline.saturating_duration_since(Instant::now()).as_nanos()).unwrap_or(0);
        self.mailbox.post(|inbox| (inbox.paused, inbox.resumed) = (Some(crate::time::now() + left), false));
        self.agent.cgroups.layout().set_frozen_by(&self.cgroup, true, deadline)
    }

    /// Whether nothing has resumed it, as the end of the Pod does.
    pub fn is_still_paused(&self) -> io::Result<bool> {
        self.agent.cgroups.layout().is_frozen(&self.cgroup)
    }
}

impl Drop for PausablePod {
    fn drop(&mut self) {
        if self.is_paused {
            resume(&self.agent, &self.cgroup);
            self.mailbox.post(|inbox| inbox.resumed = true);
        }
    }
}

/// Resumes the Pods that an earlier process left paused, because it was killed together with its timer.
pub(crate) fn resume_all(agent: &Agent) -> io::Result<()> {
    let layout = agent.cgroups.layout();
    // Thawing a group that is not frozen does no harm.
    for (_, cgroup) in agent.cgroups.pods()?.iter().filter(|(_, cgroup)| layout.is_frozen(cgroup).unwrap_or(true)) {
        util::fs::optional(layout.set_frozen(cgroup, false))?;
    }
    Ok(())
}

fn resume(agent: &Agent, cgroup: &str) {
    match agent.cgroups.layout().set_frozen(cgroup, false) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::warn!(%error, "failed to resume a Pod"),
        _ => {}
    }
}
