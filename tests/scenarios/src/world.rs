//! The state of running scenarios: their objects as watched, and what their simulated kubelets and webhook do.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::api::Api;
use crate::object::{Kind, Object as _};
use crate::step::{Health, Rule, Start, Stop};

/// A scenario fails when it has seen more changes than this, which only a hot loop causes.
pub const MAX_CHANGES: usize = 10_000;

/// The objects of a scenario, by kind and name.
#[derive(Default)]
pub struct Objects(BTreeMap<(Kind, String), Arc<Value>>);

impl Objects {
    pub fn get(&self, kind: Kind, name: &str) -> Option<&Value> {
        self.0.get(&(kind, name.to_owned())).map(Arc::as_ref)
    }

    pub fn iter(&self) -> impl Iterator<Item = (Kind, &Value)> {
        self.0.iter().map(|((kind, _), object)| (*kind, object.as_ref()))
    }

    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Value> {
        let rest = self.0.range((kind, String::new())..);
        rest.take_while(move |((other, _), _)| *other == kind).map(|(_, object)| object.as_ref())
    }

    /// Applies a change, and returns the object as it was before.
    pub fn apply(&mut self, change: &Change) -> Option<Arc<Value>> {
        let key = (change.kind, change.object.name().to_owned());
        if change.is_deletion { self.0.remove(&key) } else { self.0.insert(key, Arc::clone(&change.object)) }
    }
}

/// A watch event.
#[derive(Clone)]
pub struct Change {
    pub kind: Kind,
    pub object: Arc<Value>,
    pub is_deletion: bool,
}

/// What a kubelet knows about a Pod that it has started.
#[derive(Clone, Copy, Default)]
pub struct Container {
    /// The last byte of the Pod's address.
    pub host: usize,
    pub is_ready: bool,
    pub exit_code: Option<i32>,
    pub restarts: i64,
    /// Lets it go although the kubelets are slow to stop Pods.
    pub has_stopped: bool,
}

/// The mutable part of a [`Scope`].
#[derive(Default)]
pub struct State {
    pub objects: Objects,
    /// The changes since the last checkpoint.
    pub changes: Vec<Change>,
    /// The last change or action.
    pub last_activity: Option<Instant>,
    /// Since when it has waited for the facts of the current step.
    pub waiting_since: Option<Instant>,
    /// The writes after which a leader died.
    pub last_writes: Vec<String>,
    pub on_start: Start,
    pub on_stop: Stop,
    /// By the Pod's UID.
    pub containers: HashMap<String, Container>,
    pub nodes: BTreeMap<String, Health>,
    pub rules: Vec<Rule>,
    pub load: u64,
    /// The index of the current step.
    pub step: usize,
    /// The step in which each Pod got its node, by the Pod's name.
    pub bound_in: HashMap<String, usize>,
}

/// One scenario's namespace and nodes.
pub struct Scope {
    pub namespace: String,
    pub api: Api,
    pub state: Mutex<State>,
    /// Wakes the kubelets.
    pub has_work: Notify,
}

impl Scope {
    /// The path of one of its objects.
    pub fn path(&self, kind: Kind, name: &str) -> String {
        format!("{}/{name}", kind.path(Some(&self.namespace)))
    }
}

/// All scenarios on one control plane.
#[derive(Clone)]
pub struct World {
    pub api: Api,
    scopes: Arc<Mutex<HashMap<String, Arc<Scope>>>>,
}

impl World {
    pub fn new(api: Api) -> Self {
        Self { api, scopes: Arc::default() }
    }

    /// Starts to collect the objects of a namespace, whose name must have no hyphen.
    pub fn add(&self, namespace: &str) -> Arc<Scope> {
        let (state, has_work) = (Mutex::default(), Notify::new());
        let scope = Arc::new(Scope { namespace: namespace.to_owned(), api: self.api.clone(), state, has_work });
        self.scopes.lock().insert(namespace.to_owned(), Arc::clone(&scope));
        scope
    }

    pub fn scope(&self, namespace: &str) -> Option<Arc<Scope>> {
        self.scopes.lock().get(namespace).cloned()
    }

    /// The longest time for which a scenario has now been waiting for its facts.
    pub fn longest_wait(&self) -> Duration {
        let earliest = self.scopes.lock().values().filter_map(|scope| scope.state.lock().waiting_since).min();
        earliest.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns the future that feeds the scopes with all changes from now on. That ends only with an error.
    pub async fn watch(&self) -> Result<impl Future<Output = Result<Vec<()>>>> {
        let mut watches = Vec::new();
        for kind in Kind::all() {
            let observe =
                move |object, is_deletion| self.observe(Change { kind, object: Arc::new(object), is_deletion });
            watches.push(self.api.watch(kind, self.api.revision(kind).await?, observe));
        }
        Ok(futures::future::try_join_all(watches))
    }

    fn observe(&self, change: Change) {
        let object = &change.object;
        let namespace = match object.text("/metadata/namespace") {
            "" => object.name().split('-').next().unwrap_or_default(),
            namespace => namespace,
        };
        let Some(scope) = self.scope(namespace) else { return };
        let mut state = scope.state.lock();
        state.last_activity = Some(Instant::now());
        let before = state.objects.apply(&change);
        if change.kind == Kind::Pod {
            if before.is_some_and(|before| before.node() != object.node()) {
                let step = state.step;
                state.bound_in.entry(object.name().to_owned()).or_insert(step);
            }
            scope.has_work.notify_one();
        }
        if state.changes.len() <= MAX_CHANGES {
            state.changes.push(change);
        }
    }
}
