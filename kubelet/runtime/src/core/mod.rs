//! The runtime core: knows every sandbox and container of this node, and has their shims do the work.

mod anonymous_volumes;
mod attachments;
mod channels;
mod compact;
mod container_index;
mod containers;
mod control;
mod disposition;
mod filled_volumes;
mod gvisor;
pub(crate) mod image_volumes;
pub mod inspect;
mod mounted_passwd;
mod own_root;
mod port_monitor;
mod prepare;
mod processes;
mod recover;
mod runtime;
mod sandboxes;
mod stop_signal;
mod streams;
mod template;
mod volumes;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use nix::fcntl::{Flock, FlockArg};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};

pub use self::channels::{Input, Output};
pub use self::prepare::signal_number;
pub use self::processes::{Process, ProcessHandle};
use crate::cgroup::Layout;
use crate::config::Config;
use crate::connection::Connection;
use crate::cri::{self, Event, EventType};
use crate::files;
use crate::images::Store;
use crate::network::ipam::Ipam;
use crate::oci::Handler;
use crate::shim::protocol::Exit;
use crate::state::{ContainerRecord, SandboxState};
use crate::transient::retry;

/// Events that a slow reader may be behind.
const EVENTS: usize = 4096;

/// Where a container is in its life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Created,
    /// Its shim was told to start it.
    Starting,
    Running {
        pid: i32,
        started_at: i64,
    },
    Exited(Exit),
}

pub(crate) struct Container {
    pub record: ContainerRecord,
    /// It was found on disk when the runtime opened.
    pub is_recovered: bool,
    /// As they were last set; the record has those that it began with.
    pub resources: Mutex<cri::Resources>,
    /// Changes are seen by those who wait for the end.
    pub phase: watch::Sender<Phase>,
    /// One start, stop or removal at a time.
    pub turn: tokio::sync::Mutex<()>,
    /// Whether the program got its stop signal. Locked while the signal is sent.
    pub stop_signal_delivered: tokio::sync::Mutex<bool>,
    pub attachments: attachments::Attachments,
    /// Set if it was [compacted](compact). Its record then lacks most of the configuration.
    packed: Option<compact::PackedLabels>,
}

pub(crate) struct Sandbox {
    pub state: Mutex<SandboxState>,
    /// `None` once the sandbox is stopped or its shim lost.
    pub shim: Mutex<Option<Arc<Connection>>>,
    pub turn: tokio::sync::Mutex<()>,
    /// Set, while `state` is locked, when it is [compacted](compact).
    packed: OnceLock<compact::PackedLabels>,
}

/// The runtime core. Made by [`Core::open`]; one for a directory at a time.
pub struct Core {
    me: Weak<Core>,
    pub(crate) config: Config,
    pub(crate) layout: Layout,
    pub(crate) images: Arc<Store>,
    handlers: Vec<Handler>,
    pub(crate) sandboxes: Mutex<BTreeMap<String, Arc<Sandbox>>>,
    pub(crate) containers: Mutex<container_index::ContainerIndex>,
    pub(crate) ipam: Mutex<Ipam>,
    /// Whose turn it is to say where the node's ports lead.
    pub(crate) ports: Mutex<Option<port_monitor::PortMonitor>>,
    pub(crate) template: template::Template,
    events: broadcast::Sender<Event>,
    _lock: Flock<File>,
}

/// A killed core's lock lives on for a moment in a shim that was forked and has not come to its exec yet.
const LOCK_PATIENCE: std::time::Duration = std::time::Duration::from_secs(2);
const LOCK_PAUSE: std::time::Duration = std::time::Duration::from_millis(5);

/// Takes the lock, waiting for a process that is about to end.
async fn take(mut file: File) -> Option<Flock<File>> {
    let start = tokio::time::Instant::now();
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Some(lock),
            Err(_) if start.elapsed() > LOCK_PATIENCE => return None,
            Err((back, _)) => file = back,
        }
        tokio::time::sleep(LOCK_PAUSE).await;
    }
}

impl Core {
    /// Opens the runtime of one node: takes up the sandboxes that run, and removes what an earlier core left half-made.
    pub async fn open(config: Config) -> cri::Result<Arc<Core>> {
        Self::open_with(config, None).await
    }

    /// As [`Core::open`], with the store of `config.image_root` that the caller has already opened.
    pub async fn open_with_images(config: Config, images: Arc<Store>) -> cri::Result<Arc<Core>> {
        Self::open_with(config, Some(images)).await
    }

