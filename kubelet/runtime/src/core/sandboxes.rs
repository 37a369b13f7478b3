//! Sandboxes: made by starting a shim, ended with it.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use super::{Container, Core, Sandbox};
use crate::cgroup::Limits;
use crate::connection::{Connection, News};
use crate::cri::{self, Error, EventType, PodSandboxConfig};
use crate::faults;
use crate::files;
use crate::network::{self, cni};
use crate::oci::Handler;
use crate::shim::protocol::{Exit, Network, Request, SandboxSpec};
use crate::shim::unix_nanos;
use crate::state::{self, SandboxState};
use crate::sysctl;
use crate::transient::retry;

const RUN: &str = "run pod sandbox";
/// A container that has not ended so long after SIGKILL is stuck in the kernel.
pub(super) const KILL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// `runtime-spec`-like ids as containerd's: 64 hexadecimal digits.
pub(super) fn new_id() -> String {
    format!("{}{}", uuid::Uuid::new_v4().simple(), uuid::Uuid::new_v4().simple())
}

/// The name in [`crate::Config::failures`] for killing a container whose shim is gone.
pub(super) fn kill_work(id: &str) -> String {
    format!("kill container {id}, whose shim is gone")
}

impl Core {
    pub(super) async fn run_sandbox(self: &Arc<Self>, mut config: PodSandboxConfig) -> cri::Result<String> {
        if config.namespaces.host_network && config.hostname.is_empty() {
            let name = nix::unistd::gethostname()
                .map_err(|error| Error::Failed { operation: RUN, message: format!("read the hostname: {error}") })?;
            config.hostname = name.to_string_lossy().into_owned();
        }
        let is_private = |name: &&String| config.extras.private_uts && *name == "kernel.domainname";
        let mut sysctls = config.sysctls.keys().filter(|name| !is_private(name));
        let refused = sysctls.find_map(|name| sysctl::refused(name, &config.namespaces));
        let refused = refused.or_else(|| match self.handler(&config) {
            Ok(Some(_)) if config.namespaces.users.is_some() => {
                Some(format!("runtime handler {:?} does not support user namespaces", config.runtime_handler))
            }
            Ok(Some(handler)) if handler.is_gvisor => crate::gvisor::refusal(&config),
            other => other.err().map(|error| error.to_string()),
        });
        if let Some(message) = refused {
            return Err(Error::Failed { operation: RUN, message });
        }
        let id = new_id();
        let made = self.make_sandbox(&id, config).await;
        if let Err(error) = made {
            let half_made = self.sandboxes.lock().remove(&id);
            // It may have no file yet, and is listed from that if the clean-up fails.
            if let Some(sandbox) = half_made {
                drop(state::save(&self.config.sandbox_directory(&id), &*sandbox.state.lock()));
            }
            self.clean_half_made(&id).await;
            return Err(error);
        }
        Ok(id)
    }

    /// What cannot be removed now is listed as a sandbox that is not ready, which the kubelet removes in its time.
    pub(super) async fn clean_half_made(self: &Arc<Self>, id: &str) {
        let Err(error) = self.clean_sandbox(id).await else { return };
        tracing::warn!(id, %error, "failed to remove a partly created sandbox");
        if let Ok(Some(state)) = state::load(&self.config.sandbox_directory(id)) {
            self.sandboxes.lock().insert(id.to_owned(), Sandbox::new(state));
        }
    }

    /// The OCI runtime of such a Pod; `None` when its shim runs its containers itself.
    pub(super) fn handler(&self, pod: &PodSandboxConfig) -> io::Result<Option<&Handler>> {
        let name = &pod.runtime_handler;
        match self.handlers.iter().find(|handler| handler.features.name == *name) {
            None if !name.is_empty() => Err(io::Error::other(format!("no runtime for {name:?} is configured"))),
            found => Ok(found),
        }
    }

