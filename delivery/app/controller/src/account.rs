//! The ServiceAccount that an App acts as.
//!
//! The default account and its RoleBinding carry a label instead of an owner reference: a foreground deletion would
//! remove them before the App's objects, which only they may delete.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use app::Id;
use client::Objects;
use client::error::has_code;
use client::objects::collection;
use json::{Value, json};
use kube::Client;
use views::rbac::v1::RoleBinding;

use crate::object::App;
use crate::shared::Shared;

const LABEL: &str = "delivery.coxswain.io/account-of";
const RBAC: &str = "rbac.authorization.k8s.io";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLLS: u32 = 500;

fn accounts(id: &Id) -> String {
    collection("v1", Some(&id.namespace), "serviceaccounts")
}

fn bindings(id: &Id) -> String {
    collection(&format!("{RBAC}/v1"), Some(&id.namespace), "rolebindings")
}

fn is_own(object: &Value, id: &Id) -> bool {
    views::Object::of(object).metadata().labels().get(LABEL) == Some(&id.name)
}

/// Returns a client that acts as the App's ServiceAccount, after creating the default one if it is needed.
pub async fn client(shared: &Shared, app: &App) -> Result<Client> {
    let (id, own) = (&app.id, &shared.objects);
    let name = app.spec.service_account_name.clone().unwrap_or_else(|| id.default_service_account());
    let client = (shared.config.clients)(&format!("system:serviceaccount:{}:{name}", id.namespace));
    let account = own.get_opt(&format!("{}/{name}", accounts(id))).await.context("read the ServiceAccount")?;
    if app.spec.service_account_name.is_some() {
        ensure!(account.is_some(), "the ServiceAccount {name} does not exist");
        if name != id.default_service_account() {
            remove(own, id).await?;
        }
        return Ok(client);
    }
    let path = format!("{}/{name}", bindings(id));
    let binding = own.get_opt(&path).await.context("read the RoleBinding")?;
    for (kind, object) in [("ServiceAccount", &account), ("RoleBinding", &binding)] {
        if object.as_ref().is_some_and(|object| !is_own(object, id)) {
            bail!(
                "the {kind} {name} exists and does not belong to this App; delete it, or set spec.serviceAccountName"
            );
        }
    }
    let metadata = json!({"name": name, "labels": {LABEL: id.name}});
    if account.is_none() {
        let account = json!({"metadata": metadata, "automountServiceAccountToken": false});
        own.create(&accounts(id), &account).await.context("create the ServiceAccount")?;
    }
    let wanted = json!({
        "metadata": metadata,
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": app.spec.role.as_deref().unwrap_or("edit")},
        "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": id.namespace}],
    });
    if binding.is_none_or(|found| !grants_the_same(RoleBinding::of(&found), RoleBinding::of(&wanted))) {
        // A binding's role cannot be changed.
        own.delete(&path).await.context("delete the RoleBinding")?;
        own.create(&bindings(id), &wanted).await.context("create the RoleBinding")?;
        wait_for_rights(&Objects::new(client.clone()), &format!("{}/{name}", accounts(id))).await?;
    }
    Ok(client)
}

fn grants_the_same(a: RoleBinding<'_>, b: RoleBinding<'_>) -> bool {
    a.role_ref().json() == b.role_ref().json() && a.subjects().json() == b.subjects().json()
}

/// The authorizer learns of a new binding a moment after it is stored.
async fn wait_for_rights(client: &Objects, path: &str) -> Result<()> {
    for _ in 0..MAX_POLLS {
        match client.get_opt(path).await {
            Err(error) if has_code(&error, 403) => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result.map(drop).context("check the ServiceAccount's rights"),
        }
    }
    bail!("the ServiceAccount's RoleBinding has no effect")
}

/// Deletes the default account and its binding, if the controller created them.
pub async fn remove(client: &Objects, id: &Id) -> Result<()> {
    for collection in [bindings(id), accounts(id)] {
        let path = format!("{collection}/{}", id.default_service_account());
        let found = client.get_opt(&path).await.context("read the default ServiceAccount")?;
        if found.is_some_and(|object| is_own(&object, id)) {
            client.delete(&path).await.context("delete the default ServiceAccount")?;
        }
    }
    Ok(())
}
