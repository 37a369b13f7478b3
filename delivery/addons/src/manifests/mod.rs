//! Applies the manifests in `DATA/manifests` and keeps them applied. Each server does so for its own folder.

mod inventory;
mod plan;
mod schedule;
mod sources;
mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result};
use apiserver_auth::UserInfo;
use apply::{Cluster, Resource};
use client::error::has_code;
use client::parts::Parts;
use client::{Driver, WorkQueue};
use datadir::layout::Layout;
use json::Value;
use kube::Client;
use tokio::time::Instant;

use self::inventory::{Entry, Inventory};
use self::plan::{Decision, Key, Object, Origin};
use self::schedule::Schedule;
use self::sources::{Source, Sources};
use self::watches::{Change, Watches};
use crate::Addon;
use crate::folder::{POLL_PERIOD, may_exist};
use crate::report::{Reporter, crashes};

const USER: &str = "system:cox-manifests";
const FIELD_MANAGER: &str = "cox-manifests";
/// Attempts at once for an object that changes between the read and the apply.
const CONFLICT_ATTEMPTS: usize = 5;
/// Lets a burst of changes share one reconcile.
const MIN_PAUSE: Duration = Duration::from_millis(50);

/// Starts following the folder of the server named `node`.
pub fn start(layout: &Layout, node: &str, server: &apiserver::Server, parts: &mut Parts) {
    // Manifests may grant any permission, and the folder is as private as the administrator's kubeconfig.
    let client = client::in_process(server.in_process(UserInfo::new(USER, &["system:masters"])), "default");
    let (layout, node) = (layout.clone(), node.to_owned());
    parts.keep("manifests", move |stop| {
        let run = run(layout.clone(), node.clone(), client.clone());
        async move { stop.run_until_cancelled(run).await.unwrap_or(Ok(())) }
    });
}

async fn run(layout: Layout, node: String, client: Client) -> Result<()> {
    let mut sources = read(Sources::new(Addon::Manifests.dir(&layout), &node)).await?;
    let record = layout.dir().join("run/manifests-applied.json");
    let mut reporter = Reporter::new(&layout, Addon::Manifests, &node, client.clone());
    let inventory = match Inventory::load(record, |file| may_exist(&sources.files, file)) {
        Ok(inventory) => inventory,
        // Without it, Jobs that have expired would run again. `Parts` restarts the component with back-off.
        Err(error) => return reporter.conclude(vec![format!("manifests/ is not applied: {error}")]),
    };
    let (watches, mut changes) = Watches::new(client.clone());
    let mut applier = Applier {
        cluster: Cluster::new(client, FIELD_MANAGER),
        watches,
        inventory,
        reporter,
        objects: BTreeMap::new(),
        removals: BTreeMap::new(),
    };
    // One key for the folder, because its objects are applied in order. Each object's schedule queues its retries.
    let (driver, key) = (Driver::new("addon_manifests", WorkQueue::new()).without_retry(), Addon::Manifests.name());
    loop {
        applier.set_sources(&sources);
        driver.queue().add(key);
        loop {
            tokio::select! {
                biased;
                () = sources.folder.changed() => break,
                Some(turn) = driver.next() => {
                    if crashes(turn, applier.reconcile(&sources)).await {
                        applier.reporter.crashed();
                        // The state may be inconsistent. `Parts` restarts the component with back-off.
                        anyhow::bail!("applying the manifests crashed");
                    }
                }
                Some(change) = changes.recv() => applier.note(&change),
            }
            if let Some(due) = applier.next_due() {
                driver.queue().add_after(key, due.saturating_duration_since(Instant::now()).max(MIN_PAUSE));
            }
        }
        sources = read(sources).await?;
    }
}

async fn read(mut sources: Sources) -> Result<Sources> {
    let read = move || {
        sources.read();
        sources
    };
    task::spawn_blocking(read).await.context("read the manifests")
}

/// The progress of applying or deleting one object.
#[derive(Default)]
struct State {
    schedule: Schedule,
    /// The version of the manifest that this state is about.
    origin: Option<Origin>,
    resource: Option<Resource>,
    /// The `resourceVersion` at the last check, to tell the echo of an apply from another client's write.
    version: Option<String>,
    problem: Option<String>,
}

impl State {
    fn new(origin: Option<Origin>) -> Self {
        Self { schedule: Schedule::due_at(Instant::now()), origin, ..Self::default() }
    }

