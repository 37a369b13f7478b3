//! Checks the dashboard's JavaScript with the TypeScript compiler and ESLint, in the versions that its package pins.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::INSTALL_HINT;

/// The folder of package.json and of both tools' configuration, relative to the workspace.
pub const PACKAGE: &str = "ctl/dashboard";

/// Fails on a type error in the files that the package's tsconfig.json includes.
pub fn tsc(package: &Path) -> Result<()> {
    run(package, "typescript/bin/tsc", &["--project", "tsconfig.json"])
}

/// Fails on an error or warning in any script of the package.
pub fn eslint(package: &Path) -> Result<()> {
    run(package, "eslint/bin/eslint.js", &["--max-warnings=0", "."])
}

fn run(package: &Path, script: &str, args: &[&str]) -> Result<()> {
    let path = package.join("node_modules").join(script);
    ensure!(path.exists(), "{} is missing; {INSTALL_HINT}", path.display());
    let done = Command::new("node").arg(&path).args(args).current_dir(package).output();
    let done = done.with_context(|| format!("cannot start node; {INSTALL_HINT}"))?;
    let text = [done.stdout, done.stderr].concat();
    ensure!(
        done.status.success(),
        "{script} failed in {} ({}):\n{}",
        package.display(),
        done.status,
        String::from_utf8_lossy(&text).trim()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;

    /// A package with the dashboard's tools and configuration, and one script.
    fn package(script: &str) -> tempfile::TempDir {
        let (dir, real) = (tempfile::tempdir().unwrap(), crate::root().join(PACKAGE));
        for name in ["package.json", "tsconfig.json", "eslint.config.js"] {
            fs::copy(real.join(name), dir.path().join(name)).unwrap();
        }
        std::os::unix::fs::symlink(real.join("node_modules"), dir.path().join("node_modules")).unwrap();
        fs::create_dir_all(dir.path().join("assets/views")).unwrap();
        fs::write(dir.path().join("assets/views/bad.js"), script).unwrap();
        dir
    }

    #[test]
    #[ignore = "needs eslint"]
    fn tool_tsc_is_strict() {
        let dir = package("export const id = (untyped) => untyped;\ndocument.querySelector('a').click();\n");
        let error = tsc(dir.path()).unwrap_err().to_string();
        for finding in ["'untyped' implicitly has an 'any' type", "possibly 'null'"] {
            assert!(error.contains(finding), "{finding}: {error}");
        }
    }

    #[test]
    #[ignore = "needs eslint"]
    fn tool_eslint_rejects_mistakes_sinks_and_suppressions() {
        let cases = [
            ("const unused = 1;", "no-unused-vars"),
            ("document.body.innerHTML = location.hash;", "no-restricted-properties"),
            ("eval(location.hash);", "no-eval"),
            ("setTimeout('alert(1)');", "no-implied-eval"),
            ("new Function(location.hash)();", "no-new-func"),
            ("// @ts-ignore", "no-warning-comments"),
        ];
        let dir = package(&cases.map(|(line, _)| line).join("\n"));
        let error = eslint(dir.path()).unwrap_err().to_string();
        for (_, rule) in cases {
            assert!(error.contains(rule), "{rule}: {error}");
        }
    }

    #[test]
    fn a_missing_tool_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        for check in [tsc, eslint] {
            assert!(check(dir.path()).unwrap_err().to_string().contains(INSTALL_HINT));
        }
    }
}
