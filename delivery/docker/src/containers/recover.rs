//! Takes over the containers of an earlier engine.
//!
//! The runtime decides what is running, because the earlier engine may have died before it saved a state. Processes
//! that ended meanwhile get their exit recorded, and then restart policies and `AutoRemove` apply.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt as _;
use jiff::Timestamp;
use kubelet_runtime::cri::{ContainerState, ContainerStatus, Runtime as _};

use super::plan::policy;
use super::plan::runtime::ID_LABEL;
use super::{Container, LAYER_OWNER, MountKind, Run, Status, exit, remove, socket, start};
use crate::engine::{Engine, blocking};
use crate::error::{During, Result};
use crate::volumes::Volume;

/// How many containers start at a time.
const CONCURRENT_STARTS: usize = 8;

/// Call once, before the engine serves requests.
///
/// # Errors
/// The runtime, the image store or the networks cannot be read. A container that fails to start is only logged.
pub(crate) async fn recover(engine: &Arc<Engine>) -> Result<()> {
    let own = Arc::clone(engine);
    blocking(move || restore_references(&own)).await?;
    relocate_volumes(engine).await?;
    let statuses = engine.core.list_containers().await?;
    let (mut running, mut stopped) = (Vec::new(), Vec::new());
    for container in engine.containers.all().into_iter().rev() {
        let started = statuses.iter().filter(|status| status.labels.get(ID_LABEL) == Some(&container.id));
        let latest = started.filter(|status| status.started_at > 0).max_by_key(|status| status.started_at);
        match adopt(engine, &container, latest).await {
            Some(run) => running.push((container, run)),
            None => stopped.push(container),
        }
    }
    let in_use: BTreeSet<_> = running.iter().map(|(_, run)| &run.sandbox_id).collect();
    for sandbox in engine.core.list_pod_sandboxes().await?.iter().filter(|sandbox| !in_use.contains(&sandbox.id)) {
        exit::remove_sandbox(engine, &sandbox.id).await;
    }
    let pids: Vec<_> = running.iter().map(|(container, run)| (container.id.clone(), run.sandbox_pid)).collect();
    engine.networks.recover(&pids).await?;
    let (own, adopted) = (Arc::clone(engine), running.clone());
    blocking(move || {
        restore_mounts(&own, &adopted);
        Ok(())
    })
    .await?;
    for (container, run) in running {
        start::supervise(engine, &container, run);
    }
    // A container that joins or links to another needs that one running. The other is always the older of the two.
    let (dependent, independent): (Vec<_>, Vec<_>) =
        stopped.into_iter().partition(|container| container.record().has_dependencies());
    futures::stream::iter(independent).for_each_concurrent(CONCURRENT_STARTS, |each| resume(engine, each)).await;
    for container in dependent {
        resume(engine, container).await;
    }
    Ok(())
}

/// Makes the references to layers and volumes match the records.
fn restore_references(engine: &Engine) -> Result<()> {
    for container in engine.containers.all() {
        let record = container.record();
        if let Err(error) = engine.images.retain(LAYER_OWNER, &record.id, &record.layers) {
            tracing::warn!(container = record.id, %error, "failed to retain a container's layers");
        }
        for mount in record.mounts.iter().filter(|mount| mount.kind == MountKind::Volume) {
            if let Err(error) = engine.volumes.retain(&mount.name, &record.id) {
                tracing::warn!(container = record.id, %error, "a container's volume is missing");
            }
        }
    }
    for id in engine.images.retained(LAYER_OWNER).during("list the retained layers")? {
        if !util::fs::exists(engine.containers.directory.join(&id)).during("look for a container")? {
            engine.images.release(LAYER_OWNER, &id).during("release the layers of a removed container")?;
        }
    }
    Ok(())
}

/// Unmounts the volumes of containers that ended meanwhile, and gives the running ones this engine's socket.
fn restore_mounts(engine: &Engine, running: &[(Arc<Container>, Run)]) {
    for (container, run) in running {
        let record = container.record();
        engine.volumes.mounts.adopt(&engine.volumes.with_file_systems(record.volumes()), &record.id);
        socket::remount(engine, &record, run.pid);
    }
    let all = engine.volumes.all().into_iter().map(|(volume, _)| volume);
    engine.volumes.mounts.unmount_unused(&all.filter(Volume::has_file_system).collect::<Vec<_>>());
}

/// Updates the paths of volumes, which change when the data directory is moved.
async fn relocate_volumes(engine: &Engine) -> Result<()> {
    for container in engine.containers.all() {
        let mut mounts = container.record().mounts.clone();
        for mount in mounts.iter_mut().filter(|mount| mount.kind == MountKind::Volume) {
            if let Ok(volume) = engine.volumes.find(&mount.name) {
                mount.source = volume.path.to_string_lossy().into_owned();
            }
        }
        if mounts != container.record().mounts {
            container.edit(|record| record.mounts = mounts).await?;
        }
    }
    Ok(())
}

/// Brings the saved state in line with the runtime's latest container, and returns that one if it is running.
async fn adopt(engine: &Arc<Engine>, container: &Arc<Container>, latest: Option<&ContainerStatus>) -> Option<Run> {
    let saved = container.current();
    if let Some(status) = latest {
        let run = Run {
            sandbox_id: status.sandbox_id.clone(),
            cri_id: status.id.clone(),
            pid: engine.core.container_pid(&status.id).unwrap_or_default(),
            sandbox_pid: engine.core.sandbox_pid(&status.sandbox_id).await.unwrap_or_default(),
        };
        let started_at = exit::timestamp(status.started_at).unwrap_or_else(Timestamp::now);
        let is_running = status.state == ContainerState::Running;
        let is_saved = match &saved.run {
            Some(saved) => saved.cri_id == run.cri_id,
            None => !is_running && saved.finished_at.is_some_and(|finished_at| finished_at >= started_at),
        };
        if !is_saved {
            container.set_state(|state| start::mark_running(state, &container.record(), run.clone(), started_at));
        }
        if is_running {
            // The earlier engine may have died between a pause and its record.
            let paused = is_saved && saved.status == Status::Paused;
            if let Err(error) = engine.core.set_paused(&run.cri_id, paused).await {
                tracing::warn!(container = container.id, %error, "failed to restore a container's paused state");
            }
            return container.current().run;
        }
    }
    let mut state = container.current();
    if state.run.is_some() {
        let ran_for = exit::apply(&mut state, latest);
        exit::announce(engine, container, &state, ran_for);
        container.set_state(|current| *current = state);
    } else if state.status == Status::Restarting {
        // That restart was counted, and has not happened.
        container.set_state(|state| {
            (state.status, state.restart_count) = (Status::Exited, state.restart_count.saturating_sub(1));
        });
    }
    None
}

/// Removes or starts a stopped container, if its configuration asks for that.
async fn resume(engine: &Arc<Engine>, container: Arc<Container>) {
    let _control = container.lock().await;
    let (record, state) = (container.record(), container.current());
    if state.status != Status::Exited {
        return;
    }
    if record.host_config.auto_remove {
        remove::auto_remove(engine, &container, None).await;
    } else if policy::starts_with_engine(&record.host_config.restart_policy, &state) {
        container.publish(|state| state.restart_count = state.restart_count.saturating_add(1));
        match start::launch(engine, &container).await {
            Ok(()) => container.sync_state().await,
            Err(error) => tracing::warn!(container = container.id, %error, "failed to restart a container"),
        }
    }
}
