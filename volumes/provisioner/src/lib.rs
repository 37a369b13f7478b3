//! StorageClass `local-path`: volumes that are directories of the node that their first Pod goes to. The node's kubelet
//! makes them and takes them away (`volumes/storage`); it is asked through the API server.

mod clone;
mod deleted;
mod plan;
pub mod routes;
mod standby;
pub mod transfers;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use api::NamespacedName;
use api::local_path::{CLASS, PROVISIONER};
use client::informer::{Change, key_of};
use client::{Api, EventType, Recorder, WorkQueue, request, volumes};
use controller_manager::provisioner::{Context, REPEAT_EVENT, gone_is_fine, is_code, only};
use http::Method;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{DeleteParams, PostParams};
use kube::{Client, ResourceExt};
use serde::Deserialize;
use serde_json::json;

use plan::{ClaimStep, VolumeStep};

const NAME: &str = "local-path-controller";
const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// Claims and volumes that are worked on at once. Most of the time goes by waiting for kubelets.
const WORKERS: usize = 8;
/// How long a kubelet is waited for. It goes on with a large directory by itself, and is asked again later.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Key {
    /// The class that there should be.
    Class,
    Claim(NamespacedName),
    Volume(String),
    /// The deleted volumes of the node with this `kubernetes.io/hostname`.
    Host(String),
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Class => f.write_str("StorageClass local-path"),
            Self::Claim(name) => write!(f, "claim {name}"),
            Self::Volume(name) => write!(f, "volume {name}"),
            Self::Host(name) => write!(f, "the deleted volumes of node {name}"),
        }
    }
}

struct Controller {
    context: Arc<Context>,
    client: Client,
    recorder: Recorder,
    queue: WorkQueue<Key>,
    clones: clone::Clones,
}

/// What a kubelet says of a directory that it made.
#[derive(Deserialize)]
struct Made {
    path: String,
    /// An older kubelet ignores the size.
    #[serde(default)]
    enforced: bool,
}

/// Starts the provisioner for the controllers' present term.
pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    queue.add(Key::Class);
    watch(context, &queue);
    watch_obstacles(context, &queue);
    deleted::watch(context, &queue);
    standby::start(context);
    let controller = Arc::new(Controller {
        context: Arc::clone(context),
        client: context.client(NAME),
        recorder: context.recorder(NAME),
        queue: queue.clone(),
        clones: clone::Clones::default(),
    });
    let (claims, volumes) = (context.claims.clone(), context.volumes.clone());
    let (classes, nodes) = (context.storage_classes.clone(), context.nodes.clone());
    let namespaces = context.namespaces.clone();
    let ready = async move {
        namespaces.synced().await;
        claims.synced().await;
        volumes.synced().await;
        classes.synced().await;
        nodes.synced().await;
    };
    context.spawn(NAME, queue, WORKERS, ready, move |key| {
        let controller = Arc::clone(&controller);
        async move {
            match key {
                Key::Class => controller.make_class().await,
                Key::Claim(key) => controller.sync_claim(&key).await,
                Key::Volume(name) => controller.sync_volume(&name).await,
                Key::Host(name) => controller.sync_host(&name).await,
            }
        }
    });
}

/// Claims and volumes by themselves; the volumes of a node that comes back or goes for good.
fn watch(context: &Arc<Context>, queue: &WorkQueue<Key>) {
    let changed = queue.clone();
    context.claims.on_change(move |change| {
        if !matches!(change, Change::Deleted(_)) {
            changed.add(Key::Claim(key_of(&**change.object())));
        }
    });
    let changed = queue.clone();
    context.volumes.on_change(move |change| {
        let volume = change.object();
        if !matches!(change, Change::Deleted(_)) && volumes::is_local_path(volume) {
            changed.add(Key::Volume(volume.name_any()));
        }
    });
    let (changed, volumes) = (queue.clone(), context.volumes.clone());
    context.nodes.on_change(move |change| {
        if matches!(change, Change::Deleted(_)) || plan::is_ready(change.object()) {
            let waits = |volume: &PersistentVolume| plan::release(volume, &[]) != VolumeStep::Nothing;
            volumes.filter(waits).iter().for_each(|volume| changed.add(Key::Volume(volume.name_any())));
        }
    });
}

