//! Checks and applies the objects of a plan.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{anyhow, bail};
use app::{Fault, Id};
use apply::{Cluster, Key, Resource};
use client::error::has_code;
use client::objects::{collection, optional, path};
use futures::{FutureExt as _, StreamExt as _};
use json::{Value, json};
use kube::Client;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use util::sort::Sort;
use views::apiextensions::v1::CustomResourceDefinition;
use views::apps::v1::{StatefulSet, StatefulSetSpec};
use views::autoscaling::v2::HorizontalPodAutoscaler;
use views::batch::v1::Job;
use views::rbac::v1::RoleBinding;

use crate::error::{self, Error, Result, UnknownKind};
use crate::plan::{Object, Plan, hash};
use crate::safeguards::Safeguard;
use crate::storage::{Entry, FIELD_MANAGER};
use crate::workload::{Workload, metadata};
use crate::write::{Effect, object_path, write};
use crate::{fields, progress, rules};

/// On a hook: identifies the run and phase that created it.
pub const RUN_ANNOTATION: &str = "delivery.coxswain.io/run";
const MAX_CONCURRENT: usize = 8;
const MAX_DROPPED: usize = 1000;
const RETENTION: &str = "persistentVolumeClaimRetentionPolicy";
/// For failures that pass, as while a kind or a webhook of the same release starts, or a leader is elected.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// For a drift check, and for a dry run, whose callers try again later.
const SHORT_RETRY_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_RETRY: Duration = Duration::from_millis(20);
const MAX_RETRY: Duration = Duration::from_secs(1);
/// The kinds that admission looks up for other objects.
const PREREQUISITES: [&str; 6] =
    ["Namespace", "ServiceAccount", "Role", "ClusterRole", "PriorityClass", "RuntimeClass"];

/// Why an object is applied.
#[derive(Clone, Copy)]
pub enum Mode<'a> {
    /// `previous` is the last good release.
    Deploy { previous: Option<&'a Plan> },
    /// Leaves Jobs alone, because an old migration must not run again.
    Rollback,
    /// Deletes nothing, and leaves Jobs alone too.
    Drift,
    /// The token identifies the run and the phase.
    Hook(&'a str),
}

/// The result of an apply.
pub struct Applied {
    /// `created`, `configured` or `recreated`. `None` if nothing changed.
    pub change: Option<&'static str>,
    /// `None` if the object was left out.
    pub stored: Option<Value>,
}

/// What a dry run found.
struct Checked {
    entry: Entry,
    is_new: bool,
    changes: bool,
}

/// The objects of one App in the cluster.
pub struct Objects<'a> {
    pub cluster: Cluster,
    /// The tokens of the safeguards that are left out, the least recently used first.
    pub dropped: Mutex<Vec<String>>,
    /// The titles of the Deployments that are held at one new replica, each with its run until its release begins.
    held: Mutex<BTreeMap<String, Option<String>>>,
    id: &'a Id,
    /// The longest wait for an object to be gone.
    timeout: Duration,
}

impl<'a> Objects<'a> {
    pub fn new(client: &Client, id: &'a Id, timeout: Duration) -> Self {
        let cluster = Cluster::new(client.clone(), FIELD_MANAGER);
        Self { cluster, dropped: Mutex::default(), held: Mutex::default(), id, timeout }
    }

    /// Makes every later apply hold the Deployment's rollout at one new replica, until [`Self::release`].
    pub fn hold(&self, deployment: &Object, run: &str) {
        self.held.lock().insert(deployment.title.clone(), Some(run.to_owned()));
    }

    pub fn is_held(&self, object: &Object) -> bool {
        self.held.lock().contains_key(&object.title)
    }

    /// Lets the Deployment's rollout go on. It still counts as held if the call is interrupted.
    pub async fn release(&self, plan: &Plan, deployment: &Object) -> Result<()> {
        self.held.lock().insert(deployment.title.clone(), None);
        self.apply(plan, deployment, Mode::Deploy { previous: None }).await?;
        self.held.lock().remove(&deployment.title);
        Ok(())
    }

