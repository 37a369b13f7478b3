//! The controller of standby copies. It copies a claim's settings to its volume, places the copy, repeats the nodes'
//! assignments, and records what they report. [`crate::transfers`] makes use of the copies.

pub(crate) mod metric;
mod placement;
mod plan;
mod set;
mod settings;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use client::informer::Change;
use client::{Api, EventType, Objects, Recorder, WorkQueue, volumes};
use controller_manager::provisioner::{Context, REPEAT_EVENT};
use extension::Query;
use json::Value;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use kube::api::PostParams;
use parking_lot::Mutex;
use views::core::v1 as view;
use volume_api::Inventory;
use volume_api::operation::REMOVE;
use volume_api::standby::{ANNOTATION, INTERVAL_ANNOTATION, PARAMETER, Place, STATE_ANNOTATION, State};
use volume_api::transfer::Transfer;
use volume_transfer::objects;
use volume_transfer::standby::ask;

use crate::deleted::{kubelet, plan::claim_name, plan::is_bound_to};
use crate::plan::{is_on, is_ready};
use crate::{NAME, WORKERS};

/// How often the nodes are asked, and how often while something is about to change.
const POLL: Duration = Duration::from_secs(10);
const FAST_POLL: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a namespace's Pods are remembered, and how often a node is asked whether it still has former data.
const REFRESH: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Key {
    Volume(String),
    /// A copy of a volume that was deleted.
    Copy {
        node: String,
        set: String,
    },
    /// The data that a volume's former nodes have set aside.
    Former(String),
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Volume(name) => write!(f, "the standby of volume {name}"),
            Self::Copy { node, set } => write!(f, "standby copy {set} on node {node}"),
            Self::Former(name) => write!(f, "the former data of volume {name}"),
        }
    }
}

struct ListedPods {
    time: Instant,
    pods: Arc<[Value]>,
}

struct Controller {
    context: Arc<Context>,
    api: Objects,
    recorder: Recorder,
    queue: WorkQueue<Key>,
    /// The names of the volumes that have a standby's annotations.
    known: Arc<Mutex<BTreeSet<String>>>,
    /// The Pods that have a claim, by namespace.
    pods: Mutex<HashMap<String, ListedPods>>,
    verdicts: Mutex<placement::Verdicts>,
}

impl Drop for Controller {
    fn drop(&mut self) {
        metric::clear();
    }
}

pub(crate) fn state_of(volume: &PersistentVolume) -> Option<State> {
    serde_json::from_str(volume.annotations().get(STATE_ANNOTATION)?).ok()
}

/// The inner error stands for a damaged annotation.
pub(crate) fn transfer_of(volume: &PersistentVolume) -> Option<Result<Transfer, String>> {
    Some(Transfer::parse(volume.annotations().get(api::local_path::TRANSFER)?, &volume.name_any()))
}

/// Whether a transfer holds the volume or uses its standby copy, which must then stay as it is.
fn is_in_transfer(volume: &PersistentVolume) -> bool {
    let has_standby = |it: &Transfer| it.location.is_held() || it.set().is_some_and(|set| set != it.id);
    transfer_of(volume).is_some_and(|transfer| transfer.as_ref().map_or(true, has_standby))
}

fn is_concerned(volume: &PersistentVolume) -> bool {
    volumes::is_local_path(volume)
        && [ANNOTATION, STATE_ANNOTATION].iter().any(|key| volume.annotations().contains_key(*key))
}

pub(crate) fn to_json(object: &impl serde::Serialize) -> Result<Value> {
    Ok(json::from_str(&json::to_string(object)?)?)
}

