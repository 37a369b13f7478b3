//! Performs moves, handovers, failovers and restores: it runs a [`Machine`] for each volume that needs one.
//!
//! Every server does this, because an election would take as long as a failover may. While no volume has a transfer or
//! a standby, it only waits on one watch.

mod calls;
mod check;
pub(crate) mod fit;
mod pods;
pub(crate) mod view;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use anyhow::Result;
use client::objects::{Objects, with_query};
use client::watch::{Config, Event};
use client::{Api, EventType, Informer, Recorder};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use json::Value;
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use views::core::v1::PersistentVolume;
use volume_api::transfer::{ANNOTATION, BEAT_SECONDS, Outcome, Transfer};
use volume_machine::{Action, Call, Health, Machine, Volume};
use volume_transfer::remote::Kubelets;
use volume_transfer::{objects, standby};

use self::view::Seen;

/// The identity under which servers act on volumes.
pub const USER: &str = "system:cox:volumes";
const VOLUMES: &str = "/api/v1/persistentvolumes";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The client for the kubelets is replaced long before its certificate expires.
const CLIENT_LIFETIME: Duration = Duration::from_hours(1);
const CHORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait after a read or a write has failed.
const RETRY: Duration = Duration::from_millis(500);

/// What the transfers need of their server.
pub struct Server {
    pub name: String,
    /// Has the identity [`USER`].
    pub client: kube::Client,
    /// Creates such a client that can also upgrade connections, which an in-process client cannot.
    pub connect: Box<dyn Fn() -> BoxFuture<'static, Result<kube::Client>> + Send + Sync>,
    /// Called at the points where tests kill the server. It may block.
    pub fault_point: fn(&'static str),
}

/// What the workers share. It exists while a volume has a transfer, a chore or a standby.
struct Shared {
    server: Arc<Server>,
    api: Objects,
    /// With the time when it was created.
    kubelets: tokio::sync::Mutex<Option<(Instant, kube::Client)>>,
    recorder: Recorder,
    nodes: Informer<Node>,
    /// Those volumes as the watch last reported them, by name.
    volumes: parking_lot::Mutex<BTreeMap<String, Value>>,
    /// Changes with the health or the cordon of a node.
    node_changes: watch::Receiver<()>,
    stop: CancellationToken,
}

/// A worker, which ends when this is dropped.
struct Running {
    changed: Arc<Notify>,
    _stop: DropGuard,
}

/// Runs until it is dropped.
pub async fn run(server: Arc<Server>) {
    let api = Objects::new(server.client.clone()).with_timeout(REQUEST_TIMEOUT);
    let mut events = Box::pin(api.watch(VOLUMES, Config::default()));
    let (sender, mut node_changes) = watch::channel(());
    let (mut active, mut workers) = (None::<(Arc<Shared>, DropGuard)>, BTreeMap::<String, Running>::new());
    loop {
        let event = tokio::select! {
            event = events.next() => event,
            _ = node_changes.changed() => Some(Event::InitDone),
        };
        let (name, stored) = match event {
            Some(Event::InitApply(it) | Event::Apply(it)) => (name_of(&it.value), Some(it.value).filter(is_concerned)),
            Some(Event::Delete(it)) => (name_of(&it.value), None),
            Some(Event::Init) => {
                active.iter().for_each(|(shared, _)| shared.volumes.lock().clear());
                continue;
            }
            Some(Event::InitDone | Event::Unread(_)) => (String::new(), None),
            None => return,
        };
        if stored.is_some() && active.is_none() {
            active = Some(Shared::start(&server, &api, &sender).await);
        }
        let Some((shared, _)) = &active else { continue };
        let mut volumes = shared.volumes.lock();
        let before = match stored {
            Some(stored) => volumes.insert(name.clone(), stored),
            None => volumes.remove(&name),
        };
        // A change of one member concerns the others.
        let transfers = before.iter().chain(volumes.get(&name)).flat_map(|it| Transfer::of(PersistentVolume::of(it)));
        let mut names: Vec<String> = transfers.flatten().flat_map(|it| it.plan.members).map(|it| it.volume).collect();
        if name.is_empty() {
            names.extend(volumes.keys().chain(workers.keys()).cloned());
        }
        for name in names.into_iter().chain([name]) {
            match volumes.get(&name).filter(|it| shared.needs_steps(PersistentVolume::of(it))) {
                Some(_) => {
                    workers.entry(name).or_insert_with_key(|name| Worker::spawn(shared, name)).changed.notify_one()
                }
                None => drop(workers.remove(&name)),
            }
        }
        let is_idle = volumes.is_empty();
        drop(volumes);
        active.take_if(|_| is_idle).inspect(|_| workers.clear());
    }
}

fn name_of(volume: &Value) -> String {
    PersistentVolume::of(volume).metadata().name().to_owned()
}

fn is_concerned(volume: &Value) -> bool {
    let volume = PersistentVolume::of(volume);
    objects::is_local_path(volume) && (has_work(volume) || standby::state_of(volume).is_some())
}

fn has_work(volume: PersistentVolume<'_>) -> bool {
    volume.metadata().annotations().contains_key(ANNOTATION) || !Outcome::of(volume).chores.is_empty()
}

impl Shared {
    async fn start(server: &Arc<Server>, api: &Objects, changes: &watch::Sender<()>) -> (Arc<Self>, DropGuard) {
        let (stop, client, sender) = (CancellationToken::new(), server.client.clone(), changes.clone());
        let (guard, nodes) =
            (stop.clone().drop_guard(), Informer::start(Api::all(client.clone()), Config::default(), stop.clone()));
        nodes.on_change(move |change| {
            use client::informer::Change;
            if !matches!(change, Change::Updated { old, new } if view::node(old, 0) == view::node(new, 0)) {
                sender.send_replace(());
            }
        });
        nodes.synced().await;
        let (server, api, recorder) = (Arc::clone(server), api.clone(), Recorder::new(client, crate::NAME, ""));
        let node_changes = changes.subscribe();
        (
            Arc::new(Self {
                server,
                api,
                kubelets: Default::default(),
                recorder,
                nodes,
                volumes: Default::default(),
                node_changes,
                stop,
            }),
            guard,
        )
    }

