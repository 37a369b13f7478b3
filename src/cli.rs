//! The command line: which words start what. Words that are not here are the kubectl-like verbs and go to `ctl`.

mod node;
mod snapshot;
mod store;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, CommandFactory as _, Parser, Subcommand};

pub use self::node::{CoreArgs, KubeletArgs, NodeArgs, RuntimeArgs};
pub use self::snapshot::{SavedFile, SnapshotAction, SnapshotArgs, SourceArgs};
pub use self::store::{
    ClientArgs, LimitArgs, MemberArgs, Metrics, RecoverArgs, ReplaceArgs, ScheduleArgs, StoreAction, StoreArgs,
};
use crate::{commands, completion, daemon, layout};

/// A complete Kubernetes cluster in one small binary.
#[derive(Parser)]
#[command(name = "cox", version, about, after_help = ctl::VERBS_HELP, allow_external_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a whole cluster on this machine, in one process
    Up(UpArgs),
    /// Start a control plane (and a node) that agents and further servers join
    Server(ServerArgs),
    /// Start a node that joins a server
    Agent(AgentArgs),
    /// Show what runs, what it uses and what is wrong
    Status(DirArgs),
    /// Stop the process; containers go on running
    Down(DownArgs),
    /// Remove everything that the cluster made on this machine
    Reset(ResetArgs),
    /// Make, list and delete the tokens that nodes join with
    Token(TokenArgs),
    /// Load, list, pull and remove container images
    Image(ImageArgs),
    /// Run the store alone: etcd's v3 API on a data directory
    #[command(
        after_help = "Flags may be given as variables too, as in ETCD_DATA_DIR, or all in a file of etcd's format: \
        --config-file FILE"
    )]
    Store(Box<StoreArgs>),
    /// Save snapshots of a store or an etcd, look into them, and restore them
    Snapshot(SnapshotArgs),
    /// Run the API server alone, over the embedded store or an etcd
    Apiserver(ApiserverArgs),
    /// Run the scheduler alone
    Scheduler(PartArgs),
    /// Run the controllers alone
    #[command(name = "controller-manager")]
    ControllerManager(PartArgs),
    /// Run the kubelet alone
    #[command(after_help = "Upstream's flags and its KubeletConfiguration are taken too: --config, --config-dir, \
        --max-pods, --node-labels, --register-with-taints, --eviction-hard, --kube-reserved …")]
    Kubelet(KubeletArgs),
    /// Run the container runtime alone: the Container Runtime Interface for another kubelet and for crictl
    Runtime(RuntimeArgs),
    /// Run the service proxy alone
    Proxy(PartArgs),
    /// Run this node's server of the cluster's DNS alone
    Dns(PartArgs),
    #[command(external_subcommand)]
    Ctl(Vec<OsString>),
}

#[derive(Args, Clone, Debug)]
pub struct DirArgs {
    /// Where the cluster keeps its data
    #[arg(long, value_name = "DIR", default_value = layout::DEFAULT_DIR)]
    pub data_dir: PathBuf,
}

#[derive(Args, Clone, Debug)]
pub struct UpArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    #[command(flatten)]
    pub node: NodeArgs,
    #[command(flatten)]
    pub api: ApiArgs,
    /// Addresses for LoadBalancer Services, as a CIDR or FIRST-LAST [default: the nodes' own]
    #[arg(long, value_name = "RANGE")]
    pub load_balancer_range: Option<String>,
    #[command(flatten)]
    pub snapshots: ScheduleArgs,
}

#[derive(Args, Clone, Debug)]
pub struct ServerArgs {
    #[command(flatten)]
    pub up: UpArgs,
    /// Be a further server of the cluster that this one is of: https://IP:6443
    #[arg(long, value_name = "URL", requires = "token")]
    pub join: Option<String>,
    /// A token from `cox token create --server`
    #[arg(long, value_name = "TOKEN", requires = "join")]
    pub token: Option<String>,
}

/// What the API server serves. The name is kube-apiserver's.
#[derive(Args, Clone, Debug)]
pub struct ApiArgs {
    /// Turn built-in APIs on or off, comma separated: GROUP/VERSION=true|false, GROUP/VERSION/RESOURCE=true|false,
    /// api/all, api/ga, api/beta, api/alpha
    #[arg(long, value_name = "KEY=BOOL", value_delimiter = ',')]
    pub runtime_config: Vec<String>,
}

#[derive(Args, Clone, Debug)]
pub struct AgentArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    #[command(flatten)]
    pub node: NodeArgs,
    /// The server to join: https://IP:6443
    #[arg(long, value_name = "URL")]
    pub server: String,
    /// A token from `cox token create` on the server
    #[arg(long, value_name = "TOKEN")]
    pub token: String,
}

