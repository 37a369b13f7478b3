//! Retries work that the API server forbade as soon as a ResourceQuota of its namespace has more room.
//!
//! A quota's refusal differs from other 403 responses only in its text, so all of them are retried.

use std::any::Any;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api::NamespacedName;
use client::driver::{Key, Work};
use client::{Change, WorkQueue};
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use parking_lot::{Mutex, RwLock};

use crate::context::is_code;

/// The API server's cache of quotas can lag behind ours, so a second retry follows after this long.
const SECOND_RETRY: Duration = Duration::from_secs(1);
/// Stands for the namespace of keys that have none. A quota in any namespace retries them.
const ANY_NAMESPACE: &str = "";

type Listener = Box<dyn Fn(&str) + Send + Sync>;

/// Connects the quota informer to the queues of all controllers. Clones share it.
#[derive(Clone, Default)]
pub struct Refusals {
    listeners: Arc<RwLock<Vec<Listener>>>,
}

impl Refusals {
    /// Wraps `work`, so that each key whose last reconcile failed with a 403 returns to `queue` when a quota has room.
    pub fn track<T: Key>(&self, queue: WorkQueue<T>, work: Work<T>) -> Work<T> {
        // A key stays here during its retry, so a quota that changes meanwhile queues it again.
        let refused = Arc::new(Mutex::new(HashMap::<String, HashSet<T>>::new()));
        let waiting = Arc::clone(&refused);
        self.listeners.write().push(Box::new(move |namespace| {
            let waiting = waiting.lock();
            for key in [namespace, ANY_NAMESPACE].into_iter().filter_map(|name| waiting.get(name)).flatten() {
                queue.add(key.clone());
                queue.add_after(key.clone(), SECOND_RETRY);
            }
        }));
        Arc::new(move |key| {
            let (reconcile, refused) = (work(key.clone()), Arc::clone(&refused));
            Box::pin(async move {
                let result = reconcile.await;
                let (mut refused, namespace) = (refused.lock(), namespace_of(&key));
                if result.as_ref().is_err_and(|error| is_code(&**error, 403)) {
                    refused.entry(namespace.to_owned()).or_default().insert(key.clone());
                } else if refused.get_mut(namespace).is_some_and(|keys| keys.remove(&key) && keys.is_empty()) {
                    refused.remove(namespace);
                }
                result
            })
        })
    }

    /// Handles an event of the quota informer.
    pub fn update(&self, change: &Change<'_, ResourceQuota>) {
        let has_more_room = match change {
            Change::Added(_) => false,
            Change::Updated { old, new } => may_admit_more(old, new),
            Change::Deleted(_) => true,
        };
        if has_more_room {
            let namespace = change.object().metadata.namespace.as_deref().unwrap_or_default();
            self.listeners.read().iter().for_each(|listener| listener(namespace));
        }
    }
}

fn namespace_of(key: &dyn Any) -> &str {
    key.downcast_ref::<NamespacedName>().map_or(ANY_NAMESPACE, |key| &key.namespace)
}

/// Whether the limits changed, or a usage fell or was counted for the first time. Admission reads only the status.
fn may_admit_more(old: &ResourceQuota, new: &ResourceQuota) -> bool {
    let (Some(old), Some(new)) = (&old.status, &new.status) else { return true };
    let amount = |amounts: &Option<BTreeMap<String, Quantity>>, resource: &str| {
        api::quantity::Quantity::parse(&amounts.as_ref()?.get(resource)?.0).ok()
    };
    let is_lower = |resource: &String| match (amount(&old.used, resource), amount(&new.used, resource)) {
        (Some(before), Some(after)) => after < before,
        _ => true,
    };
    old.hard != new.hard || new.used.iter().flat_map(BTreeMap::keys).any(is_lower)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::atomic::{AtomicU16, Ordering};

    use kube::core::Status;
    use serde_json::{Value, json};

    use super::*;

    fn quota(namespace: &str, hard: &str, used: Value) -> Arc<ResourceQuota> {
        let status = json!({"hard": {"cpu": hard}, "used": used});
        Arc::new(serde_json::from_value(json!({"metadata": {"namespace": namespace}, "status": status})).unwrap())
    }

    #[test]
    fn only_rising_usage_causes_no_retry() {
        let used = |cpu: &str| json!({"cpu": cpu});
        for (name, before, hard, after, expected) in [
            ("raised", used("2"), "3", used("2"), true),
            ("usage fell", used("2"), "2", used("1500m"), true),
            ("first count", json!({}), "2", used("0"), true),
            ("usage rose", used("900m"), "2", used("1"), false),
            ("unchanged", used("2"), "2", used("2"), false),
        ] {
            assert_eq!(may_admit_more(&quota("a", "2", before), &quota("a", hard, after)), expected, "{name}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_forbidden_key_is_queued_by_a_quota_of_its_namespace() {
        let (refusals, queue, code) = (Refusals::default(), WorkQueue::new(), Arc::new(AtomicU16::new(0)));
        let response = Arc::clone(&code);
        let fail: Work<NamespacedName> = Arc::new(move |_| {
            let status = Status::failure("refused", "").with_code(response.load(Ordering::Relaxed));
            Box::pin(async { Err(anyhow::Error::from(client::Error::Api(Box::new(status))).context("create Pod")) })
        });
        let work = refusals.track(queue.clone(), fail);
        // The first case shows that a key is forgotten after another result.
        for (codes, namespace, queued) in [([403, 500], "a", 0), ([500, 403], "b", 0), ([403, 403], "a", 1)] {
            for next in codes {
                code.store(next, Ordering::Relaxed);
                work(NamespacedName::new("a", "web")).await.unwrap_err();
            }
            refusals.update(&Change::Deleted(&quota(namespace, "1", json!({}))));
            assert_eq!(queue.len(), queued, "{codes:?} {namespace}");
        }
    }
}
