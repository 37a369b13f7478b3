//! Containers: started, stopped and removed through their sandbox's shim.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::sandboxes::{KILL_TIMEOUT, blocking};
use super::{Container, Core, Phase, volumes};
use crate::cdi::hooks::{self, Hooks};
use crate::connection::Connection;
use crate::cri::{self, ContainerState, ContainerStatus, Error, EventType};
use crate::oci::Delegated;
use crate::shim::protocol::{Exit, Reply, Request, StartSpec};
use crate::shim::unix_nanos;
use crate::state::{self, ContainerRecord};
use crate::{faults, files};

impl Core {
    pub(super) async fn start(self: &Arc<Self>, id: &str) -> cri::Result<()> {
        const OPERATION: &str = "start container";
        let container = self.container(id)?;
        let _mine = container.turn.lock().await;
        let record = &container.record;
        match &*container.phase.borrow() {
            Phase::Created => {}
            // A repeated request: it is running, or ran.
            Phase::Running { .. } => return Ok(()),
            Phase::Starting | Phase::Exited(_) => {
                let message = format!("container {id} is not in the created state");
                return Err(Error::Failed { operation: OPERATION, message });
            }
        }
        let shim = self.sandbox(&record.sandbox_id)?.connection(OPERATION)?;
        if container.is_recovered {
            // The record is saved before the cgroup is set up, and the previous process may have died in between.
            let (core, own) = (Arc::clone(self), Arc::clone(&container));
            blocking(OPERATION, move || {
                let resources = own.resources.lock().clone();
                core.prepare_cgroup(&own.record, &resources)
            })
            .await?;
        }
        if record.is_durable() {
            self.sync_records(record).await?;
            if container.is_over() {
                let message = format!("sandbox {} is not running", record.sandbox_id);
                return Err(Error::Failed { operation: OPERATION, message });
            }
        }
        container.phase.send_replace(Phase::Starting);
        let answer = self.ask_to_start(&shim, record, container.attachments.take_pending()).await;
        faults::here("container started");
        let message = match answer {
            Ok((Reply::Started { pid, started_at }, _)) => {
                container.runs(pid, started_at);
                self.hooks(record).spawn(hooks::POSTSTART, pid);
                self.announce(EventType::ContainerStarted, &record.sandbox_id, id);
                return Ok(());
            }
            Ok((Reply::NotStarted { message }, _)) => message,
            Ok(_) => "unexpected response from the shim".into(),
            Err(error) => {
                // It must not come to run after all. A shim that stands still reads this right after the start.
                drop(shim.call(OPERATION, kill(id), &[]).await);
                error.to_string()
            }
        };
        let message = format!(
            "failed to create containerd task: failed to create shim task: OCI runtime create failed: \
            unable to start container process: {message}"
        );
        self.not_started(&container, &message);
        Err(Error::Failed { operation: OPERATION, message })
    }

    /// Syncs the records of a container and its sandbox, so that after a power cut it is found as exited.
    async fn sync_records(&self, record: &ContainerRecord) -> cri::Result<()> {
        let sandbox = state::paths_to_sync(&self.config.sandbox_directory(&record.sandbox_id));
        let paths = sandbox.into_iter().chain(state::paths_to_sync(&self.config.container_directory(&record.id)));
        // Concurrent syncs share the file system's journal commits.
        let syncs = paths.map(|path| blocking("start container", move || files::sync(&path)));
        futures::future::try_join_all(syncs).await.map(drop)
    }

    async fn ask_to_start(
        &self,
        shim: &Connection,
        record: &ContainerRecord,
        taps: Vec<std::os::fd::OwnedFd>,
    ) -> cri::Result<crate::connection::Answer> {
        let failed = |message: String| Error::Failed { operation: "start container", message };
        let mut trees = Vec::new();
        for mount in volumes::bidirectional(&record.config) {
            let tree = crate::syscall::mount::clone_tree(Path::new(&mount.host_path));
            trees.push(tree.map_err(|error| failed(format!("open mount source {}: {error}", mount.host_path)))?);
        }
        let fds: Vec<_> = trees.iter().chain(&taps).map(std::os::fd::AsRawFd::as_raw_fd).collect();
        let hooks = self.hooks(record).serve().map_err(|error| failed(format!("listen for hooks: {error}")))?;
        let _hooks = hooks.map(|task| Abort(task.abort_handle()));
        let spec = self.in_gvisor(&record.sandbox_id, self.start_spec(record));
        shim.call("start container", Request::Start(spec), &fds).await
    }

    /// The hooks that are ours to run. Another OCI runtime runs them itself.
    pub(super) fn hooks(&self, record: &ContainerRecord) -> Hooks {
        let hooks = if record.oci.is_some() { Vec::new() } else { record.config.extras.hooks.clone() };
        Hooks { id: record.id.clone(), bundle: self.config.container_directory(&record.id), hooks }
    }

