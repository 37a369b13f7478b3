//! Files of variables that a container's environment takes values from (`fileKeyRef`, KEP-3721): a strict subset of
//! what a shell reads, `NAME='value'`, the value over as many lines as its quotes hold.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::Mode;

/// Longest file that is read, bytes: a container wrote it, and may write what it likes.
const LONGEST: u64 = 1 << 20;

/// One file of a volume, as it was found when a container is to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EnvFile {
    /// The Pod has no such volume on this node.
    NoVolume,
    Missing,
    /// It is there, and is no text that could be read.
    Unreadable(String),
    Text {
        path: PathBuf,
        text: String,
    },
}

/// Reads `path` within a volume: links lead to nothing outside of it. Blocks.
pub fn read(volume: Option<&Path>, path: &str) -> EnvFile {
    let Some(volume) = volume else { return EnvFile::NoVolume };
    match text(volume, path) {
        Ok(text) => EnvFile::Text { path: volume.join(path), text },
        Err(error) if error.kind() == io::ErrorKind::NotFound => EnvFile::Missing,
        Err(error) => EnvFile::Unreadable(error.to_string()),
    }
}

fn text(volume: &Path, path: &str) -> io::Result<String> {
    let root = File::open(volume)?;
    // Opening a pipe would wait for its writer.
    let how = OpenHow::new()
        .flags(OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC)
        .mode(Mode::empty())
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let file = File::from(openat2(&root, path, how)?);
    let length = file.metadata().and_then(|meta| {
        let refused = |why| Err(io::Error::new(io::ErrorKind::InvalidData, why));
        match meta.len() {
            _ if !meta.is_file() => refused("not a regular file"),
            length if length > LONGEST => refused("larger than 1 MiB"),
            length => Ok(length),
        }
    })?;
    let mut text = String::with_capacity(usize::try_from(length).unwrap_or(0));
    file.take(LONGEST).read_to_string(&mut text)?;
    Ok(text)
}

/// The value that the text gives the variable first; `None` when it gives none.
///
/// # Errors
/// A line up to there is no assignment.
pub fn value(text: &str, key: &str) -> Result<Option<String>, String> {
    let invalid = |line: usize, why: &str| Err(format!("invalid environment variable format at line {line}: {why}"));
    let blank = |c: char| c == ' ' || c == '\t';
    let mut lines = text.lines().enumerate();
    while let Some((index, line)) = lines.next() {
        let (number, line) = (index + 1, line.trim_start_matches(blank));
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let Some((name, rest)) = line.split_once('=') else { return invalid(number, "missing '='") };
        if name.trim_end_matches(blank).is_empty() {
            return invalid(number, "empty variable name");
        }
        if name.ends_with(blank) {
            return invalid(number, "whitespace before '=' is not allowed");
        }
        // As in a shell, `NAME= 'value'` gives the variable nothing.
        if rest.starts_with(blank) {
            if name == key {
                return Ok(None);
            }
            continue;
        }
        let Some(rest) = rest.strip_prefix('\'') else {
            return invalid(number, "value must be enclosed in single quotes");
        };
        let (mut rest, mut value, mut last) = (rest, String::new(), number);
        let after = loop {
            if let Some((end, after)) = rest.split_once('\'') {
                value.push_str(end);
                break after.trim_start_matches(blank);
            }
            value.push_str(rest);
            value.push('\n');
            let Some((index, next)) = lines.next() else {
                return Err(format!(
                    "invalid environment variable format starting at line {number}: unclosed single quote"
                ));
            };
            (rest, last) = (next, index + 1);
        };
        if !after.is_empty() && !after.starts_with('#') {
            return invalid(last, "unexpected content after closing quote");
        }
        if name == key {
            return Ok(Some(value).filter(|value| !value.is_empty()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn values_as_a_shell_reads_them() {
        let text = "# first\n\n  A='1' # one\nB='two\n  lines'\nC= 'x'\nD='a\"$b\\'\nE=''\nA='2'\n";
        let want = [("A", Some("1")), ("B", Some("two\n  lines")), ("C", None), ("D", Some("a\"$b\\")), ("E", None)];
        for (key, want) in want {
            assert_eq!(value(text, key).unwrap().as_deref(), want, "{key}");
        }
        assert_eq!(value(text, "none"), Ok(None));
        for (text, why) in [
            ("A", "at line 1: missing '='"),
            ("\nA ='1'", "at line 2: whitespace before '=' is not allowed"),
            ("='1'", "at line 1: empty variable name"),
            ("A=1", "at line 1: value must be enclosed in single quotes"),
            ("A='1' x", "at line 1: unexpected content after closing quote"),
            ("\nA='1\n2", "starting at line 2: unclosed single quote"),
        ] {
            assert_eq!(value(text, "B").unwrap_err(), format!("invalid environment variable format {why}"));
        }
    }

    #[test]
    fn only_files_of_the_volume_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(dir.path().join("outside"), "A='1'").unwrap();
        std::fs::write(volume.join("inside"), "A='2'").unwrap();
        std::os::unix::fs::symlink("../outside", volume.join("link")).unwrap();
        nix::unistd::mkfifo(&volume.join("pipe"), Mode::S_IRWXU).unwrap();
        assert!(matches!(read(Some(&volume), "inside"), EnvFile::Text { text, .. } if text == "A='2'"));
        assert_eq!(read(Some(&volume), "link"), EnvFile::Missing);
        assert!(matches!(read(Some(&volume), "pipe"), EnvFile::Unreadable(_)));
        assert_eq!(read(None, "inside"), EnvFile::NoVolume);
    }
}