/// Starts the controller for the present term. It does nothing until a claim asks for a standby.
pub(crate) fn start(context: &Arc<Context>) {
    let (queue, known) = (context.queue(), Arc::default());
    watch(context, &queue, &known);
    controller_manager::provisioner::publish_metrics(metric::render);
    let controller = Arc::new(Controller {
        context: Arc::clone(context),
        api: Objects::new(context.client(NAME)).with_timeout(NODE_TIMEOUT),
        recorder: context.recorder(NAME),
        queue: queue.clone(),
        known,
        pods: Mutex::default(),
        verdicts: Mutex::default(),
    });
    let synced = Arc::clone(context);
    let ready = async move {
        synced.claims.synced().await;
        synced.volumes.synced().await;
        synced.storage_classes.synced().await;
        synced.nodes.synced().await;
    };
    context.spawn("volume-standby-controller", queue, WORKERS, ready, move |key| {
        let controller = Arc::clone(&controller);
        Box::pin(async move {
            let outcome = match &key {
                Key::Volume(name) => controller.sync(name).await,
                Key::Copy { node, set } => {
                    controller.remove_for_good(Place { node: node.clone(), set: set.clone() }).await
                }
                Key::Former(name) => controller.forget_former(name).await,
            };
            // The informer is behind.
            if outcome.as_ref().is_err_and(|error| client::error::has_code(&**error, 409)) {
                controller.queue.add_after(key, FAST_POLL);
                return Ok(());
            }
            outcome
        })
    });
}

fn watch(context: &Context, queue: &WorkQueue<Key>, known: &Arc<Mutex<BTreeSet<String>>>) {
    let (changed, names) = (queue.clone(), Arc::clone(known));
    context.volumes.on_change(move |change| {
        let (volume, name) = (change.object(), change.object().name_any());
        if !is_concerned(volume) || matches!(change, Change::Deleted(_)) {
            names.lock().remove(&name);
            metric::forget(&name);
        } else {
            names.lock().insert(name.clone());
        }
        if let (Change::Deleted(_), Some(State { place, earlier, obsolete, .. })) = (change, state_of(volume)) {
            let places = place.into_iter().chain(earlier).chain(obsolete);
            places.for_each(|Place { node, set }| changed.add(Key::Copy { node, set }));
        } else if volumes::is_local_path(volume) {
            changed.add(Key::Volume(name));
        }
    });
    let changed = queue.clone();
    let add = move |claim: &PersistentVolumeClaim| {
        if volumes::is_bound(claim) {
            changed.add(Key::Volume(volumes::volume_name(claim).to_owned()));
        }
    };
    let (of_claim, claims) = (add.clone(), context.claims.clone());
    context.claims.on_change(move |change| of_claim(change.object()));
    context.storage_classes.on_change(move |change| {
        if change.object().parameters.as_ref().is_some_and(|all| all.contains_key(PARAMETER)) {
            let name = change.object().name_any();
            claims.filter(|claim| volumes::class_of_claim(claim) == name).iter().for_each(|claim| add(claim));
        }
    });
}

impl Controller {
    fn claim_of(&self, volume: &PersistentVolume) -> Option<Arc<PersistentVolumeClaim>> {
        let (namespace, name) = claim_name(volume);
        self.context.claims.get(namespace, name).filter(|claim| is_bound_to(volume, claim))
    }

    fn volumes(&self) -> Vec<Arc<PersistentVolume>> {
        self.known.lock().clone().iter().filter_map(|name| self.context.volumes.get("", name)).collect()
    }