    /// Forgets all holds. A Deployment in the cluster stays held until it is applied again.
    pub fn release_all(&self) {
        self.held.lock().clear();
    }

    pub fn is_dropped(&self, safeguard: Safeguard, object: &Object) -> bool {
        self.dropped.lock().contains(&safeguard.token(object))
    }

    /// Leaves a safeguard out of every later apply of this version of the object.
    pub fn drop_safeguard(&self, safeguard: Safeguard, object: &Object) {
        let (token, mut dropped) = (safeguard.token(object), self.dropped.lock());
        dropped.retain(|other| *other != token);
        dropped.push(token);
        let excess = dropped.len().saturating_sub(MAX_DROPPED);
        dropped.drain(..excess);
    }

    /// The object as it is in the cluster.
    pub async fn live(&self, key: &Key, version: &str) -> anyhow::Result<Option<(Resource, Value)>> {
        let Some(resource) = self.cluster.resource(key, version).await? else {
            return Ok(None);
        };
        Ok(self.cluster.get(&resource, key).await?.map(|live| (resource, live)))
    }

    /// Tries `objects` without changing anything, and returns their entries for the inventory. `may_adopt` says whether
    /// an existing object without an owner may be taken over.
    pub async fn check(
        &self,
        plan: &Plan,
        mut objects: Vec<&Object>,
        mode: Mode<'_>,
        may_adopt: &(dyn Fn(&Object) -> bool + Sync),
    ) -> Result<Vec<Entry>> {
        // What others may depend on is checked first.
        let stage = |it: &Object| it.key.rank() > 0 && !PREREQUISITES.contains(&&*it.key.kind);
        objects.order_by_key(|object| (stage(object), object.key.rank()));
        let mut checked: Vec<(&Object, Checked)> = Vec::new();
        for group in objects.chunk_by(|a, b| (stage(a), a.key.rank()) == (stage(b), b.key.rank())) {
            let mut checks = Vec::new();
            for &object in group {
                checks.push(self.check_retrying(plan, object, mode, may_adopt(object), &checked).boxed());
            }
            let results: Vec<Result<Checked>> = futures::stream::iter(checks).buffered(MAX_CONCURRENT).collect().await;
            for (object, result) in group.iter().zip(results) {
                checked.push((object, result?));
            }
        }
        Ok(checked.into_iter().map(|(_, checked)| checked.entry).collect())
    }

    async fn check_retrying(
        &self,
        plan: &Plan,
        object: &Object,
        mode: Mode<'_>,
        may_adopt: bool,
        earlier: &[(&Object, Checked)],
    ) -> Result<Checked> {
        let mut retry = Retry::new(SHORT_RETRY_TIMEOUT);
        loop {
            match self.check_one(plan, object, mode, may_adopt, earlier).await {
                Ok(checked) => return Ok(checked),
                Err(error) if error::fault(&error) == Fault::Environment && retry.wait().await => {}
                Err(error) => return Err(describe(plan, object, &error)),
            }
        }
    }

