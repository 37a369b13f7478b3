//! Brings the caches up to date for the admission decisions that upstream takes from the store, not from an informer.
//!
//! The plugins themselves read only the caches. docs/internals/cached-decisions.md lists the decisions.

use std::time::{Duration, Instant};

use api::{Object, Reason, Status};
use apiserver_admission::limit_ranger::LimitRanger;
use apiserver_admission::namespace_lifecycle::NamespaceLifecycle;
use apiserver_admission::{Operation, Plugin as _, Request, app_author, service_account};
use apiserver_auth::Objects as _;
use apiserver_auth::cache::Cache;
use apiserver_auth::objects::{NAMESPACES, PODS, RUNTIME_CLASSES, SERVICE_ACCOUNTS};
use apiserver_auth::rbac::escalation;
use apiserver_auth::user::GROUP_MASTERS;
use views::NamespacePhase;
use views::core::v1::{Namespace, Pod};

use super::Write;
use super::builtin::{self, Refused};
use crate::pipeline::Call;

/// How long a read of a namespace's LimitRanges, or the deletion of a namespace, counts as recent. As upstream.
const RECENT: Duration = Duration::from_secs(30);
const MAX_NAMESPACES: usize = 20_000;
/// About the longest that upstream waits for the controller to create a namespace's default ServiceAccount.
const DEFAULT_ACCOUNT_TIMEOUT: Duration = Duration::from_millis(1800);

/// What this server has done lately, by namespace.
pub struct LiveReads {
    limit_ranges_read: Cache<String, Instant>,
    deleted: Cache<String, Instant>,
}

impl Default for LiveReads {
    fn default() -> Self {
        Self { limit_ranges_read: Cache::new(MAX_NAMESPACES), deleted: Cache::new(MAX_NAMESPACES) }
    }
}

impl LiveReads {
    /// Forgets the namespaces that were not used since the previous call.
    pub fn rest(&self) {
        self.limit_ranges_read.rest();
        self.deleted.rest();
    }
}

fn is_recent(times: &Cache<String, Instant>, namespace: &str) -> bool {
    times.get(namespace).is_some_and(|time| time.elapsed() < RECENT)
}

/// Boxed, so that the futures of all other writes do not grow.
async fn catch_up(call: &Call<'_>) -> Result<(), Status> {
    Box::pin(call.server.fresh_for_write()).await
}

/// Records the deletion of a namespace, which may be acknowledged before a lagging cache has it.
pub fn note_deletion(call: &Call<'_>) {
    if call.row.gvr == *NAMESPACES {
        call.server.access.live_reads.deleted.insert(call.name.to_owned(), Instant::now());
    }
}

/// Catches up for the plugins that would otherwise admit a request, or refuse it too late for [`retry`].
pub async fn before_mutation(call: &Call<'_>, operation: Operation) -> Result<(), Status> {
    let (access, namespace) = (&call.server.access, call.namespace);
    let LiveReads { limit_ranges_read, deleted } = &access.live_reads;
    if LimitRanger.handles(operation, &call.row.gvr, call.subresource) && !is_recent(limit_ranges_read, namespace) {
        let began = Instant::now();
        catch_up(call).await?;
        limit_ranges_read.insert(namespace.to_owned(), began);
        return Ok(());
    }
    // Pod Security and policies rely on NamespaceLifecycle to find a new namespace.
    let is_unknown =
        || !access.admission.has(NamespaceLifecycle.name()) && call.server.get(&NAMESPACES, "", namespace).is_none();
    let needs_namespace =
        operation == Operation::Create && !namespace.is_empty() && (is_recent(deleted, namespace) || is_unknown());
    let needs_account = call.subresource == "ephemeralcontainers";
    if needs_namespace || needs_account { catch_up(call).await } else { Ok(()) }
}

