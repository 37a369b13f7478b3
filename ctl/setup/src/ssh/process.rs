//! A child process whose output is bounded, whose waits have deadlines, and which ends on drop.

use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};

const MAX_OUTPUT: usize = 64 << 20;
/// How many lines of each stream are shown of a script that did not end.
const MAX_ERROR_LINES: usize = 20;
const MAX_ERROR_LINE_CHARS: usize = 1000;
/// How much is kept of what a login prints before the script begins.
const MAX_BANNER: usize = 64 << 10;
/// Scripts print this line first, on both streams. What precedes it comes from the login's banners and profiles.
pub(super) const MARK: &str = "cox-output-begins";

/// The result of a script that ran to its end.
pub struct Output {
    pub success: bool,
    /// The exit status, if it is known.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Standard output, or standard error as the error.
    pub fn checked(self) -> Result<String> {
        if self.success {
            return Ok(self.stdout);
        }
        match (self.stderr.trim().trim_start_matches("error: "), self.code) {
            ("", Some(code)) => bail!("the command ended with exit status {code}, and printed no error"),
            ("", None) => bail!("the command ended early, and printed no error"),
            (message, _) => bail!("{}", util::terminal::escape(&message.replace("\r\n", "\n"))),
        }
    }
}

/// The host accepted the login, but did not start the script, as with a forced command or a `nologin` shell.
#[derive(Debug)]
pub(super) struct NoShell(String);

impl std::fmt::Display for NoShell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NoShell {}

enum Chunk {
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
}

/// A running script. Dropping it closes the script's standard input.
pub struct Process {
    child: Child,
    chunks: Receiver<Chunk>,
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    has_begun: bool,
}

