//! `eviction`: a delete of a Pod that respects disruption budgets.

use std::sync::Arc;

use api::{FieldError, Gvk, Object, Path, Reason, Status, object};
use bytes::Bytes;
use json::{Value, json};
use views::{Condition, ConditionType};

use super::budgets::selector_of;
use crate::cache::Cached;
use crate::http::Response;
use crate::pipeline::commit::{self, Prepared};
use crate::pipeline::options::{DeleteOptions, UNSAFE_DELETION};
use crate::pipeline::{Call, delete, prepare, update};
use crate::rows::Row;

/// Seconds after which a refused eviction may be tried again.
const RETRY_AFTER: u32 = 10;
/// Evictions that the disruption controller has not confirmed yet. More would make the budget too large to store.
const MAX_DISRUPTED_PODS: usize = 2000;

/// Answers `POST …/pods/NAME/eviction`.
pub async fn handle(call: &Call<'_>, body: &Bytes) -> Result<Response, Status> {
    let eviction = crate::admission::both(call, super::decode_body(call, body)?).await?;
    let named = object::name(&eviction);
    if !named.is_empty() && named != call.name {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    if object::at(&eviction, &["deleteOptions", UNSAFE_DELETION]) == Some(&Value::Bool(true)) {
        let path = Path::new("deleteOptions");
        let why = "can not be set for pod eviction, try after removing the option";
        let error = FieldError::invalid(&path.child(UNSAFE_DELETION), true, why);
        return Err(Status::invalid(&Gvk::new("policy", "v1", "Eviction"), call.name, &[error]));
    }
    let options: DeleteOptions = match eviction.get("deleteOptions") {
        None | Some(Value::Null) => DeleteOptions::default(),
        Some(value) => DeleteOptions::embedded(value)?,
    };
    for _ in 0..update::ATTEMPTS {
        // No transaction checks that the Pod is exempt, or that it has no budget.
        call.server.fresh_for_write().await?;
        if try_evict(call, options.clone()).await? {
            return Ok(super::created(call));
        }
    }
    Err(too_many(RETRY_AFTER, "the pod changes too often"))
}

/// Returns false if the Pod was replaced before it could be deleted, or was exempt from its budget and has changed.
async fn try_evict(call: &Call<'_>, mut options: DeleteOptions) -> Result<bool, Status> {
    let cached = update::current(call).await?.ok_or_else(|| call.not_found())?;
    let pod = update::decoded(call, &cached)?;
    let deletion = call.of_object("delete", call.namespace, call.name);
    // Before the budget is charged, which must not happen again in a round that can only fail.
    delete::check_preconditions(&deletion, &options, &pod, &cached)?;
    let dry_run = call.params.dry_run || options.is_dry_run();
    let may_recover = if ignores_budgets(&pod) {
        object::str_at(&pod, &["status", "phase"]) == "Pending" && !object::is_terminating(&pod)
    } else {
        spend_budget(call, &cached, &pod, dry_run).await? == Charge::Unhealthy
    };
    // A successor of the same name has not been counted against the budget.
    let preconditions = options.preconditions.get_or_insert_default();
    preconditions.uid = Some(object::uid(&pod).to_owned());
    if may_recover {
        // The Pod may become ready at any moment, so only the version that was examined may be deleted.
        preconditions.resource_version = Some(cached.revision.to_string());
    }
    let deleted = async {
        if !dry_run {
            super::disruption_target::mark(&deletion, &mut options).await?;
        }
        delete::evict(&deletion, &options).await
    };
    match deleted.await {
        Err(status) if status.is(Reason::Conflict) => Ok(false),
        result => result.map(|_| true),
    }
}

/// What an allowed eviction costs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Charge {
    NoBudget,
    /// Nothing, as long as the Pod is not ready.
    Unhealthy,
    Spent,
}

/// Pods that are over, going, or not running yet disturb nobody.
fn ignores_budgets(pod: &Object) -> bool {
    let phase = object::str_at(pod, &["status", "phase"]);
    matches!(phase, "Succeeded" | "Failed" | "Pending") || object::is_terminating(pod)
}

fn is_ready(pod: &Object) -> bool {
    let conditions = object::at(pod, &["status", "conditions"]).and_then(Value::as_array);
    conditions.into_iter().flatten().any(|c| c["type"] == "Ready" && c["status"] == "True")
}

async fn spend_budget(call: &Call<'_>, cached: &Cached, pod: &Object, dry_run: bool) -> Result<Charge, Status> {
    let rows = call.server.rows.load();
    let Some(row) = rows.find("policy", "v1", "poddisruptionbudgets").cloned() else { return Ok(Charge::NoBudget) };
    drop(rows);
    for _ in 0..update::ATTEMPTS {
        let found = budgets(call, &row, cached);
        let (budget, budget_object) = match &found[..] {
            [] => return Ok(Charge::NoBudget),
            [one] => one,
            _ => {
                return Err(Status::unexpected(
                    "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
                ));
            }
        };
        let Some(spent) = decide(call, budget_object, pod)? else { return Ok(Charge::Unhealthy) };
        if dry_run {
            return Ok(Charge::Spent);
        }
        let prepared = Prepared::new(call.server, &row, spent)?;
        if commit::put(call.server, &row, prepared, budget.revision).await?.is_some() {
            return Ok(Charge::Spent);
        }
        call.server.fresh_for_write().await?;
    }
    Err(too_many(RETRY_AFTER, "the disruption budget changes too often"))
}

