//! What is done about one object: ask the API how things are, then delete it, take references off it, or take our
//! finalizers off it. Nothing is done from memory alone.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use client::EventType;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Api;
use kube::api::{
    DeleteParams, DynamicObject, ListParams, ObjectMeta, Patch, PatchParams, Preconditions, PropagationPolicy,
};
use serde_json::json;

use super::Collector;
use super::graph::{Known, Node, Owner, Task, Uid, uid};
use super::monitor::Monitor;
use super::verdict::{FOREGROUND, ORPHAN, OwnerState, Verdict, decide};
use crate::context::{gone_is_fine, is_code, only};
use crate::kinds::Resource;

/// Dependents that are orphaned at the same time.
const ORPHANED_AT_ONCE: usize = 16;

/// How an object refers to its owner, as the graph keeps it.
pub fn owner_of(reference: &OwnerReference) -> Owner {
    let (group, _) = reference.api_version.split_once('/').unwrap_or(("", &reference.api_version));
    Owner {
        uid: uid(&reference.uid),
        group: group.into(),
        kind: reference.kind.as_str().into(),
        name: reference.name.as_str().into(),
        blocks: reference.block_owner_deletion == Some(true),
    }
}

fn event_subject(node: &Node, live: &ObjectMeta) -> ObjectReference {
    ObjectReference {
        api_version: Some(node.resource.api.api_version.clone()),
        kind: Some(node.resource.api.kind.clone()),
        name: live.name.clone(),
        namespace: live.namespace.clone(),
        uid: live.uid.clone(),
        ..ObjectReference::default()
    }
}

/// Finds owners of an object: what the API says, or why its references cannot be followed.
enum Looked {
    Up(Vec<(String, OwnerState)>, bool),
    /// A cluster-wide object names an owner in a namespace, which it cannot say.
    Misdirected(OwnerReference),
    /// The API does not serve the reference's kind, or not in its version.
    Unserved(OwnerReference),
}

impl Collector {
    pub async fn work(&self, task: Task) -> anyhow::Result<()> {
        match task {
            Task::Delete(uid) => self.attempt_delete(uid).await,
            Task::Orphan(uid) => self.orphan(uid).await,
        }
    }

    fn api(&self, resource: &Resource, namespace: &str) -> Api<DynamicObject> {
        if resource.namespaced {
            Api::namespaced_with(self.client.clone(), namespace, &resource.api)
        } else {
            Api::all_with(self.client.clone(), &resource.api)
        }
    }

    /// The object's metadata now; nothing when another bears its name.
    async fn live(&self, node: &Node, wanted: Uid) -> anyhow::Result<Option<ObjectMeta>> {
        let api = self.api(&node.resource, &node.namespace);
        let found = api.get_metadata_opt(&node.name).await;
        let found = found.with_context(|| format!("read {} {}", node.resource.api.kind, node.name))?;
        Ok(found.map(|object| object.metadata).filter(|meta| meta.uid.as_deref().map(uid) == Some(wanted)))
    }

