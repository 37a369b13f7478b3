//! The settings that have one value for all servers, but can change: which they are, and how a server applies them.
//!
//! `join::shared_settings` keeps them in the store. The settings that cannot change are in `cluster_record`.

pub mod local;
pub mod plan;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::sync::LazyLock;

use anyhow::{Result, anyhow};
use clap::FromArgMatches as _;
use datadir::layout::Layout;

use self::plan::{ClusterSettings, Values};
use crate::api_settings::ApiSettings;
use crate::args::modes::UpArgs;
use crate::disable::{self, Addon};
use crate::mode::Mode;
use crate::schema::{self, Schema};
use crate::setting::{Settings, Source};

pub const DISABLE: &str = "disable";
/// Settings that decide what the API allows or audits, but name a file, which one server cannot get from another. The
/// cluster records only whether they are set, so that a server that differs is reported.
const FILES: [&str; 9] = [
    "admission-control-config-file",
    "audit-policy-file",
    "audit-webhook-config-file",
    "authentication-config",
    "authentication-token-webhook-config-file",
    "authorization-config",
    "authorization-webhook-config-file",
    "oidc-ca-file",
    "requestheader-client-ca-file",
];
/// The cluster's value of one of [`FILES`].
const FILE: &str = "FILE";

static NAMES: LazyLock<Vec<String>> = LazyLock::new(schema::shared_names);

/// Whether servers adopt the cluster's value.
pub fn is_shared(name: &str) -> bool {
    NAMES.iter().any(|shared| shared == name)
}

/// Whether this value of `--disable` applies to the whole cluster, and not only to the machine that has it.
pub fn is_cluster_addon(name: &str) -> bool {
    !matches!(disable::parse(name), Ok(Addon::History | Addon::NetworkPolicy | Addon::Proxy | Addon::Absent(_)))
}

/// A setting's values as the cluster records them, or `None` if they concern only this machine.
fn own_value(name: &str, values: &[String]) -> Option<Vec<String>> {
    match name {
        _ if FILES.contains(&name) => Some(values.iter().map(|_| FILE.to_owned()).collect()),
        DISABLE if !values.is_empty() => {
            let addons = values.iter().filter(|name| is_cluster_addon(name)).flat_map(|name| disable::parse(name));
            let mut names: Vec<String> = addons.map(|addon| addon.name().to_owned()).collect();
            names.sort_unstable();
            names.dedup();
            (!names.is_empty()).then_some(names)
        }
        _ => is_shared(name).then(|| values.to_vec()),
    }
}

/// The part of a server's own settings that the cluster records.
pub fn own_values(settings: &Settings) -> Values {
    settings.iter().filter_map(|(name, setting)| Some((name.clone(), own_value(name, &setting.values)?))).collect()
}

/// The values that every server runs with. Defaults are left out.
pub fn effective(cluster: &ClusterSettings) -> Values {
    let entries = cluster.entries.iter().filter(|(name, entry)| !entry.values.is_empty() && is_shared(name));
    entries.map(|(name, entry)| (name.clone(), entry.values.clone())).collect()
}

/// The values that a server would run with if it ignored the cluster.
pub fn own_effective(settings: &Settings) -> Values {
    own_values(settings).into_iter().filter(|(name, values)| !values.is_empty() && is_shared(name)).collect()
}

/// A setting for a message, such as `--disable=dns,ingress`.
pub fn describe(name: &str, values: &[String]) -> String {
    if values.is_empty() { format!("the default of --{name}") } else { format!("--{name}={}", values.join(",")) }
}

