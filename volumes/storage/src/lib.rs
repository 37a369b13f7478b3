//! The `local-path` volumes of one node: creates, grows and removes them for the provisioner, and prepares them for the
//! kubelet.

mod claim_names;
mod directories;
mod enforced;
mod hold;
mod routes;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kubelet::local_storage::{LocalStorage, Request};
use kubelet::{Config, Inspector};

pub use self::claim_names::recorded_claim;

/// What [`Config::local_storage`] holds on a Coxswain node.
#[derive(Debug)]
pub struct Storage;

impl LocalStorage for Storage {
    fn serve(
        self: Arc<Self>,
        kubelet: Inspector,
        request: Request,
    ) -> BoxFuture<'static, Result<serde_json::Value, extension::Error>> {
        Box::pin(routes::serve(kubelet, request))
    }

    fn check(&self, config: &Config, volume: &PersistentVolume) -> Result<(), String> {
        hold::check(volume, &config.node_name)
    }

    fn prepare<'a>(
        &'a self,
        config: &'a Config,
        claim: &'a PersistentVolumeClaim,
        volume: &'a PersistentVolume,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            enforced::prepare(config, claim, volume).await?;
            claim_names::record(config, volume).await;
            Ok(())
        })
    }

    fn mount_image(&self, image: PathBuf, target: PathBuf) -> BoxFuture<'static, Result<(), String>> {
        let mount = move |image: &Path| volume_image::mount_at(image, &target).map_err(|error| error.to_string());
        Box::pin(enforced::exclusively(image, mount))
    }
}

/// Runs file system work off the runtime's threads.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, String> {
    task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}