    async fn check_one(
        &self,
        plan: &Plan,
        object: &Object,
        mode: Mode<'_>,
        may_adopt: bool,
        earlier: &[(&Object, Checked)],
    ) -> anyhow::Result<Checked> {
        let key = &object.key;
        let definition = earlier.iter().find(|(other, checked)| checked.changes && defines(other, object));
        let result = |is_namespaced: bool, is_new: bool, changes: bool| {
            let (key, version, is_hook) = (key.clone(), object.version.clone(), object.hook.is_some());
            let entry = Entry { key, version, is_namespaced, is_hook, is_adopted: !is_new, is_inherited: false };
            Checked { entry, is_new, changes }
        };
        if self.is_installed_elsewhere(object).await? {
            return Ok(result(false, false, false));
        }
        let Some(resource) = self.cluster.resource(key, &object.version).await? else {
            let Some((definition, _)) = definition else { bail!(Error::revision(no_such_kind(object))) };
            let scope = CustomResourceDefinition::of(&definition.body).spec().scope();
            return Ok(result(scope == "Namespaced", true, true));
        };
        let live = self.get_with_managers(&resource, key).await?;
        if let Some(refusal) = live.as_ref().and_then(|live| rules::refusal(metadata(live), self.id, may_adopt)) {
            bail!(Error::revision(refusal));
        }
        let mut body = self.request(plan, object, live.as_ref()).await?;
        if let Some(metadata) = body["metadata"].as_object_mut() {
            metadata.remove("resourceVersion");
        }
        let mut response = write(&self.cluster, &resource, key, &body, live.as_ref(), Effect::DryRun).await;
        let mode = if object.hook.is_some() { Mode::Hook("") } else { mode };
        if let (Err(error), Some(live)) = (&response, &live) {
            let is_immutable = error::is_immutable(error);
            // The dry run keeps the fields that the apply will take over and remove.
            let has_stale_fields = || error::code(error) == Some(422) && fields::take_over(live, &body).is_some();
            if if is_immutable { may_recreate(object, mode) } else { has_stale_fields() } {
                // Only the same object under an unused name shows whether it is valid.
                let name = format!("dry-run-{}", hash(key.name.as_bytes(), 6));
                body["metadata"]["name"] = name.as_str().into();
                response =
                    write(&self.cluster, &resource, &Key { name, ..key.clone() }, &body, None, Effect::DryRun).await;
            } else if is_immutable && matches!(mode, Mode::Rollback) {
                response = Ok(Value::Null);
            }
        }
        let is_premature = |error: &anyhow::Error| {
            let (code, message) = (error::code(error), error::message(error));
            let is_named = |(other, checked): &(&Object, Checked)| {
                checked.is_new && PREREQUISITES.contains(&&*other.key.kind) && message.contains(&other.key.name)
            };
            let role = RoleBinding::of(&object.body).role_ref().name();
            // The roles of its own group have not been checked yet.
            let is_own_role = key.kind.ends_with("RoleBinding")
                && plan.objects.iter().chain(&plan.hooks).any(|it| role == it.key.name);
            (is_missing_prerequisite(error) && (is_own_role || earlier.iter().any(is_named)))
                || (definition.is_some() && matches!(code, Some(400 | 422 | 500)))
        };
        let changes = match response {
            Ok(stored) => {
                live.as_ref().is_none_or(|live| Workload::of(live).spec().json() != Workload::of(&stored).spec().json())
            }
            Err(error) if is_premature(&error) => true,
            Err(error) if matches!(mode, Mode::Rollback) && is_irreversible(object, &error) => false,
            Err(error) => return Err(error),
        };
        Ok(result(resource.is_namespaced, live.is_none(), changes))
    }

    /// Applies one object, and retries what may pass.
    pub async fn apply(&self, plan: &Plan, object: &Object, mode: Mode<'_>) -> Result<Applied> {
        let mut retry = Retry::new(if matches!(mode, Mode::Drift) { SHORT_RETRY_TIMEOUT } else { RETRY_TIMEOUT });
        loop {
            let error = match self.apply_once(plan, object, mode).await {
                Ok(applied) => return Ok(applied),
                Err(error) => error,
            };
            // The server takes a moment to follow a change of a kind's schema.
            let has_new_schema = !matches!(mode, Mode::Drift)
                && error::message(&error).contains("not declared in schema")
                && plan.objects.iter().any(|other| defines(other, object));
            let may_pass = error::fault(&error) == Fault::Environment || is_missing_prerequisite(&error);
            if !((may_pass || has_new_schema) && retry.wait().await) {
                let mut failure = describe(plan, object, &error);
                // The dry run passed, so the release itself has brought this about, and it must be undone.
                if error.is::<UnknownKind>() || error::message(&error).contains("failed calling webhook") {
                    failure.fault = Fault::Revision;
                }
                return Err(failure);
            }
        }
    }

