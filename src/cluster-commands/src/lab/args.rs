//! The command line of `cox lab`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use config::args::common::{DirArgs, ReportFormat};
use config::backup_target::Location;
use lab::{MAX_NODES, MAX_SERVERS};

use crate::args::backup::{HOST_ACCESS_HELP, S3Args, parse_lab_flag, parse_namespace};

/// The lab that commands use without `--name`.
pub const DEFAULT_NAME: &str = "default";

#[derive(Subcommand)]
pub enum LabAction {
    /// Create a lab, wait until its nodes are Ready, and switch your kubeconfig to it
    Up(Box<UpArgs>),
    /// Cut the power of nodes; their data stays
    Stop(NodesArgs),
    /// Start stopped nodes with this cox binary, also after a reboot of this machine
    Start(NodesArgs),
    /// Run a shell or a command in a node
    Shell(ShellArgs),
    /// List the labs with their nodes and addresses
    List(ListArgs),
    /// Remove a lab with all its data, and its kubeconfig context
    Down(Selection),
    /// Run a lab's process on the host
    #[command(hide = true)]
    Supervise(Selection),
}

#[derive(Args)]
pub struct Selection {
    /// Name of the lab
    #[arg(long, value_name = "NAME", default_value = DEFAULT_NAME, value_parser = parse_name)]
    pub name: String,
    #[command(flatten)]
    pub dir: DirArgs,
}

#[derive(Args)]
pub struct UpArgs {
    #[command(flatten)]
    pub lab: Selection,
    /// Number of servers. With 3, the cluster survives the loss of one
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = value_parser!(u8).range(1..=MAX_SERVERS as i64))]
    pub servers: u8,
    /// Number of agents
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = value_parser!(u8).range(..MAX_NODES as i64))]
    pub agents: u8,
    /// Flag of `cox server` for each server, such as `disable=ingress` (repeatable)
    #[arg(long, value_name = "FLAG[=VALUE]", value_parser = parse_lab_flag)]
    pub server_arg: Vec<String>,
    /// Flag for each server and agent, such as `registry-mirror=docker.io=http://HOST:5000` (repeatable)
    #[arg(long, value_name = "FLAG[=VALUE]", value_parser = parse_lab_flag)]
    pub node_arg: Vec<String>,
    /// Kubeconfig that gets the lab's context [default: the first existing file in KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Start a copy of the cluster in this backup, from which only image pulls have a way out: a path,
    /// `s3://BUCKET/KEY`, or `-` for standard input
    #[arg(long, value_name = "BACKUP", conflicts_with_all = ["servers", "agents"])]
    pub from: Option<Location>,
    /// The key file that the backup was encrypted with
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    #[arg(long, value_name = "NAMESPACES", help = HOST_ACCESS_HELP)]
    #[arg(value_delimiter = ',', value_parser = parse_namespace)]
    pub allow_host_access: Vec<String>,
    #[command(flatten)]
    pub s3: S3Args,
}

#[derive(Args)]
pub struct NodesArgs {
    /// Names of nodes, such as `server-1` [default: all]
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    #[command(flatten)]
    pub lab: Selection,
}

#[derive(Args)]
pub struct ShellArgs {
    /// Name of the node [default: the first running server]
    pub node: Option<String>,
    /// Program and arguments [default: $SHELL]
    #[arg(last = true)]
    pub command: Vec<OsString>,
    #[command(flatten)]
    pub lab: Selection,
}

#[derive(Args)]
pub struct ListArgs {
    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table")]
    pub output: ReportFormat,
    #[command(flatten)]
    pub dir: DirArgs,
}

fn parse_name(text: &str) -> Result<String, String> {
    lab::check_name(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}
