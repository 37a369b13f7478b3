//! Limits how many layers a node sends at once, in all and to each client.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// Each layer that is being sent takes a thread.
const MAX_UPLOADS: usize = 32;
/// A client that reads slowly must leave slots for the others.
const MAX_UPLOADS_PER_CLIENT: usize = MAX_UPLOADS / 2;

/// The slots for uploads.
pub struct Uploads {
    all: Arc<Semaphore>,
    /// By user name. An entry is live while its client holds or awaits a slot.
    clients: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// The permission to send one layer. Dropping it frees the slot.
pub struct Slot {
    _of_client: OwnedSemaphorePermit,
    _of_all: OwnedSemaphorePermit,
}

impl Default for Uploads {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(MAX_UPLOADS)), clients: Mutex::default() }
    }
}

impl Uploads {
    /// Waits for a free slot. Requests above the client's own limit do not queue ahead of other clients.
    pub async fn acquire(&self, client: &str) -> Result<Slot, AcquireError> {
        let of_client = self.semaphore_of(client).acquire_owned().await?;
        Ok(Slot { _of_client: of_client, _of_all: self.all.clone().acquire_owned().await? })
    }

    fn semaphore_of(&self, client: &str) -> Arc<Semaphore> {
        let mut clients = self.clients.lock();
        clients.retain(|_, semaphore| semaphore.strong_count() > 0);
        clients.get(client).and_then(Weak::upgrade).unwrap_or_else(|| {
            let semaphore = Arc::new(Semaphore::new(MAX_UPLOADS_PER_CLIENT));
            clients.insert(client.to_owned(), Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn take_free_slots(uploads: &Uploads, client: &str) -> Vec<Slot> {
        (0..2 * MAX_UPLOADS).map_while(|_| uploads.acquire(client).now_or_never()?.ok()).collect()
    }

    #[test]
    fn one_client_cannot_take_all_slots() {
        let uploads = Uploads::default();
        let mut first = take_free_slots(&uploads, "first");
        let mut waiting = Box::pin(uploads.acquire("first"));
        assert!(waiting.as_mut().now_or_never().is_none());
        let second = take_free_slots(&uploads, "second");
        assert_eq!([first.len(), second.len(), take_free_slots(&uploads, "third").len()], [16, 16, 0]);

        first.pop();
        assert!(waiting.now_or_never().is_some_and(|slot| slot.is_ok()));
        drop((first, second));
        assert_eq!(take_free_slots(&uploads, "third").len(), 16);
        assert_eq!(uploads.clients.lock().len(), 1, "idle clients are forgotten");
    }
}
