//! Deletes the APIService and the ClusterRole that earlier versions created for the built-in metrics API.
//!
//! They have the names of metrics-server's objects, so Helm and server-side apply refuse to install that.

use std::sync::Arc;

use api::Object;
use views::rbac::v1::RoleBinding;

use super::api_service::{self, Destination};
use crate::bootstrap::Failure;
use crate::kept::writer::{Writer, held, read};
use crate::pipeline::commit::unavailable;
use crate::server::Shared;

const API_SERVICE: &str = "v1beta1.metrics.k8s.io";
const ROLE: &str = "system:aggregated-metrics-reader";
const RBAC: &str = "rbac.authorization.k8s.io";
const MANAGER: &str = "kube-apiserver";

/// Deletes the objects unless a user has changed them or an older server still runs, which needs the APIService.
///
/// # Errors
/// The store or a delete failed.
pub async fn run(server: &Arc<Shared>) -> Result<(), Failure> {
    let rows = server.rows.load_full();
    let is_bound = || {
        let bindings = ["clusterrolebindings", "rolebindings"].into_iter().filter_map(|it| rows.find(RBAC, "v1", it));
        bindings.flat_map(|row| held(row)).any(|binding| RoleBinding::of_map(&binding).role_ref().name() == ROLE)
    };
    for (group, plural, name) in [(api_service::GROUP, api_service::PLURAL, API_SERVICE), (RBAC, "clusterroles", ROLE)]
    {
        let Some(row) = rows.find(group, "v1", plural) else { continue };
        let Some(cached) = row.cache.get(name) else { continue };
        let is_unused = |stored: &Object| if name == ROLE { !is_bound() } else { Destination::of(stored).is_none() };
        if !read(&cached).is_some_and(|stored| is_untouched(&stored) && is_unused(&stored)) {
            continue;
        }
        let upgraded = crate::servers::all_aggregate(server).await;
        if !upgraded.map_err(|error| ("list the API servers".to_owned(), unavailable(error)))? {
            return Ok(());
        }
        Writer::new(server, row, MANAGER).delete_at(name, cached.revision).await?;
        tracing::info!(plural, name, "deleted an object that the built-in metrics API no longer needs");
    }
    Ok(())
}

/// Whether the API server is the only one that has written the object.
fn is_untouched(stored: &Object) -> bool {
    let managers = views::Object::of_map(stored).metadata().managed_fields();
    !managers.is_empty() && managers.iter().all(|entry| entry.manager() == MANAGER)
}
