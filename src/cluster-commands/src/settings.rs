//! `cox settings`: shows and checks the settings of the next start, and forgets remembered ones.

use anyhow::{Result, anyhow, bail};
use config::load::Stored;
use config::mode::Mode;
use config::network::ClusterNetwork;
use config::record::Record;
use config::resolve::{self, Resolved};
use config::schema::{self, CONFIG, DATA_DIR, DETACH, Key, Schema, TOKEN, TOKEN_FILE};
use config::setting::{Setting, Settings, Source};
use config::shared::local::Local;
use config::shared::plan::ClusterSettings;
use config::{data_dir, file, shared};
use datadir::layout::{DEFAULT_DIR, Layout};
use host::privileges::require_root;
use host::progress::print;
use install::service;
use keys::token::JoinToken;
use serde::Serialize;
use serde_json::{Value, json};
use startup::start;
use util::sort::Sort;

use crate::args::{SettingsAction, SettingsArgs};

pub fn run(args: &SettingsArgs) -> Result<()> {
    require_root("settings")?;
    match &args.action {
        None => show(args),
        Some(_) if args.format.is_json() => bail!("--output applies only to the list of settings"),
        Some(SettingsAction::Unset { names, .. }) => unset(&layout(args)?, names),
    }
}

/// Finds the directory without the remembered configuration file, which may be the setting that is broken.
fn layout(args: &SettingsArgs) -> Result<Layout> {
    let dir = match (&args.data_dir, &args.config) {
        (Some(dir), _) => Some(dir.clone()),
        (None, Some(config)) if data_dir::from_variable(DATA_DIR).is_none() => {
            data_dir::in_files(&file::read_all(config)?)
        }
        _ => data_dir::configured()?,
    };
    Layout::at(&dir.unwrap_or_else(|| DEFAULT_DIR.into()))
}

/// The settings of the command that most likely runs next.
fn schema_of(record: &Record) -> Result<Schema> {
    // A server takes every setting of the other commands.
    Ok(Schema::of(known_mode(record)?.unwrap_or(Mode::Server)))
}

/// The mode of the last start, or else of the installed service.
fn known_mode(record: &Record) -> Result<Option<Mode>> {
    record.mode().map_or_else(service::installed_mode, |mode| Ok(Some(mode)))
}

fn show(args: &SettingsArgs) -> Result<()> {
    let stored = Stored::read(args.config.as_deref(), args.data_dir.as_deref())?;
    let (layout, record) = (&stored.layout, &stored.record);
    let schema = schema_of(record)?;
    let paths = [(CONFIG, &args.config), (DATA_DIR, &args.data_dir)];
    let flags = paths.into_iter().filter_map(|(name, path)| {
        let values = vec![std::path::absolute(path.as_ref()?).ok()?.display().to_string()];
        Some((name.to_owned(), Setting { values, source: Source::Flag }))
    });
    let resolved = stored.resolve(&schema, &flags.collect())?;
    resolved.warnings.iter().for_each(|warning| start::warn(warning));
    let cluster = serde_json::to_value(ClusterNetwork::saved(layout)?)?;

    let mut keys: Vec<&Key> = schema.keys.iter().filter(|key| key.name != DETACH).collect();
    keys.order_by_key(|key| &key.name);
    let own = &resolved.settings;
    let adopted = Local::read(layout)?.map(|local| local.predict(&shared::own_values(own), "")).unwrap_or_default();
    let rows = keys
        .into_iter()
        .filter_map(|key| adopted_row(&key.name, own, &adopted).or_else(|| row(key, own, record, &cluster, args.all)));
    let (rows, command, dir) = (rows.collect::<Vec<_>>(), schema.mode.name(), layout.dir().display().to_string());
    if args.format.is_json() {
        print(&format!("{:#}", json!({"command": command, "dataDir": dir, "settings": rows})))?;
    } else {
        print(&format!("Settings for the next `cox {command}` in {dir}:\n"))?;
        print(&table(&rows))?;
    }
    // The list comes first, because it shows where a wrong value is from.
    check(&schema, &stored, resolved.settings.clone()).map_err(|error| {
        let message = client::error::message(&*error);
        let notes = resolve::notes(&resolved.settings, &message);
        let notes: String = notes.iter().map(|note| format!("\nnote: {note}")).collect();
        anyhow!("the next `cox {command}` would fail: {message}{notes}")
    })
}

/// Fails as the start would on these settings.
fn check(schema: &Schema, stored: &Stored, settings: Settings) -> Result<()> {
    let mut resolved = Resolved { settings, warnings: Vec::new() };
    let token_file = resolved.settings.get(TOKEN_FILE).and_then(Setting::value);
    // Reading a pipe would take the token away from the start.
    if token_file.and_then(|path| std::fs::metadata(path).ok()).is_none_or(|file| file.is_file()) {
        stored.read_token_file(&mut resolved.settings)?;
    }
    // Before the first start, a token may be for `cox agent`, or for a `--join` that is yet to be typed.
    if known_mode(&stored.record)?.is_some() {
        start::check_join(schema.mode, stored, &mut resolved)?;
    }
    start::check_disabled(schema.mode, &mut resolved);
    resolved.warnings.iter().for_each(|warning| start::warn(warning));
    let value = |name: &str| resolved.settings.get(name).and_then(Setting::value);
    if let Some(token) = value(TOKEN).filter(|_| schema.mode == Mode::Agent || value("join").is_some()) {
        JoinToken::parse(token)?;
    }
    startup::validate::settings(schema, &resolved.settings, &stored.layout)
}

