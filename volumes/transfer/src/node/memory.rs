//! What a node's operations share, and forget when the process ends. A restart also closes their connections, so no
//! request from before it arrives afterwards.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::{Condvar, Mutex};
use tokio::sync::Semaphore;

use super::standby::{Assigned, Progress};
use super::{MAX_OPERATIONS, peer};

/// The oldest ended transfer is forgotten when there are more.
const MAX_ENDED: usize = 1024;

/// One for each node.
pub struct Memory {
    pub(super) started: Instant,
    pub(super) slots: Arc<Semaphore>,
    pub(super) grants: Mutex<Vec<peer::Grant>>,
    /// The sets that the node sends, and those that it receives.
    pub(super) sources: Mutex<BTreeMap<String, Assigned>>,
    pub(super) sets: Mutex<BTreeMap<String, Progress>>,
    /// Notified when a source's assignment changes, and when a copy is closed.
    pub(super) assigned: Condvar,
    pub(super) closed: Condvar,
    /// Orders the changes of lease files.
    pub(super) leases: Mutex<()>,
    /// The volumes that an operation is changing.
    busy: Mutex<Vec<String>>,
    freed: Condvar,
    /// Each is a volume and the ID of its transfer, or a set and the ID of its lease.
    ended: Mutex<VecDeque<[String; 2]>>,
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            slots: Arc::new(Semaphore::new(MAX_OPERATIONS)),
            grants: Mutex::default(),
            sources: Mutex::default(),
            sets: Mutex::default(),
            assigned: Condvar::new(),
            closed: Condvar::new(),
            leases: Mutex::default(),
            busy: Mutex::default(),
            freed: Condvar::new(),
            ended: Mutex::default(),
        }
    }
}

impl Memory {
    /// Makes [`Self::check`] fail for this ID, so that a late request cannot continue its transfer or lease.
    pub(super) fn end(&self, subject: &str, id: &str) {
        let mut ended = self.ended.lock();
        ended.retain(|it| *it != [subject, id]);
        ended.push_front([subject.to_owned(), id.to_owned()]);
        ended.truncate(MAX_ENDED);
    }

    /// Fails if the ID has ended for `subject`, or for any if that is empty.
    pub(super) fn check(&self, subject: &str, id: &str) -> Result<()> {
        let has_ended = self.ended.lock().iter().any(|[of, it]| it == id && (subject.is_empty() || of == subject));
        ensure!(!has_ended, crate::ENDED);
        Ok(())
    }

    /// Admits one operation that changes these volumes, until the result is dropped. Blocks.
    pub(super) fn lock<'a>(&'a self, volumes: &'a [String], wait: Duration) -> Result<impl Sized + 'a> {
        let mut busy = self.busy.lock();
        let waited = self.freed.wait_while_for(&mut busy, |busy| busy.iter().any(|it| volumes.contains(it)), wait);
        ensure!(!waited.timed_out(), "another transfer of volume {} is still running", volumes.join(" or "));
        busy.extend_from_slice(volumes);
        Ok(task::defer(|| {
            self.busy.lock().retain(|other| !volumes.contains(other));
            self.freed.notify_all();
        }))
    }
}
