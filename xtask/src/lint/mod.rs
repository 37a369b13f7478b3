//! `cargo xtask lint`: the static checks that CI runs on the JavaScript, manifests, scripts and Rust code.

mod deps;
mod js;
mod rust;
mod shell;

use std::path::Path;

use anyhow::{Result, bail, ensure};

/// Ends the error for a missing tool.
const INSTALL_HINT: &str = "run `scripts/install lint`";

struct Check<'a> {
    /// The argument that selects this check.
    group: &'static str,
    name: &'static str,
    /// Takes the workspace's root. The error lists the findings, or says why the check could not run.
    run: &'a dyn Fn(&Path) -> Result<()>,
}

/// Runs the checks of the given groups, or all of them, on the workspace at `root`. A failed check stops no other.
///
/// With `build_log`, clippy does not run: the file has Cargo's JSON messages from a build that already ran it.
pub fn run(root: &Path, groups: &[&str], build_log: Option<&Path>) -> Result<()> {
    // Clippy is last because it takes longest.
    let checks = [
        Check { group: "js", name: "tsc", run: &|root| js::tsc(&root.join(js::PACKAGE)) },
        Check { group: "js", name: "eslint", run: &|root| js::eslint(&root.join(js::PACKAGE)) },
        Check { group: "deps", name: "workspace dependencies", run: &deps::workspace },
        Check { group: "deps", name: "cargo-machete", run: &|root| deps::machete(&root.join(deps::TOOLS), root) },
        Check { group: "shell", name: "shellcheck", run: &shell::scripts },
        Check { group: "shell", name: "actionlint", run: &shell::workflows },
        Check { group: "rust", name: "rustfmt", run: &rust::check_format },
        Check { group: "rust", name: "clippy", run: &|root| rust::check_clippy(root, build_log) },
    ];
    run_checks(&checks, root, groups)
}

fn run_checks(checks: &[Check], root: &Path, groups: &[&str]) -> Result<()> {
    if let Some(unknown) = groups.iter().find(|group| checks.iter().all(|check| check.group != **group)) {
        let mut known: Vec<&str> = checks.iter().map(|check| check.group).collect();
        known.dedup();
        bail!("lint: unknown check {unknown:?}; choose from {}", known.join(", "));
    }
    let mut failed = Vec::new();
    for check in checks.iter().filter(|check| groups.is_empty() || groups.contains(&check.group)) {
        eprintln!("==> {}", check.name);
        if let Err(error) = (check.run)(root) {
            eprintln!("{error:#}");
            failed.push(check.name);
        }
    }
    ensure!(failed.is_empty(), "lint failed: {}", failed.join(", "));
    eprintln!("lint: no findings");
    Ok(())
}

/// Fails with the findings, one after the other, if there are any.
fn report(findings: impl IntoIterator<Item = String>) -> Result<()> {
    let findings: Vec<String> = findings.into_iter().collect();
    ensure!(findings.is_empty(), "{}", findings.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_selected_check_runs_although_one_fails() {
        let checks = [
            Check { group: "a", name: "first", run: &|_| bail!("a finding") },
            Check { group: "b", name: "second", run: &|_| Ok(()) },
            Check { group: "c", name: "third", run: &|_| bail!("a missing tool") },
        ];
        let run = |groups: &[&str]| run_checks(&checks, Path::new("."), groups).map_err(|error| error.to_string());
        assert_eq!(run(&[]), Err("lint failed: first, third".into()));
        assert_eq!(run(&["b", "c"]), Err("lint failed: third".into()));
        assert_eq!(run(&["b"]), Ok(()));
        assert_eq!(run(&["b", "d"]), Err("lint: unknown check \"d\"; choose from a, b, c".into()));
    }
}
