//! Who makes this request: client certificate, service-account token, bootstrap token.

pub mod bootstrap;
pub mod impersonation;
pub mod x509;

use std::sync::Arc;

use api::Status;
use jiff::Timestamp;
use revocation::Gate;
use rustls_pki_types::CertificateDer;

use crate::objects::{NODES, Objects};
use crate::token::legacy::Lookup;
use crate::token::{TokenError, Tokens, Verified};
use crate::user::{GROUP_AUTHENTICATED, UserInfo};
use x509::ClientCertificates;

/// All ways in which a request can prove who makes it.
pub struct Authenticator {
    certificates: ClientCertificates,
    tokens: Arc<Tokens>,
    revocations: Arc<Gate>,
}

impl Authenticator {
    pub fn new(certificates: ClientCertificates, tokens: Arc<Tokens>) -> Self {
        Self { certificates, tokens, revocations: Arc::default() }
    }

    /// What is revoked. Tokens are checked here, and certificates by the listener, once for each connection.
    pub fn revocations(&self) -> &Arc<Gate> {
        &self.revocations
    }

    /// Whether `user` authenticated with a token that was issued to a revoked node.
    pub fn has_revoked_token(&self, user: &UserInfo, objects: &dyn Objects) -> bool {
        self.revocations.current().list.refuses_token(&user.extra, &|name| node_uid(objects, name))
    }

    /// The verifier of client certificates.
    pub fn certificates(&self) -> &ClientCertificates {
        &self.certificates
    }

    /// The user, or `None` when the request carries no credentials: then it is [`UserInfo::anonymous`]'s.
    /// Credentials of which none is good are a 401.
    ///
    /// `peer_certs` is the client's chain, leaf first, of which TLS has proven the possession of the key and nothing
    /// else; `bearer` is the token of an `Authorization: Bearer` header. `legacy` is set to the result of looking up
    /// the token's objects.
    pub fn authenticate(
        &self,
        peer_certs: &[CertificateDer<'_>],
        bearer: Option<&str>,
        now: Timestamp,
        objects: &dyn Objects,
        legacy: &mut Lookup,
    ) -> Result<Option<Arc<UserInfo>>, Status> {
        let mut tried = false;
        if let Some((leaf, intermediates)) = peer_certs.split_first() {
            tried = true;
            match self.certificates.verify(leaf, intermediates, now) {
                Ok(user) => return Ok(Some(user)),
                Err(why) => tracing::debug!(%why, "client certificate refused"),
            }
        }
        if let Some(token) = bearer.map(str::trim).filter(|t| !t.is_empty()) {
            tried = true;
            match self.token(token, &[], now, objects, legacy) {
                Ok(Some(verified)) => return Ok(Some(verified.user)),
                Ok(None) => tracing::debug!("bearer token is of no known kind"),
                Err(why) => tracing::debug!(%why, "bearer token refused"),
            }
        }
        if tried { Err(Status::unauthorized()) } else { Ok(None) }
    }

    /// Verifies a token of any kind for the wanted audiences (the API's own when empty). `Err` has the reason that a
    /// TokenReview shows.
    pub fn token(
        &self,
        token: &str,
        wanted: &[String],
        now: Timestamp,
        objects: &dyn Objects,
        legacy: &mut Lookup,
    ) -> Result<Option<Verified>, String> {
        let bound = self.tokens.verify(token, wanted, now, objects);
        if let Err(TokenError::NoAccount(_) | TokenError::Uid { .. } | TokenError::Invalidated) = bound {
            *legacy = Lookup::Unmatched;
        }
        if let Some(verified) = bound.map_err(|e| e.to_string())? {
            if self.has_revoked_token(&verified.user, objects) {
                return Err("the node that the service account token was issued to has been revoked".to_owned());
            }
            return Ok(Some(verified));
        }
        if let Some(verified) = self.tokens.verify_legacy(token, wanted, objects, legacy).map_err(|e| e.to_string())? {
            return Ok(Some(verified));
        }
        let api = self.tokens.audiences();
        let audiences: Vec<String> = api.iter().filter(|a| wanted.is_empty() || wanted.contains(a)).cloned().collect();
        let Some(user) = bootstrap::verify(token, now, objects) else { return Ok(None) };
        if audiences.is_empty() {
            return Ok(None);
        }
        Ok(Some(Verified { user: Arc::new(user), audiences }))
    }

    pub fn tokens(&self) -> &Arc<Tokens> {
        &self.tokens
    }
}

/// The UID of the Node with this name.
pub fn node_uid(objects: &dyn Objects, name: &str) -> Option<String> {
    objects.get(&NODES, "", name).map(|node| api::object::uid(&node).to_owned())
}

/// Adds `system:authenticated`, which every user has that proved who it is.
pub(crate) fn authenticated(mut user: UserInfo) -> UserInfo {
    if !user.in_group(GROUP_AUTHENTICATED) {
        user.groups.push(GROUP_AUTHENTICATED.to_owned());
    }
    user
}

#[cfg(test)]
mod tests;
