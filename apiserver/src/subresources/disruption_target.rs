//! Sets the `DisruptionTarget` condition on a Pod that is being evicted. A Job's Pod failure policy uses it to tell a
//! drained node from a failure of the program.

use api::{Object, Status, object};
use json::{Value, json};
use views::{Condition, ConditionType};

use crate::pipeline::attempts::{self, Attempt};
use crate::pipeline::commit::{self, Prepared};
use crate::pipeline::options::DeleteOptions;
use crate::pipeline::{Call, delete, prepare, update};

const CONDITION: &str = ConditionType::DisruptionTarget.as_str();
const REASON: &str = "EvictionByEvictionAPI";

/// Writes the condition if the Pod meets the preconditions of `options`.
///
/// A `resourceVersion` precondition is advanced to this write, so that the deletion that follows still meets it.
pub async fn mark(call: &Call<'_>, options: &mut DeleteOptions) -> Result<(), Status> {
    let asked = &*options;
    let marked = attempts::run(call, call.row, call.name, |cached| async move {
        let cached = cached.ok_or_else(|| call.not_found())?;
        let mut pod = update::decoded(call, &cached)?;
        delete::check_preconditions(call, asked, &pod, &cached)?;
        // Another deletion has marked it and is about to remove it. Upstream stores no update of such a Pod either.
        let is_being_removed = update::goes_with_update(call, &pod, &pod);
        if is_being_removed || !set_condition(&mut pod, &api::time::rfc3339(prepare::now())) {
            return Ok(Attempt::Unwritten(cached));
        }
        let prepared = Prepared::new(call.server, call.row, pod)?;
        Ok(Attempt::Sent(commit::put(call.server, call.row, prepared, cached.revision).await))
    });
    let revision = marked.await?.revision;
    if let Some(version) = options.preconditions.as_mut().and_then(|all| all.resource_version.as_mut()) {
        *version = revision.to_string();
    }
    Ok(())
}

/// Returns whether the Pod changed.
fn set_condition(pod: &mut Object, now: &str) -> bool {
    let mut condition = json!({"type": CONDITION, "status": "True", "reason": REASON,
        "message": "Eviction API: evicting", "lastProbeTime": null, "lastTransitionTime": now});
    let conditions = object::child_mut(pod, "status").entry("conditions").or_insert_with(|| json!([]));
    let Value::Array(conditions) = conditions else {
        *conditions = json!([condition]);
        return true;
    };
    let Some(existing) = conditions.iter_mut().find(|existing| Condition::of(existing).type_() == CONDITION) else {
        conditions.push(condition);
        return true;
    };
    let old = Condition::of(existing);
    if old.is_true() {
        if old.reason() == REASON {
            return false;
        }
        condition["lastTransitionTime"] = Some(old.last_transition_time()).filter(|time| !time.is_empty()).into();
    }
    *existing = condition;
    true
}
