//! `config`: reads and changes the kubeconfig.

mod merged;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use json::{Map, Value, json};
use util::sort::Sort;

use super::pods::{items, text};
use crate::error::Result;
use crate::flags::Args;
use crate::kubeconfig;
use crate::kubeconfig_file::{self, read as read_file};
use crate::output::{self, Output, line, tabs};

pub(super) const VIEW_FLAGS: &str = "
      --flatten  Embed certificate and key files, and show secrets
      --minify   Show only what the current context uses
      --raw      Show secrets and certificate data
      --merge    Merge all files in KUBECONFIG (default true)
";

pub(super) const LIST_FLAGS: &str = "
      --no-headers  Do not print the header line
  -o, --output=     Output format: name
";

pub(super) const CONTEXT_FLAGS: &str = "
      --current      Modify the current context
      --embed-certs  Embed certificate files
";

pub(super) const CLUSTER_FLAGS: &str = "
      --certificate-authority-data=  Base64-encoded CA certificate
      --embed-certs                  Embed the file of --certificate-authority in the kubeconfig
";

pub(super) const CREDENTIALS_FLAGS: &str = "
      --embed-certs                Embed the client certificate and key files in the kubeconfig
      --username=                  User name for basic authentication
      --password=                  Password for basic authentication
      --exec-command=              Command of the credential plugin
      --exec-api-version=          API version of the credential plugin
      --exec-arg=,                 Arguments for the credential plugin
      --exec-env=,                 Environment variables for the credential plugin, as NAME=VALUE
      --exec-interactive-mode=     Whether the plugin uses standard input: Never, IfAvailable or Always
      --exec-provide-cluster-info  Pass cluster information to the credential plugin
";

pub(super) const PROPERTY_FLAGS: &str = "
      --set-raw-bytes  For *-data properties, treat the value as raw bytes instead of base64
";

/// The kubeconfig as it is written: the first file that exists, else the first.
fn read(args: &Args) -> Result<(PathBuf, Value)> {
    kubeconfig::check_data_dir(args)?;
    let paths = kubeconfig::paths(args);
    let found = paths.iter().find(|path| crate::kubeconfig_file::may_exist(path));
    let path = found.or(paths.first()).context("no kubeconfig file found")?.clone();
    if found.is_none() {
        let empty = json!({
            "apiVersion": "v1", "kind": "Config", "clusters": null, "contexts": null, "users": null,
            "current-context": "",
        });
        return Ok((path, empty));
    }
    let config = read_file(&path)?;
    Ok((path, config))
}

/// The entries sorted, what says nothing taken out, and what kubectl always writes put in.
fn tidied(config: &Value) -> Value {
    let mut config = config.clone();
    for (list, field) in [("clusters", "cluster"), ("contexts", "context"), ("users", "user")] {
        let Some(entries) = config.get_mut(list).and_then(Value::as_array_mut) else { continue };
        entries.order_by(|a, b| text(a, "/name").cmp(text(b, "/name")));
        for entry in entries.iter_mut().filter_map(|entry| entry.get_mut(field)?.as_object_mut()) {
            entry.retain(|_, value| *value != Value::Bool(false) && value.as_str() != Some(""));
            if list == "contexts" {
                entry.entry("cluster").or_insert_with(|| "".into());
                entry.entry("user").or_insert_with(|| "".into());
            }
        }
        if entries.is_empty() {
            config[list] = Value::Null;
        }
    }
    config
}

fn write(path: &Path, config: &Value) -> Result<()> {
    kubeconfig_file::write(path, &tidied(config))
}

fn named<'a>(config: &'a Value, list: &str, name: &str) -> Option<&'a Value> {
    items(config, &format!("/{list}")).find(|item| text(item, "/name") == name)
}

/// The entry of a list, put there when it is missing.
fn entry<'a>(config: &'a mut Value, list: &str, name: &str, field: &str) -> Result<(&'a mut Map, bool)> {
    let map = config.as_object_mut().context("the kubeconfig is not a YAML mapping")?;
    let slot = map.entry(list).or_insert_with(|| json!([]));
    if slot.is_null() {
        *slot = json!([]);
    }
    let all = slot.as_array_mut().with_context(|| format!("{list} in the kubeconfig is not a list"))?;
    let at = all.iter().position(|item| text(item, "/name") == name);
    let is_new = at.is_none();
    if is_new {
        all.push(json!({"name": name, field: {}}));
    }
    let at = at.unwrap_or(all.len() - 1);
    let item = all
        .get_mut(at)
        .and_then(Value::as_object_mut)
        .with_context(|| format!("an entry of {list} in the kubeconfig is not a mapping"))?;
    Ok((api::object::child_mut(item, field), is_new))
}

