//! The flags of `cox snapshot`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::layout;

#[derive(Args)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    pub action: SnapshotAction,
}

#[derive(Subcommand, Clone, Debug)]
pub enum SnapshotAction {
    /// Save the newest state of a store, running or not, to a file in etcd's format
    Save {
        file: PathBuf,
        #[command(flatten)]
        source: SourceArgs,
    },
    /// Check that saved snapshots are whole: their checksums, and whatever is in them
    Verify {
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Check a snapshot that `etcdctl snapshot save` made, and say what is in it
    Status(SavedFile),
    /// Make a store from a snapshot, with all its keys, revisions and leases
    Restore {
        #[command(flatten)]
        file: SavedFile,
        /// Where the new store keeps its data
        #[arg(long, value_name = "DIR", default_value = layout::DEFAULT_STORE)]
        data_dir: PathBuf,
    },
}

/// The store that a snapshot is saved of. The names are etcdctl's.
#[derive(Args, Clone, Debug)]
pub struct SourceArgs {
    /// Where the store keeps its data; it is read beside the process that has it open
    #[arg(long, value_name = "DIR", default_value = layout::DEFAULT_STORE)]
    pub data_dir: PathBuf,
    /// Ask a store or an etcd instead: scheme://ip:port, comma separated
    #[arg(long, value_name = "URLS", value_delimiter = ',', conflicts_with = "data_dir")]
    pub endpoints: Vec<String>,
    #[command(flatten)]
    pub tls: super::store::ClientTlsArgs,
}

/// A saved snapshot.
#[derive(Args, Clone, Debug)]
pub struct SavedFile {
    pub file: PathBuf,
    /// Take a file without a checksum: a member's own, copied from its data directory
    #[arg(long)]
    pub skip_hash_check: bool,
}
