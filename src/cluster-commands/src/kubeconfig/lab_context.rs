//! A lab's context in the user's kubeconfig: added and made current by `cox lab up`, and removed by `cox lab down`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use ctl::kubeconfig_file;
use ctl_cluster::kubeconfig::LAB_PREFIX as PREFIX;
use datadir::layout::Layout;
use datadir::state_file;
use json::{Value, json};
use lab::Lab;
use serde::{Deserialize, Serialize};

use super::merge::{Lock, default_file, listed_files, read};
use super::sudo::SudoUser;
use super::view::{Kubeconfig, Named};

const LISTS: [&str; 3] = ["clusters", "users", "contexts"];
/// In the lab's directory.
const RECORD: &str = "context.json";

/// What is needed to undo the change.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    name: String,
    file: PathBuf,
    /// The user with whose rights the file is changed, unless that is root.
    user: Option<SudoUser>,
    /// The contexts that were current before, the latest first. All but the last are other labs'.
    previous: Vec<String>,
    /// An empty file would hide this machine's own cluster from `cox get`, so it is removed again.
    created_file: bool,
}

/// The user's kubeconfig. That of a data directory does not count, because its cluster rewrites it.
fn user_file(sudo: Option<&SudoUser>) -> Result<PathBuf> {
    let mut listed = Vec::new();
    for path in listed_files(Path::new(""))? {
        // A directory that cannot be resolved fails when the file is read.
        let layout = path.parent().and_then(|dir| Layout::at(dir).ok());
        if !layout.map_or(Ok(false), |layout| layout.is_ours())? {
            listed.push(path);
        }
    }
    listed.iter().find(|path| may_exist(path)).or(listed.first()).cloned().map_or_else(|| default_file(sudo), Ok)
}

/// True after a failed probe, so that the file is read, which reports the error, and is never taken for one of ours.
fn may_exist(path: &Path) -> bool {
    util::fs::exists(path).unwrap_or(true)
}

fn as_user<T>(user: Option<&SudoUser>, work: impl FnOnce() -> Result<T>) -> Result<T> {
    match user {
        Some(user) => user.with_privileges(work),
        None => work(),
    }
}

/// Adds the lab's context to `file` or to the user's kubeconfig, and makes it current. Returns a message for the user.
pub fn add(lab: &Lab, file: Option<&Path>) -> Result<String> {
    let sudo = SudoUser::of_command("lab");
    let path = match file {
        Some(file) => std::path::absolute(file).with_context(|| format!("resolve {}", file.display()))?,
        None => user_file(sudo.as_ref())?,
    };
    let user = sudo.filter(|user| user.controls(&path));
    let current = Kubeconfig::of(&as_user(user.as_ref(), || read(&path))?).current_context().to_owned();
    let name = format!("{PREFIX}{}", lab.name());
    let mut record =
        Record { name, user, previous: vec![current.clone()], created_file: !may_exist(&path), file: path };
    if let Some(other) = current.strip_prefix(PREFIX).filter(|name| lab::check_name(name).is_ok())
        && let Ok(Some(other)) = state_file::read::<Record>(&lab.dir().with_file_name(other).join(RECORD))
        && other.file == record.file
    {
        record.previous.extend(other.previous.into_iter().filter(|name| *name != record.name));
        record.created_file = other.created_file;
    }
    let entries = entries_of(lab, &record.name)?;
    state_file::write(&lab.dir().join(RECORD), &record)?;
    let Record { name, file: path, user, .. } = &record;
    as_user(user.as_ref(), || {
        let _lock = Lock::take(path)?;
        kubeconfig_file::write(path, &with_context(read(path)?, name, entries))
    })?;

    let shown = super::quoted(&path.to_string_lossy());
    let first_listed = listed_files(Path::new(""))?.into_iter().find(|listed| may_exist(listed));
    Ok(match first_listed.map_or(file.is_none(), |listed| listed == *path) {
        // sudo removes the variable, which may name another cluster.
        true if user.is_some() && std::env::var_os("KUBECONFIG").is_none() => {
            format!("kubectl and cox now use the context {name} of {shown}. If you set KUBECONFIG, unset it.")
        }
        true => format!("kubectl and cox now use the context {name} of {shown}."),
        false => format!("To use the lab, run: export KUBECONFIG={shown}"),
    })
}

/// An entry for each of the [`LISTS`]. Only keys and certificates are copied, since Pods may write the source.
fn entries_of(lab: &Lab, name: &str) -> Result<[Value; 3]> {
    let source = kubeconfig_file::read(&lab.server()?.data_dir().join("kubeconfig"))?;
    let admin = Kubeconfig::of(&source);
    let first = admin.clusters().into_iter().next().zip(admin.users().into_iter().next());
    let (cluster, user) = first.context("the server's kubeconfig is empty")?;
    let (url, ca) = (lab.api_url()?, cluster.cluster().certificate_authority_data());
    let pair = user.user().client_certificate_data().zip(user.user().client_key_data());
    let (certificate, key) = pair.context("the server's kubeconfig has no client certificate")?;
    Ok([
        json!({"name": name, "cluster": {"server": url.as_str(), "certificate-authority-data": ca}}),
        json!({"name": name, "user": {"client-certificate-data": certificate, "client-key-data": key}}),
        json!({"name": name, "context": {"cluster": name, "user": name}}),
    ])
}

/// Undoes [`add`] for the lab with this directory. Returns a message if another context has become current.
pub fn remove(lab_dir: &Path) -> Result<Option<String>> {
    let record = state_file::read::<Record>(&lab_dir.join(RECORD))?;
    let Some(record) = record.filter(|record| may_exist(&record.file)) else { return Ok(None) };
    as_user(record.user.as_ref(), || {
        let path = &record.file;
        let _lock = Lock::take(path)?;
        let before = read(path)?;
        let after = without_context(before.clone(), &record.name, &record.previous);
        if record.created_file && LISTS.iter().all(|list| entries(&after, list).next().is_none()) {
            fs::remove_file(path).with_context(|| format!("remove {}", path.display()))?;
        } else if after != before {
            kubeconfig_file::write(path, &after)?;
        }
        let current = Kubeconfig::of(&after).current_context();
        let has_switched = !current.is_empty() && current != Kubeconfig::of(&before).current_context();
        Ok(has_switched.then(|| format!("the current context is {} again", super::quoted(current))))
    })
}

fn entries<'a>(config: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    config[list].as_array().into_iter().flatten()
}

fn other_entries(config: &Value, list: &str, name: &str) -> Vec<Value> {
    entries(config, list).filter(|entry| Named::of(entry).name() != Some(name)).cloned().collect()
}

fn with_context(mut config: Value, name: &str, new: [Value; 3]) -> Value {
    if config.is_null() {
        config = json!({"apiVersion": "v1", "kind": "Config"});
    }
    for (list, entry) in LISTS.into_iter().zip(new) {
        config[list] = other_entries(&config, list, name).into_iter().chain([entry]).collect();
    }
    config["current-context"] = name.into();
    config
}

fn without_context(mut config: Value, name: &str, previous: &[String]) -> Value {
    for list in LISTS {
        if config[list].is_array() {
            config[list] = other_entries(&config, list, name).into_iter().collect();
        }
    }
    if Kubeconfig::of(&config).current_context() == name {
        // A context of the user's own may be defined in another file.
        let is_defined = |name: &str| entries(&config, "contexts").any(|it| Named::of(it).name() == Some(name));
        let usable = previous.iter().find(|name| !name.starts_with(PREFIX) || is_defined(name));
        config["current-context"] = usable.map_or("", String::as_str).into();
    }
    config
}