    async fn make_sandbox(self: &Arc<Self>, id: &str, config: PodSandboxConfig) -> cri::Result<()> {
        let failed = |error: io::Error| Error::Failed { operation: RUN, message: error.to_string() };
        let extras = &config.extras;
        let needs_network = !config.namespaces.host_network && !extras.unconnected && extras.join_network_of.is_none();
        let plugins = if needs_network { cni::network(&self.config).map_err(failed)? } else { None };
        let is_ours = needs_network && plugins.as_ref().is_none_or(|list| list.calls_built_in);
        let (core, own, has_plugins) = (Arc::clone(self), id.to_owned(), plugins.is_some());
        // The shim is forked while its files are written. Both come to their end, for a failure to be cleaned up after.
        let (socket, state) = tokio::join!(
            blocking(RUN, {
                let (core, own) = (Arc::clone(self), own.clone());
                move || core.template.fork(&own)
            }),
            blocking(RUN, move || core.prepare_sandbox(&own, config, is_ours, has_plugins)),
        );
        let (socket, mut state) = (socket?, state?);
        let sandbox = Sandbox::new(state.clone());
        // A kubelet that was started meanwhile finds it not ready, and stops it.
        let _mine = sandbox.turn.lock().await;
        self.sandboxes.lock().insert(id.to_owned(), Arc::clone(&sandbox));
        let connection = self.connect(id, socket).map_err(failed)?;
        *sandbox.shim.lock() = Some(Arc::clone(&connection));
        faults::here("shim forked");
        let mut spec = self.sandbox_spec(&state);
        // Multus refuses a Pod that has its link already, so our plugin creates it when the chain calls that.
        spec.network = spec.network.filter(|_| plugins.is_none());
        connection.call(RUN, Request::Sandbox(spec), &[]).await?;
        faults::here("sandbox made");
        if let Some(list) = plugins {
            let addresses = self.plug(&state, list).await?;
            // A Pod can ask Multus for another default network.
            if !state.network.as_ref().map_or(Ok(false), |own| network::has_link(&own.host_link)).map_err(failed)? {
                self.release(id);
                (state.network, state.plugged_ips) = (None, addresses);
            }
        }
        if let Some(own) = &state.network {
            network::ignore_router_advertisements(&own.host_link).map_err(failed)?;
        }
        if !state.config.sysctls.is_empty() {
            connection.call(RUN, Request::Sysctls(state.config.sysctls.clone().into_iter().collect()), &[]).await?;
        }
        if !state.config.port_mappings.is_empty() {
            self.lead_ports().await?;
        }
        if state.config.extras.docker_resolver && needs_network {
            self.forward_docker_resolver(&state).await?;
        }
        self.start_gvisor(&state, &connection).await?;
        state.ready = true;
        // No later core takes over a transient sandbox.
        if !self.config.transient {
            state::save(&self.config.sandbox_directory(id), &state).map_err(failed)?;
        }
        *sandbox.state.lock() = state;
        Ok(())
    }

    async fn forward_docker_resolver(self: &Arc<Self>, state: &SandboxState) -> cri::Result<()> {
        let server = state.config.dns.servers.iter().find_map(|server| server.parse::<Ipv4Addr>().ok());
        let Some(server) = server else { return Ok(()) };
        let (core, id) = (Arc::clone(self), state.id.clone());
        blocking(RUN, move || {
            let shim = core.shim_pid(&id)?.ok_or_else(|| io::Error::other("the Pod's shim has exited"))?;
            network::docker_resolver::forward(shim, server)
        })
        .await
    }

    /// Has CNI plugins connect the sandbox; its addresses.
    async fn plug(self: &Arc<Self>, state: &SandboxState, list: cni::List) -> cri::Result<Vec<String>> {
        let (core, state) = (Arc::clone(self), state.clone());
        blocking(RUN, move || {
            let id = &state.id;
            let shim = core.shim_pid(id)?.ok_or_else(|| io::Error::other("the Pod's shim has exited"))?;
            let pod_cidrs: Vec<String> = core.ipam.lock().cidrs().map(|cidr| cidr.to_string()).collect();
            cni::attach(&core.config, list, &state, shim, &pod_cidrs)
                .map_err(|error| io::Error::other(format!("failed to setup network for sandbox {id:?}: {error}")))
        })
        .await
    }

