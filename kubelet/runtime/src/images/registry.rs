//! Reads from one registry (OCI distribution-spec). The registry is not trusted: what it sends is bounded and checked.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue, RANGE, RETRY_AFTER, WWW_AUTHENTICATE};
use reqwest::{Method, Request, Response, StatusCode, Url};
use serde::Deserialize;
use thiserror::Error;

use super::digest_of;
use super::endpoints::Endpoint;
use super::manifest::{ACCEPTED, Descriptor};
use super::reference::is_digest;
use super::registries_file::RegistriesFile;
use crate::cri;

mod challenge;
mod download;
mod retry;
pub mod tls;
mod transport;
mod upload;

use challenge::Challenge;
pub use download::Download;
pub use transport::origin;
use transport::{CONNECT_TIMEOUT, Transport};

/// A manifest, config or token must be there by then: one that comes a byte at a time would never be.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest manifest or index: what registries accept at most (distribution), and containerd.
const MANIFEST_LIMIT: usize = 4 << 20;
/// The longest config; containerd and docker have no smaller one.
const CONFIG_LIMIT: usize = 8 << 20;
const TOKEN_LIMIT: usize = 1 << 20;
/// How much of a refusal is read for its words.
const REFUSAL_LIMIT: usize = 64 << 10;

/// Why a registry did not give what it was asked for.
#[derive(Debug, Error)]
pub enum Failure {
    #[error("not found")]
    NotFound,
    #[error("authorization failed: {0}")]
    Denied(String),
    #[error("failed to do request to {message}")]
    Request { message: String, is_transient: bool },
    #[error("unexpected status from {request}: {status}{words}{}", retry_hint(*.retry_after))]
    Status { request: String, status: StatusCode, words: String, retry_after: Option<Duration> },
    /// It sent what cannot be right.
    #[error("{0}")]
    Wrong(String),
}

fn retry_hint(retry_after: Option<Duration>) -> String {
    retry_after.map(|wait| format!(" (retry after {} s)", wait.as_secs())).unwrap_or_default()
}

/// One repository of a registry or mirror. Transient failures are retried.
pub struct Registry {
    transport: Transport,
    endpoint: Endpoint,
    auth: cri::Auth,
    /// The access that token requests ask for.
    scopes: Vec<String>,
    /// What the registry took last; the other requests of a pull begin with it.
    authorization: Mutex<Option<HeaderValue>>,
}

impl Registry {
    /// `auth` is used only if the endpoint is the image's own registry. Otherwise, or without it, the file's
    /// credentials for the endpoint are.
    ///
    /// # Errors
    /// The token is not a valid header value.
    pub fn new(endpoint: Endpoint, file: &Arc<RegistriesFile>, auth: Option<&cri::Auth>) -> Result<Registry, Failure> {
        let configured = || file.config(endpoint.root.as_str())?.auth.as_ref();
        let auth = auth.filter(|auth| endpoint.is_origin && !auth.is_empty());
        let auth = auth.or_else(configured).cloned().unwrap_or_default();
        let token = Some(auth.registry_token.as_str()).filter(|token| !token.is_empty());
        let authorization = Mutex::new(token.map(|token| header("Bearer", token)).transpose()?);
        let transport = Transport::new(Arc::clone(file), &endpoint.root);
        let scopes = vec![format!("repository:{}:pull", endpoint.repository)];
        Ok(Registry { transport, endpoint, auth, scopes, authorization })
    }

    /// Whether the registry was given credentials or could see a client certificate.
    pub fn used_credentials(&self) -> bool {
        self.transport.has_client_certificate() || (!self.auth.is_empty() && self.authorization.lock().is_some())
    }

