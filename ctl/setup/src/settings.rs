//! Compares a host's settings with the cluster file's, and derives the drop-in that makes them equal. No IO.
//!
//! The comparison is of effective values, both as configured and as last started. So it does not matter how a value
//! was set, and a run that ended between writing the drop-in and the restart is continued. A setting that the file
//! lacks stays, unless this file has set it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Result, anyhow, bail};
use clap::ArgMatches;
use config::file::File;
use config::mode::Mode;
use config::schema::{self, CONFIG, DATA_DIR, Schema, TOKEN, TOKEN_FILE};
use config::secrets::has_credentials;
use config::setting::{Setting, Settings, Source};
use config::shared::plan::Values;
use config::shared::{self, DISABLE};
use config::yaml::{self, Entry};

use crate::facts::Facts;
use crate::hosts::Role;

/// The drop-in that `cox install` writes too.
pub const DROP_IN: &str = "/etc/cox/config.yaml.d/50-install.yaml";
/// The settings with which a host joins. They are not the cluster file's.
pub const JOIN_KEYS: [&str; 4] = ["join", "server", TOKEN, TOKEN_FILE];

/// One key of a YAML file.
pub fn line(name: &str, values: &[String]) -> String {
    let quoted: Vec<String> = values.iter().map(|value| yaml::quote(value)).collect();
    match &quoted[..] {
        [value] => format!("{}: {value}\n", yaml::quote(name)),
        _ => format!("{}: [{}]\n", yaml::quote(name), quoted.join(", ")),
    }
}

pub fn render(values: &Values) -> String {
    values.iter().map(|(name, values)| line(name, values)).collect()
}

pub fn entries(values: Values) -> Vec<Entry> {
    values.into_iter().map(|(key, values)| Entry { key, values, line: 0 }).collect()
}

/// The value of a setting that takes one.
pub fn value<'a>(values: &'a Values, name: &str) -> Option<&'a str> {
    values.get(name)?.first().map(String::as_str)
}

/// The address at which agents in other private networks reach a node, if it asks for that.
pub fn tunnel_address(values: &Values) -> Option<IpAddr> {
    value(values, "node-external-ip").filter(|_| value(values, "tunnel-external-ip") == Some("true"))?.parse().ok()
}

pub fn flags(schema: &Schema, values: &Values) -> Vec<String> {
    values.iter().filter_map(|(name, values)| Some(schema.key(name)?.arguments(values))).flatten().collect()
}

/// Parses all settings together, which also finds those that need or exclude each other.
pub fn parse(mode: Mode, values: &Values) -> Result<ArgMatches> {
    let schema = Schema::of(mode);
    let required = (mode == Mode::Agent).then(|| "--server=".to_owned());
    let words: Vec<OsString> = flags(&schema, values).into_iter().chain(required).map(Into::into).collect();
    schema.parse(&words).map_err(|error| anyhow!(schema::summary(&error)))
}

/// The values that all servers share, as the cluster records them.
pub fn shared_part(values: &Values) -> Values {
    let setting = |values: &Vec<String>| Setting { values: values.clone(), source: Source::Flag };
    shared::own_effective(&values.iter().map(|(name, values)| (name.clone(), setting(values))).collect())
}

fn plain(settings: Settings) -> Values {
    settings.into_iter().map(|(name, setting)| (name, setting.values)).collect()
}

fn of_files(schema: &Schema, files: &[File]) -> Result<Values> {
    config::file::settings(schema, files, &mut Vec::new()).map(plain)
}

