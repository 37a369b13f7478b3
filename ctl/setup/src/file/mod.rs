//! `cluster.yaml`: parsing, validating and writing it.

#[cfg(test)]
mod tests;
mod tree;

use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use config::file::File;
use config::schema::Schema;
use config::secrets::has_credentials;
use config::shared::plan::Values;
use config::yaml::{self, Entry, SyntaxError};
use util::file::{Durability, Replace, Temporary};

use self::tree::{Content, Field, Node};
use crate::hosts::Role;
use crate::settings::{self, JOIN_KEYS};
use crate::target::Target;

const MAX_HOSTS: usize = 100;
const MAX_NAME_LENGTH: usize = 63;
const HEADER: &str = "# After an edit, run `cox cluster apply`.\n";

#[derive(Clone, Debug, PartialEq)]
pub struct ClusterFile {
    /// The cluster that the file may change. Without it, that is the one to which its servers belong.
    pub id: Option<String>,
    pub name: Option<String>,
    /// The servers come first, and there is at least one.
    pub hosts: Vec<HostSpec>,
    /// The listed hosts that `--leave-out` has taken from `hosts`.
    pub left_out: Vec<HostSpec>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct HostSpec {
    pub target: Target,
    pub role: Role,
    /// The settings of all hosts, the role and the host, merged. An empty list asks for the default.
    pub settings: Values,
}

/// The file as it is written.
#[derive(Default)]
pub struct Document {
    pub id: Option<String>,
    pub name: Option<String>,
    pub settings: Vec<Entry>,
    pub servers: Group,
    pub agents: Group,
}

/// The hosts of one role.
#[derive(Default)]
pub struct Group {
    pub hosts: Vec<Listed>,
    pub settings: Vec<Entry>,
}

pub struct Listed {
    pub target: Target,
    pub settings: Vec<Entry>,
}

fn entries(node: &Node) -> Result<Vec<Entry>, SyntaxError> {
    let entry = |Field { name, key, value }| {
        if JOIN_KEYS.contains(&name) {
            return Err(key.error(format!("{name} cannot be set here, because `cox cluster` joins the hosts itself")));
        }
        let values = value.items().iter().map(|item| item.text().map(str::to_owned)).collect::<Result<_, _>>()?;
        Ok(Entry { key: name.to_owned(), values, line: key.line })
    };
    node.fields()?.into_iter().map(entry).collect()
}

fn listed(node: &Node) -> Result<Listed, SyntaxError> {
    let (mut address, mut settings) = (Some(node), Vec::new());
    if matches!(node.content, Content::Map(_)) {
        address = None;
        for field in node.fields()? {
            match field.name {
                "host" => address = Some(field.value),
                "settings" => settings = entries(field.value)?,
                _ => return Err(field.key.error("unknown key; a host has `host` and `settings`")),
            }
        }
    }
    let address = address.ok_or_else(|| node.error("`host` is missing"))?;
    if address.text()?.contains(',') {
        return Err(address.error("expected one host; write several as a list, such as [a, b]"));
    }
    Ok(Listed { target: address.text()?.parse().map_err(|reason: String| address.error(reason))?, settings })
}

impl Document {
    fn parse(text: &str) -> Result<Self, SyntaxError> {
        let mut document = Self::default();
        let root = tree::parse(text)?;
        for Field { name, key, value } in root.fields()? {
            let hosts = || value.items().iter().map(listed).collect::<Result<Vec<_>, _>>();
            match name {
                "id" => document.id = Some(value.text()?.to_owned()),
                "name" => document.name = Some(value.text()?.to_owned()),
                "servers" => document.servers.hosts = hosts()?,
                "agents" => document.agents.hosts = hosts()?,
                "settings" => document.settings = entries(value)?,
                "server-settings" => document.servers.settings = entries(value)?,
                "agent-settings" => document.agents.settings = entries(value)?,
                _ => {
                    let known = "id, name, servers, agents, settings, server-settings and agent-settings";
                    return Err(key.error(format!("unknown key; the keys are {known}")));
                }
            }
        }
        Ok(document)
    }

