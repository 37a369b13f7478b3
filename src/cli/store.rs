//! The flags of `cox store`, which are etcd's. Those of etcd's that are not here are in `commands/store/foreign.rs`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use store_etcd::server::auth;

use crate::layout;

/// The store alone.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct StoreArgs {
    #[command(subcommand)]
    pub action: Option<StoreAction>,
    /// The member's name
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub name: String,
    /// Where the store keeps its data
    #[arg(long, value_name = "DIR", default_value = layout::DEFAULT_STORE)]
    pub data_dir: PathBuf,
    #[command(flatten)]
    pub clients: ClientArgs,
    #[command(flatten)]
    pub limits: LimitArgs,
    #[command(flatten)]
    pub members: MemberArgs,
    #[command(flatten)]
    pub snapshots: ScheduleArgs,
    /// Give up all other members and begin a new cluster with this one's data; take it away after that start
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false,
        action = clap::ArgAction::Set)]
    pub force_new_cluster: bool,
    /// By how much revisions go on higher after --force-new-cluster, so that none comes twice; history before is gone
    #[arg(long, value_name = "NUMBER", default_value_t = SKIPPED, value_parser = skipped())]
    pub force_new_cluster_bump_amount: i64,
}

/// More than lost members can have written since this one last heard of them.
const SKIPPED: i64 = 1_000_000_000;

fn skipped() -> clap::builder::RangedI64ValueParser {
    clap::value_parser!(i64).range(0..1 << 53)
}

#[derive(Subcommand, Clone, Debug)]
pub enum StoreAction {
    /// Let a member that outlived its quorum go on in a cluster of its own
    Recover(RecoverArgs),
    /// Give a member's vote to a learner and remove it, in one step (joint consensus)
    Replace(ReplaceArgs),
}

#[derive(Args, Clone, Debug)]
pub struct ReplaceArgs {
    /// The id of the member that leaves, as `etcdctl member list` shows it
    #[arg(value_parser = member_id)]
    pub old: u64,
    /// The id of the learner that takes its place
    #[arg(value_parser = member_id)]
    pub new: u64,
    /// Members to ask: scheme://ip:port, comma separated
    #[arg(long, value_name = "URLS", value_delimiter = ',', default_value = "http://127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    #[command(flatten)]
    pub tls: ClientTlsArgs,
}

fn member_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|error| format!("a member's id is hexadecimal: {error}"))
}

/// How a command speaks to a store. The names are etcdctl's.
#[derive(Args, Clone, Debug)]
pub struct ClientTlsArgs {
    /// The authority that signs its certificates
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    pub cacert: Option<PathBuf>,
    /// The certificate to show to it
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
}

impl ClientTlsArgs {
    pub fn config(&self, endpoints: &[String]) -> store_etcd::RemoteConfig {
        let identity = self.cert.clone().zip(self.key.clone());
        store_etcd::RemoteConfig { endpoints: endpoints.to_vec(), ca_file: self.cacert.clone(), identity }
    }
}

#[derive(Args, Clone, Debug)]
pub struct RecoverArgs {
    /// Give up all other members, with whatever only they know
    #[arg(long, required = true)]
    pub force_new_cluster: bool,
    /// Where the member keeps its data, or a whole cluster (`cox up`, `cox server`) does; it must not run
    #[arg(long, value_name = "DIR", default_value = layout::DEFAULT_STORE)]
    pub data_dir: PathBuf,
    /// By how much revisions go on higher, so that none that a client has seen comes twice; history before is gone
    #[arg(long, value_name = "NUMBER", default_value_t = SKIPPED, value_parser = skipped())]
    pub bump_revision: i64,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// How clients, and those who watch it, reach the member.
#[derive(Args, Clone, Debug)]
pub struct ClientArgs {
    /// Where to listen; http:// on loopback addresses only
    #[arg(long, value_name = "URLS", value_delimiter = ',', default_value = "http://localhost:2379")]
    pub listen_client_urls: Vec<String>,
    /// Where clients are told to find this member [default: where it listens]
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub advertise_client_urls: Vec<String>,
    /// Where to serve /metrics and health beside the client URLs
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub listen_metrics_urls: Vec<String>,
    /// How much /metrics tells: `extensive` has the time that each gRPC method takes
    #[arg(long, value_name = "LEVEL", default_value = "basic")]
    pub metrics: Metrics,
    /// The certificate that https:// listeners show
    #[arg(long, value_name = "FILE", requires = "key_file")]
    pub cert_file: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    pub key_file: Option<PathBuf>,
    /// Clients must show a certificate that this authority signed
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    pub trusted_ca_file: Option<PathBuf>,
    /// Clients must show a certificate, signed by --trusted-ca-file (which alone demands it too)
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false,
        action = clap::ArgAction::Set)]
    pub client_cert_auth: bool,
    /// What clients get for their password: `simple`, or `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`
    #[arg(long, value_name = "KIND", default_value = "simple")]
    pub auth_token: String,
    /// Seconds for which a simple token is good after its last use
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub auth_token_ttl: u64,
    /// Passwords are hashed in 2 to the power of this many rounds
    #[arg(long, value_name = "NUMBER", default_value_t = 10, value_parser = clap::value_parser!(u32).range(4..=31))]
    pub bcrypt_cost: u32,
    /// The cipher suites of TLS 1.2, by their names; those of 1.3 are always on [default: all that are safe]
    #[arg(long, value_name = "SUITES", value_delimiter = ',')]
    pub cipher_suites: Vec<String>,
    /// The oldest TLS that is spoken: TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", default_value = "TLS1.2")]
    pub tls_min_version: String,
    /// The newest TLS that is spoken [default: the newest there is]
    #[arg(long, value_name = "VERSION", default_value = "", hide_default_value = true)]
    pub tls_max_version: String,
}

