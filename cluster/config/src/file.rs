//! The configuration file and its drop-ins: finding and reading them, and turning their keys into settings.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use datadir::layout::Layout;

use crate::mode::Mode;
use crate::record::Record;
use crate::schema::{self, CONFIG, DETACH, Key, Kind, Schema};
use crate::setting::{Setting, Settings, Source};
use crate::yaml::{self, Entry};

pub const DEFAULT: &str = "/etc/cox/config.yaml";
/// As the value of `--config`, this reads no file.
const NO_FILE: &str = "/dev/null";
/// The keys that `cox up` refuses instead of skipping, because it would start a separate cluster.
pub const NOT_FOR_UP: [&str; 3] = ["server", "join", "etcd-servers"];
const MAX_BYTES: u64 = 1 << 20;

/// One parsed file.
#[derive(Clone, Debug)]
pub struct File {
    pub path: PathBuf,
    pub entries: Vec<Entry>,
}

/// The directory of a file's drop-ins.
pub fn drop_in_dir(main: &Path) -> PathBuf {
    let mut dir = main.as_os_str().to_owned();
    dir.push(".d");
    dir.into()
}

/// The files that exist, in the order in which they apply. Only the default file may be missing.
fn paths(main: &Path) -> Result<Vec<PathBuf>> {
    if main == Path::new(NO_FILE) {
        return Ok(Vec::new());
    }
    let listed = util::fs::list(drop_in_dir(main))
        .map_err(|error| std::io::Error::new(error.kind(), format!("cannot {error}")))?;
    let mut paths: Vec<PathBuf> = listed.into_iter().map(|entry| entry.path).collect();
    paths.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !name.starts_with('.') && (name.ends_with(".yaml") || name.ends_with(".yml"))
    });
    // A dangling link counts as present, so that it is reported.
    if main != Path::new(DEFAULT) || util::fs::symlink_metadata(main)?.is_some() {
        paths.insert(0, main.to_owned());
    }
    Ok(paths)
}

/// The configuration files of the node in this data directory. They may contain a token.
pub fn paths_in_use(layout: &Layout) -> Result<Vec<PathBuf>> {
    let remembered = Record::read(layout)?.config_file();
    let mut files = Vec::new();
    for path in paths(remembered.as_deref().unwrap_or(Path::new(DEFAULT)))? {
        if util::fs::is_file(&path)? {
            files.push(path);
        }
    }
    Ok(files)
}

/// Reads a configuration file and its drop-ins.
pub fn read_all(main: &Path) -> Result<Vec<File>> {
    paths(main)?.iter().map(|path| read(path)).collect()
}

/// Reads one file.
pub fn read(path: &Path) -> Result<File> {
    let context = || format!("cannot read the configuration file {}", path.display());
    // A pipe could not be read again by a detached process or the next start.
    if !fs::metadata(path).with_context(context)?.is_file() {
        bail!("{}: it is not a regular file", context());
    }
    let text = read_text(path).with_context(context)?;
    let entries = yaml::parse(&text).map_err(|error| anyhow!("{}:{}: {}", path.display(), error.line, error.reason))?;
    Ok(File { path: path.to_owned(), entries })
}

/// Reads a small text file in any encoding that [`util::text`] accepts.
pub fn read_text(path: &Path) -> Result<String> {
    let bytes = util::text::read_raw(fs::File::open(path)?, MAX_BYTES)?;
    yaml::decode(&bytes).context("it is not UTF-8 text")
}

/// Warnings about files that are probably not what their author intended.
pub fn warnings(files: &[File]) -> Vec<String> {
    let has_secret = |file: &&File| file.entries.iter().any(|entry| schema::is_secret(&entry.key));
    let is_public = |file: &&File| fs::metadata(&file.path).is_ok_and(|metadata| metadata.mode() & 0o004 != 0);
    let exposed = files.iter().filter(has_secret).filter(is_public).map(|file| file.path.display());
    let mut warnings: Vec<String> =
        exposed.map(|path| format!("every user can read the token in {path}; run `chmod 600 {path}`")).collect();
    let misnamed = Path::new(DEFAULT).with_extension("yml");
    // The result only decides a hint.
    if util::fs::exists(&misnamed).unwrap_or(false) && files.iter().all(|file| file.path != misnamed) {
        warnings.push(format!("{} is not read; the configuration file is {DEFAULT}", misnamed.display()));
    }
    warnings
}