    async fn sync(&self, name: &str) -> Result<()> {
        let Some(volume) = self.context.volumes.get("", name) else { return Ok(()) };
        let (claim, key) = (self.claim_of(&volume), Key::Volume(name.to_owned()));
        let mut fresh = (*volume).clone();
        let class =
            claim.as_ref().and_then(|claim| self.context.storage_classes.get("", &volumes::class_of_claim(claim)));
        match claim.as_ref().map(|claim| (claim, settings::of(claim, class.as_deref()))) {
            Some((claim, _)) if !volumes::is_local_path(&volume) => {
                if [ANNOTATION, INTERVAL_ANNOTATION].iter().any(|key| claim.annotations().contains_key(*key)) {
                    self.warn(claim, "only local-path volumes can have a standby copy");
                }
                return Ok(());
            }
            // A typing error must not remove the copy, and neither must the deletion of the class that asked for it.
            Some((claim, Err(why))) => {
                self.warn(claim, &why);
                self.queue.add_after(key.clone(), REPEAT_EVENT);
            }
            Some((claim, Ok(None))) if class.is_none() && !claim.annotations().contains_key(ANNOTATION) => {}
            Some((_, Ok(settings))) => settings::record(settings, fresh.annotations_mut()),
            // Until then the claims' informer may be behind.
            None if volume.status.as_ref().is_some_and(|it| it.phase.as_deref() == Some("Bound")) => {}
            // The claim may come back, and the copy may be all that is left of its data.
            None if !self.home_of(&volume).is_some_and(|home| is_ready(&home)) => {}
            None => settings::record(None, fresh.annotations_mut()),
        }
        if fresh.annotations() != volume.annotations() {
            return self.write(&fresh).await.map(drop);
        } else if !is_concerned(&volume) {
            return Ok(());
        }
        let json = to_json(&*volume)?;
        if state_of(&volume).is_some_and(|state| !state.former.is_empty()) {
            self.queue.add_after(Key::Former(name.to_owned()), REFRESH);
        }
        // This comes first, so that the back-off of errors cannot delay the nodes' assignments.
        self.queue.add_after(key, POLL);
        if is_in_transfer(&volume) {
            Ok(())
        } else if volume.annotations().contains_key(ANNOTATION) {
            Box::pin(self.sync_set(&json)).await
        } else {
            self.turn_off(&volume).await
        }
    }

    async fn turn_off(&self, volume: &PersistentVolume) -> Result<()> {
        metric::forget(&volume.name_any());
        let mut state = state_of(volume).unwrap_or_default();
        plan::relocate(&mut state, None, false);
        state.obsolete.append(&mut state.earlier);
        (state.problem, state.obstacle) = (None, None);
        // No failover may count on the lease once the fence is lifted.
        let volume = self.write_state(volume, &state).await?;
        self.remove_obsolete(&volume, &mut state, &[volume.name_any()]).await;
        self.write_state(&volume, &state).await.map(drop)
    }

    /// Removes the obsolete copies that can be reached. `members` are the volumes that no longer count as their users.
    async fn remove_obsolete(&self, volume: &PersistentVolume, state: &mut State, members: &[String]) {
        for place in std::mem::take(&mut state.obsolete) {
            if self.remove(&place, self.home_of(volume), members).await.is_err() {
                state.obsolete.push(place);
            }
        }
    }

    fn home_of(&self, volume: &PersistentVolume) -> Option<Arc<Node>> {
        self.context.nodes.filter(|node| is_on(volume, node)).pop()
    }

    /// `home` is told first, because it would stop its Pods if the copy's node no longer renewed its lease.
    async fn remove(&self, place: &Place, home: Option<Arc<Node>>, members: &[String]) -> Result<()> {
        let others = self.volumes().into_iter().filter(|volume| !members.contains(&volume.name_any()));
        let is_used = others.filter(|volume| volume.annotations().contains_key(ANNOTATION)).any(|volume| {
            match state_of(&volume) {
                Some(state) => state.place.iter().chain(&state.earlier).any(|other| other.set == place.set),
                // A state that does not parse may still name the set.
                None => volume.annotations().get(STATE_ANNOTATION).is_some_and(|text| text.contains(&place.set)),
            }
        });
        if is_used {
            return Ok(());
        }
        for node in [home, self.context.nodes.get("", &place.node)].into_iter().flatten() {
            anyhow::ensure!(is_ready(&node), "node {} is not Ready", node.name_any());
            ask(&self.api, &node.name_any(), REMOVE, &Query::default().with("set", &place.set)).await?;
        }
        Ok(())
    }

