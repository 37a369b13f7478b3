//! Collects the unused data of the whole cluster, from the PersistentVolumes and the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::Api;
use client::objects::with_query;
use extension::Error;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use http::Method;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};
use util::sort::Sort as _;
use volume_api::{Inventory, Listing, State, standby};

use super::{CLAIMS, Session, classify, failed, hostname};
use crate::deleted::{hostname_of, kubelet, plan};
use crate::plan::is_ready;

/// For the inventories of all nodes, and again for all sizes.
const TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const CONCURRENT_REQUESTS: usize = 16;

pub(super) struct Survey {
    pub listing: Listing,
    pub nodes: Vec<Node>,
    /// The directory of volumes of each node that has responded.
    pub storage: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Size {
    bytes: u64,
}

impl Session<'_> {
    pub(super) fn volumes(&self) -> Api<PersistentVolume> {
        Api::all(self.client.clone())
    }

    pub(super) async fn nodes(&self) -> Result<Vec<Node>, Error> {
        let listed = Api::<Node>::all(self.client.clone()).list(&ListParams::default()).await;
        Ok(listed.map_err(|error| failed("list the nodes", &error))?.into_iter().collect())
    }

    pub(super) async fn volumes_by_name(&self) -> Result<BTreeMap<String, PersistentVolume>, Error> {
        let listed = self.volumes().list(&ListParams::default()).await;
        let listed = listed.map_err(|error| failed("list the PersistentVolumes", &error))?;
        Ok(listed.into_iter().map(|volume| (volume.name_any(), volume)).collect())
    }

    pub(super) fn has_claim(&self, volume: &PersistentVolume) -> bool {
        let (namespace, name) = plan::claim_name(volume);
        let uid = client::volumes::claimant(volume).and_then(|claim| claim.uid.as_deref());
        let claim = self.caller.object("", CLAIMS, namespace, name);
        claim.is_some_and(|claim| uid.is_some_and(|uid| claim["metadata"]["uid"] == uid))
    }

    /// It does not authorize.
    pub(super) async fn survey(&self) -> Result<Survey, Error> {
        // A volume that is created or deleted while the nodes respond must neither seem orphaned nor be missed.
        let (nodes, before) = (self.nodes().await?, self.volumes_by_name().await?);
        let deadline = Instant::now() + TIMEOUT;
        let mut requests: Vec<BoxFuture<'_, Result<Option<Inventory>, String>>> = Vec::new();
        for node in &nodes {
            requests.push(self.inventory(node, deadline).boxed());
        }
        let inventories = futures::future::join_all(requests).await;
        let after = self.volumes_by_name().await?;
        let find = |name: &str| after.get(name).or(before.get(name));
        let (mut listing, mut storage) = (Listing::default(), BTreeMap::new());
        let states = before.values().chain(after.values()).filter_map(crate::standby::state_of);
        let places = states.flat_map(|it| it.place.into_iter().chain(it.earlier).chain(it.obsolete));
        let transfers = before.values().chain(after.values()).filter_map(crate::standby::transfer_of).flatten();
        let sets = places.map(|place| place.set).chain(transfers.map(|transfer| transfer.id));
        let standbys: BTreeSet<String> = sets.map(|set| format!("{}/{set}", standby::DIRECTORY)).collect();
        for (node, inventory) in nodes.iter().zip(inventories) {
            let Ok(inventory) = inventory.map_err(|described| listing.unreachable.push(described)) else { continue };
            listing.outdated.extend(inventory.is_none().then(|| node.name_any()));
            let mut inventory = inventory.unwrap_or_default();
            inventory.paths.retain(|path| !standbys.contains(path));
            listing.volumes.extend(classify::files(&inventory, &node.name_any(), &hostname(node), find));
            storage.insert(node.name_any(), inventory.storage);
        }
        for volume in after.values().chain(before.values().filter(|it| !after.contains_key(&it.name_any()))) {
            let node = nodes.iter().find(|node| hostname(node) == hostname_of(volume));
            let node = node.map_or_else(|| hostname_of(volume).to_owned(), Node::name_any);
            let Some(unused) = classify::volume(volume, self.has_claim(volume), &node) else { continue };
            let mut deleted = listing.volumes.iter().filter(|it| it.state == State::Deleted);
            if unused.state != State::Deleting || !deleted.any(|it| it.record.volume == unused.record.volume) {
                listing.volumes.push(unused);
            }
        }
        listing.volumes.order_by_key(|it| {
            (it.record.namespace.clone(), it.record.claim.clone(), it.record.deleted.unwrap_or(i64::MAX))
        });
        Ok(Survey { listing, nodes, storage })
    }

    /// `None` if the node is too old to have deleted volumes. The error is an entry of [`Listing::unreachable`].
    async fn inventory(&self, node: &Node, deadline: Instant) -> Result<Option<Inventory>, String> {
        let name = node.name_any();
        if !is_ready(node) {
            return Err(name);
        }
        let response = timeout_at(deadline, kubelet::ask(self.client, Method::GET, &name, "unused/list")).await;
        response.map_err(|_| name.clone())?.map_err(|error| {
            // Only the innermost cause, because the others may name a volume of another namespace.
            let message = client::error::message(&*error);
            format!("{name} ({})", message.rsplit(": ").next().unwrap_or_default())
        })
    }

    /// Fills in the sizes that nodes report in time.
    pub(super) async fn measure(&self, Survey { listing, storage, .. }: &mut Survey) {
        let mut requests: Vec<BoxFuture<'_, ()>> = Vec::new();
        for unused in &mut listing.volumes {
            let storage = storage.get(&unused.node).filter(|storage| !storage.is_empty());
            let Some(path) = storage.and_then(|storage| unused.path.strip_prefix(storage)?.strip_prefix('/')) else {
                continue;
            };
            let path = with_query("unused/size", "path", path);
            requests.push(Box::pin(async move {
                let size = kubelet::ask::<Size>(self.client, Method::GET, &unused.node, &path).await;
                unused.bytes = size.ok().flatten().map(|size| size.bytes);
            }));
        }
        let all: BoxFuture<'_, usize> = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS).count().boxed();
        drop(tokio::time::timeout(TIMEOUT, all).await);
    }
}