/// Merges the files' keys. A later file replaces a key's values, or adds to them with `key+`.
///
/// A key of another command is skipped with a warning, so that servers and agents can share a file.
pub fn settings(schema: &Schema, files: &[File], warnings: &mut Vec<String>) -> Result<Settings> {
    let mut settings = Settings::new();
    for file in files {
        let mut lines = BTreeMap::new();
        for entry in &file.entries {
            let source = Source::File { path: file.path.clone(), line: entry.line };
            let name = entry.key.strip_suffix('+').unwrap_or(&entry.key);
            let Some(key) = schema.key(name) else {
                warnings.push(foreign_key(schema.mode, name, &source)?);
                continue;
            };
            if [CONFIG, DETACH].contains(&name) {
                bail!("{source}: {name} cannot be set in a file\nhint: pass --{name} on the command line");
            }
            if let Some(first) = lines.insert(&key.name, entry.line) {
                bail!("{source}: {} is already set on line {first}", key.name);
            }
            let mut values = values(key, entry, &file.path).with_context(|| source.to_string())?;
            crate::values::check(schema, key, &values, &source)?;
            if name != entry.key {
                values.splice(..0, settings.remove(&key.name).into_iter().flat_map(|earlier| earlier.values));
            }
            settings.insert(key.name.clone(), Setting { values, source });
        }
    }
    Ok(settings)
}

fn values(key: &Key, entry: &Entry, file: &Path) -> Result<Vec<String>> {
    if key.kind != Kind::List && (entry.values.len() > 1 || entry.key.ends_with('+')) {
        bail!("{} takes one value, not a list", key.name);
    }
    if key.kind == Kind::Switch {
        return entry.values.iter().map(|value| crate::values::switch(key, value)).collect();
    }
    Ok(key.normalize(&entry.values, file.parent().unwrap_or(Path::new("/"))))
}

/// The warning for a key that only another command takes, or the error for one that cannot be skipped.
fn foreign_key(mode: Mode, name: &str, source: &Source) -> Result<String> {
    if mode == Mode::Up && NOT_FOR_UP.contains(&name) {
        bail!(
            "{source}: {name} is set, but `cox up` always runs a cluster of its own\n\
             hint: run `cox server` or `cox agent`, or ignore the file with `--config {NO_FILE}`"
        );
    }
    let names = schema::all_names();
    if names.iter().any(|known| known == name) {
        return Ok(format!("{source}: {name} has no effect on `cox {}`", mode.name()));
    }
    let hint = match (crate::k3s::hint(name), schema::suggest(name, names.iter().map(String::as_str))) {
        (Some(hint), _) => hint,
        (_, Some(similar)) => format!("did you mean {similar:?}?"),
        _ => format!("the keys are the flags in `cox {} --help`, without the leading dashes", mode.name()),
    };
    // Anything else can be a line with a credential that lacks its separator.
    let is_name = util::redact::is_plain_name(name)
        || crate::k3s::hint(name).is_some()
        || names.iter().any(|known| util::redact::is_misspelling(name, known));
    let shown = if is_name { name } else { util::redact::HIDDEN };
    bail!("{source}: unknown key {shown:?}\nhint: {hint}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn drop_ins_follow_the_file_in_order_of_their_names() {
        let dir = tempfile::tempdir().unwrap();
        let main = dir.path().join("c.yaml");
        assert!(format!("{:#}", read_all(&main).unwrap_err()).contains("c.yaml: No such file"));
        fs::create_dir(drop_in_dir(&main)).unwrap();
        fs::write(&main, "").unwrap();
        for name in ["b.yml", "a.yaml", "a.yaml~", ".#a.yaml", "a.yaml.dpkg-old"] {
            fs::write(drop_in_dir(&main).join(name), "").unwrap();
        }
        let found: Vec<PathBuf> = read_all(&main).unwrap().into_iter().map(|file| file.path).collect();
        assert_eq!(found, ["c.yaml", "c.yaml.d/a.yaml", "c.yaml.d/b.yml"].map(|name| dir.path().join(name)));
    }
}