    pub fn render(&self) -> String {
        let section = |indent: &str, name: &str, entries: &[Entry]| {
            let line = |entry: &Entry| format!("{indent}  {}", settings::line(&entry.key, &entry.values));
            let lines: String = entries.iter().map(line).collect();
            if lines.is_empty() { lines } else { format!("{indent}{name}:\n{lines}") }
        };
        let mut text = HEADER.to_owned();
        text.extend(self.id.as_deref().map(id_line));
        text.extend(self.name.iter().map(|name| format!("name: {}\n", yaml::quote(name))));
        for (name, group) in [("servers:\n", &self.servers), ("agents:\n", &self.agents)] {
            text.extend((!group.hosts.is_empty()).then_some(name));
            for host in &group.hosts {
                let address = host.target.to_string();
                let is_plain = !yaml::quote(&address.replace('@', ".")).starts_with('"');
                let address = if is_plain { address } else { yaml::quote(&address) };
                let key = if host.settings.is_empty() { "" } else { "host: " };
                text += &format!("  - {key}{address}\n{}", section("    ", "settings", &host.settings));
            }
        }
        text += &section("", "settings", &self.settings);
        text += &section("", "server-settings", &self.servers.settings);
        text + &section("", "agent-settings", &self.agents.settings)
    }
}

/// Merges the sections as a node merges its configuration files. Only `common` may have another role's keys.
fn merge(schema: &Schema, path: &Path, common: &[Entry], specific: [&[Entry]; 2]) -> Result<Values> {
    let key = |entry: &Entry| schema.key(entry.key.trim_end_matches('+'));
    // The servers come first and take every key, so a misspelt one has been reported.
    let applies = |entry: &&Entry| schema.mode == Role::Server.mode() || key(entry).is_some();
    let sections = [common.iter().filter(applies).cloned().collect(), specific[0].to_vec(), specific[1].to_vec()];
    for entry in sections.iter().flatten() {
        let from = |base: &str| key(entry).map(|key| key.normalize(&entry.values, Path::new(base)));
        if from("/a") != from("/b") {
            bail!("{}:{}: {} needs an absolute path on the host", path.display(), entry.line, entry.key);
        }
    }
    let mut ignored = Vec::new();
    let files = sections.map(|entries| File { path: path.to_owned(), entries });
    let merged = config::file::settings(schema, &files, &mut ignored)?;
    crate::hosts::refuse(ignored)?;
    Ok(merged.into_iter().map(|(name, setting)| (name, setting.values)).collect())
}

impl ClusterFile {
    pub fn read(path: &Path) -> Result<Self> {
        let hint = "`cox cluster create` and `cox cluster import` write this file, and -f selects another";
        let text = config::file::read_text(path);
        Self::parse(path, &text.map_err(|error| anyhow!("cannot read {}: {error:#}\nhint: {hint}", path.display()))?)
    }

    /// `path` is only for messages.
    pub fn parse(path: &Path, text: &str) -> Result<Self> {
        let shown = path.display();
        let document = Document::parse(text).map_err(|error| anyhow!("{shown}:{}: {}", error.line, error.reason))?;
        let Document { id, name, settings, servers, agents } = document;
        if servers.hosts.is_empty() || servers.hosts.len() + agents.hosts.len() > MAX_HOSTS {
            bail!("{shown}: the file must list at least one server, and at most {MAX_HOSTS} hosts");
        }
        let mut hosts = Vec::new();
        for (role, group) in [(Role::Server, servers), (Role::Agent, agents)] {
            let schema = Schema::of(role.mode());
            let of_role = merge(&schema, path, &settings, [&group.settings, &[]])?;
            for Listed { target, settings: own } in group.hosts {
                let settings = match own.is_empty() {
                    true => of_role.clone(),
                    false => merge(&schema, path, &settings, [&group.settings, &own])?,
                };
                hosts.push(HostSpec { target, role, settings });
            }
        }
        let file = Self { id, name, hosts, left_out: Vec::new() };
        file.validate().with_context(|| shown.to_string())?;
        Ok(file)
    }

