//! Sends requests: resolves the target, fails over between endpoints, and applies the timeout and the size limit.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, Uri, Version, header};
use http_body::Body;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper_util::client::legacy;
use rustls_pki_types::ServerName;

use crate::body::RequestBody;
use crate::config::Location;
use crate::connect::{Tls, Used};
use crate::credentials::Authorization;
use crate::error::{Cause, describe};
use crate::pool::Pool;
use crate::{BoxError, Config, Endpoint, Error, Resolver, ResponseBody, Target};

const URL_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Allows for one lost SYN, and leaves most of a webhook's default 10 seconds for another endpoint.
const SERVICE_CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const ACCEPT: HeaderValue = HeaderValue::from_static("application/json, */*");
const USER_AGENT: HeaderValue = HeaderValue::from_static("kube-apiserver-admission");

/// A client for one target. Clones share its connections, which close when the last clone is dropped.
///
/// It parses no certificate and starts no task before the first request.
#[derive(Clone)]
pub struct Client(Arc<Inner>);

struct Inner {
    config: Config,
    resolver: Option<Arc<dyn Resolver>>,
    prepared: OnceLock<Prepared>,
}

struct Prepared {
    location: Location,
    authorization: Option<Authorization>,
    pool: Pool,
}

/// One request, over all its attempts.
struct Exchange<'a> {
    client: &'a Inner,
    prepared: &'a Prepared,
    head: Parts,
    body: RequestBody,
    /// Whether the server may receive the request twice.
    is_idempotent: bool,
    /// The endpoint of the current attempt.
    endpoint: Option<Endpoint>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Client").field(&self.0.config).finish()
    }
}

impl Client {
    /// A client for a URL. For a Service, use [`Client::with_resolver`].
    pub fn new(config: Config) -> Self {
        Self(Arc::new(Inner { config, resolver: None, prepared: OnceLock::new() }))
    }

    /// A client for a URL or a Service.
    pub fn with_resolver(config: Config, resolver: Arc<dyn Resolver>) -> Self {
        Self(Arc::new(Inner { config, resolver: Some(resolver), prepared: OnceLock::new() }))
    }

    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// See [`Target::url`].
    pub fn url(&self) -> String {
        self.0.config.target.url()
    }

    /// Checks the URL, the CA bundle and the credentials, without connecting.
    pub fn check(&self) -> Result<(), Error> {
        self.prepared().map(drop)
    }

    /// Posts JSON to the target and returns the body of a 2xx response. `query` has no leading `?`.
    pub async fn post(&self, query: &str, json: Bytes, timeout: Duration) -> Result<Bytes, Error> {
        let (mut head, ()) = Request::new(()).into_parts();
        head.method = Method::POST;
        head.uri = parse_uri(format!("/?{query}"))?;
        head.headers.insert(header::CONTENT_TYPE, JSON);
        head.headers.insert(header::ACCEPT, ACCEPT);
        let response = self.call(Request::from_parts(head, json), timeout).await?;
        if response.status().is_success() { Ok(response.into_body()) } else { Err(Error::from_response(&response)) }
    }

    /// Sends a request and reads the whole response, whatever its status. The request's path and query are appended
    /// to the target's. If a pooled connection turns out to be closed, the request is sent again, so the server may
    /// receive it twice.
    pub async fn call(&self, request: Request<Bytes>, timeout: Duration) -> Result<Response<Bytes>, Error> {
        let (mut head, body) = request.into_parts();
        head.headers.entry(header::USER_AGENT).or_insert(USER_AGENT);
        let mut exchange = self.exchange(head, RequestBody::Buffered(body), true)?;
        // Boxed, to keep the futures of request handlers small.
        if let Ok(result) = tokio::time::timeout(timeout, Box::pin(exchange.send_and_read())).await {
            return result;
        }
        // The connection may be dead, and HTTP/2 would keep using it until a ping times out.
        if let Some(endpoint) = &exchange.endpoint {
            exchange.prepared.pool.penalize(endpoint);
        }
        Err(Error::Timeout { method: exchange.head.method, url: exchange.head.uri.to_string() })
    }

