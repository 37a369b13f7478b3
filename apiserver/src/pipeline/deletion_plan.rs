//! Decides what a deletion does to an object: its grace period, its finalizers, and whether it is removed now.

use api::table::{Grace, Resource};
use api::{Object, Status, object};
use json::Value;

use super::options::{DeleteOptions, Propagation};
use super::{Call, prepare};
use crate::quirks;

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// What to do with an object that is to be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// An earlier deletion waits for the grace period or a namespace's content, and this one has no effect on it.
    Pending,
    /// It is already marked as this deletion would mark it.
    Nothing,
    /// Store it with deletionTimestamp and finalizers.
    Mark,
    /// Store it so, and then remove it, so that its last event shows that it was deleted.
    MarkAndRemove,
    Remove,
}

/// The object as a deletion leaves it, and how that is stored.
pub fn plan(call: &Call<'_>, asked: &DeleteOptions, old: &Object) -> Result<(Object, Step), Status> {
    plan_at(&call.row.resource, asked, old, prepare::now())
}

/// `now` is in Unix seconds.
fn plan_at(resource: &Resource, asked: &DeleteOptions, old: &Object, now: i64) -> Result<(Object, Step), Status> {
    let mut new = old.clone();
    if let Some(withhold) = resource.hooks.withhold.filter(|_| !object::is_terminating(old)) {
        withhold(&mut new, now);
        if is_namespaces(resource) {
            // For a namespace alone, upstream takes this option to mean foreground deletion.
            let waits = (asked.orphan_dependents == Some(false)).then_some(Propagation::Foreground);
            settle_finalizers(waits.or(asked.propagation()), false, &mut new);
        }
        return Ok((new, Step::Mark));
    }
    if has_content(resource, old) {
        return Ok((new, Step::Pending));
    }
    let seconds = match grace(resource, asked, &mut new, now)? {
        Graceful::Pending => return Ok((new, Step::Pending)),
        Graceful::Seconds(seconds) => Some(seconds),
        Graceful::No => None,
    };
    let gvr = resource.gvr();
    let propagation = if quirks::has_no_dependents(&gvr) { Some(Propagation::Background) } else { asked.propagation() };
    settle_finalizers(propagation, quirks::orphans_by_default(&gvr), &mut new);
    let step = match seconds {
        Some(0) if !has_finalizers(resource, &new) => Step::MarkAndRemove,
        Some(_) => Step::Mark,
        // The response and the last event show the object as it was stored.
        None if !has_finalizers(resource, &new) => return Ok((old.clone(), Step::Remove)),
        None => {
            let end = deletion_time(old).map_or(now, |end| end.min(now));
            mark(&mut new, end, 0);
            if new == *old { Step::Nothing } else { Step::Mark }
        }
    };
    Ok((new, step))
}

/// The options of a single deletion as policies and webhooks see them. A Pod's first has its effective grace period.
pub fn effective_options(resource: &Resource, asked: &DeleteOptions, old: &Object, new: &Object) -> DeleteOptions {
    let is_first = resource.hooks.grace.is_some() && !object::is_terminating(old);
    let grace_period_seconds = if is_first { grace_period(new) } else { asked.grace_period_seconds };
    DeleteOptions { grace_period_seconds, ..asked.clone() }
}

fn grace_period(object: &Object) -> Option<i64> {
    object::at(object, &["metadata", "deletionGracePeriodSeconds"]).and_then(Value::as_i64)
}

/// Whether `metadata.finalizers` or, in a namespace, `spec.finalizers` are left.
pub fn has_finalizers(resource: &Resource, object: &Object) -> bool {
    has_items(object, "metadata") || has_content(resource, object)
}

/// Whether it is a namespace that is not empty yet. A custom resource may have `spec.finalizers` with another meaning.
fn has_content(resource: &Resource, object: &Object) -> bool {
    is_namespaces(resource) && has_items(object, "spec")
}

fn has_items(object: &Object, parent: &str) -> bool {
    object::at(object, &[parent, "finalizers"]).and_then(Value::as_array).is_some_and(|list| !list.is_empty())
}

fn is_namespaces(resource: &Resource) -> bool {
    resource.group.is_empty() && resource.plural == "namespaces"
}

fn deletion_time(object: &Object) -> Option<i64> {
    api::time::parse_rfc3339(object::meta_str(object, "deletionTimestamp")).ok()
}

enum Graceful {
    /// A grace period is running already, and is not shortened by this request.
    Pending,
    Seconds(i64),
    No,
}

