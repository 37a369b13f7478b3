//! A current copy of the cluster's objects, and whether the cluster is reachable.

use std::time::Duration;

use client::objects::{Body, Method};
use diagnose::{Observations, World};
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Dashboard;
use crate::error::Error;

const RETRY: Duration = Duration::from_secs(2);
/// Kinds that could not be listed are tried again this often.
const RELIST: Duration = Duration::from_secs(120);
const MANY_PODS: usize = 1000;
const WATCH_DELAY: Duration = Duration::from_secs(1);
const OBSERVE_INTERVAL: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Status {
    /// The objects have been listed.
    pub is_loaded: bool,
    /// The only namespace that is shown, if not all are.
    pub namespace: Option<String>,
    /// What could not be listed.
    pub notes: Vec<String>,
    /// Why the cluster cannot be used at the moment.
    pub error: Option<String>,
    pub version: String,
}

#[derive(Default)]
pub struct Live {
    world: Mutex<World>,
    /// The latest ones, for the world that a new list makes.
    observations: Mutex<Observations>,
    /// Its receivers also wake when the objects change.
    pub status: watch::Sender<Status>,
}

impl Live {
    /// The objects as they are now. The copy shares them.
    pub fn world(&self) -> World {
        self.world.lock().clone()
    }

    fn update(&self, change: impl FnOnce(&mut Status)) {
        self.status.send_if_modified(|status| {
            let before = status.clone();
            change(status);
            *status != before
        });
    }
}

/// Lists and watches the objects. Never returns.
pub async fn follow(dashboard: &Dashboard) {
    let (live, own) = (&dashboard.live, dashboard.config.connection.namespace.as_str());
    let namespace = dashboard.config.is_one_namespace.then_some(own);
    loop {
        let mut snapshot = match diagnose_fetch::snapshot(dashboard.client(), namespace, own).await {
            Ok(snapshot) => snapshot,
            Err(error) => {
                live.update(|status| status.error = Some(Error::from(error).message));
                sleep(RETRY).await;
                continue;
            }
        };
        let mut changes = diagnose_fetch::watch(dashboard.client(), &snapshot.world);
        let is_complete = snapshot.notes.is_empty();
        // A list that overlaps a restart of the API server can miss kinds that the user may read.
        let has_lost_kinds = diagnose::SOURCES.iter().any(|source| {
            snapshot.world.listed(source.kind).is_empty() && !live.world.lock().listed(source.kind).is_empty()
        });
        let relist = if has_lost_kinds { RETRY } else { RELIST };
        snapshot.world.observe(live.observations.lock().clone());
        *live.world.lock() = snapshot.world;
        live.status.send_modify(|status| {
            (status.is_loaded, status.error) = (true, None);
            (status.namespace, status.notes) = (snapshot.namespace, snapshot.notes);
        });
        let apply = async {
            // Each watch lists its kind again, which would compete with the first page.
            if live.world.lock().list("Pod", None).nth(MANY_PODS).is_some() {
                sleep(WATCH_DELAY).await;
            }
            while let Some(change) = changes.next().await {
                live.world.lock().apply(change);
                live.status.send_modify(|_| {});
            }
            // The user may list nothing, so there was nothing to watch.
            sleep(RELIST).await;
        };
        tokio::select! {
            () = apply => {}
            () = sleep(relist), if !is_complete => {}
        }
    }
}

/// Adds what only nodes see, such as an Ingress's errors, to the objects' health. Never returns.
pub async fn observe(dashboard: &Dashboard) {
    let live = &dashboard.live;
    let mut status = live.status.subscribe();
    drop(status.wait_for(|status| status.is_loaded).await);
    loop {
        let namespace = status.borrow().namespace.clone();
        let observations = diagnose_fetch::observe(dashboard.client(), namespace.as_deref(), crate::now()).await;
        live.world.lock().observe(observations.clone());
        *live.observations.lock() = observations;
        live.status.send_modify(|_| {});
        sleep(OBSERVE_INTERVAL).await;
    }
}

views::view! {
    /// The response of `/version`.
    struct VersionInfo<'a> {
        git_version: &'a str = "gitVersion",
    }
}

/// Watches retry silently, so this tells the page when its data may be stale. Never returns.
pub async fn probe(dashboard: &Dashboard) {
    loop {
        let request = dashboard.objects().with_timeout(PROBE_TIMEOUT).bytes(Method::GET, "/version", Body::Empty);
        let response = request.await.map_err(Error::from);
        dashboard.live.update(|status| match response {
            Ok(body) => {
                let version: json::Value = json::from_slice(&body).unwrap_or_default();
                VersionInfo::of(&version).git_version().clone_into(&mut status.version);
                status.error.take_if(|_| status.is_loaded);
            }
            // A refusal shows that the server is there.
            Err(error) if error.status.is_client_error() => drop(status.error.take_if(|_| status.is_loaded)),
            Err(error) => status.error = Some(error.message),
        });
        sleep(PROBE_INTERVAL).await;
    }
}
