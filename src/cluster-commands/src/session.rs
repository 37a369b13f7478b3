//! How a command reaches the server on its own machine, with an error for each kind of machine that has none.

use std::io;

use anyhow::{Context as _, Result, bail};
use control_plane::admin_client::{AdminClient, CallError};
use control_plane::request::Request;
pub use ctl_cluster::local::{require_access, require_node, require_server};
use datadir::layout::Layout;
use futures::future::LocalBoxFuture;
use host::{block, netns};
use serde::de::DeserializeOwned;

use crate::kubeconfig::view::Kubeconfig;

/// A command's access to the running server in a data directory, and to the other servers.
pub struct Session {
    pub layout: Layout,
    pub client: AdminClient,
    /// The URL of this machine's API server.
    pub url: String,
}

impl Session {
    /// Enters the server's network namespace, so call it before any thread is started. `command` is for messages.
    pub fn open(layout: Layout, command: &str) -> Result<Self> {
        require_server(&layout, command)?;
        if layout.running()?.is_none() {
            bail!(
                "cannot run `cox {command}`: no server is running in {}\nhint: start it, or run the command on \
                 another server",
                layout.dir().display()
            );
        }
        netns::enter(&layout)?;
        Ok(Self { client: AdminClient::new(&layout)?, url: server_url(&layout)?, layout })
    }

    /// Sends a request to this machine's server.
    pub async fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        self.client.call(&self.url, request).await.map_err(|error| self.explain(error))
    }

    /// Reads a record that may not exist. A server without the endpoint has none.
    pub async fn record<T: DeserializeOwned>(&self, request: &Request) -> Result<Option<T>> {
        match self.client.call::<Option<T>>(&self.url, request).await {
            Err(CallError::Unsupported) => Ok(None),
            result => Ok(result?),
        }
    }

    /// Describes a failed request to this machine's server.
    pub fn explain(&self, error: CallError) -> anyhow::Error {
        match error {
            CallError::Failed(why) => anyhow::anyhow!(why),
            CallError::Unsupported => anyhow::anyhow!(
                "the server on this machine runs an older version of cox\nhint: restart it with this version"
            ),
            CallError::Unreachable(why) => anyhow::anyhow!(
                "the server on this machine does not respond at {}: {why}\nhint: `cox member list` shows whether it \
                 has quorum",
                self.url
            ),
        }
    }
}

/// The problem for `cox status` if a system call has failed the check of `what`. Other checks report any other error.
pub(crate) fn unreadable(what: &str, error: &anyhow::Error) -> Option<String> {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    let is_failed_read = causes.any(|cause| cause.kind() != io::ErrorKind::NotFound);
    is_failed_read.then(|| format!("cannot check {what}: {}", client::error::message(&**error)))
}

/// Runs a command's asynchronous part on this thread.
pub fn run<T>(future: LocalBoxFuture<'_, Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    block::on(&runtime.context("start the async runtime")?, future)
}

/// The URL of this machine's API server, from the administrator's kubeconfig.
pub fn server_url(layout: &Layout) -> Result<String> {
    let path = layout.kubeconfig();
    if !util::fs::exists(&path)? {
        bail!(
            "the server in {} has not finished starting\nhint: see {}",
            layout.dir().display(),
            layout.log_file().display()
        );
    }
    let config = ctl::kubeconfig_file::read(&path)?;
    let url = Kubeconfig::of(&config).clusters().first().and_then(|entry| entry.cluster().server());
    url.map(str::to_owned).with_context(|| format!("{} names no server", path.display()))
}
