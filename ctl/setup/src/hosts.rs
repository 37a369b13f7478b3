//! A connected host, and running a step on many of them.

use std::fmt::{self, Display};
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail};
use config::mode::Mode;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::facts::Facts;
use crate::ssh::{Login, Ssh, quote};
use crate::target::Target;

/// Below sshd's default `MaxStartups` of 10, which a jump host applies to all connections together.
const MAX_PARALLEL: usize = 8;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Role {
    Server,
    Agent,
}

impl Role {
    pub fn mode(self) -> Mode {
        match self {
            Self::Server => Mode::Server,
            Self::Agent => Mode::Agent,
        }
    }
}

/// A connected host. It displays as its SSH address.
pub struct Host {
    pub ssh: Ssh,
    pub facts: Facts,
}

impl Host {
    /// Connects to a host, without locking it.
    pub fn connect(login: &Arc<Login>, target: &Target) -> Result<Self> {
        let ssh = Ssh::connect(login, target)?;
        Ok(Self { facts: Facts::gather(&ssh, None)?, ssh })
    }

    /// Gathers the facts again, after a change.
    pub fn refresh(&mut self) -> Result<()> {
        self.facts = Facts::gather(&self.ssh, Some(&self.facts.data_dir))?;
        Ok(())
    }

    /// Whether it is a server now, whatever the cluster file says.
    pub fn is_server(&self) -> bool {
        self.facts.role == Some(Role::Server)
    }

    /// The command line that runs the installed `cox` on the host's own cluster.
    pub fn command(&self, args: &[&str]) -> String {
        let dir = quote(&self.facts.data_dir);
        let program = self.facts.program.as_deref().unwrap_or("cox");
        let words: Vec<String> = std::iter::once(program).chain(args.iter().copied()).map(quote).collect();
        format!("env COX_DATA_DIR={dir} KUBECONFIG={dir}/kubeconfig {}", words.join(" "))
    }

    /// As [`Ssh::run`], for callers whose errors do not name this host.
    pub fn run(&self, script: &str) -> Result<String> {
        self.ssh.run(script).with_context(|| self.to_string())
    }

    /// Runs a short `cox` command that must succeed, and returns its standard output.
    pub fn cox(&self, args: &[&str]) -> Result<String> {
        self.ssh.run(&self.command(args)).with_context(|| format!("`cox {}` failed on {self}", args.join(" ")))
    }

    /// As [`Host::cox`], with `-o json`.
    pub fn json<T: DeserializeOwned>(&self, args: &[&str]) -> Result<T> {
        serde_json::from_str(&self.cox(&[args, &["-o", "json"]].concat())?)
            .with_context(|| format!("cannot parse the output of `cox {}` on {self}", args.join(" ")))
    }
}

impl Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ssh.target.fmt(f)
    }
}

/// Runs `step` for all items in parallel, and returns the results in order. The error names every item that failed.
pub fn each<I: Display + Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    step: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let items: Vec<I> = items.into_iter().collect();
    let mut results: Vec<Option<Result<T>>> = items.iter().map(|_| None).collect();
    let workers = items.len().min(MAX_PARALLEL);
    let queue = Mutex::new(items.into_iter().zip(&mut results));
    let next = || queue.lock().next();
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some((item, result)) = next() {
                    let name = item.to_string();
                    *result = Some(step(item).map_err(|error| anyhow!("{name}: {error:#}")));
                }
            });
        }
    });
    drop(queue);
    refuse(results.iter().flatten().filter_map(|result| result.as_ref().err()))?;
    results.into_iter().flatten().collect()
}

/// Fails with all of the problems, if there are any.
pub fn refuse(problems: impl IntoIterator<Item = impl Display>) -> Result<()> {
    let lines: Vec<String> = problems.into_iter().map(|problem| format!("{problem:#}")).collect();
    if !lines.is_empty() {
        bail!("{}", util::terminal::escape(&lines.join("\n")));
    }
    Ok(())
}
