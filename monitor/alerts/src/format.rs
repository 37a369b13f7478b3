//! The request that each kind of receiver expects. Texts come from the cluster's users, and must stay text.

use api::time::rfc3339;
use json::{Value, json};
use outbound::Url;

use crate::plan::deliver::Message;
use crate::receiver::Kind;
use crate::state::{Alert, Severity, Subject, truncate};

/// Seconds after which Alertmanager ends an alert that was not repeated. It outlasts the reboot of an only server.
const EXPIRY: i64 = 900;
const TEST_EXPIRY: i64 = 120;
/// The end of a firing alert in a webhook: Go's zero time.
const NO_END: &str = "0001-01-01T00:00:00Z";
/// ntfy turns a body of over 4,096 bytes into an attachment, and Slack splits a text of over 4,000 characters.
const MAX_TEXT: usize = 3500;
/// Discord refuses a message of over 2,000 characters.
const MAX_DISCORD_TEXT: usize = 1990;
const JSON: (&str, &str) = ("content-type", "application/json");

/// A POST, or a GET if it has no body.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Request {
    pub headers: Vec<(&'static str, String)>,
    pub body: Option<String>,
}

impl Request {
    fn json(body: &Value) -> Self {
        Self { headers: vec![(JSON.0, JSON.1.to_owned())], body: Some(body.to_string()) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Firing,
    Resolved,
}

/// The requests that carry `message` to the receiver `name`, in order.
pub(crate) fn requests(kind: Kind, name: &str, message: &Message, cluster: &str, now: i64) -> Vec<Request> {
    let request = |status: Status, alerts: &[Alert], expiry: i64| match kind {
        Kind::Webhook => Request::json(&webhook(name, status, alerts)),
        Kind::Alertmanager => Request::json(&alertmanager(status, alerts, now + expiry)),
        Kind::Slack => Request::json(&slack(status, alerts)),
        Kind::Ntfy => ntfy(status, alerts),
        Kind::Heartbeat => Request::default(),
    };
    match message {
        Message::Firing(alerts) => vec![request(Status::Firing, alerts, EXPIRY)],
        Message::Resolved(alerts) => vec![request(Status::Resolved, alerts, EXPIRY)],
        Message::Heartbeat => vec![Request::default()],
        Message::Test(_) => {
            let alerts = [test_alert(cluster, now)];
            // A webhook may have opened an incident.
            let end = (kind == Kind::Webhook).then(|| request(Status::Resolved, &alerts, TEST_EXPIRY));
            [request(Status::Firing, &alerts, TEST_EXPIRY)].into_iter().chain(end).collect()
        }
    }
}

fn test_alert(cluster: &str, now: i64) -> Alert {
    let text = "This is a test from `cox alerts test`. Nothing is wrong.";
    Alert {
        name: "Test".to_owned(),
        object: Subject::cluster(),
        cluster: cluster.to_owned(),
        summary: text.to_owned(),
        description: text.to_owned(),
        since: now,
        ..Alert::default()
    }
}

fn annotations(alert: &Alert) -> Value {
    json!({"summary": alert.summary, "description": alert.description})
}

fn labels(alert: &Alert) -> Value {
    let Subject { kind, namespace, name } = &alert.object;
    let mut labels = json!({"alertname": alert.name, "severity": alert.severity.name()});
    let (cluster, cause) = (&alert.cluster, &alert.causes.join(","));
    let optional = [("cluster", cluster), ("kind", kind), ("namespace", namespace), ("name", name), ("cause", cause)];
    for (label, value) in optional {
        if !value.is_empty() {
            labels[label] = value.as_str().into();
        }
    }
    labels
}

/// The fields that both of Alertmanager's formats have. `open_end` is the end of a firing alert.
fn entry(status: Status, alert: &Alert, open_end: &str) -> Value {
    let end = match status {
        Status::Firing => open_end.to_owned(),
        Status::Resolved => rfc3339(alert.ended.unwrap_or(alert.since)),
    };
    let mut entry = json!({"startsAt": rfc3339(alert.since), "endsAt": end});
    entry["labels"] = labels(alert);
    entry["annotations"] = annotations(alert);
    entry
}

/// Each alert is a group of its own, so `alerts` has one element.
fn webhook(receiver: &str, status: Status, alerts: &[Alert]) -> Value {
    let Some(alert) = alerts.first() else { return Value::Null };
    let word = if status == Status::Firing { "firing" } else { "resolved" };
    let mut entry = entry(status, alert, NO_END);
    entry["status"] = word.into();
    entry["generatorURL"] = "".into();
    entry["fingerprint"] = alert.fingerprint().into();
    let mut body = json!({"version": "4", "groupKey": alert.fingerprint(), "truncatedAlerts": 0, "status": word,
        "receiver": receiver, "externalURL": ""});
    body["groupLabels"] = labels(alert);
    body["commonLabels"] = labels(alert);
    body["commonAnnotations"] = annotations(alert);
    body["alerts"] = vec![entry].into();
    body
}

fn alertmanager(status: Status, alerts: &[Alert], expiry: i64) -> Value {
    alerts.iter().map(|alert| entry(status, alert, &rfc3339(expiry))).collect::<Vec<Value>>().into()
}

/// Has only characters that mean nothing in a header or in markup.
fn title(status: Status, alerts: &[Alert]) -> String {
    let word = if status == Status::Firing { "FIRING" } else { "RESOLVED" };
    let what = match alerts {
        [alert] if alert.object == Subject::cluster() => alert.name.clone(),
        [alert] => format!("{}, {}", alert.name, alert.object),
        _ => format!("{} alerts", alerts.len()),
    };
    let cluster = alerts.first().map(|alert| &alert.cluster).filter(|name| !name.is_empty());
    let title = format!("{word}{}: {what}", cluster.map(|name| format!(" in {name}")).unwrap_or_default());
    title.chars().map(|it| if it.is_ascii_alphanumeric() || " ,-./:".contains(it) { it } else { '?' }).collect()
}

/// The alerts as plain text, each with an equal share of [`MAX_TEXT`].
fn text(status: Status, alerts: &[Alert]) -> String {
    let share = MAX_TEXT / alerts.len().max(1);
    let part = |alert: &Alert| {
        let mut footer = format!("alert {}, since {}", alert.fingerprint(), rfc3339(alert.since));
        if let Some(end) = alert.ended {
            footer.push_str(&format!(", ended {}", rfc3339(end)));
        }
        let body = match status {
            Status::Firing if alert.description.len() + footer.len() <= share => alert.description.clone(),
            Status::Firing => alert.summary.clone(),
            Status::Resolved => format!("was: {}", alert.summary),
        };
        format!("{}\n{footer}", truncate(&body, share.saturating_sub(footer.len())))
    };
    alerts.iter().map(part).collect::<Vec<String>>().join("\n\n")
}

fn slack(status: Status, alerts: &[Alert]) -> Value {
    // No markup applies in a code block, which only a backtick can end. Slack still reads <...> there as a link or a
    // mention. Compatible services read a bare @name, so a zero-width space follows it, except in an image's digest.
    let text = text(status, alerts).replace('`', "'").replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let text = text.replace('@', "@\u{200b}").replace("@\u{200b}sha256:", "@sha256:");
    let text = format!("{}\n```\n{text}\n```", title(status, alerts));
    json!({"text": text, "unfurl_links": false, "unfurl_media": false})
}

/// Shortens a message for Slack if it goes to Discord, which takes that format at `/api/webhooks/ID/TOKEN/slack`.
pub(crate) fn fit(url: &Url, body: String) -> String {
    let path = url.path().trim_end_matches('/');
    let is_discord = path.starts_with("/api/") && path.contains("/webhooks/") && path.ends_with("/slack");
    let Some(mut message) = is_discord.then(|| json::from_str::<Value>(&body).ok()).flatten() else { return body };
    let Some(text) = message["text"].as_str().filter(|text| text.len() > MAX_DISCORD_TEXT) else { return body };
    let start = text[..text.floor_char_boundary(MAX_DISCORD_TEXT)].trim_end_matches('`');
    message["text"] = format!("{start}...\n```").into();
    message.to_string()
}

fn ntfy(status: Status, alerts: &[Alert]) -> Request {
    let (priority, tag) = match status {
        Status::Resolved => ("low", "white_check_mark"),
        Status::Firing if alerts.iter().any(|alert| alert.severity == Severity::Critical) => ("high", "rotating_light"),
        Status::Firing => ("default", "warning"),
    };
    let fixed = [("content-type", "text/plain; charset=utf-8"), ("x-priority", priority), ("x-tags", tag)];
    let mut headers: Vec<(&'static str, String)> = fixed.map(|(name, value)| (name, value.to_owned())).into();
    headers.push(("x-title", title(status, alerts)));
    Request { headers, body: Some(text(status, alerts)) }
}

#[cfg(test)]
mod tests;
