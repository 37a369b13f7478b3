//! The rules for settings that need no file, no machine and no component, so that a workstation can check them too.
//!
//! `startup::validate` checks these and all others.

use anyhow::{Context as _, Result, bail};
use clap::{ArgMatches, FromArgMatches as _};
use component_flags::pod_network;
use http::uri::Authority;

use crate::args::modes::{AgentArgs, UpArgs};
use crate::args::node::NodeArgs;
use crate::mode::Mode;
use crate::network::DEFAULT_HTTPS_PORT;

/// Checks the parsed settings of the command `mode`. An agent's `--server` may be empty, if it is not known yet.
pub fn check(mode: Mode, matches: &ArgMatches) -> Result<()> {
    let (node, start) = if mode == Mode::Agent {
        let args = AgentArgs::from_arg_matches(matches)?;
        if !args.server.is_empty() {
            authority(&args.server)?;
        }
        (args.node, args.start)
    } else {
        let args = UpArgs::from_arg_matches(matches)?;
        args.store.timing()?;
        args.backups.check()?;
        args.snapshots.cron()?;
        (args.node, args.start)
    };
    node.node_name.as_deref().map_or(Ok(()), check_node_name)?;
    pod_network_mode(&node)?;
    start.node_metadata(mode).map(drop)
}

/// Fails unless a Node can have this name.
pub fn check_node_name(name: &str) -> Result<()> {
    match api::names::dns1123_subdomain(name).first() {
        Some(problem) => bail!("invalid node name {name:?}: {problem}\nhint: set another with --node-name"),
        None => Ok(()),
    }
}

/// The mode of the built-in Pod network. It counts only if the cluster turns out to have no plugin.
pub fn pod_network_mode(args: &NodeArgs) -> Result<pod_network::Mode> {
    let mode = args.pod_network.filter(|mode| *mode != pod_network::Mode::Cni).unwrap_or_default();
    if !args.without_pod_network {
        return Ok(mode);
    }
    if mode != pod_network::Mode::Auto || args.tunnel_external_ip {
        bail!(
            "--pod-network and --tunnel-external-ip cannot be combined with --without-pod-network\n\
             hint: remove one of them; `cox settings` shows remembered values"
        );
    }
    // There is no tunnel of ours to leave room for.
    Ok(pod_network::Mode::Direct)
}

/// Where the server of a URL is: `HOST:PORT`.
pub fn authority(server: &str) -> Result<Authority> {
    let uri: http::Uri = server.parse().with_context(|| format!("{server:?} is not a valid URL"))?;
    let host = uri.host().with_context(|| format!("{server:?} has no host"))?;
    let text = format!("{host}:{}", uri.port_u16().unwrap_or(DEFAULT_HTTPS_PORT));
    text.parse().with_context(|| format!("{text:?} is not a valid address"))
}
