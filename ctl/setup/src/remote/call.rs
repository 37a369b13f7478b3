//! One `cox` command for a host, with the files and the input that it gets from this machine.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use datadir::layout::DEFAULT_DIR;
use util::output::{note, print};

use crate::copy::{self, Content};
use crate::facts::Facts;
use crate::hosts::Host;
use crate::ssh::quote;

/// A longer line of output is broken.
const MAX_LINE_BYTES: usize = 1 << 20;

/// The standard input of a command.
#[derive(Clone)]
pub enum Input {
    Empty,
    /// This process's own, which can be read only once.
    Stdin,
    File(PathBuf),
    /// A temporary file without a name.
    Spooled(Arc<File>),
}

impl Input {
    /// The same content in a form that can be read several times. A pipe is copied to a temporary file.
    pub(super) fn repeatable(&self) -> Result<Self> {
        match self {
            Self::Empty | Self::Spooled(_) => return Ok(self.clone()),
            Self::File(path) if util::fs::is_file(path)? => return Ok(self.clone()),
            Self::Stdin | Self::File(_) => {}
        }
        let mut input = self.open()?;
        let spooled = tempfile::tempfile().and_then(|mut file| io::copy(&mut input, &mut file).map(|_| file));
        let dir = std::env::temp_dir();
        let file = spooled.with_context(|| format!("cannot copy the input to {} (TMPDIR)", dir.display()))?;
        Ok(Self::Spooled(Arc::new(file)))
    }

    fn open(&self) -> Result<Box<dyn Read + Send>> {
        Ok(match self {
            Self::Empty => Box::new(io::empty()),
            Self::Stdin => Box::new(io::stdin()),
            Self::File(path) => Box::new(File::open(path).with_context(|| format!("cannot read {}", path.display()))?),
            Self::Spooled(file) => {
                let mut file = Arc::clone(file);
                file.rewind().context("cannot read the copy of the input")?;
                Box::new(file)
            }
        })
    }
}

/// A command. It may run several times, unless its input is a stream.
#[derive(Clone)]
pub struct Call {
    /// The arguments of `cox`.
    pub words: Vec<String>,
    pub input: Input,
    /// They appear in no command line.
    pub variables: Vec<(String, String)>,
    /// In the host's memory, and only while the command runs.
    directory: String,
    files: Vec<(String, Content)>,
    /// The host's name of a file, and the user's.
    names: Vec<(String, String)>,
}

impl Call {
    pub fn new(words: Vec<String>) -> Self {
        Self {
            words,
            input: Input::Empty,
            variables: Vec::new(),
            directory: format!("/run/cox-{}", uuid::Uuid::new_v4()),
            files: Vec::new(),
            names: Vec::new(),
        }
    }

    /// Sends a small file along, and returns its path on the host.
    pub fn attach(&mut self, path: &Path) -> Result<String> {
        let remote = format!("{}/{}.file", self.directory, self.files.len());
        self.files.push((remote.clone(), copy::read(path)?));
        self.rename(&remote, path);
        Ok(remote)
    }

    /// Has the command's messages show `path` in the place of `remote`, such as `standard input`.
    pub fn rename(&mut self, remote: &str, path: &Path) {
        self.names.push((remote.to_owned(), path.display().to_string()));
    }

    fn script(&self, facts: &Facts) -> String {
        let (mut script, directory, data_dir) = (String::new(), &self.directory, quote(&facts.data_dir));
        if !self.files.is_empty() {
            script +=
                &format!("trap 'rm -rf {directory}' EXIT; trap 'exit 1' HUP INT TERM; mkdir -m 700 {directory}\n");
            script.extend(self.files.iter().map(|(path, content)| content.write_to(path)));
        }
        script.extend(self.variables.iter().map(|(name, value)| format!("export {name}={}\n", quote(value))));
        // With the variable, hints would add a --data-dir that is wrong on this machine.
        let implied = config::data_dir::in_files(&facts.files).unwrap_or_else(|| DEFAULT_DIR.into());
        if implied != Path::new(&facts.data_dir) {
            script += &format!("export COX_DATA_DIR={data_dir}\n");
        }
        let program = facts.program.as_deref().unwrap_or("cox");
        let words: Vec<String> =
            std::iter::once(program).chain(self.words.iter().map(String::as_str)).map(quote).collect();
        format!("{script}KUBECONFIG={data_dir}/kubeconfig {}", words.join(" "))
    }

    pub(super) fn run(&self, host: &Host, output: Option<&mut dyn Write>) -> Result<u8> {
        let input = self.input.open()?;
        let mut stdout = Lines { call: self, pending: Vec::new(), print };
        let mut stderr = Lines { call: self, pending: Vec::new(), print: print_note };
        let process = host.ssh.start(&self.script(&host.facts))?;
        let code = match output {
            Some(output) => process.stream(input, output, &mut stderr),
            None => process.stream(input, &mut stdout, &mut stderr),
        };
        stdout.flush().and(stderr.flush()).context("cannot write the output")?;
        code
    }

    /// A line of the host's output, with the user's names for files.
    pub(super) fn localize(&self, line: &str) -> String {
        self.names.iter().fold(line.to_owned(), |line, (remote, local)| line.replace(remote, local))
    }
}

fn print_note(line: &str) -> Result<()> {
    note(line);
    Ok(())
}

/// Prints whole lines, so that their control characters can be escaped.
struct Lines<'a> {
    call: &'a Call,
    pending: Vec<u8>,
    print: fn(&str) -> Result<()>,
}

impl Write for Lines<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.pending.extend(piece);
            if piece.ends_with(b"\n") || self.pending.len() > MAX_LINE_BYTES {
                self.flush()?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let line = self.call.localize(String::from_utf8_lossy(&self.pending).trim_end_matches(['\r', '\n']));
        self.pending.clear();
        (self.print)(&line).map_err(|error| io::Error::other(format!("{error:#}")))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::*;

    #[test]
    fn words_and_files_arrive_unchanged_and_the_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (key, remote) = (dir.path().join("my key"), dir.path().join("remote"));
        std::fs::write(&key, b"it's\n\\n $HOME").unwrap();
        let mut call = Call { directory: remote.display().to_string(), ..Call::new(Vec::new()) };
        let attached = call.attach(&key).unwrap();
        call.words = ["-c", r#"cat "$0"; echo "$1 $NAME"; exit 3"#, &attached, "a 'b'"].map(str::to_owned).to_vec();
        call.variables = vec![("NAME".to_owned(), "$(c)".to_owned())];
        let facts = Facts { program: Some("sh".to_owned()), data_dir: DEFAULT_DIR.to_owned(), ..Facts::default() };
        let output = std::process::Command::new("sh").args(["-ec", &call.script(&facts)]).output().unwrap();
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(3), &b"it's\n\\n $HOMEa 'b' $(c)\n"[..]));
        assert!(!remote.exists());
        assert_eq!(call.localize(&format!("read {attached}")), format!("read {}", key.display()));
    }
}
