//! The arguments of `cox cluster`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use config::yaml::Entry;

use crate::ssh::{Login, SshArgs};
use crate::target::Target;

const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug, Subcommand)]
pub enum ClusterAction {
    /// Write a cluster file for these hosts, and set them up
    Create(CreateArgs),
    /// Make the hosts match the cluster file, and upgrade them
    Apply(ApplyArgs),
    /// Write a cluster file for a running cluster, and add it to your kubeconfig
    Import(ImportArgs),
    /// Drain and reboot the machines in turn
    Reboot(RebootArgs),
    /// Copy a file that a setting names, such as a backup key, to each server
    Copy(CopyArgs),
    /// Test ports on behalf of `cox cluster apply`
    #[command(hide = true)]
    Probe,
}

#[derive(Args, Clone, Debug)]
pub struct CommonArgs {
    /// Cluster file
    #[arg(short, long, value_name = "FILE", default_value = "cluster.yaml")]
    pub file: PathBuf,
    /// Hosts or nodes to go on without, such as those that are off. They stay in the cluster, unchanged
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    pub leave_out: Vec<String>,
    #[command(flatten)]
    ssh: SshArgs,
}

impl CommonArgs {
    pub(crate) fn login(&self) -> anyhow::Result<Arc<Login>> {
        Login::new(&self.ssh).map(Arc::new)
    }
}

#[derive(Args, Clone, Debug)]
pub struct Timeout {
    /// How long one host may take to drain, to boot or to become healthy
    #[arg(long = "timeout", value_name = "DURATION", default_value = "5m", value_parser = parse_timeout)]
    pub value: Duration,
}

#[derive(Args, Clone, Debug)]
pub struct ApplyOptions {
    /// Release directory, .deb, tarball or binary to install (repeatable) [default: this program, unless it is
    /// only the client]
    #[arg(long, value_name = "PATH")]
    pub package: Vec<PathBuf>,
    /// Kubeconfig to add the cluster to [default: as for `cox kubeconfig merge`]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Download kustomize, which Apps with a kustomization need, and install it on the servers that have none or an
    /// older one
    #[arg(long)]
    pub kustomize: bool,
    /// Do not ask on a terminal before removing a node or a setting, or replacing binaries
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub upgrade: crate::upgrade::Options,
    #[command(flatten)]
    pub timeout: Timeout,
    #[command(flatten)]
    pub common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
pub struct CreateArgs {
    /// Servers, comma-separated, each as HOST or USER@HOST:PORT. A user also applies to the hosts after it
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', required = true)]
    pub server: Vec<Target>,
    /// Agents, in the same form
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    pub agent: Vec<Target>,
    /// Free address in the servers' subnet, at which a ready server serves the API
    #[arg(long, value_name = "IP")]
    pub api_address: Option<std::net::IpAddr>,
    /// Name of the kubeconfig context [default: cox]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Setting of config.yaml for all hosts, such as pod-network=wireguard (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    pub set: Vec<Entry>,
    #[command(flatten)]
    pub options: ApplyOptions,
}

#[derive(Args, Clone, Debug)]
pub struct ApplyArgs {
    /// Drain and remove the nodes that are not in the file: move their claims, and reset their hosts
    #[arg(long)]
    pub prune: bool,
    /// With --prune, also evict Pods without a controller; they are not recreated
    #[arg(long, requires = "prune")]
    pub force: bool,
    /// Check the hosts and print the plan, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub options: ApplyOptions,
}

#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    /// A server as HOST or USER@HOST:PORT, and then the hosts that SSH cannot reach at their node address
    #[arg(value_name = "HOST", value_delimiter = ',', required = true)]
    pub hosts: Vec<Target>,
    /// Name of the kubeconfig context [default: cox]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Kubeconfig to add the cluster to [default: as for `cox kubeconfig merge`]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    pub common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
pub struct RebootArgs {
    #[command(flatten)]
    pub options: crate::reboot::Options,
    #[command(flatten)]
    pub timeout: Timeout,
    #[command(flatten)]
    pub common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
pub struct CopyArgs {
    /// File on this machine, of up to 1 MiB
    #[arg(value_name = "FILE")]
    pub source: PathBuf,
    /// Its absolute path on the hosts, where only root can read it
    #[arg(value_name = "PATH", value_parser = parse_host_path)]
    pub path: String,
    /// Copy it to the agents too
    #[arg(long)]
    pub agents: bool,
    /// Replace a file with other content
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub common: CommonArgs,
}

fn parse_host_path(text: &str) -> Result<String, &'static str> {
    let is_valid = text.starts_with('/') && !text.ends_with('/') && !text.contains(char::is_control);
    is_valid.then(|| text.to_owned()).ok_or("expected the absolute path of a file")
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = util::duration::parse_flag(text)?;
    let is_valid = (Duration::from_secs(1)..=MAX_TIMEOUT).contains(&timeout);
    if is_valid { Ok(timeout) } else { Err("expected a duration from 1s to 24h".to_owned()) }
}

fn parse_setting(text: &str) -> Result<Entry, &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok(Entry { key: key.to_owned(), values: vec![value.to_owned()], line: 0 })
}