/// A line for each of the server's own settings that differs from the cluster's.
pub fn conflicts(settings: &Settings, cluster: &ClusterSettings) -> Vec<String> {
    let own = own_values(settings);
    let mut lines = Vec::new();
    for (name, entry) in cluster.entries.iter().filter(|(name, entry)| own.get(*name) != Some(&entry.values)) {
        let server = &entry.server;
        let is_set = own.get(name).is_some_and(|values| !values.is_empty());
        if FILES.contains(&name.as_str()) {
            lines.extend(match (is_set, entry.values.is_empty()) {
                (true, true) => Some(format!("--{name} is set here, but was removed on {server}; remove it here too")),
                (false, false) => Some(format!(
                    "--{name} is set on {server} but not here, so servers handle requests differently; copy the file \
                     and set it here too, or run `cox settings unset {name}` if no server uses it"
                )),
                _ => None,
            });
        } else if let Some((values, setting)) = own.get(name).zip(settings.get(name)) {
            let fix = match &setting.source {
                Source::File { .. } => format!("remove it from {}", setting.source),
                _ => format!("run `cox settings unset {name}`"),
            };
            lines.push(format!(
                "{} has no effect, because the cluster uses {}, as set on {server}; {fix} and restart without it. \
                 Setting it again after that changes it for all servers",
                describe(name, values),
                describe(name, &entry.values),
            ));
        }
    }
    lines
}

/// A server's arguments with certain values for the shared settings.
pub struct Applied {
    pub values: Values,
    pub args: UpArgs,
    pub api: ApiSettings,
}

impl Applied {
    /// `args` were parsed from `settings`, the server's own.
    ///
    /// # Errors
    /// A value is invalid in this version, or contradicts another setting.
    pub fn new(args: &UpArgs, settings: &Settings, values: Values) -> Result<Self> {
        let args = if values == own_effective(settings) { args.clone() } else { replace(args, settings, &values)? };
        if let Some(address) = args.api_address {
            crate::api_address::check_load_balancer_range(address, args.load_balancer_range.as_deref())?;
        }
        let api = ApiSettings::load(&args.api, Layout::at(&args.dir.data_dir)?.dir(), &args.start.disable)?;
        Ok(Self { values, args, api })
    }

    /// The built-in add-ons that do not run on this server.
    pub fn disabled(&self) -> Vec<Addon> {
        self.args.start.disable.clone()
    }
}

/// Returns `current` with as many of the `wanted` values as this server can use, so that one setting that contradicts
/// its own does not keep it from following the others.
pub fn usable(args: &UpArgs, settings: &Settings, current: &Values, wanted: &Values) -> Values {
    let groups: BTreeSet<&str> = current.keys().chain(wanted.keys()).map(|name| group(name)).collect();
    let mut values = current.clone();
    for changed in groups {
        let kept = values.iter().filter(|(name, _)| group(name) != changed);
        let taken = wanted.iter().filter(|(name, _)| group(name) == changed);
        let next: Values = kept.chain(taken).map(|(name, list)| (name.clone(), list.clone())).collect();
        if next != values && Applied::new(args, settings, next.clone()).is_ok() {
            values = next;
        }
    }
    values
}

/// Settings of one group change together: an issuer without its required claims would admit the wrong users.
fn group(name: &str) -> &str {
    ["oidc-", "acme-", "-admission-plugins"].into_iter().find(|part| name.contains(part)).unwrap_or(name)
}

fn replace(args: &UpArgs, settings: &Settings, values: &Values) -> Result<UpArgs> {
    let schema = Schema::of(Mode::Server);
    let mut words: Vec<OsString> = Vec::new();
    for key in schema.keys.iter().filter(|key| !schema::is_secret(&key.name)) {
        let mut list = settings.get(&key.name).map(|setting| setting.values.clone()).unwrap_or_default();
        if is_shared(&key.name) {
            list.retain(|name| key.name == DISABLE && !is_cluster_addon(name));
            list.extend(values.get(&key.name).into_iter().flatten().cloned());
        }
        words.extend(key.arguments(&list).into_iter().map(OsString::from));
    }
    let matches = schema.parse(&words).map_err(|error| anyhow!(schema::summary(&error)))?;
    // The start has completed these three, and they hold no shared setting.
    let (dir, node, etcd) = (args.dir.clone(), args.node.clone(), args.etcd.clone());
    Ok(UpArgs { dir, node, etcd, ..UpArgs::from_arg_matches(&matches)? })
}

#[cfg(test)]
mod tests;
