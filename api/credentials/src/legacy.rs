//! Issues the tokens that are stored in Secrets of type `kubernetes.io/service-account-token`, and names the labels
//! that track their use.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

use crate::claims::{self, SignError};
use crate::keys::Keys;
use crate::user::SERVICE_ACCOUNT_PREFIX;

/// The `iss` claim of these tokens.
pub const ISSUER: &str = "kubernetes/serviceaccount";
/// The Secret's label with the date on which the cleaner invalidated the token.
pub const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
/// The Secret's label with the date of the token's last use.
pub const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// The ConfigMap whose [`TRACKING_KEY`] is the date since which [`LAST_USED`] is maintained.
pub const TRACKING_CONFIG_MAP: &str = "kube-apiserver-legacy-service-account-token-tracking";
pub const TRACKING_NAMESPACE: &str = "kube-system";
pub const TRACKING_KEY: &str = "since";

/// The ServiceAccount and the Secret that a token is issued for: its private claims.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Subject {
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    pub account: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    pub account_uid: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    pub secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    pub namespace: String,
}

/// Signs a token for a Secret.
///
/// # Errors
/// The signing key failed.
pub fn issue(subject: &Subject, keys: &Keys) -> Result<String, SignError> {
    let mut payload = json::to_value(subject)?;
    payload["iss"] = ISSUER.into();
    payload["sub"] = format!("{SERVICE_ACCOUNT_PREFIX}{}:{}", subject.namespace, subject.account).into();
    // RSA signatures are deterministic: without a unique claim, recreating a Secret would revive its revoked token.
    payload["jti"] = uuid::Uuid::new_v4().to_string().into();
    claims::sign(&payload, keys)
}

/// The date as the labels have it.
pub fn utc_date(time: Timestamp) -> Date {
    Offset::UTC.to_datetime(time).date()
}

/// Reads a date of the form `2026-01-31`, and no other.
pub fn parse_date(text: &str) -> Option<Date> {
    text.parse().ok().filter(|_| text.len() == "2026-01-31".len())
}
