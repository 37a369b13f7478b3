//! Reaches the API server through an HTTP, HTTPS or SOCKS5 proxy.

use anyhow::{Context as _, anyhow, bail};
use base64::Engine as _;
use http::{HeaderValue, Uri};
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioExecutor;
use kube::client::ConfigExt as _;
use outbound::proxy::port_of;
use tower::{BoxError, ServiceBuilder, ServiceExt as _};

use crate::error::Result;

/// `host:port`, without credentials.
pub(crate) fn address_of(uri: &Uri) -> String {
    format!("{}:{}", uri.host().unwrap_or_default(), port_of(uri))
}

fn credentials_of(proxy: &Uri) -> Option<(String, String)> {
    let (credentials, _) = proxy.authority()?.as_str().rsplit_once('@')?;
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    Some((util::percent::decode_lossy(user).into_owned(), util::percent::decode_lossy(password).into_owned()))
}

/// A client whose connections, upgraded ones included, go through `proxy`.
///
/// kube has its own support for proxies, but it matches `NO_PROXY` against the proxy instead of the server.
pub(crate) fn client(config: &kube::Config, proxy: &Uri) -> Result<kube::Client> {
    let (scheme, is_socks) = match proxy.scheme_str().unwrap_or_default() {
        scheme @ ("http" | "https") => (scheme, false),
        "socks5" | "socks5h" => ("http", true),
        other => bail!("unsupported proxy scheme {other:?}, must be http, https, or socks5"),
    };
    let endpoint: Uri = format!("{scheme}://{}", address_of(proxy)).parse().context("invalid proxy address")?;
    let failed = |error: kube::Error| anyhow!(client::Error::from(error));
    // As in kubectl, an HTTPS proxy is verified with the cluster's CA, or the system's if the cluster has none.
    let mut to_proxy = config.clone();
    (to_proxy.tls_server_name, to_proxy.auth_info) = Default::default();
    let mut tcp = legacy::connect::HttpConnector::new();
    tcp.enforce_http(false);
    let to_proxy = client::transport::https_connector(&to_proxy, tcp).map_err(failed)?;
    let mut socks = SocksV5::new(endpoint.clone(), to_proxy.clone());
    let mut tunnel = Tunnel::new(endpoint, to_proxy);
    if let Some((user, password)) = credentials_of(proxy) {
        let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
        tunnel = tunnel.with_auth(HeaderValue::try_from(format!("Basic {encoded}"))?);
        socks = socks.with_auth(user, password);
    }
    let connector = tower::service_fn(move |server: Uri| {
        let (socks, tunnel) = (socks.clone(), tunnel.clone());
        async move {
            // Both assume port 443 where the address has none.
            let server: Uri = format!("https://{}", address_of(&server)).parse()?;
            Ok::<_, BoxError>(if is_socks { socks.oneshot(server).await? } else { tunnel.oneshot(server).await? })
        }
    });
    let mut connector = TimeoutConnector::new(client::transport::https_connector(config, connector).map_err(failed)?);
    connector.set_connect_timeout(config.connect_timeout);
    connector.set_read_timeout(config.read_timeout);
    connector.set_write_timeout(config.write_timeout);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer().map_err(failed)?)
        .layer(config.extra_headers_layer().map_err(failed)?)
        .map_err(BoxError::from)
        .service(legacy::Builder::new(TokioExecutor::new()).build(connector));
    Ok(kube::Client::new(service, config.default_namespace.clone()))
}
