//! A real registry (Debian's docker-registry) inside a test's network namespace.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::image::Image;
use crate::machines::Machine;
use crate::net::{Network, run};
use crate::wait_for;

/// Listens on 127.0.0.1:5000 of the namespace; ended when dropped.
pub struct Registry {
    process: Child,
}

pub const ADDRESS: &str = "127.0.0.1:5000";

impl Registry {
    /// Starts a registry that keeps its data in `dir`.
    pub fn start(network: &Network, dir: &Path) -> Result<Self> {
        Self::begin(|program| Ok(network.command(program)), dir)
    }

    /// The same in the network of the calling thread.
    pub fn here(dir: &Path) -> Result<Self> {
        Self::begin(|program| Ok(Command::new(program)), dir)
    }

    /// The same on a machine. Registries on several machines may share what is in `dir`.
    pub fn on(machine: &Machine, dir: &Path) -> Result<Self> {
        Self::begin(|program| machine.command(program), dir)
    }

    fn begin(enter: impl Fn(&str) -> Result<Command>, dir: &Path) -> Result<Self> {
        let config = dir.join("registry.yml");
        let storage = dir.join("registry");
        let text = format!(
            "version: 0.1\nstorage:\n  filesystem:\n    rootdirectory: {}\nhttp:\n  addr: {ADDRESS}\n",
            storage.display()
        );
        std::fs::write(&config, text).with_context(|| format!("write {}", config.display()))?;
        let mut command = enter("docker-registry")?;
        command.arg("serve").arg(&config).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn().context("start docker-registry")?;
        let registry = Self { process };
        wait_for("the registry to answer", Duration::from_secs(30), || {
            run(enter("curl")?.args(["--silent", "--fail", &format!("http://{ADDRESS}/v2/")])).map(Some)
        })?;
        Ok(registry)
    }

    /// Pushes an image under a name without a registry, `library/nginx:latest`.
    pub fn push(&self, network: &Network, image: &Image, name: &str, dir: &Path) -> Result<()> {
        push(network.command("skopeo"), image, name, dir)
    }

    /// The same on a machine.
    pub fn push_on(&self, machine: &Machine, image: &Image, name: &str) -> Result<()> {
        push(machine.command("skopeo")?, image, name, &machine.dir)
    }

    /// The same from the network of the calling thread.
    pub fn push_here(&self, image: &Image, name: &str, dir: &Path) -> Result<()> {
        push(Command::new("skopeo"), image, name, dir)
    }
}

fn push(mut skopeo: Command, image: &Image, name: &str, dir: &Path) -> Result<()> {
    let file = dir.join("push.tar");
    image.write(&file)?;
    skopeo.args(["copy", "--insecure-policy", "--dest-tls-verify=false"]);
    skopeo.arg(format!("docker-archive:{}", file.display())).arg(format!("docker://{ADDRESS}/{name}"));
    run(&mut skopeo).map(drop)
}

impl Drop for Registry {
    fn drop(&mut self) {
        // The process may have ended by itself; either way it is gone after this.
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("end the registry: {error}");
        }
    }
}
