//! The cluster-wide settings of the proxy. The leader publishes them, and every node's table carries them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

const TRUSTED_PROXIES: &str = "trusted-proxies";
const PROXY_PROTOCOL: &str = "proxy-protocol";
const COMPRESSION: &str = "compression";
const HSTS: &str = "hsts-seconds";

/// The values of the servers' flags of the same names. The default has everything off.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Settings {
    pub trusted_proxies: Vec<IpNet>,
    /// Whether connections from the trusted proxies use the PROXY protocol.
    pub proxy_protocol: bool,
    pub compression: bool,
    /// The `max-age` of `Strict-Transport-Security`.
    pub hsts: Option<Duration>,
}

impl Settings {
    /// Whether an address is one of the trusted proxies.
    pub fn trusts(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|range| range.contains(&address.to_canonical()))
    }

    /// Reads the result of [`Self::entries`]. A value that is missing or invalid is off.
    pub(crate) fn from_entries(data: &BTreeMap<String, String>) -> Self {
        let is_on = |key: &str| data.get(key).is_some_and(|value| value == "true");
        let ranges = data.get(TRUSTED_PROXIES).into_iter().flat_map(|value| value.lines());
        Self {
            trusted_proxies: ranges.filter_map(|range| range.parse().ok()).collect(),
            proxy_protocol: is_on(PROXY_PROTOCOL),
            compression: is_on(COMPRESSION),
            hsts: data.get(HSTS).and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs),
        }
    }

    /// The keys and values for a ConfigMap. Defaults are left out.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (String, String)> {
        let ranges: Vec<String> = self.trusted_proxies.iter().map(ToString::to_string).collect();
        let switch = |is_on: bool| is_on.then(|| "true".to_owned());
        let entries = [
            (TRUSTED_PROXIES, (!ranges.is_empty()).then(|| ranges.join("\n"))),
            (PROXY_PROTOCOL, switch(self.proxy_protocol)),
            (COMPRESSION, switch(self.compression)),
            (HSTS, self.hsts.map(|age| age.as_secs().to_string())),
        ];
        entries.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_reach_the_nodes_unchanged() {
        let trusted_proxies = ["10.0.0.0/8", "2001:db8::/32"].iter().flat_map(|range| range.parse()).collect();
        let all = Settings { trusted_proxies, proxy_protocol: true, compression: true, hsts: Some(Duration::ZERO) };
        assert_eq!(all.trusted_proxies.len(), 2);
        assert_eq!(Settings::from_entries(&all.entries().collect()), all);
        assert_eq!(Settings::default().entries().count(), 0);
        assert_eq!(Settings::from_entries(&BTreeMap::new()), Settings::default());
    }
}
