//! A child process whose output is bounded, whose waits have deadlines, and which ends on drop.

use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};

const MAX_OUTPUT: usize = 64 << 20;
/// How many lines of standard error are shown of a script that did not end.
const MAX_ERROR_LINES: usize = 20;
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
    let Some(start) = start else { return false };
    bytes.drain(..start + line.len());
    true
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

    /// An error with the end of what the script and `ssh` have printed on standard error.
    fn failure(&self, what: &str) -> anyhow::Error {
        let text = after_mark(&self.stderr);
        let lines: Vec<&str> = text.trim().lines().collect();
        match &lines[lines.len().saturating_sub(MAX_ERROR_LINES)..] {
            [] => anyhow!("{what}"),
            last => anyhow!("{what}: {}", util::terminal::escape(&last.join("\n"))),
        }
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
            while let Some(end) = self.stdout.iter().position(|byte| *byte == b'\n') {
                let line = String::from_utf8_lossy(self.stdout.drain(..=end).as_slice()).trim_end().to_owned();
                if self.has_begun {
                    return Ok(line);
                }
                self.has_begun = line.ends_with(MARK);
            }
            if !self.receive(began, timeout)? {
                let stderr = after_mark(&self.stderr);
                return Output { success: false, code: None, stdout: String::new(), stderr }.checked();
            }
        }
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
