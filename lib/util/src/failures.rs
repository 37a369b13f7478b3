//! The background work of a node that has failed and will be tried again, for `cox status`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// One broken disk can fail the work for every Pod.
const MAX_FAILURES: usize = 100;

type Publish = Box<dyn Fn(Vec<String>) + Send + Sync>;

/// Where components record how their retried work went. Clones share their state. The default only logs.
#[derive(Clone, Default)]
pub struct Failures(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    errors: BTreeMap<String, String>,
    publish: Option<Publish>,
}

impl fmt::Debug for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Failures").finish_non_exhaustive()
    }
}

impl Failures {
    /// Passes all current failures to `publish`, now and after each change, on the thread that made it. From now on
    /// `publish` logs them.
    pub fn publish_to(&self, publish: impl Fn(Vec<String>) + Send + Sync + 'static) {
        let state = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.publish = Some(Box::new(publish));
        state.publish();
    }

    /// Records the result of an attempt, and returns its value. `work` continues "cannot", as in "remove unused
    /// images". A failure is shown until the same work succeeds or is [cleared](Self::clear), so the caller must retry.
    pub fn track<T, E: fmt::Display>(&self, work: &str, result: Result<T, E>) -> Option<T> {
        self.set(work, result.as_ref().err().map(|error| format!("{error:#}")));
        result.ok()
    }

    /// Forgets the failure of work that is no longer needed.
    pub fn clear(&self, work: &str) {
        self.set(work, None);
    }

    fn set(&self, work: &str, error: Option<String>) {
        let state = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = state.errors.get(work);
        if known == error.as_ref() || (known.is_none() && state.errors.len() >= MAX_FAILURES) {
            return;
        }
        if let (Some(error), None) = (&error, &state.publish) {
            tracing::warn!("cannot {work}: {error}");
        }
        match error {
            Some(error) => state.errors.insert(work.to_owned(), error),
            None => state.errors.remove(work),
        };
        state.publish();
    }
}

impl State {
    fn publish(&self) {
        if let Some(publish) = &self.publish {
            publish(self.errors.iter().map(|(work, error)| format!("cannot {work}: {error}")).collect());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_failure_is_published_once_and_ends_with_the_next_success() {
        let (sender, published) = std::sync::mpsc::channel();
        let failures = Failures::default();
        failures.publish_to(move |lines| sender.send(lines).unwrap());
        assert_eq!(failures.track("list Pods", Ok::<_, String>(1)), Some(1));
        for _ in 0..2 {
            let error = anyhow::anyhow!("I/O error").context("read pods/");
            assert_eq!(failures.track("list Pods", Err::<(), _>(error)), None);
        }
        failures.track("list Pods", Ok::<_, String>(()));
        let published: Vec<_> = published.try_iter().collect();
        assert_eq!(published, [vec![], vec!["cannot list Pods: read pods/: I/O error".to_owned()], vec![]]);
    }
}
