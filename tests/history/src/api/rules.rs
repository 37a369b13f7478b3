//! What a request may do to an object, by the rules of upstream's API server.
//!
//! Most requests are one atomic step. A deletion is not: upstream decides on one state, may mark a Pod in a write of
//! its own, and removes the object later, when other writes may have come between.

use super::model::{Delete, Kind, Object, Request, Stored, Update};

const OK: u16 = 200;
const CREATED: u16 = 201;
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;
const INVALID: u16 = 422;

/// How far a request has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    Start,
    /// A deletion saw a Pod without a node, so its grace period is 0 even if the Pod gets one.
    WithoutGrace,
    /// The request has decided to remove the object that had this UID and revision.
    Removing {
        uid: u64,
        revision: i64,
        is_marked: bool,
    },
    /// It responds with this status code.
    Done(u16),
}

#[derive(Clone, Copy, Debug)]
pub enum Effect {
    None,
    /// The UID is any. If the object is equal to the stored one, it may be written or not.
    Put(Object),
    Remove,
}

#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub effect: Effect,
    pub next: Stage,
}

fn step(effect: Effect, next: Stage) -> Step {
    Step { effect, next }
}

fn respond(code: u16) -> Step {
    step(Effect::None, Stage::Done(code))
}

/// The steps that `request` may take from `stage`. A write would get `next_revision`. A list has no steps.
pub fn steps(request: &Request, kind: Kind, stage: Stage, current: Option<Stored>, next_revision: i64) -> Vec<Step> {
    let write = |object: Object, code: u16, is_dry_run: bool| {
        vec![if is_dry_run { respond(code) } else { step(Effect::Put(object), Stage::Done(code)) }]
    };
    let new = Object { replicas: 1, ..Object::default() };
    match (*request, current) {
        (Request::List(_), _) => Vec::new(),
        _ if matches!(stage, Stage::Removing { .. }) => remove(request, stage, current),
        (Request::Create { value, has_finalizer, is_dry_run }, None) => {
            write(Object { value, has_finalizer, ..new }, CREATED, is_dry_run)
        }
        (Request::Update(update), None) if update.creates => write(changed(&update, new), CREATED, update.is_dry_run),
        (_, None) => vec![respond(NOT_FOUND)],
        (Request::Get, Some(_)) => vec![respond(OK)],
        (Request::Create { .. }, Some(_)) => vec![respond(CONFLICT)],
        (Request::Bind, Some(Stored { object, .. })) if object.is_bound || object.grace.is_some() => {
            vec![respond(CONFLICT)]
        }
        (Request::Bind, Some(Stored { object, .. })) => write(Object { is_bound: true, ..object }, CREATED, false),
        (Request::Update(asked), Some(stored)) => vec![update(&asked, stored)],
        (Request::Delete(asked), Some(stored)) => delete(&asked, kind, stage, stored, next_revision),
    }
}

fn changed(update: &Update, old: Object) -> Object {
    Object {
        value: update.value.unwrap_or(old.value),
        replicas: update.replicas.unwrap_or(old.replicas),
        status: update.status.unwrap_or(old.status),
        has_finalizer: update.has_finalizer.unwrap_or(old.has_finalizer),
        ..old
    }
}

/// Whether nothing holds a terminating object any more.
pub fn is_finalized(object: &Object) -> bool {
    object.grace == Some(0) && !object.has_finalizer
}

fn update(asked: &Update, Stored { revision, object: old }: Stored) -> Step {
    let new = changed(asked, old);
    let adds_finalizer = new.has_finalizer && !old.has_finalizer;
    if asked.if_revision.is_some_and(|required| required != revision) {
        respond(CONFLICT)
    } else if asked.if_value.is_some_and(|required| required != old.value) || (adds_finalizer && old.grace.is_some()) {
        respond(INVALID)
    } else if asked.is_dry_run {
        respond(OK)
    } else if is_finalized(&new) {
        step(Effect::None, Stage::Removing { uid: old.uid, revision, is_marked: true })
    } else {
        step(Effect::Put(new), Stage::Done(OK))
    }
}

fn delete(asked: &Delete, kind: Kind, stage: Stage, stored: Stored, next_revision: i64) -> Vec<Step> {
    let Stored { revision, object } = stored;
    if asked.if_uid.is_some_and(|uid| uid != object.uid) || asked.if_revision.is_some_and(|asked| asked != revision) {
        return vec![respond(CONFLICT)];
    }
    let mark = |grace: u8| Effect::Put(Object { grace: Some(grace), ..object });
    let removing = |revision: i64, is_marked: bool| Stage::Removing { uid: object.uid, revision, is_marked };
    let grace = if object.is_bound && stage == Stage::Start { asked.grace } else { 0 };
    let is_graceful = kind == Kind::Pod && object.grace != Some(0);
    let mut steps = vec![match object.grace {
        Some(running) if is_graceful && grace >= running => respond(OK),
        _ if object.has_finalizer || (is_graceful && grace > 0) => {
            step(mark(if is_graceful { grace } else { 0 }), Stage::Done(OK))
        }
        _ if is_graceful => step(mark(0), removing(next_revision, true)),
        _ => step(Effect::None, removing(revision, false)),
    }];
    if is_graceful && !object.is_bound {
        steps.push(step(Effect::None, Stage::WithoutGrace));
    }
    if asked.is_eviction {
        // It first adds a condition, which is an update of a field that the model does not have.
        steps.push(step(if is_finalized(&object) { Effect::Remove } else { Effect::Put(object) }, Stage::Start));
    }
    steps
}

fn remove(request: &Request, stage: Stage, current: Option<Stored>) -> Vec<Step> {
    let Stage::Removing { uid, revision, is_marked } = stage else { return Vec::new() };
    let asked = if let Request::Delete(asked) = request { *asked } else { Delete::default() };
    let mut steps = Vec::new();
    if asked.is_eviction {
        // It starts again after a conflict.
        steps.push(step(Effect::None, Stage::Start));
    }
    let is_same = current.is_some_and(|current| current.object.uid == uid);
    if is_marked && !is_same {
        steps.push(respond(OK));
    }
    let Some(current) = current else {
        steps.push(respond(NOT_FOUND));
        return steps;
    };
    let conflicts =
        (asked.if_uid.is_some() && !is_same) || (asked.if_revision.is_some() && current.revision != revision);
    if conflicts {
        steps.push(respond(CONFLICT));
    }
    if !conflicts || (is_marked && is_same) {
        steps.push(step(Effect::Remove, Stage::Done(OK)));
    }
    steps
}
