//! Removes containers: on request, after an exit with `AutoRemove`, and by prune.

use std::path::Path;
use std::sync::Arc;

use kubelet_runtime::files;

use super::container::RECORD_FILE;
use super::{Container, LAYER_OWNER, Record, Status, emit, exit, stop};
use crate::engine::{Engine, blocking};
use crate::error::{During, Error, Result};
use crate::filters::Filters;

/// How often a forced removal kills a container that others keep starting.
const KILL_ATTEMPTS: usize = 3;

/// Removes a container. `force` kills it first, and `volumes` also removes its anonymous volumes.
///
/// # Errors
/// 409 if it is running and `force` is not set.
pub(super) async fn remove(engine: &Arc<Engine>, container: &Arc<Container>, force: bool, volumes: bool) -> Result<()> {
    let mut attempts = 0;
    loop {
        let control = container.lock().await;
        let cause = match container.current().status {
            // The kill has triggered `AutoRemove`.
            Status::Removed if attempts > 0 => return Ok(()),
            Status::Removed => return Err(super::not_found(&container.id)),
            Status::Created | Status::Exited | Status::Dead | Status::Removing => {
                return destroy(engine, container, volumes, None).await;
            }
            Status::Paused => "container is paused and must be unpaused first".to_owned(),
            status => format!("container is {}: stop the container before removing or force remove", status.name()),
        };
        if !force || attempts == KILL_ATTEMPTS {
            return Err(Error::conflict(cause));
        }
        drop(control);
        attempts += 1;
        // A conflict means that it has stopped meanwhile.
        if let Err(error) = stop::kill(engine, container, libc::SIGKILL).await
            && error.status != http::StatusCode::CONFLICT
        {
            return Err(Error::failed(format!("could not kill container: {error}")));
        }
    }
}

/// Removes a stopped `AutoRemove` container, and its sandbox if that is left. The caller holds the operation lock.
pub(super) async fn auto_remove(engine: &Arc<Engine>, container: &Arc<Container>, sandbox_id: Option<&str>) {
    if let Err(error) = destroy(engine, container, true, sandbox_id).await {
        tracing::warn!(container = container.id, %error, "failed to remove a container after its exit");
    }
}

/// The container is gone for clients once its record is deleted. The slow steps come after that, so that
/// `docker run --rm` does not wait for them, and the next engine finishes them after a crash.
async fn destroy(
    engine: &Arc<Engine>,
    container: &Arc<Container>,
    volumes: bool,
    sandbox_id: Option<&str>,
) -> Result<()> {
    container.publish(|state| state.status = Status::Removing);
    let (own_engine, own) = (Arc::clone(engine), Arc::clone(container));
    let deleted = blocking(move || {
        files::remove(&own.directory.join(RECORD_FILE)).during("delete the container's record")?;
        let record = own.record();
        // Otherwise a power cut could bring the container back, and the engine would start it.
        if record.host_config.restart_policy.name != "no" {
            files::sync(&own.directory).during("delete the container's record")?;
        }
        own_engine.volumes.release(&own.id, &if volumes { record.anonymous_volumes() } else { Vec::new() });
        Ok(())
    });
    let deleted = deleted.await;
    match &deleted {
        Ok(()) => {
            engine.containers.forget(container);
            engine.execs.forget(&container.id);
            emit(engine, container, "destroy", &[]);
            // Those who wait for the removal would take an earlier error for its result.
            container.publish(|state| (state.status, state.error) = (Status::Removed, String::new()));
        }
        Err(error) => container.set_state(|state| (state.status, state.error) = (Status::Dead, error.message.clone())),
    }
    if let Some(sandbox_id) = sandbox_id {
        exit::remove_sandbox(engine, sandbox_id).await;
    }
    deleted?;
    let (engine, container) = (Arc::clone(engine), Arc::clone(container));
    blocking(move || {
        delete_files(&engine, &container.directory, &container.record());
        Ok(())
    })
    .await
}

/// Deletes a container's directory and releases its layers. The next engine retries what fails.
pub(super) fn delete_files(engine: &Engine, directory: &Path, record: &Record) {
    discard(directory);
    let release = || {
        engine.images.release(LAYER_OWNER, &record.id)?;
        // Only this container may have kept the layers of a removed image.
        if engine.images.find(&record.image_id)?.is_none() {
            engine.images.collect_layers()?;
        }
        std::io::Result::Ok(())
    };
    if let Err(error) = release() {
        tracing::warn!(container = record.id, %error, "failed to release a container's layers");
    }
}

/// Deletes a directory that holds no container.
pub(super) fn discard(directory: &Path) {
    if let Err(error) = files::remove(directory) {
        tracing::warn!(%error, "failed to delete a container's files");
    }
}

/// Removes the stopped containers that match. Returns their IDs and the size of their writable layers.
pub(super) async fn prune(engine: &Arc<Engine>, filters: &Filters) -> Result<(Vec<String>, u64)> {
    let until = filters.until()?;
    let (mut removed, mut bytes) = (Vec::new(), 0);
    for container in engine.containers.all() {
        let record = container.record();
        if container.current().is_running()
            || until.is_some_and(|until| record.created > until)
            || !filters.matches_labels(&record.config.labels)
        {
            continue;
        }
        let own = Arc::clone(&container);
        let size = blocking(move || Ok(own.size())).await?;
        match remove(engine, &container, false, false).await {
            Ok(()) => {
                removed.push(container.id.clone());
                bytes += size;
            }
            // It was started or removed meanwhile.
            Err(error) if error.status.is_client_error() => {}
            Err(error) => tracing::warn!(container = container.id, %error, "failed to prune a container"),
        }
    }
    Ok((removed, bytes))
}
