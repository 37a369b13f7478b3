//! `cargo xtask bench report`: runs every benchmark on one binary, and writes the results into the manual.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use super::build;
use super::pages::{Outcomes, PAGES};
use super::results::{Outcome, Results};
use super::sections::{SECTIONS, Section};
use super::setup::Setup;

const USAGE: &str = "usage: cargo xtask bench report [SECTION...] [--cox FILE] [--reference DIR]

Runs the benchmarks, and replaces the figures in docs/reference/performance.md and README.md. Needs root.

  SECTION          run only these, even if they have a result (default: all that have none for this binary)
  --cox FILE       the program to measure (default: the one that `cargo xtask dist` packs)
  --reference DIR  has kube-apiserver, kube-controller-manager, kube-scheduler and etcd
                   (default: target/tools/reference, which `scripts/install bench` fills)";

#[derive(Debug, Default, PartialEq, Eq)]
struct Options<'a> {
    sections: Vec<&'a str>,
    cox: Option<PathBuf>,
    reference: Option<PathBuf>,
}

/// Runs the report with the words after `report`. If a benchmark fails, the others still run and the pages are
/// written, and then this fails.
pub fn run(root: &Path, words: &[&str]) -> Result<()> {
    if words.iter().any(|word| matches!(*word, "--help" | "-h")) {
        println!("{}", usage());
        return Ok(());
    }
    let options = parse(words)?;
    // A broken marker should not show only after hours.
    fill_pages(root, "", &Outcomes::new())?;
    let cox = match options.cox {
        Some(cox) => cox,
        None => build(root, "cox")?,
    };
    let setup = Setup::inspect(&cox, &options.reference.unwrap_or_else(|| root.join("target/tools/reference")))?;
    let results = Results { directory: root.join("target/bench-report").join(&setup.key) };
    eprintln!("{}\nresults are kept in {}", setup.description, results.directory.display());

    let mut due = Vec::new();
    for section in SECTIONS {
        let is_due = match options.sections.as_slice() {
            [] => !matches!(results.outcome(section.name)?, Outcome::Complete(_)),
            named => named.contains(&section.name),
        };
        due.extend(is_due.then_some(section));
    }
    let mut failures = Vec::new();
    for (number, section) in due.iter().enumerate() {
        eprintln!("section {} ({} of {})", section.name, number + 1, due.len());
        if let Err(error) = measure(root, section, &setup, &results) {
            eprintln!("section {} failed: {error:#}", section.name);
            failures.push(format!("  {}: {error:#}", section.name));
        }
    }
    write_pages(root, &setup, &results)?;
    let hint = "hint: their errors are above; the same command retries them";
    ensure!(failures.is_empty(), "these sections failed:\n{}\n{hint}", failures.join("\n"));
    Ok(())
}

fn measure(root: &Path, section: &Section, setup: &Setup, results: &Results) -> Result<()> {
    let mut command = Command::new(build(root, section.program)?);
    command.args(section.arguments.split_whitespace().map(|word| setup.argument(word)));
    results.record(section.name, &mut command)
}

fn write_pages(root: &Path, setup: &Setup, results: &Results) -> Result<()> {
    let outcomes = SECTIONS.iter().map(|section| Ok((section.name, results.outcome(section.name)?)));
    let outcomes = outcomes.collect::<Result<Outcomes>>()?;
    for (file, text) in fill_pages(root, &setup.description, &outcomes)? {
        fs::write(&file, text).with_context(|| format!("write {}", file.display()))?;
        eprintln!("wrote {}", file.display());
    }
    let missing = outcomes.iter().filter(|(_, outcome)| !matches!(outcome, Outcome::Complete(_)));
    let missing: Vec<&str> = missing.map(|(name, _)| *name).collect();
    if !missing.is_empty() {
        eprintln!("without complete figures: {}", missing.join(" "));
    }
    Ok(())
}

/// Each page's path and new text.
fn fill_pages(root: &Path, description: &str, outcomes: &Outcomes) -> Result<Vec<(PathBuf, String)>> {
    let pages = PAGES.iter().map(|(name, fill)| {
        let file = root.join(name);
        let page = fs::read_to_string(&file).with_context(|| format!("read {name}"))?;
        Ok((file, fill(&page, description, outcomes).with_context(|| format!("update {name}"))?))
    });
    pages.collect()
}

fn usage() -> String {
    let names: Vec<&str> = SECTIONS.iter().map(|section| section.name).collect();
    format!("{USAGE}\n\nsections: {}", names.join(" "))
}

fn parse<'a>(words: &[&'a str]) -> Result<Options<'a>> {
    let (mut options, mut words) = (Options::default(), words.iter().copied());
    while let Some(word) = words.next() {
        let mut path = || words.next().map(PathBuf::from).with_context(|| format!("{word} needs a value\n{}", usage()));
        match word {
            "--cox" => options.cox = Some(path()?),
            "--reference" => options.reference = Some(path()?),
            name if SECTIONS.iter().any(|section| section.name == name) => options.sections.push(name),
            _ => bail!("unknown option or section {word}\n{}", usage()),
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn arguments_are_parsed_or_refused() {
        let expected = Options { sections: vec!["api", "scale"], cox: Some("a".into()), reference: None };
        assert_eq!(parse(&["api", "--cox", "a", "scale"]).unwrap(), expected);
        for words in [&["--cox"][..], &["--seconds", "1"], &["ap"]] {
            assert!(parse(words).is_err(), "{words:?}");
        }
    }
}
