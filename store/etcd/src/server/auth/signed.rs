//! Signed tokens (JSON Web Tokens, RFC 7519) with etcd's claims: who it is, at which revision of users and roles, and
//! until when. A member keeps nothing of them.

mod keys;

use std::path::Path;
use std::time::Duration;

use jwt::{Algorithm, Token};
use serde_json::{Value, json};
use tonic::Status;

use self::keys::Keys;
use super::ConfigError;

const TTL: Duration = Duration::from_secs(300);

pub struct Signer {
    /// The header of every token, as JSON.
    header: String,
    keys: Keys,
    ttl: Duration,
}

impl Signer {
    /// From `--auth-token`'s options: `sign-method=…,priv-key=…,pub-key=…,ttl=…`.
    pub fn new(options: &str) -> Result<Self, ConfigError> {
        let (mut method, mut private, mut public, mut ttl) = (None, None, None, None);
        for option in options.split(',').filter(|option| !option.is_empty()) {
            let malformed = || ConfigError::Option(option.to_owned());
            let (name, value) = option.split_once('=').ok_or_else(malformed)?;
            let place = match name {
                "sign-method" => &mut method,
                "priv-key" => &mut private,
                "pub-key" => &mut public,
                "ttl" => &mut ttl,
                _ => return Err(malformed()),
            };
            if place.replace(value).is_some() {
                return Err(malformed());
            }
        }
        let name = method.unwrap_or_default();
        let algorithm = Algorithm::from_name(name).ok_or_else(|| ConfigError::Method(name.to_owned()))?;
        let ttl = match ttl {
            Some(text) => duration(text).ok_or_else(|| ConfigError::Ttl(text.to_owned()))?,
            None => TTL,
        };
        let keys = Keys::read(algorithm, private.map(Path::new), public.map(Path::new))?;
        let header = json!({"alg": name, "typ": "JWT"}).to_string();
        Ok(Signer { header, keys, ttl })
    }

    /// A token from `now` on, in seconds since 1970.
    pub fn sign(&self, user: &str, revision: u64, now: u64) -> Result<String, Status> {
        let claims = json!({"username": user, "revision": revision, "exp": now + self.ttl.as_secs()});
        let key = self.keys.signing.as_ref();
        let key = key.ok_or_else(|| Status::unknown("auth: token signing attempted with verify-only key"))?;
        jwt::sign(&self.header, claims.to_string().as_bytes(), key)
            .map_err(|error| Status::unknown(format!("auth: cannot sign the token: {error}")))
    }

    /// The user and the revision that a good token names.
    pub fn read(&self, token: &str, now: u64) -> Option<(String, u64)> {
        let token = Token::parse(token).filter(|token| token.is_signed_by(&self.keys.verifying))?;
        let claims: Value = serde_json::from_slice(&token.payload).ok()?;
        let time = |name| match &claims[name] {
            Value::Null => Some(None),
            value => value.as_f64().map(Some),
        };
        let now = now as f64;
        if time("exp")?.is_some_and(|end| now >= end) || time("nbf")?.is_some_and(|start| now < start) {
            return None;
        }
        Some((claims["username"].as_str()?.to_owned(), claims["revision"].as_f64()? as u64))
    }
}

/// Parses the `ttl` option. Expiry is stored in seconds, so a shorter value is rejected.
fn duration(text: &str) -> Option<Duration> {
    util::duration::parse_flag(text).ok().filter(|ttl| ttl.as_secs() > 0)
}

#[cfg(test)]
mod tests;
