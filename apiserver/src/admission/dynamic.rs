//! Runs policies and webhooks in upstream's order, on the request as upstream presents it to them.

use std::time::Instant;

use api::{Object, Status, object, validate};
use apiserver_admission::config::DYNAMIC_PLUGINS;
use apiserver_admission::{Operation, Pass, Request, Timed as _};
use json::{Value, json};

use super::{Reinvocation, Write, builtin, live_reads, select};
use crate::metrics::Admissions;
use crate::pipeline::options::DeleteOptions;
use crate::pipeline::{Call, decode, prepare, update};
use crate::subresources::scale;

const MANAGED_FIELDS: &str = "managedFields";

/// In the order of [`DYNAMIC_PLUGINS`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Plugin {
    MutatingPolicy,
    MutatingWebhook,
    ValidatingPolicy,
    ValidatingWebhook,
}

impl Plugin {
    pub const ALL: [Self; 4] =
        [Self::MutatingPolicy, Self::MutatingWebhook, Self::ValidatingPolicy, Self::ValidatingWebhook];

    pub fn policy(pass: Pass) -> Self {
        if pass == Pass::Admit { Self::MutatingPolicy } else { Self::ValidatingPolicy }
    }

    pub fn webhook(pass: Pass) -> Self {
        if pass == Pass::Admit { Self::MutatingWebhook } else { Self::ValidatingWebhook }
    }

    pub fn name(self) -> &'static str {
        DYNAMIC_PLUGINS[self as usize]
    }

    /// Runs the plugin's work and records its duration.
    async fn timed(
        self,
        call: &Call<'_>,
        operation: Operation,
        work: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Status> {
        let began = Instant::now();
        let outcome = work.await;
        let pass =
            if matches!(self, Self::MutatingPolicy | Self::MutatingWebhook) { Pass::Admit } else { Pass::Validate };
        // The built-in plugins take the slots from the start.
        let slot = Admissions::SLOTS - Self::ALL.len() + self as usize;
        call.server.metrics.admissions.plugin((slot, self.name()), operation, pass, outcome.is_err(), began.elapsed());
        outcome
    }
}

/// Which dynamic plugins of one pass may match a request.
#[derive(Clone, Copy)]
pub struct Selected {
    pub policies: bool,
    pub webhooks: bool,
}

/// The parts of a request that policies and webhooks see differently from the built-in plugins.
struct Presented {
    name: String,
    /// For `scale`, the Scale of the stored object.
    old_scale: Option<Object>,
    /// A patch is presented as an update.
    update_options: Option<Object>,
}

impl Presented {
    fn of(call: &Call<'_>, write: Write<'_>, new: &Object) -> Self {
        let is_patch = views::Object::of_map(write.options).kind() == "PatchOptions";
        Self {
            name: if call.name.is_empty() { object::name(new) } else { call.name }.to_owned(),
            old_scale: write.old.filter(|_| call.subresource == "scale").map(|old| scale::of(call.row, old)),
            update_options: is_patch.then(|| {
                let mut options = write.options.clone();
                options.insert("kind", Value::from("UpdateOptions"));
                options
            }),
        }
    }

    /// The request, and for `scale` the object that is scaled.
    fn request<'r>(&'r self, call: &'r Call<'_>, write: Write<'r>, new: Object) -> (Request<'r>, Option<Object>) {
        let (object, parent) =
            if self.old_scale.is_some() { (scale::of(call.row, &new), Some(new)) } else { (new, None) };
        let write = Write {
            old: self.old_scale.as_ref().or(write.old),
            options: self.update_options.as_ref().unwrap_or(write.options),
            ..write
        };
        (request(call, write, &self.name, Some(object)), parent)
    }
}

pub(super) fn request<'r>(call: &'r Call<'_>, write: Write<'r>, name: &'r str, object: Option<Object>) -> Request<'r> {
    let is_namespace = call.row.gvr.group.is_empty() && call.row.gvr.resource == "namespaces";
    Request {
        gvk: builtin::kind(call),
        name,
        namespace: if is_namespace { name } else { call.namespace },
        ..builtin::request(call, write, object)
    }
}

/// Completes the mutating pass, which `began` with the built-in plugins and their result `admitted`.
pub async fn mutate(
    call: &Call<'_>,
    write: Write<'_>,
    selected: Selected,
    began: Instant,
    admitted: Result<Object, Status>,
) -> Result<Object, Status> {
    let outcome = match admitted {
        Ok(object) => mutate_object(call, write, selected, object).await,
        refused => refused,
    };
    call.server.metrics.admissions.pass(write.operation, Pass::Admit, outcome.is_err(), began.elapsed());
    outcome
}