    /// If the term ends first, `cox volume list` shows the copy as a leftover.
    async fn remove_for_good(&self, place: Place) -> Result<()> {
        if self.remove(&place, None, &[]).await.is_err() {
            self.queue.add_after(Key::Copy { node: place.node, set: place.set }, POLL);
        }
        Ok(())
    }

    /// Stops reporting former data that has been deleted, or whose node has.
    async fn forget_former(&self, name: &str) -> Result<()> {
        let Some(volume) = self.context.volumes.get("", name) else { return Ok(()) };
        let mut state = state_of(&volume).unwrap_or_default();
        for former in std::mem::take(&mut state.former) {
            let Some(node) = self.context.nodes.get("", &former.node) else { continue };
            if is_ready(&node) && !former.path.is_empty() {
                let listed = kubelet::ask(self.api.client(), http::Method::PUT, &former.node, "unused/list").await;
                let lacks = |it: Inventory| !it.paths.iter().any(|path| former.path.ends_with(&format!("/{path}")));
                if listed.ok().flatten().is_some_and(lacks) {
                    continue;
                }
            }
            state.former.push(former);
        }
        self.write_state(&volume, &state).await.map(drop)
    }

    /// The Pods of a namespace that have a claim, no older than `age`.
    async fn pods(&self, namespace: &str, age: Duration) -> Result<Arc<[Value]>> {
        self.pods.lock().retain(|_, listed| listed.time.elapsed() < REFRESH);
        if let Some(ListedPods { pods, .. }) =
            self.pods.lock().get(namespace).filter(|listed| listed.time.elapsed() < age)
        {
            return Ok(Arc::clone(pods));
        }
        let path = format!("/api/v1/namespaces/{}/pods", util::percent::encode(namespace));
        let mut pods = self.api.list(&path).await.with_context(|| format!("list the Pods of namespace {namespace}"))?;
        pods.retain(|pod| !view::Pod::of(pod).is_finished() && objects::claims(view::Pod::of(pod)).next().is_some());
        let pods: Arc<[Value]> = pods.into();
        self.pods.lock().insert(namespace.to_owned(), ListedPods { time: Instant::now(), pods: Arc::clone(&pods) });
        Ok(pods)
    }

    /// Fails with a conflict if the volume has changed since it was read, as when a failover has begun.
    async fn write_state(&self, volume: &PersistentVolume, state: &State) -> Result<PersistentVolume> {
        if volume.annotations().contains_key(STATE_ANNOTATION) && state_of(volume).is_none() {
            // It may be the only record of where the copy is.
            let why = format!(
                "the annotation {STATE_ANNOTATION} of volume {} is not valid; repair it, or remove it for a new copy",
                volume.name_any()
            );
            self.claim_of(volume).inspect(|claim| self.warn(claim, &why));
            anyhow::bail!(why);
        }
        let mut fresh = volume.clone();
        if *state == State::default() && !volume.annotations().contains_key(ANNOTATION) {
            fresh.annotations_mut().remove(STATE_ANNOTATION);
        } else if state_of(volume).as_ref() != Some(state) {
            fresh.annotations_mut().insert(STATE_ANNOTATION.to_owned(), serde_json::to_string(state)?);
        }
        if fresh.annotations() == volume.annotations() { Ok(fresh) } else { self.write(&fresh).await }
    }

    async fn write(&self, volume: &PersistentVolume) -> Result<PersistentVolume> {
        let (api, name) = (Api::<PersistentVolume>::all(self.api.client().clone()), volume.name_any());
        api.replace(&name, &PostParams::default(), volume).await.with_context(|| format!("update volume {name}"))
    }

    fn warn(&self, claim: &PersistentVolumeClaim, why: &str) {
        self.recorder.about(claim, EventType::Warning, "StandbyFailed", why);
    }
}
