//! Users in request headers: written for extension servers, and read from authenticating proxies.

use std::sync::Arc;

use api::Status;
use apiserver_auth::UserInfo;
use apiserver_auth::authn::x509::ClientCertificates;
use apiserver_auth::user::{GROUP_AUTHENTICATED, USER_ANONYMOUS};
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::CertificateDer;
use util::percent;

use super::settings::{RequestHeader, certificates};

pub const USER: &str = "x-remote-user";
pub const GROUP: &str = "x-remote-group";
const UID: &str = "x-remote-uid";
const EXTRA_PREFIX: &str = "x-remote-extra-";

/// Adds the user to a request for an extension server.
///
/// # Errors
/// 400 if a header cannot carry a value unchanged. HTTP strips outer spaces, which would make " admin" another user.
pub fn write(user: &UserInfo, headers: &mut HeaderMap) -> Result<(), Status> {
    let mut add = |name: &str, value: &str| {
        let invalid = || Status::bad_request(format!("{value:?} cannot be sent to an extension API server in {name}"));
        let name = HeaderName::try_from(name).map_err(|_| invalid())?;
        let exact = HeaderValue::from_bytes(value.as_bytes()).ok().filter(|_| value.trim_ascii() == value);
        headers.try_append(name, exact.ok_or_else(invalid)?).map(drop).map_err(|_| invalid())
    };
    add(USER, &user.name)?;
    if !user.uid.is_empty() {
        add(UID, &user.uid)?;
    }
    user.groups.iter().try_for_each(|group| add(GROUP, group))?;
    for (key, values) in &user.extra {
        let name = format!("{EXTRA_PREFIX}{}", percent::encode(key));
        values.iter().try_for_each(|value| add(&name, value))?;
    }
    Ok(())
}

/// Request-header authentication.
pub struct Authenticator {
    settings: RequestHeader,
    proxies: ClientCertificates,
    tls_verifier: Arc<dyn ClientCertVerifier>,
}

impl Authenticator {
    /// # Errors
    /// The CA is unusable, or would let every client of the cluster name any user.
    pub fn new(settings: &RequestHeader, cluster_cas: &str) -> Result<Self, String> {
        let failed = |why: &dyn std::fmt::Display| format!("load --requestheader-client-ca-file: {why}");
        let mut cas = certificates(&settings.client_ca);
        if cas.is_empty() {
            return Err(failed(&"it has no PEM certificate"));
        }
        let key = |ca: &CertificateDer<'_>| apiserver_auth::pki::public_key_hash(ca).ok();
        let cluster_cas = certificates(cluster_cas);
        if settings.allowed_names.is_empty() && cas.iter().any(|ca| cluster_cas.iter().any(|own| key(ca) == key(own))) {
            return Err(failed(
                &"it has the cluster's own CA, so every client could act as any user\n\
                  hint: use a separate CA, or set --requestheader-allowed-names",
            ));
        }
        let proxies = ClientCertificates::new(&cas).map_err(|error| failed(&error))?;
        cas.extend(cluster_cas);
        let tls_verifier = ClientCertificates::new(&cas).map_err(|error| failed(&error))?.tls_verifier();
        Ok(Self { settings: settings.clone(), proxies, tls_verifier })
    }

    /// Asks clients for a certificate of the cluster's CA or of the proxies' CAs.
    pub fn tls_verifier(&self) -> Arc<dyn ClientCertVerifier> {
        self.tls_verifier.clone()
    }

    /// `None` unless the headers name a user and `chain` is that of an allowed proxy.
    pub fn authenticate(&self, chain: &[CertificateDer<'_>], headers: &HeaderMap, now: Timestamp) -> Option<UserInfo> {
        let (leaf, intermediates) = chain.split_first()?;
        let user = read(&self.settings, headers)?;
        let proxy = self.proxies.verify(leaf, intermediates, now).ok()?;
        let allowed = &self.settings.allowed_names;
        if !allowed.is_empty() && !allowed.contains(&proxy.name) {
            tracing::debug!(name = proxy.name, "a proxy's certificate is not in --requestheader-allowed-names");
            return None;
        }
        Some(user)
    }
}

fn read(settings: &RequestHeader, headers: &HeaderMap) -> Option<UserInfo> {
    let text = |value: &HeaderValue| std::str::from_utf8(value.as_bytes()).ok().map(str::to_owned);
    let first = |names: &[String]| names.iter().filter_map(|name| text(headers.get(name)?)).find(|it| !it.is_empty());
    let mut user = UserInfo { name: first(&settings.username_headers)?, ..UserInfo::default() };
    user.uid = first(&settings.uid_headers).unwrap_or_default();
    let groups = settings.group_headers.iter().flat_map(|name| headers.get_all(name));
    user.groups = groups.filter_map(text).filter(|group| !group.is_empty()).collect();
    for prefix in settings.extra_prefixes.iter().map(|prefix| prefix.to_ascii_lowercase()) {
        for (name, value) in headers {
            let Some(key) = name.as_str().strip_prefix(&prefix) else { continue };
            let key = percent::decode(key).unwrap_or(key.into());
            user.extra.entry(key.into_owned()).or_default().extend(text(value));
        }
    }
    if user.name != USER_ANONYMOUS && !user.is_anonymous() && !user.in_group(GROUP_AUTHENTICATED) {
        user.groups.push(GROUP_AUTHENTICATED.to_owned());
    }
    Some(user)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_user_survives_the_headers() {
        let mut user = UserInfo { uid: "1".to_owned(), ..UserInfo::new("zo\u{eb}", &["a,b", "c"]) };
        user.extra.insert("example.com/scopes%".to_owned(), vec!["x".to_owned(), "y".to_owned()]);
        let mut headers = HeaderMap::new();
        write(&user, &mut headers).unwrap();
        assert!(headers.contains_key("x-remote-extra-example.com%2fscopes%25"));
        assert_eq!(read(&RequestHeader::new(String::new()), &headers), Some(user));
    }

    #[test]
    fn names_that_http_would_change_are_refused() {
        for user in [UserInfo::new(" admin", &[]), UserInfo::new("a\nb", &[]), UserInfo::new("a", &["masters\t"])] {
            assert_eq!(write(&user, &mut HeaderMap::new()).unwrap_err().code, 400, "{user:?}");
        }
    }
}
