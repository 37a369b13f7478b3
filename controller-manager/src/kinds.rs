//! Every kind of objects that there is, and what is deleted of them. The garbage collector watches them all; others are
//! told here.

use std::sync::Arc;

use kube::discovery::ApiResource;
use parking_lot::RwLock;

/// A kind of objects.
#[derive(Debug)]
pub struct Resource {
    pub api: ApiResource,
    pub namespaced: bool,
}

/// What happened to kinds or their objects.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// Kinds came or went.
    Discovered,
    /// A kind was listed, at the start or after an interrupted watch, and has objects.
    Listed(&'a Resource),
    /// A kind was listed after an interrupted watch. Objects may have come and gone unseen.
    Interrupted(&'a Resource),
    /// An object was created or changed.
    Written(&'a Resource),
    /// An object is gone.
    Deleted { resource: &'a Resource, namespace: &'a str },
}

type Listener = Box<dyn Fn(Event<'_>) + Send + Sync>;

#[derive(Default)]
pub struct Kinds {
    all: RwLock<Vec<Arc<Resource>>>,
    listeners: RwLock<Vec<Listener>>,
}

impl Kinds {
    /// Calls `listener` for everything from now on. It notes keys and returns; it never waits.
    pub fn on_event(&self, listener: impl Fn(Event<'_>) + Send + Sync + 'static) {
        self.listeners.write().push(Box::new(listener));
    }

    pub fn tell(&self, event: Event<'_>) {
        self.listeners.read().iter().for_each(|listener| listener(event));
    }

    /// Takes over what discovery found.
    pub fn set(&self, all: Vec<Arc<Resource>>) {
        *self.all.write() = all;
        self.tell(Event::Discovered);
    }

    pub fn find(&self, wanted: impl Fn(&Resource) -> bool) -> Option<Arc<Resource>> {
        self.all.read().iter().find(|resource| wanted(resource)).cloned()
    }

    /// The kind of a group with this plural name, in the version that the server prefers.
    pub fn named(&self, group: &str, plural: &str) -> Option<Arc<Resource>> {
        self.find(|resource| resource.api.group == group && resource.api.plural == plural)
    }
}
