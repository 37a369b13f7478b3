//! ComponentStatuses, which are computed for each request.
//!
//! Upstream probes the scheduler and the controller manager on ports of its own machine. Here they have no ports and
//! may run anywhere, so they are healthy while they renew their leader election Lease.

use std::sync::Arc;

use api::{Object, Status};
use apiserver_auth::Objects as _;
use apiserver_auth::objects::LEASES;
use http::StatusCode;
use jiff::Timestamp;
use json::json;
use views::coordination::v1::Lease;

use crate::cache::{Cached, Facts};
use crate::http::Response;
use crate::http::params::OF_LISTS;
use crate::pipeline::Call;
use crate::pipeline::list::Page;
use crate::pipeline::render::Renderer;
use crate::rows::Row;
use crate::{bootstrap, storage};

const STORE: &str = "etcd-0";
const COMPONENTS: [&str; 3] = ["controller-manager", STORE, "scheduler"];

/// Whether the row is that of ComponentStatuses.
pub fn serves(row: &Row) -> bool {
    row.gvr.group.is_empty() && row.gvr.resource == "componentstatuses"
}

/// Responds to a get or a list. It needs no quorum, and as upstream's it has no pages or resource versions.
///
/// # Errors
/// The name is unknown, or a selector is invalid.
pub async fn handle(call: &Call<'_>) -> Result<Response, Status> {
    if !call.name.is_empty() {
        if !COMPONENTS.contains(&call.name) {
            return Err(Status::not_found("", "componentstatus", call.name));
        }
        return Ok(call.answer(StatusCode::OK, &*check(call, call.name).await?));
    }
    call.params.check(OF_LISTS)?;
    let (view, mut items) = (call.view()?, Vec::new());
    for name in COMPONENTS {
        items.push(check(call, name).await?);
    }
    items.retain(|item| view.matches(item));
    Ok(Renderer::new(call).list(call, Page::unversioned(items)).await)
}

async fn check(call: &Call<'_>, name: &str) -> Result<Arc<Cached>, Status> {
    let failure = if name == STORE {
        call.server.store_failure().await.map(|error| json!({"type": "Healthy", "status": "False", "error": error}))
    } else {
        let name = format!("kube-{name}");
        lease_failure(call.server.get(&LEASES, "kube-system", &name).as_deref(), Timestamp::now()).map(|cause| {
            json!({"type": "Healthy", "status": "False", "message": format!("Lease kube-system/{name} {cause}")})
        })
    };
    let condition = failure.unwrap_or_else(|| json!({"type": "Healthy", "status": "True", "message": "ok"}));
    let status = json!({"apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": name},
        "conditions": [condition]});
    let status = bootstrap::object(status);
    let wire = storage::encode(&status);
    let layout = storage::layout(&wire).ok_or_else(|| Status::internal("encode a ComponentStatus"))?;
    Ok(Arc::new(Cached::new(name, false, 0, wire.into(), layout, Facts::of(&call.row.resource, &status))))
}

/// Why a leader election Lease shows no running leader.
fn lease_failure(lease: Option<&Object>, now: Timestamp) -> Option<String> {
    let Some(lease) = lease else { return Some("does not exist".to_owned()) };
    let spec = Lease::of_map(lease).spec();
    let holder = spec.holder_identity();
    if holder.is_empty() {
        return Some("has no holder".to_owned());
    }
    let seconds = spec.lease_duration_seconds().unwrap_or(0);
    let renewed = spec.renew_time().parse().unwrap_or(Timestamp::UNIX_EPOCH);
    let is_expired = now.as_second() - renewed.as_second() > seconds;
    is_expired.then(|| format!("has expired: {holder} last renewed it at {renewed:.0}"))
}
