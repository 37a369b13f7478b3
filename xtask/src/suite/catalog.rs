//! Finds the tests with their declarations, and which of their needs this machine meets.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;

use super::declaration::Declaration;
use crate::command::output;

/// One test of a program that has been built.
#[derive(Clone, Debug, Default)]
pub struct Test {
    /// Nextest's name for the program, such as `coxswain::node`.
    pub binary_id: String,
    pub program: PathBuf,
    /// Its package's directory, in which it runs.
    pub directory: PathBuf,
    pub name: String,
    pub declaration: Declaration,
}

impl fmt::Display for Test {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.binary_id, self.name)
    }
}

/// A row of `scripts/needs`.
#[derive(Clone, Debug)]
pub struct Need {
    pub is_met: bool,
    /// What provides it, such as "Debian's chromium".
    pub source: String,
}

/// By name.
pub type Needs = BTreeMap<String, Need>;

/// Examines this machine.
pub fn needs(root: &Path) -> Result<Needs> {
    let parse = |line: &str| {
        let [name, state, source] = line.split('\t').collect::<Vec<_>>().try_into().ok()?;
        Some((name.to_owned(), Need { is_met: state == "present", source: source.to_owned() }))
    };
    let table = output(&mut Command::new(root.join("scripts/needs")))?;
    table.lines().map(|line| parse(line).with_context(|| format!("parse `{line}` from scripts/needs"))).collect()
}

/// Builds and lists the tests that these arguments of `cargo nextest list` select.
pub fn tests(root: &Path, selection: &[&str]) -> Result<Vec<Test>> {
    let mut nextest = crate::command::cargo();
    nextest.args(["nextest", "list", "--run-ignored=all", "--message-format=json"]).args(selection);
    let listing = output(nextest.current_dir(root).env("PATH", super::search_path()).stderr(Stdio::inherit()))?;
    let listing: Value = serde_json::from_str(&listing).context("parse nextest's list of tests")?;
    let mut tests = Vec::new();
    for (binary_id, suite) in listing["rust-suites"].as_object().context("nextest listed no test programs")? {
        let path = |key: &str| suite[key].as_str().map(PathBuf::from).with_context(|| format!("find a test's {key}"));
        let (program, directory) = (path("binary-path")?, path("cwd")?);
        let cases = || {
            let all = suite["testcases"].as_object().into_iter().flatten();
            all.filter(|(_, case)| case["filter-match"]["status"] == "matches")
        };
        let ignored = cases().filter(|(_, case)| case["ignored"] == true).map(|(name, _)| name.as_str());
        let mut declared = declarations(&program, &ignored.collect::<Vec<_>>())?;
        tests.extend(cases().map(|(name, _)| Test {
            binary_id: binary_id.clone(),
            program: program.clone(),
            directory: directory.clone(),
            name: name.clone(),
            declaration: declared.remove(name).unwrap_or_default(),
        }));
    }
    Ok(tests)
}

/// All tests of one program, without nextest. Their `binary_id` is the program's name.
pub fn of_program(program: &Path, directory: &Path) -> Result<Vec<Test>> {
    fn names(listing: &str) -> Vec<&str> {
        listing.lines().filter_map(|line| line.strip_suffix(": test")).collect()
    }
    let list = |flag: &str| output(Command::new(program).args(["--list", flag]));
    let mut declared = declarations(program, &names(&list("--ignored")?))?;
    let file = program.file_name().unwrap_or_default().to_string_lossy();
    let test = |name: &str| Test {
        binary_id: file.split('-').next().unwrap_or_default().to_owned(),
        program: program.to_owned(),
        directory: directory.to_owned(),
        name: name.to_owned(),
        declaration: declared.remove(name).unwrap_or_default(),
    };
    Ok(names(&list("--include-ignored")?).into_iter().map(test).collect())
}

/// A test program does not list the reasons for which it ignores tests, but it prints them when asked to run those.
fn declarations(program: &Path, ignored: &[&str]) -> Result<BTreeMap<String, Declaration>> {
    if ignored.is_empty() {
        return Ok(BTreeMap::new());
    }
    let report = output(Command::new(program).args(["--exact", "--color=never"]).args(ignored))?;
    let declaration = |name: &&str| {
        let prefix = format!("test {name} ... ignored, ");
        let reason = report.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap_or_default();
        let parsed = Declaration::parse(reason).with_context(|| format!("read #[ignore = \"{reason}\"] of {name}"))?;
        Ok(((*name).to_owned(), parsed))
    };
    ignored.iter().map(declaration).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn declarations_are_read_from_a_program_without_running_its_tests() {
        let dir = tempfile::tempdir().unwrap();
        let source = r#"mod a { #[test] #[ignore = "needs root, 2 nodes"] fn b() { panic!() } }
            #[test] fn plain() { panic!() }
            #[test] #[ignore] fn forgotten() {}"#;
        std::fs::write(dir.path().join("t.rs"), source).unwrap();
        let rustc = Path::new(env!("CARGO")).with_file_name("rustc");
        output(Command::new(rustc).args(["--test", "t.rs"]).current_dir(&dir)).unwrap();
        let program = dir.path().join("t");
        assert_eq!(declarations(&program, &["a::b"]).unwrap()["a::b"].nodes, 2);
        assert!(declarations(&program, &[]).unwrap().is_empty());
        assert!(declarations(&program, &["forgotten"]).unwrap_err().to_string().ends_with("of forgotten"));
    }
}
