//! Where a client connects, whom it trusts and how it authenticates.

use std::fmt;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use views::admissionregistration::v1::WebhookClientConfig;

use crate::Error;

const HTTPS_PORT: u16 = 443;
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The server to call.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// An `https` or `http` URL.
    Url(String),
    Service(ServiceRef),
}

/// A port of a Service, and a path on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ServiceRef {
    pub namespace: String,
    pub name: String,
    pub port: u16,
    pub path: String,
}

impl ServiceRef {
    /// The name that the server's certificate must have.
    pub fn host(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }
}

/// An address or DNS name to connect to. IPv6 addresses have no brackets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// Finds the endpoints of Services.
pub trait Resolver: Send + Sync {
    /// The ready endpoints, or a message for the user. Called for each request, so it must not block.
    fn resolve(&self, service: &ServiceRef) -> Result<Vec<Endpoint>, String>;
}

/// A client certificate chain and its key, in PEM.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Identity {
    Pem {
        certificate: Vec<u8>,
        key: Vec<u8>,
    },
    /// Read again for each new connection.
    Files {
        certificate: PathBuf,
        key: PathBuf,
    },
}

/// The source of the `Authorization` header.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Credentials {
    Token(String),
    /// Read again once a minute.
    TokenFile(PathBuf),
    Basic {
        username: String,
        password: String,
    },
}

/// The settings of a [`crate::Client`].
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Config {
    pub target: Target,
    /// Trusted certificates in PEM. If empty, the system's roots are trusted.
    pub ca_bundle: Vec<u8>,
    pub insecure_skip_verify: bool,
    /// The name that the server's certificate must have, instead of the target's.
    pub server_name: Option<String>,
    pub identity: Option<Identity>,
    pub credentials: Option<Credentials>,
    /// The largest response body that `post` and `call` read.
    pub max_response_bytes: usize,
}

/// Omits keys and tokens.
impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("target", &self.target).finish_non_exhaustive()
    }
}

impl Config {
    /// Trusts the system's roots and sends no credentials.
    pub fn new(target: Target) -> Self {
        Self {
            target,
            ca_bundle: Vec::new(),
            insecure_skip_verify: false,
            server_name: None,
            identity: None,
            credentials: None,
            max_response_bytes: MAX_RESPONSE_BYTES,
        }
    }

    /// Reads the `clientConfig` of an admission or conversion webhook.
    pub fn from_client_config(config: WebhookClientConfig<'_>) -> Result<Self, Error> {
        let service = config.service();
        let target = if service.is_set() {
            let port = service.port().and_then(|port| u16::try_from(port).ok());
            Target::Service(ServiceRef {
                namespace: service.namespace().to_owned(),
                name: service.name().to_owned(),
                port: port.filter(|port| *port != 0).unwrap_or(HTTPS_PORT),
                path: service.path().to_owned(),
            })
        } else {
            let missing = || Error::Config("webhook configuration must have either service or URL".to_owned());
            Target::Url(Some(config.url()).filter(|url| !url.is_empty()).ok_or_else(missing)?.to_owned())
        };
        let ca_bundle = decode_base64("caBundle", config.ca_bundle());
        Ok(Self { ca_bundle: ca_bundle.map_err(Error::Config)?, ..Self::new(target) })
    }
}

/// Decodes a field, ignoring line breaks as Go does.
pub(crate) fn decode_base64(field: &str, text: &str) -> Result<Vec<u8>, String> {
    let compact: Vec<u8> = text.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    STANDARD.decode(compact).map_err(|error| format!("{field} is not valid base64: {error}"))
}

/// A target, parsed.
pub(crate) struct Location {
    pub is_tls: bool,
    /// The scheme and authority, as in `https://example.com:8443`.
    pub origin: String,
    pub endpoint: Endpoint,
    pub path: String,
    pub query: String,
}

impl Location {
    pub fn of(target: &Target) -> Result<Self, String> {
        let url = target.url();
        let shown = || util::redact::message(&util::redact::continuation(&url, &url));
        let uri: http::Uri = url.parse().map_err(|error| format!("invalid URL {:?}: {error}", shown()))?;
        let (Some(scheme @ ("https" | "http")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(format!("invalid URL {:?}: it must start with https://", shown()));
        };
        if authority.as_str().contains('@') {
            return Err("invalid URL: it must not contain a user name or password".to_owned());
        }
        let is_tls = scheme == "https";
        let port = match authority.as_str().strip_prefix(authority.host()).unwrap_or_default() {
            "" | ":" if is_tls => HTTPS_PORT,
            "" | ":" => 80,
            _ => authority.port_u16().ok_or_else(|| format!("invalid URL {:?}: invalid port", shown()))?,
        };
        let origin = format!("{scheme}://{authority}");
        // `Uri::path` turns an empty path into "/".
        let has_path = url.as_bytes().get(origin.len()) == Some(&b'/');
        Ok(Self {
            is_tls,
            endpoint: Endpoint { host: authority.host().trim_matches(['[', ']']).to_owned(), port },
            path: if has_path { uri.path().to_owned() } else { String::new() },
            query: uri.query().unwrap_or_default().to_owned(),
            origin,
        })
    }

    /// The URL of a request. `path` and `query` are appended to the target's; the path "/" appends nothing.
    pub fn url(&self, path: &str, query: &str) -> String {
        let mut url = self.origin.clone();
        match path {
            "" | "/" if self.path.is_empty() => url.push('/'),
            "" | "/" => url.push_str(&self.path),
            _ => url.extend([self.path.trim_end_matches('/'), path]),
        }
        let parts = [self.query.as_str(), query];
        for (part, separator) in parts.into_iter().filter(|part| !part.is_empty()).zip(["?", "&"]) {
            url.extend([separator, part]);
        }
        url
    }
}

impl Target {
    /// The URL that messages show. For a Service it is `https://NAME.NAMESPACE.svc:PORT/PATH`.
    pub fn url(&self) -> String {
        match self {
            Self::Url(url) => url.clone(),
            Self::Service(service) => {
                let slash = if service.path.is_empty() || service.path.starts_with('/') { "" } else { "/" };
                format!("https://{}:{}{slash}{}", service.host(), service.port, service.path)
            }
        }
    }
}
