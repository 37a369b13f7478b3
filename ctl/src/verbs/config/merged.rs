//! The kubeconfig as `config view` shows it: all files merged, and with `--flatten` the referenced files embedded.

use std::path::Path;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use json::Value;
use views::List;

use super::{named, read, read_file};
use crate::error::Result;
use crate::flags::Args;
use crate::kubeconfig;

views::view! {
    struct Kubeconfig<'a> {
        current_context: &'a str = "current-context",
        clusters: List<'a, Entry<'a>>,
        contexts: List<'a, Entry<'a>>,
        users: List<'a, Entry<'a>>,
    }

    struct Entry<'a> {
        name: &'a str,
    }
}

/// Merges the kubeconfig files. The first file that defines a name or a current context wins.
pub(super) fn load(args: &Args) -> Result<Value> {
    let mut paths = kubeconfig::paths(args);
    if !args.on_unless_off("merge") && kubeconfig::explicit_path(args).is_none() {
        bail!("if merge==false a precise file must be specified");
    }
    paths.retain(|path| crate::kubeconfig_file::may_exist(path));
    let mut merged = read(args)?.1;
    for path in paths.iter().skip(1) {
        let other = read_file(path)?;
        let (own, other) = (Kubeconfig::of(&merged), Kubeconfig::of(&other));
        let lists = [
            ("clusters", union(own.clusters(), other.clusters())),
            ("contexts", union(own.contexts(), other.contexts())),
            ("users", union(own.users(), other.users())),
        ];
        if own.current_context().is_empty() {
            merged["current-context"] = other.current_context().into();
        }
        for (list, entries) in lists {
            merged[list] = entries;
        }
    }
    Ok(merged)
}

/// The entries of `first`, and then those of `second` with other names.
fn union<'a>(first: List<'a, Entry<'a>>, second: List<'a, Entry<'a>>) -> Value {
    let added = second.iter().filter(|entry| first.iter().all(|known| known.name() != entry.name()));
    first.iter().chain(added).map(|entry| entry.json().clone()).collect()
}

/// Replaces references to certificate and key files with their contents.
pub(super) fn flatten(config: &mut Value, args: &Args) -> Result<()> {
    for (list, field, key) in [
        ("clusters", "cluster", "certificate-authority"),
        ("users", "user", "client-certificate"),
        ("users", "user", "client-key"),
    ] {
        for entry in config.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let name = Entry::of(entry).name().to_owned();
            let Some(fields) = entry.get_mut(field).and_then(Value::as_object_mut) else { continue };
            let Some(file) = fields.remove(key) else { continue };
            // A relative path starts at the kubeconfig file that defines the entry.
            let defines = |path: &&Path| read_file(path).is_ok_and(|config| named(&config, list, &name).is_some());
            let paths = kubeconfig::paths(args);
            let directory = paths.iter().map(|path| path.as_path()).find(defines).and_then(Path::parent);
            let file = directory.unwrap_or(Path::new("")).join(file.as_str().unwrap_or_default());
            let bytes = util::text::read_bytes(&file).with_context(|| format!("read {key} {}", file.display()))?;
            fields.insert(format!("{key}-data"), base64::engine::general_purpose::STANDARD.encode(bytes).into());
        }
    }
    Ok(())
}
