//! Stops a server and starts it again in the way that it was run, for commands that change its files in between.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use config::mode::Mode;
use config::record::Record;
use config::{data_dir, file};
use datadir::layout::{DEFAULT_DIR, Layout};
use host::progress::say;

use crate::down;
use crate::service::{self, systemd};

/// What keeps the server of a data directory running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supervisor {
    /// The service of `cox install`.
    Installed,
    /// The operator's own service, whose name is unknown.
    Custom,
    /// It was started by hand.
    None,
}

impl Supervisor {
    /// The installed service counts only if it uses this data directory.
    pub fn of_server(layout: &Layout) -> Result<Self> {
        if systemd::is_booted()? && service::installed_mode()? == Some(Mode::Server) {
            let dir = data_dir::in_files(&file::read_all(Path::new(file::DEFAULT))?);
            if Layout::at(&dir.unwrap_or_else(|| DEFAULT_DIR.into()))?.dir() == layout.dir() {
                return Ok(Self::Installed);
            }
        }
        Ok(if Record::read(layout)?.as_service { Self::Custom } else { Self::None })
    }

    /// Stops the server if it runs. Its containers keep running.
    pub fn stop(self, layout: &Layout) -> Result<()> {
        if self == Self::Installed {
            systemd::systemctl("stop")?;
        }
        layout.running()?.map_or(Ok(()), |pid| down::end(layout, pid))
    }

    /// Starts the server with its stored settings. Call it last: `cox server --detach` may replace this process.
    pub fn start(self, layout: &Layout) -> Result<()> {
        match self {
            Self::Installed => service::restart().map(|()| say("restarted the service")),
            Self::Custom => {
                say("start this server's service to finish, unless it restarts by itself");
                Ok(())
            }
            Self::None => {
                let mut server = Command::new(std::env::current_exe().context("find the cox executable")?);
                let error = server.args(["server", "--detach", "--data-dir"]).arg(layout.dir()).exec();
                Err(error).context("run `cox server`")
            }
        }
    }
}