pub(super) async fn view(args: &Args) -> Result<()> {
    let mut config = tidied(&merged::load(args)?);
    if args.on("minify") {
        minify(&mut config, args)?;
    }
    if args.on("flatten") {
        merged::flatten(&mut config, args)?;
    }
    if !args.on("raw") && !args.on("flatten") {
        redact(&mut config);
    }
    match Output::of(args)? {
        Output::Table { .. } => output::put(&api::yaml::to_string(&config)),
        Output::Objects(form) => output::put_exact(&form.text(&config, args)?),
    }
}

fn minify(config: &mut Value, args: &Args) -> Result<()> {
    let name = args.get("context").unwrap_or(text(config, "/current-context")).to_owned();
    let context =
        named(config, "contexts", &name).with_context(|| format!("no context exists with the name: {name:?}"))?;
    let (cluster, user) = (text(context, "/context/cluster").to_owned(), text(context, "/context/user").to_owned());
    for (list, keep) in [("contexts", &name), ("clusters", &cluster), ("users", &user)] {
        if let Some(all) = config.get_mut(list).and_then(Value::as_array_mut) {
            all.retain(|item| text(item, "/name") == keep);
        }
    }
    Ok(())
}

/// Hides what must not be seen over a shoulder.
fn redact(config: &mut Value) {
    for cluster in config.get_mut("clusters").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(data) = cluster.pointer_mut("/cluster/certificate-authority-data") {
            *data = "DATA+OMITTED".into();
        }
    }
    for user in config.get_mut("users").and_then(Value::as_array_mut).into_iter().flatten() {
        for (key, hidden) in [
            ("client-certificate-data", "DATA+OMITTED"),
            ("client-key-data", "DATA+OMITTED"),
            ("token", "REDACTED"),
            ("password", "REDACTED"),
        ] {
            if let Some(value) = user.pointer_mut(&format!("/user/{key}")) {
                *value = hidden.into();
            }
        }
    }
}

pub(super) async fn get_contexts(args: &Args) -> Result<()> {
    let (_, config) = read(args)?;
    let current = args.get("context").unwrap_or(text(&config, "/current-context"));
    let mut contexts: Vec<&Value> = items(&config, "/contexts").collect();
    contexts.order_by_key(|context| text(context, "/name"));
    if let Some(name) = args.words.first() {
        contexts.retain(|context| text(context, "/name") == name);
    }
    let missing = args.words.first().filter(|_| contexts.is_empty());
    if args.get("output") == Some("name") {
        return output::put(&contexts.iter().map(|c| format!("{}\n", text(c, "/name"))).collect::<String>());
    }
    let mut table = if args.on("no-headers") { "" } else { "CURRENT\tNAME\tCLUSTER\tAUTHINFO\tNAMESPACE\n" }.to_owned();
    for context in contexts {
        let name = text(context, "/name");
        let part = |key: &str| text(context, &format!("/context/{key}")).to_owned();
        let mark = if name == current { "*" } else { "" };
        table.push_str(&format!("{mark}\t{name}\t{}\t{}\t{}\n", part("cluster"), part("user"), part("namespace")));
    }
    output::put(&tabs::TABLE.align(&table))?;
    match missing {
        Some(name) => bail!("context {name} not found"),
        None => Ok(()),
    }
}

pub(super) async fn current_context(args: &Args) -> Result<()> {
    let (_, config) = read(args)?;
    match text(&config, "/current-context") {
        "" => bail!("current-context is not set"),
        name => line(name),
    }
}

pub(super) async fn get_clusters(args: &Args) -> Result<()> {
    names(args, "clusters")
}

pub(super) async fn get_users(args: &Args) -> Result<()> {
    names(args, "users")
}

fn names(args: &Args, list: &str) -> Result<()> {
    let (_, config) = read(args)?;
    let mut names: Vec<&str> = items(&config, &format!("/{list}")).map(|item| text(item, "/name")).collect();
    names.sort_unstable();
    let all: String = names.iter().map(|name| format!("{name}\n")).collect();
    output::put(&format!("NAME\n{all}"))
}

fn only_name(args: &Args) -> Result<&String> {
    match args.words.as_slice() {
        [name] => Ok(name),
        other => bail!("accepts 1 arg(s), received {}", other.len()),
    }
}

pub(super) async fn use_context(args: &Args) -> Result<()> {
    let [name] = args.words.as_slice() else { bail!("Unexpected args: [{}]", args.words.join(" ")) };
    let (path, mut config) = read(args)?;
    named(&config, "contexts", name).with_context(|| format!("no context exists with the name: {name:?}"))?;
    config["current-context"] = name.as_str().into();
    write(&path, &config)?;
    line(format!("Switched to context {name:?}."))
}