    async fn attempt_delete(&self, uid: Uid) -> anyhow::Result<()> {
        let node = {
            let graph = self.graph.lock();
            let Some(node) = graph.node(uid) else { return Ok(()) };
            if (node.deleting && !node.waiting) || graph.is_settled(node) {
                return Ok(());
            }
            node.clone()
        };
        let Some(live) = self.live(&node, uid).await? else { return Ok(()) };
        if node.waiting {
            return self.finish_foreground(&node, uid).await;
        }
        let references = live.owner_references.clone().unwrap_or_default();
        let (owners, all_seen) = match self.look_up(&node, &references).await? {
            Looked::Up(owners, all_seen) => (owners, all_seen),
            Looked::Misdirected(reference) => {
                self.report_misdirected(&node, &live, &reference);
                return Ok(());
            }
            Looked::Unserved(reference) => return Err(self.unserved(&node, &live, &reference)),
        };
        for reference in &references {
            if self.graph.lock().is_in_other_namespace(&node.namespace, owner_of(reference).uid) {
                self.report_misdirected(&node, &live, reference);
            }
        }
        let dependents: Vec<bool> = {
            let graph = self.graph.lock();
            graph.dependents(uid).into_iter().map(|d| graph.node(d).is_some_and(|node| node.waiting)).collect()
        };
        let states: Vec<_> = owners.iter().map(|(uid, state)| (uid.as_str(), *state)).collect();
        match decide(&states, live.finalizers.as_deref().unwrap_or_default(), &dependents) {
            // The owner was there just now, but no watch has shown it: its end might go unseen too.
            Verdict::Keep if !all_seen => bail!("an owner of {} has not been seen yet", node.name),
            Verdict::Keep => Ok(()),
            Verdict::Drop(gone) => {
                let kept = references.into_iter().filter(|reference| !gone.contains(&reference.uid)).collect();
                self.write_owners(&node, &live, kept).await
            }
            Verdict::Delete { propagation, unblock } => {
                if unblock {
                    return self.unblock_and_delete(&node, uid, &live, propagation).await;
                }
                self.delete(&node, &live, propagation).await
            }
        }
    }

    /// The state of each owner, and whether watches have shown them all. An owner that the graph shows as solid or
    /// deleted needs no request. A waiting one does, because its foreground deletion may have been cancelled.
    async fn look_up(&self, node: &Node, references: &[OwnerReference]) -> anyhow::Result<Looked> {
        let mut states = Vec::with_capacity(references.len());
        let mut all_seen = true;
        for reference in references {
            let owner = owner_of(reference);
            let known = self.graph.lock().known(&node.namespace, &owner);
            let resource = self.kinds.find(|resource| owner.is_of_kind(&resource.api));
            if resource.as_ref().is_some_and(|resource| !self.serves(resource, &reference.api_version)) {
                return Ok(Looked::Unserved(reference.clone()));
            }
            let state = match known {
                Known::Solid => Some(OwnerState::Solid),
                Known::Deleted => Some(OwnerState::Dangling),
                Known::Waiting | Known::Unseen => None,
            };
            let state = match state {
                Some(state) => state,
                None => {
                    let Some(resource) = resource else { return Ok(Looked::Unserved(reference.clone())) };
                    if resource.namespaced && !node.resource.namespaced {
                        return Ok(Looked::Misdirected(reference.clone()));
                    }
                    let state = self.ask(&resource, &node.namespace, &owner).await?;
                    all_seen &= known == Known::Waiting || state == OwnerState::Dangling;
                    state
                }
            };
            states.push((reference.uid.clone(), state));
        }
        Ok(Looked::Up(states, all_seen))
    }

    async fn ask(&self, resource: &Resource, namespace: &str, owner: &Owner) -> anyhow::Result<OwnerState> {
        let found = self.api(resource, namespace).get_metadata_opt(&owner.name).await;
        let found = found.with_context(|| format!("read owner {} {}", owner.kind, owner.name))?;
        Ok(match found.map(|object| object.metadata) {
            Some(meta) if meta.uid.as_deref().map(uid) == Some(owner.uid) => {
                let foreground = meta.finalizers.iter().flatten().any(|finalizer| finalizer == FOREGROUND);
                let waiting = meta.deletion_timestamp.is_some() && foreground;
                if waiting { OwnerState::Waiting } else { OwnerState::Solid }
            }
            _ => OwnerState::Dangling,
        })
    }

