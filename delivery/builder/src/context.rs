//! Selects the Dockerfile and the ignore file of a build, for a local context and for an uploaded one.
//!
//! The ignore file is the first of `DOCKERFILE.dockerignore`, `.dockerignore` and `.containerignore` that exists. One
//! that is unreadable or invalid fails the build, because the files that it lists would otherwise enter the image.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use dockerfile::{CONTAINERIGNORE, DOCKERIGNORE, Ignore, MAX_SIZE, NAMES as DOCKERFILES};
use kubelet_runtime::syscall::fs::open_in_root;

use crate::Request;
use crate::files::descriptor_path;

/// Docker's clients upload a Dockerfile from standard input or from outside the context under this name and a suffix.
const ADDED_DOCKERFILE: &str = ".dockerfile.";

/// Where the Dockerfile of a local context is.
#[derive(Clone, Copy, Debug)]
pub enum Dockerfile<'a> {
    /// In the context, under one of the usual names.
    Default,
    /// Anywhere, relative to the working directory.
    File(&'a Path),
    Stdin,
}

/// Sets the context, the Dockerfile and the ignore file of a request from a directory on this machine.
pub fn select_local(directory: &Path, dockerfile: Dockerfile<'_>, request: &mut Request) -> Result<()> {
    let context = Root::open(directory, directory)?;
    let (path, content) = match dockerfile {
        Dockerfile::Stdin => (None, read_bounded(io::stdin().lock()).context("read standard input")?),
        Dockerfile::File(path) => {
            let content = File::open(path).and_then(read_bounded);
            (Some(path.to_owned()), content.with_context(|| format!("read {}", path.display()))?)
        }
        Dockerfile::Default => {
            let found = context.first_of(&DOCKERFILES)?.with_context(|| {
                format!("{} has no Dockerfile or Containerfile\nhint: name one with -f FILE", directory.display())
            })?;
            (Some(found.path), found.content)
        }
    };
    let own = path.as_deref().map(|path| local_ignore_file(&context, directory, path)).transpose()?.flatten();
    let name = path.as_deref().map_or(Path::new("<stdin>"), |path| path.strip_prefix(".").unwrap_or(path));
    request.dockerfile_name = name.display().to_string();
    request.dockerfile = content;
    select_files(directory, own, || context.first_of(&[DOCKERIGNORE, CONTAINERIGNORE]), request)
}

/// As [`select_local`], for a context that a Docker client uploaded and that has `request.dockerfile_name` in it.
///
/// Clients apply only `.dockerignore`. Returns warnings about other ignore files that may not have arrived.
pub fn select_uploaded(directory: &Path, request: &mut Request) -> Result<Vec<String>> {
    let context = Root::open(directory, Path::new(""))?;
    let asked = request.dockerfile_name.clone();
    let names = if asked == DOCKERFILES[0] { DOCKERFILES.to_vec() } else { vec![asked.as_str()] };
    let found = context.first_of(&names)?.with_context(|| format!("Cannot locate specified Dockerfile: {asked}"))?;
    request.dockerfile_name = found.path.display().to_string();
    request.dockerfile = found.content;
    let name = dockerfile::path::clean(&format!("/{}", request.dockerfile_name)).split_off(1);
    let own_name = format!("{name}{DOCKERIGNORE}");
    let own = context.read(Path::new(&own_name))?;

    // The client has followed a link whose target it did not upload.
    let is_unresolved =
        context.is_broken_link(Path::new(DOCKERIGNORE)).with_context(|| format!("read {DOCKERIGNORE}"))?;
    let applied = if is_unresolved { None } else { context.read(Path::new(DOCKERIGNORE))? };
    let mut warnings = linked_ignore_files(&context, directory, &name)?;
    if name.starts_with(ADDED_DOCKERFILE) {
        warnings.push(format!(
            "the Dockerfile is not part of the context, so if it has its own NAME{DOCKERIGNORE}, the client did not \
             send that and it is not applied; hint: move both into the context, or use `cox build`"
        ));
    } else if let Some(applied) = &applied {
        warnings.extend(check_client_rules(applied, &name, own.is_some())?);
    }
    // A client that adds a Dockerfile also creates a `.dockerignore` to hide it, unless there is one.
    let is_generated = |file: &Loaded| file.content == format!("{DOCKERIGNORE}\n{name}\n").as_bytes();
    let shared = || match applied {
        Some(generated) if is_generated(&generated) => {
            let Some(mut file) = context.read(Path::new(CONTAINERIGNORE))? else { return Ok(Some(generated)) };
            file.content.push(b'\n');
            file.content.extend(generated.content);
            Ok(Some(file))
        }
        None if !is_unresolved => context.read(Path::new(CONTAINERIGNORE)),
        applied => Ok(applied),
    };
    select_files(directory, own, shared, request)?;
    Ok(warnings)
}

