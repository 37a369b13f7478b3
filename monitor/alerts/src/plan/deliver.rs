//! Who is sent what: each receiver's queue, silences, retries, and Alertmanager's repeats.
//!
//! A queue is not a list of its own. It follows from `due` and `notified` of the stored alerts.

use std::cmp::Reverse;

use client::Retry;

use super::has_passed;
use super::track::MAX_ENDED;
use crate::receiver::{Kind, Receivers};
use crate::settings::Settings;
use crate::state::{Alert, ReceiverState, State, truncate};

/// Seconds between heartbeats, and between repeats to Alertmanager. A little under four evaluations.
const REPEAT: i64 = 55;
pub(crate) const RETRY: Retry = Retry::seconds(1, 60);
/// The alerts in one chat message. Slack and ntfy limit the rate of messages.
const MAX_BATCH: usize = 10;
const MAX_ERROR: usize = 300;

/// One request to a receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    Firing(Vec<Alert>),
    Resolved(Vec<Alert>),
    Heartbeat,
    /// With the number of the request.
    Test(i64),
}

/// Why a message did not arrive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub text: String,
    /// The receiver objects to this message, and might take another.
    pub is_rejection: bool,
}

/// The timing of one receiver. It is not stored: a new leader retries and repeats at once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Schedule {
    /// In a row.
    failures: u32,
    rejections: usize,
    last_failure: i64,
    last_repeat: Option<i64>,
    /// When Alertmanager was last sent the start of an alert that had already ended.
    last_late_start: Option<i64>,
}

impl Schedule {
    pub fn is_retrying(&self) -> bool {
        self.failures > 0
    }
}

/// Brings the queues in line with the receivers and silences, and removes the alerts that everyone is done with.
pub(crate) fn enqueue(state: &mut State, receivers: &Receivers, settings: &Settings, now: i64) {
    state.receivers.retain(|name, _| receivers.contains_key(name));
    for (name, receiver) in receivers {
        let shown = state.receivers.entry(name.clone()).or_default();
        match receiver {
            Ok(receiver) => (shown.kind, shown.url) = (receiver.kind.name().to_owned(), receiver.redacted_url()),
            Err(error) => {
                set_error(shown, Some(error), now);
                if let Some(number) = settings.tests.get(name) {
                    (shown.tested, shown.test_error) = (*number, shown.error.clone());
                }
            }
        }
    }
    let wanted =
        |name: &String| receivers.get(name).is_some_and(|it| !matches!(it, Ok(it) if it.kind == Kind::Heartbeat));
    for alert in &mut state.alerts {
        alert.due.retain(wanted);
        alert.notified.retain(wanted);
        if alert.has_fired && alert.ended.is_none() {
            alert.due.clear();
            if !settings.is_silenced(&alert.object, &alert.fingerprint(), now) {
                alert.due.extend(receivers.keys().filter(|it| wanted(it) && !alert.notified.contains(it)).cloned());
            }
        }
    }
    state.alerts.retain(|alert| alert.ended.is_none() || !alert.due.is_empty() || !alert.notified.is_empty());
    while let Some(position) = surplus(&state.alerts) {
        let alert = state.alerts.remove(position);
        for name in alert.due.iter().chain(&alert.notified) {
            state.receivers.entry(name.clone()).or_default().dropped += 1;
        }
    }
}

/// The position of the ended alert to drop, if there are too many: the oldest of the namespace that has the most. But
/// an end that a receiver waits for is worth more than an alert that it never heard of.
fn surplus(alerts: &[Alert]) -> Option<usize> {
    let ended = || alerts.iter().enumerate().filter(|(_, alert)| alert.ended.is_some());
    if ended().count() <= MAX_ENDED {
        return None;
    }
    let count = |namespace: &str| ended().filter(|(_, alert)| alert.object.namespace == namespace).count();
    let worth = |alert: &Alert| (Reverse(count(&alert.object.namespace)), !alert.notified.is_empty());
    ended().min_by_key(|(_, alert)| worth(alert)).map(|(position, _)| position)
}