    fn fail(&mut self, problem: String) {
        self.schedule.failed(Instant::now());
        self.problem = self.schedule.is_failure_persistent().then_some(problem);
    }
}

/// The result of applying one object.
enum Outcome {
    Unchanged,
    /// The manifest was new or had changed.
    Applied,
    /// Another client had changed or deleted the object.
    Repaired,
    /// Another server's version stays.
    Yielded(Origin),
}

struct Applier {
    cluster: Cluster,
    watches: Watches,
    inventory: Inventory,
    reporter: Reporter,
    /// The objects of the files.
    objects: BTreeMap<Key, State>,
    /// Objects that were removed from their files and could not be deleted yet.
    removals: BTreeMap<Key, State>,
}

impl Applier {
    fn set_sources(&mut self, sources: &Sources) {
        let now = Instant::now();
        self.inventory.note_files(|file| may_exist(&sources.files, file), now);
        let mut previous = std::mem::take(&mut self.objects);
        for (key, object) in sources.objects() {
            let mut state = previous.remove(key).unwrap_or_default();
            if state.origin.as_ref() != Some(&object.origin) {
                state = State { resource: state.resource, ..State::new(Some(object.origin.clone())) };
            } else if state.schedule.is_failing() {
                // The change may have brought its namespace or its kind.
                state.schedule.due = Some(now);
            }
            self.objects.insert(key.clone(), state);
        }
    }

    fn next_due(&self) -> Option<Instant> {
        let save = (self.inventory.is_dirty() || self.reporter.is_dirty()).then(|| Instant::now() + POLL_PERIOD);
        self.objects.values().chain(self.removals.values()).filter_map(|state| state.schedule.due).chain(save).min()
    }

    fn note(&mut self, change: &Change) {
        let now = Instant::now();
        for (own, state) in &mut self.objects {
            let is_affected = match change {
                Change::Listed(api) => own.group == api.group && own.kind == api.kind,
                Change::Object { key, is_namespaced, version } => {
                    own.is_same(key, *is_namespaced) && (version.is_none() || *version != state.version)
                }
            };
            if is_affected {
                state.schedule.changed(now);
            }
        }
    }

    /// Applies the objects that are due, deletes those that their files have lost, and reports the result.
    async fn reconcile(&mut self, sources: &Sources) -> Result<()> {
        let now = Instant::now();
        let mut due: Vec<&Object> = sources.objects().into_values().collect();
        due.retain(|object| self.objects.get(&object.key).is_some_and(|state| state.schedule.is_due(now)));
        due.sort_by_key(|object| object.key.rank());
        self.cluster.forget_kinds();
        let mut changed_files = BTreeSet::new();
        for object in due {
            if self.reconcile_object(object).await {
                changed_files.insert(&object.origin.file);
            }
        }
        for file in changed_files {
            self.reporter.done("ManifestApplied", format!("Applied changes from manifests/{file}"));
        }
        self.prune(sources).await;
        let resources: Vec<_> = self.objects.values().filter_map(|state| state.resource.as_ref()).collect();
        self.watches.watch_only(&resources);

        let mut problems = sources.problems();
        problems.extend(self.objects.values().chain(self.removals.values()).filter_map(|state| state.problem.clone()));
        problems.extend(self.inventory.save().err().map(|error| client::error::message(&*error)));
        self.reporter.conclude(problems)?;
        let is_retrying = self.objects.values().chain(self.removals.values()).any(|state| state.schedule.is_failing());
        anyhow::ensure!(!is_retrying, "an object could not be applied or deleted yet");
        Ok(())
    }

    /// Returns whether a new version of the manifest reached the cluster.
    async fn reconcile_object(&mut self, object: &Object) -> bool {
        let Object { key, origin: Origin { file, .. }, .. } = object;
        let mut state = self.objects.remove(key).unwrap_or_default();
        let mut result = self.apply(object, &mut state).await;
        for _ in 1..CONFLICT_ATTEMPTS {
            if result.as_ref().is_err_and(|error| has_code(&**error, 409)) {
                result = self.apply(object, &mut state).await;
            }
        }
        if result.is_ok() {
            state.schedule.succeeded(Instant::now());
            state.problem = None;
            self.inventory.insert(object);
        }
        match &result {
            Ok(Outcome::Unchanged | Outcome::Applied) => {}
            Ok(Outcome::Repaired) => {
                state.schedule.repaired(Instant::now());
                let message = format!("Restored {key} from manifests/{file}; another client had changed or deleted it");
                self.reporter.done("ManifestRestored", message);
            }
            Ok(Outcome::Yielded(Origin { server, file: newer, .. })) => {
                state.problem = Some(format!(
                    "manifests/{file}: {key}: server {server} applied a different version from its newer {newer}; \
                     copy that file here, or touch this one to apply it instead"
                ));
            }
            Err(error) => state.fail(format!("manifests/{file}: {key}: {}", client::error::message(&**error))),
        }
        self.objects.insert(key.clone(), state);
        matches!(result, Ok(Outcome::Applied))
    }