/// What a host runs with, given its own values and the shared ones that a server adopts.
fn effective(mut values: Values, shared: &Values, facts: &Facts) -> Values {
    let own = shared_part(&values);
    for (name, adopted) in shared.iter().filter(|(name, _)| !own.contains_key(*name)) {
        let list = values.entry(name.clone()).or_default();
        // A host's own mode of the built-in network has no effect beside the cluster's plugin.
        list.retain(|_| name != shared::POD_NETWORK);
        list.extend(adopted.iter().cloned());
    }
    if let Some(etcd) = facts.etcd.as_ref().filter(|_| !values.contains_key("etcd-servers")) {
        values.insert("etcd-servers".to_owned(), etcd.endpoints.clone());
        values.insert("etcd-prefix".to_owned(), vec![etcd.prefix.clone()]);
        for (name, path) in [("ca", &etcd.ca_file), ("cert", &etcd.cert_file), ("key", &etcd.key_file)] {
            values.insert(format!("etcd-{name}file"), path.iter().map(|path| path.display().to_string()).collect());
        }
    }
    values.retain(|name, values| {
        let mut seen = BTreeSet::new();
        values.retain(|value| seen.insert(value.clone()));
        !values.is_empty() && !JOIN_KEYS.contains(&name.as_str()) && name != DATA_DIR && name != CONFIG
    });
    values
}

/// The settings of a running host, for the cluster file.
pub fn import(facts: &Facts) -> Values {
    let mut values = plain(facts.record.last_start.clone());
    // A server's own value has no effect where the cluster has another.
    for (name, own) in shared_part(&values) {
        if facts.role == Some(Role::Server) && facts.shared.get(&name) != Some(&own) {
            let is_local = |addon: &String| shared_part(&[(name.clone(), vec![addon.clone()])].into()).is_empty();
            values.entry(name.clone()).or_default().retain(|value| name == DISABLE && is_local(value));
        }
    }
    let mut values = effective(values, &facts.shared, facts);
    if facts.data_dir != datadir::layout::DEFAULT_DIR {
        values.insert(DATA_DIR.to_owned(), vec![facts.data_dir.clone()]);
    }
    values
}

/// What the cluster file asks of one host.
#[derive(Clone, Copy)]
pub struct Desired<'a> {
    pub mode: Mode,
    pub declared: &'a Values,
    /// What earlier runs of the same file have set.
    pub applied: &'a Values,
    /// The shared settings that the servers will have of their own.
    pub shared: &'a Values,
}

impl Desired<'_> {
    /// Whether this file has set the setting, and nobody has changed it since. `drop_in` is the host's present one.
    fn owns(&self, name: &str, drop_in: &Values, facts: &Facts) -> bool {
        let Some(applied) = self.applied.get(name) else { return false };
        let own = drop_in.get(name).or(facts.record.remembered.get(name));
        let as_shared = shared_part(&[(name.to_owned(), applied.clone())].into());
        own.is_none_or(|own| own.is_empty() || own == applied)
            && facts.shared.get(name).is_none_or(|shared| as_shared.get(name) == Some(shared))
    }
}

/// How a host's settings change. Values may be secret, so the lists have only names.
#[derive(Default)]
pub struct Update {
    /// The new content of [`DROP_IN`].
    pub drop_in: Values,
    /// Its present content.
    pub previous: Values,
    /// What the host will run with.
    pub effective: Values,
    /// The shared settings among those that it does not adopt from other servers.
    pub own_shared: Values,
    /// A phrase for each difference, such as `set node-label`.
    pub changes: Vec<String>,
    /// The settings that return to their default.
    pub unset: Vec<String>,
    /// The settings that lose a value that is not from this file.
    pub replaced: Vec<String>,
    /// The settings that stay in effect although the file lacks them.
    pub kept: Vec<String>,
}

