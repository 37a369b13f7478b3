//! Where a member listens, as URLs say it.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, bail};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// Where to listen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenUrl {
    pub secure: bool,
    /// `HOST:PORT`.
    pub authority: String,
}

impl ListenUrl {
    /// Reads what `flag` says.
    pub fn parse(flag: &str, url: &str) -> Result<Self> {
        let (secure, rest) = match url.split_once("://") {
            Some(("http", rest)) => (false, rest),
            Some(("https", rest)) => (true, rest),
            _ => bail!("{flag}: {url:?} is not an http:// or https:// URL"),
        };
        let authority = rest.trim_end_matches('/');
        let parts = authority.rsplit_once(':').filter(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
        if authority.contains('/') || parts.is_none() {
            bail!("{flag}: {url:?} must be SCHEME://HOST:PORT");
        }
        Ok(Self { secure, authority: authority.to_owned() })
    }

    /// Whether it stands for every address of the machine, which tells nobody where to find it.
    pub fn is_unspecified(&self) -> bool {
        let host = self.authority.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    /// Its addresses. Without TLS only this machine may be served: there is no other way to know who asks.
    pub async fn addresses(&self) -> Result<Vec<SocketAddr>> {
        let found = tokio::net::lookup_host(&self.authority).await;
        let found: Vec<SocketAddr> = found.with_context(|| format!("resolve {}", self.authority))?.collect();
        if let Some(open) = found.iter().find(|address| !self.secure && !address.ip().is_loopback()) {
            bail!(
                "cannot serve plain HTTP on {open}: it is not a loopback address\nhint: listen on https:// with \
                 --cert-file, --key-file and --trusted-ca-file"
            );
        }
        Ok(found)
    }
}

/// Listens on all addresses of some URLs, with TLS where they say so.
pub async fn bind(urls: &[ListenUrl], tls: Option<&TlsAcceptor>) -> Result<Vec<(TcpListener, Option<TlsAcceptor>)>> {
    let mut listeners = Vec::new();
    for url in urls {
        for address in url.addresses().await? {
            let listener = TcpListener::bind(address).await.with_context(|| format!("listen on {address}"))?;
            listeners.push((listener, tls.filter(|_| url.secure).cloned()));
        }
    }
    Ok(listeners)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn listen_urls() {
        let url = |secure, authority: &str| Some(ListenUrl { secure, authority: authority.to_owned() });
        let table = [
            ("http://localhost:2379", url(false, "localhost:2379")),
            ("https://0.0.0.0:2379/", url(true, "0.0.0.0:2379")),
            ("https://[::]:1", url(true, "[::]:1")),
            ("unix://x:1", None),
            ("http://localhost", None),
            ("http://:1", None),
            ("http://h:1/x", None),
            ("localhost:2379", None),
        ];
        for (text, expected) in table {
            assert_eq!(ListenUrl::parse("--x", text).ok(), expected, "{text}");
        }
        let unspecified = |text| ListenUrl::parse("--x", text).unwrap().is_unspecified();
        assert!(unspecified("https://[::]:1") && unspecified("https://0.0.0.0:1") && !unspecified("https://host:1"));
    }

    #[tokio::test]
    async fn plain_http_is_for_this_machine() {
        let addresses = |text| ListenUrl::parse("--x", text).unwrap();
        assert!(addresses("http://127.0.0.1:1").addresses().await.is_ok());
        let refused = addresses("http://0.0.0.0:1").addresses().await.unwrap_err();
        assert!(refused.to_string().contains("loopback"), "{refused}");
        assert!(addresses("https://0.0.0.0:1").addresses().await.is_ok());
    }
}
