//! Restores default roles and bindings as soon as they are deleted.
//!
//! Upstream does so only at the next start. Until then, deleting all ClusterRoleBindings would stop the controllers
//! and lock the administrator out, whose certificate has its rights through a binding.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use api::{Object, Resource, object};
use apiserver_auth::policy::bootstrap_objects;

use crate::bootstrap::{self, Failure};
use crate::server::Shared;

const GROUP: &str = "rbac.authorization.k8s.io";
/// The administrator's rights. These are also repaired after an update, because nobody else could do that.
const ADMIN_RIGHTS: [(&str, &str); 2] =
    [("ClusterRoleBinding", "cox:cluster-admins"), ("ClusterRole", "cluster-admin")];

static DEFAULTS: LazyLock<HashSet<String>> = LazyLock::new(|| {
    bootstrap_objects().iter().map(|it| key(kind(it), object::namespace(it), object::name(it))).collect()
});

fn kind(object: &Object) -> &str {
    object::str_at(object, &["kind"])
}

fn key(kind: &str, namespace: &str, name: &str) -> String {
    format!("{kind}/{namespace}/{name}")
}

/// Whether a change of this object calls for [`restore`].
pub fn is_affected(resource: &Resource, namespace: &str, name: &str, is_deleted: bool) -> bool {
    resource.group == GROUP
        && (ADMIN_RIGHTS.contains(&(&*resource.kind, name))
            || (is_deleted && DEFAULTS.contains(&key(&resource.kind, namespace, name))))
}

/// Creates the default objects that the caches lack, and repairs the administrator's rights, which come first.
///
/// # Errors
/// A write has failed. The objects after it have not been restored.
pub async fn restore(server: &Arc<Shared>) -> Result<(), Failure> {
    let is_admin_right = |it: &Object| ADMIN_RIGHTS.contains(&(kind(it), object::name(it)));
    let (first, others): (Vec<Object>, Vec<Object>) = bootstrap_objects().into_iter().partition(is_admin_right);
    for expected in first {
        bootstrap::reconcile(server, expected).await?;
    }
    for expected in others {
        bootstrap::ensure(server, expected).await?;
    }
    Ok(())
}