pub(super) async fn set_context(args: &Args) -> Result<()> {
    let (path, mut config) = read(args)?;
    let name = match args.on("current") {
        true if !args.words.is_empty() => bail!("you cannot specify both a context name and --current"),
        true => text(&config, "/current-context").to_owned(),
        false if args.words.is_empty() => bail!("you must specify a non-empty context name or --current"),
        false => only_name(args)?.clone(),
    };
    let (context, is_new) = entry(&mut config, "contexts", &name, "context")?;
    for key in ["cluster", "user", "namespace"] {
        if let Some(value) = args.get(key) {
            context.insert(key.to_owned(), value.into());
        }
    }
    write(&path, &config)?;
    line(format!("Context {name:?} {}.", if is_new { "created" } else { "modified" }))
}

pub(super) async fn set_cluster(args: &Args) -> Result<()> {
    let name = only_name(args)?;
    let (path, mut config) = read(args)?;
    let (cluster, _) = entry(&mut config, "clusters", name, "cluster")?;
    for (flag, key) in [("server", "server"), ("tls-server-name", "tls-server-name"), ("proxy-url", "proxy-url")] {
        if let Some(value) = args.get(flag) {
            cluster.insert(key.to_owned(), value.into());
        }
    }
    if args.has("insecure-skip-tls-verify") {
        cluster.insert("insecure-skip-tls-verify", args.on("insecure-skip-tls-verify").into());
    }
    file(args, cluster, "certificate-authority")?;
    if let Some(data) = args.get("certificate-authority-data") {
        use base64::Engine as _;
        let decoded = base64::engine::general_purpose::STANDARD.decode(data);
        decoded.context("--certificate-authority-data is not valid base64")?;
        cluster.remove("certificate-authority");
        cluster.insert("certificate-authority-data", data.into());
    }
    write(&path, &config)?;
    line(format!("Cluster {name:?} set."))
}

pub(super) async fn set_credentials(args: &Args) -> Result<()> {
    let name = only_name(args)?;
    let (path, mut config) = read(args)?;
    let (user, _) = entry(&mut config, "users", name, "user")?;
    for key in ["token", "username", "password"] {
        if let Some(value) = args.get(key) {
            user.insert(key.to_owned(), value.into());
        }
    }
    file(args, user, "client-certificate")?;
    file(args, user, "client-key")?;
    exec(args, user)?;
    write(&path, &config)?;
    line(format!("User {name:?} set."))
}

/// The program that gives credentials.
fn exec(args: &Args, user: &mut Map) -> Result<()> {
    if !args.given().any(|flag| flag.starts_with("exec-")) {
        return Ok(());
    }
    let exec = api::object::child_mut(user, "exec");
    for (flag, key) in
        [("exec-command", "command"), ("exec-api-version", "apiVersion"), ("exec-interactive-mode", "interactiveMode")]
    {
        if let Some(value) = args.get(flag) {
            exec.insert(key.to_owned(), value.into());
        }
    }
    if args.has("exec-arg") {
        exec.insert("args", json!(args.all("exec-arg")));
    }
    for pair in args.all("exec-env") {
        let (name, value) =
            pair.split_once('=').with_context(|| format!("invalid --exec-env {pair:?}: expected NAME=VALUE"))?;
        let env = exec.entry("env").or_insert_with(|| json!([]));
        let env = env.as_array_mut().context("exec.env in the kubeconfig is not a list")?;
        env.retain(|variable| text(variable, "/name") != name);
        env.push(json!({"name": name, "value": value}));
    }
    exec.entry("env").or_insert(Value::Null);
    exec.entry("args").or_insert(Value::Null);
    if args.has("exec-provide-cluster-info") || !exec.contains_key("provideClusterInfo") {
        exec.insert("provideClusterInfo", args.on("exec-provide-cluster-info").into());
    }
    Ok(())
}

/// A file's path, or with --embed-certs what it holds.
fn file(args: &Args, into: &mut Map, key: &str) -> Result<()> {
    use base64::Engine as _;
    let Some(path) = args.get(key) else { return Ok(()) };
    if args.on("embed-certs") {
        let bytes = util::text::read_bytes(path).with_context(|| format!("read {path}"))?;
        into.remove(key);
        into.insert(format!("{key}-data"), base64::engine::general_purpose::STANDARD.encode(bytes).into());
    } else {
        into.remove(&format!("{key}-data"));
        into.insert(key.to_owned(), path.into());
    }
    Ok(())
}

pub(super) async fn delete_context(args: &Args) -> Result<()> {
    delete(args, "contexts", "context")
}

pub(super) async fn delete_cluster(args: &Args) -> Result<()> {
    delete(args, "clusters", "cluster")
}

pub(super) async fn delete_user(args: &Args) -> Result<()> {
    delete(args, "users", "user")
}

