//! The flags of whatever has a node, a kubelet or a container runtime.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;

use super::{DirArgs, PartArgs, parse_mirror, parse_socket};

/// What concerns this machine as a node.
#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    /// The address by which other machines reach this one [default: the one that its default route uses]
    #[arg(long, value_name = "IP")]
    pub node_ip: Option<IpAddr>,
    /// The node's name [default: the host's name]
    #[arg(long, value_name = "NAME", alias = "hostname-override")]
    pub node_name: Option<String>,
    #[command(flatten)]
    pub core: CoreArgs,
    #[command(flatten)]
    pub endpoints: EndpointArgs,
    /// Leave routes to other nodes' Pods, and the Pods' way to the world, to another network plugin
    #[arg(long)]
    pub without_pod_network: bool,
    /// Set the kubelet up as a flag of upstream's does (may be repeated): max-pods=50, config=FILE with a
    /// KubeletConfiguration, config-dir=DIR with drop-ins
    #[arg(long, value_name = "FLAG=VALUE")]
    pub kubelet_arg: Vec<String>,
    /// Return when the node is Ready, and go on in the background
    #[arg(long)]
    pub detach: bool,
}

#[derive(Args, Clone, Debug)]
pub struct KubeletArgs {
    #[command(flatten)]
    pub part: PartArgs,
    /// As whom to ask for the node's certificate while --kubeconfig has none; that file is then written
    #[arg(long, value_name = "FILE", requires = "kubeconfig")]
    pub bootstrap_kubeconfig: Option<PathBuf>,
    /// Where that certificate is kept [default: pki in the data directory]
    #[arg(long, value_name = "DIR")]
    pub cert_dir: Option<PathBuf>,
}

/// Another container runtime than our own. The names are the kubelet's.
#[derive(Args, Clone, Debug, Default)]
pub struct EndpointArgs {
    /// Run containers by containerd, CRI-O or another runtime: unix:///run/containerd/containerd.sock
    #[arg(long, value_name = "URL", value_parser = parse_socket)]
    pub container_runtime_endpoint: Option<PathBuf>,
    /// Where that runtime has its images, if at another socket
    #[arg(long, value_name = "URL", value_parser = parse_socket)]
    pub image_service_endpoint: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct RuntimeArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    /// The socket to listen at
    #[arg(long, value_name = "URL", default_value = "unix:///run/cox/runtime.sock", value_parser = parse_socket)]
    pub listen: PathBuf,
    /// Give Pods addresses of this network, 10.244.1.0/24, until a kubelet names another [default: wait for a kubelet]
    #[arg(long, value_name = "CIDR")]
    pub pod_cidr: Option<String>,
    #[command(flatten)]
    pub core: CoreArgs,
}

/// Our own container runtime.
#[derive(Args, Clone, Debug, Default)]
pub struct CoreArgs {
    /// Ask another registry in a registry's place: docker.io=http://HOST:PORT (may be repeated)
    #[arg(long, value_name = "REGISTRY=URL", value_parser = parse_mirror)]
    pub registry_mirror: Vec<(String, String)>,
    /// Let an OCI runtime run the Pods whose RuntimeClass has this handler: crun=/usr/bin/crun (may be repeated)
    #[arg(long, value_name = "NAME=PROGRAM", value_parser = parse_handler)]
    pub runtime_handler: Vec<(String, PathBuf)>,
    /// While a network configuration lies here, CNI plugins connect new Pods
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d", value_parser = absolute)]
    pub cni_conf_dir: Option<PathBuf>,
    /// Where those plugins are, comma separated
    #[arg(long, value_name = "DIRS", value_delimiter = ',', default_value = "/opt/cni/bin,/usr/lib/cni",
        value_parser = absolute)]
    pub cni_bin_dir: Vec<PathBuf>,
}

fn absolute(text: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(text)
}

fn parse_handler(text: &str) -> Result<(String, PathBuf), String> {
    let parts = text.split_once('=').filter(|(_, program)| program.starts_with('/'));
    let (name, program) = parts.ok_or("a name and a whole path are wanted: crun=/usr/bin/crun")?;
    match api::names::dns1123_label(name).first() {
        Some(problem) => Err(format!("no RuntimeClass could name {name:?}: {problem}")),
        None => Ok((name.to_owned(), program.into())),
    }
}
