//! Reads CDI specifications and finds the devices that a container names.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Edits;

const MAX_FILE_BYTES: u64 = 4 << 20;
const MAX_FILES: usize = 4096;
/// How many known devices and broken files an error lists.
const MAX_LISTED: usize = 8;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Spec {
    cdi_version: String,
    kind: String,
    #[serde(default, rename = "annotations")]
    _annotations: IgnoredAny,
    devices: Vec<Device>,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Device {
    /// YAML files have unquoted numbers here.
    name: serde_json::Value,
    #[serde(default, rename = "annotations")]
    _annotations: IgnoredAny,
    #[serde(default)]
    container_edits: Edits,
}

impl Device {
    fn name(&self) -> String {
        self.name.as_str().map_or_else(|| self.name.to_string(), str::to_owned)
    }
}

struct Loaded {
    /// The index of its directory.
    priority: usize,
    path: PathBuf,
    spec: Spec,
}

/// Checks the text of a specification, in JSON or YAML.
///
/// # Errors
/// It is malformed, has an unknown field, or is of an unknown major version.
pub fn check_spec(text: &str) -> Result<(), String> {
    parse(text).map(drop)
}

fn parse(text: &str) -> Result<Spec, String> {
    let mut options = serde_saphyr::Options::default();
    options.with_snippet = false;
    let mut document: serde_json::Value = match serde_json::from_str(text) {
        Ok(document) => document,
        Err(_) => serde_saphyr::from_str_with_options(text, options).map_err(|e| util::redact::parse_error(&e))?,
    };
    remove_nulls(&mut document);
    let spec: Spec = serde_json::from_value(document).map_err(|error| error.to_string())?;
    if !matches!(spec.cdi_version.trim_start_matches('v').split('.').next(), Some("0" | "1")) {
        return Err(format!("unsupported cdiVersion {:?}", spec.cdi_version));
    }
    Ok(spec)
}

/// Go writes an empty list as `null`, and so does a YAML key without a value.
fn remove_nulls(document: &mut serde_json::Value) {
    let mut pending = vec![document];
    while let Some(value) = pending.pop() {
        match value {
            serde_json::Value::Array(items) => pending.extend(items),
            serde_json::Value::Object(fields) => {
                fields.retain(|_, field| !field.is_null());
                pending.extend(fields.values_mut());
            }
            _ => {}
        }
    }
}

fn read(path: &Path) -> Result<Spec, String> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_string(&mut text));
    if read.map_err(|error| error.to_string())? as u64 > MAX_FILE_BYTES {
        return Err(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20));
    }
    parse(&text)
}

/// The valid specifications, and a message for each other file.
fn load(directories: &[&Path]) -> (Vec<Loaded>, Vec<String>) {
    let (mut loaded, mut broken) = (Vec::new(), Vec::new());
    for (priority, directory) in directories.iter().enumerate() {
        let entries = util::fs::list(directory).map_err(|error| broken.push(error.to_string())).unwrap_or_default();
        let has_extension = |path: &PathBuf| path.extension().is_some_and(|e| e == "json" || e == "yaml");
        // A file that cannot be inspected is reported when it is read.
        let is_spec = |path: &PathBuf| has_extension(path) && util::fs::is_file(path).unwrap_or(true);
        for path in entries.into_iter().map(|entry| entry.path).filter(is_spec).take(MAX_FILES) {
            match read(&path) {
                Ok(spec) => loaded.push(Loaded { priority, path, spec }),
                Err(why) => broken.push(format!("{} is invalid: {why}", path.display())),
            }
        }
    }
    (loaded, broken)
}