/// Retries the unbound claims of a class that changes, and of a node that becomes ready or is deleted.
fn watch_obstacles(context: &Context, queue: &WorkQueue<Key>) {
    let (changed, claims) = (queue.clone(), context.claims.clone());
    let retry = move |concerns: &dyn Fn(&PersistentVolumeClaim) -> bool| {
        for claim in claims.filter(|claim| !volumes::is_bound(claim) && concerns(claim)) {
            changed.add(Key::Claim(key_of(&*claim)));
        }
    };
    let retry_of_class = retry.clone();
    context.storage_classes.on_change(move |change| {
        let name = change.object().name_any();
        retry_of_class(&|claim| volumes::class_of_claim(claim) == name);
    });
    context.nodes.on_change(move |change| {
        let has_returned =
            matches!(change, Change::Updated { old, new } if !plan::is_ready(old) && plan::is_ready(new));
        if has_returned || matches!(change, Change::Deleted(_)) {
            retry(&|claim| claim.annotations().get(volumes::SELECTED_NODE) == change.object().metadata.name.as_ref());
        }
    });
}

fn bytes(size: &Quantity) -> anyhow::Result<i64> {
    let parsed = api::quantity::Quantity::parse(&size.0);
    Ok(parsed.ok().with_context(|| format!("invalid size {:?}", size.0))?.value())
}

impl Controller {
    fn claims(&self, namespace: &str) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Makes the class where there is none of its name; the default, unless another is. A policy that is not ours may
    /// not allow it: then it is left to the cluster's owner.
    async fn make_class(&self) -> anyhow::Result<()> {
        let classes = self.context.storage_classes.list();
        if classes.iter().any(|class| class.metadata.name.as_deref() == Some(CLASS)) || !self.may_make_classes().await?
        {
            return Ok(());
        }
        let taken = classes.iter().any(|class| class.annotations().get(IS_DEFAULT).is_some_and(|v| v == "true"));
        let class: StorageClass = serde_json::from_value(json!({
            "metadata": {"name": CLASS, "annotations": {IS_DEFAULT: (!taken).to_string()}},
            "provisioner": PROVISIONER,
            "reclaimPolicy": "Delete",
            "volumeBindingMode": volumes::WAIT_FOR_CONSUMER,
            "allowVolumeExpansion": true,
        }))?;
        match Api::all(self.client.clone()).create(&PostParams::default(), &class).await {
            Err(error) if !is_code(&error, 409) => Err(error).context("create StorageClass local-path"),
            _ => Ok(()),
        }
    }

    async fn may_make_classes(&self) -> anyhow::Result<bool> {
        let asked = ResourceAttributes {
            group: Some("storage.k8s.io".to_owned()),
            resource: Some("storageclasses".to_owned()),
            verb: Some("create".to_owned()),
            ..ResourceAttributes::default()
        };
        let spec = SelfSubjectAccessReviewSpec { resource_attributes: Some(asked), ..Default::default() };
        let review = SelfSubjectAccessReview { spec, ..SelfSubjectAccessReview::default() };
        let answer = Api::all(self.client.clone()).create(&PostParams::default(), &review).await;
        let answer: SelfSubjectAccessReview = answer.context("check whether StorageClasses may be created")?;
        Ok(answer.status.is_some_and(|status| status.allowed))
    }

