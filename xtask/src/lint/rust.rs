//! Runs rustfmt and clippy, with warnings as errors, on the Rust files added after the baseline commit.
//!
//! Older files are not linted. Clippy can only check whole crates, so it runs with every lint capped at "warn" and its
//! diagnostics are then filtered by file.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;

use super::report;
use crate::command::output;

/// Files that exist in this commit are old, and stay old when they are moved.
const BASELINE: &str = "f69a577";

/// Fails if rustfmt would change a new file of the workspace at `root`.
pub fn check_format(root: &Path) -> Result<()> {
    let files = new_files(root, BASELINE)?;
    eprintln!("checking {} files added after {BASELINE}", files.len());
    report(rustfmt(root, &files)?)
}

/// Fails on a warning in a new file of the workspace at `root`, and on a compile error in any file.
pub fn check_clippy(root: &Path, build_log: Option<&Path>) -> Result<()> {
    let files = new_files(root, BASELINE)?;
    report(match build_log {
        Some(path) => findings(&fs::read(path).with_context(|| format!("read {}", path.display()))?, &files)?,
        None => clippy(root, &files)?,
    })
}

/// The Rust files of the work tree, committed or not, that neither exist in `baseline` nor were moved from there.
fn new_files(root: &Path, baseline: &str) -> Result<BTreeSet<String>> {
    let git =
        |args: &[&str]| output(Command::new("git").args(["-c", "core.quotePath=false"]).args(args).current_dir(root));
    let listing = git(&["ls-tree", "-r", "--name-only", baseline])
        .with_context(|| format!("list the files of {baseline}; in a shallow clone, run `git fetch --unshallow`"))?;
    let mut old: BTreeSet<String> = listing.lines().map(str::to_owned).collect();
    // Commit by commit, because a file that was moved and later rewritten no longer resembles its origin.
    let moves = ["--find-renames", "--diff-filter=R", "--name-status"];
    let range = format!("{baseline}..HEAD");
    let committed = git(&[&["log", "--reverse", "--topo-order", "--format=", &range], &moves[..]].concat())?;
    let uncommitted = git(&[&["diff", "HEAD"], &moves[..]].concat())?;
    for line in committed.lines().chain(uncommitted.lines()) {
        if let [_, from, to] = line.split('\t').collect::<Vec<_>>()[..]
            && old.remove(from)
        {
            old.insert(to.to_owned());
        }
    }
    let present = git(&["ls-files", "--cached", "--others", "--exclude-standard", "*.rs"])?;
    Ok(present.lines().filter(|file| !old.contains(*file) && root.join(file).exists()).map(str::to_owned).collect())
}

/// The files that one run of rustfmt over all of them does not clear. A run for each file would take minutes.
fn suspects<'a>(root: &Path, files: &'a BTreeSet<String>) -> Result<Vec<&'a String>> {
    let mut rustfmt = Command::new("rustfmt");
    rustfmt.args(["--edition", "2024", "--check", "--files-with-diff", "--config", "skip_children=true"]).args(files);
    let done = rustfmt.current_dir(root).stdin(Stdio::null()).output().context("run rustfmt")?;
    let listed = String::from_utf8_lossy(&done.stdout);
    let is_complete = done.stderr.is_empty() && matches!(done.status.code(), Some(0 | 1));
    Ok(files.iter().filter(|file| !is_complete || listed.contains(file.as_str())).collect())
}

/// One finding for each file that rustfmt would change.
fn rustfmt(root: &Path, files: &BTreeSet<String>) -> Result<Vec<String>> {
    let mut findings = Vec::new();
    for file in suspects(root, files)? {
        let path = root.join(file);
        let source = fs::read_to_string(&path).with_context(|| format!("read {file}"))?;
        // Given a path, rustfmt would also check the modules that the file declares, which may be old. Given standard
        // input, `--check` exits with 0 whatever it finds. So compare the formatted text.
        let input = fs::File::open(&path).with_context(|| format!("open {file}"))?;
        let formatted = output(Command::new("rustfmt").args(["--edition", "2024"]).stdin(input).current_dir(root))
            .with_context(|| format!("format {file}"))?;
        if formatted != source {
            let line = source.lines().zip(formatted.lines()).take_while(|(ours, theirs)| ours == theirs).count() + 1;
            findings.push(format!("{file}:{line}: not formatted; run `rustfmt --edition 2024 {file}`"));
        }
    }
    Ok(findings)
}

/// Clippy's and the compiler's diagnostics in the given files, as they render them. Compile errors count in any file.
fn clippy(root: &Path, files: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    let mut cargo = crate::command::cargo();
    cargo.args(["clippy", "--workspace", "--all-targets", "--message-format=json", "--", "--cap-lints=warn"]);
    let done = cargo.current_dir(root).stderr(Stdio::inherit()).output().context("run cargo clippy")?;
    findings(&done.stdout, files)
}

/// The diagnostics among Cargo's JSON messages that count. A build that did not succeed is a finding too.
fn findings(messages: &[u8], files: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    let mut findings = BTreeSet::new();
    let mut succeeded = false;
    for line in String::from_utf8_lossy(messages).lines() {
        let record: Value = serde_json::from_str(line).with_context(|| format!("parse clippy's output {line:?}"))?;
        succeeded |= record["reason"] == "build-finished" && record["success"] == true;
        let message = &record["message"];
        let spans = message["spans"].as_array().into_iter().flatten();
        let in_new_file = spans.filter(|span| span["is_primary"] == true).any(|span| is_in(span, files));
        if in_new_file || message["level"] == "error" {
            findings.extend(message["rendered"].as_str().map(str::to_owned));
        }
    }
    if !succeeded {
        findings.insert("clippy did not check every crate, because the build failed".to_owned());
    }
    Ok(findings)
}

