//! Decides what the arguments of `cox access revoke` name, and what must not be revoked.

use ::access::{Listed, Record, Source};
use anyhow::{Result, bail, ensure};
use apiserver_auth::pki::Pki;
use apiserver_auth::user::{BOOTSTRAP_PREFIX, NODE_PREFIX, SERVICE_ACCOUNT_PREFIX};

const MAX_NAME_BYTES: usize = 1024;
const MIN_ID_DIGITS: usize = 8;
pub const SERVER_HINT: &str = "a server holds the CA's key, and can sign new certificates; if one is lost, run `cox \
    member remove NAME`, `cox access revoke node NAME` and then `cox certificates rotate-ca`";

/// Fails for a name that the cluster itself needs, or whose credentials are not certificates.
pub fn check_name(user: &str, servers: &[String]) -> Result<()> {
    ensure!(!user.is_empty() && user.len() <= MAX_NAME_BYTES, "a name must have 1 to {MAX_NAME_BYTES} bytes");
    if user.strip_prefix(NODE_PREFIX).is_some_and(|node| servers.iter().any(|server| server == node)) {
        bail!("it is a server\nhint: {SERVER_HINT}");
    }
    let is_internal = ["system:cox:", "system:kube-"].iter().any(|prefix| user.starts_with(prefix))
        || ["system:apiserver", "kube-apiserver-kubelet-client", "front-proxy-client"].contains(&user);
    ensure!(!is_internal, "the servers use this identity\nhint: {SERVER_HINT}");
    ensure!(
        !user.starts_with(SERVICE_ACCOUNT_PREFIX),
        "it is a service account\nhint: delete the account, or the Pod or Secret that its token is bound to"
    );
    ensure!(!user.starts_with(BOOTSTRAP_PREFIX), "it is a join token\nhint: run `cox token delete ID`");
    Ok(())
}

/// Fails for a certificate that a server may need. A server replaces its kubeconfig by itself.
pub fn check_certificate(record: &Record, servers: &[String]) -> Result<()> {
    match record.source {
        Source::Server if record.user != Pki::admin().common_name && servers.contains(&record.requested_by) => {
            bail!("it is a server's own\nhint: {SERVER_HINT}")
        }
        Source::File => check_name(&record.user, servers),
        _ => Ok(()),
    }
}

/// Whether `text` can be an ID, or its beginning.
pub fn is_id(text: &str) -> bool {
    let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    is_hex && (MIN_ID_DIGITS..=revocation::Certificate::ID_LENGTH).contains(&text.len())
}

/// The record whose ID begins with `prefix`.
pub fn find<'a>(all: &'a [Listed], prefix: &str) -> Result<Option<&'a Record>> {
    let mut found = all.iter().map(|listed| &listed.record).filter(|record| record.id.starts_with(prefix));
    let first = found.next();
    ensure!(found.next().is_none(), "several IDs begin that way\nhint: `cox access list -o json` prints full IDs");
    Ok(first)
}
