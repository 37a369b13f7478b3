//! The flags of `cox up`, `server` and `agent`.

use clap::Args;

use super::api_server::{ApiArgs, EtcdArgs};
use super::common::DirArgs;
use super::controllers::ControllerArgs;
use super::network::NetworkArgs;
use super::node::NodeArgs;
use super::schedules::{BackupScheduleArgs, ScheduleArgs};
use super::store_timing::StoreTimingArgs;
use super::{ingress, settings};

#[derive(Args, Clone, Debug)]
pub struct UpArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    #[command(flatten)]
    pub start: settings::StartArgs,
    #[command(flatten)]
    pub node: NodeArgs,
    #[command(flatten)]
    pub api: ApiArgs,
    #[command(flatten)]
    pub network: NetworkArgs,
    /// Only `cox server` has these flags.
    #[arg(skip)]
    pub etcd: EtcdArgs,
    /// Unused address on the servers' subnet at which one ready server serves the API. It moves when that server fails
    #[arg(long, value_name = "IP", value_parser = crate::api_address::parse)]
    pub api_address: Option<std::net::IpAddr>,
    /// Address range for LoadBalancer Services, as a CIDR or FIRST-LAST, or one for each IP family with a comma between
    /// them [default: the nodes' addresses]
    #[arg(long, value_name = "RANGE", value_parser = settings::check_range)]
    pub load_balancer_range: Option<String>,
    #[command(flatten)]
    pub ingress: ingress::IngressArgs,
    #[command(flatten)]
    pub ingress_server: ingress::IngressServerArgs,
    #[command(flatten)]
    pub controllers: ControllerArgs,
    #[command(flatten)]
    pub backups: BackupScheduleArgs,
    #[command(flatten)]
    pub snapshots: ScheduleArgs,
    #[command(flatten)]
    pub store: StoreTimingArgs,
}

#[derive(Args, Clone, Debug)]
pub struct ServerArgs {
    #[command(flatten)]
    pub up: UpArgs,
    #[command(flatten)]
    pub etcd: EtcdArgs,
    /// Join an existing cluster as a control-plane node, through the server at this URL (`https://IP:6443`)
    #[arg(long, value_name = "URL", visible_alias = "server", value_parser = settings::parse_server)]
    pub join: Option<String>,
    /// Join token from `cox token create --server`. Needed only until this machine has joined
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,
    #[command(flatten)]
    token_file: settings::TokenFileArgs,
}

#[derive(Args, Clone, Debug)]
pub struct AgentArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    #[command(flatten)]
    pub start: settings::StartArgs,
    #[command(flatten)]
    pub node: NodeArgs,
    /// URL of the server to join (`https://IP:6443`). Needed only until this machine has joined
    #[arg(long, value_name = "URL", value_parser = settings::parse_server)]
    pub server: String,
    /// Join token from `cox token create` on the server. Needed only until this machine has joined
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,
    #[command(flatten)]
    token_file: settings::TokenFileArgs,
    #[command(flatten)]
    pub ingress: ingress::IngressArgs,
}