impl ClientArgs {
    /// How clients say who they are.
    pub fn auth(&self) -> auth::Config {
        auth::Config {
            token: self.auth_token.clone(),
            // 0 is etcd's word for its default.
            token_ttl: Duration::from_secs(if self.auth_token_ttl == 0 { 300 } else { self.auth_token_ttl }),
            bcrypt_cost: self.bcrypt_cost,
            client_cert_auth: self.client_cert_auth,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Metrics {
    Basic,
    Extensive,
}

/// What requests may be, and what stays of the past.
#[derive(Args, Clone, Debug)]
pub struct LimitArgs {
    /// Bytes that the store may hold, history included, before it refuses to grow; 0 is 2 GiB, -1 is no limit
    #[arg(long, value_name = "BYTES", default_value_t = 0, allow_negative_numbers = true)]
    pub quota_backend_bytes: i64,
    /// The largest request in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 1536 << 10)]
    pub max_request_bytes: usize,
    /// The most operations in a transaction
    #[arg(long, value_name = "NUMBER", default_value_t = 128)]
    pub max_txn_ops: usize,
    /// What --auto-compaction-retention counts: `periodic` or `revision`
    #[arg(long, value_name = "MODE", default_value = "periodic")]
    pub auto_compaction_mode: String,
    /// How much history stays: hours, a duration such as 30m, or revisions; 0 keeps it until somebody compacts
    #[arg(long, value_name = "AMOUNT", default_value = "0")]
    pub auto_compaction_retention: String,
    /// How often a watch that asks for progress hears that nothing happened
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = apiserver::parse_duration)]
    pub watch_progress_notify_interval: Duration,
}

/// The member among others.
#[derive(Args, Clone, Debug)]
pub struct MemberArgs {
    /// Where to listen to other members [default: there are none]
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub listen_peer_urls: Vec<String>,
    /// Where other members are told to find this one [default: where it listens to them]
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub initial_advertise_peer_urls: Vec<String>,
    /// All members of a new cluster: NAME=URL, comma separated [default: this one]
    #[arg(long, value_name = "MEMBERS", value_delimiter = ',')]
    pub initial_cluster: Vec<String>,
    /// Whether the cluster is `new` or `existing`
    #[arg(long, value_name = "STATE", default_value = "new")]
    pub initial_cluster_state: String,
    /// What tells this cluster from others that begin alike
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// Milliseconds between two signs of life of the leader
    #[arg(long, value_name = "MS", default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Milliseconds without one after which another member stands for election
    #[arg(long, value_name = "MS", default_value_t = 600)]
    pub election_timeout: u64,
    /// The most members that learn and do not vote yet
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub max_learners: usize,
    /// Refuse changes of members that could cost the quorum
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = true,
        action = clap::ArgAction::Set)]
    pub strict_reconfig_check: bool,
    /// The certificate that members show each other
    #[arg(long, value_name = "FILE", requires = "peer_key_file")]
    pub peer_cert_file: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "peer_cert_file")]
    pub peer_key_file: Option<PathBuf>,
    /// The authority that signs the members' certificates
    #[arg(long, value_name = "FILE", requires = "peer_cert_file")]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Members must show a certificate
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false,
        action = clap::ArgAction::Set)]
    pub peer_client_cert_auth: bool,
    /// Common names that members' certificates may have [default: any]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub peer_cert_allowed_cn: Vec<String>,
    /// Host names of which a member's certificate must have one [default: any]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub peer_cert_allowed_hostname: Vec<String>,
}

/// Snapshots that are saved by themselves. The names are k3s'.
#[derive(Args, Clone, Debug)]
pub struct ScheduleArgs {
    /// When to save a snapshot of the store, in UTC: `0 */12 * * *`, `@daily`, `@every 6h` [default: never]
    #[arg(long, value_name = "CRON")]
    pub etcd_snapshot_schedule_cron: Option<String>,
    /// How many of them stay
    #[arg(long, value_name = "NUMBER", default_value_t = 5)]
    pub etcd_snapshot_retention: usize,
    /// Where they are saved [default: `saved` in the data directory]
    #[arg(long, value_name = "DIR")]
    pub etcd_snapshot_dir: Option<PathBuf>,
}