    async fn apply(&mut self, object: &Object, state: &mut State) -> Result<Outcome> {
        let key = &object.key;
        state.resource = self.cluster.resource(key, &object.version).await?;
        let resource = state.resource.as_ref().with_context(|| {
            let api_version = api::meta::api_version(&key.group, &object.version);
            format!("the cluster has no such kind in {api_version}; check apiVersion, or add its CRD")
        })?;
        let version_of = |object: &Value| views::Object::of(object).metadata().resource_version().to_owned();
        let live = self.cluster.get(resource, key).await?;
        state.version = live.as_ref().map(version_of);
        let was_applied = self.inventory.has(object);
        if live.is_none() && was_applied && object.expires() {
            return Ok(Outcome::Unchanged);
        }
        let live_origin = live.as_ref().and_then(Origin::of);
        let origin = match plan::decide(&object.origin, live_origin.as_ref()) {
            Decision::Apply(origin) => origin,
            Decision::Yield(winner) => return Ok(Outcome::Yielded(winner.clone())),
        };
        let request = object.request(origin, live.as_ref())?;
        let stored = self.cluster.apply(resource, key, &request).await?;
        let before = state.version.replace(version_of(&stored));
        Ok(if state.version == before {
            Outcome::Unchanged
        } else if was_applied && live_origin.as_ref().is_none_or(|live| live == origin) {
            Outcome::Repaired
        } else {
            Outcome::Applied
        })
    }

    /// Deletes the objects that were removed from a file, once the rest of that file is applied.
    async fn prune(&mut self, sources: &Sources) {
        let is_applied =
            |object: &Object| self.objects.get(&object.key).is_some_and(|state| !state.schedule.is_failing());
        let is_complete = sources.is_complete();
        let is_removed = |entry: &&Entry| {
            let Some(Source::Parsed(objects)) = sources.files.get(&entry.file) else { return false };
            is_complete && !self.objects.contains_key(&entry.key) && objects.iter().all(is_applied)
        };
        let removed: Vec<Entry> = self.inventory.entries().filter(is_removed).cloned().collect();
        let mut previous = std::mem::take(&mut self.removals);
        for entry in removed {
            let mut state = previous.remove(&entry.key).unwrap_or_else(|| State::new(None));
            if state.schedule.is_due(Instant::now()) {
                let Err(error) = self.delete(&entry, &sources.server).await else {
                    self.inventory.remove(&entry.key);
                    continue;
                };
                let error = client::error::message(&*error);
                state.fail(format!("manifests/{}: cannot delete the removed {}: {error}", entry.file, entry.key));
            }
            self.removals.insert(entry.key, state);
        }
    }

    async fn delete(&mut self, Entry { key, version, file, .. }: &Entry, server: &str) -> Result<()> {
        let Some(resource) = self.cluster.resource(key, version).await? else { return Ok(()) };
        // A cluster-scoped object stays the same when its manifest gains or loses a namespace.
        if self.objects.keys().any(|other| other.is_same(key, resource.is_namespaced)) {
            return Ok(());
        }
        let Some(live) = self.cluster.get(&resource, key).await? else { return Ok(()) };
        // Without an origin it is somebody else's object of the same name.
        let Some(Origin { server: owner, file: owner_file, .. }) = Origin::of(&live) else { return Ok(()) };
        if owner != server {
            let message = format!(
                "Kept {key}, which was removed from manifests/{file}; \
                 server {owner} applied it from its {owner_file}"
            );
            self.reporter.done("ManifestObjectKept", message);
        } else if key.holds_data() {
            let message = format!("Kept {key}, which was removed from manifests/{file}; delete it with kubectl");
            self.reporter.done("ManifestObjectKept", message);
        } else {
            self.cluster.delete(&resource, key, &live).await?;
            self.reporter
                .done("ManifestObjectDeleted", format!("Deleted {key}, which was removed from manifests/{file}"));
        }
        Ok(())
    }
}