    async fn apply_once(&self, plan: &Plan, object: &Object, mode: Mode<'_>) -> anyhow::Result<Applied> {
        let (key, skipped) = (&object.key, Applied { change: None, stored: None });
        if self.is_installed_elsewhere(object).await? {
            return Ok(skipped);
        }
        let Some(resource) = self.cluster.resource(key, &object.version).await? else {
            self.cluster.forget_kinds();
            return Err(anyhow!(Error::environment(no_such_kind(object))).context(UnknownKind));
        };
        let live = self.get_with_managers(&resource, key).await?;
        if let Some(refusal) = live.as_ref().and_then(|live| rules::refusal(metadata(live), self.id, true)) {
            bail!(Error::revision(refusal));
        }
        let is_stale = match (mode, &live) {
            (Mode::Rollback | Mode::Drift, _) if object.is_job() => return Ok(skipped),
            (Mode::Drift, Some(live)) if metadata(live).is_terminating() || rules::allows_drift(metadata(live)) => {
                return Ok(skipped);
            }
            (Mode::Deploy { previous: Some(previous) }, None)
                if object.expires() && previous.objects.iter().any(|old| old.body == object.body) =>
            {
                return Ok(skipped);
            }
            (_, None) => false,
            (_, Some(live)) if metadata(live).is_terminating() => true,
            (Mode::Hook(token), Some(live)) => {
                metadata(live).annotations().get(RUN_ANNOTATION) != Some(token) && !is_passive(object)
            }
            (Mode::Deploy { .. }, Some(live)) => {
                (object.is_job() || object.is("", "Pod")) && progress::has_failed(live)
            }
            (Mode::Rollback | Mode::Drift, Some(_)) => false,
        };
        let live = match live {
            Some(live) if !is_stale => Some(self.take_over_fields(&resource, object, live).await?),
            live => live,
        };
        let mut body = self.request(plan, object, live.as_ref()).await?;
        if matches!(mode, Mode::Rollback | Mode::Drift)
            && live.as_ref().is_some_and(|it| may_lose_claims(StatefulSet::of(&body), StatefulSet::of(it)))
        {
            body["spec"][RETENTION]["whenScaled"] = "Retain".into();
        }
        // Each step of an autoscaler causes a drift check, whose write would race with the next step.
        if matches!(mode, Mode::Drift) && live.as_ref().is_some_and(|it| fields::repeats_foreign_replicas(it, &body)) {
            for (parent, field) in [("spec", "replicas"), ("metadata", "resourceVersion")] {
                if let Some(parent) = body.get_mut(parent).and_then(Value::as_object_mut) {
                    parent.remove(field);
                }
            }
        }
        if let Mode::Hook(token) = mode {
            body["metadata"]["annotations"][RUN_ANNOTATION] = token.into();
            // The Job must stay until its result is recorded. See `start_expiry`.
            if let Some(spec) = body.get_mut("spec").and_then(Value::as_object_mut).filter(|_| object.expires()) {
                spec.remove("ttlSecondsAfterFinished");
            }
        }
        if !is_stale {
            match write(&self.cluster, &resource, key, &body, live.as_ref(), Effect::Store).await {
                Ok(stored) => {
                    let change = match &live {
                        None => Some("created"),
                        Some(live) => (rules::fingerprint(live) != rules::fingerprint(&stored)).then_some("configured"),
                    };
                    return Ok(Applied { change, stored: Some(stored) });
                }
                Err(error) if error::is_immutable(&error) && live.is_some() && may_recreate(object, mode) => {}
                Err(error) if matches!(mode, Mode::Rollback | Mode::Drift) && is_irreversible(object, &error) => {
                    return Ok(skipped);
                }
                Err(error) => return Err(error),
            }
        }
        if let Some(live) = &live {
            self.delete_and_wait(&resource, key, live).await?;
        }
        if let Some(metadata) = body["metadata"].as_object_mut() {
            metadata.remove("resourceVersion");
        }
        let stored = write(&self.cluster, &resource, key, &body, None, Effect::Store).await?;
        Ok(Applied { change: Some("recreated"), stored: Some(stored) })
    }

