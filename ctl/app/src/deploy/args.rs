//! The flags of `cox deploy`, and the App that they describe.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, ensure};
use app::Spec;
use app::spec::Decryption;
use app_source::Secrets;
use json::json;

use crate::args::{Format, StepArgs};
use crate::connection::ClusterArgs;
use crate::flags::Settings;
use crate::secrets::Purpose;

/// Helm's limit for the name of a release.
const MAX_NAME: usize = 53;
const MAX_KEY_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum DryRun {
    /// Contact no cluster
    Client,
    /// Let a chart see the cluster's version, APIs and objects
    Server,
}

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Working directory
    #[arg(value_name = "DIR", default_value = ".")]
    directory: PathBuf,
    /// Name of the releases' history, which an App of that name continues [default: the Compose project's, or
    /// the directory's]
    #[arg(long)]
    name: Option<String>,
    /// File with the age key that decrypts SOPS files [default: $SOPS_AGE_KEY_FILE]
    #[arg(long, value_name = "FILE", conflicts_with = "delete")]
    age_key_file: Option<PathBuf>,
    /// Delete what was deployed under this name, except claims, namespaces and CRDs
    #[arg(long, conflicts_with = "StepArgs")]
    pub(super) delete: bool,
    /// Create the namespace if it does not exist, without asking
    #[arg(long, conflicts_with_all = ["delete", "dry_run"])]
    pub(super) create_namespace: bool,
    /// Do not ask before creating the namespace
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Only render: build nothing and change nothing
    #[arg(long, value_name = "MODE", num_args = 0..=1, require_equals = true, default_missing_value = "client",
        conflicts_with = "delete")]
    pub(super) dry_run: Option<DryRun>,
    /// Print the manifests of --dry-run, with the values of their Secrets
    #[arg(short, long, value_name = "FORMAT", requires = "dry_run")]
    pub(super) output: Option<Format>,
    #[command(flatten)]
    steps: StepArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

impl Args {
    /// The working directory's absolute path.
    pub(super) fn directory(&self) -> Result<PathBuf> {
        let shown = self.directory.display();
        let directory = std::fs::canonicalize(&self.directory).with_context(|| format!("cannot deploy {shown}"))?;
        ensure!(
            util::fs::is_dir(&directory)?,
            "cannot deploy {shown}: it is not a directory\nhint: use `cox apply -f` for a file"
        );
        Ok(directory)
    }

    pub(super) fn has_name(&self) -> bool {
        self.name.is_some()
    }

    /// That of `--name`, or else of the directory.
    pub(super) fn name(&self) -> Result<String> {
        let directory = self.directory()?;
        let Some(name) = &self.name else {
            let name = label(&directory.file_name().unwrap_or_default().to_string_lossy());
            ensure!(!name.is_empty(), "cannot make a name of {}\nhint: pass --name", directory.display());
            return Ok(name);
        };
        let rule = "at most 53 lower-case letters, digits and inner hyphens, and start with a letter";
        ensure!(!name.is_empty() && label(name) == *name, "--name {name:?} is invalid: it must have {rule}");
        Ok(name.clone())
    }

    fn age_key_file(&self) -> Option<PathBuf> {
        let variable = || std::env::var_os("SOPS_AGE_KEY_FILE").filter(|file| !file.is_empty()).map(PathBuf::from);
        self.age_key_file.clone().or_else(variable)
    }

    fn age_key(&self) -> Result<Option<Vec<u8>>> {
        let Some(file) = self.age_key_file() else {
            return Ok(None);
        };
        // Somebody may pass the key itself in place of its file, so in doubt it is not shown.
        let shown =
            if util::fs::exists(&file).unwrap_or(false) { file.display().to_string() } else { "file".to_owned() };
        let key = std::fs::File::open(&file).and_then(|file| util::text::read_from(file, MAX_KEY_BYTES));
        Ok(Some(key.with_context(|| format!("read the age key {shown}"))?.into_bytes()))
    }