    /// Sends a request and returns when the response's headers arrive. Only connecting has a timeout, and bodies have
    /// no limit. With an `Upgrade` header the request gets an HTTP/1.1 connection of its own, which
    /// `hyper::upgrade::on` takes from the response. Only GET, HEAD and OPTIONS can reach the server twice.
    pub async fn stream<B>(&self, request: Request<B>) -> Result<Response<ResponseBody>, Error>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let (head, body) = request.into_parts();
        let is_safe = head.method.is_safe();
        let mut exchange = self.exchange(head, RequestBody::streaming(body), is_safe)?;
        Box::pin(exchange.send()).await
    }

    /// Errors are not cached, because a missing file may appear.
    fn prepared(&self) -> Result<&Prepared, Error> {
        if let Some(prepared) = self.0.prepared.get() {
            return Ok(prepared);
        }
        let prepared = Prepared::new(&self.0.config).map_err(Error::Config)?;
        Ok(self.0.prepared.get_or_init(|| prepared))
    }

    fn exchange(&self, mut head: Parts, body: RequestBody, is_idempotent: bool) -> Result<Exchange<'_>, Error> {
        let prepared = self.prepared()?;
        head.uri = parse_uri(prepared.location.url(head.uri.path(), head.uri.query().unwrap_or_default()))?;
        head.version = Version::HTTP_11;
        head.extensions.clear();
        head.headers.remove(header::HOST);
        if let Some(authorization) = &prepared.authorization {
            head.headers.insert(header::AUTHORIZATION, authorization.value());
        }
        Ok(Exchange { client: &self.0, prepared, head, body, is_idempotent, endpoint: None })
    }
}

fn parse_uri(text: String) -> Result<Uri, Error> {
    Uri::try_from(text).map_err(|error| Error::Config(format!("invalid request URL: {error}")))
}

impl Prepared {
    fn new(config: &Config) -> Result<Self, String> {
        let location = Location::of(&config.target)?;
        let tls = if location.is_tls {
            let name = config.server_name.as_ref().unwrap_or(&location.endpoint.host);
            let server_name = ServerName::try_from(name.clone()).map_err(|_| format!("invalid host name {name:?}"))?;
            Some(Tls { config: Arc::new(crate::tls::client_config(config)?), server_name })
        } else {
            None
        };
        let connect_timeout = match config.target {
            Target::Url(_) => URL_CONNECT_TIMEOUT,
            Target::Service(_) => SERVICE_CONNECT_TIMEOUT,
        };
        // As upstream, credentials are never sent in clear text.
        let credentials = config.credentials.as_ref().filter(|_| location.is_tls);
        let authorization = credentials.map(Authorization::new).transpose()?;
        Ok(Self { location, authorization, pool: Pool::new(tls, connect_timeout) })
    }
}

impl Exchange<'_> {
    fn error(&self, cause: Cause) -> Error {
        Error::Transport { method: self.head.method.clone(), url: self.head.uri.to_string(), cause }
    }

    fn endpoints(&self) -> Result<Vec<Endpoint>, String> {
        let Target::Service(service) = &self.client.config.target else {
            return Ok(vec![self.prepared.location.endpoint.clone()]);
        };
        let resolver = self.client.resolver.as_ref().ok_or("this client cannot resolve Services")?;
        let endpoints = resolver.resolve(service)?;
        if endpoints.is_empty() {
            return Err(format!("no endpoints available for service {:?}", service.name));
        }
        Ok(self.prepared.pool.order(endpoints))
    }

    async fn send_and_read(&mut self) -> Result<Response<Bytes>, Error> {
        let limit = self.client.config.max_response_bytes;
        let (head, body) = self.send().await?.into_parts();
        if body.size_hint().lower() > limit as u64 {
            return Err(Error::TooLarge { limit });
        }
        match Limited::new(body, limit).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => Err(Error::TooLarge { limit }),
            Err(error) => Err(self.error(describe(&*error))),
        }
    }

    /// Tries each endpoint until one accepts a connection.
    async fn send(&mut self) -> Result<Response<ResponseBody>, Error> {
        let pool = &self.prepared.pool;
        let mut cause = Cause::default();
        for endpoint in self.endpoints().map_err(|cause| self.error(cause.into()))? {
            self.endpoint = Some(endpoint.clone());
            let mut result = self.attempt(&endpoint).await;
            if result.as_ref().is_err_and(|error| self.hit_stale_connection(error)) {
                pool.reset(&endpoint);
                result = self.attempt(&endpoint).await;
            }
            match result {
                Ok(response) => {
                    Used::mark(response.extensions());
                    return Ok(response);
                }
                Err(error) if error.is_connect() && self.body.is_replayable() => {
                    pool.penalize(&endpoint);
                    cause = describe(&error);
                }
                Err(error) => return Err(self.error(describe(&error))),
            }
        }
        Err(self.error(cause))
    }

    fn hit_stale_connection(&self, error: &legacy::Error) -> bool {
        self.is_idempotent && self.body.is_replayable() && error.connect_info().is_some_and(Used::is_marked)
    }

    fn attempt(&self, endpoint: &Endpoint) -> legacy::ResponseFuture {
        let client = match self.head.headers.contains_key(header::UPGRADE) {
            true => self.prepared.pool.upgrade_client(endpoint),
            false => self.prepared.pool.client(endpoint),
        };
        client.request(Request::from_parts(self.head.clone(), self.body.clone()))
    }
}
