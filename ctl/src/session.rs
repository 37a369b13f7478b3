//! One verb's connection to a cluster: who, where, in which namespace; requests and their failures.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, header};
use http_body_util::BodyExt as _;
use json::Value;
use kube::client::Body;
use tokio::sync::OnceCell;

use crate::discovery::Discovery;
use crate::error::{ApiError, Result};
use crate::flags::Args;
use crate::{credential, kubeconfig, network_proxy};

pub(crate) const JSON: &str = "application/json";
/// The largest request body that an API server accepts, unless it is configured otherwise.
const USUAL_BODY_LIMIT: usize = 3 << 20;
/// How often a GET is repeated when its connection breaks, as when a load balancer changes servers.
const READ_RETRIES: u32 = 3;
const READ_RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(500);

/// Whether the connection was reset or closed before the response.
fn has_broken(error: &kube::Error) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |cause| cause.source());
    causes.any(|cause| match cause.downcast_ref::<std::io::Error>() {
        Some(io) => matches!(io.kind(), ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof),
        None => cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_incomplete_message),
    })
}

/// A connection.
pub(crate) struct Session {
    pub client: kube::Client,
    /// The namespace of the request: --namespace, else the context's, else `default`.
    pub namespace: String,
    /// Whether --namespace was given: then objects of other namespaces are refused.
    pub is_namespace_given: bool,
    /// The server's address as it is shown.
    pub server: String,
    /// Warnings that were shown: each is shown once.
    warned: Mutex<HashSet<String>>,
    discovery: OnceCell<Discovery>,
    /// Items per list request (--chunk-size); `None` reads a list in one request.
    page_size: Option<i64>,
    /// Whether requests are logged to standard error (-v=6 or higher).
    logs_requests: bool,
    /// The address of the proxy that requests go through.
    proxy: Option<String>,
    /// Added to the error for a refused connection.
    kubeconfig_hint: Option<String>,
}

/// How many warnings of servers were shown.
pub(crate) static WARNINGS: AtomicUsize = AtomicUsize::new(0);

/// A query string, percent-encoded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query(String);

impl Query {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn with(mut self, key: &str, value: impl AsRef<str>) -> Self {
        self.add(key, value.as_ref());
        self
    }

    /// Without an empty value.
    pub(crate) fn with_some(self, key: &str, value: Option<impl AsRef<str>>) -> Self {
        match value {
            Some(value) if !value.as_ref().is_empty() => self.with(key, value),
            _ => self,
        }
    }

    pub(crate) fn add(&mut self, key: &str, value: &str) {
        self.0.push(if self.0.is_empty() { '?' } else { '&' });
        self.0.push_str(key);
        self.0.push('=');
        self.0.push_str(&util::percent::encode(value));
    }

    pub(crate) fn on(&self, path: &str) -> String {
        format!("{path}{}", self.0)
    }
}

impl Session {
    /// Reads the kubeconfig; nothing is sent yet.
    pub(crate) async fn open(args: &Args) -> Result<Self> {
        let config = kubeconfig::config(args).await?;
        credential::check(args, &config.auth_info);
        Self::with_config(args, &config)
    }

    /// As [`Session::open`], but prints no warning about the certificate.
    pub(crate) fn with_config(args: &Args, config: &kube::Config) -> Result<Self> {
        let server = util::redact::message(config.cluster_url.to_string().trim_end_matches('/'));
        let namespace = config.default_namespace.clone();
        let proxy = config.proxy_url.as_ref().map(network_proxy::address_of);
        let client = match &config.proxy_url {
            Some(proxy) => network_proxy::client(config, proxy),
            None => client::transport::from_config(config).map_err(|error| client::Error::from(error).into()),
        };
        Ok(Self {
            client: client.context("create the API client")?,
            proxy,
            kubeconfig_hint: kubeconfig::hint_if_absent(args),
            namespace,
            is_namespace_given: args.has("namespace"),
            server,
            warned: Mutex::default(),
            discovery: OnceCell::new(),
            page_size: Some(args.number("chunk-size")?.unwrap_or(500)).filter(|size| *size > 0),
            logs_requests: args.number("v")?.is_some_and(|level| level >= 6),
        })
    }

