//! Ends the transfers whose command has died, is paused, or could not clean up.
//!
//! Every server runs this, without an election: it takes the same steps as a command, and those are safe to run
//! concurrently. A server counts its own successful reads of an unchanged state, so it compares no clocks, and an
//! outage of the API does not count against a command.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use client::objects::Objects;
use client::watch;
use futures::StreamExt as _;
use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use views::core::v1::PersistentVolume;

use super::state::{self, State};
use super::{Event, RENEW_INTERVAL, REQUEST_TIMEOUT, Session};
use crate::objects;

/// The identity under which servers end transfers.
pub const USER: &str = "system:cox:volumes";
const VOLUMES: &str = "/api/v1/persistentvolumes";
/// A transfer is abandoned when its state has not changed for this many renewal intervals.
const MISSED_RENEWALS: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Creates a client that can upgrade connections, which an in-process client cannot.
pub type Connect = dyn Fn() -> BoxFuture<'static, Result<kube::Client>> + Send + Sync;

/// Runs until it is dropped. While no volume is being transferred, it only waits on a watch. It calls `on_standby` for
/// each change of a volume that has a standby, which saves a second watch in a cluster without one.
pub async fn run(client: kube::Client, connect: &Connect, on_standby: &(dyn Fn() + Sync)) {
    let api = Objects::new(client).with_timeout(REQUEST_TIMEOUT);
    let mut events = Box::pin(api.watch(VOLUMES, watch::Config::default()));
    let (mut tasks, mut handles) = (FuturesUnordered::new(), BTreeMap::<String, AbortHandle>::new());
    loop {
        let event = tokio::select! {
            Some(event) = events.next() => event,
            Some(_) = tasks.next() => continue,
            else => return,
        };
        let (object, exists) = match event {
            watch::Event::InitApply(object) | watch::Event::Apply(object) => (object, true),
            watch::Event::Delete(object) => (object, false),
            watch::Event::Init => {
                tasks.clear();
                handles.clear();
                continue;
            }
            watch::Event::InitDone | watch::Event::Unread(_) => continue,
        };
        let volume = PersistentVolume::of(&object.value);
        let name = volume.metadata().name();
        if crate::standby::state_of(volume).is_some() {
            on_standby();
        }
        if exists && objects::is_local_path(volume) && state::of(volume).is_some() {
            handles.entry(name.to_owned()).or_insert_with(|| {
                let (task, handle) = abortable(supervise(&api, connect, name.to_owned()));
                tasks.push(task);
                handle
            });
        } else if let Some(handle) = handles.remove(name) {
            handle.abort();
        }
    }
}

/// Polls one volume until it is dropped, and ends its transfer whenever that is abandoned.
async fn supervise(api: &Objects, connect: &Connect, name: String) {
    let (mut liveness, last_warning) = (Liveness::default(), Mutex::new(String::new()));
    // A node can be down for days, so a warning is logged only when it changes.
    let log = |event: Event<'_>| match event {
        Event::Warning(text) if *last_warning.lock() != text => {
            text.clone_into(&mut last_warning.lock());
            tracing::warn!(volume = name, error = text, "cannot end an interrupted volume transfer yet");
        }
        Event::Said(text) => tracing::info!(volume = name, "{text}"),
        _ => {}
    };
    loop {
        let stored = api.get(&format!("{VOLUMES}/{name}")).await.unwrap_or_default();
        let volume = PersistentVolume::of(&stored);
        let Some(id) = liveness.observe(state::of(volume)) else {
            tokio::time::sleep(RENEW_INTERVAL).await;
            continue;
        };
        if liveness.unchanged == MISSED_RENEWALS {
            log(Event::Said("ending an interrupted volume transfer"));
        }
        let namespace = volume.spec().claim_ref().namespace();
        let settle = async { Session::new(connect().await?, namespace, "", &log).settle(&name, &id).await };
        if let Err(error) = settle.await {
            log(Event::Warning(&client::error::message(&*error)));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Decides from successive reads of a volume whether its transfer is abandoned.
#[derive(Default)]
struct Liveness {
    last: Option<State>,
    unchanged: u32,
}

impl Liveness {
    /// Takes the result of one read, which is `None` if it failed. Returns the ID of the transfer to end.
    fn observe(&mut self, state: Option<State>) -> Option<String> {
        self.unchanged = if state == self.last { self.unchanged.saturating_add(1) } else { 0 };
        self.last = state;
        // A command of an older release never renews its hold, and may still be copying.
        let state = self.last.as_ref().filter(|state| !state.held || state.renewals.is_some())?;
        (self.unchanged >= MISSED_RENEWALS).then(|| state.id.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transfer_that_is_seen_to_stand_still_is_ended() {
        let state = |held, renewals| Some(State { held, renewals, ..State::default() });
        let ended_at = |read: &dyn Fn(u64) -> Option<State>| {
            let mut liveness = Liveness::default();
            (0..100).find(|number| liveness.observe(read(*number)).is_some())
        };
        assert_eq!(ended_at(&|_| state(true, Some(0))), Some(5), "a dead command");
        assert_eq!(ended_at(&|_| state(false, None)), Some(5), "a committed transfer");
        assert_eq!(ended_at(&|number| state(true, Some(number / 3))), None, "a slow command");
        assert_eq!(ended_at(&|_| state(true, None)), None, "an older release");
        assert_eq!(ended_at(&|number| state(true, Some(0)).filter(|_| number != 4)), Some(10), "an outage");
    }
}