/// What to send to a receiver that has no request under way.
pub(crate) fn next(
    state: &State,
    name: &str,
    kind: Kind,
    schedule: &Schedule,
    settings: &Settings,
    now: i64,
) -> Option<Message> {
    let tested = state.receivers.get(name).map(|receiver| receiver.tested);
    if let Some(number) = settings.tests.get(name).filter(|number| Some(**number) != tested) {
        return Some(Message::Test(*number));
    }
    let delay = RETRY.delay(schedule.failures).as_secs().cast_signed();
    if schedule.is_retrying() && !has_passed(schedule.last_failure, delay, now) {
        return None;
    }
    let is_over = |time: Option<i64>| time.is_none_or(|time| has_passed(time, REPEAT, now));
    if kind == Kind::Heartbeat {
        return (state.error.is_none() && is_over(schedule.last_repeat)).then_some(Message::Heartbeat);
    }
    let is_due = |alert: &Alert| alert.due.iter().any(|due| due == name);
    let mut queue = queue(state, name);
    // Alertmanager waits before it notifies, and says nothing of an alert that ends meanwhile.
    queue.retain(|alert| is_due(alert) || is_over(schedule.last_late_start));
    let limit = match kind {
        _ if schedule.rejections > 0 && !queue.is_empty() => {
            // One at a time and in turns, so that an alert that is always rejected does not block the others.
            let turn = schedule.rejections % queue.len();
            queue.rotate_left(turn);
            1
        }
        Kind::Alertmanager => usize::MAX,
        Kind::Slack | Kind::Ntfy => MAX_BATCH,
        // Consumers of webhooks open one incident for each message.
        Kind::Webhook | Kind::Heartbeat => 1,
    };
    let is_start = queue.first().is_none_or(|alert| is_due(alert));
    let mut batch: Vec<Alert> = queue.into_iter().filter(|it| is_due(it) == is_start).take(limit).cloned().collect();
    if is_start && limit == usize::MAX && (!batch.is_empty() || is_over(schedule.last_repeat)) {
        let is_known = |alert: &&Alert| alert.ended.is_none() && alert.notified.iter().any(|known| known == name);
        batch.extend(state.alerts.iter().filter(is_known).cloned());
    }
    (!batch.is_empty()).then_some(if is_start { Message::Firing(batch) } else { Message::Resolved(batch) })
}

/// The alerts that the receiver is owed, oldest first. An occurrence waits for earlier ones of the same problem.
fn queue<'s>(state: &'s State, name: &str) -> Vec<&'s Alert> {
    let mut queue: Vec<&Alert> = Vec::new();
    for alert in state.alerts.iter().filter(|alert| alert.queued_for(name) > 0) {
        if !queue.iter().any(|earlier| earlier.name == alert.name && earlier.object == alert.object) {
            queue.push(alert);
        }
    }
    queue
}

/// Records the result of a request.
pub(crate) fn record(
    state: &mut State,
    name: &str,
    schedule: &mut Schedule,
    message: &Message,
    result: &Result<(), Failure>,
    now: i64,
) {
    let Some(shown) = state.receivers.get_mut(name) else { return };
    set_error(shown, result.as_ref().err().map(|failure| failure.text.as_str()), now);
    if let Message::Test(number) = message {
        (shown.tested, shown.test_error) = (*number, shown.error.clone());
        if result.is_err() {
            return;
        }
        shown.dropped = 0;
    }
    if let Err(failure) = result {
        (schedule.failures, schedule.last_failure) = (schedule.failures.saturating_add(1), now);
        schedule.rejections += usize::from(failure.is_rejection);
        return;
    }
    (schedule.failures, schedule.rejections) = (0, 0);
    let sent = match message {
        Message::Firing(sent) | Message::Resolved(sent) => sent.as_slice(),
        Message::Heartbeat | Message::Test(_) => &[],
    };
    if matches!(message, Message::Firing(_) | Message::Heartbeat) {
        schedule.last_repeat = Some(now);
        if shown.kind == Kind::Alertmanager.name() && sent.iter().any(|alert| alert.ended.is_some()) {
            schedule.last_late_start = Some(now);
        }
    }
    for alert in state.alerts.iter_mut().filter(|alert| sent.iter().any(|sent| sent.id == alert.id)) {
        alert.due.retain(|due| due != name);
        if matches!(message, Message::Resolved(_)) {
            alert.notified.retain(|notified| notified != name);
        } else if !alert.notified.iter().any(|notified| notified == name) {
            alert.notified.push(name.to_owned());
        }
    }
}

pub(crate) fn set_error(receiver: &mut ReceiverState, error: Option<&str>, now: i64) {
    receiver.error = error.map(|text| truncate(text, MAX_ERROR));
    receiver.failing_since = error.map(|_| receiver.failing_since.unwrap_or(now));
}