/// The Dockerfile's own ignore file replaces the one that is shared by the whole context.
fn select_files(
    directory: &Path,
    own: Option<Loaded>,
    shared: impl FnOnce() -> Result<Option<Loaded>>,
    request: &mut Request,
) -> Result<()> {
    let file = if own.is_some() { own } else { shared()? };
    file.as_ref().map(Loaded::rules).transpose()?;
    request.context = directory.to_owned();
    request.ignore = file.map(|file| file.content);
    Ok(())
}

/// The ignore file next to a Dockerfile. If it is a link, it must stay in the context or in the Dockerfile's directory.
fn local_ignore_file(context: &Root, directory: &Path, dockerfile: &Path) -> Result<Option<Loaded>> {
    let mut name = dockerfile.file_name().unwrap_or_default().to_owned();
    name.push(DOCKERIGNORE);
    let parent = Path::new(".").join(dockerfile.parent().unwrap_or(dockerfile));
    let resolve = |path: &Path| path.canonicalize().with_context(|| format!("resolve {}", path.display()));
    match resolve(&parent)?.strip_prefix(resolve(directory)?) {
        Ok(inside) => context.read(&inside.join(name)),
        Err(_) => Root::open(&parent, &parent)?.read(Path::new(&name)),
    }
}

/// Reports how the `.dockerignore` that the client applied conflicts with the Dockerfile's own ignore file.
fn check_client_rules(applied: &Loaded, dockerfile: &str, has_own: bool) -> Result<Option<String>> {
    let own = format!("{dockerfile}{DOCKERIGNORE}");
    if has_own {
        return Ok(Some(format!("{own} applies, but the client has also left out the files in {DOCKERIGNORE}")));
    }
    if !applied.rules()?.excludes(&own) {
        return Ok(None);
    }
    let text = String::from_utf8_lossy(&applied.content);
    let matches = |rule: &str, path: &str| Ignore::from_patterns(&[rule.to_owned()]).is_ok_and(|it| it.excludes(path));
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let hiding: Vec<&str> = lines.filter(|rule| matches(rule, &own)).collect();
    let has_default_name = DOCKERFILES.contains(&last_segment(dockerfile));
    // Templates list `*.dockerignore` whether or not there is one, so it counts only beside another name.
    let implies_file = |rule: &&str| {
        let name = last_segment(rule);
        name == last_segment(&own) || (!has_default_name && name.trim_start_matches('*') == DOCKERIGNORE)
    };
    let hint = format!("hint: add the line !{own} at the end of {DOCKERIGNORE}, or use `cox build`");
    ensure!(
        !hiding.iter().any(implies_file),
        "cannot apply {own}: {DOCKERIGNORE} lists it, so the client did not send it; {hint}"
    );
    // Most projects have a rule such as `Dockerfile*`.
    if has_default_name && !hiding.is_empty() && hiding.iter().all(|rule| matches(rule, dockerfile)) {
        return Ok(None);
    }
    Ok(Some(format!("if {own} exists, it is not applied: {DOCKERIGNORE} keeps the client from sending it; {hint}")))
}