/// The edits of the named devices, each preceded once by the common edits of its specification.
///
/// # Errors
/// A name is malformed, unknown, or defined twice in one directory.
pub(super) fn resolve(directories: &[&Path], names: &[&str]) -> Result<Edits, String> {
    let (loaded, broken) = load(directories);
    let mut edits = Edits::default();
    let mut used: Vec<&Path> = Vec::new();
    for (index, qualified) in names.iter().enumerate() {
        if names[..index].contains(qualified) {
            continue;
        }
        let parts = qualified.split_once('=').filter(|(kind, name)| kind.contains('/') && !name.is_empty());
        let (kind, name) = parts.ok_or_else(|| format!("{qualified:?} is not of the form vendor.com/class=name"))?;
        let of_kind = loaded.iter().filter(|file| file.spec.kind == kind);
        let devices = of_kind.flat_map(|file| file.spec.devices.iter().map(move |device| (file, device)));
        let mut matches = devices.filter(|(_, device)| device.name() == name).rev();
        let (file, device) = matches.next().ok_or_else(|| unresolvable(qualified, directories, &loaded, &broken))?;
        if let Some((other, _)) = matches.next().filter(|(other, _)| other.priority == file.priority) {
            return Err(format!("{qualified} is defined in both {} and {}", file.path.display(), other.path.display()));
        }
        if !used.contains(&file.path.as_path()) {
            used.push(&file.path);
            edits.append(&file.spec.container_edits)?;
        }
        edits.append(&device.container_edits)?;
    }
    Ok(edits)
}

fn unresolvable(name: &str, directories: &[&Path], loaded: &[Loaded], broken: &[String]) -> String {
    let directories: Vec<_> = directories.iter().map(|directory| directory.to_string_lossy()).collect();
    let specs = loaded.iter().map(|file| &file.spec);
    let known = specs.flat_map(|spec| spec.devices.iter().map(|device| format!("{}={}", spec.kind, device.name())));
    let known: Vec<String> = known.take(MAX_LISTED).collect();
    let known = if known.is_empty() { "no devices".to_owned() } else { known.join(", ") };
    let broken: String = broken.iter().take(MAX_LISTED).flat_map(|why| ["; ", why]).collect();
    format!("unresolvable CDI devices {name}: {} define {known}{broken}", directories.join(" and "))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn spec(marker: &str) -> String {
        format!(
            "cdiVersion: 0.5.0\nkind: a.test/gpu\ncontainerEdits: {{env: [ALL={marker}]}}\ndevices:\n\
             - {{name: 0, containerEdits: {{env: [ZERO={marker}]}}}}\n- {{name: one, containerEdits: {{env: [ONE=1]}}}}"
        )
    }

    #[test]
    fn the_later_directory_wins_and_common_edits_apply_once() {
        let (etc, run) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let directories = [etc.path(), run.path()];
        std::fs::write(etc.path().join("a.yaml"), spec("etc")).unwrap();
        std::fs::write(run.path().join("a.yaml"), spec("run")).unwrap();
        std::fs::write(run.path().join("a.yaml.tmp"), spec("partial")).unwrap();
        let edits = resolve(&directories, &["a.test/gpu=0", "a.test/gpu=one", "a.test/gpu=0"]).unwrap();
        assert_eq!(edits.env, ["ALL=run", "ZERO=run", "ONE=1"]);
        std::fs::write(run.path().join("b.yaml"), spec("twice")).unwrap();
        assert!(resolve(&directories, &["a.test/gpu=0"]).unwrap_err().contains("is defined in both"));
    }

    #[test]
    fn empty_fields_are_accepted_and_misspelled_ones_are_not() {
        let check = |device: &str| {
            check_spec(&format!(
                "cdiVersion: 0.6.0\nkind: a/b\nannotations: {{a: b}}\ncontainerEdits:\ndevices: [{device}]"
            ))
        };
        assert_eq!(
            check("{name: a, annotations: {a: b}, containerEdits: {env: null, mounts: [{options: null}]}}"),
            Ok(())
        );
        for edits in ["deviceNode: []", "mounts: [{readOnly: true}]", "hooks: [{name: a}]"] {
            let error = check(&format!("{{name: a, containerEdits: {{{edits}}}}}")).unwrap_err();
            assert!(error.starts_with("unknown field"), "{error}");
        }
    }

    #[test]
    fn errors_name_the_known_devices_and_the_broken_files() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("a.yaml"), spec("x")).unwrap();
        std::fs::write(directory.path().join("b.json"), r#"{"cdiVersion": "2.0.0", "kind": "b/c", "devices": []}"#)
            .unwrap();
        let error = |name| resolve(&[directory.path()], &[name]).unwrap_err();
        let unknown = error("b/c=0");
        assert!(unknown.contains("define a.test/gpu=0, a.test/gpu=one; "), "{unknown}");
        assert!(unknown.ends_with("b.json is invalid: unsupported cdiVersion \"2.0.0\""), "{unknown}");
        assert!(error("gpu=0").contains("not of the form"));
    }
}
