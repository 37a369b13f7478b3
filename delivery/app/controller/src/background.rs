//! The long steps of an App, which run beside its reconciles and queue the App when they progress or end.

use app::Id;
use client::WorkQueue;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

/// Queues one App for a reconcile.
#[derive(Clone)]
pub struct Wake {
    pub queue: WorkQueue<Id>,
    pub id: Id,
}

impl Wake {
    pub fn now(&self) {
        self.queue.add(self.id.clone());
    }

    pub fn at(&self, time: Instant) {
        self.queue.add_after(self.id.clone(), time.saturating_duration_since(Instant::now()));
    }

    /// Starts a task that queues the App when it ends, also by a panic.
    pub fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Task<T> {
        let (wake, (sender, result)) = (self.clone(), oneshot::channel());
        let work = Box::pin(work.in_current_span());
        let running = task::spawn(async move {
            let _wake = task::defer(|| wake.now());
            // Moved below the guard, so that a panic closes the channel before the App is queued.
            let sender = sender;
            drop(sender.send(work.await));
        });
        Task { result, _running: AbortOnDropHandle::new(running) }
    }
}

/// Dropping it aborts the task.
pub struct Task<T> {
    result: oneshot::Receiver<T>,
    _running: AbortOnDropHandle<()>,
}

/// Empties `slot` if its task has ended, and returns the task's result, or that of `crashed` after a panic.
pub fn take_result<T>(slot: &mut Option<Task<T>>, crashed: impl FnOnce() -> T) -> Option<T> {
    let result = match slot.as_mut()?.result.try_recv() {
        Ok(result) => result,
        Err(TryRecvError::Empty) => return None,
        Err(TryRecvError::Closed) => crashed(),
    };
    *slot = None;
    Some(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_queues_its_app_once_it_has_a_result_or_has_crashed() {
        for expected in ["done", "crashed"] {
            let wake = Wake { queue: WorkQueue::new(), id: Id { namespace: "team".into(), name: "shop".into() } };
            let mut slot = Some(wake.spawn(async move {
                assert_eq!(expected, "done", "a panic on purpose");
                "done"
            }));
            assert_eq!(take_result(&mut slot, || "crashed"), None);
            assert_eq!(wake.queue.next().await.as_ref(), Some(&wake.id));
            assert_eq!(take_result(&mut slot, || "crashed"), Some(expected));
            assert!(slot.is_none());
        }
    }
}
