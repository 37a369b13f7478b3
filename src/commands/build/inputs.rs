//! Reads what a build needs from the arguments of `cox build`: the Dockerfile, the ignore file, variables and secrets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use builder::Request;
use kubelet_runtime::syscall::fs::open_in_root;
use nix::libc;

use crate::cli::BuildArgs;

const DOCKERFILES: [&str; 3] = ["Dockerfile", "dockerfile", "Containerfile"];
const IGNORE_FILES: [&str; 2] = [".dockerignore", ".containerignore"];
/// As in Docker.
const MAX_SECRET: usize = 500 << 10;

pub fn request(args: &BuildArgs) -> Result<Request> {
    let context = &args.context;
    let name = context.to_string_lossy();
    if !context.is_dir() {
        let is_remote = name == "-" || name.contains("://") || name.starts_with("git@");
        ensure!(!is_remote, "the context must be a local directory\nhint: clone or unpack it, and pass its path");
        ensure!(!context.exists(), "the context {name} is not a directory\nhint: name a Dockerfile with -f FILE");
        bail!("the context {name} does not exist");
    }
    let (dockerfile_name, dockerfile, own_ignore) = dockerfile(args)?;
    let ignore = match own_ignore {
        Some(ignore) => Some(ignore),
        None => first_in(context, &IGNORE_FILES)?.map(|(_, content)| content),
    };
    Ok(Request {
        context: context.clone(),
        dockerfile,
        dockerfile_name,
        ignore,
        tags: args.tag.clone(),
        build_args: pairs("--build-arg", &args.build_arg, |name| std::env::var(name).ok())?,
        labels: pairs("--label", &args.label, |_| Some(String::new()))?,
        target: args.target.clone(),
        platform: args.platform.clone(),
        secrets: args.secret.iter().map(|text| secret(text).context("read --secret")).collect::<Result<_>>()?,
        no_cache: args.no_cache,
        pull: args.pull,
        network: args.network,
        extra_hosts: args.add_host.clone(),
        shm_bytes: args.shm_size,
        ..Request::default()
    })
}

fn read_bounded(source: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    source.take(limit as u64 + 1).read_to_end(&mut content)?;
    if content.len() > limit { Err(io::Error::other(format!("it is larger than {limit} bytes"))) } else { Ok(content) }
}

/// The Dockerfile's name and content, and the content of its own `NAME.dockerignore`.
fn dockerfile(args: &BuildArgs) -> Result<(String, Vec<u8>, Option<Vec<u8>>)> {
    let (path, content) = match &args.file {
        Some(path) if path == Path::new("-") => {
            let content = read_bounded(io::stdin().lock(), dockerfile::MAX_SIZE).context("read standard input")?;
            return Ok(("<stdin>".to_owned(), content, None));
        }
        Some(path) => {
            let content = File::open(path).and_then(|file| read_bounded(file, dockerfile::MAX_SIZE));
            (path.clone(), content.with_context(|| format!("read {}", path.display()))?)
        }
        None => first_in(&args.context, &DOCKERFILES)?.with_context(|| {
            format!("{} has no Dockerfile or Containerfile\nhint: name one with -f FILE", args.context.display())
        })?,
    };
    let ignore_name = format!("{}.dockerignore", path.file_name().unwrap_or_default().display());
    let ignore = first_in(&Path::new(".").join(path.parent().unwrap_or(&path)), &[&ignore_name])?;
    Ok((path.strip_prefix(".").unwrap_or(&path).display().to_string(), content, ignore.map(|(_, content)| content)))
}

/// The path and content of the first of these files that exists. A link may not lead out of the directory.
fn first_in(directory: &Path, names: &[&str]) -> Result<Option<(PathBuf, Vec<u8>)>> {
    let Some(name) = names.iter().find(|name| directory.join(name).symlink_metadata().is_ok()) else { return Ok(None) };
    let read = || {
        let handle = match open_in_root(&File::open(directory)?, Path::new(name), libc::O_PATH, 0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                bail!("it is a symlink to a file that is missing or outside {}", directory.display())
            }
            other => File::from(other?),
        };
        ensure!(handle.metadata()?.is_file(), "it is not a regular file");
        let file = File::open(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&handle)))?;
        Ok(read_bounded(file, dockerfile::MAX_SIZE)?)
    };
    let path = directory.join(name);
    let content = read().with_context(|| format!("read {}", path.display()))?;
    Ok(Some((path, content)))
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
