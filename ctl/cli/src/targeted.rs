//! The commands that mean this machine's cluster or a context's. [`crate::target`] runs them for a context.

use clap::Subcommand;
use ctl_cluster::args::access::AccessAction;
use ctl_cluster::args::backup::BackupArgs;
use ctl_cluster::args::certificates::CertificatesArgs;
use ctl_cluster::args::{MemberAction, SecretsAction, StatusArgs, TokenArgs};
use ctl_images::build::args::BuildArgs;

// A doc comment here would replace the description of the program that flattens it.
#[derive(Subcommand)]
pub enum Targeted {
    /// Show the cluster's state, resource usage and problems
    Status(StatusArgs),
    /// Create, list and delete join tokens
    Token(TokenArgs),
    /// List the servers with their health and the leader, remove one, or rejoin
    #[command(subcommand)]
    Member(MemberAction),
    /// List and revoke the client certificates of users and nodes
    #[command(subcommand)]
    Access(AccessAction),
    /// Rotate or inspect the key that encrypts Secrets at rest
    #[command(subcommand)]
    Secrets(SecretsAction),
    /// List a machine's certificates, or rotate the cluster's CA
    #[command(after_help = "To approve or deny a certificate signing request, use `cox certificate`.")]
    Certificates(CertificatesArgs),
    /// Save, verify, list and restore backups of the cluster
    Backup(Box<BackupArgs>),
    /// Build an image from a Dockerfile, into a node's image store
    ///
    /// Pods can use the image at once. Unchanged steps come from a cache, and independent stages run in parallel. On a
    /// node it needs root, but no Docker, registry or running cluster. For a context, a server builds as with
    /// --isolate, and only an administrator may do that.
    Build(Box<BuildArgs>),
}