    /// A session for a local server, which has its connection already.
    pub(crate) fn of(connection: &crate::forward::Connection) -> Self {
        Self {
            client: connection.client.clone(),
            proxy: None,
            kubeconfig_hint: None,
            namespace: connection.namespace.clone(),
            is_namespace_given: false,
            server: connection.server.clone(),
            warned: Mutex::default(),
            discovery: OnceCell::new(),
            page_size: Some(500),
            logs_requests: false,
        }
    }

    /// What the server serves; asked once.
    pub(crate) async fn discovery(&self) -> Result<&Discovery> {
        self.discovery.get_or_try_init(|| Discovery::fetch(self)).await
    }

    /// Sends a request; the answer is a success, its body not yet read.
    pub(crate) async fn send(
        &self,
        method: Method,
        uri: &str,
        accept: &str,
        body: Option<(&str, Vec<u8>)>,
    ) -> Result<Response<Body>> {
        let started = std::time::Instant::now();
        let mut request = Request::builder().method(&method).uri(uri).header(header::ACCEPT, accept);
        request = request.header(header::USER_AGENT, concat!("cox/", env!("CARGO_PKG_VERSION")));
        let body = match body {
            Some((content_type, bytes)) => {
                request = request.header(header::CONTENT_TYPE, content_type);
                bytes
            }
            None => Vec::new(),
        };
        let size = body.len();
        let request = request.body(Bytes::from(body)).with_context(|| format!("request to {uri}"))?;
        let mut retries = if method == Method::GET { READ_RETRIES } else { 0 };
        let response = loop {
            match self.client.send(request.clone().map(Body::from)).await {
                Err(error) if retries > 0 && has_broken(&error) => retries -= 1,
                result => break result.map_err(|error| self.unreachable(error, size))?,
            }
            tokio::time::sleep(READ_RETRY_DELAY).await;
        };
        if self.logs_requests {
            eprintln!("{method} {}{uri} {} in {} ms", self.server, response.status(), started.elapsed().as_millis());
        }
        self.warn(response.headers());
        if response.status().is_success() {
            return Ok(response);
        }
        let code = response.status().as_u16();
        let body = response.into_body().collect().await.context("read the server's response")?.to_bytes();
        Err(ApiError::of(code, &body).into())
    }

    /// An error of the connection in kubectl's words.
    fn unreachable(&self, error: kube::Error, body_size: usize) -> anyhow::Error {
        let error = anyhow::Error::from(error);
        let io = error.chain().find_map(|cause| cause.downcast_ref::<std::io::Error>());
        let host = self.server.split_once("://").map_or(self.server.as_str(), |(_, host)| host);
        // The causes of an authentication error can quote the output of a credential plugin.
        let authentication = error.chain().find(|cause| cause.is::<kube::client::AuthError>());
        let cause = client::error::message(authentication.unwrap_or(error.root_cause()));
        let cause = cause + &credential::hint(&error);
        match (io.map(std::io::Error::kind), &self.proxy) {
            // A server can close the connection at its limit, before its response has been read.
            (Some(ErrorKind::BrokenPipe | ErrorKind::ConnectionReset), _) if body_size > USUAL_BODY_LIMIT => {
                let message = format!(
                    "Request entity too large: the server closed the connection during a request of {body_size} \
                     bytes; the usual limit is {USUAL_BODY_LIMIT}"
                );
                ApiError { code: 413, reason: "RequestEntityTooLarge".to_owned(), message, status: Value::Null }.into()
            }
            (_, Some(proxy)) => anyhow!("Unable to connect to the server {host} through the proxy {proxy}: {cause}"),
            (Some(ErrorKind::ConnectionRefused), None) => {
                let hint = self.kubeconfig_hint.as_ref().map(|hint| format!("\n{hint}")).unwrap_or_default();
                anyhow!(
                    "The connection to the server {host} was refused - did you specify the right host or port?{hint}"
                )
            }
            _ => anyhow!("Unable to connect to the server: {cause}"),
        }
    }