    async fn open_with(config: Config, images: Option<Arc<Store>>) -> cri::Result<Arc<Core>> {
        let failed = |error: io::Error| cri::Error::Failed { operation: "open runtime", message: error.to_string() };
        crate::set_default_umask();
        for directory in ["sandboxes", "containers"] {
            retry(|| files::private_directory(&config.root.join(directory))).map_err(failed)?;
        }
        retry(|| files::private_directory(&config.socket_directory())).map_err(failed)?;
        let lock = retry(|| File::options().create(true).truncate(false).write(true).open(config.root.join("lock")));
        let lock = take(lock.map_err(failed)?).await.ok_or_else(|| {
            failed(io::Error::other(format!("{} is in use by another process", config.root.display())))
        })?;
        let layout = retry(Layout::detect).map_err(failed)?;
        if !config.transient {
            retry(|| prepare_cgroups(&layout, &config)).map_err(failed)?;
        }
        let images = match images {
            Some(images) => images,
            None => {
                let images = Store::open(config.image_directory(), config.mirrors.clone()).map_err(failed)?;
                Arc::new(images.with_registries(config.registries.clone()))
            }
        };
        let handlers =
            config.handlers.iter().map(|(name, program)| retry(|| Handler::ask(name, program, config.patience)));
        let mut handlers: Vec<_> = handlers.collect::<io::Result<_>>().map_err(failed)?;
        handlers.extend(crate::oci::detect(&config));
        retry(|| crate::network::cni::switch::apply(&config)).map_err(failed)?;
        if let Ok(Some(list)) = crate::network::cni::network(&config)
            && !config.requires_cni
            && !list.calls_built_in
        {
            tracing::warn!(
                network = list.name,
                "using CNI plugins for new Pods: found a configuration in --cni-conf-dir"
            );
        }
        let mut ipam = retry(|| Ipam::load(&config.root.join(crate::network::ipam::FILE))).map_err(failed)?;
        retry(|| crate::network::reservation::restore(&mut ipam, &config.root)).map_err(failed)?;
        let markers = layout.marker_directories(&format!("{}/shims", config.cgroup_root));
        // Shims that end with this process may stay in its cgroup, which saves an RCU grace period.
        let markers = markers.into_iter().filter(|_| !config.transient);
        let markers = markers.map(|directory| directory.join("cgroup.procs")).collect();
        let template = template::Template::new(config.shim.clone(), markers);
        let core = Arc::new_cyclic(|me| Core {
            me: Weak::clone(me),
            config,
            layout,
            images,
            handlers,
            sandboxes: Mutex::default(),
            containers: Mutex::default(),
            ipam: Mutex::new(ipam),
            ports: Mutex::default(),
            template,
            events: broadcast::Sender::new(EVENTS),
            _lock: lock,
        });
        if let Err(error) = core.recover().await {
            // A shim accepts only a few connections, and a later core would take a refusal for its death.
            let shims: Vec<_> = core.sandboxes.lock().values().filter_map(|it| it.shim.lock().take()).collect();
            shims.iter().for_each(|shim| shim.close());
            return Err(error);
        }
        Ok(core)
    }

    /// For work that goes on in tasks of its own.
    pub(crate) fn handle(&self) -> Arc<Core> {
        match self.me.upgrade() {
            Some(core) => core,
            None => unreachable!("a core is only reached through its Arc"),
        }
    }

    /// The images, for commands about them.
    pub fn images(&self) -> &Arc<Store> {
        &self.images
    }

    pub(crate) fn sandbox(&self, id: &str) -> cri::Result<Arc<Sandbox>> {
        self.sandboxes.lock().get(id).cloned().ok_or_else(|| cri::Error::NotFound(format!("pod sandbox {id}")))
    }

    pub(crate) fn container(&self, id: &str) -> cri::Result<Arc<Container>> {
        self.containers.lock().by_id().get(id).cloned().ok_or_else(|| cri::Error::NotFound(format!("container {id}")))
    }

    pub(crate) fn containers_of(&self, sandbox: &str) -> Vec<Arc<Container>> {
        self.containers.lock().of_sandbox(sandbox)
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }

    pub(crate) fn announce(&self, kind: EventType, sandbox_id: &str, container_id: &str) {
        let sandbox = self.sandboxes.lock().get(sandbox_id).cloned();
        let pod_uid = sandbox.map(|sandbox| sandbox.state.lock().config.uid.clone()).unwrap_or_default();
        let event = Event { kind, sandbox_id: sandbox_id.to_owned(), container_id: container_id.to_owned(), pod_uid };
        // No reader, no news.
        drop(self.events.send(event));
    }

    pub(crate) fn ipam_file(&self) -> PathBuf {
        self.config.root.join(crate::network::ipam::FILE)
    }
}

impl Sandbox {
    pub(crate) fn new(state: SandboxState) -> Arc<Sandbox> {
        let (turn, packed) = (tokio::sync::Mutex::default(), OnceLock::new());
        Arc::new(Sandbox { state: Mutex::new(state), shim: Mutex::new(None), turn, packed })
    }