#[derive(Serialize)]
struct Row {
    name: String,
    value: String,
    source: String,
}

/// The row of a shared setting whose value comes from the cluster, because this server has none or another.
fn adopted_row(name: &str, own: &Settings, cluster: &ClusterSettings) -> Option<Row> {
    let entry = cluster.entries.get(name).filter(|_| shared::is_shared(name))?;
    if shared::own_effective(own).get(name).map_or(&[][..], Vec::as_slice) == entry.values {
        return None;
    }
    let value = if entry.values.is_empty() { "<default>".to_owned() } else { entry.values.join(",") };
    let here = own.get(name).map(|it| format!("; here {} ({})", it.values.join(","), it.source)).unwrap_or_default();
    let source = format!("cluster, set on {}{here}", entry.server);
    Some(Row { name: name.to_owned(), value: without_credentials(&value), source })
}

/// The row of a setting. Unless `all` is set, one that has its default and had it at the last start has none.
fn row(key: &Key, settings: &Settings, record: &Record, cluster: &Value, all: bool) -> Option<Row> {
    let name = key.name.clone();
    let text = |values: &[String]| match values {
        [] => "<default>".to_owned(),
        _ => values.iter().map(|value| without_credentials(value)).collect::<Vec<_>>().join(","),
    };
    let last = record.last_start.get(&name).map_or(&[][..], |setting| &setting.values);
    let next = settings.get(&name);
    let values = next.map_or(&[][..], |setting| &setting.values);
    let is_pending = schema::is_remembered(&name) && record.command.is_some() && values != last;
    let pending = if is_pending { format!(" (the last start used {})", text(last)) } else { String::new() };
    let (value, source) = match (next, cluster.get(&name)) {
        (Some(setting), _) if schema::is_secret(&name) => ("<hidden>".to_owned(), setting.source.to_string()),
        (Some(setting), _) => (text(values), setting.source.to_string()),
        (None, Some(Value::String(value))) => (value.clone(), "cluster".to_owned()),
        (None, Some(value)) => (value.to_string(), "cluster".to_owned()),
        (None, None) if schema::is_stored_elsewhere(&name) && !last.is_empty() => (text(last), "cluster".to_owned()),
        (None, None) if all || is_pending => (text(&key.defaults), "default".to_owned()),
        (None, None) => return None,
    };
    Some(Row { name, value, source: source + &pending })
}

/// Hides the password of a URL, and a misindented line that continues the value, such as `token:SECRET`.
fn without_credentials(value: &str) -> String {
    let is_key = |word: &str| word.split_once(':').is_some_and(|(key, _)| schema::is_secret(key));
    match value.split_whitespace().skip(1).any(is_key) {
        true => util::redact::message(&util::redact::continuation(value, value)),
        false => util::redact::message(value),
    }
}

fn table(rows: &[Row]) -> String {
    let lines: String = rows.iter().map(|Row { name, value, source }| format!("{name}\t{value}\t{source}\n")).collect();
    ctl::align_table(&format!("SETTING\tVALUE\tSOURCE\n{lines}")).trim_end().to_owned()
}

/// Forgets the named settings, or all remembered ones if none is named.
fn unset(layout: &Layout, names: &[String]) -> Result<()> {
    let mut record = Record::read(layout)?;
    let schema = schema_of(&record)?;
    let mut local = Local::read(layout)?;
    let mut forgotten: Vec<String> = Vec::new();
    for name in names {
        let name = schema.key(name).map_or(name, |key| &key.name);
        let is_in_file = record.last_start.get(name).is_some_and(|setting| setting.source.is_file());
        let is_adopted = !is_in_file && local.as_ref().is_some_and(|local| !local.cluster.get(name).is_empty());
        if !record.remembered.contains_key(name) && !is_adopted {
            bail!("{name} is not a remembered setting in {}\nhint: {}", layout.dir().display(), hint(name, &record));
        }
        forgotten.push(name.clone());
    }
    if names.is_empty() {
        forgotten.extend(record.remembered.keys().cloned());
    }
    if forgotten.is_empty() {
        return print(&format!("no settings are remembered in {}", layout.dir().display()));
    }
    let mut lines = vec![format!("forgot {}; this takes effect at the next start", forgotten.join(", "))];
    for name in &forgotten {
        let values = record.remembered.remove(name);
        let Some(local) = &mut local else { continue };
        if local.unset(name, values.as_deref()) {
            lines.push(format!("that start removes {name} for all servers"));
        } else if !local.cluster.get(name).is_empty() {
            let kept = shared::describe(name, local.cluster.get(name));
            lines.push(format!("the cluster keeps {kept}; to remove that too, run this command again"));
        }
    }
    record.write(layout)?;
    local.map_or(Ok(()), |local| local.write(layout))?;
    print(&lines.join("\n"))
}

fn hint(name: &str, record: &Record) -> String {
    let source = record.last_start.get(name).map(|setting| &setting.source).filter(|source| source.is_file());
    match (source, schema::suggest(name, record.remembered.keys().map(String::as_str))) {
        _ if schema::is_stored_elsewhere(name) => "the cluster keeps the value that it was created with".to_owned(),
        (Some(source), _) => format!("it was set in {source}; remove it there"),
        (None, Some(similar)) => format!("did you mean {similar}?"),
        (None, None) => "`cox settings` lists the settings and their sources".to_owned(),
    }
}
