//! Decides whether a signed CertificateSigningRequest may get its certificate, given what was revoked since it was
//! created.

use apiserver::Issuance;
use apiserver_auth::user::{BOOTSTRAP_PREFIX, NODE_PREFIX};
use revocation::List;

use crate::Record;

pub const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// The fingerprint of the requester's certificate, if it used one.
pub fn fingerprint(issuance: &Issuance) -> Option<&str> {
    issuance.extra.get(CREDENTIAL_ID)?.first()?.strip_prefix("X509SHA256=")
}

/// The fingerprint of the requester's certificate, if any certificate of that user is revoked.
pub fn suspect_fingerprint<'a>(list: &List, issuance: &'a Issuance) -> Option<&'a str> {
    let user = &issuance.requester;
    let fingerprint = fingerprint(issuance)?;
    (list.names.contains_key(user) || list.certificates.values().any(|it| it.user == *user)).then_some(fingerprint)
}

/// Why a certificate for `subject` is refused. `records` is needed only if there is a [`suspect_fingerprint`].
pub fn refusal(list: &List, records: &[Record], issuance: &Issuance, subject: &str) -> Option<String> {
    // A holder can change a certificate's fingerprint, so an unknown one counts as revoked.
    let is_valid = |print: &str| records.iter().any(|it| it.fingerprint == print && !list.refuses(&it.id, &it.user));
    if suspect_fingerprint(list, issuance).is_some_and(|print| !is_valid(print))
        || list.refuses_token(&issuance.extra, &*issuance.node_uid)
    {
        return Some("the credential that created this request was revoked".to_owned());
    }
    let node = subject.strip_prefix(NODE_PREFIX)?;
    let revoked = &list.node(node)?.node;
    if issuance.requester.strip_prefix(BOOTSTRAP_PREFIX).is_some_and(|id| revoked.join_tokens.contains(id)) {
        return Some(format!(
            "node {node} was revoked after this token was created; use a new one from `cox token create`"
        ));
    }
    // The revoked machine key proves ownership of this Node, and of no later one.
    (revoked.uid.is_some() && revoked.uid == (issuance.node_uid)(node))
        .then(|| format!("node {node} was revoked; run `cox delete node {node}` before it joins again"))
}
