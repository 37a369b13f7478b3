//! The empty EndpointSlices that tell the nodes which Services to measure and to wake.
//!
//! The Ingress and the proxy watch slices already, and the user's Service stays unchanged. Each marker belongs to its
//! autoscaler, so it is garbage collected with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use client::Informer;
use client::informer::key_of;
use client::objects::{self, Objects};
use demand::{Capacity, MODE_LABEL, Mode};
use informer_index::ByLabel;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt as _;
use label_index::{LabelSet, Required};

use super::NAME;
use super::traffic::Traffic;
use crate::context::gone_is_fine;
use crate::endpointslice::SERVICE_NAME;
use crate::owner;

/// After this long, every node has counted a whole window of a marked Service's traffic.
const WARM_UP: Duration = demand::WINDOW.saturating_add(Duration::from_secs(1));
const API_VERSION: &str = "discovery.k8s.io/v1";
/// How much of the autoscaler's UID is in a marker's name.
const UID_DIGITS: usize = 8;

/// What writes the markers.
pub struct Marking {
    pub objects: Objects,
    pub slices: Informer<EndpointSlice>,
    pub traffic: Arc<Traffic>,
    by_autoscaler: ByLabel<EndpointSlice>,
}

/// The UID of a marker's autoscaler stands in for a label key. Other slices are left out.
fn index_entry(slice: &EndpointSlice) -> Option<(&str, LabelSet)> {
    let autoscaler = owner::controller_of(slice).filter(|owner| owner.kind == "HorizontalPodAutoscaler")?;
    let labels = LabelSet::new(slice.metadata.namespace.as_deref()?, [(autoscaler.uid.as_str(), "")]);
    Some((slice.metadata.name.as_deref()?, labels))
}

/// What a marker tells the nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    pub mode: Mode,
    pub capacity: Option<Capacity>,
}

impl Marker {
    fn of(slice: &EndpointSlice) -> Option<Self> {
        Some(Self { mode: Mode::parse(slice.labels().get(MODE_LABEL)?)?, capacity: Capacity::of(slice.labels()) })
    }
}

/// One autoscaler's Services, with each marker and since when it has existed.
#[derive(Default)]
pub struct Markers(Option<BTreeMap<String, Option<(Marker, Instant)>>>);

impl Markers {
    /// The names of the Services.
    pub fn services(&self) -> impl Iterator<Item = &String> {
        self.0.iter().flat_map(BTreeMap::keys)
    }

    /// Whether the nodes have been measuring every Service for long enough.
    pub fn are_warm(&self) -> bool {
        self.0.iter().flat_map(BTreeMap::values).all(|it| it.is_some_and(|(_, since)| since.elapsed() >= WARM_UP))
    }
}

impl Marking {
    /// Starts indexing the markers among the slices.
    pub fn new(objects: Objects, slices: Informer<EndpointSlice>, traffic: Arc<Traffic>) -> Self {
        Self { by_autoscaler: ByLabel::follow(&slices, index_entry), objects, slices, traffic }
    }

    /// Marks these Services and no others, and subscribes the autoscaler to their traffic.
    pub async fn reconcile(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        markers: &mut Markers,
        services: &BTreeSet<&str>,
        marker: Marker,
    ) -> Result<()> {
        let (key, uid) = (key_of(autoscaler), autoscaler.uid().unwrap_or_default());
        let name = |service: &str| format!("{service}-{}", uid.chars().take(UID_DIGITS).collect::<String>());
        let path = |service: &str| objects::path(API_VERSION, Some(&key.namespace), "endpointslices", &name(service));
        // An earlier leader may have left some.
        let known = markers.0.get_or_insert_with(|| {
            let required = Required::in_namespace(&key.namespace).exists(&uid);
            let mut own = self.by_autoscaler.candidates(&key.namespace, &required);
            own.retain(|slice| owner::is_controlled_by(&**slice, &uid));
            own.iter().filter_map(|slice| Some((slice.labels().get(SERVICE_NAME)?.clone(), None))).collect()
        });
        for service in services {
            known.entry((*service).to_owned()).or_default();
            self.traffic.subscribe(format!("{}/{service}", key.namespace), &key);
        }
        for service in known.keys().cloned().collect::<Vec<_>>() {
            if !services.contains(service.as_str()) {
                self.traffic.unsubscribe(&format!("{}/{service}", key.namespace), &key);
                let deleted = gone_is_fine(self.objects.delete(&path(&service)).await);
                deleted.with_context(|| format!("delete EndpointSlice {}", name(&service)))?;
                known.remove(&service);
                continue;
            }
            let cached = self.slices.get(&key.namespace, &name(&service));
            let cached = cached.and_then(|slice| Marker::of(&slice));
            let written = known.insert(service.clone(), None).flatten();
            let is_current = cached == Some(marker) && written.is_none_or(|(written, _)| written == marker);
            if !is_current {
                let slice = json::to_value(slice(autoscaler, &name(&service), &service, marker))?;
                let applied = self.objects.apply(&path(&service), NAME, &slice).await;
                applied.with_context(|| format!("write EndpointSlice {}", name(&service)))?;
            }
            let since = written.filter(|_| is_current).map_or_else(Instant::now, |(_, since)| since);
            known.insert(service, Some((marker, since)));
        }
        Ok(())
    }
}

fn slice(autoscaler: &HorizontalPodAutoscaler, name: &str, service: &str, marker: Marker) -> serde_json::Value {
    let mode = marker.mode.as_str();
    let labels = [(SERVICE_NAME, service), (MODE_LABEL, mode), ("endpointslice.kubernetes.io/managed-by", NAME)];
    let labels = labels.into_iter().map(|(key, value)| (key, value.to_owned()));
    let labels: BTreeMap<&str, String> = labels.chain(marker.capacity.into_iter().flat_map(Capacity::labels)).collect();
    serde_json::json!({
        "apiVersion": API_VERSION,
        "kind": "EndpointSlice",
        "metadata": {
            "name": name,
            "labels": labels,
            "ownerReferences": [owner::controller_ref(autoscaler)],
        },
        "addressType": "IPv4",
        "endpoints": [],
    })
}