    /// The digest that a tag or digest resolves to, by a HEAD request, which Docker Hub does not count as a pull.
    /// `None` means that only a GET can tell.
    ///
    /// # Errors
    /// The registry is unreachable or limits the rate of requests.
    pub async fn current_digest(&self, name: &str) -> Result<Option<String>, Failure> {
        match retry::run(|| in_time(self.request(Method::HEAD, "manifests", name, 0))).await {
            // A status of 200 alone does not prove access: a login page returns it too.
            Ok(response) => Ok(content_digest(&response).filter(|digest| !is_digest(name) || digest.as_str() == name)),
            // Some proxies refuse HEAD, fail on it or close the connection.
            Err(Failure::NotFound | Failure::Denied(_) | Failure::Request { is_transient: true, .. }) => Ok(None),
            Err(Failure::Status { status, .. }) if status != StatusCode::TOO_MANY_REQUESTS => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// A manifest or index by tag or digest, and its digest.
    ///
    /// # Errors
    /// It is not there or not allowed, is too large, or does not have the digest that it was asked for by.
    pub async fn manifest(&self, name: &str) -> Result<(Bytes, String), Failure> {
        let attempt = || async {
            let response = self.request(Method::GET, "manifests", name, 0).await?;
            let wanted = if is_digest(name) { Some(name.to_owned()) } else { content_digest(&response) };
            let bytes = read(response, MANIFEST_LIMIT, "the manifest").await?;
            let digest = digest_of(&bytes);
            match wanted.filter(|wanted| *wanted != digest) {
                Some(wanted) => Err(Failure::Wrong(format!("the manifest {wanted} has digest {digest}"))),
                None => Ok((Bytes::from(bytes), digest)),
            }
        };
        retry::run(|| in_time(attempt())).await
    }

    /// An image's config.
    ///
    /// # Errors
    /// As for a manifest.
    pub async fn config(&self, config: &Descriptor) -> Result<Vec<u8>, Failure> {
        if config.size.is_some_and(|size| size > CONFIG_LIMIT as u64) {
            return Err(too_large("the config", CONFIG_LIMIT));
        }
        let mut download = Download::start(self, config).await?;
        in_time(async {
            let mut bytes = Vec::new();
            while let Some(chunk) = download.chunk().await? {
                bytes.extend_from_slice(&chunk);
            }
            let digest = digest_of(&bytes);
            if digest == config.digest { Ok(bytes) } else { Err(Failure::Wrong(format!("unexpected digest {digest}"))) }
        })
        .await
    }

    async fn blob_from(&self, digest: &str, offset: u64) -> Result<Response, Failure> {
        self.request(Method::GET, "blobs", digest, offset).await
    }

    /// Requests a manifest or a blob from `offset` on, and authenticates if the registry asks for it.
    async fn request(&self, method: Method, kind: &str, name: &str, offset: u64) -> Result<Response, Failure> {
        let mut url = self.endpoint.root.clone();
        url.set_path(&format!("{}/{}/{kind}/{name}", url.path(), self.endpoint.repository));
        if let Some(namespace) = &self.endpoint.namespace {
            url.query_pairs_mut().append_pair("ns", namespace);
        }
        let accept = if kind == "manifests" { HeaderValue::from_str(&ACCEPTED.join(", ")).ok() } else { None };
        let range = HeaderValue::from_str(&format!("bytes={offset}-")).ok().filter(|_| offset > 0);
        let send = |authorization: Option<HeaderValue>| {
            let mut request = Request::new(method.clone(), url.clone());
            let headers = [(ACCEPT, accept.clone()), (RANGE, range.clone()), (AUTHORIZATION, authorization)];
            request.headers_mut().extend(headers.into_iter().filter_map(|(name, value)| Some((name, value?))));
            self.transport.send(request)
        };
        expect_ok(&method, &url, self.authenticated(&url, send).await?).await
    }

    /// Sends a request with the current authorization, and once more if the registry responds with a challenge.
    async fn authenticated<F: Future<Output = Result<Response, Failure>>>(
        &self,
        url: &Url,
        send: impl Fn(Option<HeaderValue>) -> F,
    ) -> Result<Response, Failure> {
        let known = self.authorization.lock().clone();
        let response = send(known).await?;
        // A host that the registry redirected to must not choose where the credentials go.
        if response.status() != StatusCode::UNAUTHORIZED || response.url().origin() != url.origin() {
            return Ok(response);
        }
        let challenges: Vec<_> = response.headers().get_all(WWW_AUTHENTICATE).iter().cloned().collect();
        let refused = expect_ok(&Method::GET, url, response).await;
        let Some(value) = self.authorize(&challenges).await? else { return refused };
        *self.authorization.lock() = Some(value.clone());
        send(Some(value)).await
    }

    /// What answers the challenge; `None` when we have nothing to say.
    async fn authorize(&self, challenges: &[HeaderValue]) -> Result<Option<HeaderValue>, Failure> {
        let all = challenges.iter().filter_map(|value| Challenge::parse(value.to_str().ok()?));
        let mut chosen = None;
        for challenge in all {
            match challenge {
                Challenge::Bearer { .. } => chosen = Some(challenge),
                Challenge::Basic if chosen.is_none() => chosen = Some(challenge),
                Challenge::Basic => {}
            }
        }
        match chosen {
            Some(Challenge::Bearer { realm, service }) => {
                let request = self.token_request(&realm, service.as_deref())?;
                let token = in_time(token(&self.transport, request)).await?;
                header("Bearer", &token).map(Some)
            }
            Some(Challenge::Basic) => self.basic(),
            None => Ok(None),
        }
    }

    fn basic(&self) -> Result<Option<HeaderValue>, Failure> {
        let cri::Auth { username, password, .. } = &self.auth;
        let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{username}:{password}"));
        (!username.is_empty()).then(|| header("Basic", &encoded)).transpose()
    }

    /// A GET with the password, or for an identity token OAuth 2's refresh request.
    fn token_request(&self, realm: &str, service: Option<&str>) -> Result<Request, Failure> {
        let realm = Url::parse(realm).map_err(|error| Failure::Denied(format!("realm {realm:?}: {error}")))?;
        let (basic, identity) = (self.basic()?, self.auth.identity_token.as_str());
        if (basic.is_some() || !identity.is_empty())
            && realm.scheme() != "https"
            && self.endpoint.root.scheme() == "https"
        {
            return Err(Failure::Denied(format!("refusing to send credentials to {} without TLS", origin(&realm))));
        }
        let mut url = realm.clone();
        // OAuth 2 takes one parameter with a list, the older protocol one parameter for each scope.
        let scopes = if identity.is_empty() { self.scopes.clone() } else { vec![self.scopes.join(" ")] };
        url.query_pairs_mut()
            .extend_pairs(scopes.iter().filter(|scope| !scope.is_empty()).map(|scope| ("scope", scope)))
            .extend_pairs(service.map(|service| ("service", service)));
        if identity.is_empty() {
            let mut request = Request::new(Method::GET, url);
            request.headers_mut().extend(basic.map(|value| (AUTHORIZATION, value)));
            return Ok(request);
        }
        let grant = [("grant_type", "refresh_token"), ("client_id", "cox"), ("refresh_token", identity)];
        url.query_pairs_mut().extend_pairs(grant);
        let mut request = Request::new(Method::POST, realm);
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        *request.body_mut() = url.query().map(|form| form.to_owned().into());
        Ok(request)
    }
}

fn content_digest(response: &Response) -> Option<String> {
    let digest = response.headers().get("docker-content-digest")?.to_str().ok()?;
    is_digest(digest).then(|| digest.to_owned())
}

async fn in_time<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_| Failure::Wrong(format!("the registry took more than {} s", DOCUMENT_TIMEOUT.as_secs()));
    tokio::time::timeout(DOCUMENT_TIMEOUT, work).await.map_err(late)?
}

fn header(scheme: &str, credential: &str) -> Result<HeaderValue, Failure> {
    let mut value = HeaderValue::from_str(&format!("{scheme} {credential}"))
        .map_err(|_| Failure::Denied("the credential is not a valid header value".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

async fn token(transport: &Transport, request: Request) -> Result<String, Failure> {
    #[derive(Deserialize)]
    struct Token {
        #[serde(default)]
        token: String,
        #[serde(default)]
        access_token: String,
    }
    let (method, url) = (request.method().clone(), request.url().clone());
    let answer = transport.send(request).await?;
    if retry::is_transient_status(answer.status()) {
        return Err(unexpected(&method, &url, answer).await);
    }
    if !answer.status().is_success() {
        return Err(Failure::Denied(format!("failed to fetch a token: {}{}", answer.status(), words(answer).await)));
    }
    let bytes = read(answer, TOKEN_LIMIT, "the token").await?;
    let wrong = || Failure::Denied("the registry's response has no token".into());
    let token: Token = serde_json::from_slice(&bytes).map_err(|_| wrong())?;
    let found = if token.token.is_empty() { token.access_token } else { token.token };
    if found.is_empty() { Err(wrong()) } else { Ok(found) }
}

async fn expect_ok(method: &Method, url: &Url, response: Response) -> Result<Response, Failure> {
    match response.status() {
        StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(response),
        StatusCode::NOT_FOUND => Err(Failure::NotFound),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if response.url().origin() == url.origin() => {
            Err(Failure::Denied(format!("{}{}", response.status(), words(response).await)))
        }
        _ => Err(unexpected(method, url, response).await),
    }
}

/// The failure for a status. It names the URL that was requested, because the target of a redirect may be signed.
async fn unexpected(method: &Method, url: &Url, response: Response) -> Failure {
    let status = response.status();
    let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after = retry_after.and_then(|text| retry::parse_retry_after(text, jiff::Timestamp::now()));
    let request = format!("{method} request to {}{}", origin(url), url.path());
    if response.url() == url {
        return Failure::Status { request, status, words: words(response).await, retry_after };
    }
    let request = format!("{request}, redirected to {}", origin(response.url()));
    Failure::Status { request, status, words: String::new(), retry_after }
}

fn too_large(what: &str, limit: usize) -> Failure {
    Failure::Wrong(format!("{what} is larger than {limit} bytes, which is the limit"))
}

/// A whole body of at most `limit` bytes.
async fn read(mut answer: Response, limit: usize, what: &str) -> Result<Vec<u8>, Failure> {
    if answer.content_length().is_some_and(|said| said > limit as u64) {
        return Err(too_large(what, limit));
    }
    let mut bytes = Vec::new();
    while let Some(chunk) = answer.chunk().await.map_err(|error| transport::broken(answer.url(), error))? {
        if bytes.len() + chunk.len() > limit {
            return Err(too_large(what, limit));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// What a refusal says of its reason, with a colon before it; nothing when it says nothing that is understood.
async fn words(mut answer: Response) -> String {
    #[derive(Deserialize)]
    struct Refusal {
        errors: Vec<Reason>,
    }
    #[derive(Deserialize)]
    struct Reason {
        #[serde(default)]
        code: String,
        #[serde(default)]
        message: String,
    }
    let mut bytes = Vec::new();
    let reading = async {
        while let Ok(Some(chunk)) = answer.chunk().await {
            bytes.extend_from_slice(&chunk);
            if bytes.len() > REFUSAL_LIMIT {
                break;
            }
        }
    };
    if tokio::time::timeout(CONNECT_TIMEOUT, reading).await.is_err() {
        return String::new();
    }
    let refusal: Option<Refusal> = serde_json::from_slice(&bytes).ok();
    let first = refusal.and_then(|refusal| refusal.errors.into_iter().next());
    let text = first.map(|reason| if reason.message.is_empty() { reason.code } else { reason.message });
    text.filter(|text| !text.is_empty()).map(|text| format!(": {text}")).unwrap_or_default()
}
