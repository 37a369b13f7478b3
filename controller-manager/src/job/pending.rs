//! The controller's own writes that its caches do not show yet. Planning on such a cache would repeat them: it would
//! create a second Pod for an index, or count a Pod again.

use std::collections::HashMap;
use std::time::Duration;

use compact_str::CompactString;
use tokio::time::Instant;

use super::pod::is_tracked;
use crate::pods::Pod;

/// How long to wait for the Pod cache before reading from the API server instead.
const CACHE_TIMEOUT: Duration = Duration::from_secs(5);

/// A write to a Pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    Create,
    Untrack,
    Delete,
}

/// Where the next sync may read a Job's Pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Cache,
    /// Nowhere yet: wait for a watch event, at most this long.
    Wait(Duration),
    ApiServer,
}

/// The pending writes for one Job.
#[derive(Default)]
pub struct Pending {
    /// The resource version of the last status write.
    job_version: u64,
    pods: Vec<(CompactString, Write)>,
    last_write: Option<Instant>,
    /// The Pod cache is not used until it matches a list from the API server.
    needs_list: bool,
}

impl Pending {
    pub fn wrote_status(&mut self, version: Option<&str>) {
        self.job_version = version.and_then(|text| text.parse().ok()).unwrap_or(0);
    }

    /// Whether a Job with this resource version includes the last status write.
    pub fn is_job_current(&self, version: Option<&str>) -> bool {
        version.and_then(|text| text.parse::<u64>().ok()).is_none_or(|version| version >= self.job_version)
    }

    pub fn wrote_pod(&mut self, name: &str, write: Write) {
        self.pods.push((name.into(), write));
        self.last_write = Some(Instant::now());
    }

    /// A request failed without a definite refusal, so it may have taken effect.
    pub fn outcome_unknown(&mut self) {
        self.needs_list = true;
    }

    /// The Pods were listed from the API server, which reflects every earlier write.
    pub fn listed(&mut self, matches_cache: bool) {
        self.pods.clear();
        self.needs_list = !matches_cache;
    }

    /// `pods` are the Job's Pods in the cache.
    pub fn source<'a>(&mut self, pods: impl Iterator<Item = &'a Pod>) -> Source {
        if self.needs_list {
            return Source::ApiServer;
        }
        if !self.pods.is_empty() {
            let by_name: HashMap<_, _> = pods.map(|pod| (&pod.name, pod)).collect();
            self.pods.retain(|(name, write)| match (write, by_name.get(name)) {
                (Write::Create, pod) => pod.is_none(),
                (Write::Untrack, pod) => pod.is_some_and(|pod| is_tracked(pod)),
                (Write::Delete, pod) => pod.is_some_and(|pod| pod.deletion.is_none()),
            });
        }
        match self.last_write.and_then(|time| CACHE_TIMEOUT.checked_sub(time.elapsed())) {
            _ if self.pods.is_empty() => Source::Cache,
            Some(left) if !left.is_zero() => Source::Wait(left),
            _ => Source::ApiServer,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::job::pod::TRACKING_FINALIZER;

    fn pod(metadata: Value) -> Option<Pod> {
        Some(serde_json::from_value(json!({"metadata": metadata})).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_stale_cache_is_never_used() {
        let plain = pod(json!({"name": "p"}));
        let tracked = pod(json!({"name": "p", "finalizers": [TRACKING_FINALIZER]}));
        let deleted = pod(json!({"name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z"}));
        let cases = [
            (Write::Create, &None, &tracked),
            (Write::Untrack, &tracked, &plain),
            (Write::Untrack, &tracked, &None),
            (Write::Delete, &plain, &deleted),
            (Write::Delete, &plain, &None),
        ];
        for (write, stale, current) in cases {
            let mut pending = Pending::default();
            pending.wrote_pod("p", write);
            assert_eq!(pending.source(stale.iter()), Source::Wait(CACHE_TIMEOUT), "{write:?}");
            tokio::time::advance(CACHE_TIMEOUT).await;
            assert_eq!(pending.source(stale.iter()), Source::ApiServer, "{write:?}");
            assert_eq!(pending.source(current.iter()), Source::Cache, "{write:?}");
        }
    }

    #[test]
    fn after_an_unknown_outcome_pods_are_listed_until_the_cache_matches() {
        let mut pending = Pending::default();
        pending.outcome_unknown();
        assert_eq!(pending.source(None.into_iter()), Source::ApiServer);
        pending.listed(false);
        assert_eq!(pending.source(None.into_iter()), Source::ApiServer);
        pending.listed(true);
        assert_eq!(pending.source(None.into_iter()), Source::Cache);
    }

    #[test]
    fn job_versions_compare_as_numbers() {
        let mut pending = Pending::default();
        pending.wrote_status(Some("10"));
        assert_eq!(["9", "10", "100"].map(|version| pending.is_job_current(Some(version))), [false, true, true]);
    }
}