async fn mutate_object(
    call: &Call<'_>,
    write: Write<'_>,
    selected: Selected,
    mut new: Object,
) -> Result<Object, Status> {
    let is_stored = call.subresource.is_empty() && !crate::subresources::is_virtual(call.row);
    if write.operation == Operation::Create && is_stored {
        remove_server_fields(call, &mut new);
    }
    let managed = object::metadata(&new).and_then(|metadata| metadata.get(MANAGED_FIELDS)).cloned();
    let presented = Presented::of(call, write, &new);
    let (mut request, parent) = presented.request(call, write, new);
    let changed = run_mutating(call, selected, &mut request).await?;
    let mut new = request.object.unwrap_or_default();
    if let Some(mut parent) = parent {
        if changed {
            scale::set(call.row, &mut parent, &new);
        }
        return Ok(parent);
    }
    if changed {
        restore_invalid_managed_fields(call, &mut new, managed);
        prepare::settle_owners(call, &mut new, " after mutating admission happens");
        if is_stored || write.old.is_some() {
            check_identity(call, &mut new, write.old)?;
        }
    }
    Ok(new)
}

/// Removes what the server overwrites in a new object, so that no policy or webhook trusts the client's values.
fn remove_server_fields(call: &Call<'_>, new: &mut Object) {
    let metadata = object::metadata_mut(new);
    for key in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        metadata.remove(key);
    }
    if !call.row.resource.namespaced {
        metadata.remove("namespace");
    }
}

fn restore_invalid_managed_fields(call: &Call<'_>, new: &mut Object, before: Option<Value>) {
    let metadata = object::metadata_mut(new);
    let after = metadata.get(MANAGED_FIELDS).filter(|after| Some(*after) != before.as_ref());
    let Some(Err(why)) = after.map(api::apply::check_managed_fields) else { return };
    match before {
        Some(before) => drop(metadata.insert(MANAGED_FIELDS, before)),
        None => drop(metadata.remove(MANAGED_FIELDS)),
    }
    call.warn([format!(
        ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated mutating \
         admission controller; please fix your requests: {why}"
    )]);
}

/// Repeats the checks that preceded admission: a mutation cannot move the write to another namespace or revision.
/// Validation rejects changes of the other immutable metadata later.
fn check_identity(call: &Call<'_>, new: &mut Object, old: Option<&Object>) -> Result<(), Status> {
    decode::settle_namespace(call, new)?;
    let Some(old) = old else {
        return if call.name.is_empty() { Ok(()) } else { update::check_name(call, new) };
    };
    let stored = object::resource_version(old);
    if !["", "0", stored].contains(&object::resource_version(new)) {
        return Err(Status::modified(&call.row.gvr.group, &call.row.gvr.resource, call.name));
    }
    let metadata = object::metadata_mut(new);
    metadata.insert("resourceVersion", Value::from(stored));
    if !call.row.resource.namespaced {
        metadata.remove("namespace");
    }
    validate::meta::before_update(new, old);
    Ok(())
}

/// Runs mutating policies and webhooks, and returns whether they changed the object. If they did, the built-in plugins
/// run a second time, followed by the policies and webhooks that asked for reinvocation.
async fn run_mutating(call: &Call<'_>, selected: Selected, request: &mut Request<'_>) -> Result<bool, Status> {
    let (mut policies, mut webhooks) = (Reinvocation::default(), Reinvocation::default());
    let mut outcome = round(call, selected, request, &mut policies, &mut webhooks).await;
    let changed = policies.has_changed() || webhooks.has_changed();
    if changed && outcome.is_ok() {
        outcome = call.server.access.admission.admit_part(request, &**call.server);
    }
    if changed && outcome.is_ok() {
        outcome = round(call, selected, request, &mut policies, &mut webhooks).await;
    }
    call.warn(request.take_warnings());
    outcome.map(|()| changed)
}

