//! Turns the cluster's scanning on and off.

use anyhow::{Context as _, Result, ensure};
use client::Objects;
use json::{Value, json};
use views::core::v1::Namespace;
use views::{NamespacePhase, Object};

use crate::settings::Settings;
use crate::{FIELD_MANAGER, results};

/// Of the trivy server.
pub const NAMESPACE: &str = "cox-scan";
pub(crate) const SERVER: &str = "trivy";
pub(crate) const PORT: u16 = 4954;

fn manifests(settings: &Settings) -> Result<Vec<Value>> {
    let mut objects = client::manifest::parse_objects(include_bytes!("install.yaml"), "the scanner's manifests")?;
    for object in &mut objects {
        if Object::of(object).kind() == "ConfigMap" {
            object["data"] = settings.to_data();
        } else if let Some(container) = object.pointer_mut("/spec/template/spec/containers/0") {
            container["image"] = json!(settings.image);
            if let Some(args) = container["args"].as_array_mut().filter(|_| !settings.database.is_empty()) {
                args.push(json!(format!("--db-repository={}", settings.database)));
            }
        }
    }
    Ok(objects)
}

fn path(object: &Value) -> String {
    let object = Object::of(object);
    let namespace = Some(object.metadata().namespace()).filter(|namespace| !namespace.is_empty());
    let plural = format!("{}s", object.kind().to_lowercase());
    client::objects::path(object.api_version(), namespace, &plural, object.metadata().name())
}

fn describe(object: &Value) -> String {
    format!("{} {}", Object::of(object).kind(), Object::of(object).metadata().name())
}

/// Starts the trivy server and stores the settings, or changes both. Every image is then scanned again.
pub async fn enable(client: &Objects, settings: &Settings) -> Result<()> {
    settings.validate()?;
    let namespace = client.get(&format!("/api/v1/namespaces/{NAMESPACE}")).await.unwrap_or_default();
    let is_usable = Namespace::of(&namespace).status().phase() != Some(NamespacePhase::Terminating);
    ensure!(is_usable, "namespace {NAMESPACE} is still being deleted\nhint: try again in a moment");
    let settings = Settings { round: jiff::Timestamp::now().to_string(), ..settings.clone() };
    for object in manifests(&settings)? {
        client
            .apply(&path(&object), FIELD_MANAGER, &object)
            .await
            .with_context(|| format!("apply {}", describe(&object)))?;
    }
    Ok(())
}

/// Removes the settings, the server with its database, and all results.
pub async fn disable(client: &Objects) -> Result<()> {
    for object in manifests(&Settings::default())?.iter().rev() {
        client.delete(&path(object)).await.with_context(|| format!("delete {}", describe(object)))?;
    }
    results::delete_where(client, &|_, _| true).await.context("delete the results")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use views::apps::v1::Deployment;

    use super::*;

    #[test]
    fn the_settings_reach_the_server_and_are_applied_last() {
        let settings =
            Settings { image: "trivy:1".into(), database: "registry.test/db:2".into(), ..Settings::default() };
        let objects = manifests(&settings).unwrap();
        assert_eq!(path(&objects[2]), "/apis/apps/v1/namespaces/cox-scan/deployments/trivy");
        let container = Deployment::of(&objects[2]).spec().template().spec().containers().first().unwrap();
        assert_eq!(
            (container.image(), container.args().get(5).unwrap()),
            ("trivy:1", "--db-repository=registry.test/db:2")
        );
        assert_eq!(path(objects.last().unwrap()), crate::settings::PATH);
    }
}
