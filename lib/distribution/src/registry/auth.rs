//! Responds to challenges: Basic authentication, and tokens by distribution's token protocol or OAuth 2.
//!
//! Each host is authenticated to separately. A host that the endpoint redirects to gets only the credentials of its
//! own entry in the registries file.

use std::sync::atomic::Ordering;

use base64::Engine as _;
use outbound::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use outbound::{Method, Request, Response, StatusCode, Url};
use serde::Deserialize;

use super::challenge::{self, Challenge};
use super::transport::Purpose;
use super::{Failure, Registry, expect_ok, in_time, origin, read, retry, unexpected, words};
use crate::Auth;

const TOKEN_LIMIT: usize = 1 << 20;
/// The most challenges that one request responds to. A redirect or a further scope causes another.
const CHALLENGE_LIMIT: usize = 4;

impl Registry {
    /// Sends a request with the current authorization, and again after each challenge that is new.
    pub(super) async fn authenticated<F: Future<Output = Result<Response, Failure>>>(
        &self,
        method: &Method,
        url: &Url,
        send: impl Fn(Option<HeaderValue>) -> F,
    ) -> Result<Response, Failure> {
        let mut seen: Vec<(String, Challenge)> = Vec::new();
        let mut authorization = self.transport.authorization(url);
        loop {
            let response = send(authorization.clone()).await?;
            if response.status() != StatusCode::UNAUTHORIZED || seen.len() == CHALLENGE_LIMIT {
                return Ok(response);
            }
            let host = response.url().clone();
            let challenge = Challenge::choose(response.headers().get_all(WWW_AUTHENTICATE));
            let entry = challenge.map(|challenge| (origin(&host), challenge));
            let Some(entry) = entry.filter(|entry| !seen.contains(entry)) else { return Ok(response) };
            // Reading the body frees the connection for the next request.
            let refused = expect_ok(method, url, response).await;
            seen.push(entry.clone());
            let of_host = seen.iter().filter(|(other, _)| *other == entry.0);
            let scopes = challenge::scopes(of_host.map(|(_, challenge)| challenge), &self.scopes);
            let Some(value) = Box::pin(self.authorize(&host, &entry.1, &scopes)).await? else { return refused };
            self.transport.set_authorization(&host, value.clone());
            if host.origin() == url.origin() {
                authorization = Some(value);
            }
        }
    }

    /// The header that satisfies a challenge of `host`. `None` if that takes credentials and there are none.
    async fn authorize(
        &self,
        host: &Url,
        challenge: &Challenge,
        scopes: &[String],
    ) -> Result<Option<HeaderValue>, Failure> {
        let is_endpoint = host.origin() == self.endpoint.root.origin();
        let auth = if is_endpoint { Some(&self.auth) } else { self.transport.configured_auth(host) };
        let anonymous = Auth::default();
        let auth = auth.filter(|_| !self.is_downgrade(host)).unwrap_or(&anonymous);
        let value = match challenge {
            Challenge::Basic if auth.username.is_empty() => return Ok(None),
            Challenge::Basic => basic(&auth.username, &auth.password)?,
            Challenge::Bearer { .. } if !is_endpoint && !auth.registry_token.is_empty() => {
                header("Bearer", &auth.registry_token)?
            }
            Challenge::Bearer { realm, service, .. } => {
                let realm = Url::parse(realm).map_err(|error| Failure::Denied(format!("realm {realm:?}: {error}")))?;
                let has_secret = !auth.username.is_empty() || !auth.identity_token.is_empty();
                if has_secret && realm.scheme() != "https" && host.scheme() == "https" {
                    let reason = format!("refusing to send credentials to {} without TLS", origin(&realm));
                    return Err(Failure::Denied(reason));
                }
                let request = TokenRequest { realm, service: service.as_deref(), scopes, auth };
                let purpose = if is_endpoint { Purpose::Api } else { Purpose::ThirdParty };
                match in_time(self.token(&request, purpose)).await {
                    Err(Failure::Denied(reason)) if !is_endpoint => {
                        return Err(Failure::Denied(format!("redirected to {}: {reason}", origin(host))));
                    }
                    token => header("Bearer", &token?)?,
                }
            }
        };
        self.used_credentials.fetch_or(!auth.is_empty(), Ordering::Relaxed);
        Ok(Some(value))
    }