fn forward(mut stream: impl Read + Send + 'static, wrap: fn(Vec<u8>) -> Chunk, sender: SyncSender<Chunk>) {
    std::thread::spawn(move || {
        let mut buffer = [0; 16 << 10];
        while let Ok(length @ 1..) = stream.read(&mut buffer) {
            if sender.send(wrap(buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
}

fn after_mark(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    text.split_once(&format!("{MARK}\n")).map_or(&*text, |(_, rest)| rest).to_owned()
}

/// Removes everything up to the end of the [`MARK`] line. Returns false if that has not arrived.
fn skip_banner(bytes: &mut Vec<u8>) -> bool {
    let line = format!("{MARK}\n");
    let start = bytes.windows(line.len()).position(|window| window == line.as_bytes());
    let Some(start) = start else {
        bytes.drain(..bytes.len().saturating_sub(MAX_BANNER));
        return false;
    };
    bytes.drain(..start + line.len());
    true
}

/// The last lines of a stream that are not blank, safe to print.
fn last_lines(text: &str) -> Vec<String> {
    let lines: Vec<&str> = text.lines().map(str::trim_end).filter(|line| !line.is_empty()).collect();
    let last = lines.iter().skip(lines.len().saturating_sub(MAX_ERROR_LINES));
    let shortened = last.map(|line| line.chars().take(MAX_ERROR_LINE_CHARS).collect::<String>());
    shortened.map(|line| util::terminal::escape(&line).into_owned()).collect()
}

impl Process {
    pub(super) fn spawn(command: &mut Command) -> Result<Self> {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = spawned.context("cannot run `ssh`, the OpenSSH client")?;
        let (sender, chunks) = mpsc::sync_channel(64);
        forward(child.stdout.take().context("ssh has no standard output")?, Chunk::Stdout, sender.clone());
        forward(child.stderr.take().context("ssh has no standard error")?, Chunk::Stderr, sender);
        Ok(Self { child, chunks, stdout: Vec::new(), stderr: Vec::new(), has_begun: false })
    }

    pub(super) fn take_stdin(&mut self) -> Result<ChildStdin> {
        self.child.stdin.take().context("the standard input of ssh is closed")
    }

    pub(super) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends a line. If the script has ended, the next read reports why.
    pub fn send(&mut self, line: &str) {
        if let Some(stdin) = &mut self.child.stdin {
            drop(stdin.write_all(format!("{line}\n").as_bytes()));
        }
    }

    /// What the login has printed on standard output, unless the script has begun: a script's output may be secret.
    fn login_output(&self) -> Vec<String> {
        let text = String::from_utf8_lossy(&self.stdout);
        if self.has_begun || text.contains(MARK) { Vec::new() } else { last_lines(&text) }
    }

    /// An error with the login's output, and the end of what the script and `ssh` have printed on standard error.
    fn failure(&self, what: &str) -> anyhow::Error {
        let lines = [self.login_output(), last_lines(&after_mark(&self.stderr))].concat();
        if lines.is_empty() { anyhow!("{what}") } else { anyhow!("{what}: {}", lines.join("\n")) }
    }

    /// Returns false when both streams have ended.
    fn receive(&mut self, began: Instant, timeout: Duration) -> Result<bool> {
        match self.chunks.recv_timeout(timeout.saturating_sub(began.elapsed())) {
            Ok(Chunk::Stdout(bytes)) => self.stdout.extend(bytes),
            Ok(Chunk::Stderr(bytes)) => self.stderr.extend(bytes),
            Err(RecvTimeoutError::Disconnected) => return Ok(false),
            Err(RecvTimeoutError::Timeout) => {
                return Err(self.failure(&format!("timed out after {}", util::duration::display(timeout))));
            }
        }
        if self.stdout.len() + self.stderr.len() > MAX_OUTPUT {
            bail!("the output is larger than 64 MiB");
        }
        Ok(true)
    }

    /// The next line of standard output. If the script ends first, the error has its message.
    pub fn line(&mut self, timeout: Duration) -> Result<String> {
        let began = Instant::now();
        loop {
            self.has_begun = self.has_begun || skip_banner(&mut self.stdout);
            if self.has_begun
                && let Some(end) = self.stdout.iter().position(|byte| *byte == b'\n')
            {
                return Ok(String::from_utf8_lossy(self.stdout.drain(..=end).as_slice()).trim_end().to_owned());
            }
            if !self.receive(began, timeout)? {
                break;
            }
        }
        let status = self.child.wait().context("cannot wait for ssh")?;
        let has_logged_in = !matches!(status.code(), None | Some(255)) || !self.login_output().is_empty();
        if has_logged_in && !self.has_begun {
            let error = self.failure(&format!("the login ran no command ({status})"));
            return Err(NoShell(error.to_string()).into());
        }
        Output { success: false, code: status.code(), stdout: String::new(), stderr: after_mark(&self.stderr) }
            .checked()
    }

    /// Sends all of `input`, passes the output on as it arrives, and returns the exit code. It has no timeout, because
    /// `ssh` ends when its host does not respond.
    pub fn stream(
        mut self,
        mut input: Box<dyn Read + Send>,
        stdout: &mut dyn Write,
        stderr: &mut dyn Write,
    ) -> Result<u8> {
        let mut stdin = self.take_stdin()?;
        std::thread::spawn(move || std::io::copy(&mut input, &mut stdin));
        let mut has_stderr_begun = false;
        while self.receive(Instant::now(), Duration::MAX)? {
            self.has_begun = self.has_begun || skip_banner(&mut self.stdout);
            has_stderr_begun = has_stderr_begun || skip_banner(&mut self.stderr);
            if self.has_begun {
                stdout.write_all(&std::mem::take(&mut self.stdout)).context("cannot write the output")?;
            }
            if has_stderr_begun {
                stderr.write_all(&std::mem::take(&mut self.stderr)).context("cannot write the output")?;
            }
        }
        let status = self.child.wait().context("cannot wait for ssh")?;
        match status.code().and_then(|code| u8::try_from(code).ok()) {
            Some(code @ ..=254) if self.has_begun => Ok(code),
            _ => Err(self.failure(&format!("ssh failed ({status})"))),
        }
    }

    /// Closes standard input and waits for the end. A lost connection is an error.
    pub fn finish(mut self, timeout: Duration) -> Result<Output> {
        drop(self.child.stdin.take());
        let began = Instant::now();
        while self.receive(began, timeout)? {}
        let status = self.child.wait().context("cannot wait for ssh")?;
        if matches!(status.code(), None | Some(255)) {
            return Err(self.failure(&format!("ssh failed ({status})")));
        }
        let (stdout, stderr) = (after_mark(&self.stdout), after_mark(&self.stderr));
        Ok(Output { success: status.success(), code: status.code(), stdout, stderr })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn login(script: &str) -> Process {
        Process::spawn(Command::new("sh").args(["-c", script])).unwrap()
    }

    #[test]
    fn a_login_that_runs_no_command_shows_its_response() {
        for (script, expected) in [
            (
                r#"echo 'Please login as the user "ubuntu".'; echo; echo Banner >&2; exit 142"#,
                "(exit status: 142): Please login as the user \"ubuntu\".\nBanner",
            ),
            ("printf 'Not available.'; exit 1", "(exit status: 1): Not available."),
            (r"printf 'Password expired.\r\n' >&2; exit 1", "(exit status: 1): Password expired."),
            (r"printf '\033[2Ja\rb\n'; exit 255", r"(exit status: 255): ^[[2Ja\rb"),
            ("exit 0", "(exit status: 0)"),
        ] {
            let error = login(script).line(TIMEOUT).unwrap_err();
            assert!(error.is::<NoShell>(), "{script}");
            assert_eq!(error.to_string(), format!("the login ran no command {expected}"));
        }
        let long = login("seq 100000; printf %09000d 1").line(TIMEOUT).unwrap_err().to_string();
        assert!(long.contains("\n100000\n") && long.len() < 2000, "{long}");
    }

    #[test]
    fn other_failures_show_only_standard_error() {
        let error = login("echo Connection refused >&2; exit 255").line(TIMEOUT).unwrap_err();
        assert!(!error.is::<NoShell>() && error.to_string() == "Connection refused", "{error}");
        let script = format!("echo Welcome; echo {MARK}; printf secret; echo closed >&2; exit 255");
        assert_eq!(login(&script).line(TIMEOUT).unwrap_err().to_string(), "closed");
        let error = login(&script).finish(TIMEOUT).err().unwrap();
        assert_eq!(error.to_string(), "ssh failed (exit status: 255): closed");
    }
}
