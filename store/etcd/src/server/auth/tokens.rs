//! The kinds of tokens that `--auth-token` chooses from.

use std::path::PathBuf;
use std::time::Duration;

use ring::rand::SystemRandom;
use store::core::auth::{Auth, Caller, Login, Refusal};

use super::sessions::{Now, Sessions};
use super::signed::Signer;

/// A flag's value that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(
        "invalid --auth-token {0:?}: expected `simple` or `jwt,sign-method=METHOD,priv-key=FILE,pub-key=FILE,ttl=TIME`"
    )]
    Kind(String),
    #[error("--auth-token: {0:?} is not OPTION=VALUE, or is given twice")]
    Option(String),
    #[error("--auth-token: unsupported sign-method {0:?}: use RS, PS or HS (256, 384, 512), ES256, ES384 or EdDSA")]
    Method(String),
    #[error("--auth-token: invalid ttl {0:?}: expected a duration such as 5m or 1h30m")]
    Ttl(String),
    #[error("--auth-token: read {path}: {source}")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("--auth-token: {path}: no key for this sign-method: {reason}")]
    Key { path: PathBuf, reason: String },
    #[error("--auth-token: {0} needs a key: priv-key=FILE to sign, or pub-key=FILE to verify only")]
    KeyMissing(String),
    #[error("--auth-token: pub-key does not match priv-key")]
    KeyMismatch,
    #[error("--bcrypt-cost {0}: must be 4 to 31")]
    BcryptCost(u32),
}

pub enum Tokens {
    /// Users are known by their certificates only.
    None,
    Simple(Sessions),
    /// JSON Web Tokens.
    Signed(Box<Signer>),
}

/// What a token says.
pub enum Found {
    User(Caller),
    Nobody,
    /// It is from a later entry of the log than this member has.
    Unheard(u64),
}

/// What a login needs that it is not in the log for.
pub enum Issued {
    /// Good as it is.
    Token(String),
    /// Good when the log has it; then [`simple`] makes the token.
    Login(Login),
}

impl Tokens {
    pub fn new(option: &str, ttl: Duration) -> Result<Self, ConfigError> {
        let (kind, options) = option.split_once(',').unwrap_or((option, ""));
        match kind {
            "" => Ok(Tokens::None),
            "simple" => Ok(Tokens::Simple(Sessions::new(ttl))),
            "jwt" => Signer::new(options).map(|signer| Tokens::Signed(Box::new(signer))),
            _ => Err(ConfigError::Kind(option.to_owned())),
        }
    }

    pub fn find(&self, auth: &Auth, applied: u64, token: &str) -> Found {
        match self {
            Tokens::None => Found::Nobody,
            Tokens::Signed(signer) => signer
                .read(token, Now::read().unix)
                .map_or(Found::Nobody, |(name, revision)| Found::User(Caller::User { name, revision })),
            Tokens::Simple(sessions) => {
                let Some((secret, index)) = token.split_once('.') else { return Found::Nobody };
                let Ok(index) = index.parse::<u64>() else { return Found::Nobody };
                match sessions.find(auth, secret, Now::read()) {
                    Some(name) => Found::User(Caller::User { name, revision: auth.revision }),
                    None if index > applied => Found::Unheard(index),
                    None => Found::Nobody,
                }
            }
        }
    }

    /// For a user whose password was right at `revision`.
    pub fn issue(&self, user: String, revision: u64) -> Result<Issued, tonic::Status> {
        let now = Now::read().unix;
        match self {
            Tokens::None => Err(crate::error::status(Refusal::Failed.into())),
            Tokens::Signed(signer) => signer.sign(&user, revision, now).map(Issued::Token),
            Tokens::Simple(_) => {
                let secret = ring::rand::generate::<[u8; 16]>(&SystemRandom::new());
                let secret =
                    secret.map_err(|_| tonic::Status::unknown("auth: failed to generate random numbers"))?.expose();
                let secret = format!("{:032x}", u128::from_le_bytes(secret));
                Ok(Issued::Login(Login { user, secret, at: now }))
            }
        }
    }
}

/// The token of a login, which a member knows that has applied the log up to `index`.
pub fn simple(secret: &str, index: u64) -> String {
    format!("{secret}.{index}")
}
