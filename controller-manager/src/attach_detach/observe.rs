//! Reads the informers into the input of the plan: what Pods need, and which VolumeAttachments exist.

use std::collections::HashMap;
use std::sync::Arc;

use client::{Api, Informer, csi, volumes, watch};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeSpec};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, VolumeAttachment};
use util::sort::Sort;

use super::plan::{self, Attachment, Demand, State, Target};
use crate::context::Context;
use crate::pods::Pod;

/// The informers that run only in a cluster with CSI volumes.
pub struct Informers {
    pub attachments: Informer<VolumeAttachment>,
    pub drivers: Informer<CSIDriver>,
    pub csi_nodes: Informer<CSINode>,
}

/// Whether a Pod may need a volume attached.
pub fn has_volumes(pod: &Pod) -> bool {
    let names_any = !pod.claims.is_empty() || !pod.template.disks.is_empty();
    // A dead node never confirms a deletion, so the volume of a Pod that was not running would stay there for ever.
    let has_stopped = pod.is_terminal() || (pod.deletion.is_some() && !pod.has_running_container);
    names_any && !pod.node.is_empty() && !has_stopped
}

fn target(spec: &PersistentVolumeSpec, node: &str) -> Option<Target> {
    // The kubelet reports a source that cannot be translated.
    let source = csi::source(spec).ok()??;
    Some(Target { driver: source.driver, handle: source.volume_handle, node: node.to_owned() })
}

impl Informers {
    pub fn start(context: &Context) -> Self {
        let (client, stop) = (context.reader(), &context.stop);
        Self {
            attachments: Informer::start(Api::all(client.clone()), watch::Config::default(), stop.clone()),
            drivers: Informer::start(Api::all(client.clone()), watch::Config::default(), stop.clone()),
            csi_nodes: Informer::start(Api::all(client), watch::Config::default(), stop.clone()),
        }
    }

    pub fn are_synced(&self) -> bool {
        self.attachments.is_synced() && self.drivers.is_synced() && self.csi_nodes.is_synced()
    }

    /// A driver without a CSIDriver object needs attachments.
    fn attaches(&self, driver: &str) -> bool {
        self.drivers.get("", driver).is_none_or(|driver| driver.spec.attach_required != Some(false))
    }

    /// The demands of all Pods on existing nodes, the oldest Pod first.
    pub fn demands(&self, context: &Context, nodes: &HashMap<String, Arc<Node>>) -> Vec<Demand> {
        let mut pods = context.pods.filter(|pod| has_volumes(pod) && nodes.contains_key(pod.node.as_str()));
        pods.order_by_key(|pod| pod.created);
        let mut demands = Vec::new();
        for pod in &pods {
            let inline = pod.template.disks.iter().map(|disk| (Arc::new(disk.clone()), true));
            let claimed = bound_volumes(context, pod).chain(volumes_of_removed_claims(context, pod, nodes));
            for (volume, is_inline) in claimed.map(|volume| (volume, false)).chain(inline) {
                let target = volume.spec.as_ref().and_then(|spec| target(spec, &pod.node));
                if let Some(target) = target.filter(|target| self.attaches(&target.driver)) {
                    demands.push(Demand { target, pod: Arc::clone(pod), volume, is_inline });
                }
            }
        }
        demands
    }

    /// The VolumeAttachments that have the name that this controller would give them. Others are left alone.
    pub fn attachments(&self, context: &Context, nodes: &HashMap<String, Arc<Node>>) -> Vec<Attachment> {
        let read = |object: &Arc<VolumeAttachment>| {
            let target = identify(context, object, nodes.get(&object.spec.node_name).map(Arc::as_ref))?;
            let status = object.status.clone().unwrap_or_default();
            let (state, error) = match status.attached {
                _ if object.metadata.deletion_timestamp.is_some() => (State::Detaching, status.detach_error),
                is_attached if !self.attaches(&target.driver) => (State::Obsolete { is_attached }, None),
                true => (State::Attached, None),
                false => (State::Attaching, status.attach_error),
            };
            Some(Attachment { target, state, error: error.and_then(|error| error.message) })
        };
        self.attachments.list().iter().filter_map(read).collect()
    }
}

/// The volumes of a Pod's claims that are bound in both directions.
fn bound_volumes(context: &Context, pod: &Pod) -> impl Iterator<Item = Arc<PersistentVolume>> {
    pod.claims.iter().filter_map(move |used| {
        let claim = context.claims.get(&pod.namespace, &used.name)?;
        if used.is_own && volumes::is_of_pod(&claim, &pod.namespace, &pod.name, &pod.uid).is_err() {
            return None;
        }
        let volume = context.volumes.get("", volumes::volume_name(&claim))?;
        (volumes::is_bound(&claim) && volumes::is_of(&volume, &claim)).then_some(volume)
    })
}

/// The volumes that a Pod has mounted, although someone has forced the deletion of their claims.
fn volumes_of_removed_claims(
    context: &Context,
    pod: &Pod,
    nodes: &HashMap<String, Arc<Node>>,
) -> Vec<Arc<PersistentVolume>> {
    let is_removed = |name: &str| context.claims.get(&pod.namespace, name).is_none();
    let removed: Vec<&str> = pod.claims.iter().map(|used| &*used.name).filter(|name| is_removed(name)).collect();
    let Some(node) = nodes.get(pod.node.as_str()).filter(|_| !removed.is_empty()) else { return Vec::new() };
    context.volumes.filter(|volume| {
        let claim = volumes::claimant(volume).filter(|claim| claim.namespace.as_deref() == Some(&*pod.namespace));
        let target = volume.spec.as_ref().and_then(|spec| target(spec, &pod.node));
        claim.and_then(|claim| claim.name.as_deref()).is_some_and(|name| removed.contains(&name))
            && target.is_some_and(|target| plan::in_use(node).contains(&target.unique_name()))
    })
}

/// The volume of a VolumeAttachment. If its PersistentVolume is gone, the Node's status may still name it.
fn identify(context: &Context, object: &VolumeAttachment, node: Option<&Node>) -> Option<Target> {
    let (source, node_name) = (&object.spec.source, &object.spec.node_name);
    let is_named = |target: &Target| object.metadata.name.as_ref() == Some(&target.attachment_name());
    let volume = source.persistent_volume_name.as_ref().and_then(|name| context.volumes.get("", name));
    let spec = volume.as_ref().and_then(|volume| volume.spec.as_ref()).or(source.inline_volume_spec.as_ref());
    spec.and_then(|spec| target(spec, node_name)).filter(is_named).or_else(|| {
        let names = plan::reported(node?);
        let parts = names.iter().filter_map(|name| csi::split_unique_name(name));
        parts
            .map(|(driver, handle)| Target { driver: driver.into(), handle: handle.into(), node: node_name.clone() })
            .find(is_named)
    })
}
