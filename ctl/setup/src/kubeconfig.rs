//! Merges the administrator's kubeconfig into the user's, with an address that works from this machine.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, anyhow, bail};
use base64::Engine as _;
use config::network::DEFAULT_HTTPS_PORT;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::hosts::Host;
use crate::progress::{say, warn};
use crate::ssh::quote;
use crate::target::with_port;

/// Every server's certificate has this name, so an address outside the certificate can be verified too.
const SERVER_NAME: &str = "kubernetes";
const AUTHORITY: &str = "certificate-authority-data";

pub struct Options<'a> {
    pub file: Option<&'a Path>,
    pub name: Option<&'a str>,
    /// Whether the context becomes the current one even if there is another.
    pub switch: bool,
    /// The context records it, so that other commands find the servers.
    pub cluster_file: &'a Path,
}

#[derive(Deserialize)]
struct Kubeconfig {
    clusters: [Entry; 1],
    users: [Entry; 1],
}

/// The user's kubeconfig.
#[derive(Deserialize)]
struct Existing {
    clusters: Vec<Entry>,
    contexts: Vec<Entry>,
    #[serde(default, rename = "current-context")]
    current_context: Option<String>,
}

#[derive(Deserialize)]
struct Entry {
    name: String,
    #[serde(alias = "cluster", alias = "context", alias = "user")]
    content: Map<String, Value>,
}

impl Entry {
    fn text(&self, field: &str) -> Option<&str> {
        self.content.get(field)?.as_str()
    }
}

#[derive(Clone, Debug, PartialEq)]
struct Address {
    url: String,
    /// The name to verify, if the URL's host is not in the certificate.
    server_name: Option<String>,
}

impl Address {
    /// Whether a client with this address connects to `other`, and accepts its certificate.
    fn reaches(&self, other: &Self) -> bool {
        self.url == other.url && (other.server_name.is_none() || self.server_name == other.server_name)
    }
}

/// An entry for this cluster in the user's kubeconfig.
struct Merged {
    name: String,
    address: Address,
    /// The key hashes of those of its CAs that are, or were, the cluster's.
    cas: Vec<String>,
    /// Whether its context has the file's name. Otherwise that is only the current one.
    is_named: bool,
}

/// The addresses of the API, the most available first.
fn addresses(servers: &[&Host]) -> Vec<Address> {
    let port = servers[0].facts.network.as_ref().map_or(DEFAULT_HTTPS_PORT, |network| network.https_port);
    let certified = |host: String| Address { url: format!("https://{}", with_port(&host, port)), server_name: None };
    let names = |server: &Host| server.facts.record.last_start.get("tls-san").map(|it| it.values.clone());
    let is_common = |name: &String| servers.iter().all(|server| names(server).is_some_and(|all| all.contains(name)));
    let common = names(servers[0]).into_iter().flatten().filter(|name| !name.contains('*') && is_common(name));
    let floating = servers[0].facts.shared.get("api-address").into_iter().flatten().cloned();
    let mut all: Vec<Address> = floating.chain(common).map(certified).collect();
    for server in servers {
        let (host, node_ip) = (server.ssh.host_name(), server.facts.node_ip.map(|ip| ip.to_string()));
        if node_ip.as_ref() != Some(&host) {
            all.push(Address { server_name: Some(SERVER_NAME.to_owned()), ..certified(host) });
        }
        all.extend(node_ip.map(certified));
    }
    all
}

/// This program, even if an upgrade of this machine has replaced its file.
fn cox(words: &[&str], kubeconfig: Option<&Path>) -> Command {
    let mut command = Command::new(util::program::path());
    command.args(words).stdin(Stdio::null());
    if let Some(file) = kubeconfig {
        command.arg("--kubeconfig").arg(file);
    }
    command
}

fn read_existing(file: Option<&Path>) -> Option<Existing> {
    let output = cox(&["config", "view", "--raw", "-o", "json"], file).output().ok()?;
    serde_json::from_slice(&output.stdout).ok()
}

/// The entries that earlier runs have merged: those with one of the `lineage` of CAs, whose context has this name,
/// perhaps with a number as suffix. If there is none, the current context may be one that the user has renamed.
///
/// Other contexts with these CAs may be for a restored copy of the cluster.
fn merged_before(existing: &Existing, name: &str, lineage: &[String]) -> Vec<Merged> {
    let is_suffix = |rest: &str| rest.is_empty() || rest.strip_prefix('-').is_some_and(|it| it.parse::<u32>().is_ok());
    let of_context = |context: &Entry| {
        let is_named = context.name.strip_prefix(name).is_some_and(is_suffix);
        let is_current = existing.current_context.as_ref() == Some(&context.name);
        let cluster =
            existing.clusters.iter().find(|cluster| context.text("cluster") == Some(cluster.name.as_str()))?;
        let bundle = base64::engine::general_purpose::STANDARD.decode(cluster.text(AUTHORITY)?).ok()?;
        let mut cas = trust::certificate::key_hashes(&String::from_utf8_lossy(&bundle));
        cas.retain(|ca| lineage.contains(ca));
        let server_name = cluster.text("tls-server-name").map(str::to_owned);
        let address = Address { url: cluster.text("server")?.to_owned(), server_name };
        let is_ours = !cas.is_empty() && (is_named || (is_current && cluster.text("proxy-url").is_none()));
        is_ours.then(|| Merged { name: cluster.name.clone(), address, cas, is_named })
    };
    let mut all: Vec<Merged> = existing.contexts.iter().filter_map(of_context).collect();
    if all.iter().any(|entry| entry.is_named) {
        all.retain(|entry| entry.is_named);
    }
    all
}

