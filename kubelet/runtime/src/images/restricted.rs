//! Pulls and downloads for a caller that the node does not trust: no credentials, and only to permitted addresses.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use reqwest::{ClientBuilder, Url};
use util::sort::Sort;

use super::registries_file::RegistriesFile;
use super::{Mirror, Reference, Store, pull};
use crate::cri;

const PROXY_VARIABLES: [&str; 6] = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"];

/// Decides whether an address may be contacted. The error is the reason for the user.
pub type AddressCheck = Arc<dyn Fn(IpAddr) -> Result<(), String> + Send + Sync>;

/// Resolves the URL's host once, and makes the client connect only to the addresses that pass `check`, so a later DNS
/// response cannot change them. The client must be used for that host alone, and must not follow redirects.
///
/// # Errors
/// The host has no permitted address.
pub async fn pin_addresses(builder: ClientBuilder, url: &Url, check: &AddressCheck) -> Result<ClientBuilder, String> {
    let host = url.host_str().ok_or("the URL has no host")?;
    if let Ok(address) = host.trim_matches(['[', ']']).parse() {
        return check(address).map(|()| builder);
    }
    let mut addresses: Vec<SocketAddr> = match tokio::net::lookup_host((host, 0)).await {
        Ok(addresses) => addresses.collect(),
        // The proxy may know the name. Without addresses, a direct connection fails.
        Err(_) if PROXY_VARIABLES.iter().any(|name| std::env::var_os(name).is_some()) => Vec::new(),
        Err(error) => return Err(format!("resolve {host}: {error}")),
    };
    addresses.order_by_key(SocketAddr::is_ipv6);
    let refusal = addresses.iter().find_map(|address| check(address.ip()).err());
    addresses.retain(|address| check(address.ip()).is_ok());
    match refusal {
        Some(reason) if addresses.is_empty() => Err(format!("{host}: {reason}")),
        _ => Ok(builder.resolve_to_addrs(host, &addresses)),
    }
}

/// Removes the logins and client certificates.
pub(super) fn remove_credentials(file: &mut RegistriesFile) {
    for config in file.configs.values_mut() {
        config.auth = None;
        if let Some(tls) = &mut config.tls {
            (tls.cert_file, tls.key_file) = (None, None);
        }
    }
}

/// Whether the administrator has named this URL's host and port as a mirror.
pub(super) fn is_mirror(url: &Url, flags: &[Mirror], file: &RegistriesFile) -> bool {
    let of_flags = flags.iter().filter_map(|mirror| Url::parse(&mirror.url).ok());
    let of_file = file.mirrors.values().flat_map(|entry| entry.endpoints.iter().cloned());
    of_flags.chain(of_file).any(|mirror| mirror.origin() == url.origin())
}

impl Store {
    /// As [`Store::pull`], with no credential of the node. Only the configured mirrors are exempt from `check`. Success
    /// proves that anybody can get the image, even if the store had it before.
    ///
    /// # Errors
    /// [`cri::Error::Image`] for a bad name, and [`cri::Error::Pull`] with the failure of each endpoint.
    pub async fn pull_restricted(self: &Arc<Self>, name: &str, check: &AddressCheck) -> cri::Result<String> {
        let reference = Reference::parse(name).map_err(cri::Error::Image)?;
        // The result of a concurrent pull is not shared, because that may have used the registries file's credentials.
        let slot = self.pulls.slot(&reference.to_string());
        pull::pull(self, &reference, None, Some(check), &slot).await.map_err(cri::Error::Pull)
    }

    /// Whether a layer belongs to an image that was pulled without credentials.
    pub(super) fn is_public_layer(&self, chain_id: &str) -> bool {
        let Ok(images) = self.all() else { return false };
        let mut public = images.by_id.values().filter(|it| !it.pulled_with_credentials && !it.digests.is_empty());
        public.any(|record| record.layers.iter().any(|layer| layer == chain_id))
    }
}
