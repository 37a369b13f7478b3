//! Pure: whose a token Secret is, what it lacks, and when an unused one is invalidated or deleted.

use credentials::legacy::{INVALID_SINCE, LAST_USED, Subject, parse_date, utc_date};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use kube::ResourceExt as _;

const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const TOKEN: &str = "token";
const CA: &str = "ca.crt";
const NAMESPACE: &str = "namespace";

/// The name of the ServiceAccount that a Secret is for.
pub fn account_name(secret: &Secret) -> Option<&str> {
    secret.annotations().get(ACCOUNT_NAME).map(String::as_str)
}

/// Whether a ServiceAccount could have this name.
pub fn is_account_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '.');
    name.len() <= 253 && name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed)
}

fn account_uid(secret: &Secret) -> Option<&String> {
    secret.annotations().get(ACCOUNT_UID).filter(|uid| !uid.is_empty())
}

fn entry<'a>(secret: &'a Secret, key: &str) -> &'a [u8] {
    secret.data.as_ref().and_then(|data| data.get(key)).map_or(&[], |value| value.0.as_slice())
}

/// Whether the Secret is for this account of its name, and not for an earlier one.
pub fn belongs_to(secret: &Secret, account: &ServiceAccount) -> bool {
    account_uid(secret).is_none_or(|uid| account.metadata.uid.as_ref() == Some(uid))
}

/// Whether the account lists the Secret in `secrets`, which marks a token as generated automatically.
pub fn is_listed(secret: &Secret, account: &ServiceAccount) -> bool {
    account.secrets.iter().flatten().any(|listed| listed.name == secret.metadata.name)
}

/// Whether the Secret has never had a ServiceAccount.
pub fn is_new(secret: &Secret) -> bool {
    account_uid(secret).is_none() && entry(secret, TOKEN).is_empty()
}

/// Whether the Secret has a token, a namespace and the current CA.
pub fn is_complete(secret: &Secret, ca_pem: &str) -> bool {
    !entry(secret, TOKEN).is_empty() && !entry(secret, NAMESPACE).is_empty() && entry(secret, CA) == ca_pem.as_bytes()
}

/// The Secret with what it lacks. An existing token is kept.
///
/// # Errors
/// That of `sign`.
pub fn populated(
    secret: &Secret,
    account: &ServiceAccount,
    ca_pem: &str,
    sign: impl FnOnce(&Subject) -> anyhow::Result<String>,
) -> anyhow::Result<Secret> {
    let subject = Subject {
        namespace: secret.namespace().unwrap_or_default(),
        secret: secret.name_any(),
        account: account.name_any(),
        account_uid: account.uid().unwrap_or_default(),
    };
    let mut populated = secret.clone();
    let data = populated.data.get_or_insert_default();
    data.insert(CA.to_owned(), ByteString(ca_pem.into()));
    if entry(secret, TOKEN).is_empty() {
        data.insert(TOKEN.to_owned(), ByteString(sign(&subject)?.into()));
    }
    if entry(secret, NAMESPACE).is_empty() {
        data.insert(NAMESPACE.to_owned(), ByteString(subject.namespace.into()));
    }
    populated.annotations_mut().insert(ACCOUNT_UID.to_owned(), subject.account_uid);
    Ok(populated)
}

/// What the cleaner does with an auto-generated token that no Pod uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    Invalidate,
    Delete,
}

/// `None` keeps the Secret. `cutoff` is the start of the clean-up period that ends now.
pub fn cleanup(secret: &Secret, cutoff: Timestamp) -> Option<Cleanup> {
    let is_old = secret.creation_timestamp().is_some_and(|created| created.0 < cutoff);
    let label = |name: &str| secret.labels().get(name).map(|text| parse_date(text));
    // A malformed date might be recent.
    let is_unused = label(LAST_USED).is_none_or(|used| used.is_some_and(|used| used < utc_date(cutoff)));
    if !is_old || !is_unused || secret.metadata.deletion_timestamp.is_some() {
        return None;
    }
    match label(INVALID_SINCE).flatten() {
        None => Some(Cleanup::Invalidate),
        Some(since) => (since < utc_date(cutoff)).then_some(Cleanup::Delete),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn secret(metadata: &Value) -> Secret {
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    fn account(uid: &str) -> ServiceAccount {
        serde_json::from_value(json!({"metadata": {"name": "ci", "uid": uid}})).unwrap()
    }

    #[test]
    fn a_secret_is_populated_once_and_then_follows_the_ca() {
        let empty = secret(&json!({"name": "s", "namespace": "ns", "annotations": {ACCOUNT_NAME: "ci"}}));
        assert!(is_new(&empty) && !is_complete(&empty, "ca") && belongs_to(&empty, &account("any")));
        let sign = |subject: &Subject| Ok(format!("{} {}", subject.secret, subject.account_uid));
        let first = populated(&empty, &account("u1"), "ca", sign).unwrap();
        assert_eq!([TOKEN, CA, NAMESPACE].map(|key| entry(&first, key)), ["s u1", "ca", "ns"].map(str::as_bytes));
        assert!(!is_new(&first) && is_complete(&first, "ca") && !is_complete(&first, "other"));
        assert!(belongs_to(&first, &account("u1")) && !belongs_to(&first, &account("u2")));
        let second = populated(&first, &account("u1"), "other", |_| anyhow::bail!("signed again")).unwrap();
        assert_eq!([TOKEN, CA].map(|key| entry(&second, key)), ["s u1", "other"].map(str::as_bytes));
    }

    #[test]
    fn an_annotation_cannot_name_another_path() {
        assert!(is_account_name("ci-1.a"));
        assert!(["", "..", "a/token", "a?watch=1", "a b", &"a".repeat(254)].iter().all(|name| !is_account_name(name)));
    }

    #[test]
    fn unused_tokens_are_invalidated_and_deleted_a_period_later() {
        let cutoff: Timestamp = "2025-06-10T12:00:00Z".parse().unwrap();
        for (created, labels, expected) in [
            ("2025-06-11", json!({}), None),
            ("2020-01-01", json!({}), Some(Cleanup::Invalidate)),
            ("2020-01-01", json!({LAST_USED: "2025-06-10"}), None),
            ("2020-01-01", json!({LAST_USED: "2025-06-09"}), Some(Cleanup::Invalidate)),
            ("2020-01-01", json!({LAST_USED: "20200101"}), None),
            ("2020-01-01", json!({INVALID_SINCE: "soon"}), Some(Cleanup::Invalidate)),
            ("2020-01-01", json!({INVALID_SINCE: "2025-06-10"}), None),
            ("2020-01-01", json!({INVALID_SINCE: "2025-06-09"}), Some(Cleanup::Delete)),
            ("2020-01-01", json!({INVALID_SINCE: "2024-01-01", LAST_USED: "2025-07-01"}), None),
        ] {
            let metadata = json!({"creationTimestamp": format!("{created}T00:00:00Z"), "labels": labels});
            assert_eq!(cleanup(&secret(&metadata), cutoff), expected, "{metadata}");
        }
    }
}
