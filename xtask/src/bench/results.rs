//! Keeps each benchmark's output in a file, so that an interrupted report resumes.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// What is known of one benchmark.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With its standard output.
    Complete(String),
    /// It failed or was interrupted after printing this.
    Partial(String),
    NotRun,
}

/// A directory with `NAME.md` or `NAME.partial` for each benchmark that ran.
pub struct Results {
    pub directory: PathBuf,
}

impl Results {
    /// Runs a benchmark, and replaces its earlier result even if it fails. Its standard error is passed on.
    pub fn record(&self, name: &str, command: &mut Command) -> Result<()> {
        let (complete, partial) = (self.file(name, "md"), self.file(name, "partial"));
        fs::create_dir_all(&self.directory).with_context(|| format!("create {}", self.directory.display()))?;
        self.discard(name)?;
        let output = File::create(&partial).with_context(|| format!("create {}", partial.display()))?;
        let status = command.stdout(output).status().with_context(|| format!("run {command:?}"))?;
        ensure!(status.success(), "{command:?} failed ({status})");
        fs::rename(&partial, &complete).with_context(|| format!("create {}", complete.display()))
    }

    /// Removes a benchmark's result, so that it counts as not run.
    pub fn discard(&self, name: &str) -> Result<()> {
        for file in [self.file(name, "md"), self.file(name, "partial")] {
            if file.exists() {
                fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))?;
            }
        }
        Ok(())
    }

    /// The result of the last run.
    pub fn outcome(&self, name: &str) -> Result<Outcome> {
        let read = |extension| {
            let file = self.file(name, extension);
            match fs::read_to_string(&file) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                text => text.map(Some).with_context(|| format!("read {}", file.display())),
            }
        };
        Ok(read("md")?.map(Outcome::Complete).or(read("partial")?.map(Outcome::Partial)).unwrap_or(Outcome::NotRun))
    }

    fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.directory.join(name).with_extension(extension)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_failure_keeps_its_output_and_the_other_results() {
        let home = tempfile::tempdir().unwrap();
        let results = Results { directory: home.path().join("key") };
        let record = |name, script| results.record(name, Command::new("sh").args(["-c", script]));
        assert_eq!(results.outcome("a").unwrap(), Outcome::NotRun);
        record("a", "printf one").unwrap();
        record("b", "printf old").unwrap();
        assert!(record("b", "printf half; exit 1").is_err());
        assert_eq!(results.outcome("a").unwrap(), Outcome::Complete("one".to_owned()));
        assert_eq!(results.outcome("b").unwrap(), Outcome::Partial("half".to_owned()));
        record("b", "printf two").unwrap();
        assert_eq!(results.outcome("b").unwrap(), Outcome::Complete("two".to_owned()));
        results.discard("b").unwrap();
        assert_eq!(results.outcome("b").unwrap(), Outcome::NotRun);
    }
}
