//! The key that signs a release.
//!
//! No one verifier is on every new machine, so one ECDSA P-256 key signs in two formats: cosign's, which openssl also
//! verifies, and OpenSSH's.

use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};

use crate::command::output;
use crate::dist::package::put;

const HINT: &str = "hint: create one with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out FILE`";

/// A private key's file, with its public key.
pub struct Key {
    file: PathBuf,
    /// The public key for openssl and cosign.
    pub pem: String,
    /// The public key for ssh-keygen.
    pub ssh: String,
}

impl Key {
    /// Fails unless `file` is an unencrypted P-256 key in PEM format that only its owner can read.
    pub fn read(file: &Path) -> Result<Self> {
        let public = |program: &str, args: &[&str]| {
            output(Command::new(program).args(args).arg(file))
                .map_err(|error| anyhow!("read the signing key {}: {error:#}\n{HINT}", file.display()))
        };
        let pem = public("openssl", &["pkey", "-pubout", "-passin", "pass:", "-in"])?;
        let ssh = public("ssh-keygen", &["-y", "-P", "", "-f"])?;
        ensure!(ssh.starts_with("ecdsa-sha2-nistp256 "), "{} is not an ECDSA P-256 key\n{HINT}", file.display());
        Ok(Self { file: file.to_owned(), pem, ssh })
    }

    /// Writes the signatures `FILE.sig` and `FILE.sshsig`.
    pub fn sign(&self, file: &Path) -> Result<()> {
        let signature = file.with_added_extension("sig");
        let mut openssl = Command::new("openssl");
        output(openssl.args(["dgst", "-sha256", "-sign"]).arg(&self.file).arg("-out").arg(&signature).arg(file))?;
        put(&signature, output(Command::new("openssl").args(["base64", "-A", "-in"]).arg(&signature))?, 0o644)?;

        // ssh-keygen signs with a PEM key only if the public key is in a file beside it.
        let pair = tempfile::tempdir().context("create a temporary directory")?;
        let link = pair.path().join("key");
        self.file.canonicalize().and_then(|key| symlink(key, &link)).context("link to the signing key")?;
        put(&link.with_extension("pub"), &self.ssh, 0o644)?;
        let content = File::open(file).with_context(|| format!("read {}", file.display()))?;
        let mut ssh = Command::new("ssh-keygen");
        ssh.args(["-Y", "sign", "-n", "file", "-f"]).arg(&link).env_remove("SSH_AUTH_SOCK").stdin(content);
        put(&file.with_added_extension("sshsig"), output(&mut ssh)?, 0o644)
    }
}