    /// The way to its shim.
    pub(crate) fn connection(&self, operation: &'static str) -> cri::Result<Arc<Connection>> {
        let shim = self.shim.lock().clone().filter(|shim| !shim.is_lost());
        shim.ok_or_else(|| {
            let id = self.state.lock().id.clone();
            cri::Error::Failed { operation, message: format!("sandbox {id} is not running") }
        })
    }
}

impl Container {
    pub(crate) fn new(record: ContainerRecord, phase: Phase) -> Arc<Container> {
        Arc::new(Self::from_record(record, phase))
    }

    /// A container that an earlier process created.
    pub(crate) fn recovered(record: ContainerRecord, phase: Phase) -> Arc<Container> {
        let container = Container { is_recovered: true, ..Self::from_record(record, phase) };
        Arc::new(container.compacted().unwrap_or(container))
    }

    fn from_record(record: ContainerRecord, phase: Phase) -> Container {
        let resources = Mutex::new(record.config.resources.clone());
        Container {
            record,
            is_recovered: false,
            resources,
            phase: watch::Sender::new(phase),
            turn: tokio::sync::Mutex::default(),
            stop_signal_delivered: tokio::sync::Mutex::default(),
            attachments: attachments::Attachments::default(),
            packed: None,
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Exited(_))
    }

    /// The shim says that it runs. Its end may have come first, and stays: the two are heard on different tasks.
    pub(crate) fn runs(&self, pid: i32, started_at: i64) {
        self.phase.send_if_modified(|phase| {
            let fresh = matches!(phase, Phase::Created | Phase::Starting);
            if fresh {
                *phase = Phase::Running { pid, started_at };
            }
            fresh
        });
    }

    /// Makes the end known, once.
    pub(crate) fn end(&self, exit: Exit) -> bool {
        self.phase.send_if_modified(|phase| {
            let fresh = !matches!(phase, Phase::Exited(_));
            if fresh {
                *phase = Phase::Exited(exit);
            }
            fresh
        })
    }

    /// Returns when the container has ended.
    pub(crate) async fn ended(&self) {
        let mut phase = self.phase.subscribe();
        // Fails only when the sender is gone, and this container holds it.
        drop(phase.wait_for(|phase| matches!(phase, Phase::Exited(_))).await);
    }
}

/// The cluster's own groups: where shims are, apart from this process's service.
fn prepare_cgroups(layout: &Layout, config: &Config) -> io::Result<()> {
    for directory in layout.marker_directories(&format!("{}/shims", config.cgroup_root)) {
        util::fs::create_dir_all(&directory).map_err(|error| {
            io::Error::new(error.kind(), format!("make control group {}: {error}", directory.display()))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn container() -> Arc<Container> {
        let record = ContainerRecord {
            volume_paths: Vec::new(),
            id: "c".into(),
            sandbox_id: "s".into(),
            config: cri::ContainerConfig::default(),
            created_at: 1,
            image_id: String::new(),
            image_ref: String::new(),
            layers: Vec::new(),
            image_volumes: Vec::new(),
            log_path: String::new(),
            cgroup: String::new(),
            own_pid_namespace: true,
            stop_signal: libc::SIGTERM,
            user: None,
            oci: None,
        };
        Container::new(record, Phase::Created)
    }

    /// A core that opens while a container dies hears of its end before it has read that it runs.
    #[tokio::test]
    async fn an_end_that_is_heard_first_stays() {
        let ended = container();
        assert!(ended.end(Exit { code: 3, ..Exit::default() }));
        ended.runs(7, 2);
        ended.ended().await;
        assert!(!ended.end(Exit::default()), "an end is told once");
        let lives = container();
        lives.runs(7, 2);
        assert_eq!(*lives.phase.borrow(), Phase::Running { pid: 7, started_at: 2 });
    }

    #[test]
    fn only_an_exited_container_is_compacted_and_it_keeps_its_labels() {
        let mut record = container().record.clone();
        record.config.labels.insert("a".into(), "1".into());
        record.config.annotations.insert("b".into(), "2".into());
        record.config.mounts.push(cri::Mount::default());
        let full = Container::new(record, Phase::Created);
        assert!(full.compacted().is_none());

        full.end(Exit { code: 3, ..Exit::default() });
        let Some(small) = full.compacted() else { unreachable!("it has exited") };
        assert!(small.record.config.mounts.is_empty() && small.record.config.labels.is_empty());
        assert_eq!(small.labels(), full.labels());
        assert_eq!(*small.phase.borrow(), *full.phase.borrow());
        assert!(small.compacted().is_none(), "a second pass would lose the labels");
    }
}
