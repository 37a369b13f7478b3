//! Reads secrets and configs, and packs files into ConfigMaps.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::context::{Content, File, Options};
use crate::model::FileSource;
use crate::names::label;

/// For the files of one mount. An object holds 1 MiB, and binary files grow by a third.
pub(crate) const MAX_BYTES: usize = 700 << 10;
pub(crate) const MAX_FILES: usize = 500;

/// The content of a top-level secret or config. A variable with its name stands in for a file that is not committed.
pub(crate) fn content(options: &Options<'_>, all: &BTreeMap<String, FileSource>, name: &str) -> Result<File, String> {
    let source = all.get(name).ok_or_else(|| format!("{name} is not defined"))?;
    let variable = source.environment.as_deref().unwrap_or(name);
    let path = source.file.as_deref().and_then(|file| options.relative(file));
    let from_bytes = |bytes: Vec<u8>| File { bytes, is_executable: false };
    let file = match (&source.content, options.variable(variable), path) {
        (Some(content), ..) => from_bytes(content.clone().into_bytes()),
        (None, Some(value), _) => from_bytes(value),
        (None, None, Some(path)) if !matches!(options.repository.find(path)?, Content::Missing) => {
            options.repository.read(path)?
        }
        _ => return Err(format!("the content of {name} is not in the repository; set the secret variable {variable}")),
    };
    if file.bytes.len() > MAX_BYTES {
        return Err(format!("{name} is larger than {} KiB; copy it into an image", MAX_BYTES >> 10));
    }
    Ok(file)
}

/// Reads `paths` below `directory`. Returns `None` if they do not fit into a ConfigMap.
pub(crate) fn read_all(
    options: &Options<'_>,
    directory: &str,
    paths: &[String],
) -> Result<Option<BTreeMap<String, File>>, String> {
    let (mut files, mut bytes) = (BTreeMap::new(), 0);
    for path in paths {
        let file = options.repository.read(&format!("{directory}/{path}"))?;
        bytes += file.bytes.len();
        if bytes > MAX_BYTES || paths.len() > MAX_FILES {
            return Ok(None);
        }
        files.insert(path.clone(), file);
    }
    Ok(Some(files))
}

/// A ConfigMap, and the source of a volume that has its files under their paths.
pub(crate) fn config_map(name: &str, files: &BTreeMap<String, File>) -> (Value, Value) {
    let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    let mut items = Vec::new();
    for (index, (path, file)) in files.iter().enumerate() {
        let is_key = api::names::config_map_key(path).is_empty() && !path.starts_with('_');
        let key = if is_key { path.clone() } else { format!("_{index}-{}", label(path)) };
        match std::str::from_utf8(&file.bytes) {
            Ok(text) => object["data"][&key] = text.into(),
            Err(_) => object["binaryData"][&key] = STANDARD.encode(&file.bytes).into(),
        }
        items.push(json!({"key": key, "path": path, "mode": if file.is_executable { 0o755 } else { 0o644 }}));
    }
    (object, json!({"configMap": {"name": name, "items": items}}))
}