/// Repeats the built-in mutating pass over a refused create, since what a plugin looked up may have been written
/// through another server a moment ago. The first pass saw the caches at revision `known` or later.
pub async fn retry(
    call: &Call<'_>,
    write: Write<'_>,
    mut refused: Box<Refused>,
    known: i64,
    is_whole_pass: bool,
) -> Result<Object, Status> {
    let status = &refused.status;
    if write.operation != Operation::Create || !(status.is(Reason::Forbidden) || status.is(Reason::NotFound)) {
        return Err(refused.status);
    }
    call.server.fresh_for_write().await?;
    let has_default_account = || call.server.get(&SERVICE_ACCOUNTS, call.namespace, service_account::DEFAULT).is_some();
    let progress = &call.server.caches.progress;
    // Looked up before the pass, so that an account that appears meanwhile is not missed.
    let had_default_account = has_default_account();
    if progress.applied() != known {
        match builtin::mutate(call, write, refused.object, is_whole_pass) {
            Ok(object) => return Ok(object),
            Err(again) => refused = again,
        }
    }
    if had_default_account || !uses_default_account(call, &refused) {
        return Err(refused.status);
    }
    let created = async {
        loop {
            let applied = progress.applied();
            if has_default_account() {
                return;
            }
            progress.wait(applied + 1, DEFAULT_ACCOUNT_TIMEOUT).await;
        }
    };
    if tokio::time::timeout(DEFAULT_ACCOUNT_TIMEOUT, created).await.is_err() {
        return Err(refused.status);
    }
    builtin::mutate(call, write, refused.object, is_whole_pass).map_err(|refused| refused.status)
}

/// Whether a refused Pod uses the default ServiceAccount, in a namespace that is going to have one.
fn uses_default_account(call: &Call<'_>, refused: &Refused) -> bool {
    let is_active =
        |namespace: &Object| Namespace::of_map(namespace).status().phase() != Some(NamespacePhase::Terminating);
    call.row.gvr == *PODS
        && Pod::of_map(&refused.object).spec().service_account_name() == service_account::DEFAULT
        && call.server.get(&NAMESPACES, "", call.namespace).is_some_and(|namespace| is_active(&namespace))
}

/// Catches up if a policy or webhook has given a new Pod a ServiceAccount or RuntimeClass that is not cached.
pub async fn after_dynamic_change(call: &Call<'_>, request: &Request<'_>) -> Result<(), Status> {
    let is_new_pod = request.operation == Operation::Create && *request.gvr == *PODS && request.subresource.is_empty();
    let Some(pod) = request.object.as_ref().filter(|_| is_new_pod) else { return Ok(()) };
    let spec = Pod::of_map(pod).spec();
    let is_missing = |gvr, namespace, name: &str| !name.is_empty() && call.server.get(gvr, namespace, name).is_none();
    let is_incomplete = is_missing(&SERVICE_ACCOUNTS, call.namespace, spec.service_account_name())
        || is_missing(&RUNTIME_CLASSES, "", spec.runtime_class_name());
    if is_incomplete { catch_up(call).await } else { Ok(()) }
}

/// Catches up if the validation of `new` depends on other objects in a way that grants rights.
pub async fn before_validation(call: &Call<'_>, new: &Object, old: Option<&Object>) -> Result<(), Status> {
    if checks_escalation(call, new, old) || crate::checks::reads_other_objects(call, new, old) {
        catch_up(call).await
    } else {
        Ok(())
    }
}

/// Whether the writer's own rules are compared with those that `new` grants.
fn checks_escalation(call: &Call<'_>, new: &Object, old: Option<&Object>) -> bool {
    let Call { user, namespace, name, .. } = *call;
    match call.row.gvr.group.as_str() {
        escalation::GROUP => {
            let write = escalation::Write { user, resource: &call.row.gvr.resource, namespace, name, object: new, old };
            !escalation::is_exempt(&write, &*call.server.access.authorizer, &**call.server)
        }
        app_author::GROUP if call.row.gvr.resource == "apps" && call.subresource.is_empty() => {
            !user.in_group(GROUP_MASTERS) && old.is_none_or(|old| old.get("spec") != new.get("spec"))
        }
        _ => false,
    }
}