/// Starts or shortens the grace period of a kind that has one.
fn grace(resource: &Resource, asked: &DeleteOptions, object: &mut Object, now: i64) -> Result<Graceful, Status> {
    let Some(hook) = resource.hooks.grace else { return Ok(Graceful::No) };
    let wanted = asked.grace_period_seconds.map(|seconds| if seconds < 0 { 1 } else { seconds });
    if !object::is_terminating(object) {
        let seconds = match hook(object, wanted)? {
            Grace::Immediate => 0,
            Grace::Seconds(seconds) => seconds,
        };
        mark(object, now.saturating_add(seconds), seconds);
        return Ok(Graceful::Seconds(seconds));
    }
    let running = grace_period(object).unwrap_or(0);
    if running == 0 {
        return Ok(Graceful::No);
    }
    let Some(wanted) = wanted.filter(|wanted| *wanted < running) else { return Ok(Graceful::Pending) };
    let end = deletion_time(object).unwrap_or(0).saturating_sub(running).saturating_add(wanted);
    // A period that is over already becomes one second, so that it is still the kubelet that removes the Pod.
    let seconds = if end <= now { wanted.min(1) } else { wanted };
    mark(object, end.max(now), seconds);
    Ok(Graceful::Seconds(seconds))
}

/// Sets the end and the length of the grace period. The first time, that is a new generation.
fn mark(object: &mut Object, end: i64, seconds: i64) {
    let is_first = !object::is_terminating(object);
    let metadata = object::metadata_mut(object);
    metadata.insert("deletionTimestamp", Value::from(api::time::rfc3339(end)));
    metadata.insert("deletionGracePeriodSeconds", Value::from(seconds));
    if let Some(generation) = metadata.get("generation").and_then(Value::as_i64).filter(|g| is_first && *g > 0) {
        metadata.insert("generation", Value::from(generation + 1));
    }
}

/// Puts the garbage collector's finalizers in order.
fn settle_finalizers(asked: Option<Propagation>, orphans_by_default: bool, new: &mut Object) {
    let before: Vec<String> = object::metadata(new)
        .and_then(|m| m.get("finalizers"))
        .and_then(Value::as_array)
        .map(|f| f.iter().filter_map(Value::as_str).map(str::to_owned).collect())
        .unwrap_or_default();
    let had = |name: &str| before.iter().any(|f| f == name);
    let orphan = match asked {
        Some(propagation) => propagation == Propagation::Orphan,
        None => had(ORPHAN) || (orphans_by_default && !had(FOREGROUND)),
    };
    let foreground = match asked {
        Some(propagation) => propagation == Propagation::Foreground,
        None => had(FOREGROUND) && !orphan,
    };
    let mut after: Vec<String> = before.iter().filter(|f| *f != ORPHAN && *f != FOREGROUND).cloned().collect();
    if orphan {
        after.push(ORPHAN.to_owned());
    }
    if foreground {
        after.push(FOREGROUND.to_owned());
    }
    let sorted = |list: &[String]| {
        let mut list = list.to_vec();
        list.sort();
        list
    };
    if sorted(&after) == sorted(&before) {
        return;
    }
    let metadata = object::metadata_mut(new);
    if after.is_empty() {
        metadata.remove("finalizers");
    } else {
        metadata.insert("finalizers", Value::from(after));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use json::json;

    use super::*;

    #[test]
    fn a_running_grace_period_can_only_be_shortened() {
        let table = api::builtin::table();
        let pods = table.get(&api::Gvr::new("", "v1", "pods")).unwrap();
        // The Pod was first deleted at 1000, and it is now 1010.
        for (running, wanted, step, end, seconds) in [
            (30, None, Step::Pending, 1030, 30),
            (30, Some(60), Step::Pending, 1030, 30),
            (30, Some(20), Step::Mark, 1020, 20),
            (30, Some(5), Step::Mark, 1010, 1),
            (30, Some(-1), Step::Mark, 1010, 1),
            (1, Some(-1), Step::Pending, 1001, 1),
            (30, Some(0), Step::MarkAndRemove, 1010, 0),
            (0, None, Step::Remove, 1000, 0),
            (0, Some(30), Step::Remove, 1000, 0),
        ] {
            let marked = |end, seconds| {
                let mut pod = Object::new();
                mark(&mut pod, end, seconds);
                pod
            };
            let asked = DeleteOptions { grace_period_seconds: wanted, ..DeleteOptions::default() };
            let planned = plan_at(pods, &asked, &marked(1000 + running, running), 1010).unwrap();
            assert_eq!(planned, (marked(end, seconds), step), "{running} {wanted:?}");
        }
    }

    #[test]
    fn finalizers_follow_the_policy() {
        use Propagation::{Background, Foreground, Orphan};
        for (had, asked, default, expected) in [
            (&[][..], None, false, &[][..]),
            (&[], None, true, &["orphan"]),
            (&[], Some(Foreground), false, &["foregroundDeletion"]),
            (&["x"], Some(Orphan), false, &["x", "orphan"]),
            (&["orphan", "x"], Some(Background), true, &["x"]),
            (&["orphan"], None, false, &["orphan"]),
            (&["foregroundDeletion"], None, true, &["foregroundDeletion"]),
        ] {
            let mut object = Object::new();
            object::metadata_mut(&mut object).insert("finalizers", json!(had));
            settle_finalizers(asked, default, &mut object);
            let after: Vec<String> = object::metadata(&object)
                .and_then(|m| m.get("finalizers"))
                .map(|f| json::from_value(f.clone()).unwrap())
                .unwrap_or_default();
            assert_eq!(after, expected, "{had:?} {asked:?} {default}");
        }
    }
}
