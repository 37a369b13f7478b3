//! Lets cluster traffic through firewalld with policies. Since version 2.2 no other program may change its table.
//!
//! firewalld cannot create policies at run time, so they are permanent configuration, which also survives its reloads.
//! Their priority puts them after the zones' rules and other policies, and before the zones' default.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fs, io};

use anyhow::{Context, Result};
use nft::Ip;
use util::file::{Durability, Replace, Temporary};

use super::model::Table;
use super::{Config, Ranges, default_zone, program};
use crate::config::table_name;
use crate::node::link_name;

pub const CONFIG_DIR: &str = "/etc/firewalld";
pub const PROGRAM: &str = "firewall-cmd";
pub const HEADER: &str = "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n";
const DESCRIPTION: &str =
    "<description>Kubernetes cluster traffic. Written by cox, removed by cox reset.</description>";
const PRIORITY: i32 = 32_000;
/// Before the zones. Not -1, the default for users' policies: firewalld 2 misorders its rules if two have one priority.
const PODS_PRIORITY: i32 = -2;

/// The names of a cluster's objects. A policy's name may have 18 characters.
struct Names {
    forward: String,
    input: String,
    pods: String,
    nodes: String,
    nodes6: String,
    members: String,
    members6: String,
}

impl Names {
    fn of(cluster_id: &str) -> Self {
        let name = |suffix| format!("{}-{suffix}", table_name(cluster_id));
        Self {
            forward: name("fwd"),
            input: name("in"),
            pods: name("pods"),
            nodes: name("nodes"),
            nodes6: name("nodes6"),
            members: name("members"),
            members6: name("members6"),
        }
    }

    fn ipset(&self, ranges: Ranges) -> &str {
        if ranges.ip() == Ip::V4 { &self.nodes } else { &self.nodes6 }
    }

    /// The ipset of nodes and Pods. Version 0.3.0 removes that of nodes, which would break a policy that names it.
    fn members(&self, ranges: Ranges) -> &str {
        if ranges.ip() == Ip::V4 { &self.members } else { &self.members6 }
    }

    /// The ipsets come first, because firewalld must never find a policy without them.
    fn files(&self) -> impl Iterator<Item = PathBuf> {
        let ipsets = [&self.nodes, &self.nodes6, &self.members, &self.members6].map(|name| ipset_file(name));
        ipsets.into_iter().chain([&self.forward, &self.input, &self.pods].map(|name| policy_path(name)))
    }
}

fn ipset_file(name: &str) -> PathBuf {
    Path::new(CONFIG_DIR).join(format!("ipsets/{name}.xml"))
}

fn policy_path(name: &str) -> PathBuf {
    Path::new(CONFIG_DIR).join(format!("policies/{name}.xml"))
}

/// An ipset that holds the nodes' addresses.
struct NodeSet<'a> {
    name: &'a str,
    ranges: Ranges,
    has_pods: bool,
}

impl NodeSet<'_> {
    fn entries(&self, nodes: Option<&BTreeSet<IpAddr>>) -> BTreeSet<IpAddr> {
        nodes.into_iter().flatten().copied().filter(|ip| self.ranges.is_version_of(*ip)).collect()
    }

    fn text(&self, nodes: Option<&BTreeSet<IpAddr>>) -> String {
        let pods = self.has_pods.then(|| self.ranges.pods.to_string());
        let entries = self.entries(nodes).into_iter().map(|node| node.to_string()).chain(pods);
        let entries: String = entries.map(|entry| format!("  <entry>{entry}</entry>\n")).collect();
        let (kind, family) = (if self.has_pods { "net" } else { "ip" }, set_family(self.ranges.ip()));
        format!("{HEADER}<ipset type=\"hash:{kind}\">\n  {DESCRIPTION}\n{family}{entries}</ipset>\n")
    }
}

/// Whether firewalld's table has the cluster's policies.
pub fn has_policies(table: &Table, cluster_id: &str) -> bool {
    let Names { forward, input, pods, .. } = Names::of(cluster_id);
    let mut policies = [forward, input].into_iter().chain(default_zone::blocking(table).map(|_| pods));
    policies.all(|policy| table.chains.keys().any(|chain| chain.ends_with(&policy)))
}

/// Whether firewalld has the table with which it drops new connections during a reload.
pub fn is_reloading() -> bool {
    let table = nft::Table::new(nft::Family::Inet, "firewalld_policy_drop");
    nft::Connection::open().and_then(|mut conn| conn.has_table(&table)).unwrap_or(false)
}

/// What this process has done to firewalld.
#[derive(Default)]
pub struct Firewalld {
    /// A reload causes notifications, so it must not be repeated if it did not help.
    has_reloaded: bool,
    /// The files are newer than what firewalld has loaded.
    needs_reload: bool,
    /// The entries of the runtime ipset.
    nodes: Option<BTreeSet<IpAddr>>,
}