/// Budgets that select the Pod.
fn budgets(call: &Call<'_>, row: &Row, pod: &Cached) -> Vec<(Arc<Cached>, Object)> {
    let mut found = Vec::new();
    for key in call.server.budgets.candidates(pod) {
        let Some(cached) = row.cache.get(&row.key(&key.namespace, &key.name)) else { continue };
        let Ok(budget) = cached.decode() else { continue };
        if selector_of(&budget).matches(&pod.facts) {
            found.push((cached, budget));
        }
    }
    found
}

/// The budget with this disruption counted; `None` when the Pod does not count against it.
fn decide(call: &Call<'_>, budget: &Object, pod: &Object) -> Result<Option<Object>, Status> {
    let number = |path: &[&str]| object::at(budget, path).and_then(Value::as_i64).unwrap_or(0);
    let (healthy, desired) = (number(&["status", "currentHealthy"]), number(&["status", "desiredHealthy"]));
    if !is_ready(pod) {
        let always = object::str_at(budget, &["spec", "unhealthyPodEvictionPolicy"]) == "AlwaysAllow";
        if always || (healthy >= desired && desired > 0) {
            return Ok(None);
        }
    }
    let name = object::name(budget);
    if number(&["status", "observedGeneration"]) < number(&["metadata", "generation"]) {
        let why = format!("The disruption budget {name} is still being processed by the server.");
        return Err(too_many(RETRY_AFTER, &why));
    }
    let allowed = number(&["status", "disruptionsAllowed"]);
    if allowed < 0 {
        let why = "pdb disruptions allowed is negative";
        return Err(invalid_budget(name, why, why));
    }
    let disrupted = object::at(budget, &["status", "disruptedPods"]).and_then(Value::as_object);
    if disrupted.is_some_and(|pods| pods.len() > MAX_DISRUPTED_PODS) {
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        return Err(invalid_budget(name, why, "too many pending evictions not confirmed by PDB controller"));
    }
    if allowed == 0 {
        let refusal = format!("The disruption budget {name} does not allow evicting pods currently");
        let why = match explanation(budget) {
            Some(it) if it.reason() == "SyncFailed" => format!("{refusal} because it failed sync: {}", it.message()),
            _ if healthy <= desired => {
                format!("The disruption budget {name} needs {desired} healthy pods and has {healthy} currently")
            }
            Some(it) => format!("{refusal} ({}): {}", it.reason(), it.message()),
            None => refusal,
        };
        // Without a time to wait: clients would sit it out silently, where the budget may take any time.
        return Err(too_many(0, &why));
    }
    let mut spent = budget.clone();
    let status = object::child_mut(&mut spent, "status");
    status.insert("disruptionsAllowed", json!(allowed - 1));
    let now = api::time::rfc3339(prepare::now());
    object::child_mut(status, "disruptedPods").insert(call.name.to_owned(), json!(now));
    if allowed == 1 {
        set_exhausted(status, &now);
    }
    Ok(Some(spent))
}

fn is_allowed_condition(condition: &Value) -> bool {
    Condition::of(condition).type_() == ConditionType::DisruptionAllowed.as_str()
}

/// Sets `DisruptionAllowed` to false in a budget's status.
fn set_exhausted(status: &mut Object, now: &str) {
    let mut condition = json!({"type": ConditionType::DisruptionAllowed.as_str(), "status": "False",
        "reason": "InsufficientPods", "message": "", "lastTransitionTime": now});
    if let Some(generation) = status.get("observedGeneration") {
        condition["observedGeneration"] = generation.clone();
    }
    let mut conditions = status.get("conditions").and_then(Value::as_array).cloned().unwrap_or_default();
    match conditions.iter_mut().find(|existing| is_allowed_condition(existing)) {
        Some(existing) => *existing = condition,
        None => conditions.push(condition),
    }
    status.insert("conditions", Value::Array(conditions));
}

/// The budget's `DisruptionAllowed` condition, if it is false and has a message.
fn explanation(budget: &Object) -> Option<Condition<'_>> {
    let conditions = object::at(budget, &["status", "conditions"]).and_then(Value::as_array)?;
    let condition = Condition::of(conditions.iter().find(|condition| is_allowed_condition(condition))?);
    (condition.is_false() && !condition.message().is_empty()).then_some(condition)
}

/// `retry` is in seconds; 0 leaves it to the client.
fn too_many(retry: u32, why: &str) -> Status {
    let message = "Cannot evict pod as it would violate the pod's disruption budget.";
    let status = Status::too_many_requests(message, retry);
    debug_assert!(status.is(Reason::TooManyRequests));
    with_budget_cause(status, why)
}

fn invalid_budget(name: &str, why: &str, cause: &str) -> Status {
    let cause = format!("The disruption budget {name} does not allow evicting pods currently: {cause}");
    with_budget_cause(Status::forbidden("policy", "poddisruptionbudget", name, why), &cause)
}

/// Clients recognize a refusal by a budget by this cause.
fn with_budget_cause(mut status: Status, why: &str) -> Status {
    status.details.get_or_insert_default().causes.push(api::status::Cause {
        reason: "DisruptionBudget".to_owned(),
        message: why.to_owned(),
        field: String::new(),
    });
    status
}
