//! The flags for a cluster's address ranges and domain, and for where a server listens.
//!
//! None has a clap default: a flag that is not given means "whatever the cluster has".

use std::net::IpAddr;

use clap::Args;

use crate::network::{Listen, Ranges};

const NETWORK: &str = "Cluster network options";
const LISTEN: &str = "API listener options";

#[derive(Args, Clone, Debug, Default)]
pub struct NetworkArgs {
    #[command(flatten)]
    pub ranges: RangeArgs,
    #[command(flatten)]
    pub listen: ListenArgs,
}

/// The settings that are fixed when a cluster is created.
#[derive(Args, Clone, Debug, Default)]
pub struct RangeArgs {
    /// Address range of all Pods: IPv4, IPv6, or one of each (comma-separated, the primary family first). Later it can
    /// only gain a family [default: 10.244.0.0/16, or a free range if this machine uses that one]
    #[arg(long, value_name = "CIDR", help_heading = NETWORK)]
    pub cluster_cidr: Option<Ranges>,
    /// Address range of Services, with the families of --cluster-cidr. Later it can only gain a family [default:
    /// 10.96.0.0/12, or a free range if this machine uses that one]
    #[arg(long, value_name = "CIDR", help_heading = NETWORK)]
    pub service_cidr: Option<Ranges>,
    /// Prefix length of each node's IPv4 part of --cluster-cidr, from 16 to 29; fixed when the cluster is created
    /// [default: 24]
    #[arg(long, value_name = "BITS", alias = "node-cidr-mask-size-ipv4", value_parser = parse_mask,
        help_heading = NETWORK)]
    pub node_cidr_mask_size: Option<u8>,
    /// Prefix length of each node's IPv6 part of --cluster-cidr, from 64 to 124; fixed with that range [default: 64]
    #[arg(long, value_name = "BITS", value_parser = parse_mask_ipv6, help_heading = NETWORK)]
    pub node_cidr_mask_size_ipv6: Option<u8>,
    /// DNS domain of Services and Pods; fixed when the cluster is created [default: cluster.local]
    #[arg(long, value_name = "DOMAIN", value_parser = parse_domain, help_heading = NETWORK)]
    pub cluster_domain: Option<String>,
}

/// How clients reach an API server.
#[derive(Args, Clone, Debug, Default)]
pub struct ListenArgs {
    /// Port of the API server; the same on all servers of a cluster [default: 6443]
    #[arg(long, value_name = "PORT", value_parser = parse_port, help_heading = LISTEN)]
    pub https_port: Option<u16>,
    /// Address that the API server, the kubelet and the store listen on; also the default of --node-ip [default:
    /// all addresses]
    #[arg(long, value_name = "IP", help_heading = LISTEN)]
    pub bind_address: Option<IpAddr>,
    /// Whether the API server, the Ingress and node ports accept IPv6 clients. The cluster keeps it, and each machine
    /// applies it at its next start [default: true for a new cluster]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = LISTEN)]
    #[arg(value_parser = super::boolean::Boolean)]
    pub listen_ipv6: Option<bool>,
    /// Additional DNS names or IP addresses for the API server's certificate, such as a load balancer's
    /// (comma-separated or repeatable)
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse_san, help_heading = LISTEN)]
    pub tls_san: Vec<String>,
}

impl ListenArgs {
    /// The value of `--bind-address`, unless it stands for all addresses.
    pub fn single_address(&self) -> Option<IpAddr> {
        self.bind_address.filter(|ip| !ip.is_unspecified())
    }

    pub fn listen(&self) -> Listen {
        let bind_address = self.bind_address.unwrap_or(Listen::default().bind_address);
        Listen { bind_address, is_explicit: self.bind_address.is_some(), tls_sans: self.tls_san.clone() }
    }
}

/// A Pod's link is named after the lower 16 bits of its address, so a node's range cannot be larger than a /16.
fn parse_mask(text: &str) -> Result<u8, &'static str> {
    let bits = text.strip_prefix('/').unwrap_or(text).parse().ok();
    bits.filter(|bits| (16..=29).contains(bits)).ok_or("expected a prefix length from 16 to 29")
}

fn parse_mask_ipv6(text: &str) -> Result<u8, &'static str> {
    let bits = text.strip_prefix('/').unwrap_or(text).parse().ok();
    bits.filter(|bits| (64..=124).contains(bits)).ok_or("expected a prefix length from 64 to 124")
}

fn parse_port(text: &str) -> Result<u16, &'static str> {
    match text.parse() {
        Ok(0) | Err(_) => Err("expected a port from 1 to 65535"),
        Ok(30000..=32767) => Err("ports 30000 to 32767 are given to NodePort Services"),
        Ok(port) => Ok(port),
    }
}

fn parse_domain(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_numeric = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    if is_numeric || name.len() > 253 || name.split('.').any(|label| !api::names::dns1123_label(label).is_empty()) {
        return Err("expected a DNS name: letters, digits and hyphens, in labels separated by dots".to_owned());
    }
    Ok(name)
}

fn parse_san(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(ip.to_string());
    }
    let (wildcard, name) = text.strip_prefix("*.").map_or(("", text), |name| ("*.", name));
    let name = parse_domain(name).map_err(|_| "expected a DNS name or an IP address, without scheme or port")?;
    Ok(format!("{wildcard}{name}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: NetworkArgs,
    }

    #[test]
    fn invalid_values_are_rejected_with_the_reason() {
        for (flag, reason) in [
            ("--cluster-cidr=10.42.0.0", "IPv4 range"),
            ("--cluster-cidr=10.42.0.0/33", "IPv4 range"),
            ("--cluster-cidr=10.42.1.0/16", "did you mean 10.42.0.0/16"),
            ("--node-cidr-mask-size-ipv6=56", "64 to 124"),
            ("--service-cidr=10.43.0.0/16,10.44.0.0/16", "one IPv4 range"),
            ("--node-cidr-mask-size=15", "16 to 29"),
            ("--node-cidr-mask-size=30", "16 to 29"),
            ("--cluster-domain=a..b", "DNS name"),
            ("--cluster-domain=", "DNS name"),
            ("--https-port=0", "1 to 65535"),
            ("--https-port=31000", "NodePort"),
            ("--tls-san=https://a.example", "without scheme"),
            ("--tls-san=10.0.0.1:6443", "or port"),
            ("--tls-san=10.0.0.256", "IP address"),
        ] {
            let error = Command::try_parse_from(["cox", flag]).err().map(|error| error.to_string());
            assert!(error.as_ref().is_some_and(|error| error.contains(reason)), "{flag}: {error:?}");
        }
    }

    #[test]
    fn names_are_normalized() {
        let line = ["cox", "--cluster-domain=K8s.Example.", "--tls-san=*.A.example, ::0:1", "--tls-san=10.0.0.1"];
        let args = Command::parse_from(line).args;
        assert_eq!(args.ranges.cluster_domain.as_deref(), Some("k8s.example"));
        assert_eq!(args.listen.tls_san, ["*.a.example", "::1", "10.0.0.1"]);
    }
}