    async fn sync_claim(&self, key: &NamespacedName) -> anyhow::Result<()> {
        let Some(claim) = self.context.claims.get(&key.namespace, &key.name) else { return Ok(()) };
        let class = self.context.storage_classes.get("", &volumes::class_of_claim(&claim));
        let volume = self.context.volumes.get("", volumes::volume_name(&claim));
        let step = plan::claim(&claim, class.as_deref(), volume.as_deref(), |name| self.context.nodes.get("", name));
        if matches!(step, ClaimStep::Refuse(_) | ClaimStep::AwaitPopulator(_) | ClaimStep::RefuseChange(_)) {
            self.queue.add_after(Key::Claim(key.clone()), REPEAT_EVENT);
        }
        match step {
            ClaimStep::Nothing => Ok(()),
            ClaimStep::Refuse(why) => {
                self.failed(&claim, &why);
                Ok(())
            }
            ClaimStep::AwaitPopulator(source) => {
                let message = format!("waiting for a volume populator to fill the volume from {source}");
                self.recorder.about(&*claim, EventType::Normal, "WaitForPopulator", message);
                Ok(())
            }
            ClaimStep::RefuseChange(why) => {
                self.recorder.about(&*claim, EventType::Warning, "VolumeModifyFailed", why);
                Ok(())
            }
            ClaimStep::Reschedule(why) => {
                self.failed(&claim, &why);
                let mut fresh = (*claim).clone();
                fresh.annotations_mut().remove(volumes::SELECTED_NODE);
                let written = self.claims(&key.namespace).replace(&key.name, &PostParams::default(), &fresh).await;
                gone_is_fine(written).with_context(|| format!("reschedule claim {key}"))
            }
            ClaimStep::Provision(_) | ClaimStep::Clone { .. } if self.awaits_undo(&claim) => Ok(()),
            ClaimStep::Provision(node) => {
                let Some(class) = class else { return Ok(()) };
                self.provision(&claim, &class, &node).await.with_context(|| format!("provision claim {key}"))
            }
            ClaimStep::Clone { node, source } => {
                let Some(class) = class else { return Ok(()) };
                self.provision_clone(&claim, &class, &node, &source).await.with_context(|| format!("clone into {key}"))
            }
            ClaimStep::Expand(size) => {
                let Some(volume) = volume else { return Ok(()) };
                if let Err(error) = self.grow(&volume, &size).await {
                    let message = client::error::message(&*error);
                    self.recorder.about(&*claim, EventType::Warning, "VolumeResizeFailed", message);
                    return Err(error);
                }
                self.expand(&claim, &volume, &size).await.with_context(|| format!("expand the volume of claim {key}"))
            }
        }
    }

    fn failed(&self, claim: &PersistentVolumeClaim, why: &str) {
        let class = volumes::class_of_claim(claim);
        let message = format!("failed to provision volume with StorageClass {class:?}: {why}");
        self.recorder.about(claim, EventType::Warning, "ProvisioningFailed", message);
    }

    async fn provision(&self, claim: &PersistentVolumeClaim, class: &StorageClass, node: &Node) -> anyhow::Result<()> {
        let name = plan::volume_name(claim);
        if self.context.volumes.get("", &name).is_some() {
            return Ok(());
        }
        let limit = volumes::asked_text(claim).filter(|_| plan::enforces_size(class));
        let path = match self.make(&node.name_any(), &name, limit.as_ref()).await {
            Ok(path) => path,
            Err(error) => {
                self.failed(claim, &client::error::message(&*error));
                return Err(error);
            }
        };
        self.create_volume(claim, class, node, &path).await
    }

    /// Creates the PersistentVolume of a directory that its node has.
    async fn create_volume(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        node: &Node,
        path: &str,
    ) -> anyhow::Result<()> {
        let name = plan::volume_name(claim);
        let volume = self.with_origin(plan::volume(claim, class, node, path), claim);
        match Api::all(self.client.clone()).create(&PostParams::default(), &volume).await {
            // The informer is behind.
            Err(error) if is_code(&error, 409) => Ok(()),
            Err(error) => {
                self.failed(claim, &error.to_string());
                Err(error.into())
            }
            Ok(_) => {
                let message = format!("Successfully provisioned volume {name}");
                self.recorder.about(claim, EventType::Normal, "ProvisioningSucceeded", message);
                let unknown = plan::unknown_parameters(class).join(", ");
                if !unknown.is_empty() {
                    let message = format!("local-path ignores these parameters of the StorageClass: {unknown}");
                    self.recorder.about(claim, EventType::Warning, "UnknownParameters", message);
                }
                if let Some(mode) = plan::shared_mode(claim) {
                    let message = format!(
                        "The claim is {mode}, but its volume is on node {}: all Pods that use it will run there",
                        node.name_any()
                    );
                    self.recorder.about(claim, EventType::Normal, "SingleNodeVolume", message);
                }
                Ok(())
            }
        }
    }

    /// Has a node create a volume, with an enforced size if there is a `limit`. Returns its path.
    async fn make(&self, node: &str, name: &str, limit: Option<&Quantity>) -> anyhow::Result<String> {
        let query = limit.map(bytes).transpose()?.map(|bytes| format!("?size={bytes}")).unwrap_or_default();
        let made: Made = serde_json::from_slice(&self.ask(Method::PUT, node, &format!("{name}{query}")).await?)?;
        if limit.is_some() && !made.enforced {
            bail!("node {node} cannot enforce the size of a volume; upgrade it");
        }
        Ok(made.path)
    }

