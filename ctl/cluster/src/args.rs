//! The arguments of `cox status`, `member`, `secrets`, `certificates`, `kubeconfig`, `token` and `settings`.

pub mod access;
pub mod backup;
pub mod certificates;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use config::args::common::{DirArgs, OutputArgs, ReportFormat};

const SECONDS_PER_DAY: u64 = 24 * 3600;
/// No CA lives longer, and adding it to the current time cannot overflow.
const MAX_TTL: Duration = Duration::from_secs(100 * 365 * SECONDS_PER_DAY);
/// The longest user or group name, in bytes.
const MAX_NAME: usize = 253;

/// The arguments of a command that only prints a report.
#[derive(Args, Clone, Debug)]
pub struct ReportArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    pub output: ReportFormat,
}

#[derive(Args, Clone, Debug)]
pub struct StatusArgs {
    #[command(flatten)]
    pub report: ReportArgs,
    /// Exit with code 1 if there is a problem, or if no cluster is running
    #[arg(long)]
    pub check: bool,
}

#[derive(Subcommand, Clone, Debug)]
pub enum MemberAction {
    /// List the servers, with their health and the leader
    #[command(visible_alias = "ls")]
    List(ReportArgs),
    /// Remove a server from the cluster for good, and delete its Node
    ///
    /// It must run on a server that stays. It refuses a removal that would leave the cluster without quorum.
    #[command(visible_alias = "rm")]
    Remove(MemberRemoveArgs),
    /// Join this server to its cluster again, and keep its volumes
    ///
    /// Run it on a server that was removed, or that was away during `cox store recover` or a restore. It stops the
    /// server, sets its outdated store aside, and starts it as a new member. It needs no token, and deletes nothing.
    Rejoin(MemberRejoinArgs),
}

#[derive(Args, Clone, Debug)]
pub struct MemberRejoinArgs {
    /// A running server of the cluster (`https://IP:6443`) [default: the servers that this one knew]
    #[arg(long, value_name = "URL", value_parser = config::args::settings::parse_server)]
    pub server: Option<String>,
    #[command(flatten)]
    pub dir: DirArgs,
}

#[derive(Args, Clone, Debug)]
pub struct MemberRemoveArgs {
    /// The server's name or ID, as `cox member list` shows them
    pub name: String,
    /// Remove the server even if it is running. Its containers keep running until `cox down --pods`
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub dir: DirArgs,
}

#[derive(Subcommand, Clone, Debug)]
pub enum SecretsAction {
    /// Replace the encryption key on all servers, and re-encrypt all Secrets
    ///
    /// Nothing restarts, and Secrets stay readable throughout. All servers must be running. If the command is
    /// interrupted, run it again on any server. Old keys are kept, because older snapshots need them.
    RotateKey(DirArgs),
    /// Show the encryption keys of each server, and how many Secrets each key encrypts
    Status(ReportArgs),
}

#[derive(Subcommand, Clone, Debug)]
pub enum KubeconfigAction {
    /// Create a kubeconfig with a client certificate for a user
    ///
    /// The certificate only proves the user's name and groups. Their permissions come from RBAC bindings. A
    /// certificate works until it expires, or until `cox access revoke` withdraws it.
    Create(KubeconfigCreateArgs),
    /// Add this cluster, or another kubeconfig, to your own kubeconfig
    ///
    /// Existing entries are kept, and a name that is taken gets a suffix. Run it again to refresh a certificate. With
    /// sudo, it updates the kubeconfig of the user who ran sudo.
    Merge(KubeconfigMergeArgs),
    /// Print the administrator's kubeconfig, for use through a container's published port or a tunnel
    ///
    /// It waits for a server that is starting. The output gives full control of the cluster, so keep it private.
    Print(KubeconfigPrintArgs),
}

#[derive(Args, Clone, Debug)]
pub struct KubeconfigPrintArgs {
    /// URL at which you reach the API server [default: the context's; on a server, 127.0.0.1 at its port]
    #[arg(long, value_name = "URL", value_parser = parse_server)]
    pub server: Option<String>,
    #[command(flatten)]
    pub dir: DirArgs,
}

#[derive(Args, Clone, Debug)]
pub struct KubeconfigCreateArgs {
    /// User name, as RBAC bindings refer to it
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub user: String,
    /// Group that the user belongs to (repeatable, or comma-separated)
    #[arg(long, value_name = "GROUP", value_delimiter = ',', value_parser = parse_name)]
    pub group: Vec<String>,
    /// Lifetime of the certificate, such as 30d or 8h
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = parse_ttl)]
    pub ttl: Duration,
    /// URL for the user [default: the context's; on a server, the API address or its own]
    #[arg(long, value_name = "URL", value_parser = parse_server)]
    pub server: Option<String>,
    /// Default namespace of the user's context
    #[arg(short, long, value_name = "NAME", value_parser = parse_namespace)]
    pub namespace: Option<String>,
    /// File to create, with mode 0600 [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Replace the output file if it exists
    #[arg(long, requires = "output")]
    pub force: bool,
    #[command(flatten)]
    pub dir: DirArgs,
}

