//! Controls of a container that the Container Runtime Interface lacks: wait, signal, pause and further limits.

use super::sandboxes::blocking;
use super::{Container, Core, Phase};
use crate::cgroup::Layout;
use crate::cri::{self, ContainerStatus, ExtraLimits, Resources};
use crate::shim::protocol::Request;

impl Core {
    /// Waits until a container has exited, and returns its status.
    ///
    /// # Errors
    /// The container does not exist.
    pub async fn wait_container(&self, id: &str) -> cri::Result<ContainerStatus> {
        let container = self.container(id)?;
        container.ended().await;
        Ok(self.describe(&container))
    }

    /// The host's ID of a running container's first process.
    pub fn container_pid(&self, id: &str) -> Option<i32> {
        let container = self.container(id).ok()?;
        let phase = container.phase.borrow().clone();
        if let Phase::Running { pid, .. } = phase { Some(pid) } else { None }
    }

    /// The cgroup hierarchy and a container's path in it.
    ///
    /// # Errors
    /// The container does not exist.
    pub fn container_cgroup(&self, id: &str) -> cri::Result<(&Layout, String)> {
        Ok((&self.layout, self.container(id)?.record.cgroup.clone()))
    }

    /// The file that a sandbox's containers see as /etc/hostname.
    pub fn hostname_file(&self, sandbox_id: &str) -> std::path::PathBuf {
        self.config.sandbox_directory(sandbox_id).join("hostname")
    }

    /// Sends a signal to a container's first process. SIGKILL ends all its processes, even if they are paused.
    ///
    /// # Errors
    /// The container does not run, or the number is not a signal.
    pub async fn signal_container(&self, id: &str, signal: i32) -> cri::Result<()> {
        const OPERATION: &str = "signal container";
        let (container, shim) = self.running(id, OPERATION)?;
        let all = signal == libc::SIGKILL;
        shim.call(OPERATION, Request::Signal { container: id.to_owned(), signal, all }, &[]).await?;
        if all {
            self.thaw(&container);
        }
        Ok(())
    }

    /// Freezes or thaws all processes of a container, and returns when that has taken effect.
    ///
    /// # Errors
    /// The container does not run, or its processes cannot be frozen.
    pub async fn set_paused(&self, id: &str, paused: bool) -> cri::Result<()> {
        let operation = if paused { "pause container" } else { "unpause container" };
        let (core, (container, _)) = (self.handle(), self.running(id, operation)?);
        // Otherwise it could freeze between a kill's signal and its exit.
        let _turn = container.turn.lock().await;
        let cgroup = container.record.cgroup.clone();
        blocking(operation, move || core.layout.set_frozen(&cgroup, paused)).await
    }

    /// Whether a container's cgroup is frozen, also by an earlier core.
    pub fn is_paused(&self, id: &str) -> bool {
        self.container(id).is_ok_and(|container| matches!(self.layout.is_frozen(&container.record.cgroup), Ok(true)))
    }

    /// A frozen process handles no signal, and on cgroup v1 does not even die.
    pub(super) fn thaw(&self, container: &Container) {
        let record = &container.record;
        // Thawing a group that is not frozen does no harm.
        if self.layout.is_frozen(&record.cgroup).unwrap_or(true)
            && let Err(error) = self.layout.set_frozen(&record.cgroup, false)
        {
            tracing::warn!(id = record.id, %error, "failed to unpause a container that is being stopped");
        }
    }

    /// Changes a container's limits. Values that are not set stay as they are.
    ///
    /// # Errors
    /// The container does not exist, or the kernel refuses a value.
    pub async fn update_limits(&self, id: &str, resources: Resources, extra: ExtraLimits) -> cri::Result<()> {
        let failed =
            |error: std::io::Error| cri::Error::Failed { operation: "update limits", message: error.to_string() };
        let container = self.container(id)?;
        let cgroup = &container.record.cgroup;
        if extra.memory_swap.is_some() {
            // On cgroup v1 the memory limit may never exceed this one.
            let unlimited = ExtraLimits { memory_swap: Some(-1), ..ExtraLimits::default() };
            self.layout.set_extra(cgroup, &unlimited, 0).map_err(failed)?;
        }
        let updated = self.set_resources(id, resources).await;
        let memory = container.resources.lock().memory_limit_bytes;
        let extended = self.layout.set_extra(cgroup, &extra, memory).map_err(failed);
        updated.and(extended)
    }
}
