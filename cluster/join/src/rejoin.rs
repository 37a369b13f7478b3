//! A server whose cluster went on without it: the advice that it gets, and the record of a rejoin in progress.

use std::io::ErrorKind;

use anyhow::{Context as _, Result};
use config::data_dir::place;
use datadir::layout::Layout;
use datadir::state_file;
use serde::{Deserialize, Serialize};

const FILE: &str = "rejoin.json";

/// Written before the store is set aside, and removed when the new member votes. With it, any start continues the
/// rejoin, including that of a service, which takes no flags.
#[derive(Deserialize, Serialize)]
pub struct Pending {
    /// The URL of the server to join through.
    pub server: String,
}

impl Pending {
    /// Returns `None` if no rejoin is in progress.
    pub fn read(layout: &Layout) -> Result<Option<Self>> {
        state_file::read(&layout.dir().join(FILE))
    }

    /// Replaces the record atomically.
    pub fn write(&self, layout: &Layout) -> Result<()> {
        state_file::write(&layout.dir().join(FILE), self)
    }

    /// Removes the record, if there is one.
    pub fn clear(layout: &Layout) -> Result<()> {
        let path = layout.dir().join(FILE);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.with_context(|| format!("remove {}", path.display())),
        }
    }
}

/// The advice to rejoin, through `server` or else through the servers that this machine knew.
pub fn hint(layout: &Layout, server: Option<&str>) -> String {
    let server = server.map(|url| format!(" --server {url}")).unwrap_or_default();
    format!("run `cox member rejoin{server}{}`, which keeps this machine's volumes", place(layout))
}
