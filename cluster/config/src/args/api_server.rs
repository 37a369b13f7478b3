//! The flags of the API server, within a server or alone.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::network::ListenArgs;
use super::node::PartArgs;
use super::{aggregation, audit, fairness, login, tolerations};

/// What the API server serves. The name is kube-apiserver's.
#[derive(Args, Clone, Debug)]
pub struct ApiArgs {
    /// Enable or disable built-in APIs, comma-separated. KEY is GROUP/VERSION, GROUP/VERSION/RESOURCE, api/all, api/ga,
    /// api/beta or api/alpha
    #[arg(long, value_name = "KEY=BOOL", value_delimiter = ',')]
    pub runtime_config: Vec<String>,
    #[command(flatten)]
    pub tolerations: tolerations::TolerationArgs,
    #[command(flatten)]
    pub admission: AdmissionArgs,
    #[command(flatten)]
    pub serving: ServingArgs,
    #[command(flatten)]
    pub login: login::LoginArgs,
    #[command(flatten)]
    pub aggregation: aggregation::AggregationArgs,
    #[command(flatten)]
    pub fairness: fairness::FairnessArgs,
    #[command(flatten)]
    pub audit: audit::AuditArgs,
}

/// An API server that runs alone: its store may be elsewhere. The names are kube-apiserver's.
#[derive(Args, Clone, Debug)]
pub struct ApiserverArgs {
    #[command(flatten)]
    pub part: PartArgs,
    #[command(flatten)]
    pub api: ApiArgs,
    #[command(flatten)]
    pub etcd: EtcdArgs,
    #[command(flatten)]
    pub listen: ListenArgs,
}

/// What requests may take, how the API server leaves, and what it serves beside what is on by default.
#[derive(Args, Clone, Debug)]
pub struct ServingArgs {
    /// Timeout for requests, except watches and upgraded connections
    #[arg(long, value_name = "DURATION", default_value = "1m0s", value_parser = util::duration::parse_flag)]
    pub request_timeout: Duration,
    /// How long to keep serving after a termination signal, while /readyz reports failure
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = util::duration::parse_flag)]
    pub shutdown_delay_duration: Duration,
    /// Feature gates to set, comma-separated: CBORServingAndStorage, ExcludeAdmissionWebhookVirtualResources
    #[arg(long, value_name = "GATE=BOOL", value_delimiter = ',', value_parser = parse_gate)]
    pub feature_gates: Vec<(Gate, bool)>,
}

/// A feature gate of kube-apiserver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    Cbor,
    /// Admission webhooks do not see authentication and authorization reviews.
    ExcludeReviews,
    /// One that was given the only value that it can have.
    Fixed,
}

fn parse_gate(text: &str) -> Result<(Gate, bool), String> {
    let (name, value) = text.split_once('=').ok_or_else(|| format!("missing bool value for {text}"))?;
    let value = super::boolean::parse(value).map_err(|why| format!("invalid value of {name}={value}, {why}"))?;
    let gate = match name.trim() {
        "CBORServingAndStorage" => Gate::Cbor,
        "ExcludeAdmissionWebhookVirtualResources" => Gate::ExcludeReviews,
        other => api::feature_gates::check(other, value).map(|()| Gate::Fixed).map_err(|error| error.to_string())?,
    };
    Ok((gate, value))
}

#[derive(Args, Clone, Debug)]
pub struct AdmissionArgs {
    /// Admission plugins to enable in addition to the defaults, comma-separated
    #[arg(long, value_name = "PLUGINS", value_delimiter = ',')]
    pub enable_admission_plugins: Vec<String>,
    /// Admission plugins to disable, comma-separated
    #[arg(long, value_name = "PLUGINS", value_delimiter = ',')]
    pub disable_admission_plugins: Vec<String>,
    /// AdmissionConfiguration file for PodSecurity, webhook credentials and static manifests
    #[arg(long, value_name = "FILE")]
    pub admission_control_config_file: Option<PathBuf>,
}

#[derive(Args, Clone, Debug, Default)]
pub struct EtcdArgs {
    /// URLs of an external etcd or `cox store` to use instead of the embedded datastore, comma-separated
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub etcd_servers: Vec<String>,
    /// CA certificate for verifying etcd's server certificate
    #[arg(long, value_name = "FILE", requires = "etcd_servers")]
    pub etcd_cafile: Option<PathBuf>,
    /// Client certificate for connecting to etcd
    #[arg(long, value_name = "FILE", requires = "etcd_keyfile")]
    pub etcd_certfile: Option<PathBuf>,
    /// Private key for --etcd-certfile
    #[arg(long, value_name = "FILE", requires = "etcd_certfile")]
    pub etcd_keyfile: Option<PathBuf>,
    /// Prefix of all keys in etcd
    #[arg(long, value_name = "PREFIX", default_value = "/registry")]
    pub etcd_prefix: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_that_cannot_change_is_accepted_with_its_actual_value() {
        assert_eq!(parse_gate("CBORServingAndStorage=true"), Ok((Gate::Cbor, true)));
        assert_eq!(parse_gate("WatchList=true"), Ok((Gate::Fixed, true)));
        assert_eq!(parse_gate("WatchList=false"), Err("feature gate WatchList cannot be turned off".to_owned()));
    }
}
