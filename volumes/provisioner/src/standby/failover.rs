//! Starts the failovers that no command asks for, and sets former data aside when its node returns.
//!
//! Every server runs this, because an election would take as long as the failover may. The volume's hold lets only one
//! of them act. It watches nothing until a volume has a standby.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::watch::Config;
use client::{Api, EventType, Informer, Recorder};
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume};
use kube::ResourceExt as _;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use volume_transfer::channel::in_thread;
use volume_transfer::relocate::recovery::Connect;
use volume_transfer::relocate::{Event, Session};

use super::state_of;
use crate::deleted::plan::claim_name;
use crate::plan::{is_on, is_ready};

/// How often a volume is looked at while its node is not Ready, or has returned.
const RETRY: Duration = Duration::from_secs(2);
/// The wait after an attempt that failed.
const BACKOFF: Duration = Duration::from_secs(10);
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// How many volumes a server works on at once. Each has a thread.
const MAX_JOBS: usize = 128;

enum Job {
    FailOver,
    /// Set aside the former data on this node.
    SetAside(String),
}

/// Runs until it is dropped. `has_standby` is notified of each change of a volume that has one.
pub async fn run(client: kube::Client, connect: Arc<Connect>, has_standby: &Notify) {
    loop {
        has_standby.notified().await;
        supervise(&client, &connect).await;
    }
}

/// Returns when no volume has a standby any more.
async fn supervise(client: &kube::Client, connect: &Arc<Connect>) {
    let (stop, changed) = (CancellationToken::new(), Arc::new(Notify::new()));
    let _stop = stop.clone().drop_guard();
    let volumes = Informer::<PersistentVolume>::start(Api::all(client.clone()), Config::default(), stop.clone());
    let nodes = Informer::<Node>::start(Api::all(client.clone()), Config::default(), stop.clone());
    let (of_volumes, of_nodes) = (Arc::clone(&changed), Arc::clone(&changed));
    volumes.on_change(move |_| of_volumes.notify_one());
    nodes.on_change(move |_| of_nodes.notify_one());
    volumes.synced().await;
    nodes.synced().await;
    let (recorder, mut running) =
        (Recorder::new(client.clone(), crate::NAME, ""), BTreeMap::<_, JoinHandle<()>>::new());
    loop {
        let concerned = volumes.filter(|volume| client::volumes::is_local_path(volume) && state_of(volume).is_some());
        if concerned.is_empty() {
            return;
        }
        running.retain(|_, task| !task.is_finished());
        let mut has_work = false;
        for volume in concerned {
            let Some(job) = job_for(&volume, &nodes) else { continue };
            has_work = true;
            if running.len() < MAX_JOBS && !running.contains_key(&volume.name_any()) {
                let (name, work) = (volume.name_any(), work(job, volume, Arc::clone(connect), recorder.clone()));
                let stop = stop.clone();
                running.insert(name, task::spawn(async move { stop.run_until_cancelled(work).await.unwrap_or(()) }));
            }
        }
        tokio::select! {
            () = changed.notified() => {}
            () = tokio::time::sleep(RETRY), if has_work => {}
        }
    }
}

/// The session reads everything again, and decides.
fn job_for(volume: &PersistentVolume, nodes: &Informer<Node>) -> Option<Job> {
    let (state, home) = (state_of(volume)?, nodes.filter(|node| is_on(volume, node)).pop());
    if home.as_ref().is_some_and(|home| is_ready(home)) {
        let has_returned = |node: &str| nodes.get("", node).is_some_and(|node| is_ready(&node));
        let former = state.former.into_iter().find(|former| former.path.is_empty() && has_returned(&former.node));
        return former.map(|former| Job::SetAside(former.node));
    }
    let mut taints = home.iter().flat_map(|home| home.spec.iter().flat_map(|spec| spec.taints.iter().flatten()));
    let is_due = taints.any(|taint| taint.key == OUT_OF_SERVICE) || state.lease.is_some_and(|lease| lease.is_enforced);
    (is_due && state.place.is_some()).then_some(Job::FailOver)
}

async fn work(job: Job, volume: Arc<PersistentVolume>, connect: Arc<Connect>, recorder: Recorder) {
    let Some(claim) = client::volumes::claimant(&volume).cloned() else { return };
    let (runtime, reporter, about) = (tokio::runtime::Handle::current(), recorder.clone(), claim.clone());
    let (name, action) =
        (volume.name_any(), if matches!(job, Job::FailOver) { "fail over" } else { "set former data aside" });
    // A session's steps are written for a command, and stay on one thread.
    let outcome = in_thread(Box::new(move || {
        runtime.block_on(Box::pin(act(&job, &volume, &*connect, &reporter, about))).map(|()| json::Value::Null)
    }));
    if let Err(error) = outcome.await {
        let error = client::error::message(&*error).replace("\nhint: ", "; ");
        tracing::debug!(volume = name, error, "cannot {action}");
        recorder.record(claim, EventType::Warning, "StandbyFailed", format!("cannot {action}: {error}"));
        tokio::time::sleep(BACKOFF).await;
    }
}

async fn act(
    job: &Job,
    volume: &PersistentVolume,
    connect: &Connect,
    recorder: &Recorder,
    about: ObjectReference,
) -> Result<()> {
    let (namespace, claim) = claim_name(volume);
    anyhow::ensure!([namespace, claim].iter().all(|it| api::names::dns1123_subdomain(it).is_empty()), "invalid claim");
    let log = |event: Event<'_>| match event {
        Event::Said(text) => tracing::info!(namespace, claim, "{text}"),
        Event::Warning(text) => tracing::warn!(namespace, claim, "{text}"),
        Event::Copied { .. } | Event::Reached(_) => {}
    };
    let command = format!("cox volume failover {claim} -n {namespace}");
    let session = Session::new(connect().await?, namespace, &command, &log);
    match job {
        Job::FailOver => session.fail_over_if_due(claim).await?,
        Job::SetAside(node) => {
            if let Some(path) = session.set_former_data_aside(claim, node).await? {
                let message = format!("Node {node} has returned. Its newer data is in {path}, until you delete it");
                recorder.record(about, EventType::Warning, "FormerDataKept", message);
            }
        }
    }
    Ok(())
}
