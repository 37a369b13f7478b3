//! Delivers a container's stop signal to its program once.
//!
//! A container that is stopped just after its start has no handler yet, so the kernel discards the signal and the
//! stop takes the whole grace period. Repeating the signal blindly is no fix: many programs treat a second one as an
//! order to exit without cleaning up.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::disposition::{self, Disposition};
use super::sandboxes::blocking;
use super::{Container, Core, Phase};
use crate::connection::Connection;
use crate::cri;
use crate::syscall::process;

const OPERATION: &str = "stop container";
/// A file in the container's directory that exists once the program got the signal. It survives a runtime restart.
const DELIVERED_FILE: &str = "stop-signal-delivered";
/// The kernel does not report a new signal handler, so it is polled for.
const FIRST_POLL: Duration = Duration::from_millis(5);
const MAX_POLL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// The program got the signal, or may have: it is never sent again.
    Delivered,
    /// The program did not get it; see [`Core::resend_stop_signal`].
    Discarded,
}

impl Core {
    /// Sends the stop signal now, unless the program got it from an earlier request.
    pub(super) async fn send_stop_signal(
        self: &Arc<Self>,
        shim: &Connection,
        container: &Arc<Container>,
    ) -> cri::Result<Delivery> {
        let mut delivered = container.stop_signal_delivered.lock().await;
        let file = self.delivered_file(container);
        if *delivered || file.exists() {
            return Ok(Delivery::Delivered);
        }
        let Some(pid) = pid_of(container) else { return Ok(Delivery::Discarded) };
        let signal = container.record.stop_signal;
        match blocking(OPERATION, move || Ok(send_if_unhandled(pid, signal))).await? {
            Some(Delivery::Discarded) => return Ok(Delivery::Discarded),
            Some(Delivery::Delivered) => {}
            None => self.ask_to_stop(shim, container).await?,
        }
        *delivered = true;
        if let Err(error) = std::fs::write(&file, []) {
            tracing::debug!(id = container.record.id, %error, "failed to record that the stop signal was delivered");
        }
        Ok(Delivery::Delivered)
    }

    /// Waits until the program catches or blocks the stop signal that it discarded, then sends it again.
    /// Polls without a limit: the caller drops the future when the container exits or the grace period ends.
    pub(super) async fn resend_stop_signal(
        self: &Arc<Self>,
        shim: &Connection,
        container: &Arc<Container>,
    ) -> cri::Result<()> {
        let signal = container.record.stop_signal;
        let (mut interval, mut previous) = (FIRST_POLL, Disposition::Discards);
        loop {
            tokio::time::sleep(interval).await;
            interval = (interval * 2).min(MAX_POLL);
            let Some(pid) = pid_of(container) else { continue };
            let current = blocking(OPERATION, move || Ok(disposition::read(pid, signal))).await?;
            // Shells block signals for a moment around each fork, and would discard this one afterwards.
            let accepts = current == Disposition::Receives || (current == Disposition::Blocks && previous == current);
            if accepts && self.send_stop_signal(shim, container).await? == Delivery::Delivered {
                return Ok(());
            }
            previous = current;
        }
    }

    fn delivered_file(&self, container: &Container) -> PathBuf {
        self.config.container_directory(&container.record.id).join(DELIVERED_FILE)
    }
}

fn pid_of(container: &Container) -> Option<i32> {
    match *container.phase.borrow() {
        Phase::Running { pid, .. } => Some(pid),
        Phase::Created | Phase::Starting | Phase::Exited(_) => None,
    }
}

/// Sends the signal if the process is expected to discard it, and reports whether it did. `None`: nothing was sent.
///
/// A handler that appears between the two reads may have run, so that counts as delivered. Bypassing the shim keeps
/// this window far shorter than a program's startup.
fn send_if_unhandled(pid: i32, signal: i32) -> Option<Delivery> {
    let target = process::pidfd(pid).ok()?;
    if disposition::read(pid, signal) != Disposition::Discards {
        return None;
    }
    process::signal_pidfd(&target, signal).ok()?;
    let discarded = disposition::read(pid, signal) == Disposition::Discards;
    Some(if discarded { Delivery::Discarded } else { Delivery::Delivered })
}
