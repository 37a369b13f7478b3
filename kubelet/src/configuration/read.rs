//! Files with a KubeletConfiguration, and directories of drop-ins: read strictly, with upstream's texts.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::Error;
use super::fields::{self, Kind};

const VERSION: &str = "kubelet.config.k8s.io/v1beta1";
const KIND: &str = "KubeletConfiguration";

/// The fields of a file.
pub fn file(path: &Path) -> Result<Map<String, Value>, Error> {
    let failed = |why: String| Error::File { path: path.to_owned(), why };
    let text = fs::read_to_string(path)
        .map_err(|error| failed(format!("failed to read kubelet config file {path:?}, error: {error}")))?;
    if text.is_empty() {
        return Err(failed(format!("kubelet config file {path:?} was empty")));
    }
    let root = std::path::absolute(path).ok().and_then(|path| Some(path.parent()?.to_owned())).unwrap_or_default();
    parse(&text, &root).map_err(|why| failed(format!("failed to decode: {why}")))
}

/// The `.conf` files below a directory, in the order in which they hold: by name, those of subdirectories among them.
pub fn drop_ins(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let failed = |why: std::io::Error| Error::Directory { path: directory.to_owned(), why };
    let mut entries: Vec<PathBuf> = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        entries.push(entry.map_err(failed)?.path());
    }
    entries.sort();
    let mut found = Vec::new();
    for path in entries {
        if util::fs::is_dir(&path).map_err(failed)? {
            found.extend(drop_ins(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "conf") {
            found.push(path);
        }
    }
    Ok(found)
}

fn parse(text: &str, root: &Path) -> Result<Map<String, Value>, String> {
    let document = api::yaml::parse(text.as_bytes()).map_err(|error| error.to_string())?;
    // By way of text: the two kinds of JSON values have no other.
    let value: Value = serde_json::from_str(&document.value.to_string()).map_err(|error| error.to_string())?;
    let Value::Object(mut object) = value else { return Err(format!("not a {KIND}")) };
    let mut named = |key: &str| object.remove(key).and_then(|v| v.as_str().map(str::to_owned)).unwrap_or_default();
    let (version, kind) = (named("apiVersion"), named("kind"));
    if kind.is_empty() {
        return Err("Object 'Kind' is missing".to_owned());
    }
    if (version.as_str(), kind.as_str()) != (VERSION, KIND) {
        return Err(format!("no kind {kind:?} is registered for version {version:?}"));
    }
    let mut unknown: Vec<String> = document.duplicates;
    walk(&mut object, "", root, &mut unknown)?;
    if unknown.is_empty() { Ok(object) } else { Err(format!("strict decoding error: {}", unknown.join(", "))) }
}

/// Checks each field's kind, gathers those that there are not, and makes paths absolute.
fn walk(object: &mut Map<String, Value>, at: &str, root: &Path, unknown: &mut Vec<String>) -> Result<(), String> {
    for (key, value) in object {
        let path = if at.is_empty() { key.clone() } else { format!("{at}.{key}") };
        if value.is_null() {
            continue;
        }
        match fields::find(&path) {
            Some(field) => check(field.kind, &path, value)?,
            None if fields::is_object(&path) => match value {
                Value::Object(inner) => walk(inner, &path, root, unknown)?,
                other => return Err(mismatch(&path, other, "struct")),
            },
            None => unknown.push(format!("unknown field {path:?}")),
        }
        if let (Some(Kind::Path), Some(text)) = (fields::find(&path).map(|field| field.kind), value.as_str())
            && !text.is_empty()
        {
            *value = Value::String(root.join(text).to_string_lossy().into_owned());
        }
    }
    Ok(())
}

fn mismatch(path: &str, value: &Value, wanted: &str) -> String {
    let got = match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    format!("json: cannot unmarshal {got} into Go struct field {KIND}.{path} of type {wanted}")
}

fn check(kind: Kind, path: &str, value: &Value) -> Result<(), String> {
    let (fits, wanted) = match kind {
        Kind::Bool => (value.is_boolean(), "bool"),
        Kind::Int => (value.is_i64(), "int32"),
        Kind::Ratio => (value.is_number(), "float64"),
        Kind::Text | Kind::Path | Kind::Span => (value.is_string(), "string"),
        Kind::Texts => (value.as_array().is_some_and(|list| list.iter().all(Value::is_string)), "[]string"),
        Kind::Map | Kind::Thresholds => {
            (value.as_object().is_some_and(|map| map.values().all(Value::is_string)), "map[string]string")
        }
        Kind::Bools => (value.as_object().is_some_and(|map| map.values().all(Value::is_boolean)), "map[string]bool"),
        Kind::Json => (true, ""),
    };
    if !fits {
        return Err(mismatch(path, value, wanted));
    }
    match value.as_str().filter(|_| kind == Kind::Span) {
        Some(text) => util::duration::parse(text).map(drop).map_err(|why| why.to_string()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn files_are_read_strictly() {
        let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";
        let read = |body: &str| parse(&format!("{head}{body}"), Path::new("/etc/k"));
        let good = read("maxPods: 50\nstaticPodPath: m\nauthentication: {x509: {clientCAFile: /ca}}\n").unwrap();
        assert_eq!((&good["maxPods"], &good["staticPodPath"]), (&Value::from(50), &Value::from("/etc/k/m")));
        assert_eq!(good["authentication"]["x509"]["clientCAFile"], "/ca");
        for (body, why) in [
            ("maxPod: 50\n", "strict decoding error: unknown field \"maxPod\""),
            ("authorization: {mod: x}\n", "strict decoding error: unknown field \"authorization.mod\""),
            (
                "maxPods: many\n",
                "json: cannot unmarshal string into Go struct field KubeletConfiguration.maxPods of type int32",
            ),
            ("imageMinimumGCAge: 2 minutes\n", "time: unknown unit \" minutes\" in duration \"2 minutes\""),
        ] {
            assert_eq!(read(body).unwrap_err(), why, "{body}");
        }
        assert_eq!(parse("maxPods: 1\n", Path::new("/")).unwrap_err(), "Object 'Kind' is missing");
    }
}