#[derive(Args, Clone, Debug)]
pub struct DownArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    /// Stop the containers too: preStop hooks run, and each Pod has its grace period. Pods that are always restarted
    /// come back with the next start; others have failed
    #[arg(long)]
    pub pods: bool,
    /// Seconds that all Pods together may take to end; what is left then is killed
    #[arg(long, value_name = "SECONDS", default_value_t = 120, requires = "pods")]
    pub timeout: u64,
}

#[derive(Args, Clone, Debug)]
pub struct ResetArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    /// Yes, remove it all
    #[arg(long)]
    pub yes: bool,
}

#[derive(Args, Clone, Debug)]
pub struct TokenArgs {
    #[command(subcommand)]
    pub action: TokenAction,
}

#[derive(Subcommand, Clone, Debug)]
pub enum TokenAction {
    /// Make a token and print it
    Create {
        #[command(flatten)]
        dir: DirArgs,
        /// How long it is good for, in hours; 0 is for ever
        #[arg(long, default_value_t = 24)]
        ttl_hours: u32,
        /// Let machines join as servers too: whoever has such a token can be anybody in the cluster
        #[arg(long)]
        server: bool,
    },
    /// List the tokens
    List(DirArgs),
    /// Delete a token by its id (the part before the first dot)
    Delete {
        id: String,
        #[command(flatten)]
        dir: DirArgs,
    },
}

#[derive(Args, Clone, Debug)]
pub struct ImageArgs {
    #[command(subcommand)]
    pub action: ImageAction,
}

#[derive(Subcommand, Clone, Debug)]
pub enum ImageAction {
    /// Load the images of a docker-archive or OCI layout tar
    Load {
        file: PathBuf,
        #[command(flatten)]
        dir: DirArgs,
    },
    /// List the images
    List(DirArgs),
    /// Pull an image from its registry
    Pull {
        image: String,
        #[command(flatten)]
        dir: DirArgs,
        #[arg(long, value_name = "REGISTRY=URL", value_parser = parse_mirror)]
        registry_mirror: Vec<(String, String)>,
    },
    /// Remove an image
    Remove {
        image: String,
        #[command(flatten)]
        dir: DirArgs,
    },
}

/// What a component that runs alone needs to know.
#[derive(Args, Clone, Debug)]
pub struct PartArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    #[command(flatten)]
    pub node: NodeArgs,
    /// How to reach the API and as whom [default: made from the data directory's own certificates]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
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
    pub admission: AdmissionArgs,
    #[command(flatten)]
    pub serving: ServingArgs,
}

/// What requests may take, how the API server leaves, and what it serves beside what is on by default.
#[derive(Args, Clone, Debug)]
pub struct ServingArgs {
    /// How long a request may take that is no watch and no connection
    #[arg(long, value_name = "DURATION", default_value = "1m0s", value_parser = apiserver::parse_duration)]
    pub request_timeout: Duration,
    /// How long requests are served as before when the process is told to end, while /readyz says that it does
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = apiserver::parse_duration)]
    pub shutdown_delay_duration: Duration,
    /// Switch on what is off by default: CBORServingAndStorage=true
    #[arg(long, value_name = "GATE=BOOL", value_delimiter = ',', value_parser = parse_gate)]
    pub feature_gates: Vec<(Gate, bool)>,
}

/// A feature gate of kube-apiserver that makes a difference here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    Cbor,
}

fn parse_gate(text: &str) -> Result<(Gate, bool), String> {
    let (name, value) = text.split_once('=').ok_or_else(|| format!("missing bool value for {text}"))?;
    let gate = match name.trim() {
        "CBORServingAndStorage" => Gate::Cbor,
        other => return Err(format!("unrecognized feature gate: {other}")),
    };
    let value = value.trim().parse().map_err(|_| format!("invalid value of {name}={value}, expected true or false"))?;
    Ok((gate, value))
}

