//! Starts a hook, after what it needs from the release. If the release goes no further, that is undone.
//!
//! Every step looks at the cluster first, so a resumed run simply repeats them.

use std::collections::BTreeSet;
use std::time::Duration;

use app::Fault;
use apply::{Key, Resource};
use client::objects::{collection, with_query};
use diagnose::PortRequest;
use futures::FutureExt as _;
use json::Value;
use tokio::time::{Instant, sleep};
use views::IntOrString;
use views::apps::v1::Deployment;
use views::core::v1::Service;

use super::Run;
use crate::Outcome;
use crate::error::{self, Error, Result};
use crate::hooks::Phase;
use crate::objects::{Mode, RUN_ANNOTATION};
use crate::plan::{Object, Plan, title};
use crate::prerequisites::{self, is_configuration, needs, template};
use crate::storage::{Entry, FIELD_MANAGER, Stage};
use crate::verify::Target;
use crate::workload::{label_selector, metadata};
use crate::write::object_path;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For a controller that copies Secrets into a new namespace.
const MAX_MISSING: Duration = Duration::from_secs(2);
/// For a database that is ready to open its port.
const MAX_CLOSED: Duration = Duration::from_secs(60);
const DEPLOY: Mode<'static> = Mode::Deploy { previous: None };

/// How an object of the release is in the cluster.
enum Presence {
    /// It does not exist, or only because a run that has not passed created it.
    New,
    /// The running version has it.
    InUse(Resource, Value),
}

