//! Other people's programs that the runtime has work done by: network plugins, OCI runtimes, AppArmor's parser. None of
//! them is waited for for ever.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use crate::syscall::{fs::memory_file, process};

/// Bytes that are read of what a program says.
const OUTPUT_LIMIT: u64 = 1 << 20;

/// How a program ended.
pub struct Ended {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

/// Runs a program that is to succeed; what it printed. Blocks.
pub fn run(command: &mut Command, input: &[u8], patience: Duration) -> io::Result<String> {
    let Ended { status, stdout, stderr } = finish(command, input, &memory_file()?, patience)?;
    if status.success() {
        return Ok(stdout);
    }
    Err(io::Error::other(format!("{}: {status}: {}", command.get_program().display(), stderr.trim())))
}

/// Runs a program to its end, or kills it and its children. Its streams are files: a pipe could be held open by
/// whatever it leaves behind.
pub fn finish(command: &mut Command, input: &[u8], stderr: &File, patience: Duration) -> io::Result<Ended> {
    let name = command.get_program().display().to_string();
    let (mut stdin, stdout) = (memory_file()?, memory_file()?);
    stdin.write_all(input)?;
    stdin.rewind()?;
    command.stdin(stdin).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    let mut child = command.spawn().map_err(|error| io::Error::new(error.kind(), format!("run {name}: {error}")))?;
    let pid = child.id() as i32;
    let in_time = process::pidfd(pid).and_then(|fd| process::wait_pidfd(&fd, patience));
    if in_time != Ok(true) {
        process::kill_tree(pid);
    }
    let status = child.wait()?;
    if !in_time? {
        return Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("{name} timed out after {}", util::duration::display(patience)),
        ));
    }
    Ok(Ended { status, stdout: text(&stdout)?, stderr: text(stderr)? })
}

fn text(mut file: &File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(OUTPUT_LIMIT).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