impl ServingArgs {
    pub fn adjust(&self, settings: &mut apiserver::Settings) {
        settings.limits.request_timeout = self.request_timeout;
        settings.limits.shutdown_delay = self.shutdown_delay_duration;
        for (gate, value) in &self.feature_gates {
            match gate {
                Gate::Cbor => settings.cbor = *value,
            }
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct AdmissionArgs {
    /// Admission plugins to use beside those that are on by default, comma separated
    #[arg(long, value_name = "PLUGINS", value_delimiter = ',')]
    pub enable_admission_plugins: Vec<String>,
    /// Admission plugins not to use, comma separated
    #[arg(long, value_name = "PLUGINS", value_delimiter = ',')]
    pub disable_admission_plugins: Vec<String>,
    /// An AdmissionConfiguration: PodSecurity's defaults and exemptions
    #[arg(long, value_name = "FILE")]
    pub admission_control_config_file: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct EtcdArgs {
    /// Keep objects in this etcd (or `cox store`), not in the embedded store: scheme://ip:port, comma separated
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub etcd_servers: Vec<String>,
    /// The authority that signs etcd's certificates
    #[arg(long, value_name = "FILE", requires = "etcd_servers")]
    pub etcd_cafile: Option<PathBuf>,
    /// The certificate to show to etcd
    #[arg(long, value_name = "FILE", requires = "etcd_keyfile")]
    pub etcd_certfile: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "etcd_certfile")]
    pub etcd_keyfile: Option<PathBuf>,
    /// What all keys in etcd begin with
    #[arg(long, value_name = "PREFIX", default_value = "/registry")]
    pub etcd_prefix: String,
}

/// The path of a socket: `unix:///run/containerd/containerd.sock`.
pub fn parse_socket(text: &str) -> Result<PathBuf, String> {
    let path = text.strip_prefix("unix://").unwrap_or(text);
    if path.starts_with('/') { Ok(path.into()) } else { Err("expected unix:///PATH".to_owned()) }
}

fn parse_mirror(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((registry, url))
            if !registry.is_empty() && (url.starts_with("http://") || url.starts_with("https://")) =>
        {
            Ok((registry.to_owned(), url.trim_end_matches('/').to_owned()))
        }
        _ => Err("expected REGISTRY=http://HOST:PORT or REGISTRY=https://HOST".to_owned()),
    }
}

/// An error and its causes. Of the API's answer only the message is for people; and many errors repeat their cause.
fn reasons(error: &anyhow::Error) -> String {
    let mut parts: Vec<String> = Vec::new();
    for cause in error.chain() {
        if let Some(kube::Error::Api(status)) = cause.downcast_ref() {
            parts.push(status.message.clone());
            break;
        }
        let text = cause.to_string();
        if parts.last().is_none_or(|before| !before.contains(&text)) {
            parts.push(text);
        }
    }
    parts.join(": ")
}

/// Parses the command line and runs what it asks for.
pub fn run() -> ExitCode {
    let mut args: Vec<OsString> = std::env::args_os().collect();
    // kubectl's global flags may stand before the verb.
    let is_flag = |word: &OsString| {
        let word = word.to_string_lossy();
        word.starts_with('-') && !matches!(&*word, "-h" | "--help" | "-V" | "--version")
    };
    if args.get(1).is_some_and(is_flag) {
        return ctl::main(args.into_iter().skip(1).collect());
    }
    if args.get(1).is_some_and(|word| word == "__complete") {
        return completion::run(Cli::command(), args.into_iter().skip(2).collect());
    }
    if args.get(1).is_some_and(|word| word == "store") {
        match commands::store::words(&args[2..]) {
            Ok(words) => args.splice(2.., words).for_each(drop),
            Err(error) => return failed(&error),
        }
    }
    if args.get(1).is_some_and(|word| word == "kubelet") {
        args = kubelet::own_flags(args);
    }
    // A detached cluster is the same command line, run again with the pipe for its word to the parent.
    let cli = match Cli::try_parse_from(&args) {
        Ok(cli) => cli,
        Err(error) => error.exit(),
    };
    let done = match cli.command {
        Command::Up(args) => commands::up::run(args, commands::up::Role::Up),
        Command::Server(ServerArgs { up, join, token }) => {
            commands::up::run(up, commands::up::Role::Server { join: join.zip(token) })
        }
        Command::Agent(args) => commands::agent::run(args),
        Command::Status(args) => commands::status::run(&args),
        Command::Down(args) => commands::down::run(&args),
        Command::Reset(args) => commands::reset::run(&args),
        Command::Token(args) => commands::token::run(args.action),
        Command::Image(args) => commands::image::run(args.action),
        Command::Store(args) => commands::store::run(&args),
        Command::Snapshot(args) => commands::snapshot::run(args.action),
        Command::Apiserver(args) => commands::part::run_apiserver(args),
        Command::Scheduler(args) => commands::part::run(args, commands::part::Part::Scheduler),
        Command::ControllerManager(args) => commands::part::run(args, commands::part::Part::ControllerManager),
        Command::Kubelet(args) => commands::part::run_kubelet(&args),
        Command::Runtime(args) => commands::runtime::run(args),
        Command::Proxy(args) => commands::part::run(args, commands::part::Part::Proxy),
        Command::Dns(args) => commands::part::run(args, commands::part::Part::Dns),
        Command::Ctl(words) => return ctl::main(words),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => failed(&error),
    }
}

fn failed(error: &anyhow::Error) -> ExitCode {
    let why = reasons(error);
    daemon::say_failed(&why);
    // Standard error may be a file on a full disk: then there is nobody left to tell.
    drop(writeln!(std::io::stderr(), "error: {why}"));
    ExitCode::FAILURE
}
