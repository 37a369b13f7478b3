//! What a run sends, how fast and for how long, with the limits of each setting.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};

/// The largest request body.
pub const MAX_BODY: usize = 16 << 20;
const MAX_RATE: f64 = 1e6;
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);
const MAX_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_CONNECTIONS: usize = 20_000;
const MAX_THREADS: usize = 64;
const MAX_HEADERS: usize = 100;

/// Which server certificates are accepted.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Trust {
    #[default]
    System,
    /// Those of the CAs in a PEM file.
    File(PathBuf),
    Any,
}

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Requests per second.
    pub rate: f64,
    /// The rate at the end of a linear ramp.
    pub ramp_to: Option<f64>,
    pub duration: Duration,
    /// How long a request may wait for a free connection, and then for its whole response.
    pub timeout: Duration,
    /// How long a connection is reused. A Service balances connections, so new Pods get requests only on new ones.
    /// Zero opens one for each request.
    pub keep_alive: Duration,
    /// The most requests in flight. With HTTP/1.1 each has a connection.
    pub connections: usize,
    pub threads: usize,
    pub method: Method,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// Without TLS, this means prior knowledge.
    pub http2: bool,
    pub trust: Trust,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            rate: 100.0,
            ramp_to: None,
            duration: Duration::from_secs(10),
            timeout: Duration::from_secs(10),
            keep_alive: Duration::from_secs(10),
            connections: 1000,
            threads: 1,
            method: Method::GET,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            http2: false,
            trust: Trust::System,
        }
    }
}

impl Options {
    /// Sets the rate from `500`, or from `100..500` for a ramp.
    pub fn set_rate(&mut self, text: &str) -> Result<()> {
        let number = |part: &str| {
            let expected = "expected requests per second, such as 500, or a ramp such as 100..500";
            part.parse::<f64>().ok().with_context(|| format!("invalid rate {text:?}: {expected}"))
        };
        (self.rate, self.ramp_to) = match text.split_once("..") {
            Some((from, to)) => (number(from)?, Some(number(to)?)),
            None => (number(text)?, None),
        };
        Ok(())
    }

    /// Sets the method, given in any case.
    pub fn set_method(&mut self, text: &str) -> Result<()> {
        let method = Method::from_bytes(text.to_ascii_uppercase().as_bytes());
        self.method = method.ok().with_context(|| format!("invalid method {text:?}"))?;
        Ok(())
    }

    /// Adds `Name: value`. An error does not repeat the value, which may be a credential.
    pub fn add_header(&mut self, line: &str) -> Result<()> {
        ensure!(self.headers.len() < MAX_HEADERS, "more than {MAX_HEADERS} headers");
        let (name, value) = line.split_once(':').context("invalid header: expected NAME: VALUE")?;
        let name = HeaderName::from_bytes(name.as_bytes()).ok().context("invalid header: its name is not a token")?;
        let value = HeaderValue::from_bytes(value.trim().as_bytes()).ok();
        let value = value.with_context(|| format!("invalid header {name}: its value has a control character"))?;
        self.headers.append(name, value);
        Ok(())
    }

    /// The highest rate of the run.
    pub fn peak_rate(&self) -> f64 {
        self.rate.max(self.ramp_to.unwrap_or(0.0))
    }

    /// Checks every limit.
    pub fn validate(&self) -> Result<()> {
        let is_rate = |rate: f64| (0.0..=MAX_RATE).contains(&rate);
        let is_valid = is_rate(self.rate) && self.ramp_to.is_none_or(is_rate) && self.peak_rate() >= 0.001;
        ensure!(is_valid, "the rate must be above 0 and at most {MAX_RATE} requests per second");
        let shortest = Duration::from_millis(1);
        ensure!((shortest..=MAX_DURATION).contains(&self.duration), "the duration must be between 1ms and 24h");
        ensure!((shortest..=MAX_TIMEOUT).contains(&self.timeout), "the timeout must be between 1ms and 10m");
        ensure!(self.keep_alive <= MAX_DURATION, "the keep-alive time must be at most 24h");
        ensure!((1..=MAX_CONNECTIONS).contains(&self.connections), "connections must be 1 to {MAX_CONNECTIONS}");
        ensure!((1..=MAX_THREADS).contains(&self.threads), "threads must be 1 to {MAX_THREADS}");
        ensure!(self.threads <= self.connections, "each thread needs at least one connection");
        ensure!(self.body.len() <= MAX_BODY, "the body is larger than 16 MiB");
        ensure!(self.method != Method::CONNECT, "the method CONNECT is not supported");
        let framing = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING, header::CONNECTION, header::UPGRADE];
        if let Some(name) = framing.iter().find(|name| self.headers.contains_key(*name)) {
            bail!("the header {name} cannot be set: it follows from the body and the keep-alive time");
        }
        Ok(())
    }
}
