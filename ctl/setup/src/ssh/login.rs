//! How a run logs in: the flags for `ssh`, and the password for `sudo`.

use std::fs::File;
use std::io::{BufRead as _, BufReader, IsTerminal as _, Read, Write as _};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use nix::sys::termios::{self, LocalFlags, SetArg, SpecialCharacterIndices};
use parking_lot::Mutex;

use crate::target::Target;

const MAX_PASSWORD_BYTES: u64 = 1024;
const PASSWORD_PROMPTS: usize = 3;
const CTRL_C: u8 = 3;

#[derive(Args, Clone, Debug)]
pub struct SshArgs {
    /// SSH configuration file [default: ~/.ssh/config]
    #[arg(short = 'F', long, value_name = "FILE", help_heading = "SSH")]
    ssh_config: Option<PathBuf>,
    /// Private key to log in with (repeatable)
    #[arg(short, long, value_name = "FILE", help_heading = "SSH")]
    identity: Vec<PathBuf>,
    /// Option for ssh, such as ProxyJump=bastion (repeatable)
    #[arg(long, value_name = "NAME=VALUE", help_heading = "SSH")]
    ssh_option: Vec<String>,
    /// File or pipe with the password for sudo [default: ask on the terminal]
    #[arg(long, value_name = "FILE", help_heading = "SSH")]
    sudo_password_file: Option<PathBuf>,
}

/// What all connections of a run share.
pub struct Login {
    args: SshArgs,
    /// Identifies this run in the hosts' locks.
    pub(super) run_id: String,
    /// Whether a person can respond to prompts.
    pub is_interactive: bool,
    /// Held during a prompt, so that prompts do not mix.
    pub(super) terminal: Mutex<()>,
    /// The password from the file, or the last one that a host accepted.
    password: Mutex<Option<String>>,
}

impl Login {
    /// Reads the password file, if one is given.
    pub fn new(args: &SshArgs) -> Result<Self> {
        let read = |path: &PathBuf| {
            let password = File::open(path).map_err(Into::into).and_then(read_password);
            password.with_context(|| format!("cannot read the sudo password from {}", path.display()))
        };
        Ok(Self {
            password: Mutex::new(args.sudo_password_file.as_ref().map(read).transpose()?),
            args: args.clone(),
            run_id: uuid::Uuid::new_v4().to_string(),
            is_interactive: std::io::stdin().is_terminal() || std::io::stderr().is_terminal(),
            terminal: Mutex::new(()),
        })
    }

    /// The `ssh` command up to the host. The first value of an option counts, so `flags` override the user's.
    pub(super) fn command(&self, target: &Target, flags: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.args(["-T", "-x", "-oRemoteCommand=none", "-oClearAllForwardings=yes"]).args(flags);
        if let Some(file) = &self.args.ssh_config {
            command.arg("-F").arg(file);
        }
        for file in &self.args.identity {
            command.arg("-i").arg(file);
        }
        command.args(target.user.iter().flat_map(|user| ["-l", user]));
        command.args(target.port.map(|port| format!("-p{port}")));
        command.args(self.args.ssh_option.iter().flat_map(|option| ["-o", option]));
        command.args(["-oConnectTimeout=30", "-oServerAliveInterval=5", "-oServerAliveCountMax=6", "--", &target.host]);
        command
    }

    /// Finds a password that `verify` accepts: the known one, or else one from the terminal.
    /// `refusal` is what sudo printed without a password.
    pub(super) fn password(
        &self,
        target: &Target,
        refusal: &str,
        verify: impl Fn(&str) -> Result<()>,
    ) -> Result<String> {
        let can_ask = self.is_interactive && self.args.sudo_password_file.is_none();
        let _terminal = can_ask.then(|| self.terminal.lock());
        let known = self.password.lock().clone();
        let attempt = |password: String| verify(&password).map(|()| password).context("sudo failed with the password");
        let hint = "if it needs a password, run the command on a terminal, or pass --sudo-password-file";
        let missing = format!("sudo failed: {refusal}\nhint: {hint}");
        let mut result = known.context(missing).and_then(attempt);
        for _ in 0..PASSWORD_PROMPTS {
            if result.is_ok() || !can_ask {
                break;
            }
            result = attempt(prompt(target).context("cannot read the sudo password from the terminal")?);
        }
        result.inspect(|password| *self.password.lock() = Some(password.clone()))
    }
}

fn read_password(source: impl Read) -> Result<String> {
    let mut source = BufReader::new(source.take(2 * MAX_PASSWORD_BYTES + 4));
    let mut line = Vec::new();
    source.read_until(b'\n', &mut line)?;
    // In little-endian UTF-16, the line feed has a second byte.
    if line.starts_with(&[0xff, 0xfe]) && line.len() % 2 == 1 {
        line.push(0);
    }
    let line = util::text::read_from(&line[..], util::text::MAX_BYTES)?;
    let password = line.trim_end_matches(['\r', '\n']);
    if password.is_empty() || password.len() as u64 > MAX_PASSWORD_BYTES {
        bail!("it must be a line of 1 to {MAX_PASSWORD_BYTES} bytes");
    }
    Ok(password.to_owned())
}

fn prompt(target: &Target) -> Result<String> {
    let mut terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let original = termios::tcgetattr(&terminal)?;
    let mut hidden = original.clone();
    // Ctrl-C ends the line instead of the process, so that the echo can be restored first.
    hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    hidden.control_chars[SpecialCharacterIndices::VEOL as usize] = CTRL_C;
    termios::tcsetattr(&terminal, SetArg::TCSANOW, &hidden)?;
    let mut buffer = [0; 4096];
    let length = write!(terminal, "sudo password for {target}: ").and_then(|()| terminal.read(&mut buffer));
    termios::tcsetattr(&terminal, SetArg::TCSANOW, &original)?;
    writeln!(terminal)?;
    let line = &buffer[..length?];
    if line.ends_with(&[CTRL_C]) {
        nix::sys::signal::raise(nix::sys::signal::SIGINT)?;
        bail!("interrupted");
    }
    read_password(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_reads_the_same_however_its_file_was_saved() {
        for text in [" a b ", " a b \n\n", "\u{feff} a b \r\n"] {
            assert_eq!(read_password(text.as_bytes()).ok().as_deref(), Some(" a b "));
        }
    }
}
