//! Single requests to an [`super::App`], each on a new connection and without retries.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use super::app::host;
use crate::kubectl::PATIENCE as TIMEOUT;
use crate::traffic::inside;

/// It uses HTTP/1.0, so that the response has no chunks.
pub struct Request {
    head: String,
    timeout: Duration,
}

/// A complete response.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

impl Request {
    fn new(app: &str, method: &str, path: &str) -> Self {
        Self { head: format!("{method} {path} HTTP/1.0\r\nHost: {}\r\n", host(app)), timeout: TIMEOUT }
    }

    /// Returns the Pod's name at once.
    pub fn page(app: &str) -> Self {
        Self::new(app, "GET", "/")
    }

    /// Returns the Pod's name after `time`. It is a POST, which the Ingress does not repeat if the Pod exits meanwhile.
    pub fn slow(app: &str, time: Duration) -> Self {
        Self::new(app, "POST", &format!("/cgi-bin/slow?{:.3}", time.as_secs_f64())).header("Content-Length: 0")
    }

    /// As [`Self::slow`], but a Pod works on one such request at a time.
    pub fn serial(app: &str, time: Duration) -> Self {
        Self::new(app, "POST", &format!("/cgi-bin/serial?{:.3}", time.as_secs_f64())).header("Content-Length: 0")
    }

    /// Returns `one`, or else the name of a Pod that started while another was still writing to its claim.
    pub fn writers(app: &str) -> Self {
        Self::new(app, "GET", "/cgi-bin/writers")
    }

    /// Returns the Pod's name, and then a line each second, without end.
    pub fn stream(app: &str) -> Self {
        Self::new(app, "GET", "/cgi-bin/stream")
    }

    /// Returns one line, and then uses all the CPU time that the Pod may have, until the Pod ends.
    pub fn spin(app: &str) -> Self {
        Self::new(app, "GET", "/cgi-bin/spin")
    }

    /// Adds a header, given as `NAME: VALUE`.
    pub fn header(mut self, line: &str) -> Self {
        self.head += &format!("{line}\r\n");
        self
    }

    /// Sets the limit for connecting, and for each read.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    fn start(&self, network: &File, address: SocketAddr) -> Result<TcpStream> {
        let connect = || TcpStream::connect_timeout(&address, self.timeout).context("connect");
        let mut stream = inside(network, connect)?;
        stream.set_read_timeout(Some(self.timeout)).context("set the timeout")?;
        stream.write_all(format!("{}\r\n", self.head).as_bytes()).context("send the request")?;
        Ok(stream)
    }

    /// Sends it from a network namespace, and reads the whole response.
    pub fn send(&self, network: &File, address: SocketAddr) -> Result<Response> {
        let text = std::io::read_to_string(self.start(network, address)?).context("read the response")?;
        let parse = || {
            let (head, body) = text.split_once("\r\n\r\n")?;
            Some(Response { status: head.split(' ').nth(1)?.parse().ok()?, body: body.to_owned() })
        };
        parse().with_context(|| format!("the response is incomplete: {text:?}"))
    }

    /// Sends a [`Self::stream`] or a [`Self::spin`], and returns the connection when the first line has arrived.
    pub fn open(&self, network: &File, address: SocketAddr) -> Result<TcpStream> {
        self.open_with_pod(network, address).map(|(stream, _)| stream)
    }

    /// As [`Self::open`], and also returns the name of the Pod that serves a stream.
    pub fn open_with_pod(&self, network: &File, address: SocketAddr) -> Result<(TcpStream, String)> {
        let (stream, mut text) = (self.start(network, address)?, String::new());
        let mut reader = BufReader::new(stream);
        while !text.ends_with("tick\n") {
            if reader.read_line(&mut text).context("read the response")? == 0 {
                bail!("the stream did not start: {text:?}");
            }
        }
        Ok((reader.into_inner(), text.lines().rev().nth(1).unwrap_or_default().to_owned()))
    }
}

impl Response {
    /// The name of the Pod that responded. Fails for another status than 200, and for a body that was cut off.
    pub fn pod(self) -> Result<String> {
        let Self { status, body } = self;
        ensure!(status == 200 && body.ends_with('\n'), "the response has the status {status} and the body {body:?}");
        Ok(body.trim_end().to_owned())
    }
}
