//! The network check's connection to the API server.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use client::Objects;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Connection {
    pub api: Objects,
    pub url: String,
}

impl Connection {
    /// Connects with the given kubeconfig, or else with kubectl's default.
    pub async fn open(path: Option<&Path>, context: Option<String>) -> Result<Self> {
        // An error means that a provider is already installed.
        drop(tls_provider::ring().install_default());
        let kubeconfig = path.map_or_else(Kubeconfig::read, Kubeconfig::read_from).map_err(|error| {
            let why = match &error {
                KubeconfigError::ReadConfig(error, path) => format!("{}: {error}", path.display()),
                other => match path {
                    Some(path) => format!("{}: {}", path.display(), client::error::message(other)),
                    None => client::error::message(other),
                },
            };
            anyhow!(
                "cannot read the kubeconfig: {why}\nhint: run the command as root on a server, or pass an \
                 administrator's --kubeconfig"
            )
        })?;
        if names_proxy(&kubeconfig, context.as_deref()) {
            anyhow::bail!("the network check cannot use the kubeconfig's proxy-url\nhint: run it as root on a server");
        }
        let options = KubeConfigOptions { context, ..KubeConfigOptions::default() };
        let config = kube::Config::from_custom_kubeconfig(kubeconfig, &options).await.context("load the kubeconfig")?;
        let url = config.cluster_url.to_string().trim_end_matches('/').to_owned();
        // It connects directly, because a host's HTTPS_PROXY is for the internet.
        let client = client::transport::from_config(&config).context("create the API client")?;
        Ok(Self { api: Objects::new(client).with_timeout(REQUEST_TIMEOUT), url })
    }
}

/// Whether the cluster of this context, or of the current one, has a `proxy-url`.
fn names_proxy(kubeconfig: &Kubeconfig, context: Option<&str>) -> bool {
    let name = context.or(kubeconfig.current_context.as_deref());
    let context = kubeconfig.contexts.iter().find(|it| Some(it.name.as_str()) == name);
    let name = context.and_then(|it| it.context.as_ref()).map(|it| it.cluster.as_str());
    let cluster = kubeconfig.clusters.iter().find(|it| Some(it.name.as_str()) == name);
    cluster.and_then(|it| it.cluster.as_ref()?.proxy_url.as_deref()).is_some_and(|url| !url.is_empty())
}

/// The HTTP status of a failed request.
pub fn code(error: &(dyn Error + 'static)) -> Option<u16> {
    client::error::status(error).map(|status| status.code)
}

/// The error as one line.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    client::error::message(error).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_chosen_clusters_proxy_counts() {
        let text = "current-context: a
contexts: [{name: a, context: {cluster: a}}, {name: b, context: {cluster: b}}]
clusters: [{name: a, cluster: {server: 'https://a'}}, {name: b, cluster: {server: 'https://b', proxy-url: 'http://p'}}]
";
        let kubeconfig = Kubeconfig::from_yaml(text).unwrap();
        assert_eq!([None, Some("b")].map(|context| names_proxy(&kubeconfig, context)), [false, true]);
    }
}
