//! Shares a registry's network error with the pulls that were queued behind the failed one.
//!
//! With `serializeImagePulls`, each Pod would otherwise wait for the timeouts of all Pods before it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kubelet_runtime::cri::Error;
use kubelet_runtime::images::Reference;
use parking_lot::Mutex;

/// After this time, a queued pull tries the registry itself.
const MAX_AGE: Duration = Duration::from_secs(60);

/// When each registry was last found unreachable.
#[derive(Default)]
pub(super) struct Outages(Mutex<BTreeMap<String, Instant>>);

impl Outages {
    /// Runs `pull`, unless the registry of `image` was found unreachable after the time `queued`.
    pub async fn attempt<T>(
        &self,
        image: &str,
        queued: Instant,
        pull: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let registry = Reference::parse(image).map_or_else(|_| image.to_owned(), |reference| reference.registry);
        self.0.lock().retain(|_, failed| failed.elapsed() < MAX_AGE);
        if self.0.lock().get(&registry).is_some_and(|failed| *failed > queued) {
            return Err(Error::Unreachable(format!("{registry} was unreachable for the previous pull in the queue")));
        }
        let result = pull.await;
        if matches!(result, Err(Error::Unreachable(_))) {
            self.0.lock().insert(registry, Instant::now());
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_queued_pulls_from_the_same_registry_share_a_network_error() {
        let (outages, queued) = (Outages::default(), Instant::now());
        let down = async { Err::<(), _>(Error::Unreachable(String::new())) };
        assert!(outages.attempt("a.example/x", queued, down).await.is_err());
        let shared = outages.attempt("a.example/y", queued, async { Ok(()) }).await;
        assert!(matches!(shared, Err(Error::Unreachable(_))));
        assert!(outages.attempt("b.example/y", queued, async { Ok(()) }).await.is_ok());
        assert!(outages.attempt("a.example/y", Instant::now(), async { Ok(()) }).await.is_ok());
    }
}