#[derive(Args, Clone, Debug)]
pub struct KubeconfigMergeArgs {
    /// Kubeconfig whose current context is added [default: this cluster's administrator]
    pub file: Option<PathBuf>,
    /// Kubeconfig to update [default: the first existing file in KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Name for the new context
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub name: Option<String>,
    /// Switch to the context even if another one is current
    #[arg(long)]
    pub use_context: bool,
    /// Key hash of a CA of the same cluster, whose entries are updated in place; for `cox cluster`
    #[arg(long, value_name = "HASH", hide = true, requires = "file")]
    pub former_ca: Vec<String>,
    /// Cluster file to record in the context, for the commands that go over SSH; for `cox cluster`
    #[arg(long, value_name = "FILE", hide = true, requires = "file")]
    pub record_file: Option<PathBuf>,
    // Not `DirArgs`: finding its default can need root, which merging a file does not.
    /// Data directory of the cluster to add [default: as for `cox status`]
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    pub data_dir: Option<PathBuf>,
}

fn parse_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > MAX_NAME {
        return Err(format!("expected 1 to {MAX_NAME} characters"));
    }
    if text != text.trim() || text.contains(char::is_control) {
        return Err("a name cannot contain control characters, or start or end with a space".to_owned());
    }
    Ok(text.to_owned())
}

fn parse_namespace(text: &str) -> Result<String, String> {
    match api::names::dns1123_label(text).first() {
        Some(problem) => Err(problem.to_string()),
        None => Ok(text.to_owned()),
    }
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = util::duration::parse_flag(text).ok();
    let ttl = ttl.filter(|ttl| ttl.as_secs() > 0).ok_or("expected a positive duration such as 30d, 8h or 90m")?;
    Ok(ttl.min(MAX_TTL))
}

fn parse_server(text: &str) -> Result<String, String> {
    let is_valid = |url: http::Uri| {
        let Some(authority) = url.authority().filter(|authority| !authority.host().is_empty()) else { return false };
        let is_host_and_port = authority.as_str() == authority.host() || authority.port_u16().is_some();
        url.scheme_str() == Some("https") && is_host_and_port && url.query().is_none()
    };
    if !text.parse().is_ok_and(is_valid) {
        return Err("expected https://HOST:PORT".to_owned());
    }
    Ok(text.trim_end_matches('/').to_owned())
}

#[derive(Args, Clone, Debug)]
pub struct TokenArgs {
    #[command(subcommand)]
    pub action: TokenAction,
}

#[derive(Subcommand, Clone, Debug)]
pub enum TokenAction {
    /// Create a join token and print it
    #[command(alias = "generate")]
    Create {
        #[command(flatten)]
        dir: DirArgs,
        /// Hours until the token expires, or a duration such as `30m`; 0 means never
        #[arg(long, visible_alias = "ttl", value_name = "HOURS", default_value = "24")]
        #[arg(value_parser = config::args::time::duration_or_hours)]
        ttl_hours: Duration,
        /// Also allow joining as a server. Such a token gives full control of the cluster
        #[arg(long)]
        server: bool,
    },
    /// List join tokens
    List(ReportArgs),
    /// Delete a join token
    Delete {
        /// Token ID: the part of the token before the first dot
        id: String,
        #[command(flatten)]
        dir: DirArgs,
    },
}

#[derive(Args, Clone, Debug)]
pub struct SettingsArgs {
    #[command(subcommand)]
    pub action: Option<SettingsAction>,
    /// Directory for the cluster's data [default: as for `cox up`]
    #[arg(long, value_name = "DIR", global = true)]
    pub data_dir: Option<PathBuf>,
    /// Configuration file [default: as for `cox up`]
    #[arg(long, value_name = "FILE", global = true)]
    pub config: Option<PathBuf>,
    /// Also list the settings that have their default
    #[arg(long)]
    pub all: bool,
    #[command(flatten)]
    pub format: OutputArgs,
}

#[derive(Subcommand, Clone, Debug)]
pub enum SettingsAction {
    /// Forget remembered settings, or the cluster's shared ones, so that the next start uses their defaults
    Unset {
        /// Settings to forget, such as load-balancer-range
        #[arg(value_name = "SETTING", required_unless_present = "all")]
        names: Vec<String>,
        /// Forget all remembered settings
        #[arg(long, conflicts_with = "names")]
        all: bool,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_are_positive_and_may_be_days() {
        assert_eq!(parse_ttl("30d"), Ok(Duration::from_secs(30 * SECONDS_PER_DAY)));
        assert_eq!(parse_ttl("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(parse_ttl("99999999999999999d"), Ok(MAX_TTL));
        for bad in ["", "0", "0d", "-1d", "-5m", "1y", "30", "10ms", "d"] {
            assert!(parse_ttl(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn server_urls_are_https_with_a_valid_port() {
        for good in ["https://k8s.example:6443", "https://10.0.0.1", "https://[fd00::1]:6443"] {
            assert_eq!(parse_server(&format!("{good}/")).as_deref(), Ok(good));
        }
        for bad in ["", "k8s.example:6443", "http://k8s.example", "https://", "https://a:99999", "https://a?b"] {
            assert!(parse_server(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn names_cannot_hide_characters() {
        assert_eq!(parse_name("Jane Doe").as_deref(), Ok("Jane Doe"));
        for bad in ["", " jane", "jane\n", "ja\0ne", &"a".repeat(MAX_NAME + 1)] {
            assert!(parse_name(bad).is_err(), "{bad:?}");
        }
    }
}
