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
    /// The program blocks it. That counts as delivered until the program unblocks it without a handler.
    Blocked,
    /// The program did not get it; see [`Core::resend_stop_signal`].
    Discarded,
}

impl Delivery {
    /// What became of a signal, by the program's disposition after it was sent.
    fn after(disposition: Disposition) -> Self {
        match disposition {
            Disposition::Receives => Self::Delivered,
            Disposition::Blocks => Self::Blocked,
            Disposition::Discards => Self::Discarded,
        }
    }
}

impl Core {
    /// Sends the stop signal now, unless the program got it from an earlier request.
    pub(super) async fn send_stop_signal(
        self: &Arc<Self>,
        shim: &Connection,
        container: &Arc<Container>,
    ) -> cri::Result<Delivery> {
        let mut delivered = container.stop_signal_delivered.lock().await;
        let failed = |error: std::io::Error| cri::Error::Failed { operation: OPERATION, message: error.to_string() };
        if *delivered || util::fs::exists(self.delivered_file(container)).map_err(failed)? {
            return Ok(Delivery::Delivered);
        }
        let Some(pid) = pid_of(container) else { return Ok(Delivery::Discarded) };
        let signal = container.record.stop_signal;
        let delivery = match blocking(OPERATION, move || Ok(send_if_unhandled(pid, signal))).await? {
            Some(delivery) => delivery,
            None => self.ask_to_stop(shim, container).await.map(|()| Delivery::Delivered)?,
        };
        if delivery != Delivery::Discarded {
            self.record_delivery(container, &mut delivered, true);
        }
        Ok(delivery)
    }

    /// Follows an attempt that ended as `delivery`. If the program discards the signal, waits until it catches or
    /// blocks it, and sends it again. Polls without a limit: the caller drops the future when the container exits or
    /// the grace period ends.
    pub(super) async fn resend_stop_signal(
        self: &Arc<Self>,
        shim: &Connection,
        container: &Arc<Container>,
        mut delivery: Delivery,
    ) -> cri::Result<()> {
        let signal = container.record.stop_signal;
        let (mut interval, mut previous) = (FIRST_POLL, None);
        while delivery != Delivery::Delivered {
            tokio::time::sleep(interval).await;
            interval = (interval * 2).min(MAX_POLL);
            let Some(pid) = pid_of(container) else { continue };
            let current = blocking(OPERATION, move || Ok(read_confirmed(pid, signal))).await?;
            // Shells block signals for a moment around each fork, and a process that has left `sigwait` seems to
            // discard them until it is scheduled. So these states count only if two polls see them.
            if previous.replace(current) != Some(current) && current != Disposition::Receives {
                continue;
            }
            if delivery == Delivery::Blocked {
                delivery = Delivery::after(current);
                if delivery == Delivery::Discarded {
                    self.record_delivery(container, &mut *container.stop_signal_delivered.lock().await, false);
                }
            } else if current != Disposition::Discards {
                delivery = self.send_stop_signal(shim, container).await?;
                interval = if delivery == Delivery::Blocked { FIRST_POLL } else { interval };
            }
        }
        Ok(())
    }

    fn record_delivery(&self, container: &Container, delivered: &mut bool, is_delivered: bool) {
        *delivered = is_delivered;
        let file = self.delivered_file(container);
        if let Err(error) = if is_delivered { std::fs::write(&file, []) } else { std::fs::remove_file(&file) } {
            tracing::debug!(id = container.record.id, %error, "failed to record whether the stop signal was delivered");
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

/// Reads twice before it reports `Discards`, because a process that is leaving `sigwait` looks so for a moment.
fn read_confirmed(pid: i32, signal: i32) -> Disposition {
    match disposition::read(pid, signal) {
        Disposition::Discards => disposition::read(pid, signal),
        other => other,
    }
}

/// Sends the signal if the process has no handler, and reports what became of it. `None`: nothing was sent.
///
/// A handler that appears between the two reads may have run, so that counts as delivered. Bypassing the shim keeps
/// this window far shorter than a program's startup.
fn send_if_unhandled(pid: i32, signal: i32) -> Option<Delivery> {
    let target = process::pidfd(pid).ok()?;
    if disposition::read(pid, signal) == Disposition::Receives {
        return None;
    }
    process::signal_pidfd(&target, signal).ok()?;
    Some(Delivery::after(read_confirmed(pid, signal)))
}