/// The administrator's credentials, in a temporary kubeconfig.
struct Admin<'a> {
    name: &'a str,
    cluster: Entry,
    user: Entry,
    file: tempfile::NamedTempFile,
}

impl<'a> Admin<'a> {
    fn fetch(server: &Host, name: &'a str) -> Result<Self> {
        let text = server.run(&format!("cat {}/kubeconfig", quote(&server.facts.data_dir)))?;
        let Kubeconfig { clusters: [cluster], users: [user] } =
            serde_saphyr::from_str(&text).map_err(|_| anyhow!("the kubeconfig of {server} is not valid"))?;
        let file = tempfile::NamedTempFile::new().context("cannot create a temporary file")?;
        Ok(Self { name, cluster, user, file })
    }

    /// Only certificates and keys are copied. Other fields could make this machine run a program or read a file.
    fn write(&self, address: &Address) -> Result<()> {
        let mut cluster = json!({"server": address.url, AUTHORITY: self.cluster.text(AUTHORITY)});
        if let Some(name) = &address.server_name {
            cluster["tls-server-name"] = name.as_str().into();
        }
        let user = json!({"client-certificate-data": self.user.text("client-certificate-data"),
            "client-key-data": self.user.text("client-key-data")});
        let name = self.name;
        let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": name,
            "clusters": [{"name": name, "cluster": cluster}], "users": [{"name": name, "user": user}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name}}]});
        std::fs::write(self.file.path(), config.to_string()).context("cannot write a temporary file")
    }

    /// Fails with the client's own error unless the API responds at the address.
    fn request(&self, address: &Address, timeout: &str) -> Result<()> {
        self.write(address)?;
        let timeout = format!("--request-timeout={timeout}");
        let mut request = cox(&["get", "--raw", "/version", &timeout], Some(self.file.path()));
        let output = request.output().context("cannot run `cox get`")?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(())
    }

    /// The first address that responds.
    fn choose<'b>(&self, all: &'b [Address]) -> Option<&'b Address> {
        let (preferred, others) = all.split_first()?;
        // A server that is still busy with its start must not cost the user the most available address.
        let Err(error) = self.request(preferred, "15s") else { return Some(preferred) };
        warn(&format!("this machine cannot reach {}: {error:#}", preferred.url));
        others.iter().find(|address| self.request(address, "3s").is_ok())
    }
}

/// The URL at which this machine reaches the API of a server's cluster, if it does.
pub fn reachable_url(server: &Host) -> Result<Option<String>> {
    let all = addresses(&[server]);
    Ok(Admin::fetch(server, "cox")?.choose(&all).map(|address| address.url.clone()))
}

/// Adds the cluster's context, or updates its address, CA and credentials. `servers` must not be empty.
pub fn merge(servers: &[&Host], options: &Options<'_>) -> Result<()> {
    let (facts, name) = (&servers[0].facts, options.name.unwrap_or("cox"));
    let admin = Admin::fetch(servers[0], name)?;
    let lineage = [&facts.former_cas[..], &facts.ca_hashes[..]].concat();
    let before = read_existing(options.file).map(|it| merged_before(&it, name, &lineage)).unwrap_or_default();
    let all = addresses(servers);
    let reached = admin.choose(&all);
    // If none responds, the user's own address is the best guess: it may be a tunnel.
    let chosen = reached.or(before.first().map(|entry| &entry.address)).or(all.first());
    let chosen = chosen.context("no server has an address")?;
    say(&format!("the API is at {}", chosen.url));
    for entry in before.iter().filter(|entry| reached.is_some() && !entry.address.reaches(chosen)) {
        if entry.is_named || admin.request(&entry.address, "3s").is_err() {
            let mut update = cox(&["config", "set-cluster", &entry.name, "--server", &chosen.url], options.file);
            // If this fails, the merge adds another context.
            drop(update.args(chosen.server_name.iter().map(|name| format!("--tls-server-name={name}"))).status());
        }
    }
    admin.write(chosen)?;
    let mut merge = cox(&["kubeconfig", "merge"], options.file);
    merge.arg(admin.file.path()).args(options.switch.then_some("--use-context"));
    merge.args(before.iter().flat_map(|entry| &entry.cas).map(|ca| format!("--former-ca={ca}")));
    if util::fs::is_file(options.cluster_file)? {
        let path = options.cluster_file.canonicalize().context("resolve the path of the cluster file")?;
        merge.arg("--record-file").arg(path);
    }
    if !merge.status().context("cannot run `cox kubeconfig merge`")?.success() {
        bail!(
            "`cox kubeconfig merge` failed\nhint: correct the cause, or pass --kubeconfig, and run the command again"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_outdated_if_its_address_has_left_the_certificate() {
        let certified = Address { url: "https://10.0.0.1:6443".to_owned(), server_name: None };
        let by_name = Address { server_name: Some(SERVER_NAME.to_owned()), ..certified.clone() };
        let moved = Address { url: "https://10.0.0.2:6443".to_owned(), server_name: None };
        assert!(certified.reaches(&certified) && by_name.reaches(&certified));
        assert!(!certified.reaches(&by_name) && !certified.reaches(&moved));
    }
}
