//! A lean HTTP/1.1 client over TLS: the loader shares two cores with what it loads, so it does no more than it must.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// What is read at once.
const CHUNK: usize = 64 * 1024;

/// How a server is reached: its address and the client's certificate.
#[derive(Clone)]
pub struct Access {
    host: String,
    /// Further servers of the cluster, for when `host` refuses a connection.
    fallbacks: Arc<[String]>,
    port: u16,
    tls: TlsConnector,
    tls_http2: TlsConnector,
}

impl Access {
    /// Reads the current context of a kubeconfig; its user must have a client certificate.
    pub fn read(file: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
        let config: Value = serde_saphyr::from_str(&text).with_context(|| format!("parse {}", file.display()))?;
        let context = &named(&config, "contexts", &config["current-context"])?["context"];
        let cluster = &named(&config, "clusters", &context["cluster"])?["cluster"];
        let user = &named(&config, "users", &context["user"])?["user"];
        let server =
            cluster["server"].as_str().and_then(|url| url.strip_prefix("https://")).context("the server's URL")?;
        let (host, port) = server.trim_end_matches('/').rsplit_once(':').unwrap_or((server, "443"));
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(&decode(cluster, "certificate-authority-data")?) {
            roots.add(certificate.context("certificate authority")?).context("certificate authority")?;
        }
        let chain = decode(user, "client-certificate-data")?;
        let chain = CertificateDer::pem_slice_iter(&chain).collect::<Result<_, _>>().context("client certificate")?;
        let key = PrivateKeyDer::from_pem_slice(&decode(user, "client-key-data")?).context("client key")?;
        let config = ClientConfig::builder_with_provider(Arc::new(tls_provider::ring()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .context("client certificate")?;
        let port = port.parse().context("the server's port")?;
        let mut http2 = config.clone();
        http2.alpn_protocols = vec![b"h2".to_vec()];
        let [tls, tls_http2] = [config, http2].map(|config| TlsConnector::from(Arc::new(config)));
        Ok(Self { host: host.to_owned(), fallbacks: Arc::new([]), port, tls, tls_http2 })
    }

    /// Connects to `host`, and if that fails to one of `fallbacks`, which take turns as behind a load balancer.
    pub fn with_servers(self, host: String, fallbacks: &[String]) -> Self {
        Self { host, fallbacks: fallbacks.into(), ..self }
    }

    /// A client as programs use it, which opens an HTTP/1.1 connection for each concurrent request.
    pub fn ordinary_client(&self) -> Result<reqwest::Client> {
        let builder = reqwest::Client::builder().tls_backend_preconfigured(ClientConfig::clone(self.tls.config()));
        builder.no_proxy().build().context("set up an HTTP client")
    }

    /// The server's URL, without a path.
    pub fn url(&self) -> String {
        format!("https://{}:{}", self.host, self.port)
    }

    /// A stream on which the server has agreed to HTTP/2.
    pub async fn connect_http2(&self) -> Result<TlsStream<TcpStream>> {
        let stream = self.handshake(&self.tls_http2).await?;
        ensure!(stream.get_ref().1.alpn_protocol().is_some(), "{} does not offer HTTP/2", self.url());
        Ok(stream)
    }

    async fn handshake(&self, tls: &TlsConnector) -> Result<TlsStream<TcpStream>> {
        static TURN: AtomicUsize = AtomicUsize::new(0);
        let (mut host, mut stream) = (&self.host, TcpStream::connect((self.host.as_str(), self.port)).await);
        if stream.is_err() && !self.fallbacks.is_empty() {
            host = &self.fallbacks[TURN.fetch_add(1, Ordering::Relaxed) % self.fallbacks.len()];
            stream = TcpStream::connect((host.as_str(), self.port)).await;
        }
        let stream = stream.context("connect")?;
        stream.set_nodelay(true).context("TCP_NODELAY")?;
        let name = ServerName::try_from(host.clone()).context("the server's name")?;
        tls.connect(name, stream).await.context("TLS handshake")
    }

    pub async fn connect(&self) -> Result<Connection> {
        Ok(Connection {
            stream: self.handshake(&self.tls).await?,
            host: self.host.clone(),
            input: Vec::with_capacity(CHUNK),
            output: Vec::new(),
            seen: false,
            impersonation: String::new(),
        })
    }
}

fn named<'a>(config: &'a Value, list: &str, name: &Value) -> Result<&'a Value> {
    let found = config[list].as_array().and_then(|entries| entries.iter().find(|entry| entry["name"] == *name));
    found.with_context(|| format!("the kubeconfig has no {name} among its {list}"))
}

