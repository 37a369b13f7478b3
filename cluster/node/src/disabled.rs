//! Removes what a built-in add-on has created, once `--disable` names it.

use anyhow::{Context as _, Result};
use api::local_path::{CLASS, PROVISIONER};
use client::{Api, Objects};
use config::disable::{Addon, DNS_SLICES, parse};
use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use kube_proxy::dns;
use serde_json::json;
use startup::start;
use views::apiregistration::v1::APIService;

/// Removes the objects of a disabled add-on, but never those of its replacement. `client` has the role `cox:settings`.
pub async fn remove_objects(addon: Addon, client: &Client) -> Result<()> {
    let removed = match addon {
        Addon::Dns => remove_dns(client).await,
        Addon::Ingress => ingress::controller::uninstall(client).await,
        Addon::LoadBalancer if was_enabled(addon) => release_addresses(client).await,
        Addon::LocalStorage => remove_storage_class(client).await,
        Addon::Metrics => remove_metrics_api(client).await,
        Addon::Apps => Ok(()),
        Addon::History | Addon::LoadBalancer | Addon::NetworkPolicy | Addon::Proxy | Addon::Absent(_) => Ok(()),
    };
    removed.with_context(|| format!("cannot remove the objects of the disabled add-on {}", addon.name()))
}

/// Whether the add-on ran before this start. A Service's addresses do not show which load balancer assigned them, so
/// they are cleared only once.
fn was_enabled(addon: Addon) -> bool {
    start::previous_values("disable").is_some_and(|names| names.iter().all(|name| parse(name) != Ok(addon)))
}

/// Another server may have deleted the object already.
fn ignore_not_found<T>(result: client::Result<T>) -> Result<()> {
    match result {
        Err(client::Error::Api(status)) if status.is_not_found() => Ok(()),
        other => Ok(other.map(drop)?),
    }
}

async fn remove_dns(client: &Client) -> Result<()> {
    let slices: Api<EndpointSlice> = Api::namespaced(client.clone(), "kube-system");
    let built_in = ListParams::default().labels(DNS_SLICES);
    let found = slices.list(&built_in).await?;
    let services: Api<Service> = Api::namespaced(client.clone(), "kube-system");
    let spec = services.get_opt("kube-dns").await?.and_then(|service| service.spec);
    let selector = spec.map(|spec| spec.selector.unwrap_or_default());
    Objects::new(client.clone()).delete(dns::pod::DAEMON_SET).await?;
    // A replacement's Service has another selector, or else endpoints of its own.
    if selector.is_some_and(|selector| selector == dns::pod::selector() || (selector.is_empty() && !found.is_empty())) {
        ignore_not_found(services.delete("kube-dns", &DeleteParams::default()).await)?;
    }
    for slice in found {
        ignore_not_found(slices.delete(&slice.name_any(), &DeleteParams::default()).await)?;
    }
    Ok(())
}

async fn release_addresses(client: &Client) -> Result<()> {
    let all: Api<Service> = Api::all(client.clone());
    let conditions = json!([{"type": client::load_balancer::CONDITION, "$patch": "delete"}]);
    let clear = Patch::Strategic(json!({"status": {"loadBalancer": {"ingress": null}, "conditions": conditions}}));
    let is_ours =
        |spec: &ServiceSpec| spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none();
    for service in all.list(&ListParams::default()).await? {
        if service.spec.as_ref().is_some_and(is_ours) {
            let api: Api<Service> = Api::namespaced(client.clone(), &service.namespace().unwrap_or_default());
            ignore_not_found(api.patch_status(&service.name_any(), &PatchParams::default(), &clear).await)?;
        }
    }
    Ok(())
}

async fn remove_storage_class(client: &Client) -> Result<()> {
    let classes: Api<StorageClass> = Api::all(client.clone());
    if classes.get_opt(CLASS).await?.is_some_and(|class| class.provisioner == PROVISIONER) {
        ignore_not_found(classes.delete(CLASS, &DeleteParams::default()).await)?;
    }
    Ok(())
}

/// Servers of earlier versions serve the metrics API while this APIService exists and names no Service.
async fn remove_metrics_api(client: &Client) -> Result<()> {
    const PATH: &str = "/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.metrics.k8s.io";
    let api = Objects::new(client.clone());
    if api.get_opt(PATH).await?.is_some_and(|found| !APIService::of(&found).spec().service().is_set()) {
        api.delete(PATH).await?;
    }
    Ok(())
}
