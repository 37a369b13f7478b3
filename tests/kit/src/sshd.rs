//! Configures the OpenSSH server that `scripts/install test` unpacks into target/tools.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::net::run;
use crate::tools;

/// Writes `sshd_config` into `dir`, with the further lines of `options`, and returns the server's program. It accepts
/// only the key `dir/identity`. That key and `dir/host_key` are created if they are missing.
pub fn configure(dir: &Path, options: &str) -> Result<PathBuf> {
    let files = tools::folder().join("openssh");
    ensure!(files.exists(), "OpenSSH's server is missing: run `scripts/install test`");
    for key in ["host_key", "identity"].into_iter().filter(|key| !dir.join(key).exists()) {
        run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", key]).current_dir(dir))?;
    }
    let (path, dir) = (dir.join("sshd_config"), dir.display());
    let mut config = format!(
        "{options}\nHostKey {dir}/host_key\nAuthorizedKeysFile {dir}/identity.pub\nPidFile none\n\
         StrictModes no\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n"
    );
    // From version 9.8, the server consists of several programs.
    for (option, name) in [("SshdSessionPath", "sshd-session"), ("SshdAuthPath", "sshd-auth")] {
        let program = files.join("usr/lib/openssh").join(name);
        if program.exists() {
            config += &format!("{option} {}\n", program.display());
        }
    }
    std::fs::write(&path, config).with_context(|| format!("write {}", path.display()))?;
    Ok(files.join("usr/sbin/sshd"))
}