    /// The error for a reference that cannot be followed. If its owner exists, then discovery is not just behind, and
    /// the dependent gets an event.
    fn unserved(&self, node: &Node, live: &ObjectMeta, reference: &OwnerReference) -> anyhow::Error {
        let OwnerReference { api_version, kind, name, .. } = reference;
        let cause = format!("no matches for kind {kind:?} in version {api_version:?}");
        let owner = self.graph.lock().node(uid(&reference.uid)).map(|owner| Arc::clone(&owner.resource));
        if let Some(owner) = owner {
            let message = format!(
                "This object will not be deleted with its owner {name}: {cause}. In the owner reference, set \
                 apiVersion to {} and kind to {}",
                owner.api.api_version, owner.api.kind
            );
            self.recorder.record(event_subject(node, live), EventType::Warning, "OwnerRefInvalidKind", message);
        }
        anyhow::anyhow!("find owner {name} of {} {}: {cause}", node.resource.api.kind, node.name)
    }

    fn report_misdirected(&self, node: &Node, live: &ObjectMeta, reference: &OwnerReference) {
        let about = event_subject(node, live);
        let OwnerReference { api_version, kind, name, uid, .. } = reference;
        let message = format!(
            "ownerRef [{api_version}/{kind}, namespace: {0}, name: {name}, uid: {uid}] does not exist in namespace \
             {0:?}",
            node.namespace
        );
        self.recorder.record(about, EventType::Warning, "OwnerRefInvalidNamespace", message);
    }

    /// Goes on with an object's foreground deletion: its blocking dependents first, then itself.
    async fn finish_foreground(&self, node: &Node, uid: Uid) -> anyhow::Result<()> {
        let blocking = self.graph.lock().blocking(uid);
        if blocking.is_empty() {
            return self.remove_finalizer(node, uid, FOREGROUND).await;
        }
        for (dependent, _) in blocking.into_iter().filter(|(_, waiting)| !waiting) {
            self.queue.add(Task::Delete(dependent));
        }
        Ok(())
    }

    async fn unblock_and_delete(
        &self,
        node: &Node,
        uid: Uid,
        live: &ObjectMeta,
        propagation: PropagationPolicy,
    ) -> anyhow::Result<()> {
        let mut references = live.owner_references.clone().unwrap_or_default();
        references.iter_mut().for_each(|it| it.block_owner_deletion = it.block_owner_deletion.and(Some(false)));
        self.write_owners(node, live, references).await?;
        let Some(live) = self.live(node, uid).await? else { return Ok(()) };
        self.delete(node, &live, propagation).await
    }

    async fn delete(&self, node: &Node, live: &ObjectMeta, propagation: PropagationPolicy) -> anyhow::Result<()> {
        let params = DeleteParams {
            propagation_policy: Some(propagation),
            // Exactly what was looked at: an owner that came back meanwhile is a change of the object.
            preconditions: Some(Preconditions {
                uid: live.uid.clone(),
                resource_version: live.resource_version.clone(),
            }),
            ..DeleteParams::default()
        };
        let api = self.api(&node.resource, &node.namespace);
        let mut result = api.delete(&node.name, &params).await;
        // An object that is written often could otherwise conflict for ever.
        if result.as_ref().is_err_and(|error| is_code(error, 409)) {
            let Some(now) = self.live(node, uid(live.uid.as_deref().unwrap_or_default())).await? else { return Ok(()) };
            if now.owner_references == live.owner_references && now.finalizers == live.finalizers {
                result = api.delete(&node.name, &only(live, params)).await;
            }
        }
        gone_is_fine(result).with_context(|| format!("delete {} {}", node.resource.api.kind, node.name))
    }

    async fn write_owners(&self, node: &Node, live: &ObjectMeta, owners: Vec<OwnerReference>) -> anyhow::Result<()> {
        let patch = json!({"metadata": {
            "uid": live.uid, "resourceVersion": live.resource_version, "ownerReferences": owners,
        }});
        let api = self.api(&node.resource, &node.namespace);
        gone_is_fine(api.patch_metadata(&node.name, &PatchParams::default(), &Patch::Merge(patch)).await)
            .with_context(|| format!("change the owners of {} {}", node.resource.api.kind, node.name))
    }

