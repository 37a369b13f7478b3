//! Installs the kind App and the ClusterRoles for it, and keeps them current.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::Objects;
use json::Value;
use views::Object;

use crate::FIELD_MANAGER;
use crate::object::API_VERSION;

pub(crate) const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
pub(crate) const NAME: &str = "apps.delivery.coxswain.io";
const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
/// Counts the changes of install.yaml, so that an older server does not undo a newer one's.
const REVISION_ANNOTATION: &str = "delivery.coxswain.io/revision";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLLS: u32 = 1200;

/// Whether the cluster serves Apps. Any user may ask.
pub async fn is_installed(client: &Objects) -> Result<bool> {
    let found = client.get_opt(&format!("/apis/{API_VERSION}")).await;
    Ok(found.context("look up the kind App")?.is_some())
}

/// Installs the kind, unless the cluster has it. Returns whether it did.
///
/// # Errors
/// The user is no administrator, or the API cannot be reached.
pub async fn enable(client: &Objects) -> Result<bool> {
    if is_installed(client).await? {
        return Ok(false);
    }
    apply(client, None).await.context("Apps are not enabled, and an administrator must run `cox app enable`")?;
    for _ in 0..MAX_POLLS {
        if is_installed(client).await? {
            return Ok(true);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("the CustomResourceDefinition {NAME} was created, but is not served")
}

/// The CRD, if it exists and is not being deleted.
pub(crate) async fn definition(client: &Objects) -> Result<Option<Value>> {
    let found = client.get_opt(&format!("{DEFINITIONS}/{NAME}")).await.context("read the CRD of Apps")?;
    Ok(found.filter(|definition| !Object::of(definition).metadata().is_terminating()))
}

/// Brings an installed CRD and its roles up to this version.
pub(crate) async fn update(client: &Objects) -> Result<()> {
    match definition(client).await? {
        Some(installed) => apply(client, Some(&installed)).await,
        None => Ok(()),
    }
}

async fn apply(client: &Objects, installed: Option<&Value>) -> Result<()> {
    let revision = |object: &Value| {
        let annotation = Object::of(object).metadata().annotations().get(REVISION_ANNOTATION);
        annotation.unwrap_or_default().parse().unwrap_or(0)
    };
    let mut objects = objects()?;
    if let (Some(installed), Some(own)) = (installed, objects.last_mut()) {
        let theirs: u32 = revision(installed);
        if theirs > revision(own) {
            return Ok(());
        }
        // With a UID, the apply cannot recreate a CRD that was just deleted.
        own["metadata"]["uid"] = Object::of(installed).metadata().uid().into();
    }
    for object in &objects {
        let (kind, name) = (Object::of(object).kind(), Object::of(object).metadata().name());
        let path = format!("{}/{name}", if kind == "ClusterRole" { ROLES } else { DEFINITIONS });
        client.apply(&path, FIELD_MANAGER, object).await.with_context(|| format!("apply {kind} {name}"))?;
    }
    Ok(())
}

/// The CRD is the last.
fn objects() -> Result<Vec<Value>> {
    let documents = api::yaml::parse_all(include_bytes!("install.yaml")).map_err(anyhow::Error::msg)?;
    Ok(documents.into_iter().map(|document| document.value).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use app::status::{Run, StepTime};
    use app::{Failure, Fault, Spec, Status, Step};
    use json::json;

    use super::*;
    use crate::conditions;

    fn assert_same_fields(path: &str, value: &Value, schema: &Value) {
        if let Some(item) = value.get(0) {
            return assert_same_fields(path, item, &schema["items"]);
        }
        let Some(properties) = schema["properties"].as_object() else {
            return assert!(!value.is_object(), "{path} has no properties");
        };
        let fields = value.as_object().unwrap();
        assert_eq!(Vec::from_iter(fields.keys()), Vec::from_iter(properties.keys()), "{path}");
        for (name, field) in fields.iter() {
            assert_same_fields(&format!("{path}.{name}"), field, &schema["properties"][name.as_str()]);
        }
    }

    #[test]
    fn the_schema_has_exactly_the_fields_of_the_types() {
        let secret = json!({"secretRef": {"name": ""}});
        let spec = json!({
            "ref": {}, "secretRef": {"name": ""}, "chart": {}, "artifacts": [{}], "push": secret, "decryption": {},
            "webhook": {}, "commitStatus": {}, "checks": {"scan": {}, "load": {}, "drill": {}},
        });
        let spec: Spec = json::from_str(&spec.to_string()).unwrap();
        let failure = Some(Failure { step: Step::Fetch, fault: Fault::Revision, message: String::new() });
        let steps = vec![StepTime { step: Step::Fetch, milliseconds: None }];
        let mut status = Status { runs: vec![Run { failure, steps, ..Run::default() }], ..Status::default() };
        conditions::update(&mut status, &Default::default(), Default::default(), "");
        let definition = objects().unwrap().pop().unwrap();
        assert_eq!(Object::of(&definition).metadata().name(), NAME);
        let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"];
        assert_same_fields("spec", &json::to_value(spec).unwrap(), &schema["spec"]);
        assert_same_fields("status", &json::to_value(status).unwrap(), &schema["status"]);
    }
}
