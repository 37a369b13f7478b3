//! Warns about `dockerfile_inline`. In a classic build, Compose drops that key and sends the context's Dockerfile.
//!
//! The request has no trace of the key, so this looks for it in the Compose files that the client process uses.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use builder::Request;

/// Compose adds this label to its classic builds.
const BUILDER_LABEL: &str = "com.docker.compose.image.builder";
const DEFAULT_NAMES: [&str; 4] = ["compose", "compose.override", "docker-compose", "docker-compose.override"];
/// Only so many files are searched, and so much of each.
const FILE_LIMIT: usize = 64;
const SIZE_LIMIT: u64 = 4 << 20;

/// The warning for a build by Compose whose project has the key. `context` is the extracted context. Blocks.
pub(super) fn inline_warning(request: &Request, context: &Path, client: Option<i32>) -> Option<String> {
    // Compose refuses the key beside `dockerfile`, so a build of another file is not affected.
    if !request.labels.contains_key(BUILDER_LABEL) || !request.dockerfile_name.eq_ignore_ascii_case("Dockerfile") {
        return None;
    }
    let files = client.and_then(files_of_process).filter(|files| !files.is_empty());
    let files = files.unwrap_or_else(|| default_files(context));
    let file = files.iter().take(FILE_LIMIT).find(|file| read(file).is_some_and(|text| has_inline(&text)))?;
    Some(format!(
        "{} has dockerfile_inline, which Compose ignores with DOCKER_BUILDKIT=0: a service with that key is built from \
         the Dockerfile in its context instead; hint: move the text to a file, or install buildx and set \
         DOCKER_BUILDKIT=1",
        file.file_name()?.display()
    ))
}

/// The files that a Compose process has selected. It may be in a container.
fn files_of_process(pid: i32) -> Option<Vec<PathBuf>> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let (arguments, environment) = (read(&process.join("cmdline"))?, read(&process.join("environ"))?);
    let arguments: Vec<&str> = arguments.split('\0').collect();
    let current = fs::read_link(process.join("cwd")).ok()?;
    let visible = |path: &Path| process.join("root").join(path.strip_prefix("/").unwrap_or(path));
    let mut given = values(&arguments, &["-f", "--file"]);
    if given.is_empty() {
        let variable = environment.split('\0').find_map(|variable| variable.strip_prefix("COMPOSE_FILE="));
        given.extend(variable.unwrap_or_default().split(':').filter(|name| !name.is_empty()));
    }
    if !given.is_empty() {
        return Some(given.iter().map(|name| visible(&current.join(name))).filter(|path| is_file(path)).collect());
    }
    let start = current.join(values(&arguments, &["--project-directory"]).last().unwrap_or(&""));
    start.ancestors().map(|directory| default_files(&visible(directory))).find(|files| !files.is_empty())
}

/// The values of a flag, as `-f a` or `-f=a`.
fn values<'a>(arguments: &[&'a str], names: &[&str]) -> Vec<&'a str> {
    let value = |(index, argument): (usize, &&'a str)| match argument.split_once('=') {
        Some((name, value)) => names.contains(&name).then_some(value),
        None => arguments.get(index + 1).copied().filter(|_| names.contains(argument)),
    };
    arguments.iter().enumerate().filter_map(value).collect()
}

fn default_files(directory: &Path) -> Vec<PathBuf> {
    let paths =
        DEFAULT_NAMES.iter().flat_map(|name| ["yaml", "yml"].map(|end| directory.join(format!("{name}.{end}"))));
    paths.filter(|path| is_file(path)).collect()
}

/// The files only lead to advice, so one that cannot be inspected is left out.
fn is_file(path: &Path) -> bool {
    util::fs::is_file(path).unwrap_or(false)
}

fn read(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(SIZE_LIMIT).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn has_inline(text: &str) -> bool {
    text.lines().any(|line| line.split('#').next().is_some_and(|code| code.contains("dockerfile_inline")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_keys_are_found() {
        let arguments = ["compose", "-f", "a.yml", "--file=b.yml", "-p", "c", "build", "-f"];
        assert_eq!(values(&arguments, &["-f", "--file"]), ["a.yml", "b.yml"]);
        assert!(has_inline("build: { dockerfile_inline: FROM a } # why"));
        assert!(!has_inline("build: .\n  # dockerfile_inline: FROM a"));
    }
}