    async fn remove_finalizer(&self, node: &Node, uid: Uid, finalizer: &str) -> anyhow::Result<()> {
        let Some(live) = self.live(node, uid).await? else { return Ok(()) };
        let mut finalizers = live.finalizers.clone().unwrap_or_default();
        finalizers.retain(|one| one != finalizer);
        if live.finalizers.as_ref().is_none_or(|all| all.len() == finalizers.len()) {
            return Ok(());
        }
        let patch = json!({"metadata": {"resourceVersion": live.resource_version, "finalizers": finalizers}});
        let api = self.api(&node.resource, &node.namespace);
        gone_is_fine(api.patch_metadata(&node.name, &PatchParams::default(), &Patch::Merge(patch)).await)
            .with_context(|| format!("remove finalizer {finalizer} from {} {}", node.resource.api.kind, node.name))
    }

    /// Fails if a kind that has not been listed yet may have dependents of `owner`.
    async fn require_all_dependents(&self, owner: &Node) -> anyhow::Result<()> {
        let unlisted: Vec<Arc<Resource>> = self.monitors.lock().values().filter_map(Monitor::unlisted).collect();
        for resource in unlisted {
            let api: Api<DynamicObject> = match (owner.resource.namespaced, resource.namespaced) {
                (true, true) => self.api(&resource, &owner.namespace),
                (true, false) => continue,
                (false, _) => Api::all_with(self.client.clone(), &resource.api),
            };
            let (plural, name) = (&resource.api.plural, &owner.name);
            match api.list_metadata(&ListParams::default().limit(1)).await {
                Ok(list) if list.items.is_empty() => {}
                Ok(_) => bail!("the dependents of {name} are unknown until {plural} have been listed"),
                // Some extension servers do not serve what their discovery offers.
                Err(error) if is_code(&error, 404) || is_code(&error, 405) => {}
                Err(error) => return Err(error).with_context(|| format!("look for dependents of {name} in {plural}")),
            }
        }
        Ok(())
    }

    async fn orphan(&self, owner: Uid) -> anyhow::Result<()> {
        let node = self.graph.lock().node(owner).filter(|node| node.orphaning).cloned();
        let Some(node) = node else { return Ok(()) };
        // A dependent that the graph lacks would keep its reference, and be deleted once its kind is listed.
        self.require_all_dependents(&node).await?;
        let dependents = {
            let graph = self.graph.lock();
            let dependents = graph.dependents(owner).into_iter().filter_map(|d| Some((d, graph.node(d)?.clone())));
            dependents.collect::<Vec<_>>()
        };
        let released = futures::stream::iter(dependents)
            .map(|(uid, dependent)| async move { self.release(&dependent, uid, owner).await })
            .buffer_unordered(ORPHANED_AT_ONCE);
        let released: Vec<_> = released.collect().await;
        released.into_iter().collect::<anyhow::Result<()>>()?;
        self.remove_finalizer(&node, owner, ORPHAN).await
    }

    /// Takes one owner's reference off a dependent.
    async fn release(&self, dependent: &Node, own: Uid, owner: Uid) -> anyhow::Result<()> {
        let Some(live) = self.live(dependent, own).await? else { return Ok(()) };
        let mut owners = live.owner_references.clone().unwrap_or_default();
        let before = owners.len();
        owners.retain(|reference| uid(&reference.uid) != owner);
        if owners.len() == before {
            return Ok(());
        }
        self.write_owners(dependent, &live, owners).await
    }

    /// Whether the API has a resource in the version that an `apiVersion` of its group names.
    fn serves(&self, resource: &Resource, api_version: &str) -> bool {
        let version = api_version.split_once('/').map_or(api_version, |(_, version)| version);
        if resource.api.version == version {
            return true;
        }
        let key = (resource.api.group.clone(), resource.api.plural.clone());
        self.other_versions.lock().get(&key).is_some_and(|others| others.iter().any(|other| other == version))
    }
}