    /// The spec, and the Secrets that come from local files or variables.
    pub(super) fn spec(&self) -> Result<(Spec, Secrets)> {
        let Settings { mut fields, secrets: mut given } = Settings::of_steps(&self.steps, &self.name()?)?;
        for purpose in given.keys() {
            // No Secret of this name is read.
            purpose.set_reference(&mut fields, json!({"name": purpose.suffix()}));
        }
        let mut secrets = Secrets {
            variables: given.remove(&Purpose::Variables).unwrap_or_default(),
            build: given.remove(&Purpose::Build).unwrap_or_default(),
            ..Secrets::default()
        };
        if !self.delete {
            secrets.decryption.extend(self.age_key()?.map(|key| ("key.agekey".to_owned(), key)));
        }
        let mut spec: Spec = json::from_str(&fields.to_string()).context("the flags are invalid")?;
        spec.decryption = self.age_key_file().map(|_| Decryption { provider: "sops".into(), ..Decryption::default() });
        app_rollout::validate(&spec).map_err(|problem| anyhow!(in_flags(&problem)))?;
        app_source::validate_directory(&spec).map_err(|problem| anyhow!(in_flags(&problem)))?;
        Ok((spec, secrets))
    }
}

/// A message about an App's fields, with the names of the flags that set them.
fn in_flags(problem: &str) -> String {
    let flags = [
        ("spec.build is false, but artifacts or push", "--no-build is given, but --image"),
        ("spec.artifacts", "--image"),
        ("spec.valuesFiles", "--values-file"),
        ("spec.hosts", "--host"),
        ("spec.variables", "--env"),
        ("spec.secretVariables", "--secret-env"),
        ("spec.buildArgs", "--build-arg"),
        ("spec.buildSecrets", "--build-secret"),
        ("spec.checks.", "--"),
        ("spec.", "--"),
    ];
    flags.into_iter().fold(problem.to_owned(), |text, (field, flag)| text.replace(field, flag))
}

/// The DNS label that is closest to `text`. It may be empty.
pub(super) fn label(text: &str) -> String {
    let letter = |it: char| {
        if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '-' }
    };
    text.chars().map(letter).take(MAX_NAME).collect::<String>().trim_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn a_directory_gives_a_dns_label() {
        assert_eq!(label("_My Shop.v2"), "my-shop-v2");
        assert_eq!(label("é"), "");
    }

    #[test]
    fn secret_variables_stay_out_of_the_spec() {
        let (spec, secrets) = Command::parse_from(["deploy", "-e", "A=1", "--secret-env", "B=2"]).args.spec().unwrap();
        assert_eq!(
            (Vec::from_iter(spec.variables.keys()), &secrets.variables["B"][..]),
            (vec![&"A".into()], &b"2"[..])
        );
        assert!(spec.secret_variables.is_some());
    }

    #[test]
    fn flags_that_would_be_ignored_are_refused() {
        for flags in ["-o yaml", "--delete --dry-run", "--delete --env A=1"] {
            assert!(Command::try_parse_from(["deploy"].into_iter().chain(flags.split(' '))).is_err(), "{flags}");
        }
    }

    #[test]
    fn errors_name_the_flag() {
        for (flags, expected) in [
            ("--timeout 5", "--timeout \"5\" is invalid"),
            ("--timeout 0s", "--timeout \"0s\" is not between 1s and 24h"),
            ("--path ../x", "--path must be a relative path"),
            ("--image web:1", "--image: the image name"),
            ("--no-build --image web", "--no-build is given"),
            ("--name Shop", "--name \"Shop\" is invalid"),
            ("/dev/null", "it is not a directory"),
        ] {
            let args = Command::parse_from(["deploy"].into_iter().chain(flags.split(' '))).args;
            let error = args.spec().err().unwrap().to_string();
            assert!(error.contains(expected), "{flags}: {error}");
        }
    }
}
