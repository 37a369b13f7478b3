//! Ending a node's Pods before the node ends, as upstream's graceful node shutdown (KEP-2000): hooks run, grace periods
//! hold, those that the node depends on end last, and the API hears of it while it can. Each Pod has its own grace
//! period; how long all may take is for whoever asks to say.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kubelet_runtime::cri::{ContainerState, ContainerStatus, Error, Runtime};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::agent::Agent;
use crate::events::Type;
use crate::pod::stop;
use crate::{labels, qos, spec};

/// Reason, and message, of a Pod that the shutdown made fail.
pub(crate) const REASON: &str = "Terminated";
pub(crate) const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// How long a shutdown waits for the handover of volumes after their Pods have stopped.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// What a Pod's worker holds until its Pod has ended and the API knows.
pub(crate) type Guard = mpsc::Sender<Infallible>;

/// A kubelet's word from outside that its Pods are to end, and its answer that they have.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    asked: CancellationToken,
    ended: CancellationToken,
}

impl Shutdown {
    /// From now on the kubelet ends its Pods, and starts none. There is no way back.
    pub fn ask(&self) {
        self.asked.cancel();
    }

    /// Waits until all have ended; never before it was asked for.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }

    pub(crate) fn is_asked(&self) -> bool {
        self.asked.is_cancelled()
    }

    pub(crate) async fn asked(&self) {
        self.asked.cancelled().await;
    }

    /// Without knowing its Pods a kubelet cannot end them; they are left to [`stop_pods`].
    pub(crate) fn give_up(&self) {
        self.ended.cancel();
    }
}

/// How long Pods of this priority and above, up to the next period's, have when the node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    pub priority: i32,
    pub limit: Duration,
}

/// The period of a Pod; those below the lowest priority have the first.
fn period_of(periods: &[Period], priority: i32) -> usize {
    periods.iter().rposition(|period| period.priority <= priority).unwrap_or(0)
}

/// The time for ordinary and for critical Pods, if the node is a container. Its engine kills it after a timeout, and an
/// ordinary Pod must not use up all of that.
fn limits_in_container() -> Option<[Duration; 2]> {
    let whole = kubelet_runtime::node_container::get()?.grace_seconds;
    let critical = (whole / 4).max(2);
    Some([whole.saturating_sub(critical), critical].map(Duration::from_secs))
}

/// Tells the Pods' workers, the less important first; the next when those before them have ended, or their time is
/// over.
pub(crate) async fn run(agent: Arc<Agent>) {
    let said = "Shutdown manager detected shutdown event";
    agent.recorder.node(&agent.config.node_name, Type::Normal, "NodeShutdown", said);
    let inspector = crate::Inspector { agent: Arc::clone(&agent) };
    let handover = agent.config.local_storage.as_ref().map(|storage| task::spawn(storage.hand_over(inspector)));
    let periods = &agent.config.shutdown_periods;
    let turn = |pod: &Pod| match periods[..] {
        [] => usize::from(qos::is_critical(pod)),
        _ => period_of(periods, spec::spec(pod).priority.unwrap_or(0)),
    };
    for at in 0..periods.len().max(2) {
        let in_container = || limits_in_container().filter(|_| periods.is_empty())?.get(at).copied();
        let limit = periods.get(at).map(|period| period.limit).or_else(in_container);
        let seconds = limit.map(|limit| i64::try_from(limit.as_secs()).unwrap_or(i64::MAX));
        let (guard, mut all) = mpsc::channel::<Infallible>(1);
        for entry in agent.pods.all() {
            if turn(&entry.snapshot().pod) == at {
                entry.mailbox.post(|inbox| inbox.shutdown = Some((guard.clone(), seconds)));
            }
        }
        drop(guard);
        // Nothing is ever sent: it ends when the last worker has let go.
        let ended = tokio::time::timeout(limit.unwrap_or(Duration::MAX), all.recv()).await;
        if ended.is_err() {
            tracing::warn!(seconds, "Pods did not stop within the shutdown grace period");
        }
    }
    if let Some(handover) = handover
        && tokio::time::timeout(HANDOVER_TIMEOUT, handover).await.is_err()
    {
        tracing::warn!("volumes were not handed over to their standbys in time, and wait for this node");
    }
    agent.config.shutdown.ended.cancel();
}

/// Ends what a runtime still has of Pods when no kubelet runs: hooks and grace periods are those that the containers
/// were made with; nobody is told, and no container gets longer than `limit`. Returns how many Pods there were.
///
/// # Errors
/// A sandbox could not be stopped.
pub async fn stop_pods(runtime: &dyn Runtime, limit: Duration) -> Result<usize, Error> {
    let sandboxes = runtime.list_pod_sandboxes().await?;
    let containers = runtime.list_containers().await?;
    let running = containers.iter().filter(|container| container.state == ContainerState::Running);
    let stops = running.map(|container| {
        let ip = sandboxes.iter().find(|sandbox| sandbox.id == container.sandbox_id).and_then(|s| s.ips.first());
        stop_container(runtime, container, ip.map_or("", String::as_str), limit)
    });
    for (id, stopped) in futures::future::join_all(stops).await {
        if let Err(error) = stopped {
            // It ends with its sandbox, which is killed.
            tracing::warn!(id, %error, "a container did not stop within its grace period");
        }
    }
    for sandbox in &sandboxes {
        runtime.stop_pod_sandbox(&sandbox.id).await?;
    }
    // A Pod that was begun anew has its former sandbox yet.
    Ok(sandboxes.iter().map(|sandbox| &sandbox.uid).collect::<BTreeSet<_>>().len())
}

async fn stop_container<'a>(
    runtime: &dyn Runtime,
    status: &'a ContainerStatus,
    pod_ip: &str,
    limit: Duration,
) -> (&'a str, Result<(), Error>) {
    let limit = i64::try_from(limit.as_secs()).unwrap_or(i64::MAX);
    let made_with = labels::container(status);
    let hook = made_with.lifecycle.as_ref().and_then(|lifecycle| lifecycle.pre_stop.as_ref());
    let ending = stop::Ending { runtime, container: &made_with, id: &status.id, pod_ip };
    let grace = labels::grace_seconds(status).min(limit);
    let stopped = ending.stop(hook, grace, std::future::ready(()), |outcome| {
        if let Err(error) = outcome {
            tracing::warn!(container = %status.name, error, "preStop hook failed");
        }
    });
    (&status.id, stopped.await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_has_the_period_below_its_priority() {
        let periods = [0, 1000, 100_000].map(|priority| Period { priority, limit: Duration::from_secs(10) });
        for (priority, at) in [(-5, 0), (0, 0), (999, 0), (1000, 1), (99_999, 1), (2_000_000_000, 2)] {
            assert_eq!(period_of(&periods, priority), at, "{priority}");
        }
    }
}