fn delete(args: &Args, list: &str, word: &str) -> Result<()> {
    let name = only_name(args)?;
    let (path, mut config) = read(args)?;
    let missing = || anyhow!("cannot delete {word} {name}, not in {}", path.display());
    named(&config, list, name).ok_or_else(missing)?;
    if let Some(all) = config.get_mut(list).and_then(Value::as_array_mut) {
        all.retain(|item| text(item, "/name") != name);
    }
    write(&path, &config)?;
    if list == "contexts" && text(&config, "/current-context") == name {
        eprintln!(
            "warning: this removed your active context, use \"cox config use-context\" to select a different one"
        );
    }
    line(format!("deleted {word} {name} from {}", path.display()))
}

pub(super) async fn rename_context(args: &Args) -> Result<()> {
    let [old, new] = args.words.as_slice() else { bail!("accepts 2 arg(s), received {}", args.words.len()) };
    let (path, mut config) = read(args)?;
    if named(&config, "contexts", new).is_some() {
        bail!("cannot rename the context {old:?}, the context {new:?} already exists in {}", path.display());
    }
    let all = config.get_mut("contexts").and_then(Value::as_array_mut);
    let found = all.into_iter().flatten().find(|item| text(item, "/name") == old);
    let found = found.with_context(|| format!("cannot rename the context {old:?}, it's not in {}", path.display()))?;
    found["name"] = new.as_str().into();
    if text(&config, "/current-context") == old {
        config["current-context"] = new.as_str().into();
    }
    write(&path, &config)?;
    line(format!("Context {old:?} renamed to {new:?}."))
}

pub(super) async fn unset(args: &Args) -> Result<()> {
    let name = only_name(args)?;
    let (path, mut config) = read(args)?;
    match name.split('.').collect::<Vec<_>>().as_slice() {
        ["current-context"] => config["current-context"] = "".into(),
        [list @ ("contexts" | "clusters" | "users"), name] => {
            if let Some(all) = config.get_mut(*list).and_then(Value::as_array_mut) {
                all.retain(|item| text(item, "/name") != *name);
            }
        }
        [list @ ("contexts" | "clusters" | "users"), entry_name, rest @ ..] => {
            let field = list.trim_end_matches('s');
            let (entry, _) = entry(&mut config, list, entry_name, field)?;
            entry.remove(&rest.join("."));
        }
        _ => bail!("unable to parse {name} after [] at api.Config"),
    }
    write(&path, &config)?;
    line(format!("Property {name:?} unset."))
}

/// What entries may have.
const FIELDS: [(&str, &[&str]); 3] = [
    (
        "clusters",
        &[
            "server",
            "tls-server-name",
            "insecure-skip-tls-verify",
            "certificate-authority",
            "certificate-authority-data",
            "proxy-url",
            "disable-compression",
        ],
    ),
    ("contexts", &["cluster", "user", "namespace"]),
    (
        "users",
        &[
            "token",
            "tokenFile",
            "username",
            "password",
            "client-certificate",
            "client-certificate-data",
            "client-key",
            "client-key-data",
            "as",
            "as-uid",
        ],
    ),
];

/// Members of entries that hold bytes.
const BYTES: [&str; 3] = ["certificate-authority-data", "client-certificate-data", "client-key-data"];

pub(super) async fn set(args: &Args) -> Result<()> {
    use base64::Engine as _;
    let [name, value] = args.words.as_slice() else { bail!("Unexpected args: [{}]", args.words.join(" ")) };
    let (path, mut config) = read(args)?;
    match name.split('.').collect::<Vec<_>>().as_slice() {
        ["current-context"] => config["current-context"] = value.as_str().into(),
        [list @ ("contexts" | "clusters" | "users"), rest @ ..] if rest.len() > 1 => {
            let known = FIELDS.iter().find(|(name, _)| name == list).map_or(&[][..], |(_, fields)| fields);
            if !known.contains(&rest[rest.len() - 1]) {
                bail!("unable to parse {name}: {list} have no field {:?}", rest[rest.len() - 1]);
            }
            let (entry_name, field) = (rest[..rest.len() - 1].join("."), rest[rest.len() - 1]);
            let (entry, _) = entry(&mut config, list, &entry_name, list.trim_end_matches('s'))?;
            let value = match value.as_str() {
                "true" | "false" => (value == "true").into(),
                raw if BYTES.contains(&field) && args.on("set-raw-bytes") => {
                    base64::engine::general_purpose::STANDARD.encode(raw).into()
                }
                other => Value::from(other),
            };
            entry.insert(field.to_owned(), value);
        }
        _ => bail!("unable to parse {name} after [] at api.Config"),
    }
    write(&path, &config)?;
    line(format!("Property {name:?} set."))
}
