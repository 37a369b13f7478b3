//! Checks the shell scripts with ShellCheck, and the GitHub workflows with actionlint.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::INSTALL_HINT;
use crate::command::output;

/// Checks every file that git tracks or would add, and that begins as a script for sh or bash.
pub fn scripts(root: &Path) -> Result<()> {
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let files = output(Command::new("git").args(list).current_dir(root))?;
    run("shellcheck", files.split('\0').filter(|file| is_script(&root.join(file))), root)
}

/// Checks .github/workflows, including the scripts in their steps.
pub fn workflows(root: &Path) -> Result<()> {
    run("actionlint", [], root)
}

fn is_script(path: &Path) -> bool {
    let mut start = Vec::new();
    File::open(path).and_then(|file| file.take(32).read_to_end(&mut start)).is_ok()
        && ["#!/bin/sh", "#!/bin/bash", "#!/usr/bin/env bash"].iter().any(|line| start.starts_with(line.as_bytes()))
}

fn run<'a>(program: &str, files: impl IntoIterator<Item = &'a str>, root: &Path) -> Result<()> {
    let mut command = Command::new(testkit::tools::program(program));
    let done = command.args(files).current_dir(root).output();
    let done = done.with_context(|| format!("cannot start {program}; {INSTALL_HINT}"))?;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).trim());
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;

    #[test]
    #[ignore = "needs actionlint, git, shellcheck"]
    fn tool_findings_in_scripts_and_workflows_fail_the_check() {
        let dir = tempfile::tempdir().unwrap();
        output(Command::new("git").arg("init").current_dir(&dir)).unwrap();
        fs::create_dir_all(dir.path().join(".github/workflows")).unwrap();
        let check = |command: &str| {
            let job =
                format!("on: push\njobs:\n  a:\n    runs-on: ubuntu-latest\n    steps:\n      - run: {command}\n");
            fs::write(dir.path().join(".github/workflows/a.yml"), job).unwrap();
            fs::write(dir.path().join("script"), format!("#!/bin/sh\n{command}\n")).unwrap();
            [scripts(dir.path()), workflows(dir.path())]
        };
        check("ls \"$1\"").into_iter().for_each(Result::unwrap);
        for result in check("ls $1") {
            assert!(result.unwrap_err().to_string().contains("SC2086"));
        }
    }
}
