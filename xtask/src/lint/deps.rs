//! Finds unused dependencies: those of each crate with cargo-machete, and the entries of `[workspace.dependencies]`,
//! which it does not check.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{INSTALL_HINT, report};
use crate::command::{cargo, output};

/// Where scripts/install puts cargo-machete, relative to the workspace.
pub const TOOLS: &str = "target/tools";

/// Fails if a crate under `root` has a dependency that its source never names. Takes cargo-machete from `tools`, or
/// else from `PATH`.
pub fn machete(tools: &Path, root: &Path) -> Result<()> {
    let installed = tools.join("cargo-machete");
    let mut command = Command::new(if installed.exists() { installed.as_path() } else { Path::new("cargo-machete") });
    // Without the metadata, it skips dev-dependencies and misses libraries that are not named as their package is.
    command.args(["--with-metadata", "--skip-target-dir"]).current_dir(root);
    // With this variable, it can take itself for a subcommand of cargo and drop the first argument.
    command.env_remove("CARGO");
    let done = command.output().with_context(|| format!("cannot start cargo-machete; {INSTALL_HINT}"))?;
    let (stdout, stderr) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    // It exits with 0 after it has failed to analyze a crate.
    let is_complete = !stderr.contains("error when handling");
    ensure!(done.status.success() && is_complete, "{}\n{}", stderr.trim(), stdout.trim());
    Ok(())
}

/// Fails if `[workspace.dependencies]` has an entry that no member depends on.
pub fn workspace(root: &Path) -> Result<()> {
    let manifest = fs::read_to_string(root.join("Cargo.toml")).context("read Cargo.toml")?;
    let declared = workspace_dependencies(&manifest);
    ensure!(!declared.is_empty(), "Cargo.toml: found no entries under [workspace.dependencies]");
    let metadata = output(cargo().args(["metadata", "--format-version=1", "--no-deps"]).current_dir(root))?;
    let metadata: Value = serde_json::from_str(&metadata).context("parse the output of cargo metadata")?;
    let used: BTreeSet<&str> = (metadata["packages"].as_array().into_iter().flatten())
        .flat_map(|package| package["dependencies"].as_array().into_iter().flatten())
        .filter_map(|dependency| dependency["rename"].as_str().or(dependency["name"].as_str()))
        .collect();
    report(declared.difference(&used).map(|name| format!("Cargo.toml: no crate uses workspace.dependencies.{name}")))
}

/// The keys of `[workspace.dependencies]`.
fn workspace_dependencies(manifest: &str) -> BTreeSet<&str> {
    let (mut names, mut table) = (BTreeSet::new(), "");
    for line in manifest.lines().map(|line| line.split('#').next().unwrap_or_default().trim()) {
        if let Some(header) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            table = header;
            names.extend(header.strip_prefix("workspace.dependencies."));
        } else if table == "workspace.dependencies"
            && let Some((key, _)) = line.split_once('=')
        {
            names.extend(key.split('.').next().map(|name| name.trim().trim_matches('"')));
        }
    }
    names
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A workspace with the empty libraries `a` to `e`, and a root package with the given source.
    fn workspace_with(tables: &str, source: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let write = |folder: &str, name: &str, tables: &str, source: &str| {
            let folder = dir.path().join(folder);
            fs::create_dir_all(folder.join("src")).unwrap();
            let manifest = format!("[package]\nname = \"{name}\"\nedition = \"2024\"\n{tables}");
            fs::write(folder.join("Cargo.toml"), manifest).unwrap();
            fs::write(folder.join("src/lib.rs"), source).unwrap();
        };
        for name in ["a", "b", "c", "d", "e"] {
            write(&format!("crates/{name}"), name, "", "");
        }
        write(".", "root", &format!("[workspace]\nmembers = [\"crates/*\"]\n{tables}"), source);
        dir
    }

    #[test]
    fn unused_workspace_dependencies_are_found() {
        let tables = r#"
            [workspace.dependencies]
            # comment = "1"
            renamed = { package = "a", path = "crates/a", features = [
            ] }
            b = { path = "crates/b" }
            c = { path = "crates/c" }
            d.path = "crates/d"
            [workspace.dependencies.e]
            path = "crates/e"
            [dependencies]
            renamed.workspace = true
            [dev-dependencies]
            b.workspace = true
        "#;
        let error = workspace(workspace_with(tables, "").path()).unwrap_err().to_string();
        let names: Vec<&str> = error.lines().filter_map(|line| line.rsplit('.').next()).collect();
        assert_eq!(names, ["c", "d", "e"], "{error}");
    }

    #[test]
    #[ignore = "needs cargo-machete"]
    fn tool_machete_rejects_unused_dependencies_and_broken_manifests() {
        let check = |tables, source| machete(&crate::root().join(TOOLS), workspace_with(tables, source).path());
        let tables = "[dependencies]\na.path = \"crates/a\"\n[dev-dependencies]\nb.path = \"crates/b\"\n";
        check(tables, "use a::*;\nuse b::*;\n").unwrap();
        for (source, unused) in [("use b::*;\n", "\ta\n"), ("use a::*;\n", "\tb\n")] {
            let error = check(tables, source).unwrap_err().to_string();
            assert!(error.contains(unused), "{error}");
        }
        let error = check("[dependencies]\nabsent.path = \"absent\"\n", "").unwrap_err().to_string();
        assert!(error.contains("absent"), "{error}");
    }
}
