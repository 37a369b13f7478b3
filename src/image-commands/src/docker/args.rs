//! Arguments of `cox docker-env` and `cox docker-engine`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use config::args::common::{DirArgs, OutputArgs, parse_mirror};
use config::registries::Registries;
use util::cidr::Ipv4Net;

#[derive(Args, Clone, Debug)]
pub struct DockerEnvArgs {
    #[command(flatten)]
    pub dir: DirArgs,
    /// Shell to print commands for [default: the calling shell, or $SHELL]
    #[arg(long, value_name = "SHELL")]
    pub shell: Option<Shell>,
    /// Print commands that unset the variables. The engine keeps running
    #[arg(long, short = 'u', conflicts_with = "EngineRegistryArgs")]
    pub unset: bool,
    #[command(flatten)]
    pub registries: EngineRegistryArgs,
}

/// A syntax for setting environment variables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    #[value(aliases = ["bash", "zsh", "dash", "ksh"])]
    Sh,
    Fish,
    #[value(alias = "csh")]
    Tcsh,
    #[value(alias = "pwsh")]
    Powershell,
    /// NAME=VALUE lines, for `env` or an environment file
    None,
}

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct DockerEngineArgs {
    #[command(subcommand)]
    pub action: Option<DockerEngineAction>,
    #[command(flatten)]
    pub dir: DirArgs,
    #[command(flatten)]
    pub registries: EngineRegistryArgs,
    /// Started by cox: the registry flags are complete, and standard output is the pipe to the parent
    #[arg(long, hide = true)]
    pub detached: bool,
}

#[derive(Subcommand, Clone, Debug)]
pub enum DockerEngineAction {
    /// Stop Docker's containers and the engine, and do not start it with the node. No data is removed
    Stop {
        #[command(flatten)]
        dir: DirArgs,
        /// Stop only the engine. Containers keep running, without restart policies, health checks or DNS
        #[arg(long)]
        keep_containers: bool,
    },
    /// Show or set the address ranges from which Docker's networks and builds get their subnets
    Pools {
        /// IPv4 ranges such as `172.16.0.0/16`, in the order of preference
        #[arg(value_name = "CIDR", value_parser = docker_engine::pools::parse)]
        pools: Vec<Ipv4Net>,
        /// Return to the default ranges
        #[arg(long, conflicts_with = "pools")]
        default: bool,
        #[command(flatten)]
        format: OutputArgs,
        #[command(flatten)]
        dir: DirArgs,
    },
}

#[derive(Args, Clone, Debug)]
pub struct EngineRegistryArgs {
    /// Pull from a mirror of a registry, such as `docker.io=http://HOST:PORT` (repeatable) [default: the node's]
    #[arg(long, value_name = "REGISTRY=URL", value_parser = parse_mirror)]
    registry_mirror: Vec<(String, String)>,
    /// File with registry mirrors, credentials and certificates [default: the node's]
    #[arg(long, value_name = "FILE", value_parser = |text: &str| std::path::absolute(text))]
    private_registry: Option<PathBuf>,
    /// Pull only from the mirrors of a registry that has any, never from the registry itself
    #[arg(long)]
    disable_default_registry_endpoint: bool,
}

impl EngineRegistryArgs {
    pub fn given(&self) -> Registries {
        Registries {
            mirrors: self.registry_mirror.clone(),
            file: self.private_registry.clone(),
            mirrors_only: self.disable_default_registry_endpoint,
        }
    }
}