    /// Files and control group of a new sandbox, and its address if its network `is_ours`.
    fn prepare_sandbox(
        &self,
        id: &str,
        config: PodSandboxConfig,
        is_ours: bool,
        has_plugins: bool,
    ) -> io::Result<SandboxState> {
        let directory = self.config.sandbox_directory(id);
        files::private_directory(&directory)?;
        faults::here("sandbox directory made");
        let made_cgroup = !config.cgroup_parent.is_empty() && !self.layout.exists(&config.cgroup_parent);
        let network = is_ours.then(|| self.allocate(id)).transpose()?;
        let state = SandboxState {
            id: id.to_owned(),
            config,
            created_at: unix_nanos(),
            network,
            plugged_ips: Vec::new(),
            ready: false,
            made_cgroup,
            is_retired: false,
        };
        // Saved early only if the clean-up of a half-made sandbox needs it. On ext4, replacing the file afterwards
        // starts a write to disk at once.
        if made_cgroup || has_plugins || self.config.transient || !state.config.runtime_handler.is_empty() {
            state::save(&directory, &state)?;
        }
        faults::here("sandbox recorded");
        util::fs::create_dir_all(directory.join("shm"))?;
        files::public(&directory.join("hostname"), format!("{}\n", state.config.hostname).as_bytes())?;
        files::public(&directory.join("resolv.conf"), self.resolv_conf(&state.config)?.as_bytes())?;
        if made_cgroup {
            self.layout.create(&state.config.cgroup_parent)?;
        }
        faults::here("sandbox prepared");
        Ok(state)
    }

    fn allocate(&self, id: &str) -> io::Result<Network> {
        let mut ipam = self.ipam.lock();
        let (address, used_before) = ipam.allocate(id).map_err(io::Error::other)?;
        network::reservation::record(&mut ipam, address, &self.config.root)?;
        let gateway = ipam.cidr.map(util::cidr::gateway).ok_or_else(|| io::Error::other("no Pod CIDR"))?;
        let secondary = ipam.secondary_address(address).zip(ipam.secondary.map(util::cidr::gateway));
        drop(ipam);
        let host_link = network::link_name(&self.config.cluster_id, address);
        if used_before {
            // The kernel takes a namespace apart some time after its last process, and later still while somebody
            // holds a connection in it.
            network::delete_link(&host_link)?;
        }
        Ok(Network { address, gateway, host_link, mtu: self.config.mtu, secondary })
    }

