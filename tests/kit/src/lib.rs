//! What end-to-end tests and demonstrations are made of: images put together from files, network namespaces without a
//! way out, clusters that run in them, the real kubectl.

pub mod browser;
pub mod churn;
pub mod cloud;
pub mod cluster;
pub mod containerd;
mod create;
pub mod databases;
pub mod debian;
pub mod disk;
pub mod docker;
pub mod elections;
pub mod engines;
pub mod firewall;
pub mod git;
pub mod hello;
pub mod hosts;
pub mod image;
pub mod images;
pub mod kernel;
pub mod kubectl;
pub mod load;
mod loop_disk;
pub mod machines;
pub mod net;
mod reader;
pub mod registry;
pub mod scaling;
pub mod script;
pub mod sctp;
pub mod service;
pub mod shared;
pub mod sshd;
pub mod standby;
pub mod stored;
pub mod systemd;
pub mod toolchains;
pub mod tools;
pub mod topology;
pub mod traffic;
pub mod websocket;

pub use cluster::Cluster;
pub use image::Image;
pub use kubectl::Kubectl;
pub use load::Load;
pub use machines::Machines;
pub use net::Network;
pub use service::Service;

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Calls `look` until it has an answer. The limit is generous: it ends a test that would hang, it measures nothing.
pub fn wait_for<T>(what: &str, limit: Duration, look: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    poll(what, limit, look, &mut || ())
}

/// As [`wait_for`], and calls `until_changed` before each retry.
fn poll<T>(
    what: &str,
    limit: Duration,
    mut look: impl FnMut() -> Result<Option<T>>,
    until_changed: &mut dyn FnMut(),
) -> Result<T> {
    let start = Instant::now();
    let mut last = String::new();
    loop {
        let attempt = Instant::now();
        match look() {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => {}
            Err(error) => last = format!("; last: {error:#}"),
        }
        if start.elapsed() > limit {
            bail!("waited {limit:?} in vain for {what}{last}");
        }
        // Polling with a slow check, such as a kubectl call, would take a whole core from the other tests.
        let pause = (attempt.elapsed() * 16).min(start.elapsed() / 4);
        std::thread::sleep(pause.clamp(Duration::from_millis(50), Duration::from_secs(1)));
        until_changed();
    }
}
