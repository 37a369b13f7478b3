//! Lists the crates and system libraries in a binary as a CycloneDX document, for vulnerability scanners.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::VERSION;
use crate::dist::licenses::{linked_crates, system_libraries};
use crate::dist::{Arch, read};

/// The document for a binary that this machine builds for `arch`. The same inputs give the same text.
pub fn cyclonedx(root: &Path, arch: Arch) -> Result<String> {
    let os_release = read(Path::new("/etc/os-release"))?;
    let field = |key: &str| os_release.lines().find_map(|line| Some(line.strip_prefix(key)?.trim_matches('"')));
    let system = field("ID=").context("/etc/os-release has no ID")?;
    let system_version = field("VERSION_ID=").unwrap_or("unstable");

    let qualifiers = format!("?arch=source&distro={system}-{system_version}");
    let libraries: Vec<Value> = (system_libraries(arch)?.iter())
        .map(|source| library(&format!("deb/{system}"), &source.name, &source.version, &qualifiers))
        .collect();
    // Scanners choose the advisories for the system libraries by this component.
    let mut direct =
        vec![json!({"type": "operating-system", "bom-ref": system, "name": system, "version": system_version})];
    for package in linked_crates(root, &arch.target())? {
        let field = |key: &str| package[key].as_str().with_context(|| format!("cargo metadata lacks a crate's {key}"));
        let mut component = library("cargo", field("name")?, field("version")?, "");
        if let Some(license) = package["license"].as_str() {
            // Old crates write "MIT/Apache-2.0", which is not an SPDX expression.
            let choices: Vec<&str> = license.split('/').map(str::trim).collect();
            component["licenses"] = json!([{"expression": choices.join(" OR ")}]);
        }
        direct.push(component);
    }
    let references = |components: &[Value]| Value::from_iter(components.iter().map(|entry| entry["bom-ref"].clone()));
    let document = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {"type": "application", "bom-ref": "cox", "name": "coxswain", "version": VERSION}},
        "components": Vec::from_iter(direct.iter().chain(&libraries)),
        "dependencies": [
            {"ref": "cox", "dependsOn": references(&direct)},
            {"ref": system, "dependsOn": references(&libraries)},
        ],
    });
    Ok(format!("{document:#}\n"))
}

fn library(ecosystem: &str, name: &str, version: &str, qualifiers: &str) -> Value {
    let url = format!("pkg:{ecosystem}/{name}@{}{qualifiers}", version.replace('+', "%2B"));
    json!({"type": "library", "bom-ref": url, "name": name, "version": version, "purl": url})
}