    /// Raises the limit of a volume on its node, if it has one.
    async fn grow(&self, volume: &PersistentVolume, size: &Quantity) -> anyhow::Result<()> {
        if plan::is_enforced(volume) {
            let node = self.context.nodes.filter(|node| plan::is_on(volume, node)).pop();
            let node = node.context("the volume's node is not in the cluster")?.name_any();
            self.ask(Method::PUT, &node, &format!("{}?grow={}", volume.name_any(), bytes(size)?)).await?;
        }
        Ok(())
    }

    /// Records the new size in the claim and the volume.
    async fn expand(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
        size: &Quantity,
    ) -> Result<(), client::Error> {
        let mut larger = volume.clone();
        let capacity = larger.spec.get_or_insert_default().capacity.get_or_insert_default();
        capacity.insert("storage".to_owned(), size.clone());
        let api: Api<PersistentVolume> = Api::all(self.client.clone());
        // The claim says so first: a volume that is large enough ends the work.
        let mut fresh = claim.clone();
        let capacity = fresh.status.get_or_insert_default().capacity.get_or_insert_default();
        capacity.insert("storage".to_owned(), size.clone());
        let claims = self.claims(&claim.namespace().unwrap_or_default());
        claims.replace_status(&claim.name_any(), &PostParams::default(), &fresh).await?;
        api.replace(&volume.name_any(), &PostParams::default(), &larger).await?;
        self.recorder.about(claim, EventType::Normal, "VolumeResizeSuccessful", "Resize volume succeeded");
        Ok(())
    }

    async fn sync_volume(&self, name: &str) -> anyhow::Result<()> {
        let Some(volume) = self.context.volumes.get("", name) else { return Ok(()) };
        if let Some(undo) = deleted::plan::Undo::pending(&volume) {
            return self.undo(&volume, &undo).await.with_context(|| format!("restore volume {name}"));
        }
        match plan::release(&volume, &self.context.nodes.list()) {
            VolumeStep::Nothing => return self.record_origin(&volume).await,
            VolumeStep::Await(node) => {
                let message =
                    format!("node {node} is unavailable; the volume's directory will be removed when it returns");
                self.recorder.about(&*volume, EventType::Normal, "VolumeDelete", message);
                return Ok(());
            }
            VolumeStep::Clean(node) => {
                if let Err(error) = self.clean(&volume, &node).await {
                    self.recorder.about(
                        &*volume,
                        EventType::Warning,
                        "VolumeFailedDelete",
                        client::error::message(&*error),
                    );
                    return Err(error);
                }
            }
            VolumeStep::Forget => {}
        }
        self.forget(&volume).await.with_context(|| format!("delete volume {name}"))
    }

    /// The directory is gone: nothing keeps the volume any longer.
    async fn forget(&self, volume: &PersistentVolume) -> Result<(), client::Error> {
        let (api, name) = (Api::<PersistentVolume>::all(self.client.clone()), volume.name_any());
        let mut fresh = volume.clone();
        fresh.finalizers_mut().retain(|one| one != plan::FINALIZER);
        if fresh.finalizers().len() < volume.finalizers().len() {
            gone_is_fine(api.replace(&name, &PostParams::default(), &fresh).await)?;
        }
        if volume.metadata.deletion_timestamp.is_some() {
            return Ok(());
        }
        gone_is_fine(api.delete(&name, &only(&volume.metadata, DeleteParams::default())).await)
    }

    /// Has a node's kubelet make or remove the directory of a volume.
    async fn ask(&self, method: Method, node: &str, volume: &str) -> anyhow::Result<Vec<u8>> {
        let path = format!("/api/v1/nodes/{node}/proxy/localVolumes/{volume}");
        let request = http::Request::builder().method(method).uri(path).body(Vec::new());
        let request = request.map_err(kube::core::request::Error::BuildRequest);
        let answer = tokio::time::timeout(PATIENCE, request::bytes(self.client.clone(), request)).await;
        match answer.with_context(|| format!("wait for the kubelet of node {node}"))? {
            Ok(answer) => Ok(answer.to_vec()),
            Err(error) if is_code(&error, 404) => {
                bail!("the kubelet of node {node} does not support local-path volumes: it is not a Coxswain kubelet")
            }
            Err(error) => Err(error).with_context(|| format!("send a request to the kubelet of node {node}")),
        }
    }
}
