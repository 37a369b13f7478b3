//! Shrinks what the core remembers of stopped sandboxes and exited containers. Thousands of finished Pods may stay, and
//! only their statuses are read often. The rest of their configuration is read from disk when someone inspects them.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::{Container, Core, Sandbox};
use crate::cri::{ContainerConfig, DnsConfig, PodSandboxConfig, Resources};
use crate::state::{self, ContainerRecord, SandboxState};

type Map = BTreeMap<String, String>;

/// Labels and annotations as JSON, which takes a quarter of the memory of two small trees.
pub(crate) struct PackedLabels(Box<[u8]>);

impl PackedLabels {
    fn new(labels: &Map, annotations: &Map) -> Option<Self> {
        Some(Self(serde_json::to_vec(&[labels, annotations]).ok()?.as_slice().into()))
    }

    fn unpack(&self) -> (Map, Map) {
        serde_json::from_slice(&self.0).unwrap_or_default()
    }
}

impl Container {
    /// Its labels and annotations.
    pub(super) fn labels(&self) -> (Map, Map) {
        let config = &self.record.config;
        self.packed.as_ref().map_or_else(|| (config.labels.clone(), config.annotations.clone()), PackedLabels::unpack)
    }

    /// A smaller copy of an exited container of a Pod, with what its status and its removal need.
    pub(super) fn compacted(&self) -> Option<Container> {
        let full = &self.record.config;
        if !self.is_over() || self.packed.is_some() || full.extras.root.is_some() {
            return None;
        }
        let packed = PackedLabels::new(&full.labels, &full.annotations)?;
        let config = ContainerConfig {
            name: full.name.clone(),
            attempt: full.attempt,
            user_image: full.user_image.clone(),
            tty: full.tty,
            extras: full.extras.clone(),
            ..ContainerConfig::default()
        };
        let record = ContainerRecord { config, layers: Vec::new(), image_volumes: Vec::new(), ..self.record.clone() };
        let resources = Resources { unified: Map::new(), ..self.resources.lock().clone() };
        let phase = self.phase.borrow().clone();
        Some(Container { packed: Some(packed), resources: Mutex::new(resources), ..Self::from_record(record, phase) })
    }
}

impl Sandbox {
    /// Its labels and annotations. `state` is its own, locked.
    pub(super) fn labels(&self, state: &SandboxState) -> (Map, Map) {
        let config = &state.config;
        self.packed.get().map_or_else(|| (config.labels.clone(), config.annotations.clone()), PackedLabels::unpack)
    }

    /// Drops what only a running sandbox needs.
    pub(super) fn compact(&self) {
        let mut state = self.state.lock();
        let config = &mut state.config;
        let Some(packed) = PackedLabels::new(&config.labels, &config.annotations) else { return };
        if self.packed.set(packed).is_ok() {
            (config.labels, config.annotations, config.sysctls) = (Map::new(), Map::new(), Map::new());
            config.dns = DnsConfig::default();
        }
    }
}

impl Core {
    /// Shrinks a sandbox that has stopped, and its containers.
    pub(super) fn compact(&self, sandbox: &Sandbox) {
        // A transient sandbox is about to be removed.
        if self.config.transient {
            return;
        }
        sandbox.compact();
        let id = sandbox.state.lock().id.clone();
        for compacted in self.containers_of(&id).iter().filter_map(|container| container.compacted()) {
            self.containers.lock().replace(compacted);
        }
    }

    /// A container's whole configuration, and its resources as they were last set. Blocks. It is only
    /// displayed, so the compacted one stands in for a record that cannot be read.
    pub(super) fn container_config(&self, container: &Container) -> (ContainerConfig, Resources) {
        let directory = self.config.container_directory(&container.record.id);
        match container.packed.as_ref().and_then(|_| state::load::<ContainerRecord>(&directory).ok()?) {
            Some(saved) => (saved.config.clone(), saved.config.resources),
            None => (container.record.config.clone(), container.resources.lock().clone()),
        }
    }

    /// A sandbox's whole configuration. Blocks.
    pub(super) fn sandbox_config(&self, sandbox: &Sandbox) -> PodSandboxConfig {
        let state = sandbox.state.lock().clone();
        let directory = self.config.sandbox_directory(&state.id);
        sandbox.packed.get().and_then(|_| state::load::<SandboxState>(&directory).ok()?).unwrap_or(state).config
    }
}
