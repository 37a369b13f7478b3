//! Removes the tracking finalizer from Pods that no Job will count, so that they and their namespace can be deleted.

use std::sync::Arc;

use anyhow::Context as _;
use api::NamespacedName;
use client::{Api, Change};
use k8s_openapi::api::batch::v1::Job;
use kube::Client;

use super::pod::is_tracked;
use super::{NAME, Precondition, is_finished, is_managed_here, job_reference, remove_finalizer};
use crate::context::{Context, synced};
use crate::owner;
use crate::pods::Pod;

const WORKERS: usize = 4;

pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let (keys, jobs) = (queue.clone(), context.jobs.clone());
    context.pods.on_change(move |change| {
        let pod = change.object();
        if is_tracked(pod) && !matches!(change, Change::Deleted(_)) {
            let job = job_reference(pod).and_then(|owner| jobs.get(&pod.namespace, &owner.name));
            if is_abandoned(pod, job.as_deref()) {
                keys.add(pod.key());
            }
        }
    });
    let (keys, pods) = (queue.clone(), context.pods.clone());
    context.jobs.on_change(move |change| {
        let ended = match change {
            Change::Deleted(job) => job,
            Change::Updated { old, new } if old.metadata.uid != new.metadata.uid => old,
            _ if is_finished(change.object()) => change.object(),
            _ => return,
        };
        if let (Some(namespace), Some(uid)) = (&ended.metadata.namespace, &ended.metadata.uid) {
            pods.indexed(namespace, uid).iter().filter(|pod| is_tracked(pod)).for_each(|pod| keys.add(pod.key()));
        }
    });
    let (shared, client) = (Arc::clone(context), context.client(NAME));
    context.spawn("job_orphan_pod", queue, WORKERS, synced!(context.pods, context.jobs), move |key| {
        let (context, client) = (Arc::clone(&shared), client.clone());
        async move { sync(&context, &client, &key).await }
    });
}

/// Whether no Job will count a Pod. `job` is the Job with the name that the Pod's controller reference gives.
fn is_abandoned(pod: &Pod, job: Option<&Job>) -> bool {
    let Some(reference) = job_reference(pod) else { return owner::controller_of(pod).is_none() };
    let job = job.filter(|job| job.metadata.uid.as_ref() == Some(&reference.uid));
    job.is_none_or(|job| is_managed_here(job) && is_finished(job))
}

async fn sync(context: &Context, client: &Client, key: &NamespacedName) -> anyhow::Result<()> {
    let Some(pod) = context.pods.get(&key.namespace, &key.name).filter(|pod| is_tracked(pod)) else { return Ok(()) };
    let mut job = None;
    if let Some(reference) = job_reference(&pod) {
        if !is_abandoned(&pod, context.jobs.get(&key.namespace, &reference.name).as_deref()) {
            return Ok(());
        }
        // The Job cache may be behind the Pod cache, and a finalizer that is removed too early loses a result.
        let jobs: Api<Job> = Api::namespaced(client.clone(), &key.namespace);
        job = jobs.get_opt(&reference.name).await.with_context(|| format!("read the Job of Pod {key}"))?;
    }
    if is_abandoned(&pod, job.as_ref()) {
        // A Job may have adopted the Pod since it was cached.
        let removed = remove_finalizer(client, &pod, Precondition::Unchanged).await;
        removed.with_context(|| format!("remove the tracking finalizer from Pod {key}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn only_pods_that_no_job_will_count_are_abandoned() {
        let owner = |api| json!([{"apiVersion": api, "kind": "Job", "name": "j", "uid": "u", "controller": true}]);
        let job = |uid: &str, manager: Option<&str>, condition: &str| {
            json!({"metadata": {"uid": uid}, "spec": {"managedBy": manager, "template": {}},
                "status": {"conditions": [{"type": condition, "status": "True"}]}})
        };
        let cases = [
            (json!([]), Value::Null, true),
            (owner("batch/v1"), Value::Null, true),
            (owner("example.com/v1"), Value::Null, false),
            (owner("batch/v1"), job("u", None, "FailureTarget"), false),
            (owner("batch/v1"), job("u", None, "Failed"), true),
            (owner("batch/v1"), job("recreated", None, "Suspended"), true),
            (owner("batch/v1"), job("u", Some("example.com/queue"), "Complete"), false),
        ];
        for (owners, job, expected) in cases {
            let pod: Pod = from_value(json!({"metadata": {"ownerReferences": owners}})).unwrap();
            let typed: Option<Job> = from_value(job.clone()).unwrap();
            assert_eq!(is_abandoned(&pod, typed.as_ref()), expected, "{owners} {job}");
        }
    }
}