impl Firewalld {
    /// Brings the policies up to date. Without `nodes`, the saved ones stay. Returns whether it reloaded firewalld.
    pub fn install(&mut self, config: &Config, table: &Table, nodes: Option<&BTreeSet<IpAddr>>) -> Result<bool> {
        let names = Names::of(&config.cluster_id);
        let nodes_only = |it: &Ranges| NodeSet { name: names.ipset(*it), ranges: *it, has_pods: false };
        let mut sets: Vec<NodeSet<'_>> = config.ranges.iter().map(nodes_only).collect();
        let mut policies = vec![
            (policy_path(&names.forward), forward_policy(config, &names)),
            (policy_path(&names.input), input_policy(config, &names)),
        ];
        if let Some(zone) = default_zone::blocking(table) {
            let members = |it: &Ranges| NodeSet { name: names.members(*it), ranges: *it, has_pods: true };
            sets.extend(config.ranges.iter().map(members));
            policies.push((policy_path(&names.pods), pods_policy(config, &names, zone)));
        }
        let has_file = sets.iter().map(|set| util::fs::exists(ipset_file(set.name)));
        let has_file = has_file.collect::<io::Result<Vec<bool>>>()?;
        let is_saved = !has_file.contains(&false) && policies.iter().all(|(file, text)| has_text(file, text));
        let is_loaded = has_policies(table, &config.cluster_id);
        let reloads = self.needs_reload || !is_saved || (!is_loaded && !self.has_reloaded);
        if reloads {
            program::run(PROGRAM, &["--state"])?;
            self.needs_reload = true;
        }
        for (set, _) in sets.iter().zip(has_file).filter(|(_, has_file)| nodes.is_some() || !has_file) {
            save(&ipset_file(set.name), &set.text(nodes))?;
        }
        if reloads {
            policies.iter().try_for_each(|(file, text)| save(file, text))?;
            tracing::info!("reloading firewalld to add the policies {}-*", table_name(&config.cluster_id));
            program::run(PROGRAM, &["--reload"])?;
            *self = Self { has_reloaded: true, needs_reload: false, nodes: nodes.cloned() };
        } else if let Some(nodes) = nodes.filter(|nodes| is_loaded && self.nodes.as_ref() != Some(*nodes)) {
            sets.iter().try_for_each(|set| update_runtime_set(set.name, &set.entries(Some(nodes))))?;
            self.nodes = Some(nodes.clone());
        }
        if is_loaded && !reloads {
            default_zone::add_links(table, &[&link_name(&config.cluster_id, "+")])?;
        }
        Ok(reloads)
    }
}

/// Makes `desired` the entries of a runtime ipset.
pub fn update_runtime_set<T: Clone + Display + FromStr + Ord>(name: &str, desired: &BTreeSet<T>) -> Result<()> {
    let ipset = format!("--ipset={name}");
    let entries = program::run(PROGRAM, &[&ipset, "--get-entries"])?;
    let current: BTreeSet<T> = entries.split_whitespace().filter_map(|entry| entry.parse().ok()).collect();
    for (flag, addresses) in [("--remove-entry", &current - desired), ("--add-entry", desired - &current)] {
        let flags: Vec<String> = addresses.iter().map(|address| format!("{flag}={address}")).collect();
        if !flags.is_empty() {
            program::run(PROGRAM, &[&ipset].into_iter().chain(&flags).map(String::as_str).collect::<Vec<_>>())?;
        }
    }
    Ok(())
}

/// Removes the cluster's policies. `table` is firewalld's, if it is running.
pub fn uninstall(cluster_id: &str, table: Option<&Table>) -> Result<()> {
    remove_files(Names::of(cluster_id).files(), table.is_some_and(|table| has_policies(table, cluster_id)))
}

/// Removes configuration files, the last one first, and reloads firewalld if it may have loaded them.
pub fn remove_files(files: impl IntoIterator<Item = PathBuf>, is_loaded: bool) -> Result<()> {
    let mut saved = Vec::new();
    for file in files {
        match util::fs::exists(&file) {
            // Only root can look into firewalld's directory, and only root can have written there.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            exists => saved.extend(exists?.then_some(file)),
        }
    }
    for file in saved.iter().rev() {
        fs::remove_file(file).with_context(|| format!("remove {}", file.display()))?;
    }
    // A reload that is under way may have read the files, and its table may not exist yet.
    let may_be_loaded = !saved.is_empty() || is_loaded;
    if may_be_loaded && program::run(PROGRAM, &["--state"]).is_ok() {
        program::run(PROGRAM, &["--reload"])?;
    }
    Ok(())
}

pub fn has_text(file: &Path, text: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|saved| saved == text)
}

