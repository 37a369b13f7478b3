//! What every cluster has comes back when somebody deletes it (`kubectl delete all --all` takes the `kubernetes`
//! Service along): upstream looks every ten seconds, here the deletion tells.

use std::sync::Arc;
use std::time::Duration;

use api::{Object, Resource};
use client::Backoff;
use tokio::sync::Notify;

use crate::cache::Observer;
use crate::server::Shared;
use crate::{bootstrap, default_policy};

/// How long the caches may take to hold a deletion that the store has.
const SEEN: Duration = Duration::from_secs(10);

/// Told when one of these objects is deleted.
#[derive(Default)]
pub struct Standing {
    objects: Notify,
    policy: Notify,
}

impl Observer for Standing {
    fn wants(&self, _: &Resource) -> bool {
        false
    }

    fn changed(&self, _: &Resource, _: &str, _: &str, _: Option<&Object>) {}

    fn noticed(&self, resource: &Resource, namespace: &str, name: &str, deleted: bool) {
        if deleted && bootstrap::stands(&resource.plural, namespace, name) {
            self.objects.notify_one();
        }
        if default_policy::is_affected(resource, namespace, name, deleted) {
            self.policy.notify_one();
        }
    }
}

/// Makes them again, until the server stops.
pub async fn follow(server: Arc<Shared>, standing: Arc<Standing>) {
    let mut backoff = Backoff::default();
    loop {
        let (part, signal) = tokio::select! {
            () = standing.objects.notified() => (Part::Objects, &standing.objects),
            () = standing.policy.notified() => (Part::Policy, &standing.policy),
            () = server.stopping.cancelled() => return,
        };
        let Err(error) = restore(&server, part).await else {
            backoff = Backoff::default();
            continue;
        };
        tracing::warn!(error, "failed to recreate a built-in object; retrying");
        signal.notify_one();
        tokio::select! {
            () = tokio::time::sleep(backoff.wait()) => {}
            () = server.stopping.cancelled() => return,
        }
    }
}

enum Part {
    Objects,
    Policy,
}

async fn restore(server: &Arc<Shared>, part: Part) -> Result<(), String> {
    // The deletion was told of before the caches had it.
    let revision = server.caches.store_revision().await.map_err(|error| error.to_string())?;
    if !server.caches.progress.wait(revision, SEEN).await {
        return Err(format!("the caches did not reach the store's revision {revision}"));
    }
    let result = match part {
        Part::Objects => bootstrap::standing(server).await,
        Part::Policy => default_policy::restore(server).await,
    };
    result.map_err(|(what, status)| format!("create {what}: {status}"))
}
