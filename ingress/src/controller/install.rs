//! Creates the IngressClass `cox`, and removes the controller's objects when it is disabled.

use anyhow::{Context as _, Result};
use client::error::has_code;
use client::objects::{self, Objects};
use client::{Api, Lean};
use json::json;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::Client;
use kube::api::{ApiResource, DeleteParams, ListParams};

use super::json::Json;
use super::leader::{ignore_not_found, remove_state, write_status};
use crate::plan::class::{self, CONTROLLER, Class, DEFAULT_CLASS};
use crate::plan::model;

const CLASS: &str = "cox";
/// `true` on the class while ACME is on. Apps read it, to ask for certificates only then.
const ACME_ANNOTATION: &str = "coxswain/acme";

/// When a newly created class `cox` is marked as the default. It never is while an Ingress without a class exists,
/// which would then be exposed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MakeDefault {
    /// An upgraded cluster opts in.
    InNewCluster,
    /// The administrator has just enabled the controller.
    AfterEnabling,
}

/// Creates the class `cox` if it does not exist. Call this before the first Node registers: a cluster without Nodes
/// counts as new.
pub async fn install(client: &Client, make_default: MakeDefault) -> Result<()> {
    let classes: Api<Json<IngressClass>> = Api::all(client.clone());
    if classes.get_opt(CLASS).await.context("get IngressClass cox")?.is_some() {
        return Ok(());
    }
    let nodes = Api::<Lean>::all_with(client.clone(), &ApiResource::erase::<Node>(&()));
    let is_new = nodes.list(&ListParams::default().limit(1)).await.context("list the Nodes")?.is_empty();
    let ingresses = Api::<Json<Ingress>>::all(client.clone()).list(&ListParams::default()).await;
    let all_have_classes = ingresses.context("list the Ingresses")?.iter().all(|it| model::class_of(&it.0).is_some());
    let mut class = json!({"metadata": {"name": CLASS}, "spec": {"controller": CONTROLLER}});
    if all_have_classes && (is_new || make_default == MakeDefault::AfterEnabling) {
        class["metadata"]["annotations"] = json!({DEFAULT_CLASS: "true"});
    }
    let path = objects::collection("networking.k8s.io/v1", None, "ingressclasses");
    match Objects::new(client.clone()).create(&path, &class).await {
        // Another server was faster.
        Err(error) if has_code(&error, 409) => Ok(()),
        created => created.map(drop).context("create IngressClass cox"),
    }
}

/// Records on the class `cox`, if it exists, whether ACME is on.
pub async fn announce_acme(client: &Client, is_on: bool) -> Result<()> {
    let path = format!("{}/{CLASS}", objects::collection("networking.k8s.io/v1", None, "ingressclasses"));
    let client = Objects::new(client.clone());
    let Some(class) = client.get_opt(&path).await.context("get IngressClass cox")? else { return Ok(()) };
    if views::Object::of(&class).metadata().annotations().contains_key(ACME_ANNOTATION) != is_on {
        let value = if is_on { json!("true") } else { json::Value::Null };
        let patch = json!({"metadata": {"annotations": {ACME_ANNOTATION: value}}});
        client.merge_patch(&path, &patch).await.context("annotate IngressClass cox")?;
    }
    Ok(())
}

/// Removes the class `cox`, the addresses of our Ingresses, and the state that makes nodes serve them. `client` is an
/// administrator's.
pub async fn uninstall(client: &Client) -> Result<()> {
    let api: Api<Json<IngressClass>> = Api::all(client.clone());
    let classes = api.list(&ListParams::default()).await.context("list the IngressClasses")?;
    let classes: Vec<Class> = classes.into_iter().map(|class| class.0.into()).collect();
    if classes.iter().any(|class| class.is_ours) {
        let ingresses = Api::<Json<Ingress>>::all(client.clone()).list(&ListParams::default()).await;
        for ingress in ingresses.context("list the Ingresses")? {
            let ingress = model::Ingress::from(ingress.0);
            if class::select(&classes, ingress.spec.class.as_deref()).is_some() && !ingress.addresses.is_empty() {
                write_status(client, &ingress, &[]).await?;
            }
        }
    }
    remove_state(client).await?;
    super::leader::remove_gateway_class(client).await?;
    if class::select(&classes, Some(CLASS)).is_some() {
        ignore_not_found(api.delete(CLASS, &DeleteParams::default()).await).context("delete IngressClass cox")?;
    }
    Ok(())
}