impl Update {
    /// # Errors
    /// The host's own configuration is invalid, or overrides a declared value.
    pub fn new(desired: Desired<'_>, facts: &Facts) -> Result<Self> {
        let (schema, declared) = (Schema::of(desired.mode), desired.declared);
        let (ours, mut files): (Vec<File>, Vec<File>) =
            facts.files.iter().cloned().partition(|file| file.path == Path::new(DROP_IN));
        let previous = of_files(&schema, &ours)?;
        let is_managed = |name: &str| declared.contains_key(name) || desired.owns(name, &previous, facts);
        let (mut drop_in, others) = (previous.clone(), of_files(&schema, &files)?);
        drop_in.retain(|name, values| !is_managed(name) && stays_in_drop_in(name, values, &others, facts));
        drop_in.extend(declared.clone());
        if facts.data_dir != datadir::layout::DEFAULT_DIR {
            drop_in.insert(DATA_DIR.to_owned(), vec![facts.data_dir.clone()]);
        }
        files.push(File { path: DROP_IN.into(), entries: entries(drop_in.clone()) });
        files.sort_by(|a, b| a.path.cmp(&b.path));

        let mut variables = facts.record.last_start.clone();
        variables.retain(|_, setting| facts.record.as_service && matches!(setting.source, Source::Variable(_)));
        let resolve = |mut values: Values, files: &[File]| -> Result<Values> {
            values.extend(of_files(&schema, files)?.into_iter().chain(plain(variables.clone())));
            Ok(values)
        };
        let mut remembered = facts.record.remembered.clone();
        let configured = effective(resolve(remembered.clone(), &facts.files)?, &facts.shared, facts);
        remembered.retain(|name, _| !is_managed(name) && schema.key(name).is_some());
        let own = resolve(remembered, &files)?;
        for (name, values) in declared {
            if !values.iter().all(|value| own.get(name).is_some_and(|own| own.contains(value))) {
                bail!(
                    "{name} is overridden on the host\nhint: `cox settings` there names the source. Remove it, or \
                     use its value"
                );
            }
        }
        let mut adopted = desired.shared.clone();
        if facts.role == Some(Role::Server) {
            // The cluster's value may be from a server that is gone, and another server's own value may be outdated.
            adopted.retain(|name, _| is_managed(name));
            adopted.extend(facts.shared.clone().into_iter().filter(|(name, _)| !is_managed(name)));
        }
        let own_shared = shared_part(&effective(own.clone(), &Values::new(), facts));
        let next = effective(own, &adopted, facts);
        let removable = || next.keys().filter(|name| !schema::is_stored_elsewhere(name));
        let kept = removable().filter(|name| !declared.contains_key(*name)).cloned().collect();
        let differs = |name: &&String| configured.get(*name).is_some_and(|values| next.get(*name) != Some(values));
        let is_foreign = |name: &&String| !desired.owns(name, &previous, facts);
        let replaced = removable().filter(differs).filter(is_foreign).cloned().collect();
        let mut update = Self { drop_in, previous, effective: next, own_shared, replaced, kept, ..Self::default() };
        update.compare(&schema, &configured, facts);
        Ok(update)
    }

    /// Lists how the effective settings differ from the configured and the running ones.
    fn compare(&mut self, schema: &Schema, configured: &Values, facts: &Facts) {
        let next = &self.effective;
        let running = effective(plain(facts.record.last_start.clone()), &facts.shared, facts);
        for name in next.keys().chain(configured.keys()).chain(running.keys()).collect::<BTreeSet<_>>() {
            let is_stored = schema::is_stored_elsewhere(name);
            let is_configured = configured.get(name).map_or(is_stored, |values| next.get(name) == Some(values));
            match next.get(name) {
                Some(values) if is_configured && running.get(name) == Some(values) => {}
                Some(_) => self.changes.push(format!("set {name}")),
                None if is_stored || schema.key(name).is_none() => {}
                None => {
                    self.changes.push(format!("unset {name}"));
                    self.unset.push(name.clone());
                    // Only an empty value erases a remembered or an adopted one.
                    if facts.record.remembered.contains_key(name) || facts.shared.contains_key(name) {
                        self.drop_in.insert(name.clone(), Vec::new());
                    }
                }
            }
        }
    }
}

/// Whether a key that the cluster file does not manage stays in the drop-in. `others` are those of the other files.
fn stays_in_drop_in(name: &str, values: &[String], others: &Values, facts: &Facts) -> bool {
    let is_member = facts.role.is_some();
    match name {
        _ if JOIN_KEYS.contains(&name) => is_member,
        // A member keeps these values anyway, and a new host must not keep those of a failed attempt.
        _ if name == DATA_DIR || schema::is_stored_elsewhere(name) => is_member && has_credentials(values),
        // An empty value matters only while it hides another.
        _ => !values.is_empty() || others.contains_key(name),
    }
}
