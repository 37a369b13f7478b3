//! Notices changes of iptables-legacy's filter table, for which the kernel sends no notifications.
//!
//! The table is polled once it exists. Until then inotify waits for iptables to use its lock file, so that a machine
//! without legacy rules runs no timer.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use nft::Ip;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::legacy;

const LOCK_DIR: &str = "/run";
const LOCK_FILE: &str = "/run/xtables.lock";
const PERIOD: Duration = Duration::from_secs(1);

/// Yields when the table appears, and then whenever it differs from the previous poll.
pub fn changes(ip: Ip) -> BoxStream<'static, ()> {
    let changes = futures::stream::unfold(None, move |previous| async move {
        if !matches!(legacy::is_in_use(ip), Ok(true))
            && let Err(error) = wait_until_in_use(ip).await
        {
            tracing::warn!(%error, "failed to watch {LOCK_FILE}; polling for iptables-legacy instead");
        }
        loop {
            if previous.is_some() {
                tokio::time::sleep(PERIOD).await;
            }
            // A failure counts as a change once, and the read that follows reports it.
            let table = task::spawn_blocking(move || legacy::read(ip).ok().flatten()).await.ok().flatten();
            if previous.as_ref() != Some(&table) {
                return Some(((), Some(table)));
            }
        }
    });
    changes.boxed()
}

async fn wait_until_in_use(ip: Ip) -> io::Result<()> {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
    let fd: OwnedFd = inotify.as_fd().try_clone_to_owned()?;
    // SAFETY: an `OwnedFd` always gives the same descriptor, which is open until it is dropped.
    let events = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?;
    inotify.add_watch(LOCK_DIR, AddWatchFlags::IN_CREATE)?;
    loop {
        // If the file is missing, its creation wakes this loop.
        _ = inotify.add_watch(LOCK_FILE, AddWatchFlags::IN_CLOSE);
        if legacy::is_in_use(ip)? {
            return Ok(());
        }
        events.readable().await?.clear_ready();
        while inotify.read_events().is_ok() {}
    }
}
