//! A server's arguments and API settings once it has adopted the cluster's shared settings.

use std::collections::BTreeSet;
use std::ffi::OsString;

use anyhow::{Result, anyhow};
use clap::FromArgMatches as _;
use config::args::modes::UpArgs;
use config::disable::Addon;
use config::mode::Mode;
use config::schema::{self, Schema};
use config::setting::Settings;
use config::shared::local::Local;
use config::shared::plan::Values;
use config::shared::{self, DISABLE, is_cluster_addon, is_shared, own_effective};
use datadir::layout::Layout;

use crate::api_settings::ApiSettings;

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
            config::api_address::check_load_balancer_range(address, args.load_balancer_range.as_deref())?;
        }
        let api = ApiSettings::load(&args.api, Layout::at(&args.dir.data_dir)?.dir(), &args.start.disable)?;
        Ok(Self { values, args, api })
    }

    /// As [`Applied::new`], with the values that the server's copy of the cluster's settings predicts, or else its own.
    pub fn predicted(layout: &Layout, args: &UpArgs, settings: &Settings) -> Result<Self> {
        let predicted = Local::read(layout)?.map(|local| local.predict(&shared::own_values(settings), ""));
        let adopted = predicted.and_then(|cluster| Self::new(args, settings, shared::effective(&cluster)).ok());
        adopted.map_or_else(|| Self::new(args, settings, own_effective(settings)), Ok)
    }

    /// Whether the cluster has `--pod-network cni`.
    pub fn has_network_plugin(&self) -> bool {
        shared::has_network_plugin(&self.values)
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
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;

    use config::shared::plan::{Baseline, ClusterSettings, Plan};
    use config::shared::{effective, own_values};

    use super::*;

    fn server(line: &str) -> (UpArgs, Settings) {
        let (schema, words) = (Schema::of(Mode::Up), line.split_whitespace().map(OsString::from).collect::<Vec<_>>());
        let args = UpArgs::from_arg_matches(&schema.parse(&words).unwrap()).unwrap();
        (args, schema.flags(&words, Path::new("/")).unwrap())
    }

    /// The settings of a cluster whose first server, `a`, has these flags.
    fn cluster(line: &str) -> ClusterSettings {
        let empty = ClusterSettings::default();
        Plan::new(&own_values(&server(line).1), &Baseline::default(), &empty).apply(&empty, "a")
    }

    #[test]
    fn a_server_takes_the_clusters_values_and_keeps_those_of_its_node() {
        let cluster =
            cluster("--load-balancer-range=192.0.2.0/28 --disable=traefik,network-policy --controllers=-job,*");
        let (args, settings) = server("--disable=proxy,dns --terminated-pod-gc-threshold=3 --tls-san=b.example");
        let applied = Applied::new(&args, &settings, effective(&cluster)).unwrap();
        assert_eq!(applied.disabled(), [Addon::Proxy, Addon::Ingress]);
        assert_eq!(applied.args.load_balancer_range.as_deref(), Some("192.0.2.0/28"));
        assert!(applied.args.controllers.selection().disabled().eq(["job-controller"]));
        assert_eq!(applied.args.controllers.terminated_pod_gc_threshold, None);
        assert_eq!(applied.args.network.listen.tls_san, ["b.example"]);

        let of_newer_version = [(DISABLE.to_owned(), vec!["mesh".to_owned()])].into();
        let error = Applied::new(&args, &settings, of_newer_version).err().unwrap().to_string();
        assert!(error.contains("mesh"), "{error}");
    }

    #[test]
    fn a_server_that_cannot_use_one_value_still_follows_the_others() {
        let oidc = "--oidc-issuer-url=https://id.example --oidc-client-id=cox";
        let (args, settings) = server("--audit --audit-log-maxage=3 --terminated-pod-gc-threshold=3");
        // The server's audit log needs --audit, which the cluster lacks.
        let wanted = effective(&cluster(&format!("--load-balancer-range=192.0.2.0/28 {oidc}")));
        assert!(Applied::new(&args, &settings, wanted.clone()).is_err());
        let values = usable(&args, &settings, &own_effective(&settings), &wanted);
        assert!(values.keys().eq(["audit", "load-balancer-range", "oidc-client-id", "oidc-issuer-url"]), "{values:?}");
        assert_eq!(usable(&args, &settings, &values, &wanted), values);

        let mut wanted = effective(&cluster(&format!("--audit {oidc}")));
        wanted.insert("oidc-required-claim".to_owned(), vec!["invalid".to_owned()]);
        assert!(usable(&args, &settings, &own_effective(&settings), &wanted).keys().eq(["audit"]));
    }
}