async fn round(
    call: &Call<'_>,
    selected: Selected,
    request: &mut Request<'_>,
    policies: &mut Reinvocation,
    webhooks: &mut Reinvocation,
) -> Result<(), Status> {
    let (dynamic, operation) = (&call.server.admission, request.operation);
    if selected.policies && policies.begin(request.object.as_ref()) {
        Plugin::MutatingPolicy.timed(call, operation, dynamic.policies.mutate(call, request, policies)).await?;
        policies.end(request.object.as_ref());
    }
    if selected.webhooks && webhooks.begin(request.object.as_ref()) {
        Plugin::MutatingWebhook.timed(call, operation, dynamic.webhooks.mutate(call, request, webhooks)).await?;
        webhooks.end(request.object.as_ref());
    }
    if policies.has_changed() || webhooks.has_changed() {
        live_reads::after_dynamic_change(call, request).await?;
    }
    Ok(())
}

/// The whole validating pass.
pub async fn validate(call: &Call<'_>, write: Write<'_>, selected: Selected, new: Object) -> Result<Object, Status> {
    let began = Instant::now();
    let outcome = async {
        let new = builtin::validate(call, write, new, false)?;
        let presented = Presented::of(call, write, &new);
        let (request, parent) = presented.request(call, write, new);
        run_validating(call, selected, &request).await?;
        Ok(parent.or(request.object).unwrap_or_default())
    };
    let outcome: Result<Object, Status> = outcome.await;
    call.server.metrics.admissions.pass(write.operation, Pass::Validate, outcome.is_err(), began.elapsed());
    outcome
}

async fn run_validating(call: &Call<'_>, selected: Selected, request: &Request<'_>) -> Result<(), Status> {
    let (dynamic, operation) = (&call.server.admission, request.operation);
    let mut outcome = Ok(());
    if selected.policies {
        outcome = Plugin::ValidatingPolicy.timed(call, operation, dynamic.policies.validate(call, request)).await;
    }
    if selected.webhooks && outcome.is_ok() {
        outcome = Plugin::ValidatingWebhook.timed(call, operation, dynamic.webhooks.validate(call, request)).await;
    }
    call.warn(request.take_warnings());
    outcome
}

/// Both passes over a deletion or a connection, with the built-in plugins. Returns whether the object changed.
pub(super) async fn run_both(call: &Call<'_>, request: &mut Request<'_>) -> Result<bool, Status> {
    let (server, operation) = (&**call.server, request.operation);
    let began = Instant::now();
    let mutated = match (server.access.admission.admit_part(request, server), select(call, Pass::Admit, operation)) {
        (Ok(()), Some(selected)) => run_mutating(call, selected, request).await,
        (admitted, _) => admitted.map(|()| false),
    };
    server.metrics.admissions.pass(operation, Pass::Admit, mutated.is_err(), began.elapsed());
    let changed = mutated?;
    let began = Instant::now();
    let valid = match (server.access.admission.validate_part(request, server), select(call, Pass::Validate, operation))
    {
        (Ok(()), Some(selected)) => run_validating(call, selected, request).await,
        (valid, _) => valid,
    };
    server.metrics.admissions.pass(operation, Pass::Validate, valid.is_err(), began.elapsed());
    call.warn(request.take_warnings());
    valid.map(|()| changed)
}

pub async fn delete(call: &Call<'_>, asked: &DeleteOptions, old: &Object) -> Result<(), Status> {
    let dry_run = call.params.dry_run || asked.is_dry_run();
    let options = delete_options(asked, dry_run);
    let write = Write { operation: Operation::Delete, old: Some(old), options: &options };
    let mut request = Request { dry_run, ..request(call, write, call.name, None) };
    run_both(call, &mut request).await.map(drop)
}

fn delete_options(asked: &DeleteOptions, dry_run: bool) -> Object {
    let preconditions = asked.preconditions.as_ref().map(|preconditions| {
        without_nulls(json!({"uid": preconditions.uid, "resourceVersion": preconditions.resource_version}))
    });
    without_nulls(json!({
        "apiVersion": "meta.k8s.io/v1",
        "kind": "DeleteOptions",
        "gracePeriodSeconds": asked.grace_period_seconds,
        "preconditions": preconditions,
        "orphanDependents": asked.orphan_dependents,
        "propagationPolicy": asked.propagation_policy,
        "ignoreStoreReadErrorWithClusterBreakingPotential": asked.ignore_read_errors,
        "dryRun": dry_run.then_some(["All"]),
    }))
}

fn without_nulls(value: Value) -> Object {
    let Value::Object(mut object) = value else { return Object::new() };
    object.retain(|_, value| !value.is_null());
    object
}
