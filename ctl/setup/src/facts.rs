//! What a host is and has: its system, its `cox`, its configuration and its cluster. Gathering changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::SystemTime;

use anyhow::{Context as _, Result, anyhow};
use base64::Engine as _;
use config::external_etcd::ExternalEtcd;
use config::file::File;
use config::mode::Mode;
use config::network::ClusterNetwork;
use config::record::Record;
use config::shared::local::Local;
use config::shared::plan::Values;
use config::{shared, yaml};
use serde::de::DeserializeOwned;

use crate::applied::{self, Applied};
use crate::hosts::Role;
use crate::ssh::{EXISTS, Ssh, quote};

/// Exists on one host from before a run's first change until the network check has passed.
pub const UNVERIFIED: &str = "/etc/cox/cluster-unverified";

/// Each fact is a line with a name, a tab and a value. The name of a file is its path, and its value is in base64.
const FUNCTIONS: &str = r#"set +e
fact() { printf '%s\t%s\n' "$1" "$2"; }
file() {
    for f; do
        [ -f "$f" ] || { exists "$f" && [ -f "$f" ]; } || continue
        value=$(base64 -w0 <"$f") || exit 1
        fact "$f" "$value"
    done
}
has() { for f; do ! exists "$f" || fact "$f" ""; done; }"#;
const SYSTEM: &str = r#"fact arch "$(uname -m)"
fact hostname "$(uname -n)"
fact boot-id "$(cat /proc/sys/kernel/random/boot_id)"
fact dpkg "$(command -v dpkg)"
fact state "$(systemctl is-active cox.service)"
has /run/systemd/system
start=$(sed -n 's/^ExecStart=\(..*\)/\1/p' /usr/lib/systemd/system/cox.service \
    /usr/local/lib/systemd/system/cox.service /etc/systemd/system/cox.service \
    /etc/systemd/system/cox.service.d/*.conf | tail -n 1)
systemctl is-enabled cox.service >/dev/null && fact service "$start"
for program in "${start%% *}" /usr/local/bin/cox /usr/bin/cox; do
    [ -x "$program" ] && { fact program "$program"; break; }
done
file /etc/cox/config.yaml /etc/cox/config.yaml.d/*.yaml /etc/cox/config.yaml.d/*.yml
fact time "$(date +%s)""#;
/// `identity.json` has a private key, which must stay on the host.
const DATA: &str = r#"for key in nodeName address; do
    exists identity.json || break
    value=$(sed -n 's/.*"'$key'": *"\([^"]*\)".*/\1/p' identity.json) || exit 1
    fact $key "$value"
done
has pki/ca.key pki/kubelet-client.crt store
file pki/ca.crt pki/former-cas.txt servers settings.json shared-settings.json network.json external-etcd.json"#;

#[derive(Clone, Default)]
pub struct Facts {
    /// As `uname -m` prints it.
    pub arch: String,
    pub boot_id: String,
    /// How many seconds the clock is ahead of this machine's.
    pub clock_offset: i64,
    pub has_systemd: bool,
    pub has_dpkg: bool,
    /// The path of the service's `cox`, or else of an installed one.
    pub program: Option<String>,
    /// The command of the service, if it is enabled.
    pub service: Option<Mode>,
    pub is_active: bool,
    /// See [`UNVERIFIED`].
    pub is_unverified: bool,
    pub data_dir: String,
    /// `None` if the data directory belongs to no cluster.
    pub role: Option<Role>,
    /// The name that a cluster has accepted, or else the default one.
    pub node_name: String,
    /// Whether a cluster has accepted the name.
    pub has_identity: bool,
    pub node_ip: Option<IpAddr>,
    /// The CA certificates that it trusts. There are several during a rotation.
    pub authorities: BTreeSet<String>,
    /// The key hashes of those CAs.
    pub ca_hashes: Vec<String>,
    /// The key hashes of the CAs that rotations have replaced.
    pub former_cas: Vec<String>,
    /// The servers that the cluster last listed to this agent.
    pub known_servers: Vec<IpAddr>,
    /// `None` if the host has no readable record.
    pub applied: Option<Applied>,
    /// The configuration files, in the order in which they apply.
    pub files: Vec<File>,
    pub record: Record,
    /// The cluster's shared settings, as this server last ran with them.
    pub shared: Values,
    pub network: Option<ClusterNetwork>,
    pub etcd: Option<ExternalEtcd>,
}

struct Report(BTreeMap<String, String>);

impl Report {
    fn of(ssh: &Ssh, script: &str) -> Result<Self> {
        let output = ssh.run(&format!("{EXISTS}\n{FUNCTIONS}\n{script}")).context("cannot examine the host")?;
        let pairs = output.lines().filter_map(|line| line.split_once('\t'));
        Ok(Self(pairs.map(|(name, value)| (name.to_owned(), util::terminal::escape_line(value).into())).collect()))
    }

    fn has(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    fn text(&self, name: &str) -> Option<String> {
        self.0.get(name).filter(|value| !value.is_empty()).cloned()
    }

    fn file(&self, path: &str) -> Option<String> {
        yaml::decode(&base64::engine::general_purpose::STANDARD.decode(self.0.get(path)?).ok()?)
    }

    fn json<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        let parsed = self.file(path).map(|text| serde_json::from_str(&text)).transpose();
        parsed.map_err(|error| anyhow!("cannot parse line {} of {path} in the data directory", error.line()))
    }

    fn configuration(&self) -> Result<Vec<File>> {
        let parse = |path: &String| {
            let text = self.file(path).with_context(|| format!("{path} is not UTF-8 text"))?;
            let entries = yaml::parse(&text).map_err(|error| anyhow!("{path}:{}: {}", error.line, error.reason))?;
            Ok(File { path: path.into(), entries })
        };
        self.0.keys().filter(|name| name.starts_with(config::file::DEFAULT)).map(parse).collect()
    }
}

impl Facts {
    /// `data_dir` is examined if the host's configuration names none, and the default one has no cluster.
    pub fn gather(ssh: &Ssh, data_dir: Option<&str>) -> Result<Self> {
        let default = datadir::layout::DEFAULT_DIR;
        let default_ca = format!("{default}/pki/ca.crt");
        let system = Report::of(ssh, &format!("has {UNVERIFIED} {default_ca}\nfile {}\n{SYSTEM}", applied::PATH))?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let time: i64 = system.text("time").and_then(|time| time.parse().ok()).context("cannot read the clock")?;
        let files = system.configuration()?;
        let data_dir = match config::data_dir::in_files(&files) {
            Some(dir) => dir.display().to_string(),
            None => data_dir.filter(|_| !system.has(&default_ca)).unwrap_or(default).to_owned(),
        };
        let dir = quote(&data_dir);
        let data = Report::of(ssh, &format!("exists {dir}/. || exit 0\ncd {dir} || exit 1\n{DATA}"))?;
        let service = system.text("service").unwrap_or_default();
        let is_server = data.has("pki/ca.key") && (data.has("store") || data.has("external-etcd.json"));
        let text = |path: &str| data.file(path).unwrap_or_default();
        let bundle: String = text("pki/ca.crt").split_whitespace().collect();
        Ok(Self {
            arch: system.text("arch").unwrap_or_default(),
            boot_id: system.text("boot-id").unwrap_or_default(),
            clock_offset: time.saturating_sub(now),
            has_systemd: system.has("/run/systemd/system"),
            has_dpkg: system.text("dpkg").is_some(),
            program: system.text("program"),
            service: Mode::ALL.into_iter().find(|mode| service.split_whitespace().nth(1) == Some(mode.name())),
            is_active: system.text("state").is_some_and(|state| state == "active"),
            is_unverified: system.has(UNVERIFIED),
            data_dir,
            role: if is_server {
                Some(Role::Server)
            } else {
                data.has("pki/kubelet-client.crt").then_some(Role::Agent)
            },
            node_name: data.text("nodeName").or_else(|| system.text("hostname")).unwrap_or_default().to_lowercase(),
            has_identity: data.text("nodeName").is_some(),
            node_ip: data.text("address").and_then(|address| address.parse().ok()),
            authorities: bundle.split_inclusive("-----ENDCERTIFICATE-----").map(str::to_owned).collect(),
            ca_hashes: trust::certificate::key_hashes(&text("pki/ca.crt")),
            former_cas: text("pki/former-cas.txt").lines().map(str::to_owned).collect(),
            known_servers: text("servers").lines().filter_map(|it| Some(it.parse::<SocketAddr>().ok()?.ip())).collect(),
            applied: system.json(applied::PATH).ok().flatten(),
            files,
            record: data.json(config::record::FILE)?.unwrap_or_default(),
            shared: shared::effective(&data.json::<Local>(shared::local::FILE)?.unwrap_or_default().cluster),
            network: data.json("network.json")?,
            etcd: data.json("external-etcd.json")?,
        })
    }

    /// False if its service is stopped. Without a service, `cox` may have been started by hand.
    pub fn may_run(&self) -> bool {
        self.is_active || self.service.is_none()
    }

    /// Whether both hosts belong to one cluster.
    pub fn shares_cluster_with(&self, other: &Self) -> bool {
        !self.authorities.is_disjoint(&other.authorities)
    }
}