/// Whether a span lies in one of the files, or in a macro that one of them invokes.
fn is_in(span: &Value, files: &BTreeSet<String>) -> bool {
    let Some(name) = span["file_name"].as_str() else { return false };
    // A module included with #[path] is reported as in `examples/../tests/support.rs`.
    let mut parts = Vec::new();
    for part in name.split('/') {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    files.contains(&parts.join("/")) || is_in(&span["expansion"]["span"], files)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Fails rustfmt, a clippy warning (`len_zero`) and a denied lint (`unwrap_used`).
    const BAD: &str =
        "pub fn  first(list: &[u8]) -> u8 {\n    if list.len() == 0 { 0 } else { *list.first().unwrap() }\n}\n";
    const GOOD: &str = "pub fn one() -> u8 {\n    1\n}\n";

    fn git(root: &Path, args: &[&str]) {
        let identity = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"];
        output(Command::new("git").args(identity).args(args).current_dir(root)).unwrap();
    }

    fn commit(root: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            fs::write(root.join(name), text).unwrap();
        }
        git(root, &["add", "."]);
        git(root, &["commit", "-qm", "change"]);
    }

    /// A crate whose commit `base` has one bad file.
    fn repository() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("src")).unwrap();
        fs::create_dir(dir.path().join("tests")).unwrap();
        git(dir.path(), &["init", "-q"]);
        let manifest = "[package]\nname = \"a\"\nedition = \"2024\"\n[lints.clippy]\nunwrap_used = \"deny\"\n";
        let files =
            [("Cargo.toml", manifest), (".gitignore", "target"), ("src/lib.rs", "pub mod old;\n"), ("src/old.rs", BAD)];
        commit(dir.path(), &files);
        git(dir.path(), &["tag", "base"]);
        dir
    }

    #[test]
    #[ignore = "needs git"]
    fn a_moved_file_stays_old_even_when_rewritten() {
        let dir = repository();
        let root = dir.path();
        git(root, &["mv", "src/old.rs", "src/moved.rs"]);
        assert!(new_files(root, "base").unwrap().is_empty());
        commit(root, &[]);
        commit(root, &[("src/moved.rs", GOOD), ("src/old.rs", "// Another file under the old name.\n")]);
        fs::write(root.join("tests/untracked.rs"), GOOD).unwrap();
        assert_eq!(Vec::from_iter(new_files(root, "base").unwrap()), ["src/old.rs", "tests/untracked.rs"]);
    }

    #[test]
    #[ignore = "needs clippy, git"]
    fn rustfmt_fails_on_new_files_only() {
        let dir = repository();
        let root = dir.path();
        commit(root, &[("src/new.rs", "#[path = \"old.rs\"]\nmod old;\n")]);
        assert_eq!(rustfmt(root, &new_files(root, "base").unwrap()).unwrap(), [""; 0]);
        commit(root, &[("tests/new.rs", BAD)]);
        let findings = rustfmt(root, &new_files(root, "base").unwrap()).unwrap();
        assert_eq!(findings, ["tests/new.rs:1: not formatted; run `rustfmt --edition 2024 tests/new.rs`"]);
    }

    #[test]
    #[ignore = "needs clippy, git"]
    fn clippy_fails_on_new_files_only() {
        let dir = repository();
        let root = dir.path();
        commit(root, &[("src/lib.rs", "pub mod new;\npub mod old;\n"), ("src/new.rs", GOOD)]);
        assert_eq!(clippy(root, &new_files(root, "base").unwrap()).unwrap(), BTreeSet::new());
        commit(root, &[("tests/new.rs", BAD)]);
        let findings = clippy(root, &new_files(root, "base").unwrap()).unwrap();
        assert!(findings.iter().all(|finding| finding.contains("tests/new.rs")), "{findings:?}");
        for lint in ["len_zero", "unwrap_used"] {
            assert!(findings.iter().any(|finding| finding.contains(lint)), "{lint}: {findings:?}");
        }
    }

    #[test]
    #[ignore = "needs clippy, git"]
    fn a_build_with_the_wrapper_succeeds_and_has_clippys_findings() {
        let dir = repository();
        commit(dir.path(), &[("tests/new.rs", BAD)]);
        let mut cargo = crate::command::cargo();
        cargo.args(["build", "--all-targets", "--message-format=json"]).current_dir(dir.path());
        let log = output(cargo.env("RUSTC_WORKSPACE_WRAPPER", crate::root().join("scripts/clippy"))).unwrap();
        let files = new_files(dir.path(), "base").unwrap();
        let found = findings(log.as_bytes(), &files).unwrap();
        assert!(found.iter().all(|finding| finding.contains("tests/new.rs")), "{found:?}");
        assert!(found.iter().any(|finding| finding.contains("unwrap_used")), "{found:?}");
        assert_eq!(findings(b"", &files).unwrap().len(), 1, "an empty log is no clean build");
    }

    #[test]
    #[ignore = "needs clippy, git"]
    fn a_compile_error_in_an_old_file_fails_the_lint() {
        let dir = repository();
        commit(dir.path(), &[("src/old.rs", "pub fn one() -> u8 { missing }\n")]);
        let findings = clippy(dir.path(), &BTreeSet::new()).unwrap();
        assert!(findings.iter().any(|finding| finding.contains("cannot find value `missing`")), "{findings:?}");
    }
}