    /// As containerd has it: exit code 128 and no start time.
    pub(super) fn not_started(&self, container: &Arc<Container>, message: &str) {
        let exit = Exit { code: 128, finished_at: unix_nanos(), start_error: message.to_owned(), ..Exit::default() };
        // Without the file a later core finds the container as never started.
        drop(state::save_exit(&self.config.container_directory(&container.record.id), &exit));
        self.container_exited(&container.record.id, exit);
    }

    fn start_spec(&self, record: &ContainerRecord) -> StartSpec {
        let directory = self.config.container_directory(&record.id);
        let users = self.sandbox(&record.sandbox_id).ok().and_then(|s| s.state.lock().config.namespaces.users);
        StartSpec {
            id: record.id.clone(),
            bundle: directory.clone(),
            lower: self.root_layers(record),
            writable: record.config.extras.root.as_ref().map(|root| root.directory.clone()),
            durable_root: record.config.extras.durable_root,
            durable_exit: record.is_durable(),
            secret_env: record.config.extras.secret_env.clone(),
            hooks: record.config.extras.hooks.clone(),
            init: record.config.extras.init,
            terminal_size: record.config.extras.terminal_size,
            log_rotation: record.config.extras.log_rotation,
            join_pid_of: record.config.extras.join_pid_of,
            subpaths: record.config.extras.subpaths.clone(),
            log_path: record.log_path.clone().into(),
            tty: record.config.tty,
            logs_carriage_returns: record.config.extras.root.is_some(),
            stdin: record.config.stdin,
            trees: volumes::targets(&directory, &record.config),
            images: self.image_trees(record),
            volume_paths: record.volume_paths.clone(),
            readonly_root: record.config.security.readonly_rootfs,
            oom_score_adj: record.config.resources.oom_score_adj,
            cgroups: self.layout.directories(&record.cgroup),
            placement: match record.config.extras.cgroup {
                Some(_) => self.layout.placement_with_named(&record.cgroup),
                None => self.layout.placement(&record.cgroup),
            },
            translated: users.map_or_else(Vec::new, |_| volumes::translated(&directory, &record.config)),
            users,
            oci: record.oci.clone(),
            gvisor: None,
            pid_target: record.config.pid_target.clone(),
            // A shim of an earlier version does not know the target: there the container sees itself alone, not the
            // node.
            own_pid_namespace: record.own_pid_namespace || record.config.pid_target.is_some(),
        }
    }

    pub(super) async fn stop(self: &Arc<Self>, id: &str, timeout_seconds: i64) -> cri::Result<()> {
        let Ok(container) = self.container(id) else { return Ok(()) };
        let Some(shim) = self.running_shim(&container)? else { return Ok(()) };
        let grace = u64::try_from(timeout_seconds).unwrap_or(0);
        if grace > 0 {
            self.thaw(&container);
            let delivery = self.send_stop_signal(&shim, &container).await?;
            let resend = async {
                if let Err(error) = self.resend_stop_signal(&shim, &container, delivery).await {
                    tracing::warn!(id, %error, "failed to resend the stop signal");
                }
                // Only the container's exit or the end of the grace period ends the wait.
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = container.ended() => return Ok(()),
                () = tokio::time::sleep(Duration::from_secs(grace)) => {}
                () = resend => {}
            }
        }
        self.stop_container_now(&container).await
    }

    pub(super) async fn ask_to_stop(
        self: &Arc<Self>,
        shim: &Connection,
        container: &Arc<Container>,
    ) -> cri::Result<()> {
        let ContainerRecord { id, stop_signal: signal, oci, .. } = &container.record;
        let signal = *signal;
        if oci.is_some() && self.gvisor_cgroup_of(&container.record.sandbox_id).is_none() {
            self.tell_runtime("stop container", container, move |oci, patience| oci.signal(signal, patience)).await;
            return Ok(());
        }
        shim.call("stop container", Request::Signal { container: id.clone(), signal, all: false }, &[]).await.map(drop)
    }

