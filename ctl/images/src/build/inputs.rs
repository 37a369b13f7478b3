//! Checks and reads what the arguments of `cox build` name on this machine: the context, variables and secrets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;

use anyhow::{Context, Result, bail, ensure};

use super::args::BuildArgs;

/// As in Docker.
const MAX_SECRET: usize = 500 << 10;

impl BuildArgs {
    /// Fails unless the context is a directory.
    pub fn check_context(&self) -> Result<()> {
        let (context, name) = (&self.context, self.context.to_string_lossy());
        if !util::fs::is_dir(context)? {
            let is_remote = name == "-" || name.contains("://") || name.starts_with("git@");
            ensure!(!is_remote, "the context must be a local directory\nhint: clone or unpack it, and pass its path");
            ensure!(
                !util::fs::exists(context)?,
                "the context {name} is not a directory\nhint: name a Dockerfile with -f FILE"
            );
            bail!("the context {name} does not exist");
        }
        Ok(())
    }

    /// The values of `--build-arg`. A bare name takes its value from the environment.
    pub fn build_args(&self) -> Result<BTreeMap<String, String>> {
        pairs("--build-arg", &self.build_arg, |name| std::env::var(name).ok())
    }

    pub fn labels(&self) -> Result<BTreeMap<String, String>> {
        pairs("--label", &self.label, |_| Some(String::new()))
    }

    /// The contents of `--secret`, by ID.
    pub fn secrets(&self) -> Result<BTreeMap<String, Vec<u8>>> {
        self.secret.iter().map(|text| secret(text).context("read --secret")).collect()
    }

    /// Removes the file of `--iidfile`, so that a failed build does not leave the ID of an earlier one.
    pub fn remove_old_id(&self) -> Result<()> {
        let Some(file) = &self.iidfile else { return Ok(()) };
        if util::fs::is_file(file)? {
            util::fs::remove_file(file)?;
        }
        Ok(())
    }
}

fn read_bounded(source: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    source.take(limit as u64 + 1).read_to_end(&mut content)?;
    if content.len() > limit { Err(io::Error::other(format!("it is larger than {limit} bytes"))) } else { Ok(content) }
}

/// Parses `NAME=VALUE` arguments. `default` gives the value for a bare name, or `None` to leave it out.
fn pairs(flag: &str, all: &[String], default: impl Fn(&str) -> Option<String>) -> Result<BTreeMap<String, String>> {
    let mut map = BTreeMap::new();
    for text in all {
        let (name, value) = text.split_once('=').map_or((text.as_str(), None), |(name, value)| (name, Some(value)));
        ensure!(!name.is_empty(), "invalid {flag} {text:?}: the name is empty");
        map.extend(value.map(str::to_owned).or_else(|| default(name)).map(|value| (name.to_owned(), value)));
    }
    Ok(map)
}

/// Reads one `--secret`. With only an ID, it is the variable of that name, or else the file.
fn secret(text: &str) -> Result<(String, Vec<u8>)> {
    let (mut id, mut kind, mut source, mut variable) = (None, None, None, None);
    for field in text.split(',') {
        // The field is not quoted in errors, because the user may have typed the secret itself.
        match field.split_once('=').map(|(key, value)| (key.trim().to_ascii_lowercase(), value)) {
            Some((key, value)) if key == "id" => id = Some(value),
            Some((key, value @ ("file" | "env"))) if key == "type" => kind = Some(value),
            Some((key, value)) if key == "src" || key == "source" => source = Some(value),
            Some((key, value)) if key == "env" => variable = Some(value),
            _ => bail!("expected id=ID,src=FILE or id=ID,env=VARIABLE"),
        }
    }
    let id = id.filter(|id| !id.is_empty()).context("the secret has no id")?;
    ensure!(source.is_none() || variable.is_none(), "secret {id} has both src and env");
    let is_implied = kind.is_none() && source.is_none() && std::env::var_os(id).is_some();
    let content = if variable.is_some() || kind == Some("env") || is_implied {
        let name = variable.or(source).unwrap_or(id);
        let hint = format!("hint: sudo passes it on only with --preserve-env={name}");
        std::env::var_os(name)
            .with_context(|| format!("secret {id}: the variable {name} is not set\n{hint}"))?
            .into_vec()
    } else {
        let path = source.unwrap_or(id);
        let content = File::open(path).and_then(|file| read_bounded(file, MAX_SECRET));
        content.with_context(|| format!("secret {id}: read {path}"))?
    };
    Ok((id.to_owned(), content))
}
