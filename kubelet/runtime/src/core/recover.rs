//! A core that opens after another: takes up what runs, and removes what was half-made when the other was killed.
//!
//! If a record cannot be read, the core does not open. A caller would take a container that is not listed for one that
//! is gone, and start it again or stop its Pod. Refusing disturbs no container.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::sandboxes::blocking;
use super::{Container, Core, Phase, Sandbox};
use crate::connection::Answer;
use crate::cri;
use crate::files;
use crate::shim::protocol::{Listed, Reply, Request};
use crate::state::{self, ContainerRecord, SandboxState};
use crate::syscall::socket;
use crate::transient::retry;

/// How long the whole node waits for a shim to say what it runs.
const LIST_PATIENCE: Duration = Duration::from_secs(5);

fn failed(error: io::Error) -> cri::Error {
    cri::Error::Failed { operation: "recover containers", message: error.to_string() }
}

/// The error for a file of one sandbox or container.
fn unreadable(cause: impl std::fmt::Display) -> cri::Error {
    let hint = "if this lasts, delete the file; its container or Pod is then stopped and may be started again";
    failed(io::Error::other(format!("{cause}; running containers were left alone; hint: {hint}")))
}

/// Whether an error of a shim's socket shows that nothing serves it. A full backlog counts: that shim has accepted no
/// connection during several restarts.
fn is_gone(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotConnected, NotFound, WouldBlock};
    matches!(error.kind(), NotFound | ConnectionRefused | ConnectionReset | BrokenPipe | NotConnected | WouldBlock)
}

/// Call it for what still runs, and has no valid record. No power cut can have damaged that.
fn refuse_damaged(directory: &Path) -> cri::Result<()> {
    let file = directory.join(state::FILE);
    if retry(|| util::fs::exists(&file)).map_err(unreadable)? {
        return Err(unreadable(format!("{} is damaged", file.display())));
    }
    Ok(())
}

impl Core {
    pub(super) async fn recover(self: &Arc<Self>) -> cri::Result<()> {
        for id in self.names("sandboxes")? {
            let directory = self.config.sandbox_directory(&id);
            let state: Option<SandboxState> = retry(|| state::load(&directory)).map_err(unreadable)?;
            if state.is_none() && self.dial(&id)?.is_some() {
                refuse_damaged(&directory)?;
            }
            match state.filter(|state| state.ready) {
                Some(state) => drop(self.sandboxes.lock().insert(id, Sandbox::new(state))),
                None => self.clean_half_made(&id).await,
            }
        }
        let half_made = self.recover_containers().await?;
        let sandboxes: Vec<_> = self.sandboxes.lock().clone().into_iter().collect();
        let reconnects = sandboxes.iter().map(|(id, sandbox)| self.reconnect(id, sandbox));
        futures::future::join_all(reconnects).await.into_iter().collect::<cri::Result<()>>()?;
        blocking("remove container", move || half_made.iter().try_for_each(|path| retry(|| files::remove(path))))
            .await?;
        self.remove_strays().await?;
        if self.config.transient {
            return Ok(());
        }
        self.recover_addresses()?;
        match self.lead_ports().await {
            // One transient error must not fail the start.
            Err(_) => self.lead_ports().await,
            done => done,
        }
    }

    fn names(&self, directory: &str) -> cri::Result<Vec<String>> {
        let entries = retry(|| util::fs::list(self.config.root.join(directory))).map_err(failed)?;
        Ok(entries.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect())
    }

    /// Returns the directories that have no valid record. They must stay until the shims have listed what runs.
    async fn recover_containers(self: &Arc<Self>) -> cri::Result<Vec<PathBuf>> {
        let mut half_made = Vec::new();
        for id in self.names("containers")? {
            let directory = self.config.container_directory(&id);
            let Some(record) = retry(|| state::load::<ContainerRecord>(&directory)).map_err(unreadable)? else {
                half_made.push(directory);
                continue;
            };
            if !self.sandboxes.lock().contains_key(&record.sandbox_id) {
                let core = Arc::clone(self);
                blocking("remove container", move || {
                    retry(|| core.layout.remove(&record.cgroup).and_then(|()| files::remove(&directory)))
                })
                .await?;
                continue;
            }
            let exit = retry(|| state::load_exit(&directory)).map_err(unreadable)?;
            self.containers.lock().insert(Container::recovered(record, exit.map_or(Phase::Created, Phase::Exited)));
        }
        Ok(half_made)
    }

    /// Without its shim a sandbox is not ready, and its containers are ended.
    async fn reconnect(self: &Arc<Self>, id: &str, sandbox: &Arc<Sandbox>) -> cri::Result<()> {
        if let Some(mut answers) = self.ask(id, sandbox).await? {
            match tokio::time::timeout(LIST_PATIENCE, answers.recv()).await {
                Ok(Some((Reply::Listed(listed), _))) => {
                    self.take_list(&self.containers_of(id), &listed);
                    return self.kill_unrecorded(sandbox, &listed).await;
                }
                Ok(_) => {}
                Err(_) => return self.go_on_without_list(id, answers),
            }
        }
        *sandbox.shim.lock() = None;
        for container in self.containers_of(id).iter().filter(|container| !container.is_over()) {
            retry(|| self.end_without_shim(container)).map_err(failed)?;
        }
        self.compact(sandbox);
        Ok(())
    }