/// firewalld does not start with a truncated file, and reads only those that end in `.xml`.
pub fn save(file: &Path, text: &str) -> Result<()> {
    if has_text(file, text) {
        return Ok(());
    }
    let write = || -> io::Result<()> {
        let draft = file.with_extension("tmp");
        file.parent().map_or(Ok(()), util::fs::create_dir_all)?;
        Replace::with_umask(Temporary::Reused(draft), Durability::File).write(file, text.as_bytes())
    };
    write().with_context(|| format!("write {}", file.display()))
}

/// The line of an ipset's file that gives its IP version.
pub fn set_family(ip: Ip) -> &'static str {
    if ip == Ip::V4 { "" } else { "  <option name=\"family\" value=\"inet6\"/>\n" }
}

/// The parts of rich rules that name the cluster's addresses.
struct Addresses {
    of_pods: String,
    of_nodes: String,
    to_pods: String,
}

impl Addresses {
    fn of(ranges: Ranges, names: &Names) -> Self {
        Self {
            of_pods: format!("<source address=\"{}\"/>", ranges.pods),
            of_nodes: format!("<source ipset=\"{}\"/>", names.ipset(ranges)),
            to_pods: format!("<destination address=\"{}\"/>", ranges.pods),
        }
    }
}

/// firewalld itself accepts responses, and the connections to Services and host ports that `gate` does not drop.
fn forward_policy(config: &Config, names: &Names) -> String {
    policy(config, "ANY", &|ranges| {
        let Addresses { of_pods, of_nodes, to_pods } = Addresses::of(ranges, names);
        vec![of_pods, format!("{of_nodes}{to_pods}")]
    })
}

/// Once the Pods' links are in `zone`, it may forward anyone's packets to them. This policy comes before it.
fn pods_policy(config: &Config, names: &Names, zone: &str) -> String {
    let rule = |ranges: &Ranges| {
        let (family, to_pods) = (family(ranges.ip()), Addresses::of(*ranges, names).to_pods);
        let of_others = format!("<source ipset=\"{}\" invert=\"True\"/>", names.members(*ranges));
        format!("  <rule family=\"{family}\">{of_others}{to_pods}<reject/></rule>\n")
    };
    let rules: String = config.ranges.iter().map(rule).collect();
    policy_file(DESCRIPTION, PODS_PRIORITY, zone, "ANY", &rules)
}

fn input_policy(config: &Config, names: &Names) -> String {
    policy(config, "HOST", &|ranges| input_rules(config, Addresses::of(ranges, names)))
}

fn input_rules(config: &Config, Addresses { of_pods, of_nodes, to_pods }: Addresses) -> Vec<String> {
    let port = |protocol: &str, port: u16| format!("<port port=\"{port}\" protocol=\"{protocol}\"/>");
    let mut rules: Vec<String> = config.ports_for_pods().map(|it| format!("{of_pods}{}", port("tcp", it))).collect();
    for source in [&of_pods, &of_nodes] {
        let ports = config.gateway_ports().map(|(protocol, number)| port(protocol.name(), number));
        rules.extend(ports.map(|port| format!("{source}{to_pods}{port}")));
    }
    rules
}

fn policy(config: &Config, egress: &str, rules: &dyn Fn(Ranges) -> Vec<String>) -> String {
    let rules: String = config.ranges.iter().map(|ranges| rich_rules(ranges.ip(), &rules(*ranges))).collect();
    policy_file(DESCRIPTION, PRIORITY, "ANY", egress, &rules)
}

/// A policy that forwards the packets of one IP version that the parts of rich rules in `rules` match.
pub fn described_policy(name: &str, ip: Ip, description: &str, rules: &[String]) -> String {
    // A priority of its own, for the reason given at PODS_PRIORITY. The highest is 32,767.
    let offset = name.bytes().fold(0, |hash, byte| (hash * 31 + i32::from(byte)) % 761);
    policy_file(description, PRIORITY + 1 + offset, "ANY", "ANY", &rich_rules(ip, rules))
}

fn family(ip: Ip) -> &'static str {
    if ip == Ip::V4 { "ipv4" } else { "ipv6" }
}

fn rich_rules(ip: Ip, rules: &[String]) -> String {
    let family = family(ip);
    rules.iter().map(|rule| format!("  <rule family=\"{family}\">{rule}<accept/></rule>\n")).collect()
}

fn policy_file(description: &str, priority: i32, ingress: &str, egress: &str, rules: &str) -> String {
    let zones = format!("  <ingress-zone name=\"{ingress}\"/>\n  <egress-zone name=\"{egress}\"/>\n");
    format!("{HEADER}<policy priority=\"{priority}\" target=\"CONTINUE\">\n  {description}\n{zones}{rules}</policy>\n")
}
