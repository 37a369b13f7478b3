//! Where alerts are sent. A receiver's URL and token are secrets, so no error of this module quotes its input.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail, ensure};
use k8s_openapi::api::core::v1::Secret;
use outbound::Url;
use serde::{Deserialize, Serialize};
use util::redact::HIDDEN;

pub(crate) const MAX_RECEIVERS: usize = 10;
const MAX_NAME: usize = 40;
const MAX_URL: usize = 2048;
const MAX_TOKEN: usize = 8192;
const MAX_CA: usize = 64 << 10;

/// The protocol of a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// What Alertmanager sends to its webhooks.
    Webhook,
    /// What Prometheus sends to Alertmanager.
    Alertmanager,
    Slack,
    Ntfy,
    /// Gets no alerts, but a request every minute while alerts are evaluated.
    Heartbeat,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Webhook, Self::Alertmanager, Self::Slack, Self::Ntfy, Self::Heartbeat];

    pub fn name(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Alertmanager => "alertmanager",
            Self::Slack => "slack",
            Self::Ntfy => "ntfy",
            Self::Heartbeat => "heartbeat",
        }
    }

    /// # Errors
    /// `word` is not the [name](Self::name) of a kind.
    pub fn parse(word: &str) -> Result<Self> {
        let found = Self::ALL.into_iter().find(|kind| kind.name() == word);
        found.ok_or_else(|| anyhow!("unknown receiver type: use one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}

/// One entry of the receivers' Secret. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Receiver {
    #[serde(rename = "type")]
    pub kind: Kind,
    pub url: String,
    /// Sent as a bearer token, unless empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
    /// The CA certificates to trust, in PEM. If empty, those of the server's system.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca: String,
}

/// The receivers by name, or why an entry cannot be used.
pub(crate) type Receivers = BTreeMap<String, Result<Receiver, String>>;

impl Receiver {
    /// Checks all fields, and returns the URL that requests go to.
    pub(crate) fn endpoint(&self) -> Result<Url> {
        ensure!(self.url.len() <= MAX_URL, "the URL is longer than {MAX_URL} bytes");
        ensure!(!self.url.contains(char::is_whitespace), "the URL contains white space");
        let is_http = self.url.starts_with("https://") || self.url.starts_with("http://");
        ensure!(is_http, "the URL must start with https:// or http://");
        let mut url = Url::parse(&self.url).map_err(|error| anyhow!("the URL is invalid: {error}"))?;
        ensure!(url.fragment().is_none(), "the URL contains #, which is never sent: write it as %23");
        ensure!(self.token.len() <= MAX_TOKEN, "the token is longer than {MAX_TOKEN} bytes");
        ensure!(self.token.bytes().all(|byte| byte.is_ascii_graphic()), "the token must be one word of ASCII");
        let has_login = !url.username().is_empty() || url.password().is_some();
        ensure!(self.token.is_empty() || !has_login, "give either a token or a user in the URL, not both");
        if !self.ca.is_empty() {
            ensure!(url.scheme() == "https", "a CA needs a URL that starts with https://");
            ensure!(self.ca.len() <= MAX_CA, "the CA file is larger than {MAX_CA} bytes");
            let is_valid = trust::Verifier::from_bundle(self.ca.as_bytes()).is_ok();
            ensure!(is_valid, "the CA file contains no certificate in PEM format");
        }
        let path = url.path().trim_end_matches('/').to_owned();
        match self.kind {
            Kind::Ntfy if path.is_empty() => bail!("the URL lacks the topic, as in https://ntfy.sh/TOPIC"),
            Kind::Ntfy => url.set_path(&path),
            Kind::Alertmanager => {
                let base = ["/api/v2/alerts", "/api/v1/alerts"].iter().find_map(|end| path.strip_suffix(end));
                url.set_path(&format!("{}/api/v2/alerts", base.unwrap_or(&path)));
            }
            Kind::Webhook | Kind::Slack | Kind::Heartbeat => {}
        }
        Ok(url)
    }

    /// The scheme, host and port. Any other part of a URL can be a credential.
    pub fn redacted_url(&self) -> String {
        let Ok(url) = Url::parse(&self.url) else { return HIDDEN.to_owned() };
        let has_more = url.path() != "/" || url.query().is_some();
        let origin = url.origin().ascii_serialization();
        if has_more { format!("{origin}/{HIDDEN}") } else { origin }
    }
}

/// # Errors
/// `name` cannot be the name of a receiver.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_valid = (1..=MAX_NAME).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('-');
    ensure!(is_valid, "a receiver's name must have 1 to {MAX_NAME} lowercase letters, digits and hyphens");
    Ok(())
}

/// Reads the Secret. An invalid entry keeps its name, so that its queue is kept and its error is shown.
pub(crate) fn parse_all(secret: Option<&Secret>) -> Receivers {
    let entries = secret.into_iter().flat_map(|secret| secret.data.iter().flatten());
    // One more than the limit, which reports it.
    let entries = entries.take(MAX_RECEIVERS + 1).enumerate();
    let parse = |position: usize, name: &str, text: &[u8]| -> Result<Receiver> {
        ensure!(position < MAX_RECEIVERS, "there are more than {MAX_RECEIVERS} receivers");
        check_name(name)?;
        let receiver: Receiver = json::from_slice(text).map_err(|error| anyhow!(util::redact::parse_error(&error)))?;
        receiver.endpoint()?;
        Ok(receiver)
    };
    let describe = |error: anyhow::Error| format!("its entry in the Secret is invalid: {error}");
    entries.map(|(at, (name, text))| (name.clone(), parse(at, name, &text.0).map_err(describe))).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use k8s_openapi::ByteString;

    use super::*;

    fn receiver(kind: Kind, url: &str) -> Receiver {
        Receiver { kind, url: url.to_owned(), token: String::new(), ca: String::new() }
    }

    #[test]
    fn urls_are_completed_and_redacted() {
        for (kind, url, endpoint, shown) in [
            (Kind::Alertmanager, "http://am:9093", "http://am:9093/api/v2/alerts", "http://am:9093"),
            (Kind::Alertmanager, "https://a/x/api/v2/alerts/", "https://a/x/api/v2/alerts", "https://a/***"),
            (Kind::Ntfy, "https://me:pw@n/topic/", "https://me:pw@n/topic", "https://n/***"),
            (Kind::Webhook, "http://[::1]:81/?key=k", "http://[::1]:81/?key=k", "http://[::1]:81/***"),
        ] {
            let receiver = receiver(kind, url);
            assert_eq!((receiver.endpoint().unwrap().as_str(), &*receiver.redacted_url()), (endpoint, shown));
        }
    }

    #[test]
    fn errors_name_the_cause_and_never_the_input() {
        let hook = |url| receiver(Kind::Webhook, url);
        for (receiver, cause) in [
            (hook("hunter2"), "must start with"),
            (hook("ftp://a/hunter2"), "must start with"),
            (hook("https://a:hunter2/"), "invalid port"),
            (hook("https://a/hunter2\n"), "white space"),
            (hook("https://a/#hunter2"), "%23"),
            (hook(&format!("https://a/{}", "hunter2".repeat(300))), "longer than"),
            (receiver(Kind::Ntfy, "https://ntfy.example"), "lacks the topic"),
            (Receiver { token: "hunter2\r\nx: y".into(), ..hook("https://a") }, "one word"),
            (Receiver { token: "hunter2".into(), ..hook("https://me@a") }, "not both"),
            (Receiver { ca: "hunter2".into(), ..hook("https://a") }, "no certificate"),
            (Receiver { ca: "hunter2".into(), ..hook("http://a") }, "needs a URL"),
        ] {
            let error = receiver.endpoint().unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn an_invalid_entry_does_not_affect_the_others() {
        let entries = [("a", r#"{"type":"hunter2","url":"http://a"}"#), ("b", r#"{"type":"slack","url":"http://a"}"#)];
        let data = entries.map(|(name, text)| (name.to_owned(), ByteString(text.into())));
        let receivers = parse_all(Some(&Secret { data: Some(data.into()), ..Secret::default() }));
        let error = receivers["a"].as_ref().err().unwrap();
        assert!(error.contains("unknown variant") && !error.contains("hunter2"), "{error}");
        assert!(receivers["b"].is_ok());
    }
}