    /// False if the machine would be idle. A healthy standby then costs no request.
    fn needs_steps(&self, volume: PersistentVolume<'_>) -> bool {
        let state = standby::state_of(volume).unwrap_or_default();
        let is_healthy = |home: volume_machine::Node| home.health == Health::Ready && !home.is_cordoned;
        let is_home_healthy = || self.home_of(volume).is_some_and(|home| is_healthy(view::node(&home, 0)));
        has_work(volume)
            || state.former.iter().any(|former| former.path.is_empty())
            || state.place.is_some() && (state.disk_failed.is_some() || !is_home_healthy())
    }
}

/// Steps one volume.
struct Worker {
    shared: Arc<Shared>,
    name: String,
    changed: Arc<Notify>,
    /// Whether the last view could be read, and showed this server as the driver.
    is_driving: AtomicBool,
    /// What the next beat reports as [`Transfer::received`].
    received: AtomicU64,
    /// The write that leaves a volume without work ends its worker, which must still record its event.
    writing: tokio::sync::Mutex<()>,
    last_warning: parking_lot::Mutex<String>,
}

impl Worker {
    fn spawn(shared: &Arc<Shared>, name: &str) -> Running {
        let (changed, stop) = (Arc::new(Notify::new()), shared.stop.child_token());
        let worker = Self {
            shared: Arc::clone(shared),
            name: name.to_owned(),
            changed: Arc::clone(&changed),
            is_driving: AtomicBool::new(false),
            received: AtomicU64::new(0),
            writing: Default::default(),
            last_warning: Default::default(),
        };
        let stopped = stop.clone().cancelled_owned();
        let run: BoxFuture<'static, ()> = Box::pin(async move {
            tokio::select! {
                () = worker.step_forever() => {}
                () = worker.beat_forever() => {}
                _ = stopped.then(|()| worker.writing.lock()) => {}
            }
        });
        task::spawn(run);
        Running { changed, _stop: stop.drop_guard() }
    }

    async fn kubelets(&self) -> Result<Kubelets> {
        let mut known = self.shared.kubelets.lock().await;
        let fresh = match known.take().filter(|(created, _)| created.elapsed() < CLIENT_LIFETIME) {
            Some(fresh) => fresh,
            None => (Instant::now(), (self.shared.server.connect)().await?),
        };
        Ok(Kubelets(known.insert(fresh).1.clone()))
    }

    async fn step_forever(&self) {
        let (mut machine, started, mut reply) = (Machine::new(&self.shared.server.name), Instant::now(), None);
        let (mut node_changes, mut pod_changes) = (self.shared.node_changes.clone(), None);
        loop {
            node_changes.mark_unchanged();
            let seen = Box::pin(self.read()).await;
            let transfer = seen.as_ref().ok().and_then(|seen| seen.view.volume.transfer.as_ref());
            self.is_driving.store(transfer.is_some_and(|it| it.driver == self.shared.server.name), Relaxed);
            let Ok(seen) = seen.inspect_err(|error| self.warn(None, &client::error::message(&**error))) else {
                sleep(RETRY).await;
                continue;
            };
            let wait = match machine.step(&seen.view, reply.take(), started.elapsed()) {
                Action::Idle => Duration::from_secs(60),
                Action::Wait(wait) => wait,
                Action::Blocked(wait, why) => {
                    self.warn(Some(&seen), &format!("cannot switch to the standby copy: {why}"));
                    wait
                }
                Action::Write(volume) => match Box::pin(self.write(&seen, &volume)).await {
                    Err(error) if !client::error::has_code(&*error, 409) => {
                        self.warn(None, &client::error::message(&*error));
                        RETRY
                    }
                    _ => continue,
                },
                Action::Call(call) => {
                    reply = Box::pin(self.call_unless_deposed(&seen, &call)).await;
                    continue;
                }
            };
            // An eviction starts a handover, and the end of a Pod lets a transfer go on.
            let home = &seen.view.volume.node;
            let (_, pods) = pod_changes.take().filter(|(node, _)| node == home).unwrap_or_else(|| {
                let path = with_query(&seen.path_of("pods"), "fieldSelector", &format!("spec.nodeName={home}"));
                (home.clone(), Box::pin(self.shared.api.watch(&path, Config::default())))
            });
            let (_, pods) = pod_changes.insert((home.clone(), pods));
            let is_relevant = |event: &Event<client::objects::Watched>| {
                std::future::ready(match event {
                    Event::Apply(pod) | Event::Delete(pod) => {
                        seen.pods.iter().any(|it| it["metadata"]["uid"] == pod.value["metadata"]["uid"])
                    }
                    event => matches!(event, Event::InitDone),
                })
            };
            let mut pods = pods.filter(is_relevant);
            tokio::select! {
                () = sleep(wait) => {}
                () = self.changed.notified() => {}
                Ok(()) = node_changes.changed() => {}
                Some(_) = pods.next() => {}
            }
        }
    }

    /// `None` if the transfer was cancelled, or taken over, before the call has ended.
    async fn call_unless_deposed(&self, seen: &Seen, call: &Call) -> Option<Result<volume_machine::Reply, String>> {
        let is_chore = matches!(call, Call::Chore(_) | Call::SetAside { .. });
        let deposed = async {
            while seen.view.volume.transfer.is_some() {
                self.changed.notified().await;
                if matches!(self.own_transfer().await, Ok(None)) {
                    return;
                }
            }
            std::future::pending().await
        };
        let result = tokio::select! {
            result = self.call(seen, call) => result.map_err(|error| client::error::message(&*error)),
            () = deposed => return None,
            // The node goes on with a large directory by itself, and a failover must not wait for that.
            () = sleep(CHORE_TIMEOUT), if is_chore => Err("timeout".to_owned()),
        };
        if let Some(why) = result.as_ref().err().filter(|_| is_chore) {
            self.warn(None, &format!("cannot clean up after a transfer yet: {why}"));
        }
        Some(result)
    }

    /// The volume, if this server drives its transfer and nobody has cancelled that.
    async fn own_transfer(&self) -> Result<Option<Volume>> {
        let volume = self.shared.volume(&self.shared.api.get(&format!("{VOLUMES}/{}", self.name)).await?)?;
        let is_own =
            volume.transfer.as_ref().is_some_and(|it| it.driver == self.shared.server.name && !it.is_cancelled);
        Ok(is_own.then_some(volume))
    }

    /// Shows the other servers that this one is at work, and the user how far it is.
    async fn beat_forever(&self) {
        loop {
            sleep(Duration::from_secs(BEAT_SECONDS)).await;
            if self.is_driving.load(Relaxed)
                && let Ok(Some(before)) = self.own_transfer().await
            {
                let (mut after, received) = (before.clone(), self.received.load(Relaxed));
                after.transfer.iter_mut().for_each(|it| (it.beat, it.received) = (it.beat.wrapping_add(1), received));
                // The next one may succeed, and otherwise another server takes over.
                drop(self.shared.store(&before, &after).await);
            }
        }
    }

    /// Logs a problem when it changes, because a node can be down for days. With `seen` it also records an event.
    fn warn(&self, seen: Option<&Seen>, text: &str) {
        let text = text.replace("\nhint: ", "; ");
        if std::mem::replace(&mut *self.last_warning.lock(), text.clone()) != text {
            tracing::warn!(volume = self.name, "{text}");
            for volume in seen.iter().flat_map(|seen| &seen.mates) {
                self.record(volume, EventType::Warning, "StandbyFailed", text.clone());
            }
        }
    }

    fn record(&self, volume: &Value, kind: EventType, reason: &str, message: String) {
        let claim = PersistentVolume::of(volume).spec().claim_ref();
        let [api_version, kind_of_claim, namespace, name, uid] =
            ["v1", "PersistentVolumeClaim", claim.namespace(), claim.name(), claim.uid()].map(|it| Some(it.to_owned()));
        let about = ObjectReference { api_version, kind: kind_of_claim, namespace, name, uid, ..Default::default() };
        self.shared.recorder.record(about, kind, reason, message);
    }
}
