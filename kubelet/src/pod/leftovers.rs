//! Removes the directories, logs and cgroups of Pods that were deleted while no kubelet ran.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use tokio_util::sync::CancellationToken;

use crate::agent::Agent;
use crate::volumes;

const WORK: &str = "remove the files of deleted Pods";

/// Retries until nothing is left. It spares the `known` UIDs, and Pods that arrive meanwhile.
pub(super) async fn remove(agent: Arc<Agent>, known: BTreeSet<String>, cancel: CancellationToken) {
    let (known, mut releasing, mut backoff) = (Arc::new(known), BTreeSet::new(), client::Backoff::default());
    let failures = agent.config.failures.clone();
    let _clear = task::defer(|| failures.clear(WORK));
    loop {
        let directories = remove_directories(&agent, &known, &mut releasing, &cancel).await;
        let (agent, known) = (Arc::clone(&agent), Arc::clone(&known));
        let rest = task::spawn_blocking(move || remove_logs_and_cgroups(&agent, &known)).await;
        if failures.track(WORK, directories.and(rest.unwrap_or_else(|error| Err(error.into())))).is_some() {
            return;
        }
        tokio::time::sleep(backoff.wait()).await;
    }
}

/// A Pod with CSI volumes gets a task that waits for their drivers, and is added to `releasing`.
async fn remove_directories(
    agent: &Arc<Agent>,
    known: &BTreeSet<String>,
    releasing: &mut BTreeSet<String>,
    cancel: &CancellationToken,
) -> Result<()> {
    let mut result = Ok(());
    for uid in volumes::orphans(&agent.config, known).context("list the Pods' directories")? {
        if agent.pods.contains(&uid) || releasing.contains(&uid) {
            continue;
        }
        if agent.csi.has_volumes(&uid) {
            releasing.insert(uid.clone());
            client::spawn(cancel.clone().run_until_cancelled_owned(volumes::csi::remove_orphan(agent.clone(), uid)));
        } else {
            result = result.and(volumes::tear_down(&agent.config, &uid, true).await);
        }
    }
    result.map_err(|error| anyhow!(error))
}

/// Blocks.
fn remove_logs_and_cgroups(agent: &Agent, known: &BTreeSet<String>) -> Result<()> {
    let is_gone = |uid: &str| !known.contains(uid) && !agent.pods.contains(uid);
    let mut result = crate::logs::rotate::remove_orphans(&agent.config, is_gone);
    for (_, name) in agent.cgroups.pods()?.into_iter().filter(|(uid, _)| is_gone(uid)) {
        result = result.and(agent.cgroups.remove(&name).with_context(|| format!("remove cgroup {name}")));
    }
    result
}