    /// Connects to the sandbox's shim; `None` when it is gone.
    fn dial(&self, id: &str) -> cri::Result<Option<OwnedFd>> {
        match retry(|| socket::connect_at(&self.config.socket_directory(), &format!("{id}.sock"))) {
            Ok(socket) => Ok(Some(socket)),
            Err(error) if is_gone(&error) => Ok(None),
            Err(error) => Err(failed(io::Error::other(format!("connect to the shim of sandbox {id}: {error}")))),
        }
    }

    /// Asks what runs in the sandbox; `None` when its shim is gone.
    async fn ask(self: &Arc<Self>, id: &str, sandbox: &Arc<Sandbox>) -> cri::Result<Option<mpsc::Receiver<Answer>>> {
        let Some(socket) = self.dial(id)? else { return Ok(None) };
        let connection = retry(|| self.connect(id, socket.try_clone()?)).map_err(failed)?;
        *sandbox.shim.lock() = Some(Arc::clone(&connection));
        match connection.send(Request::List, &[]).await {
            Ok((_, answers)) => Ok(Some(answers)),
            Err(error) if is_gone(&error) => Ok(None),
            Err(error) => Err(failed(io::Error::other(format!("send to the shim of sandbox {id}: {error}")))),
        }
    }

    /// A container whose record was deleted must not run beside its replacement.
    async fn kill_unrecorded(&self, sandbox: &Sandbox, listed: &[Listed]) -> cri::Result<()> {
        const OPERATION: &str = "kill a container that has no record";
        // gVisor's first container has the sandbox's ID, and no record.
        let own = sandbox.state.lock().id.clone();
        for Listed { id, exit, .. } in listed {
            if exit.is_none() && *id != own && self.container(id).is_err() {
                refuse_damaged(&self.config.container_directory(id))?;
                let shim = sandbox.connection(OPERATION)?;
                shim.call(OPERATION, super::containers::kill(id), &[]).await?;
            }
        }
        Ok(())
    }

    fn take_list(&self, containers: &[Arc<Container>], listed: &[Listed]) {
        for container in containers {
            let seemed_to_run = matches!(*container.phase.borrow(), Phase::Running { .. });
            match listed.iter().find(|listed| listed.id == container.record.id) {
                Some(Listed { id, exit: Some(exit), .. }) => self.container_exited(id, exit.clone()),
                Some(Listed { pid, started_at, .. }) => container.runs(*pid, *started_at),
                None if seemed_to_run => self.not_started(container, "the start was interrupted"),
                None => {}
            }
        }
    }

    /// The shim stands still, or one of its starts hangs. Until it answers, a container runs if it has a process.
    fn go_on_without_list(self: &Arc<Self>, id: &str, mut answers: mpsc::Receiver<Answer>) -> cri::Result<()> {
        tracing::warn!(sandbox = id, "a Pod's shim is not responding; continuing without it");
        let containers = self.containers_of(id);
        for container in &containers {
            let mut pids = Vec::new();
            for group in self.layout.directories(&container.record.cgroup) {
                pids.extend(retry(|| crate::cgroup::processes(&group)).map_err(failed)?);
            }
            if let Some(pid) = pids.into_iter().min() {
                container.runs(pid, container.record.created_at);
            }
        }
        let core = Arc::downgrade(self);
        task::spawn(async move {
            if let (Some((Reply::Listed(listed), _)), Some(core)) = (answers.recv().await, core.upgrade()) {
                core.take_list(&containers, &listed);
            }
        });
        Ok(())
    }

    /// Shims that no sandbox has, and links without a Pod.
    async fn remove_strays(self: &Arc<Self>) -> cri::Result<()> {
        let core = Arc::clone(self);
        blocking("remove orphaned shims and links", move || {
            let known: BTreeSet<String> = core.sandboxes.lock().keys().cloned().collect();
            for entry in retry(|| util::fs::list(core.config.socket_directory()))? {
                let name = entry.name.to_string_lossy();
                let id = name.trim_end_matches(".sock").trim_end_matches(".pid");
                if !known.contains(id) {
                    retry(|| core.kill_shim(id))?;
                }
            }
            if core.config.transient {
                return Ok(());
            }
            let mut links = core.used_links();
            links.extend(crate::network::node_links(&core.config.cluster_id));
            retry(|| crate::network::delete_other_links(&core.config.cluster_id, &links))
        })
        .await
    }

    fn used_links(&self) -> BTreeSet<String> {
        let sandboxes = self.sandboxes.lock();
        let running = sandboxes.values().filter(|sandbox| sandbox.shim.lock().is_some());
        // A retired Pod's link has the gateway address, which may be the plugin's now.
        let current = running.filter(|sandbox| !sandbox.state.lock().is_retired);
        current.filter_map(|sandbox| Some(sandbox.state.lock().network.as_ref()?.host_link.clone())).collect()
    }

    /// Sandboxes say which addresses are in use.
    fn recover_addresses(&self) -> cri::Result<()> {
        let sandboxes = self.sandboxes.lock();
        let mut ipam = self.ipam.lock();
        ipam.retain(|owner| sandboxes.get(owner).is_some_and(|sandbox| sandbox.shim.lock().is_some()));
        for (id, sandbox) in sandboxes.iter().filter(|(_, sandbox)| sandbox.shim.lock().is_some()) {
            if let Some(network) = &sandbox.state.lock().network {
                ipam.claim(network.address, id);
            }
        }
        retry(|| ipam.save(&self.ipam_file()))
            .map_err(|error| cri::Error::Failed { operation: "recover addresses", message: error.to_string() })
    }
}