    /// Whether it is a CRD from a chart's `crds/` that exists, and that this App did not create.
    pub async fn is_installed_elsewhere(&self, object: &Object) -> anyhow::Result<bool> {
        if metadata(&object.body).annotations().get(app::INSTALL_ONLY_ANNOTATION) != Some("true") {
            return Ok(false);
        }
        match self.live(&object.key, &object.version).await {
            Ok(live) => Ok(live.is_some_and(|(_, live)| rules::owner(metadata(&live)).as_ref() != Some(self.id))),
            // Discovery shows the kind to an account that may not read CRDs.
            Err(error) if error::code(&error) == Some(403) => {
                let spec = CustomResourceDefinition::of(&object.body).spec();
                let key = Key { group: spec.group().into(), kind: spec.names().kind().into(), ..object.key.clone() };
                for version in spec.versions() {
                    if self.cluster.resource(&key, version.name()).await?.is_some() {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Asks for `managedFields`, which the API server leaves out for a client in its own process.
    async fn get_with_managers(&self, resource: &Resource, key: &Key) -> anyhow::Result<Option<Value>> {
        let request = http::Request::get(object_path(resource, key)).header("cox-omit", "nothing").body(Vec::new())?;
        let response = tokio::time::timeout(RETRY_TIMEOUT, self.cluster.objects().client().request(request)).await;
        let response = response.map_err(|_| anyhow!("the API server did not respond"))?;
        Ok(optional(response.map_err(client::Error::from))?)
    }

    /// Makes the App the one owner of the fields that its manifest decides about. Returns the object as it is then.
    async fn take_over_fields(&self, resource: &Resource, object: &Object, live: Value) -> anyhow::Result<Value> {
        let Some(entries) = fields::take_over(&live, &object.body) else { return Ok(live) };
        let patch =
            json!({"metadata": {"resourceVersion": metadata(&live).resource_version(), "managedFields": entries}});
        let mut patched = self.cluster.objects().merge_patch(&object_path(resource, &object.key), &patch).await?;
        // The response may lack them.
        patched["metadata"]["managedFields"] = Value::Array(entries);
        Ok(patched)
    }

    /// What to send. The replica count of an autoscaled workload stays as it is, because leaving the field out would
    /// reset it to 1 while the App still owns it.
    async fn request(&self, plan: &Plan, object: &Object, live: Option<&Value>) -> anyhow::Result<Value> {
        let mut body = object.body.clone();
        for &safeguard in &object.safeguards {
            if self.is_dropped(safeguard, object) {
                self.drop_safeguard(safeguard, object);
                safeguard.remove(&mut body);
            }
        }
        if let Some(Some(run)) = self.held.lock().get(&object.title).filter(|_| live.is_some()) {
            // Another leader finds the same ID. A dropped safeguard makes another template, and so another canary.
            let id = hash(format!("{} {run} {} {}", self.id, object.title, body["spec"]["template"]).as_bytes(), 8);
            body["metadata"]["annotations"][canary::ANNOTATION] = id.into();
        }
        let (live, spec) = (Workload::of(live.unwrap_or(&Value::Null)), Workload::of(&body).spec());
        let Some(replicas) = live.spec().replicas().filter(|_| spec.json().is_object()) else {
            return Ok(body);
        };
        let scales = |autoscaler: &Value| rules::scales(HorizontalPodAutoscaler::of(autoscaler), &object.key);
        let mut is_scaled = plan.objects.iter().any(|it| it.key.namespace == object.key.namespace && scales(&it.body));
        if !is_scaled && spec.replicas() != Some(replicas) {
            let path = collection("autoscaling/v2", Some(&object.key.namespace), "horizontalpodautoscalers");
            match self.cluster.objects().list(&path).await {
                // One of this App that is not in the plan is about to be deleted.
                Ok(autoscalers) => {
                    let is_foreign = |autoscaler: &Value| rules::owner(metadata(autoscaler)).as_ref() != Some(self.id);
                    is_scaled = autoscalers.iter().any(|it| scales(it) && is_foreign(it));
                }
                Err(error) if has_code(&error, 403) || has_code(&error, 404) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if is_scaled {
            body["spec"]["replicas"] = replicas.into();
            body["metadata"]["resourceVersion"] = live.metadata().resource_version().into();
        }
        Ok(body)
    }

    /// Gives a hook's Job its `ttlSecondsAfterFinished`.
    pub async fn start_expiry(&self, object: &Object) -> anyhow::Result<()> {
        let Key { namespace, name, .. } = &object.key;
        let seconds = Job::of(&object.body).spec().ttl_seconds_after_finished();
        let patch = json!({"spec": {"ttlSecondsAfterFinished": seconds}});
        self.patch_if_present(&path("batch/v1", Some(namespace), "jobs", name), &patch).await
    }

    async fn patch_if_present(&self, path: &str, patch: &Value) -> anyhow::Result<()> {
        optional(self.cluster.objects().merge_patch(path, patch).await)?;
        Ok(())
    }

    /// Deletes an object with its dependents, but never with a claim.
    pub async fn delete(&self, resource: &Resource, key: &Key, live: &Value) -> anyhow::Result<()> {
        if key.group == "apps" && key.kind == "StatefulSet" {
            self.release_claims(key, StatefulSet::of(live)).await?;
        }
        self.cluster.delete(resource, key, live).await
    }

    /// With a retention policy of `Delete`, a StatefulSet owns its claims.
    async fn release_claims(&self, key: &Key, set: StatefulSet<'_>) -> anyhow::Result<()> {
        let namespace = Some(key.namespace.as_str());
        if set.spec().volume_claim_templates().is_empty() {
            return Ok(());
        }
        if set.spec().persistent_volume_claim_retention_policy().when_deleted() == "Delete" {
            let patch = json!({"spec": {RETENTION: {"whenDeleted": "Retain"}}});
            self.patch_if_present(&path("apps/v1", namespace, "statefulsets", &key.name), &patch).await?;
            // Until its controller has seen that, it makes the StatefulSet the owner again.
            let is_behind = |it: Workload<'_>| it.status().observed_generation().is_some() && !it.is_observed();
            let mut retry = Retry::new(RETRY_TIMEOUT / 3);
            while self.live(key, "v1").await?.is_some_and(|(_, it)| is_behind(Workload::of(&it))) && retry.wait().await
            {
            }
        }
        for claim in self.cluster.objects().list(&collection("v1", namespace, "persistentvolumeclaims")).await? {
            let (name, owners) = (metadata(&claim).name(), metadata(&claim).owner_references());
            let others: Vec<&Value> =
                owners.iter().filter(|it| it.uid() != set.metadata().uid()).map(|it| it.json()).collect();
            if others.len() < owners.len() {
                let patch = json!({"metadata": {"ownerReferences": others}});
                self.patch_if_present(&path("v1", namespace, "persistentvolumeclaims", name), &patch).await?;
            }
        }
        Ok(())
    }

    /// Deletes a workload, and waits until its Pods are gone.
    pub async fn stop(&self, resource: &Resource, key: &Key, live: &Value) -> anyhow::Result<()> {
        if key.group == "apps" && key.kind == "StatefulSet" {
            self.release_claims(key, StatefulSet::of(live)).await?;
        }
        self.cluster.delete_in_foreground(resource, key, live).await?;
        self.wait_until_gone(resource, key, live).await
    }

    async fn delete_and_wait(&self, resource: &Resource, key: &Key, live: &Value) -> anyhow::Result<()> {
        if metadata(live).is_terminating() {
        } else if key.kind == "Job" && Job::of(live).status().active().unwrap_or(0) > 0 {
            // Two runs of a migration must not overlap.
            self.cluster.delete_in_foreground(resource, key, live).await?;
        } else {
            self.delete(resource, key, live).await?;
        }
        self.wait_until_gone(resource, key, live).await
    }

    async fn wait_until_gone(&self, resource: &Resource, key: &Key, live: &Value) -> anyhow::Result<()> {
        let mut retry = Retry::new(self.timeout.max(2 * RETRY_TIMEOUT));
        while self.cluster.get(resource, key).await?.is_some_and(|it| metadata(&it).uid() == metadata(live).uid()) {
            if !retry.wait().await {
                bail!(Error::revision("it is still being deleted; `cox why` shows what holds it"));
            }
        }
        Ok(())
    }
}

/// Waits between attempts, longer each time.
struct Retry {
    deadline: Instant,
    pause: Duration,
}

impl Retry {
    fn new(timeout: Duration) -> Self {
        Self { deadline: Instant::now() + timeout, pause: FIRST_RETRY }
    }

    /// Returns false if the time is up.
    async fn wait(&mut self) -> bool {
        if Instant::now() >= self.deadline {
            return false;
        }
        sleep(self.pause).await;
        self.pause = (2 * self.pause).min(MAX_RETRY);
        true
    }
}

/// Whether applying `body` would delete the claims of Pods that the StatefulSet `live` has, or may still have.
fn may_lose_claims(body: StatefulSet<'_>, live: StatefulSet<'_>) -> bool {
    let (spec, old) = (body.spec(), live.spec());
    let start = |spec: StatefulSetSpec<'_>| spec.ordinals().start().unwrap_or(0);
    let deletes = |spec: StatefulSetSpec<'_>| spec.persistent_volume_claim_retention_policy().when_scaled() == "Delete";
    body.kind() == "StatefulSet"
        && deletes(spec)
        && (old.replicas().max(live.status().replicas()) > Some(spec.replicas().unwrap_or(1))
            || start(spec) != start(old)
            || (!deletes(old) && !Workload::of(live.json()).is_observed()))
}

/// Whether `definition` is the CRD of `object`.
pub fn defines(definition: &Object, object: &Object) -> bool {
    let spec = CustomResourceDefinition::of(&definition.body).spec();
    definition.is("apiextensions.k8s.io", "CustomResourceDefinition")
        && spec.group() == object.key.group
        && spec.names().kind() == object.key.kind
        && spec.versions().iter().any(|version| version.name() == object.version)
}

pub fn no_such_kind(object: &Object) -> String {
    let api_version = api::meta::api_version(&object.key.group, &object.version);
    format!("the cluster has no such kind in {api_version}; check apiVersion, or add its CRD")
}

fn is_missing_prerequisite(error: &anyhow::Error) -> bool {
    matches!(error::code(error), Some(403 | 404)) && error::message(error).contains(" found")
}

/// Whether the server refuses to take back a change to something that holds data, such as a claim that has grown.
fn is_irreversible(object: &Object, error: &anyhow::Error) -> bool {
    object.key.holds_data() && error::code(error) == Some(422)
}

/// Whether creating it again would start nothing, so that a hook of this kind is updated in place.
fn is_passive(object: &Object) -> bool {
    let Key { group, kind, .. } = &object.key;
    object.key.holds_data() || (group.is_empty() && kind != "Pod") || group == "rbac.authorization.k8s.io"
}

/// Whether the object is deleted and created again when an immutable field changes.
fn may_recreate(object: &Object, mode: Mode<'_>) -> bool {
    !object.key.holds_data()
        && match mode {
            Mode::Deploy { .. } => object.is_job() || object.is("", "Pod") || rules::is_forced(metadata(&object.body)),
            Mode::Rollback => !object.is_job(),
            Mode::Hook(_) => true,
            Mode::Drift => false,
        }
}

fn describe(plan: &Plan, object: &Object, error: &anyhow::Error) -> Error {
    let mut message = match error.downcast_ref::<Error>() {
        Some(own) => own.message.clone(),
        None => plan.mask(&error::message(error)),
    };
    if error::is_immutable(error) && !object.key.holds_data() {
        // The server's message can repeat a whole template, and would crowd out the advice.
        message = ends_of(message, 150);
        message += &format!("; rename it, or annotate it with {}=enabled to have it recreated", rules::FLUX_FORCE);
    } else if error::violates_baseline(error) {
        // A failure's message is cut off, and this one ends with the command that allows the object.
        message = ends_of(message, 230) + "; then deploy again, or run `cox app retry` for an App";
    }
    let forbidden = (error::code(error) == Some(403)).then(|| Box::new(object.key.clone()));
    Error { forbidden, ..Error::new(error::fault(error), format!("cannot apply {}: {message}", object.title)) }
}

/// Leaves out the middle of a long text, and keeps this many characters at each end.
fn ends_of(text: String, kept: usize) -> String {
    let length = text.chars().count();
    if length <= 2 * kept {
        return text;
    }
    text.chars().take(kept).chain(" … ".chars()).chain(text.chars().skip(length - kept)).collect()
}