/// What stands in a field `X-data`, or in the file that `X` names.
fn decode(holder: &Value, field: &str) -> Result<Vec<u8>> {
    if let Some(text) = holder[field].as_str() {
        let engine = base64::engine::general_purpose::STANDARD;
        return engine.decode(text).with_context(|| format!("{field} of the kubeconfig"));
    }
    let file = holder[field.trim_end_matches("-data")].as_str();
    let file = file.with_context(|| format!("the kubeconfig has no {field}"))?;
    std::fs::read(file).with_context(|| format!("read {file}"))
}

/// What is asked of a path.
#[derive(Clone, Copy, Debug)]
pub enum Verb {
    Get,
    /// As `kubectl get` reads: a Table.
    Table,
    /// As clients read discovery and OpenAPI: compressed.
    Document,
    Post,
    /// A JSON merge patch.
    Merge,
    /// A server-side apply.
    Apply,
    Delete,
}

impl Verb {
    /// The method, and the headers that make it this verb.
    fn wire(self) -> (&'static str, &'static str) {
        match self {
            Self::Get => ("GET", ""),
            Self::Table => ("GET", "accept: application/json;as=Table;v=v1;g=meta.k8s.io,application/json\r\n"),
            Self::Document => ("GET", "accept-encoding: gzip\r\n"),
            Self::Post => ("POST", "content-type: application/json\r\n"),
            Self::Merge => ("PATCH", "content-type: application/merge-patch+json\r\n"),
            Self::Apply => ("PATCH", "content-type: application/apply-patch+yaml\r\n"),
            Self::Delete => ("DELETE", "content-type: application/json\r\n"),
        }
    }
}

/// One kept-alive connection, one request at a time.
pub struct Connection {
    stream: TlsStream<TcpStream>,
    host: String,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Whether `more` has handed out what is in `input`.
    seen: bool,
    /// Header lines that every request carries.
    impersonation: String,
}

/// A watch that is read event by event.
pub struct Lines {
    connection: Connection,
    /// The part of the body that has arrived and was not returned yet.
    body: Vec<u8>,
}

impl Lines {
    /// The next line, or `None` when the server has ended the watch.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.body) {
                return Ok(Some(self.body.drain(..=end).collect()));
            }
            if self.connection.chunk(Some(&mut self.body)).await? == 0 {
                return Ok(None);
            }
        }
    }
}

/// How long a body is.
enum Length {
    Known(usize),
    Chunked,
}

impl Connection {
    /// Sends a request and reads the whole answer: its code and the number of bytes of its body; `body` gets the bytes
    /// when given.
    pub async fn request(
        &mut self,
        verb: Verb,
        path: &str,
        content: &[u8],
        body: Option<&mut Vec<u8>>,
    ) -> Result<(u16, usize)> {
        self.send(verb, path, content).await?;
        let (code, length) = self.head().await?;
        let size = match length {
            Length::Known(size) => self.known(size, body).await?,
            Length::Chunked => self.chunks(body).await?,
        };
        Ok((code, size))
    }

    /// Sends a request that must succeed; returns the answer's body parsed.
    pub async fn json(&mut self, verb: Verb, path: &str, content: &[u8]) -> Result<Value> {
        let mut body = Vec::new();
        let (code, _) = self.request(verb, path, content, Some(&mut body)).await?;
        ensure!(code < 300, "{verb:?} {path} answered {code}: {}", String::from_utf8_lossy(&body));
        serde_json::from_slice(&body).with_context(|| format!("{verb:?} {path} gave no JSON"))
    }

    /// Begins a watch; its bytes come from `more`.
    pub async fn watch(&mut self, path: &str) -> Result<()> {
        self.send(Verb::Get, path, b"").await?;
        let (code, _) = self.head().await?;
        ensure!(code == 200, "GET {path} answered {code}");
        Ok(())
    }

    /// Starts a watch whose events are needed whole.
    pub async fn lines(mut self, path: &str) -> Result<Lines> {
        self.watch(path).await?;
        Ok(Lines { connection: self, body: Vec::new() })
    }

