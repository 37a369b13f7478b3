//! Alerts, silences and receivers as users see them. Nothing here is secret.

use std::time::Duration;

use anyhow::{Context as _, Result};
use api::time::rfc3339;
use client::Api;
use k8s_openapi::api::coordination::v1::Lease;
use kube::Client;
use serde::Serialize;

use crate::objects::{self, NAME, NAMESPACE, Stored};
use crate::plan::deliver;
use crate::receiver;
use crate::settings::Settings;
use crate::state::{Alert, Severity, State, Subject};

/// Seconds without a renewal of the Lease after which nobody leads. It allows for a client whose clock is off.
const LEADER_TIMEOUT: i64 = 120;

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Overview {
    /// As a Go duration.
    pub grace: String,
    pub cluster_name: String,
    /// The server that evaluates alerts.
    pub leader: Option<String>,
    /// What keeps alerts from being found or delivered, one line each.
    pub problems: Vec<String>,
    /// Those that have not ended, oldest first. Without a receiver nothing is evaluated, and this is empty.
    pub alerts: Vec<AlertView>,
    pub silences: Vec<SilenceView>,
    pub receivers: Vec<ReceiverView>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Within the grace period.
    Pending,
    Firing,
    Silenced,
}

impl Phase {
    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Firing => "firing",
            Self::Silenced => "silenced",
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct AlertView {
    pub fingerprint: String,
    pub name: String,
    pub state: Phase,
    pub severity: Severity,
    pub object: Subject,
    pub summary: String,
    /// The chain of causes, in several lines.
    pub description: String,
    /// RFC 3339, as are the other times.
    pub since: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct SilenceView {
    pub id: String,
    pub target: String,
    pub until: String,
    pub comment: String,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReceiverView {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// Only the scheme, host and port.
    pub url: String,
    /// The notifications that wait to be sent.
    pub queued: usize,
    pub dropped: u64,
    /// Why the last request failed.
    pub error: Option<String>,
    pub failing_since: Option<String>,
}

/// Reads the state of alerting. It needs the right to get ConfigMaps in `kube-system`. A caller who may also get the
/// receivers' Secret and the Lease sees new receivers at once, and whether a server leads.
///
/// # Errors
/// The ConfigMaps cannot be read.
pub async fn overview(client: &Client) -> Result<Overview> {
    let (secrets, leases) = (objects::secrets(client), Api::<Lease>::namespaced(client.clone(), NAMESPACE));
    let (settings, stored, secret, lease) =
        tokio::join!(objects::read_settings(client), Stored::read(client), secrets.get_opt(NAME), leases.get_opt(NAME));
    let (settings, (_, mut state), now) = (settings?, stored?, crate::now());
    let mut is_new = false;
    if let Some(secret) = if_allowed(secret).context("read the receivers")? {
        let receivers = receiver::parse_all(secret.as_ref());
        let created = secret.and_then(|secret| secret.metadata.creation_timestamp);
        is_new = created.is_some_and(|time| now - time.0.as_second() < LEADER_TIMEOUT);
        deliver::enqueue(&mut state, &receivers, &settings, now);
    }
    let mut overview = describe(&state, &settings, now);
    if let Some(lease) = if_allowed(lease).context("read the alerts' Lease")?.filter(|_| !state.receivers.is_empty()) {
        let spec = lease.and_then(|lease| lease.spec).unwrap_or_default();
        let is_fresh = spec.renew_time.is_some_and(|time| now - time.0.as_second() < LEADER_TIMEOUT);
        let holder = spec.holder_identity.filter(|_| is_fresh).unwrap_or_default();
        overview.leader = holder.rsplit_once('_').map(|(server, _)| server.to_owned());
        if !is_fresh && !is_new {
            overview.problems.push("no server evaluates alerts: see the servers' logs".to_owned());
        }
    }
    Ok(overview)
}

/// `None` if the caller may not read it.
fn if_allowed<T>(result: client::Result<T>) -> client::Result<Option<T>> {
    match result {
        Err(error) if client::error::has_code(&error, 403) => Ok(None),
        other => other.map(Some),
    }
}

fn describe(state: &State, settings: &Settings, now: i64) -> Overview {
    let mut problems = settings.problems.clone();
    let mut receivers = Vec::new();
    for (name, receiver) in &state.receivers {
        let queued = state.alerts.iter().map(|alert| alert.queued_for(name)).sum();
        let failing_since = receiver.failing_since.map(rfc3339);
        if let (Some(error), Some(since)) = (&receiver.error, &failing_since) {
            let hint = format!("retry with `cox alerts test {name}`");
            problems.push(format!("alert receiver {name} fails since {since}, with {queued} queued: {error}; {hint}"));
        }
        if receiver.dropped > 0 {
            let (count, hint) = (receiver.dropped, format!("`cox alerts test {name}` resets the count"));
            problems.push(format!("alert receiver {name} missed {count} alerts, as its queue was full; {hint}"));
        }
        receivers.push(ReceiverView {
            name: name.clone(),
            kind: receiver.kind.clone(),
            url: receiver.url.clone(),
            queued,
            dropped: receiver.dropped,
            error: receiver.error.clone(),
            failing_since,
        });
    }
    let is_on = !receivers.is_empty();
    problems.extend(state.error.iter().filter(|_| is_on).map(|error| format!("alerts are not evaluated: {error}")));
    let alerts = state.alerts.iter().filter(|alert| is_on && alert.ended.is_none());
    let silences = settings.silences.iter().filter(|(_, silence)| silence.until > now).map(|(id, silence)| {
        let (target, until) = (silence.target.to_string(), rfc3339(silence.until));
        SilenceView { id: id.clone(), target, until, comment: silence.comment.clone() }
    });
    Overview {
        grace: util::duration::display(Duration::from_secs(settings.grace.cast_unsigned())),
        cluster_name: settings.cluster_name.clone(),
        leader: None,
        problems,
        alerts: alerts.map(|alert| alert_view(alert, settings, now)).collect(),
        silences: silences.collect(),
        receivers,
    }
}

fn alert_view(alert: &Alert, settings: &Settings, now: i64) -> AlertView {
    let fingerprint = alert.fingerprint();
    let state = match alert.has_fired {
        _ if settings.is_silenced(&alert.object, &fingerprint, now) => Phase::Silenced,
        true => Phase::Firing,
        false => Phase::Pending,
    };
    AlertView {
        fingerprint,
        name: alert.name.clone(),
        state,
        severity: alert.severity,
        object: alert.object.clone(),
        summary: alert.summary.clone(),
        description: alert.description.clone(),
        since: rfc3339(alert.since),
    }
}
