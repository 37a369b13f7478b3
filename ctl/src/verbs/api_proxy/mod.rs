//! `api-proxy`, which kubectl calls `proxy`: serves the Kubernetes API locally with the user's credentials.

mod filter;

use std::convert::Infallible;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use kube::client::Body;
use nix::sys::stat::{Mode, umask};
use server::listener::{Connections, Listener};
use server::proxy::Io;
use tokio::net::{TcpListener, UnixListener};

use self::filter::Filter;
use crate::error::Result;
use crate::flags::Args;
use crate::forward::{Connection, text_response};
use crate::output;

pub(super) const FLAGS: &str = "
  -p, --port=               Port to listen on, or 0 for any free port (default 8001)
      --address=            IP address to listen on (default 127.0.0.1)
  -u, --unix-socket=        Listen on this Unix socket instead of a port
      --api-prefix=         Path prefix under which the API is served (default /)
      --accept-hosts=       Regular expressions for accepted Host headers (default: localhost, 127.0.0.1 and [::1])
      --accept-paths=       Regular expressions for accepted paths (default: all)
      --reject-paths=       Regular expressions for rejected paths (default: exec and attach)
      --reject-methods=     Regular expressions for rejected methods, such as POST,PUT,PATCH
      --disable-filter      Forward every request, which lets web pages use your credentials
  -w, --www=                Also serve the files of this directory
  -P, --www-prefix=         Path prefix for the files of --www (default /static/)
      --append-server-path  Put the path of the server's URL before each request's path
      --keepalive=          Keep-alive period of upgraded connections
";

const DEFAULT_PORT: i64 = 8001;
const MAX_CONNECTIONS: usize = 1024;

struct Proxy {
    connection: Connection,
    filter: Option<Filter>,
    /// Both prefixes start and end with a slash.
    api_prefix: String,
    www_prefix: String,
    www: Option<PathBuf>,
}

pub(super) async fn run(args: &Args) -> Result<()> {
    let prefix = |flag: &str, default: &str| filter::normalize(&format!("{}/", args.get(flag).unwrap_or(default)));
    let proxy = Proxy {
        connection: Connection::from_args(args).await?,
        filter: (!args.on("disable-filter")).then_some(Filter::from_flags(args)?),
        api_prefix: prefix("api-prefix", "/"),
        www_prefix: prefix("www-prefix", "/static/"),
        www: args.get("www").filter(|directory| !directory.is_empty()).map(PathBuf::from),
    };
    let port = u16::try_from(args.number("port")?.unwrap_or(DEFAULT_PORT)).ok().context("--port must be 0 to 65535")?;
    let (address, socket) = (args.get("address").unwrap_or("127.0.0.1"), args.get("unix-socket"));
    if !args.words.is_empty() {
        bail!("unexpected arguments: {}", args.words.join(" "));
    }
    if let Some(directory) = &proxy.www
        && !util::fs::is_dir(directory)?
    {
        bail!("--www: {} is not a directory", directory.display());
    }
    if let Some(path) = socket.filter(|path| !path.is_empty()) {
        return serve(&bind_unix(Path::new(path))?, path, proxy).await;
    }
    if proxy.filter.is_none() {
        eprintln!("Warning: the request filter is disabled, so any web page that you open can use your credentials");
    }
    let listener = TcpListener::bind((address.trim_matches(['[', ']']), port)).await;
    let listener = listener.with_context(|| format!("listen on {address}:{port}"))?;
    serve(&listener, &listener.local_addr()?.to_string(), proxy).await
}

/// Binds a socket that only this user can open, in place of one that an earlier run left.
fn bind_unix(path: &Path) -> Result<UnixListener> {
    if path.metadata().is_ok_and(|file| file.file_type().is_socket()) {
        std::fs::remove_file(path).with_context(|| format!("remove the old socket {}", path.display()))?;
    }
    let previous = umask(Mode::S_IRWXG | Mode::S_IRWXO);
    let listener = UnixListener::bind(path);
    umask(previous);
    listener.with_context(|| format!("listen on {}", path.display()))
}

async fn serve(listener: &impl Listener<Stream: Io + 'static>, address: &str, proxy: Proxy) -> Result<()> {
    output::line(format!("Starting to serve on {address}"))?;
    let proxy = Arc::new(proxy);
    let mut connections = Connections::new(MAX_CONNECTIONS);
    connections.accept(listener, |stream| Box::pin(serve_connection(Box::new(stream), proxy.clone()))).await;
    Ok(())
}

async fn serve_connection(stream: Box<dyn Io>, proxy: Arc<Proxy>) {
    let service = hyper::service::service_fn(move |request| {
        let proxy = proxy.clone();
        async move { Ok::<_, Infallible>(proxy.respond(request).await) }
    });
    let (stream, service) = server::lenient::wrap(stream, false, service);
    let connection = http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.with_upgrades().await {
        tracing::debug!(%error, "a connection to the API proxy failed");
    }
}

impl Proxy {
    async fn respond(&self, mut request: Request<Incoming>) -> Response<Body> {
        let uri = request.uri().clone();
        let api_path = uri.path().strip_prefix(&self.api_prefix);
        if let (Some(directory), Some(file)) = (&self.www, uri.path().strip_prefix(&self.www_prefix))
            && (api_path.is_none() || self.www_prefix.len() > self.api_prefix.len())
        {
            return static_file(directory, file).await;
        }
        let Some(api_path) = api_path else { return not_found() };
        // As in kubectl, a prefix such as /api/ limits what is served and is not removed.
        if !self.api_prefix.starts_with("/api") {
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            let Ok(stripped) = format!("/{api_path}{query}").parse() else { return not_found() };
            *request.uri_mut() = stripped;
        }
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let accepts = |filter: &Filter| filter.accepts(request.method().as_str(), host, request.uri().path());
        if !self.filter.as_ref().is_none_or(accepts) {
            return text_response(StatusCode::FORBIDDEN, "Forbidden");
        }
        self.connection.forward(request).await
    }
}

fn not_found() -> Response<Body> {
    text_response(StatusCode::NOT_FOUND, "404 page not found")
}

async fn static_file(directory: &Path, path: &str) -> Response<Body> {
    let mut file = directory.join(filter::normalize(&util::percent::decode_lossy(path)).trim_start_matches('/'));
    // After an error, the read fails too.
    if util::fs::is_dir(&file).unwrap_or(false) {
        file.push("index.html");
    }
    let Ok(bytes) = tokio::fs::read(&file).await else { return not_found() };
    let content_type = match file.extension().and_then(|extension| extension.to_str()).unwrap_or_default() {
        "html" | "htm" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "json" => "application/json",
        "svg" => "image/svg+xml",
        "wasm" => "application/wasm",
        _ if str::from_utf8(&bytes).is_ok() => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    };
    let mut response = Response::new(bytes.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