fn last_segment(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Clients resolve a Dockerfile that is a link, and send only its target's name. This finds the ignore files of such
/// links at the top of the context.
fn linked_ignore_files(context: &Root, directory: &Path, dockerfile: &str) -> Result<Vec<String>> {
    let inode = |name: &str| Some(context.follow(Path::new(name)).ok()?.metadata().ok()?.ino());
    let entries = util::fs::list(directory).context("list the build context")?;
    for entry in &entries {
        let name = entry.name.to_string_lossy();
        let Some(link) = name.strip_suffix(DOCKERIGNORE).filter(|link| *link != dockerfile) else { continue };
        if entries.iter().any(|other| other.name == link && other.kind.is_symlink()) && inode(link) == inode(dockerfile)
        {
            return Ok(vec![format!(
                "{name} is not applied: {link} is a link, which the client reports as {dockerfile}; \
                 hint: replace the link with a copy, or use `cox build`"
            )]);
        }
    }
    Ok(Vec::new())
}

/// A Dockerfile or an ignore file.
struct Loaded {
    /// For messages.
    path: PathBuf,
    content: Vec<u8>,
}

impl Loaded {
    fn rules(&self) -> Result<Ignore> {
        Ignore::parse(&self.content).map_err(|error| anyhow!("{}: {error}", self.path.display()))
    }
}

/// A directory that no path or link leads out of.
struct Root {
    handle: File,
    /// Its path in messages. It is empty for an uploaded context.
    shown: PathBuf,
}

impl Root {
    fn open(directory: &Path, shown: &Path) -> Result<Self> {
        let handle = File::open(directory).with_context(|| format!("open {}", directory.display()))?;
        Ok(Self { handle, shown: shown.to_owned() })
    }

    fn follow(&self, path: &Path) -> io::Result<File> {
        open_in_root(&self.handle, path, libc::O_PATH, 0).map(File::from)
    }

    fn is_broken_link(&self, path: &Path) -> io::Result<bool> {
        let opens = |flags| match open_in_root(&self.handle, path, libc::O_PATH | flags, 0) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ELOOP | libc::ENAMETOOLONG)) => {
                Ok(false)
            }
            opened => opened.map(|_| true),
        };
        Ok(!opens(0)? && opens(libc::O_NOFOLLOW)?)
    }

    fn first_of(&self, names: &[&str]) -> Result<Option<Loaded>> {
        names.iter().find_map(|name| self.read(Path::new(name)).transpose()).transpose()
    }

    /// A regular file, or `None` if nothing has this name.
    fn read(&self, name: &Path) -> Result<Option<Loaded>> {
        let path = self.shown.join(name);
        let read = || {
            if self.is_broken_link(name)? {
                let root = if self.shown.as_os_str().is_empty() { Path::new("the context") } else { &self.shown };
                bail!("it is a symlink to a file that is missing or outside {}", root.display());
            }
            let handle = match self.follow(name) {
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENAMETOOLONG)) => {
                    return Ok(None);
                }
                other => other?,
            };
            // The type is checked first, because opening a device or a pipe has effects.
            ensure!(handle.metadata()?.is_file(), "it is not a regular file");
            Ok(Some(read_bounded(File::open(descriptor_path(&handle))?)?))
        };
        let content = read().with_context(|| format!("read {}", path.display()))?;
        Ok(content.map(|content| Loaded { path, content }))
    }
}

fn read_bounded(source: impl Read) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    source.take(MAX_SIZE as u64 + 1).read_to_end(&mut content)?;
    if content.len() > MAX_SIZE {
        return Err(io::Error::other(format!("it is larger than {MAX_SIZE} bytes")));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_hidden_ignore_file_fails_the_build_only_if_it_probably_exists() {
        for (dockerfile, expected, files) in [
            ("Dockerfile", "warning", &["*docker*", "*ignore", "**/*ignore", "*.dockerignore", "Dockerfile.*"][..]),
            ("Dockerfile", "nothing", &["Dockerfile*", "**/Dockerfile*", "*", "*\n!Dockerfile", ".dockerignore"]),
            ("Dockerfile", "error", &["Dockerfile.dockerignore", "**/Dockerfile.dockerignore\r\n*"]),
            ("ci/Dockerfile", "warning", &["**/*.dockerignore"]),
            ("ci/Dockerfile", "nothing", &["ci", "Dockerfile.dockerignore"]),
            ("ci/Dockerfile", "error", &["/ci/Dockerfile.dockerignore"]),
            ("api", "warning", &["*docker*", "*ignore", "api*", "*", "*\n# api.dockerignore\nci/*.dockerignore"]),
            ("api", "nothing", &["*.dockerignore\n!api.dockerignore"]),
            ("api", "error", &["\u{feff}api.dockerignore", "*.dockerignore", "**/*.dockerignore", "**.dockerignore"]),
        ] {
            for file in files {
                let applied = Loaded { path: DOCKERIGNORE.into(), content: file.as_bytes().to_vec() };
                let actual = match check_client_rules(&applied, dockerfile, false) {
                    Ok(None) => "nothing",
                    Ok(Some(_)) => "warning",
                    Err(_) => "error",
                };
                assert_eq!(actual, expected, "{dockerfile} with {file:?}");
            }
        }
    }

    #[test]
    fn an_uploaded_dockerfile_cannot_be_outside_the_context() {
        let outside = tempfile::tempdir().unwrap();
        let (secret, context) = (outside.path().join("secret"), outside.path().join("context"));
        std::fs::write(&secret, "FROM scratch").unwrap();
        std::fs::create_dir(&context).unwrap();
        std::os::unix::fs::symlink(&secret, context.join("link")).unwrap();
        for name in ["link", "../secret", secret.to_str().unwrap()] {
            let mut request = Request { dockerfile_name: name.to_owned(), ..Request::default() };
            assert!(select_uploaded(&context, &mut request).is_err() && request.dockerfile.is_empty(), "{name}");
        }
    }
}