    fn resolv_conf(&self, config: &PodSandboxConfig) -> io::Result<String> {
        let dns = &config.dns;
        if dns.servers.is_empty() && dns.searches.is_empty() && dns.options.is_empty() {
            return match std::fs::read_to_string(&self.config.resolv_conf) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
                other => other,
            };
        }
        let mut text = String::new();
        if !dns.searches.is_empty() {
            text.push_str(&format!("search {}\n", dns.searches.join(" ")));
        }
        for server in &dns.servers {
            text.push_str(&format!("nameserver {server}\n"));
        }
        if !dns.options.is_empty() {
            text.push_str(&format!("options {}\n", dns.options.join(" ")));
        }
        Ok(text)
    }

    /// Follows a shim's news.
    pub(super) fn connect(self: &Arc<Self>, id: &str, socket: OwnedFd) -> io::Result<Arc<Connection>> {
        let (core, id) = (Arc::downgrade(self), id.to_owned());
        Connection::new(socket, self.config.patience, move |news| {
            let Some(core) = core.upgrade() else { return };
            match news {
                News::Exited { container, exit } => core.container_exited(&container, exit),
                News::Lost => core.shim_lost(&id),
            }
        })
    }

    pub(super) fn container_exited(&self, id: &str, exit: Exit) {
        let Ok(container) = self.container(id) else { return };
        // Its group stays until it is removed, and version 1 gives a Pod no smaller quota than a group below it has.
        if container.resources.lock().cpu_quota > 0
            && let Err(error) =
                self.layout.set(&container.record.cgroup, &Limits { cpu_quota: -1, ..Limits::default() })
        {
            tracing::debug!(id, %error, "an ended container's CPU quota was not lifted");
        }
        if container.end(exit) {
            self.hooks(&container.record).spawn(crate::cdi::hooks::POSTSTOP, 0);
            self.announce(EventType::ContainerStopped, &container.record.sandbox_id, id);
        }
    }

    /// The Pod's namespaces are gone, so nothing of it may go on.
    fn shim_lost(&self, id: &str) {
        let Ok(sandbox) = self.sandbox(id) else { return };
        if sandbox.shim.lock().take().is_none() {
            // Stopped on purpose.
            return;
        }
        for container in self.containers_of(id) {
            // After a failure it still counts as running, and stopping it tries again.
            drop(retry(|| self.end_without_shim(&container)));
        }
        self.announce(EventType::SandboxStopped, id, "");
    }

    /// Ends a container of which the shim is gone. It may have left the exit; a container that was never started stays.
    /// Fails, and reports no exit, if a process may have survived: its replacement would run beside it.
    pub(super) fn end_without_shim(&self, container: &Arc<Container>) -> io::Result<()> {
        let record = &container.record;
        let directory = self.config.container_directory(&record.id);
        let gvisor = record.oci.as_ref().and_then(|_| self.gvisor_cgroup_of(&record.sandbox_id));
        let groups = self.layout.directories(gvisor.as_ref().unwrap_or(&record.cgroup));
        let killed = groups.first().map_or(Ok(()), |group| crate::cgroup::kill_group(group));
        self.config.failures.track(&kill_work(&record.id), killed.as_ref());
        killed?;
        // As containerd has it: with a dead shim a container that ran was killed; after the node's restart nobody
        // knows.
        let (code, signal, started_at) = match *container.phase.borrow() {
            super::Phase::Running { started_at, .. } => (128 + libc::SIGKILL, libc::SIGKILL, started_at),
            _ => (255, 0, 0),
        };
        let unknown = Exit { code, signal, started_at, finished_at: unix_nanos(), ..Exit::default() };
        let exit = match retry(|| state::load_exit(&directory)) {
            Ok(Some(exit)) => exit,
            Ok(None) => {
                // The next core comes to the same end by itself.
                drop(state::save_exit(&directory, &unknown));
                unknown
            }
            Err(error) => {
                tracing::warn!(id = record.id, %error, "the exit code of a container is unknown");
                unknown
            }
        };
        self.container_exited(&record.id, exit);
        Ok(())
    }

    fn sandbox_spec(&self, state: &SandboxState) -> SandboxSpec {
        let config = &state.config;
        let directory = self.config.sandbox_directory(&state.id);
        SandboxSpec {
            id: state.id.clone(),
            hostname: config.hostname.clone(),
            host_network: config.namespaces.host_network,
            network: state.network.clone(),
            host_ipc: config.namespaces.host_ipc,
            pod_pid: config.namespaces.pod_pid,
            users: config.namespaces.users,
            socket_directory: self.config.socket_directory(),
            shared_memory: directory.join("shm"),
            extras: config.extras.clone(),
        }
    }

    pub(super) async fn stop_sandbox(self: &Arc<Self>, id: &str) -> cri::Result<()> {
        let Ok(sandbox) = self.sandbox(id) else { return Ok(()) };
        let _mine = sandbox.turn.lock().await;
        self.stop_sandbox_locked(id, &sandbox).await?;
        self.compact(&sandbox);
        Ok(())
    }

    async fn stop_sandbox_locked(self: &Arc<Self>, id: &str, sandbox: &Arc<Sandbox>) -> cri::Result<()> {
        for container in self.containers_of(id) {
            self.stop_container_now(&container).await?;
            container.attachments.drain().await;
        }
        let shim = sandbox.shim.lock().take();
        let was_running = shim.is_some();
        if let Some(shim) = shim.filter(|shim| !shim.is_lost()) {
            shim.call("stop pod sandbox", Request::Shutdown, &[]).await?;
        }
        faults::here("sandbox stopped");
        if cni::is_attached(&self.config, id) {
            let (core, own) = (Arc::clone(self), id.to_owned());
            blocking("stop pod sandbox", move || cni::detach(&core.config, &own, cni::OnFailure::Retry)).await?;
        }
        if !sandbox.state.lock().config.port_mappings.is_empty() {
            self.lead_ports().await?;
        }
        self.release(id);
        if was_running {
            self.announce(EventType::SandboxStopped, id, "");
        }
        Ok(())
    }

    /// Makes the node's ports lead to the Pods that run now.
    pub(super) async fn lead_ports(self: &Arc<Self>) -> cri::Result<()> {
        let core = Arc::clone(self);
        blocking("forward host ports", move || {
            // Held until the kernel has taken them, so that an older state never comes after a newer one.
            let mut monitor = core.ports.lock();
            let running: Vec<_> = core.sandboxes.lock().values().filter(|s| s.shim.lock().is_some()).cloned().collect();
            let (mut leads, mut links) = (BTreeSet::new(), Vec::new());
            for sandbox in running {
                let state = sandbox.state.lock();
                let (Some(network), false) = (&state.network, state.config.port_mappings.is_empty()) else { continue };
                // Its shim is just about to go.
                if nix::net::if_::if_nametoindex(network.host_link.as_str()) == Err(nix::errno::Errno::ENODEV) {
                    continue;
                }
                links.push(network.host_link.clone());
                for (address, _) in network.addresses() {
                    let mappings = state.config.port_mappings.iter();
                    leads.extend(mappings.filter_map(|mapping| network::ports::Lead::new(mapping, address)));
                }
            }
            if leads.is_empty() {
                *monitor = None;
            } else if monitor.is_none() {
                *monitor = Some(super::port_monitor::PortMonitor::start(&core)?);
            }
            let method = network::ports::apply(&core.config.cluster_id, &leads)?;
            links.iter().try_for_each(|link| match network::ports::configure_link(link, method) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                other => other,
            })
        })
        .await
    }

    /// Writes nothing: the next process finds the addresses in the sandboxes, and their order in the reservation.
    fn release(&self, id: &str) {
        self.ipam.lock().release(id);
    }

    pub(super) async fn remove_sandbox(self: &Arc<Self>, id: &str) -> cri::Result<()> {
        let Ok(sandbox) = self.sandbox(id) else { return Ok(()) };
        let _mine = sandbox.turn.lock().await;
        self.stop_sandbox_locked(id, &sandbox).await?;
        for container in self.containers_of(id) {
            self.remove_stopped(&container).await?;
        }
        self.clean_sandbox(id).await?;
        self.sandboxes.lock().remove(id);
        Ok(())
    }

    /// Takes away what a sandbox has outside its shim, whole or half-made, the shim itself too.
    pub(super) async fn clean_sandbox(self: &Arc<Self>, id: &str) -> cri::Result<()> {
        let (core, own) = (Arc::clone(self), id.to_owned());
        blocking("remove pod sandbox", move || {
            let directory = core.config.sandbox_directory(&own);
            let state: Option<SandboxState> = state::load(&directory)?;
            core.kill_shim(&own)?;
            if let Some(cgroup) = state.as_ref().and_then(|state| core.gvisor_cgroup(state)) {
                core.layout.remove(&cgroup)?;
            }
            cni::detach(&core.config, &own, cni::OnFailure::Retry)?;
            if let Some(state) = state.filter(|state| state.made_cgroup) {
                core.layout.remove(&state.config.cgroup_parent)?;
            }
            faults::here("sandbox taken apart");
            files::remove(&directory)
        })
        .await?;
        self.release(id);
        Ok(())
    }

    /// The pid that the sandbox's shim has left.
    pub(super) fn shim_pid(&self, id: &str) -> io::Result<Option<i32>> {
        let text = util::fs::read(self.config.socket_directory().join(format!("{id}.pid")))?;
        Ok(text.and_then(|text| String::from_utf8_lossy(&text).trim().parse().ok()))
    }

    /// Ends a shim that does not answer, if it is there, by the pid it left.
    pub(super) fn kill_shim(&self, id: &str) -> io::Result<()> {
        let directory = self.config.socket_directory();
        if let Some(pid) = self.shim_pid(id)? {
            crate::syscall::process::kill_and_wait(pid, |command_line| command_line.contains(id))?;
        }
        files::remove(&directory.join(format!("{id}.pid")))?;
        files::remove(&directory.join(format!("{id}.sock")))
    }
}

/// Runs work that waits for files on a thread for such.
pub(super) async fn blocking<T: Send + 'static>(
    operation: &'static str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> cri::Result<T> {
    match task::spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| Error::Failed { operation, message: error.to_string() }),
        Err(error) => Err(Error::Failed { operation, message: format!("the operation was interrupted: {error}") }),
    }
}
