//! Pure: an App's variables, and the other fields that apply only where the App writes the objects itself.

use std::collections::BTreeMap;

use app::Spec;

use crate::Input;
use crate::error::{Error, Result};

const MAX_VARIABLES: usize = 1000;
const MAX_BYTES: usize = 512 << 10;

/// The plain and the secret variables. A secret one wins.
pub fn all(input: &Input) -> Result<BTreeMap<String, Vec<u8>>> {
    let plain = input.spec.variables.iter().map(|(name, value)| (name.clone(), value.clone().into_bytes()));
    let all: BTreeMap<String, Vec<u8>> = plain.chain(input.secrets.variables.clone()).collect();
    if let Some(name) = all.keys().find(|name| !api::names::config_map_key(name).is_empty()) {
        return Err(Error::revision(format!("the variable {name:?} may have only letters, digits, `-`, `_` and `.`")));
    }
    if all.len() > MAX_VARIABLES || all.values().map(Vec::len).sum::<usize>() > MAX_BYTES {
        return Err(Error::revision(format!("there are over {MAX_VARIABLES} variables or {} KiB", MAX_BYTES >> 10)));
    }
    Ok(all)
}

/// Fails if the spec has a field that manifests or a chart would ignore.
pub fn refuse_with_manifests(spec: &Spec) -> Result<()> {
    let has_variables = !spec.variables.is_empty() || spec.secret_variables.is_some();
    let fields = [
        (spec.host.is_some() || !spec.hosts.is_empty(), "host applies", "add an Ingress to them"),
        (has_variables, "variables apply", "set `env` in them, or use the chart's values"),
        (!spec.replicas.is_empty(), "replicas apply", "set `replicas` in them, or use the chart's values"),
    ];
    match fields.into_iter().find(|(is_set, ..)| *is_set) {
        Some((_, field, advice)) => {
            Err(Error::revision(format!("{field} only to an App without manifests, or with a Compose file; {advice}")))
        }
        None => Ok(()),
    }
}
