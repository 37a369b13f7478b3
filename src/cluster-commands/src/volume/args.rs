//! The flags of `cox volume`.

use clap::{Args, Subcommand};
use config::args::common::OutputArgs;
use ctl::connection::ClusterArgs;

use crate::args::backup::BackupFile;

#[derive(Args)]
pub struct VolumeArgs {
    #[command(subcommand)]
    pub action: VolumeAction,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Subcommand, Clone, Debug)]
pub enum VolumeAction {
    /// List claims with their node, size and use, and deleted volumes and other data that no claim uses
    #[command(alias = "ls")]
    List {
        /// List the claims of all namespaces
        #[arg(short = 'A', long)]
        all_namespaces: bool,
        #[command(flatten)]
        format: OutputArgs,
    },
    /// Copy a claim's volume to another node while its Pod runs, then stop the Pod and start it there
    ///
    /// The Pod's other local-path volumes move with it. Ctrl-C undoes the move; if the command ends in another way, the
    /// cluster completes it.
    Move {
        /// Name of the PersistentVolumeClaim
        #[arg(value_parser = parse_claim)]
        claim: String,
        /// The node to move it to
        node: String,
    },
    /// Switch a claim whose node is down to its standby copy, and start its Pod there
    ///
    /// What was written after the copy's last update stays on the old node. The Pod's other claims switch with it.
    Failover {
        /// Name of the PersistentVolumeClaim
        #[arg(value_parser = parse_claim)]
        claim: String,
    },
    /// Bring one claim's volume back from a backup, on any node
    ///
    /// The claim's Pod is stopped meanwhile, and the data that is replaced is moved aside. A deleted claim is created
    /// again, and --from restores into a new one. In the place of a backup, name a repository to get the claim's last
    /// snapshot.
    Restore(Box<RestoreArgs>),
    /// Give up a volume whose node is gone, and give its claim an empty one on another node
    Abandon {
        /// Name of the PersistentVolumeClaim
        #[arg(value_parser = parse_claim)]
        claim: String,
        /// The node for the empty volume [default: one that fits the Pod]
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
        /// Confirm that the Pod starts without its data, and that its machine is off
        #[arg(short, long)]
        yes: bool,
    },
    /// Erase the files of deleted volumes now, so that `cox undo` cannot bring them back
    #[command(group = clap::ArgGroup::new("selection").required(true))]
    Erase {
        /// Name of a deleted claim, or of one of its volumes
        #[arg(value_parser = parse_claim, group = "selection")]
        claim: Option<String>,
        /// Erase all deleted volumes of the namespace
        #[arg(long, group = "selection")]
        all: bool,
        /// Erase in all namespaces, also in deleted ones
        #[arg(short = 'A', long)]
        all_namespaces: bool,
    },
}

#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// Name of the PersistentVolumeClaim
    #[arg(value_parser = parse_claim)]
    pub claim: String,
    /// The node to restore it on [default: its own, or if that is down, one that fits the Pod]
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Take the data of this claim of the backup instead
    #[arg(long, value_name = "NAMESPACE/CLAIM")]
    pub from: Option<String>,
    /// With a repository, take the last copy that had ended by this time, such as 14:05, "2026-01-31 14:05" or 2h
    #[arg(long, value_name = "TIME", value_parser = ctl::parse_past_time)]
    pub at: Option<jiff::Timestamp>,
    /// Confirm that the claim's machine is off, if it does not respond
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub backup: BackupFile,
}

fn parse_claim(text: &str) -> Result<String, String> {
    let name = text.strip_prefix("pvc/").unwrap_or(text);
    match api::names::dns1123_subdomain(name).is_empty() {
        true => Ok(name.to_owned()),
        false => Err("expected the name of a claim; select its namespace with -n".to_owned()),
    }
}
