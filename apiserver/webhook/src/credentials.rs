//! The `Authorization` header of a client.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use parking_lot::Mutex;

use crate::Credentials;

const TOKEN_FILE_TTL: Duration = Duration::from_secs(60);

pub(crate) enum Authorization {
    Fixed(HeaderValue),
    File { path: PathBuf, cached: Mutex<(HeaderValue, Instant)> },
}

impl Authorization {
    pub fn new(credentials: &Credentials) -> Result<Self, String> {
        Ok(match credentials {
            Credentials::Token(token) => Self::Fixed(header("Bearer", token)?),
            Credentials::Basic { username, password } => {
                Self::Fixed(header("Basic", &STANDARD.encode(format!("{username}:{password}")))?)
            }
            Credentials::TokenFile(path) => {
                Self::File { path: path.clone(), cached: Mutex::new((read_token(path)?, Instant::now())) }
            }
        })
    }

    /// The current value. If a token file has become unreadable, its last content is used.
    pub fn value(&self) -> HeaderValue {
        match self {
            Self::Fixed(value) => value.clone(),
            Self::File { path, cached } => {
                let (value, read_at) = &mut *cached.lock();
                if read_at.elapsed() >= TOKEN_FILE_TTL {
                    *read_at = Instant::now();
                    match read_token(path) {
                        Ok(token) => *value = token,
                        Err(error) => tracing::warn!(%error, "using the previous webhook token"),
                    }
                }
                value.clone()
            }
        }
    }
}

/// Reads a file, with an error that names it.
pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    util::text::read_bytes(path)
        .map_err(|error| format!("read {}: {}", path.display(), crate::error::describe_io(&error)))
}

fn read_token(path: &Path) -> Result<HeaderValue, String> {
    match String::from_utf8_lossy(&read_file(path)?).trim() {
        "" => Err(format!("the token file {} is empty", path.display())),
        token => header("Bearer", token),
    }
}

fn header(scheme: &str, value: &str) -> Result<HeaderValue, String> {
    let header = HeaderValue::try_from(format!("{scheme} {}", value.trim()).into_bytes());
    let mut header = header.map_err(|_| "the token contains a control character".to_owned())?;
    header.set_sensitive(true);
    Ok(header)
}
