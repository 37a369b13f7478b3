//! The leader's loop: it applies observations and results to the state, stores it, and starts what is due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use client::driver::Turn;
use client::{Driver, WorkQueue};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::detect::{self, Focus};
use crate::objects::{self, Stored};
use crate::plan::deliver::{self, Failure, Message, Schedule};
use crate::plan::track::{self, Observation};
use crate::receiver::{Kind, Receiver, Receivers};
use crate::settings::Settings;
use crate::state::State;
use crate::{format, now, send};

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Results of requests are stored at most this often. A crash in between repeats those requests.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// A request that has ended.
struct Sent {
    receiver: String,
    message: Message,
    result: Result<(), Failure>,
}

#[derive(Default)]
struct Channel {
    schedule: Schedule,
    is_busy: bool,
}

struct Leader<'c> {
    client: &'c Client,
    receivers: Arc<Receivers>,
    settings: Settings,
    state: State,
    stored: Stored,
    last_write: Instant,
    /// The state may differ from the stored one.
    is_dirty: bool,
    /// The last write failed, and that has been logged.
    is_write_failing: bool,
    /// A heartbeat vouches for an evaluation, so none is sent before the first.
    has_observed: bool,
    channels: BTreeMap<String, Channel>,
    /// At most one for each receiver, so that none waits for another.
    requests: JoinSet<Sent>,
    /// Its keys are the names of receivers.
    deliveries: Driver<String>,
}

/// Runs until `stop`. `settings` yields the current settings first.
pub(crate) async fn lead(
    client: &Client,
    mut receivers: watch::Receiver<Arc<Receivers>>,
    mut settings: BoxStream<'static, Option<ConfigMap>>,
    stop: CancellationToken,
) -> Result<()> {
    let Some(first) = stop.run_until_cancelled(settings.next()).await.flatten() else { return Ok(()) };
    let (stored, state) = Stored::read(client).await?;
    let mut leader = Leader {
        client,
        receivers: Arc::clone(&receivers.borrow_and_update()),
        settings: objects::parse_settings(first.as_ref()),
        state,
        stored,
        last_write: Instant::now(),
        is_dirty: true,
        is_write_failing: false,
        has_observed: false,
        channels: BTreeMap::new(),
        requests: JoinSet::new(),
        deliveries: Driver::new("alert_delivery", WorkQueue::new()).retry(deliver::RETRY),
    };
    track::resume(&mut leader.state, &leader.settings, now());
    let (focus, focused) = watch::channel(leader.focus());
    let (results, mut observations) = mpsc::channel(1);
    let _detector = AbortOnDropHandle::new(task::spawn(detect::run(client.clone(), focused, results)));
    loop {
        leader.dispatch();
        focus.send_replace(leader.focus());
        let needs_timer = leader.is_dirty || leader.channels.values().any(|it| it.schedule.is_retrying());
        let mut is_urgent = false;
        tokio::select! {
            () = stop.cancelled() => break,
            Ok(()) = receivers.changed() => leader.set_receivers(Arc::clone(&receivers.borrow_and_update())),
            Some(changed) = settings.next() => leader.settings = objects::parse_settings(changed.as_ref()),
            observed = observations.recv() => {
                let Some(observed) = observed else { bail!("the diagnosis has stopped") };
                leader.observe(observed);
                is_urgent = true;
            }
            Some(turn) = leader.deliveries.next() => {
                leader.start_request(turn);
                continue;
            }
            Some(sent) = leader.requests.join_next() => leader.record(&sent?),
            () = sleep(WRITE_INTERVAL), if needs_timer => {}
        }
        leader.is_dirty = true;
        // A start is stored before it is sent, so that a successor knows to send its end.
        if is_urgent || leader.last_write.elapsed() >= WRITE_INTERVAL {
            leader.write().await?;
        }
    }
    while let Some(sent) = leader.requests.try_join_next() {
        leader.record(&sent?);
    }
    if receivers.borrow().is_empty() {
        (leader.state, leader.receivers) = (State::default(), Arc::default());
    }
    leader.write().await
}