    /// Gives the container's OCI runtime, if it has one, its part in an end. That comes without it, too: processes,
    /// control group and files are within our reach, and a runtime that is broken must not keep Pods for ever.
    async fn tell_runtime(
        &self,
        operation: &'static str,
        container: &Container,
        tell: impl FnOnce(&Delegated<'_>, Duration) -> io::Result<()> + Send + 'static,
    ) {
        let Some(program) = container.record.oci.clone() else { return };
        let id = container.record.id.clone();
        let (bundle, patience) = (self.config.container_directory(&id), self.config.patience);
        let told = blocking(operation, move || {
            tell(&Delegated { program: &program, bundle: &bundle, id: &id, gvisor: None }, patience)
        });
        if let Err(error) = told.await {
            tracing::warn!(id = container.record.id, %error, "the OCI runtime failed; ending the container without it");
        }
    }

    /// The shim of a container that runs; `None` when it does not.
    fn running_shim(&self, container: &Arc<Container>) -> cri::Result<Option<Arc<Connection>>> {
        if !matches!(*container.phase.borrow(), Phase::Running { .. } | Phase::Starting) {
            return Ok(None);
        }
        match self.sandbox(&container.record.sandbox_id)?.connection("stop container") {
            Ok(shim) => Ok(Some(shim)),
            Err(_) => {
                self.end_without_shim(container)
                    .map_err(|error| Error::Failed { operation: "stop container", message: error.to_string() })?;
                Ok(None)
            }
        }
    }

    /// Kills it and waits for the end.
    pub(super) async fn stop_container_now(self: &Arc<Self>, container: &Arc<Container>) -> cri::Result<()> {
        // A start that is under way comes to its end first.
        let _mine = container.turn.lock().await;
        let Some(shim) = self.running_shim(container)? else { return Ok(()) };
        shim.call("stop container", kill(&container.record.id), &[]).await?;
        self.thaw(container);
        faults::here("container killed");
        match tokio::time::timeout(KILL_TIMEOUT, container.ended()).await {
            Ok(()) => Ok(()),
            Err(_) => Err(Error::Timeout { operation: "kill container", seconds: KILL_TIMEOUT.as_secs() }),
        }
    }

    pub(super) async fn remove(self: &Arc<Self>, id: &str) -> cri::Result<()> {
        let Ok(container) = self.container(id) else { return Ok(()) };
        self.stop_container_now(&container).await?;
        self.remove_stopped(&container).await
    }

    pub(super) async fn remove_stopped(self: &Arc<Self>, container: &Arc<Container>) -> cri::Result<()> {
        let _mine = container.turn.lock().await;
        let record = &container.record;
        container.attachments.drain().await;
        if let Ok(shim) = self.sandbox(&record.sandbox_id).and_then(|sandbox| sandbox.connection("remove container")) {
            shim.call("remove container", Request::Remove { container: record.id.clone() }, &[]).await?;
        }
        self.tell_runtime("remove container", container, |oci, patience| oci.delete(patience)).await;
        let (core, own) = (Arc::clone(self), record.clone());
        blocking("remove container", move || core.clean_container(&own.id, &own.cgroup)).await?;
        if self.containers.lock().remove(&record.id) {
            self.announce(EventType::ContainerDeleted, &record.sandbox_id, &record.id);
        }
        Ok(())
    }

    /// Takes away what a container has on disk and its control group.
    pub(super) fn clean_container(&self, id: &str, cgroup: &str) -> io::Result<()> {
        self.layout.remove(cgroup)?;
        self.config.failures.clear(&super::sandboxes::kill_work(id));
        faults::here("container's group removed");
        files::remove(&self.config.container_directory(id))
    }

    pub(super) fn describe(&self, container: &Container) -> ContainerStatus {
        let record = &container.record;
        let phase = container.phase.borrow().clone();
        let (state, started_at, exit) = match phase {
            Phase::Created | Phase::Starting => (ContainerState::Created, 0, Exit::default()),
            Phase::Running { started_at, .. } => (ContainerState::Running, started_at, Exit::default()),
            Phase::Exited(exit) => (ContainerState::Exited, exit.started_at, exit),
        };
        let (labels, annotations) = container.labels();
        ContainerStatus {
            id: record.id.clone(),
            sandbox_id: record.sandbox_id.clone(),
            name: record.config.name.clone(),
            attempt: record.config.attempt,
            state,
            created_at: record.created_at,
            started_at,
            finished_at: exit.finished_at,
            exit_code: exit.code,
            signal: exit.signal,
            reason: if state == ContainerState::Exited { reason(&exit).to_owned() } else { String::new() },
            message: exit.start_error,
            image: record.config.user_image.clone(),
            image_ref: record.image_ref.clone(),
            labels,
            annotations,
            log_path: record.log_path.clone(),
            user: record.user.clone(),
        }
    }
}

/// Aborts a task when it is dropped.
struct Abort(tokio::task::AbortHandle);

impl Drop for Abort {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(super) fn kill(id: &str) -> Request {
    Request::Signal { container: id.to_owned(), signal: libc::SIGKILL, all: true }
}

/// containerd's reasons.
fn reason(exit: &Exit) -> &'static str {
    if !exit.start_error.is_empty() {
        "StartError"
    } else if exit.oom_killed && exit.code != 0 {
        "OOMKilled"
    } else if exit.code == 0 {
        "Completed"
    } else if exit.code == 255 && exit.started_at == 0 {
        "Unknown"
    } else {
        "Error"
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn reasons_are_containerds() {
        let exit = |code, oom_killed, start_error: &str| Exit {
            code,
            oom_killed,
            started_at: 1,
            start_error: start_error.into(),
            ..Exit::default()
        };
        assert_eq!(reason(&exit(0, false, "")), "Completed");
        assert_eq!(reason(&exit(0, true, "")), "Completed");
        assert_eq!(reason(&exit(137, true, "")), "OOMKilled");
        assert_eq!(reason(&exit(3, false, "")), "Error");
        assert_eq!(reason(&exit(128, false, "exec: no")), "StartError");
    }
}
