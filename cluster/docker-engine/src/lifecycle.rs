//! The Docker engine as a process: where its files are, how it is started and stopped, and its removal.

use std::time::Duration;

use anyhow::{Context as _, Result};
use config::registries::Registries;
use datadir::layout::Layout;
use host::progress::{Progress, say};

use crate::state::Files;
use crate::{network, process, settings};

/// How long an engine whose containers are about to be killed may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// The seconds before the attempts to start the engine with the node.
const START_DELAYS: [u64; 6] = [0, 2, 5, 15, 60, 300];

/// For `cox up`, `server` and `agent`: starts the engine in the background if `cox docker-env` has enabled it. A
/// failure does not keep the node from starting, and `cox status` reports it.
pub fn resume(layout: &Layout, node: Registries, progress: &Progress) {
    let files = Files::of(layout);
    if matches!(files.enabled(), Ok(None)) {
        return;
    }
    let progress = *progress;
    std::thread::spawn(move || {
        for (attempt, delay) in START_DELAYS.into_iter().enumerate() {
            std::thread::sleep(Duration::from_secs(delay));
            // The first look may have failed, and an engine that was never enabled has no directory for the lock.
            if matches!(files.enabled(), Ok(None)) {
                return;
            }
            // It may have been disabled while this waited for the lock.
            let start =
                |_lock| files.enabled()?.map_or(Ok(()), |enabled| process::ensure(&files, &enabled.over(node.clone())));
            let Err(error) = files.lock_changes().and_then(start) else { return };
            let error = client::error::message(&*error);
            tracing::error!(error, "failed to start the Docker engine");
            if attempt == 0 {
                progress.reached(&format!("warning: {error}"));
            }
        }
    });
}

/// For `cox down --pods`: stops Docker's containers and the engine, which stays enabled.
pub fn stop(layout: &Layout, timeout: Duration) -> Result<()> {
    let files = Files::of(layout);
    if !files.is_ours()? {
        return Ok(());
    }
    let _lock = files.lock_changes()?;
    if process::stop_with_containers(&files, timeout)? {
        say("stopped the Docker engine and its containers");
    }
    Ok(())
}

/// For `cox reset`: removes the engine with its containers, volumes and networks, and the builder's state.
pub fn reset(layout: &Layout) -> Result<()> {
    let files = Files::of(layout);
    let _lock = files.is_ours()?.then(|| files.lock_changes()).transpose()?;
    // The engine first, so that it starts no further build.
    process::terminate(&files, KILL_TIMEOUT)?;
    builder::reset(&settings::builder_directory(layout)).context("remove running builds and the build cache")?;
    remove_kernel_state(layout)?;
    if files.is_ours()? {
        host::mounts::detach_mounts(&files.directory)?;
        files.remove()?;
    }
    Ok(())
}

/// Ends the engine and kills its containers, and removes their cgroups, links and rules. Docker's data stays.
pub fn remove_kernel_state(layout: &Layout) -> Result<()> {
    let files = Files::of(layout);
    if files.is_ours()? {
        process::terminate(&files, KILL_TIMEOUT)?;
        process::kill_containers(&files)?;
    }
    if util::fs::exists(network::network_directory(layout))? || files.is_ours()? {
        docker_network::reset(&network::network(layout, true)).context("remove Docker's networks")?;
    }
    Ok(())
}