impl Leader<'_> {
    fn focus(&self) -> Focus {
        let firing = self.state.alerts.iter().filter(|alert| alert.has_fired && alert.ended.is_none());
        Focus { grace: self.settings.grace, objects: firing.map(|alert| alert.object.clone()).collect() }
    }

    /// A receiver that was replaced keeps its queue, and is tried at once.
    fn set_receivers(&mut self, receivers: Arc<Receivers>) {
        for (name, _) in self.receivers.iter().filter(|(name, old)| receivers.get(*name) != Some(*old)) {
            if let Some(channel) = self.channels.get_mut(name) {
                channel.schedule = Schedule::default();
            }
            if let Some(shown) = self.state.receivers.get_mut(name) {
                deliver::set_error(shown, None, now());
            }
        }
        self.receivers = receivers;
    }

    fn observe(&mut self, observed: Result<Observation, String>) {
        let error = observed.as_ref().err().cloned();
        if let Some(error) = error.as_ref().filter(|_| self.state.error != error) {
            tracing::warn!(error, "cannot examine the cluster for alerts");
        }
        (self.state.error, self.has_observed) = (error, true);
        if let Ok(observation) = observed {
            track::observe(&mut self.state, observation, &self.settings, now());
        }
    }

    fn record(&mut self, Sent { receiver, message, result }: &Sent) {
        let channel = self.channels.entry(receiver.clone()).or_default();
        channel.is_busy = false;
        if let Some(failure) = result.as_ref().err().filter(|_| !channel.schedule.is_retrying()) {
            tracing::warn!(receiver, error = failure.text, "cannot send to an alert receiver");
        }
        deliver::record(&mut self.state, receiver, &mut channel.schedule, message, result, now());
    }

    /// Queues each idle receiver that has a pending message.
    fn dispatch(&mut self) {
        let now = now();
        deliver::enqueue(&mut self.state, &self.receivers, &self.settings, now);
        self.channels.retain(|name, channel| channel.is_busy || self.receivers.contains_key(name));
        for name in self.receivers.keys() {
            self.channels.entry(name.clone()).or_default();
            if self.next_message(name, now).is_some() {
                self.deliveries.queue().add(name.clone());
            }
        }
    }

    fn next_message(&self, name: &str, now: i64) -> Option<(Receiver, Message)> {
        let channel = self.channels.get(name).filter(|channel| !channel.is_busy)?;
        let receiver = self.receivers.get(name)?.as_ref().ok()?;
        if receiver.kind == Kind::Heartbeat && !self.has_observed {
            return None;
        }
        let message = deliver::next(&self.state, name, receiver.kind, &channel.schedule, &self.settings, now)?;
        Some((receiver.clone(), message))
    }

    /// Sends the receiver its next message, if one is still pending.
    fn start_request(&mut self, turn: Turn<String>) {
        let (name, client, now) = (turn.key().clone(), self.client.clone(), now());
        let Some((receiver, message)) = self.next_message(&name, now) else { return };
        let requests = format::requests(receiver.kind, &name, &message, &self.settings.cluster_name, now);
        self.channels.entry(name.clone()).or_default().is_busy = true;
        self.requests.spawn(task::boxed(async move {
            let mut result = Err(Failure { text: "the sender crashed".to_owned(), is_rejection: false });
            let send = async {
                result = send::send(&client, &receiver, requests).await;
                result.clone().map_err(|failure| anyhow!(failure.text))
            };
            turn.reconcile(send).await;
            Sent { receiver: name, message, result }
        }));
    }

    /// Fails only if someone else has written the state. After another failure alerts are still sent: the cause may be
    /// the very problem that they report.
    async fn write(&mut self) -> Result<()> {
        deliver::enqueue(&mut self.state, &self.receivers, &self.settings, now());
        let written = timeout(WRITE_TIMEOUT, self.stored.write(self.client, &self.state)).await;
        (self.last_write, self.is_dirty) = (Instant::now(), false);
        let error = match written {
            Ok(Ok(())) => None,
            Ok(Err(error)) if client::error::has_code(&error, 409) => bail!("store the state of alerts: {error}"),
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("the write timed out".to_owned()),
        };
        if let Some(error) = error.as_ref().filter(|_| !self.is_write_failing) {
            tracing::warn!(error, "cannot store the state of alerts");
        }
        self.is_write_failing = error.is_some();
        Ok(())
    }
}
