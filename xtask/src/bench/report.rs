//! `cargo xtask bench report`: runs the manual's benchmarks on one binary, and writes the results into it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use super::pages::{Outcomes, PAGES};
use super::results::{Outcome, Results};
use super::sections::SECTIONS;
use super::setup::Setup;
use super::{build, build_release_bench};

const USAGE: &str = "usage: cargo xtask bench report [SECTION...] [OPTION...]

Runs the benchmarks, and replaces all figures in docs/reference/performance.md and README.md. Needs root.
A section that has no result for this binary is shown as not measured.

  SECTION               run only these, even if they have a result (default: all that have none for this binary)
  --cox FILE            the program to measure (default: the one that `cargo xtask dist` packs)
  --built-with COMMAND  how that file was built; needed if it has left the directory of its build
  --bench FILE          an optimized build of the program `bench`, so that nothing is built
  --reference DIR       has kube-apiserver, kube-controller-manager, kube-scheduler and etcd
                        (default: target/tools/reference, which `scripts/install bench` fills)";

#[derive(Debug, Default, PartialEq, Eq)]
struct Options<'a> {
    sections: Vec<&'a str>,
    cox: Option<PathBuf>,
    built_with: Option<&'a str>,
    bench: Option<PathBuf>,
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
    // A broken marker should not show only at the end.
    fill_pages(root, "", &Outcomes::new())?;
    let is_cox_given = options.cox.is_some();
    let cox = match options.cox {
        Some(cox) => cox,
        None => build(root, "cox")?,
    };
    let reference = options.reference.unwrap_or_else(|| root.join("target/tools/reference"));
    let setup = Setup::inspect(&cox, options.built_with, &reference)?;
    let bench = match options.bench {
        Some(bench) => std::path::absolute(&bench).with_context(|| format!("resolve {}", bench.display()))?,
        None if is_cox_given => build_release_bench(root)?,
        None => build(root, "bench")?,
    };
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
        setup.check_binary()?;
        let recorded = results.record(section.name, Command::new(&bench).args(setup.arguments(section.arguments)));
        if let Err(error) = setup.check_binary() {
            results.discard(section.name)?;
            return Err(error);
        }
        if let Err(error) = recorded {
            eprintln!("section {} failed: {error:#}", section.name);
            failures.push(format!("  {}: {error:#}", section.name));
        }
    }
    write_pages(root, &setup, &results)?;
    let hint = "hint: their errors are above; the same command retries them";
    ensure!(failures.is_empty(), "these sections failed:\n{}\n{hint}", failures.join("\n"));
    Ok(())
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
        let mut value = || words.next().with_context(|| format!("{word} needs a value\n{}", usage()));
        match word {
            "--cox" => options.cox = Some(PathBuf::from(value()?)),
            "--built-with" => options.built_with = Some(value()?),
            "--bench" => options.bench = Some(PathBuf::from(value()?)),
            "--reference" => options.reference = Some(PathBuf::from(value()?)),
            name if SECTIONS.iter().any(|section| section.name == name) => options.sections.push(name),
            _ => bail!("unknown option or section {word}\n{}", usage()),
        }
    }
    ensure!(options.cox.is_some() || options.built_with.is_none(), "--built-with needs --cox\n{}", usage());
    Ok(options)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn arguments_are_parsed_or_refused() {
        let expected = Options { sections: vec!["api", "scale"], cox: Some("a".into()), ..Options::default() };
        assert_eq!(parse(&["api", "--cox", "a", "scale"]).unwrap(), expected);
        assert_eq!(parse(&["--cox", "a", "--built-with", "b c"]).unwrap().built_with, Some("b c"));
        for words in [&["--cox"][..], &["--seconds", "1"], &["ap"], &["--built-with", "b"]] {
            assert!(parse(words).is_err(), "{words:?}");
        }
    }
}
