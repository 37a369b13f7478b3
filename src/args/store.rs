//! The flags of `cox store`, which are etcd's. Those of etcd's that are not here are in `commands/store/foreign.rs`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use config::args::boolean::Boolean;
use config::args::schedules::ScheduleArgs;
use config::args::time;
use datadir::layout;
use store_etcd::server::auth;

const CLIENT: &str = "Client options";
const LIMITS: &str = "Limit and compaction options";
const MEMBERS: &str = "Membership options";

/// The store alone.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct StoreArgs {
    #[command(subcommand)]
    pub action: Option<StoreAction>,
    /// Name of this member
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub name: String,
    /// Directory for the datastore's data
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
    /// Drop all other members and start a one-member cluster from this member's data. Remove the flag after that start
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false,
        value_name = "BOOL", value_parser = Boolean, action = clap::ArgAction::Set)]
    pub force_new_cluster: bool,
    /// Amount to add to the revision after --force-new-cluster, so that no revision is reused. Earlier history is
    /// compacted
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
    /// Turn a surviving member into a one-member cluster after quorum is lost
    Recover(RecoverArgs),
    /// Promote a learner and remove a voting member in one step (joint consensus)
    Replace(ReplaceArgs),
}

#[derive(Args, Clone, Debug)]
pub struct ReplaceArgs {
    /// ID of the member to remove, as shown by `etcdctl member list`
    #[arg(value_parser = member_id)]
    pub old: u64,
    /// ID of the learner to promote
    #[arg(value_parser = member_id)]
    pub new: u64,
    /// Client URLs of the cluster's members, comma-separated
    #[arg(long, value_name = "URLS", value_delimiter = ',', default_value = "http://127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    #[command(flatten)]
    pub tls: ClientTlsArgs,
    /// No effect: the members are reached through --endpoints
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

fn member_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|error| format!("expected a hexadecimal member ID: {error}"))
}

/// How a command speaks to a store. The names are etcdctl's.
#[derive(Args, Clone, Debug)]
pub struct ClientTlsArgs {
    /// CA certificate for verifying the endpoints
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    pub cacert: Option<PathBuf>,
    /// Client certificate for connecting to the endpoints
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Private key for --cert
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
    /// Drop all other members. Writes that only they received are lost
    #[arg(long, required = true)]
    pub force_new_cluster: bool,
    /// Data directory of the stopped member, or of a stopped `cox up` or `cox server`
    #[arg(long, value_name = "DIR", default_value = layout::DEFAULT_STORE)]
    pub data_dir: PathBuf,
    /// Amount to add to the revision, so that no revision is reused. Earlier history is compacted
    #[arg(long, value_name = "NUMBER", default_value_t = SKIPPED, value_parser = skipped())]
    pub bump_revision: i64,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// How clients, and those who watch it, reach the member.
#[derive(Args, Clone, Debug)]
pub struct ClientArgs {
    /// URLs to listen on for clients, comma-separated. Plain HTTP is allowed only on loopback addresses
    #[arg(long, value_name = "URLS", value_delimiter = ',', default_value = "http://localhost:2379",
        help_heading = CLIENT)]
    pub listen_client_urls: Vec<String>,
    /// Client URLs to advertise for this member [default: same as --listen-client-urls]
    #[arg(long, value_name = "URLS", value_delimiter = ',', help_heading = CLIENT)]
    pub advertise_client_urls: Vec<String>,
    /// Additional URLs that serve /metrics and the health endpoints
    #[arg(long, value_name = "URLS", value_delimiter = ',', help_heading = CLIENT)]
    pub listen_metrics_urls: Vec<String>,
    /// Level of detail in /metrics: `basic`, or `extensive` to add the latency of each gRPC method
    #[arg(long, value_name = "LEVEL", default_value = "basic", help_heading = CLIENT)]
    pub metrics: Metrics,
    /// Server certificate for HTTPS client URLs
    #[arg(long, value_name = "FILE", requires = "key_file", help_heading = CLIENT)]
    pub cert_file: Option<PathBuf>,
    /// Private key for --cert-file
    #[arg(long, value_name = "FILE", requires = "cert_file", help_heading = CLIENT)]
    pub key_file: Option<PathBuf>,
    /// CA certificate for verifying clients. Setting it makes client certificates required
    #[arg(long, value_name = "FILE", requires = "cert_file", help_heading = CLIENT)]
    pub trusted_ca_file: Option<PathBuf>,
    /// Authenticate clients by a certificate that --trusted-ca-file signed
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false,
        value_name = "BOOL", value_parser = Boolean, action = clap::ArgAction::Set, help_heading = CLIENT)]
    pub client_cert_auth: bool,
    /// Type of token issued after password authentication: `simple`, or
    /// `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`
    #[arg(long, value_name = "KIND", default_value = "simple", help_heading = CLIENT)]
    pub auth_token: String,
    /// Seconds that a simple token stays valid after its last use
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = time::seconds::<u64>,
        help_heading = CLIENT)]
    pub auth_token_ttl: u64,
    /// Cost factor for hashing passwords with bcrypt, from 4 to 31
    #[arg(long, value_name = "NUMBER", default_value_t = 10, value_parser = clap::value_parser!(u32).range(4..=31),
        help_heading = CLIENT)]
    pub bcrypt_cost: u32,
    /// TLS 1.2 cipher suites, comma-separated. TLS 1.3 suites are always enabled [default: all secure suites]
    #[arg(long, value_name = "SUITES", value_delimiter = ',', help_heading = CLIENT)]
    pub cipher_suites: Vec<String>,
    /// Minimum TLS version: TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", default_value = "TLS1.2", help_heading = CLIENT)]
    pub tls_min_version: String,
    /// Maximum TLS version [default: the newest supported]
    #[arg(long, value_name = "VERSION", default_value = "", hide_default_value = true, help_heading = CLIENT)]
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
    /// Storage quota in bytes, including history; 0 means 2 GiB and -1 means no limit
    #[arg(long, value_name = "BYTES", default_value_t = 0, allow_negative_numbers = true, help_heading = LIMITS)]
    pub quota_backend_bytes: i64,
    /// Maximum request size in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 1536 << 10, help_heading = LIMITS)]
    pub max_request_bytes: usize,
    /// Maximum number of operations in a transaction
    #[arg(long, value_name = "NUMBER", default_value_t = 128, help_heading = LIMITS)]
    pub max_txn_ops: usize,
    /// How to interpret --auto-compaction-retention: `periodic` or `revision`
    #[arg(long, value_name = "MODE", default_value = "periodic", help_heading = LIMITS)]
    pub auto_compaction_mode: String,
    /// History to keep: hours, a duration such as 30m, or a number of revisions; 0 disables automatic compaction
    #[arg(long, value_name = "AMOUNT", default_value = "0", help_heading = LIMITS)]
    pub auto_compaction_retention: String,
    /// Interval between progress notifications on idle watches that request them
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = util::duration::parse_flag,
        help_heading = LIMITS)]
    pub watch_progress_notify_interval: Duration,
}

