//! The administrator's `cox`. It runs on the gateway, where it costs no emulated CPU time.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use testkit::net::run;

use super::image::BaseImage;
use super::machine::{Lan, TIMEOUT, ssh_settings};

/// `cox cluster` has shorter defaults, which override an SSH configuration.
const SSH_TIMEOUTS: &str = "--ssh-option ConnectTimeout=60 --ssh-option ServerAliveCountMax=24";

/// A home directory with `cluster.yaml`, the kubeconfig, and the packages `first.deb` and `second.deb`.
pub struct Workstation {
    cox: PathBuf,
    home: PathBuf,
}

impl Workstation {
    /// `cox` defaults to the binary in `deb`. The second package's binary has one more byte, which makes it another
    /// build. That package is not compressed, because the machines would be slow to unpack it.
    pub fn new(work: &Path, image: &BaseImage, deb: &Path, cox: Option<&Path>) -> Result<Self> {
        let home = work.join("workstation");
        fs::create_dir(&home)
            .and_then(|()| fs::write(home.join("ssh_config"), ssh_settings(image)))
            .with_context(|| format!("write in {}", home.display()))?;
        // `cox` is copied, so that a build during the run cannot replace it.
        let script = r#"ln -s "$0" first.deb
            dpkg-deb --raw-extract first.deb second
            cp "${1:-second/usr/bin/cox}" cox
            echo >>second/usr/bin/cox
            rm second/DEBIAN/md5sums
            dpkg-deb --root-owner-group -Z none --build second second.deb
            rm -r second"#;
        run(Command::new("sh").args(["-ec", script]).arg(deb).args(cox).current_dir(&home))?;
        Ok(Self { cox: home.join("cox"), home })
    }

    /// `cox` with the words of `line`. It inherits no proxy, kubeconfig or setting.
    pub fn command(&self, lan: &Lan, line: &str) -> Command {
        let mut command = lan.command(&self.cox.to_string_lossy());
        command.args(line.split_whitespace()).current_dir(&self.home).stdin(Stdio::null());
        command.env_clear().env("HOME", &self.home).envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
    }

    /// Runs `cox` with the words of `line`, and returns its trimmed standard output.
    pub fn run(&self, lan: &Lan, line: &str) -> Result<String> {
        Ok(run(&mut self.command(lan, line))?.trim().to_owned())
    }

    /// Runs a shell script in a Pod, and returns its trimmed standard output.
    pub fn exec(&self, lan: &Lan, pod: &str, script: &str) -> Result<String> {
        Ok(run(self.command(lan, &format!("exec {pod} -- sh -c")).arg(script))?.trim().to_owned())
    }

    pub fn apply(&self, lan: &Lan, manifest: &str) -> Result<()> {
        fs::write(self.home.join("manifest.yaml"), manifest).context("write the manifest")?;
        self.run(lan, "apply -f manifest.yaml").map(drop)
    }

    /// Runs `cox cluster` with the words of `line`, and lets it print its progress.
    pub fn cluster(&self, lan: &Lan, line: &str) -> Result<()> {
        let flags = format!("-F ssh_config {SSH_TIMEOUTS} --timeout {}s", TIMEOUT.as_secs());
        let status = self.command(lan, &format!("cluster {line} {flags}")).status().context("run cox")?;
        ensure!(status.success(), "`cox cluster {line}` failed ({status})");
        Ok(())
    }
}