impl Run<'_> {
    /// Starts the first of `hooks`, which are those of the phase that have yet to run. Returns it as it is stored.
    pub(super) async fn start_hook(
        &mut self,
        plan: &Plan,
        phase: Phase,
        hooks: &[&Object],
        marker: &str,
    ) -> Result<Option<Value>> {
        let Some(&given) = hooks.first() else { return Ok(None) };
        let mut hook = given.clone();
        if template(given).is_some() {
            let is_own = |live: &Value| {
                metadata(live).annotations().get(RUN_ANNOTATION) == Some(marker) && !metadata(live).is_terminating()
            };
            if let Some((_, live)) = self.read(given).await?.filter(|(_, live)| is_own(live)) {
                return Ok(Some(live));
            }
            self.end_predecessor(given).boxed().await?;
            // An object that is also a hook is applied as that.
            let (all, mut objects) = (plan.hooks_of(phase), Vec::from_iter(&plan.objects));
            objects.retain(|object| all.iter().all(|hook| hook.key != object.key));
            objects.extend(hooks.iter().copied().filter(|hook| hook.key.rank() == 1));
            match phase {
                Phase::PreInstall | Phase::PreUpgrade => self.prepare(plan, &objects, hooks, &mut hook).boxed().await?,
                Phase::Sync | Phase::PreRollback => {
                    for object in needs(&objects, given) {
                        if self.read(object).await?.is_none() {
                            self.apply_one(plan, object, DEPLOY).await?;
                        }
                    }
                }
                _ => {}
            }
            self.ensure_can_start(plan, given).await?;
        }
        let _writing = self.lock_writes().await;
        self.cx.line(&format!("running {} hook {}", phase.name(), hook.title));
        Ok(self.objects.apply(plan, &hook, Mode::Hook(marker)).await?.stored)
    }

    /// Creates what a pre hook needs, and waits for its backends. `hook` is changed to read the release's settings.
    async fn prepare(&mut self, plan: &Plan, objects: &[&Object], hooks: &[&Object], hook: &mut Object) -> Result<()> {
        let previous = self.last_good_plan().await?;
        let running: Vec<&Object> = previous.iter().flat_map(|plan| &plan.objects).collect();
        let old =
            |object: &Object| running.iter().find(|old| old.key == object.key).map_or(&Value::Null, |it| &it.body);
        let (mut workloads, mut for_workloads, mut wanted) = (Vec::new(), BTreeSet::new(), needs(objects, hook));
        for object in prerequisites::backends(objects, hooks, &running) {
            let needed = needs(objects, object);
            if template(object).is_none() {
                wanted.extend(needed.into_iter().chain([object]));
            } else if matches!(self.presence(object, &running).await?, Presence::InUse(..)) {
                wanted.extend(needed.into_iter().filter(|it| it.is("", "Service")));
            } else if let Some(missing) = self.first_missing(&prerequisites::external_needs(objects, object)).await? {
                // The hook may be what creates it.
                self.cx.line(&format!("{} cannot start before {}: {missing} does not exist", object.title, hook.title));
            } else {
                for_workloads.extend(needed.iter().map(|it| it.key.clone()));
                wanted.extend(needed);
                workloads.push(object);
            }
        }
        let users: Vec<&Object> = workloads.iter().chain(hooks.first()).copied().collect();
        wanted.extend(prerequisites::policies(objects, &users, &running));
        let wanted: BTreeSet<Key> = wanted.into_iter().map(|object| object.key.clone()).collect();

        for &object in objects {
            if !wanted.contains(&object.key) {
                continue;
            }
            let Presence::InUse(resource, mut live) = self.presence(object, &running).await? else {
                self.apply_one(plan, object, DEPLOY).await?;
                continue;
            };
            if is_configuration(object) {
                // A copy would restart the workload when the release is applied.
                let patch = prerequisites::additions(object, old(object), &live);
                if let Some(patch) = patch.filter(|_| for_workloads.contains(&object.key)) {
                    live = self.add_entries(plan, object, &resource, &patch).await?;
                }
                let only_adds = hook.hook.as_ref().is_some_and(|hook| hook.is_of_helm);
                if let Some(copy) = prerequisites::copy(object, old(object), &live, only_adds) {
                    self.use_copy(plan, hook, object, &copy).await?;
                }
            } else if !old(object).is_null()
                && *old(object) != object.body
                && prerequisites::is_unused_access(object, &running)
            {
                self.pass(&changed(object)).await?;
                self.apply_one(plan, object, DEPLOY).await?;
            }
        }
        self.start_backends(plan, &workloads, &hook.title).await
    }

    async fn start_backends(&mut self, plan: &Plan, workloads: &[&Object], hook: &str) -> Result<()> {
        let waves: BTreeSet<i64> = workloads.iter().map(|workload| workload.wave).collect();
        for wave in waves {
            let mut targets: Vec<Target<'_>> = Vec::new();
            let members: Vec<&Object> = workloads.iter().copied().filter(|workload| workload.wave == wave).collect();
            for &workload in &members {
                self.cx.line(&format!("{} comes before hook {hook}", workload.title));
                targets.extend(self.apply_one(plan, workload, DEPLOY).await?);
            }
            // No live release has these workloads, so a Pod that blocks one was left by a run that did not pass.
            let unsticks = std::mem::replace(&mut self.verifier.options.unsticks, true);
            let waited = self.await_backends(plan, &members, &targets).await;
            self.verifier.options.unsticks = unsticks;
            waited?;
        }
        Ok(())
    }

    /// Waits until the workloads are ready and their ports are open. A port that stays closed fails nothing.
    async fn await_backends(&mut self, plan: &Plan, workloads: &[&Object], targets: &[Target<'_>]) -> Result<()> {
        self.verifier.wait(&self.objects, plan, targets).await?;
        let deadline = Instant::now() + MAX_CLOSED.min(self.cx.timeout());
        for &workload in workloads {
            let Some(port) = served_port(plan, workload).filter(|_| !self.has_network_probe(workload)) else {
                continue;
            };
            let mut is_reported = false;
            while Instant::now() < deadline && self.is_closed(workload, port).await {
                if !std::mem::replace(&mut is_reported, true) {
                    self.cx.line(&format!("{}: waiting for port {port} to open", workload.title));
                }
                self.verifier.refresh(POLL_INTERVAL).await;
                // Without a probe, a server that crashes is ready for a moment.
                self.verifier.wait(&self.objects, plan, targets).await?;
            }
        }
        Ok(())
    }

    /// A command such as `pg_isready` also passes for the temporary server that initializes the data, which listens
    /// only on a Unix socket.
    fn has_network_probe(&self, workload: &Object) -> bool {
        let containers = workload.workload().spec().template().spec().containers();
        self.has_probe(workload) && containers.iter().all(|it| !it.readiness_probe().exec().is_set())
    }

    /// Whether a Pod of the workload certainly refuses connections to the port.
    async fn is_closed(&mut self, workload: &Object, port: i64) -> bool {
        let selector = label_selector(Deployment::of(&workload.body).spec().selector());
        let path = with_query(&collection("v1", Some(&workload.key.namespace), "pods"), "labelSelector", &selector);
        let pods = self.objects.cluster.objects().list(&path).await.unwrap_or_default();
        let Some(pod) = pods.iter().find(|pod| !metadata(pod).is_terminating()) else { return false };
        let pod = diagnose::Key::new("Pod", &workload.key.namespace, metadata(pod).name());
        diagnose_fetch::is_port_open(self.cx.client, &PortRequest { pod, port }).await == Some(false)
    }

    async fn add_entries(&mut self, plan: &Plan, object: &Object, resource: &Resource, patch: &Value) -> Result<Value> {
        self.pass(&changed(object)).await?;
        // With the App's field manager, the next apply decides whether they stay.
        let path = with_query(&object_path(resource, &object.key), "fieldManager", FIELD_MANAGER);
        let patched = self.objects.cluster.objects().merge_patch(&path, patch).await.map_err(|cause| {
            let cause = anyhow::Error::from(cause);
            let message = format!("cannot add entries to {}: {}", object.title, plan.mask(&error::message(&cause)));
            Error::new(error::fault(&cause), message)
        })?;
        self.cx.line(&format!("{} got its new entries", object.title));
        Ok(patched)
    }

    async fn use_copy(&mut self, plan: &Plan, hook: &mut Object, object: &Object, copy: &Object) -> Result<()> {
        let given = hook.body.clone();
        prerequisites::redirect(hook, &object.key, &copy.key.name);
        if hook.body != given {
            let (key, version) = (copy.key.clone(), copy.version.clone());
            let entry =
                Entry { key, version, is_namespaced: true, is_hook: true, is_adopted: false, is_inherited: false };
            self.record(vec![entry]);
            self.storage.save().await?;
            self.objects.apply(plan, copy, DEPLOY).await?;
            self.cx.line(&format!("{} reads the new {} from the copy {}", hook.title, object.title, copy.key.name));
        }
        Ok(())
    }

    /// Fails if the hook lacks an object that nothing is going to create.
    async fn ensure_can_start(&mut self, plan: &Plan, hook: &Object) -> Result<()> {
        if plan.objects.iter().chain(&plan.hooks).any(prerequisites::is_custom) {
            return Ok(());
        }
        let (keys, deadline) = (prerequisites::external_needs(&[], hook), Instant::now() + MAX_MISSING);
        while let Some(missing) = self.first_missing(&keys).await? {
            if Instant::now() >= deadline {
                let hint = "create it, or add it to the manifests";
                return Err(Error::revision(format!(
                    "hook {} needs {missing}, which does not exist; {hint}",
                    hook.title
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The title of an object that is certainly absent.
    async fn first_missing(&mut self, keys: &[Key]) -> Result<Option<String>> {
        for key in keys {
            match self.objects.live(key, "v1").await {
                Ok(None) => return Ok(Some(title(self.cx.id, key))),
                Err(cause) if error::fault(&cause) == Fault::Environment => {
                    return Err(unreadable(&key.to_string(), &cause));
                }
                // A Pod may use what the account cannot read.
                _ => {}
            }
        }
        Ok(None)
    }

    async fn read(&mut self, object: &Object) -> Result<Option<(Resource, Value)>> {
        self.objects.live(&object.key, &object.version).await.map_err(|cause| unreadable(&object.title, &cause))
    }

    async fn presence(&mut self, object: &Object, running: &[&Object]) -> Result<Presence> {
        let state = &self.storage.state;
        // If the live release cannot be read, any object may be part of it.
        let is_in_use = running.iter().any(|old| old.key == object.key)
            || (running.is_empty() && !state.good.is_empty())
            || state.inventory.iter().any(|entry| entry.is_adopted && entry.is(&object.key));
        if !is_in_use || object.hook.is_some() {
            return Ok(Presence::New);
        }
        Ok(self.read(object).await?.map_or(Presence::New, |(resource, live)| Presence::InUse(resource, live)))
    }

    async fn last_good_plan(&mut self) -> Result<Option<Plan>> {
        let Some(good) = self.storage.state.good.first() else { return Ok(None) };
        Ok(self.storage.read(good).await?.and_then(|release| Plan::new(self.cx.id, &release.objects, "").ok()))
    }

    /// After a run that ended before its apply: withdraws its hooks, and undoes what was done for them, as a rollback
    /// would. That stays while a hook runs. Returns whether the state must be saved.
    pub(super) async fn undo_preparations(&mut self) -> Result<bool> {
        let is_open = self.attempt().is_some_and(|attempt| !matches!(attempt.stage, Stage::Done(Outcome::Live)));
        if !is_open || self.withdraw_hooks().await || self.storage.state.is_dirty || !self.may_roll_back() {
            return Ok(false);
        }
        let Some(good) = self.last_good_plan().await? else { return Ok(false) };
        let count = self.storage.state.inventory.len();
        let is_added = |entry: &Entry| !entry.is_hook && !good.objects.iter().any(|object| entry.is(&object.key));
        self.prune(&is_added).await;
        let mut is_changed = count != self.storage.state.inventory.len();
        for object in &good.objects {
            let token = changed(object);
            if self.has_passed(&token) {
                self.apply_one(&good, object, Mode::Rollback).await?;
                self.attempt().into_iter().for_each(|attempt| attempt.passed.retain(|passed| *passed != token));
                is_changed = true;
            }
        }
        Ok(is_changed)
    }
}

/// Among what an attempt has passed: it may have changed this object of the running version.
fn changed(object: &Object) -> String {
    format!("changed {}", object.title)
}

fn unreadable(title: &str, cause: &anyhow::Error) -> Error {
    Error::new(error::fault(cause), format!("cannot read {title}: {}", error::message(cause)))
}

/// The port of the workload's Pods behind the first TCP port of its Services.
fn served_port(plan: &Plan, workload: &Object) -> Option<i64> {
    let services = plan.objects.iter().filter(|service| prerequisites::serves(service, workload));
    let mut ports = services.flat_map(|service| Service::of(&service.body).spec().ports());
    let port = ports.find(|port| matches!(port.protocol(), "" | "TCP"))?;
    match port.target_port().or(port.port().map(IntOrString::Int))? {
        IntOrString::Int(number) => Some(number),
        IntOrString::String(name) => {
            semantics::pod::ports(template(workload)?.spec()).find(|port| port.name() == name)?.container_port()
        }
    }
}