/// The member among others.
#[derive(Args, Clone, Debug)]
pub struct MemberArgs {
    /// URLs to listen on for other members, comma-separated [default: none, a single-member cluster]
    #[arg(long, value_name = "URLS", value_delimiter = ',', help_heading = MEMBERS)]
    pub listen_peer_urls: Vec<String>,
    /// Peer URLs to advertise for this member [default: same as --listen-peer-urls]
    #[arg(long, value_name = "URLS", value_delimiter = ',', help_heading = MEMBERS)]
    pub initial_advertise_peer_urls: Vec<String>,
    /// All members of a new cluster as NAME=URL, comma-separated [default: only this member]
    #[arg(long, value_name = "MEMBERS", value_delimiter = ',', help_heading = MEMBERS)]
    pub initial_cluster: Vec<String>,
    /// `new` to bootstrap a cluster, or `existing` to join one
    #[arg(long, value_name = "STATE", default_value = "new", help_heading = MEMBERS)]
    pub initial_cluster_state: String,
    /// Token that distinguishes this cluster from others with the same initial members
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster", help_heading = MEMBERS)]
    pub initial_cluster_token: String,
    /// Time between heartbeats from the leader: milliseconds, or a duration such as `0.5s`
    #[arg(long, value_name = "MS", default_value_t = 100, value_parser = time::milliseconds, help_heading = MEMBERS)]
    pub heartbeat_interval: u64,
    /// Time without a heartbeat before a follower starts an election: milliseconds, or a duration such as `5s`
    #[arg(long, value_name = "MS", default_value_t = 600, value_parser = time::milliseconds, help_heading = MEMBERS)]
    pub election_timeout: u64,
    /// Maximum number of learners (non-voting members)
    #[arg(long, value_name = "NUMBER", default_value_t = 1, help_heading = MEMBERS)]
    pub max_learners: usize,
    /// Reject membership changes that could cause a loss of quorum
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = true,
        value_name = "BOOL", value_parser = Boolean, action = clap::ArgAction::Set, help_heading = MEMBERS)]
    pub strict_reconfig_check: bool,
    /// Certificate for connections between members
    #[arg(long, value_name = "FILE", requires = "peer_key_file", help_heading = MEMBERS)]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key for --peer-cert-file
    #[arg(long, value_name = "FILE", requires = "peer_cert_file", help_heading = MEMBERS)]
    pub peer_key_file: Option<PathBuf>,
    /// CA certificate for verifying other members
    #[arg(long, value_name = "FILE", requires = "peer_cert_file", help_heading = MEMBERS)]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require a client certificate from other members
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false,
        value_name = "BOOL", value_parser = Boolean, action = clap::ArgAction::Set, help_heading = MEMBERS)]
    pub peer_client_cert_auth: bool,
    /// Common names allowed in member certificates, comma-separated [default: any]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = MEMBERS)]
    pub peer_cert_allowed_cn: Vec<String>,
    /// Host names of which a member certificate must have one, comma-separated [default: any]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = MEMBERS)]
    pub peer_cert_allowed_hostname: Vec<String>,
}
