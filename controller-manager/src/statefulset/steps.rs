//! Executes the steps of a StatefulSet's plan through the API and reports them as events.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context as _;
use api::NamespacedName;
use client::{Api, EventType};
use futures::future::join_all;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod as ApiPod};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use serde_json::json;

use super::claims::{self, Action, ScaleDown};
use super::identity::{Ordinal, Set};
use super::plan::{Plan, Revision, Step};
use super::{Controller, Revisions};
use crate::context::is_code;
use crate::history;
use crate::owner::{self, Adoption};
use crate::pod_backoff::Slot;
use crate::pod_control::is_namespace_terminating;
use crate::pods::Pod;

const CONCURRENT_CLAIM_STEPS: usize = 16;

/// Executes one plan, with the state that it was made from.
pub struct Executor<'a> {
    pub controller: &'a Controller,
    pub key: &'a NamespacedName,
    pub set: Set<'a>,
    pub pods: &'a BTreeMap<Ordinal, Arc<Pod>>,
    pub revisions: &'a Revisions,
}

/// Whether a step changed a Pod, so that a watch event will follow.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Done,
    Skipped,
    /// A Pod cannot be created until another Pod or a claim is gone. Later batches wait, as after a failure.
    Blocked,
}

impl Executor<'_> {
    /// Runs the steps for claims, then the batches up to the first with a step that fails or is blocked.
    ///
    /// # Errors
    /// The first request that failed.
    pub async fn run(&self, plan: &Plan) -> anyhow::Result<()> {
        let mut errors = Vec::new();
        for steps in plan.claim_steps.chunks(CONCURRENT_CLAIM_STEPS) {
            let outcomes = join_all(steps.iter().map(|step| self.execute(*step))).await;
            errors.extend(outcomes.into_iter().filter_map(Result::err));
        }
        if !plan.batches.is_empty() {
            errors.extend(self.run_batches(plan).await);
        }
        // The deletion of a namespace also deletes the set, so a retry is pointless.
        let retry = |error: &anyhow::Error| !error.downcast_ref().is_some_and(is_namespace_terminating);
        errors.into_iter().find(retry).map_or(Ok(()), Err)
    }

    /// Returns the errors of the last batch that ran. A blocked step needs no retry: a watch event ends its cause.
    async fn run_batches(&self, plan: &Plan) -> Vec<anyhow::Error> {
        let creations = plan.steps().filter(|step| matches!(step, Step::Create(..))).count();
        let deletions = plan.steps().filter_map(|step| self.deleted_by(step)).map(|pod| pod.uid.to_string());
        self.controller.expectations.expect(self.key, creations, deletions);
        let (mut is_stopped, mut errors) = (false, Vec::new());
        for steps in plan.batches.values() {
            if is_stopped {
                steps.iter().for_each(|step| self.cancel_expectation(*step));
                continue;
            }
            let outcomes = join_all(steps.iter().map(|step| self.execute(*step))).await;
            for (step, outcome) in steps.iter().zip(outcomes) {
                if !matches!(outcome, Ok(Outcome::Done)) {
                    self.cancel_expectation(*step);
                }
                is_stopped |= matches!(outcome, Ok(Outcome::Blocked) | Err(_));
                errors.extend(outcome.err());
            }
        }
        errors
    }

    fn deleted_by(&self, step: Step) -> Option<&Arc<Pod>> {
        if let Step::Delete(ordinal) = step { self.pods.get(&ordinal) } else { None }
    }

    fn cancel_expectation(&self, step: Step) {
        if let Some(pod) = self.deleted_by(step) {
            self.controller.expectations.deletion_seen(self.key, &pod.uid);
        } else if matches!(step, Step::Create(..)) {
            self.controller.expectations.creation_seen(self.key);
        }
    }

    async fn execute(&self, step: Step) -> anyhow::Result<Outcome> {
        let pod = |ordinal| self.pods.get(&ordinal).with_context(|| format!("no Pod has ordinal {ordinal}"));
        match step {
            Step::Create(ordinal, revision) => self.create(ordinal, revision).await,
            Step::Delete(ordinal) => self.delete(ordinal, pod(ordinal)?).await,
            Step::SyncClaims(ordinal) => self.sync_claims(ordinal, Some(pod(ordinal)?), ScaleDown::Waiting).await,
            Step::HandOverClaims(ordinal) => self.sync_claims(ordinal, Some(pod(ordinal)?), ScaleDown::Due).await,
            Step::RetainClaims(ordinal) => self.retain_claims(ordinal).await,
            Step::Relabel(ordinal) => self.relabel(ordinal, pod(ordinal)?).await,
        }
    }

    fn pod_api(&self) -> Api<ApiPod> {
        Api::namespaced(self.controller.client.clone(), self.set.namespace())
    }

    async fn create(&self, ordinal: Ordinal, revision: Revision) -> anyhow::Result<Outcome> {
        let name = self.set.pod_name(ordinal);
        if let Some(other) = self.controller.context.pods.get(self.set.namespace(), &name) {
            if !owner::is_controlled_by(&*other, self.set.uid()) {
                let cause = "a Pod with that name exists and does not belong to this StatefulSet; \
                    it is created once that Pod is deleted";
                self.failed("Create", &format!("Pod {name}"), cause);
                return Ok(Outcome::Blocked);
            }
            return Ok(Outcome::Skipped);
        }
        if self.controller.pod_control.backs_off(self.set.object, Slot::Name(&name), &self.controller.queue) {
            return Ok(Outcome::Skipped);
        }
        let revision = match revision {
            Revision::Current => &self.revisions.current,
            Revision::Update => &self.revisions.update,
        };
        let template = history::template_of(revision).inspect_err(|error| {
            self.failed("Create", &format!("Pod {name}"), &client::error::message(&**error));
        })?;
        match self.sync_claims(ordinal, None, ScaleDown::Waiting).await? {
            Outcome::Done => {}
            waiting => return Ok(waiting),
        }
        let pod = self.set.new_pod(ordinal, &template, revision.metadata.name.as_deref().unwrap_or_default());
        let created = self.pod_api().create(&PostParams::default(), &pod).await;
        self.record("Create", &format!("Pod {name}"), created.map(drop))
    }

    async fn delete(&self, ordinal: Ordinal, pod: &Pod) -> anyhow::Result<Outcome> {
        // The owners of the claims decide whether the data outlives the Pod.
        self.sync_claims(ordinal, Some(pod), ScaleDown::Due).await?;
        // If somebody else deleted it during this reconcile, the expected watch event has already passed.
        let cached = self.controller.context.pods.get(&pod.namespace, &pod.name);
        if !cached.is_some_and(|cached| cached.uid == pod.uid && cached.deletion.is_none()) {
            return Ok(Outcome::Skipped);
        }
        let preconditions = Preconditions { uid: Some(pod.uid.to_string()), resource_version: None };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        match self.pod_api().delete(&pod.name, &params).await {
            Err(error) if is_code(&error, 404) || is_code(&error, 409) => Ok(Outcome::Skipped),
            deleted => self.record("Delete", &format!("Pod {}", pod.name), deleted),
        }
    }

    async fn relabel(&self, ordinal: Ordinal, pod: &Pod) -> anyhow::Result<Outcome> {
        let patch = Patch::Merge(json!({"metadata": {"uid": pod.uid, "labels": self.set.identity_labels(ordinal)}}));
        match self.pod_api().patch(&pod.name, &PatchParams::default(), &patch).await {
            Err(error) if is_code(&error, 404) => Ok(Outcome::Skipped),
            patched => self.record("Update", &format!("Pod {}", pod.name), patched),
        }
    }

    /// Creates an ordinal's missing claims and sets their owners. Not `Done` if a new Pod has to wait for a claim.
    ///
    /// Claims are read from the API server: a stale owner could cost data, or bind a new Pod to a deleted claim.
    async fn sync_claims(&self, ordinal: Ordinal, pod: Option<&Pod>, scale_down: ScaleDown) -> anyhow::Result<Outcome> {
        let (set, client) = (self.set, &self.controller.client);
        let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), set.namespace());
        let pod_name = set.pod_name(ordinal);
        // A set that was just deleted must neither recreate its claims nor take back those that it orphaned.
        let mut set_exists = Adoption::default();
        for template in set.claim_templates() {
            let name = set.claim_name(template, ordinal);
            let subject = format!("Claim {name} for Pod {pod_name}");
            let claim = api.get_opt(&name).await.with_context(|| format!("read PersistentVolumeClaim {name}"))?;
            match claims::decide(set, ordinal, pod, claim.as_ref(), scale_down) {
                Action::Keep | Action::Conflict => {}
                Action::Create => {
                    set_exists.check(client, set.object).await?;
                    let created = api.create(&PostParams::default(), &claims::new_claim(set, template, ordinal)).await;
                    self.record("Create", &subject, created.map(drop))?;
                }
                Action::SetOwners(owners) => {
                    set_exists.check(client, set.object).await?;
                    let mut claim = claim.unwrap_or_default();
                    claim.metadata.owner_references = Some(owners);
                    let replaced = api.replace(&name, &PostParams::default(), &claim).await;
                    self.record("Update", &subject, replaced.map(drop))?;
                }
                Action::AwaitDeletion => {
                    let cause = format!("pvc {name} is being deleted; the Pod gets a new claim once it is gone");
                    self.failed("Create", &format!("Pod {pod_name}"), &cause);
                    // A claim that goes with an earlier scale-down holds up no other Pod.
                    let owners = claim.and_then(|claim| claim.metadata.owner_references).unwrap_or_default();
                    let was_scaled_down = owners.iter().any(|owner| owner.kind == "Pod" && owner.name == pod_name);
                    return Ok(if was_scaled_down { Outcome::Skipped } else { Outcome::Blocked });
                }
            }
        }
        Ok(Outcome::Done)
    }

    async fn retain_claims(&self, ordinal: Ordinal) -> anyhow::Result<Outcome> {
        let set = self.set;
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.controller.client.clone(), set.namespace());
        for name in set.claim_templates().iter().map(|template| set.claim_name(template, ordinal)) {
            let claim = api.get_opt(&name).await.with_context(|| format!("read PersistentVolumeClaim {name}"))?;
            if let Some(mut claim) = claim
                && let Some(owners) = claims::retained_owners(set, &claim)
            {
                claim.metadata.owner_references = Some(owners);
                let replaced = api.replace(&name, &PostParams::default(), &claim).await;
                self.record("Update", &format!("Claim {name}"), replaced.map(drop))?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Reports the result of a request as an event. A conflict is only returned, because a retry resolves it.
    fn record(&self, verb: &str, subject: &str, result: Result<(), client::Error>) -> anyhow::Result<Outcome> {
        let set = self.set;
        match &result {
            Ok(()) => {
                let message = format!("{verb} {subject} in StatefulSet {} successful", set.name());
                self.controller.recorder.about(set.object, EventType::Normal, &format!("Successful{verb}"), message);
            }
            Err(error) if is_code(error, 409) || is_namespace_terminating(error) => {}
            Err(error) => self.failed(verb, subject, &error.to_string()),
        }
        result.map(|()| Outcome::Done).with_context(|| format!("{} {subject}", verb.to_lowercase()))
    }

    fn failed(&self, verb: &str, subject: &str, cause: &str) {
        let message = format!("{verb} {subject} in StatefulSet {} failed error: {cause}", self.set.name());
        self.controller.warn(self.set, &format!("Failed{verb}"), message);
    }
}