    fn validate(&self) -> Result<()> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
        if self.name.as_ref().is_some_and(|name| name.len() > MAX_NAME_LENGTH || !name.chars().all(is_allowed)) {
            bail!("the name may have up to {MAX_NAME_LENGTH} letters, digits and the characters . _ - @");
        }
        let first = &self.hosts[0];
        for (index, HostSpec { target, role, settings }) in self.hosts.iter().enumerate() {
            let mut earlier = self.hosts[..index].iter().map(|other| &other.target);
            if let Some(other) = earlier.find(|other| other.host == target.host && other.port == target.port) {
                bail!("{target} is the same machine as {other}\nhint: list each machine once");
            }
            let (own, expected) = (settings::shared_part(settings), settings::shared_part(&first.settings));
            let differing = own.keys().chain(expected.keys()).find(|name| own.get(*name) != expected.get(*name));
            if let Some(name) = differing.filter(|_| *role == Role::Server) {
                let other = &first.target;
                bail!("all servers share {name}, but {other} and {target} differ\nhint: set it in `server-settings`");
            }
        }
        Ok(())
    }

    /// The file at `path`, if it describes this cluster already. Fails if it holds anything else.
    pub fn saved_at(&self, path: &Path) -> Result<Option<Self>> {
        if path.symlink_metadata().is_err() {
            return Ok(None);
        }
        let is_same = |saved: &Self| {
            let is_other_cluster = saved.id.as_ref().zip(self.id.as_ref()).is_some_and(|(saved, own)| saved != own);
            !is_other_cluster && saved.name == self.name && saved.hosts == self.hosts
        };
        Self::read(path).ok().filter(is_same).map(Some).with_context(|| {
            format!(
                "{} already exists, with other content\nhint: edit it and run `cox cluster apply`, or choose another \
                 file with -f",
                path.display()
            )
        })
    }

    /// Creates the file atomically from its text. It never replaces one. Only its owner can read credentials.
    pub fn create(&self, path: &Path, text: &str) -> Result<()> {
        let is_secret = self.hosts.iter().flat_map(|host| host.settings.values()).any(|it| has_credentials(it));
        let replace = if is_secret { Replace::private } else { Replace::with_umask };
        let write = || {
            let replace = replace(Temporary::Random(".tmp"), Durability::FileAndDirectory);
            let staged = replace.stage(&std::path::absolute(path)?)?;
            staged.file().write_all(text.as_bytes())?;
            staged.commit_new()
        };
        write().with_context(|| format!("cannot write {}", path.display()))?;
        crate::progress::say(&format!("wrote {}", path.display()));
        Ok(())
    }
}

fn id_line(id: &str) -> String {
    format!("id: {}\n", yaml::quote(id))
}

/// The text with the cluster's ID. `None` if it has one, or if `cox` did not write it.
fn with_id(path: &Path, text: &str, id: &str) -> Option<String> {
    let new = format!("{HEADER}{}{}", id_line(id), text.strip_prefix(HEADER)?);
    ClusterFile::parse(path, &new).is_ok().then_some(new)
}

/// Adds the cluster's ID to a file that `create` wrote before the cluster existed. The file keeps its mode.
pub fn record_id(path: &Path, id: &str) -> Result<()> {
    let write = || {
        let (target, text) = (path.canonicalize()?, config::file::read_text(path)?);
        let Some(text) = with_id(path, &text, id) else { return Ok(()) };
        let staged = Replace::private(Temporary::Random(".tmp"), Durability::FileAndDirectory).stage(&target)?;
        staged.file().write_all(text.as_bytes())?;
        staged.file().set_permissions(target.metadata()?.permissions())?;
        anyhow::Ok(staged.commit()?)
    };
    if !util::fs::is_file(path)? {
        return Ok(());
    }
    write().with_context(|| format!("cannot add the cluster's ID to {}", path.display()))
}
