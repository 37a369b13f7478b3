//! Remembers the transfers that have ended on this node, so that a command that was paused cannot continue one.
//!
//! The list is in memory. A restart closes the command's connections, and the command checks its hold before it opens
//! another one.

use std::collections::VecDeque;

use anyhow::{Result, ensure};
use parking_lot::Mutex;

/// The oldest entry is dropped when there are more.
const CAPACITY: usize = 256;

struct Transfer {
    volume: String,
    id: String,
}

static ENDED: Mutex<VecDeque<Transfer>> = Mutex::new(VecDeque::new());

/// Makes [`check`] fail for this transfer of the volume.
pub fn record(volume: &str, id: &str) {
    let mut ended = ENDED.lock();
    ended.retain(|it| it.id != id || it.volume != volume);
    ended.push_front(Transfer { volume: volume.to_owned(), id: id.to_owned() });
    ended.truncate(CAPACITY);
}

/// Fails if this transfer of the volume has ended.
pub fn check(volume: &str, id: &str) -> Result<()> {
    let has_ended = ENDED.lock().iter().any(|it| it.id == id && it.volume == volume);
    ensure!(!has_ended, "the transfer of volume {volume} was undone\nhint: run the command again");
    Ok(())
}