    /// Whether `url` lacks the TLS that the endpoint has.
    pub(super) fn is_downgrade(&self, url: &Url) -> bool {
        self.endpoint.root.scheme() == "https" && url.scheme() != "https"
    }

    /// Fetches a token with the usual protocol for the credentials, or the other one if the service lacks that.
    async fn token(&self, request: &TokenRequest<'_>, purpose: Purpose) -> Result<String, Failure> {
        let prefers_oauth = !request.auth.identity_token.is_empty();
        let mut method = if prefers_oauth { Method::POST } else { Method::GET };
        let mut response = self.transport.send(request.build(&method)?, purpose).await?;
        let is_unsupported = match response.status() {
            StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => true,
            // Artifactory's response to a POST. After a GET it means a wrong password, which is not tried twice.
            StatusCode::UNAUTHORIZED => prefers_oauth,
            _ => false,
        };
        if is_unsupported && (prefers_oauth || !request.auth.username.is_empty()) {
            let other = if prefers_oauth { Method::GET } else { Method::POST };
            let second = self.transport.send(request.build(&other)?, purpose).await?;
            if second.status().is_success() || retry::is_transient_status(second.status()) {
                (method, response) = (other, second);
            }
        }
        let status = response.status();
        if retry::is_transient_status(status) {
            return Err(unexpected(&method, &request.realm, response).await);
        }
        if !status.is_success() {
            return Err(Failure::Denied(format!("failed to fetch a token: {status}{}", words(response).await)));
        }
        let token = parse_token(&read(response, TOKEN_LIMIT, "the token").await?);
        token.ok_or_else(|| Failure::Denied("the registry's response has no token".into()))
    }
}

struct TokenRequest<'a> {
    realm: Url,
    service: Option<&'a str>,
    scopes: &'a [String],
    auth: &'a Auth,
}

impl TokenRequest<'_> {
    /// A GET with Basic authentication, or OAuth 2's POST.
    fn build(&self, method: &Method) -> Result<Request, Failure> {
        let Auth { username, password, identity_token, .. } = self.auth;
        let mut url = self.realm.clone();
        let service = self.service.map(|service| ("service", service));
        if method == Method::GET {
            url.query_pairs_mut().extend_pairs(self.scopes.iter().map(|scope| ("scope", scope))).extend_pairs(service);
            let mut request = Request::new(Method::GET, url);
            let secret = if password.is_empty() { identity_token } else { password };
            if !username.is_empty() || !identity_token.is_empty() {
                request.headers_mut().insert(AUTHORIZATION, basic(username, secret)?);
            }
            return Ok(request);
        }
        let grant: &[(&str, &str)] = if identity_token.is_empty() {
            &[("grant_type", "password"), ("username", username.as_str()), ("password", password.as_str())]
        } else {
            &[("grant_type", "refresh_token"), ("refresh_token", identity_token.as_str())]
        };
        let scope = (!self.scopes.is_empty()).then(|| ("scope", self.scopes.join(" ")));
        url.query_pairs_mut()
            .extend_pairs(scope)
            .extend_pairs(service)
            .append_pair("client_id", "cox")
            .extend_pairs(grant);
        let mut request = Request::new(Method::POST, self.realm.clone());
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        *request.body_mut() = url.query().map(|form| form.to_owned().into());
        Ok(request)
    }
}

fn parse_token(body: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Token {
        token: Option<String>,
        access_token: Option<String>,
    }
    let Token { token, access_token } = serde_json::from_slice(body).ok()?;
    access_token.into_iter().chain(token).find(|token| !token.is_empty())
}

fn basic(username: &str, password: &str) -> Result<HeaderValue, Failure> {
    header("Basic", &base64::engine::general_purpose::STANDARD.encode(format!("{username}:{password}")))
}

/// The value of an `Authorization` header.
pub(super) fn header(scheme: &str, credential: &str) -> Result<HeaderValue, Failure> {
    let mut value = HeaderValue::try_from(format!("{scheme} {credential}").into_bytes())
        .map_err(|_| Failure::Denied("the credential is not a valid header value".into()))?;
    value.set_sensitive(true);
    Ok(value)
}