    /// Sends later requests as this node, so that the Node authorizer and NodeRestriction apply to them.
    pub fn impersonate_node(&mut self, node: Option<&str>) {
        let headers = |node| format!("impersonate-user: system:node:{node}\r\nimpersonate-group: system:nodes\r\n");
        self.impersonation = node.map(headers).unwrap_or_default();
    }

    /// Turns the connection into a WebSocket (RFC 6455) of a sub-protocol.
    pub async fn web_socket(&mut self, path: &str, protocol: &str) -> Result<()> {
        let head = format!(
            "GET {path} HTTP/1.1\r\nhost: {}\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
             sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
             sec-websocket-protocol: {protocol}\r\n\r\n",
            self.host
        );
        self.stream.write_all(head.as_bytes()).await.context("ask for a WebSocket")?;
        self.stream.flush().await.context("ask for a WebSocket")?;
        let (code, _) = self.head().await?;
        ensure!(code == 101, "GET {path} answered {code}");
        Ok(())
    }

    /// Reads until the server has said some words.
    pub async fn until(&mut self, words: &[u8]) -> Result<()> {
        while memchr::memmem::find(&self.input, words).is_none() {
            self.fill().await?;
        }
        Ok(())
    }

    /// The next bytes of a watch, chunk marks included.
    pub async fn more(&mut self) -> Result<&[u8]> {
        if self.seen {
            self.input.clear();
        }
        if self.input.is_empty() {
            self.fill().await?;
        }
        self.seen = true;
        Ok(&self.input)
    }

    async fn send(&mut self, verb: Verb, path: &str, content: &[u8]) -> Result<()> {
        self.output.clear();
        let (method, headers) = verb.wire();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: {}\r\n{headers}{}content-length: {}\r\n\r\n",
            self.host,
            self.impersonation,
            content.len()
        );
        self.output.extend_from_slice(head.as_bytes());
        self.output.extend_from_slice(content);
        self.stream.write_all(&self.output).await.context("send a request")?;
        self.stream.flush().await.context("send a request")
    }

    /// Reads an answer's head and takes it off the input.
    async fn head(&mut self) -> Result<(u16, Length)> {
        let end = loop {
            if let Some(end) = memchr::memmem::find(&self.input, b"\r\n\r\n") {
                break end + 4;
            }
            self.fill().await?;
        };
        let head = std::str::from_utf8(&self.input[..end]).context("an answer's head")?;
        let code = head.get(9..12).and_then(|code| code.parse().ok()).context("an answer's code")?;
        let mut length = Length::Known(0);
        for line in head.lines().skip(1) {
            let Some((name, value)) = line.split_once(':') else { continue };
            if name.eq_ignore_ascii_case("content-length") {
                length = Length::Known(value.trim().parse().context("content-length")?);
            } else if name.eq_ignore_ascii_case("transfer-encoding") {
                length = Length::Chunked;
            }
        }
        self.input.drain(..end);
        Ok((code, length))
    }

    async fn known(&mut self, size: usize, body: Option<&mut Vec<u8>>) -> Result<usize> {
        let mut left = size;
        let mut body = body;
        loop {
            let taken = left.min(self.input.len());
            if let Some(body) = body.as_deref_mut() {
                body.extend_from_slice(&self.input[..taken]);
            }
            self.input.drain(..taken);
            left -= taken;
            if left == 0 {
                return Ok(size);
            }
            self.fill().await?;
        }
    }

    async fn chunks(&mut self, mut body: Option<&mut Vec<u8>>) -> Result<usize> {
        let mut total = 0;
        loop {
            match self.chunk(body.as_deref_mut()).await? {
                0 => return Ok(total),
                size => total += size,
            }
        }
    }

    /// Reads one chunk of a body and returns its size, which is 0 for the last.
    async fn chunk(&mut self, body: Option<&mut Vec<u8>>) -> Result<usize> {
        let end = loop {
            if let Some(end) = memchr::memmem::find(&self.input, b"\r\n") {
                break end;
            }
            self.fill().await?;
        };
        let text = std::str::from_utf8(&self.input[..end]).context("a chunk's size")?;
        let size = usize::from_str_radix(text.trim(), 16).context("a chunk's size")?;
        self.input.drain(..end + 2);
        self.known(size, body).await?;
        self.known(2, None).await?;
        Ok(size)
    }

    async fn fill(&mut self) -> Result<()> {
        self.input.reserve(CHUNK);
        let count = self.stream.read_buf(&mut self.input).await.context("read an answer")?;
        ensure!(count > 0, "the server closed the connection");
        Ok(())
    }
}