    fn warn(&self, headers: &HeaderMap) {
        for value in headers.get_all(header::WARNING) {
            let text = String::from_utf8_lossy(value.as_bytes());
            let Some(text) = text.strip_prefix("299 ").and_then(|rest| rest.split_once(' ')) else { continue };
            let text = text.1.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text.1);
            let text = text.replace("\\\"", "\"").replace("\\\\", "\\");
            // A thread that panicked while it held the lock leaves nothing half done: the set is as good as before.
            if self.warned.lock().unwrap_or_else(PoisonError::into_inner).insert(text.clone()) {
                WARNINGS.fetch_add(1, Ordering::Relaxed);
                eprintln!("Warning: {text}");
            }
        }
    }

    pub(crate) async fn bytes(
        &self,
        method: Method,
        uri: &str,
        accept: &str,
        body: Option<(&str, Vec<u8>)>,
    ) -> Result<Bytes> {
        let response = self.send(method, uri, accept, body).await?;
        Ok(response.into_body().collect().await.context("read the server's response")?.to_bytes())
    }

    async fn json(&self, method: Method, uri: &str, accept: &str, body: Option<(&str, Vec<u8>)>) -> Result<Value> {
        let bytes = self.bytes(method, uri, accept, body).await?;
        json::from_slice(&bytes).with_context(|| format!("the response from {uri} is not JSON"))
    }

    pub(crate) async fn get(&self, uri: &str) -> Result<Value> {
        self.json(Method::GET, uri, JSON, None).await
    }

    pub(crate) async fn get_as(&self, uri: &str, accept: &str) -> Result<Value> {
        self.json(Method::GET, uri, accept, None).await
    }

    pub(crate) async fn post(&self, uri: &str, object: &Value) -> Result<Value> {
        self.json(Method::POST, uri, JSON, Some((JSON, object.to_string().into_bytes()))).await
    }

    pub(crate) async fn put(&self, uri: &str, object: &Value) -> Result<Value> {
        self.json(Method::PUT, uri, JSON, Some((JSON, object.to_string().into_bytes()))).await
    }

    pub(crate) async fn patch(&self, uri: &str, content_type: &str, patch: &Value) -> Result<Value> {
        self.json(Method::PATCH, uri, JSON, Some((content_type, patch.to_string().into_bytes()))).await
    }

    pub(crate) async fn delete(&self, uri: &str, options: &Value) -> Result<Value> {
        self.json(Method::DELETE, uri, JSON, Some((JSON, options.to_string().into_bytes()))).await
    }

    /// All items of a list, read in pages.
    pub(crate) async fn list(&self, path: &str, query: &Query) -> Result<Value> {
        self.list_as(path, query, JSON, "items").await
    }

    /// As [`Session::list`], with the field that holds the items (a Table's are its rows).
    pub(crate) async fn list_as(&self, path: &str, query: &Query, accept: &str, items: &str) -> Result<Value> {
        let query = query.clone().with_some("limit", self.page_size.map(|size| size.to_string()));
        let mut whole = self.get_as(&query.on(path), accept).await?;
        loop {
            let next = whole.pointer("/metadata/continue").and_then(Value::as_str).unwrap_or_default().to_owned();
            if next.is_empty() {
                return Ok(whole);
            }
            let uri = query.clone().with("continue", next).on(path);
            let mut part = self.get_as(&uri, accept).await?;
            let more = part.get_mut(items).and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default();
            if let Some(list) = whole.get_mut(items).and_then(Value::as_array_mut) {
                list.extend(more);
            }
            whole["metadata"] = part["metadata"].take();
        }
    }
}
