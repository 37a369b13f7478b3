//! Fetches an issuer's keys by OpenID Connect discovery, and keeps them current.

use std::sync::Arc;
use std::time::Duration;

use apiserver_webhook::{Client, Config, Target};
use bytes::Bytes;
use http::{Request, Uri, header};
use json::Value;
use jwt::{Algorithm, Token};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::config::Location;
use super::jwks::{self, Key};
use crate::problems::Reporter;

/// For the discovery document and the key set together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The least pause between fetches, however many tokens with unknown keys arrive.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// After this, a key that the issuer has withdrawn stops working.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const MAX_REDIRECTS: usize = 5;
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The keys of one issuer. Dropping it stops the task that fetches them.
pub struct KeySource {
    state: watch::Receiver<State>,
    fetch_now: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone, Default)]
struct State {
    /// From the last successful fetch.
    keys: Arc<Vec<Key>>,
    /// When the last finished fetch began.
    fetched: Option<Instant>,
    /// Why that fetch failed.
    error: Option<String>,
}

impl KeySource {
    pub fn start(location: Location, reporter: Reporter) -> Self {
        let ((sender, state), fetch_now) = (watch::channel(State::default()), Arc::new(Notify::new()));
        let task = tokio::spawn(run(location, sender, fetch_now.clone(), reporter));
        Self { state, fetch_now, _task: AbortOnDropHandle::new(task) }
    }

    /// Checks the token's signature. If no known key verifies it, the issuer may have rotated its keys, so this waits
    /// for the next fetch.
    pub async fn verify(&self, token: &Token<'_>, algorithms: &[Algorithm]) -> Result<(), String> {
        let verifies = |state: &State| {
            let named = state.keys.iter().filter(|key| token.key_id.is_empty() || key.id == token.key_id);
            let mut allowed = named.filter(|key| algorithms.contains(&key.verifying.algorithm()));
            allowed.any(|key| token.is_signed_by(&key.verifying))
        };
        let arrived = Some(Instant::now());
        let mut updates = self.state.clone();
        let mut state = updates.borrow_and_update().clone();
        while !verifies(&state) {
            if state.fetched >= arrived {
                let accepted = algorithms.iter().map(|algorithm| algorithm.name()).collect::<Vec<_>>().join(", ");
                return Err(match state.error {
                    Some(error) => format!("cannot fetch the issuer's keys: {error}"),
                    None => format!("no key of the issuer verifies the token's signature with {accepted}"),
                });
            }
            self.fetch_now.notify_one();
            updates.changed().await.map_err(|_| "the issuer's keys are no longer being fetched")?;
            state = updates.borrow_and_update().clone();
        }
        Ok(())
    }
}

async fn run(location: Location, state: watch::Sender<State>, fetch_now: Arc<Notify>, reporter: Reporter) {
    loop {
        let fetched = Some(Instant::now());
        let result = timeout(FETCH_TIMEOUT, fetch(&location)).await;
        let result = result.unwrap_or_else(|_| Err(format!("no response in {} s", FETCH_TIMEOUT.as_secs())));
        let (keys, error) = match result {
            Ok(keys) if keys.is_empty() => {
                let reason = "its key set has no signing key of type RSA (2048 to 8192 bits), P-256 or P-384";
                (Arc::default(), Some(reason.to_owned()))
            }
            Ok(keys) => (Arc::new(keys), None),
            Err(error) => (state.borrow().keys.clone(), Some(error)),
        };
        let effect = if keys.is_empty() { "its users cannot log in" } else { "its earlier keys stay in use" };
        let url = &location.url;
        reporter
            .set(error.as_ref().map(|why| format!("cannot fetch the keys of OIDC issuer {url}, so {effect}: {why}")));
        let interval = if error.is_some() { RETRY_INTERVAL } else { REFRESH_INTERVAL };
        state.send_replace(State { keys, fetched, error });
        sleep(MIN_INTERVAL).await;
        // Either outcome starts the next fetch.
        timeout(interval, fetch_now.notified()).await.unwrap_or_default();
    }
}

views::view! {
    /// An issuer's discovery document.
    struct ProviderMetadata<'a> {
        issuer: &'a Value,
        jwks_uri: Option<&'a str>,
    }
}

async fn fetch(location: &Location) -> Result<Vec<Key>, String> {
    let Location { url, discovery_url, ca } = location;
    let document: Value = json::from_slice(&get(discovery_url, ca).await?)
        .map_err(|error| format!("{discovery_url} is not JSON: {error}"))?;
    let document = ProviderMetadata::of(&document);
    if document.issuer().as_str() != Some(url) {
        return Err(format!("{discovery_url} names the issuer {}, which must equal the URL", document.issuer()));
    }
    let keys_url = document.jwks_uri().ok_or_else(|| format!("{discovery_url} has no jwks_uri"))?;
    jwks::parse(&get(keys_url, ca).await?).map_err(|reason| format!("{keys_url}: {reason}"))
}

async fn get(url: &str, ca: &str) -> Result<Bytes, String> {
    let mut url = url.to_owned();
    for _ in 0..=MAX_REDIRECTS {
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("https"));
        let Some((authority, path)) = uri.as_ref().and_then(|uri| uri.authority().zip(uri.path_and_query())) else {
            return Err(format!("{url:?} is not an https URL"));
        };
        let origin = format!("https://{authority}");
        let mut config = Config::new(Target::Url(origin.clone()));
        (config.ca_bundle, config.max_response_bytes) = (ca.into(), MAX_RESPONSE_BYTES);
        let request = Request::get(path.as_str()).header(header::ACCEPT, "application/json").body(Bytes::new());
        let request = request.map_err(|error| format!("{url}: {error}"))?;
        let response = Client::new(config).call(request, FETCH_TIMEOUT).await.map_err(|error| error.to_string())?;
        let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        url = match location.filter(|_| response.status().is_redirection()) {
            Some(path) if path.starts_with('/') => format!("{origin}{path}"),
            Some(other) => other.to_owned(),
            None if response.status().is_success() => return Ok(response.into_body()),
            None => return Err(format!("{url} responded with {}", response.status())),
        };
    }
    Err(format!("{url}: more than {MAX_REDIRECTS} redirects"))
}
