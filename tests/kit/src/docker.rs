//! The real Docker CLI and Compose, pointed at the engine of a test's data directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::net::run;
use crate::tools;

/// A client of the engine that `cox docker-env` started. The engine ends when its [`Cluster`] is dropped.
pub struct Docker {
    /// What a command line begins with to run in the engine's network namespace.
    entry: Vec<String>,
    variables: Vec<(String, String)>,
    home: PathBuf,
}

impl Docker {
    /// Runs `cox docker-env` for the cluster's data directory. The cluster need not be started.
    pub fn of(cluster: &Cluster) -> Result<Self> {
        let exports = run(cluster.cox(&["docker-env"]).env("SHELL", "/bin/sh"))?;
        Self::new(cluster.network.entry(), &exports, cluster.home())
    }

    /// A client with the variables in `exports`, the output of `cox docker-env`, and its configuration in `home`.
    pub fn new(entry: Vec<String>, exports: &str, home: &Path) -> Result<Self> {
        let assignments = exports.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
        let unquote = |value: &str| value.trim_matches(['\'', '"', ';']).to_owned();
        let variables: Vec<_> = assignments.map(|(name, value)| (name.to_owned(), unquote(value))).collect();
        // Without it, the CLI would use a real Docker on this machine.
        ensure!(variables.iter().any(|(name, _)| name == "DOCKER_HOST"), "no DOCKER_HOST in {exports:?}");
        let plugins = home.join(".docker/cli-plugins");
        std::fs::create_dir_all(&plugins).context("create the CLI's plugin folder")?;
        let compose = plugins.join("docker-compose");
        if !compose.is_symlink() {
            std::os::unix::fs::symlink(tools::folder().join("docker-compose"), compose).context("link Compose")?;
        }
        Ok(Self { entry, variables, home: home.to_owned() })
    }

    /// Any program, with the environment that points Docker's clients at the engine.
    pub fn program(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("env");
        command.args(&self.entry).arg(program).envs(self.variables.iter().cloned()).env_remove("DOCKER_CONTEXT");
        command.env("HOME", &self.home).env("DOCKER_CONFIG", self.home.join(".docker"));
        command.env("PATH", tools::search_path(&[])).current_dir(&self.home);
        command
    }

    /// `docker ARGUMENTS`, not yet started.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.program("docker");
        command.args(arguments);
        command
    }

    /// Runs `docker ARGUMENTS`, which must succeed, and returns its standard output.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        run(&mut self.command(arguments))
    }

    /// Runs `docker ARGUMENTS`, which must fail, and returns its standard error.
    pub fn fail(&self, arguments: &[&str]) -> Result<String> {
        let output = self.command(arguments).output().context("run docker")?;
        if output.status.success() {
            bail!("docker {} succeeded: {}", arguments.join(" "), String::from_utf8_lossy(&output.stdout));
        }
        Ok(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// The first object that `docker inspect NAME` prints.
    pub fn inspect(&self, name: &str) -> Result<serde_json::Value> {
        let mut objects: serde_json::Value = serde_json::from_str(&self.run(&["inspect", name])?)?;
        objects.get_mut(0).map(serde_json::Value::take).context("docker inspect printed no object")
    }
}
