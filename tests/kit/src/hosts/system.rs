//! The hosts' sshd and stand-in for systemd, for a test that gives its [`Machines`] disks and boots them itself.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::{PATH, SCRIPTS, build_layer, builds, layer};
use crate::Machines;
use crate::net::run;

/// Builds the system files, and puts a stripped copy of `cox` at `stripped`. Call it once, before the first [`start`].
pub fn prepare(machines: &Machines, cox: &Path, stripped: &Path) -> Result<()> {
    builds::stripped(cox, stripped)?;
    build_layer(&layer(machines))
}

/// Starts the system of a machine that has just booted. Its disk and `shared` keep their paths there.
pub fn start(machines: &Machines, number: usize, shared: &Path) -> Result<()> {
    run(&mut boot_command(machines, number, shared)?).map(drop)
}

pub(super) fn boot_command(machines: &Machines, number: usize, shared: &Path) -> Result<Command> {
    let machine = machines.machine(number);
    let mut command = machine.command("sh")?;
    command.env("PATH", PATH).args(["-eu", &format!("{SCRIPTS}/boot.sh")]);
    command.arg(&machine.dir).arg(layer(machines)).arg(shared);
    Ok(command)
}

/// Writes a configuration with which `ssh` logs in to the machines as root, and returns its path.
pub fn ssh_config(machines: &Machines) -> Result<PathBuf> {
    let path = machines.home().join("ssh_config");
    let text = format!(
        "User root\nIdentityFile {}/etc/ssh/identity\nIdentityAgent none\nUserKnownHostsFile {}/known_hosts\n\
         StrictHostKeyChecking accept-new\n",
        layer(machines).display(),
        machines.home().display()
    );
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    Ok(path)
}
