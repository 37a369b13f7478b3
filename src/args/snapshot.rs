//! The flags of `cox snapshot`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use config::args::common::OutputArgs;
use datadir::layout;

#[derive(Args)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    pub action: SnapshotAction,
}

#[derive(Subcommand, Clone, Debug)]
pub enum SnapshotAction {
    /// Save a snapshot of a running or stopped datastore, in etcd's format
    ///
    /// A snapshot lacks the cluster's keys, without which its Secrets cannot be read, and its configuration and
    /// volumes. To back up a cluster, use `cox backup save`.
    Save {
        /// File to write the snapshot to
        file: PathBuf,
        #[command(flatten)]
        source: SourceArgs,
    },
    /// Verify the checksums and contents of snapshot files
    Verify {
        /// Snapshot files to verify
        #[arg(required = true)]
        files: Vec<PathBuf>,
        #[command(flatten)]
        dir: SavedDir,
    },
    /// Verify a snapshot and print its revision and its number of keys and leases
    Status {
        #[command(flatten)]
        file: SavedFile,
        #[command(flatten)]
        dir: SavedDir,
        #[command(flatten)]
        format: OutputArgs,
    },
    /// Create a datastore from a snapshot, with all its keys, revisions and leases
    Restore {
        #[command(flatten)]
        file: SavedFile,
        /// Directory for the new datastore
        #[arg(long, value_name = "DIR", default_value = layout::DEFAULT_STORE)]
        data_dir: PathBuf,
        /// Skip this many revisions and drop the history, so that clients which saw later revisions list again
        #[arg(long, value_name = "NUMBER", default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..1 << 53))]
        bump_revision: i64,
        /// Accept the snapshot of another cluster than the one whose keys are in the data directory
        #[arg(long)]
        replace_cluster: bool,
    },
}

/// The store that a snapshot is saved of. The names are etcdctl's.
#[derive(Args, Clone, Debug)]
pub struct SourceArgs {
    /// Directory of the datastore. It can be read while the datastore is running
    #[arg(long, value_name = "DIR", default_value = layout::DEFAULT_STORE)]
    pub data_dir: PathBuf,
    /// URLs of a `cox store` or etcd to fetch the snapshot from instead, comma-separated
    #[arg(long, value_name = "URLS", value_delimiter = ',', conflicts_with = "data_dir")]
    pub endpoints: Vec<String>,
    #[command(flatten)]
    pub tls: super::store::ClientTlsArgs,
}

/// A saved snapshot.
#[derive(Args, Clone, Debug)]
pub struct SavedFile {
    /// Snapshot file from `cox snapshot save` or `etcdctl snapshot save`
    pub file: PathBuf,
    /// Accept a file without a checksum, such as a database copied from an etcd data directory
    #[arg(long)]
    pub skip_hash_check: bool,
}

/// Where scheduled snapshots are.
#[derive(Args, Clone, Debug)]
pub struct SavedDir {
    /// Also look for the file among the scheduled snapshots in this data directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

impl SavedDir {
    /// `file` itself, unless only the data directory has a snapshot of that name.
    pub fn find(&self, file: PathBuf) -> anyhow::Result<PathBuf> {
        Ok(match self.data_dir.as_ref().map(|dir| dir.join(backup::snapshots::FOLDER).join(&file)) {
            Some(scheduled) if !util::fs::exists(&file)? && util::fs::exists(&scheduled)? => scheduled,
            _ => file,
        })
    }
}
