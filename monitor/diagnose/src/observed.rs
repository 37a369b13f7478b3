//! What the nodes of a Coxswain cluster report beside the API's objects. A missing report proves nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use monitor_api::evidence::{Node, Pod, RouteErrors, Volume};
use volume_api::standby::Standby;

use crate::engine::Engine;
use crate::evidence::{Need, PortRequest};
use crate::world::{Key, Object, World};

/// Seconds for which a report outlives failed requests, so that one timeout does not end a problem.
const MAX_AGE: i64 = 300;
/// Seconds for which the report about a healthy Pod is reused.
const SURVEY_AGE: i64 = 60;
/// The same for a Pod that is younger than [`MAX_AGE`]. Its app may still be opening ports and making connections.
const EARLY_SURVEY_AGE: i64 = 10;

/// The reports about all nodes and Ingresses at one time, for [`World::observe`].
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// In seconds since the epoch.
    pub time: i64,
    /// Whether the server has the routes for evidence, even if it refused this user.
    pub is_supported: bool,
    /// `None` if the request failed.
    pub routes: Option<Vec<RouteErrors>>,
    pub nodes: Vec<Node>,
    /// `None` if the request failed.
    pub standbys: Option<Vec<Standby>>,
    /// Why reports are missing, as sentences for the user.
    pub notes: Vec<String>,
}

/// What a Pod's node saw at one time.
#[derive(Clone, Debug)]
pub(crate) struct Inspection {
    uid: String,
    pub time: i64,
    /// Empty if the node never responded.
    pub report: Pod,
    has_responded: bool,
}

/// The reports that a [`World`] holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    /// Of the latest [`Observations`].
    time: Option<i64>,
    is_supported: bool,
    routes: BTreeMap<Key, Vec<RouteErrors>>,
    /// By name, with the time of the report.
    nodes: BTreeMap<String, (i64, Node)>,
    volumes: BTreeMap<Key, Volume>,
    /// By claim, with the time of the report.
    standbys: BTreeMap<Key, (i64, Standby)>,
    pods: BTreeMap<Key, Inspection>,
    /// Whether a port was open, with the time of the check.
    ports: BTreeMap<PortRequest, (i64, bool)>,
    notes: Vec<String>,
}

impl World {
    /// Takes in new reports. A node that is missing from them keeps its last report for a few minutes.
    pub fn observe(&mut self, new: Observations) {
        let observed = Arc::make_mut(&mut self.observed);
        observed.time = Some(new.time);
        observed.is_supported |= new.is_supported;
        observed.notes = new.notes;
        if let Some(routes) = new.routes {
            observed.routes.clear();
            for route in routes {
                let key = match route.name.split_once('/') {
                    Some((kind, name)) => {
                        Key::new(&format!("{kind}.gateway.networking.k8s.io"), &route.namespace, name)
                    }
                    None => Key::new("Ingress", &route.namespace, &route.name),
                };
                observed.routes.entry(key).or_default().push(route);
            }
        }
        if let Some(standbys) = new.standbys {
            let entry = |it: Standby| (Key::new("PersistentVolumeClaim", &it.namespace, &it.claim), (new.time, it));
            observed.standbys = standbys.into_iter().map(entry).collect();
        }
        observed.standbys.retain(|_, (time, _)| new.time - *time < MAX_AGE);
        observed.nodes.extend(new.nodes.into_iter().map(|node| (node.name.clone(), (new.time, node))));
        observed.nodes.retain(|_, (time, _)| new.time - *time < MAX_AGE);
        observed.pods.retain(|_, inspection| new.time - inspection.time < MAX_AGE);
        observed.ports.retain(|_, (time, _)| new.time - *time < MAX_AGE);
        observed.volumes.clear();
        for (_, node) in observed.nodes.values() {
            // A volume as large as the node's disk is a directory on it, and the node reports that disk.
            let is_own = |volume: &&Volume| node.disks.iter().all(|disk| disk.space.capacity != volume.space.capacity);
            for volume in node.volumes.iter().filter(is_own) {
                let key = Key::new("PersistentVolumeClaim", &volume.namespace, &volume.claim);
                observed.volumes.insert(key, volume.clone());
            }
        }
    }

    /// Takes in the response to [`Need::Pod`] or [`Need::Survey`]. After a failed request, which is `None`, an earlier
    /// report stays.
    pub fn inspect(&mut self, pod: &Key, time: i64, report: Option<Pod>) {
        let Some(uid) = self.get(pod).map(|pod| pod.uid().to_owned()) else { return };
        if report.is_some() || self.inspected(pod).is_none() {
            let has_responded = report.is_some();
            let inspection = Inspection { uid, time, report: report.unwrap_or_default(), has_responded };
            Arc::make_mut(&mut self.observed).pods.insert(pod.clone(), inspection);
        }
    }

    /// Takes in the result of a [`Need::Port`], so that it also counts where no port is checked.
    pub fn record_port(&mut self, request: PortRequest, time: i64, is_open: bool) {
        Arc::make_mut(&mut self.observed).ports.insert(request, (time, is_open));
    }

    /// Takes in the reports of another copy of the world. Of two about the same thing, the newer one stays.
    pub fn adopt_reports(&mut self, other: &Self) {
        let mut older = Arc::clone(&other.observed);
        if older.time > self.observed.time {
            std::mem::swap(&mut older, &mut self.observed);
        }
        if older.time.is_none() || Arc::ptr_eq(&older, &self.observed) {
            return;
        }
        let merged = Arc::make_mut(&mut self.observed);
        let oldest = merged.time.unwrap_or(0) - MAX_AGE;
        for (pod, inspection) in &older.pods {
            if inspection.time > merged.pods.get(pod).map_or(oldest, |own| own.time) {
                merged.pods.insert(pod.clone(), inspection.clone());
            }
        }
        for (request, result) in &older.ports {
            if result.0 > merged.ports.get(request).map_or(oldest, |own| own.0) {
                merged.ports.insert(request.clone(), *result);
            }
        }
    }

    /// When the nodes were last asked about themselves.
    pub fn observed_at(&self) -> Option<i64> {
        self.observed.time
    }

    /// Whether the nodes of this cluster report on Pods, and there is no report on this one.
    pub fn lacks_report(&self, pod: &Object) -> bool {
        self.has_evidence_routes() && self.inspection(pod).is_none_or(|inspection| !inspection.has_responded)
    }

    /// Whether a [`Need::Survey`] needs a request, because there is no recent report.
    pub fn is_survey_due(&self, pod: &Key, now: i64) -> bool {
        let (Some(object), Some(time)) = (self.get(pod), self.inspected(pod)) else { return true };
        now - time >= if time - object.created() < MAX_AGE { EARLY_SURVEY_AGE } else { SURVEY_AGE }
    }

    /// When the Pod's node was last asked about it.
    pub fn inspected(&self, pod: &Key) -> Option<i64> {
        self.inspection(self.get(pod)?).map(|inspection| inspection.time)
    }

    /// Why reports are missing, as sentences for the user.
    pub fn notes(&self) -> &[String] {
        &self.observed.notes
    }

    /// Adds to [`World::notes`] until the next [`World::observe`].
    pub fn note(&mut self, note: String) {
        if !self.observed.notes.contains(&note) {
            Arc::make_mut(&mut self.observed).notes.push(note);
        }
    }

    pub(crate) fn has_evidence_routes(&self) -> bool {
        self.observed.is_supported
    }

    pub(crate) fn was_port_open(&self, request: &PortRequest) -> Option<bool> {
        self.observed.ports.get(request).map(|(_, is_open)| *is_open)
    }

    pub(crate) fn route_errors(&self, ingress: &Key) -> &[RouteErrors] {
        self.observed.routes.get(ingress).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn node_report(&self, name: &str) -> Option<&Node> {
        self.observed.nodes.get(name).map(|(_, node)| node)
    }

    pub(crate) fn volume_report(&self, claim: &Key) -> Option<&Volume> {
        self.observed.volumes.get(claim)
    }

    /// The standbys as they were last reported, in the order of their claims.
    pub fn standbys(&self) -> impl Iterator<Item = &Standby> {
        self.observed.standbys.values().map(|(_, standby)| standby)
    }

    pub(crate) fn standby(&self, claim: &Key) -> Option<&Standby> {
        self.observed.standbys.get(claim).map(|(_, standby)| standby)
    }

    fn inspection(&self, pod: &Object) -> Option<&Inspection> {
        self.observed.pods.get(&pod.key).filter(|inspection| inspection.uid == pod.uid())
    }
}

impl<'w> Engine<'w> {
    /// What the node sees of a Pod that fails.
    pub(crate) fn inspect(&self, pod: &Object) -> Option<&'w Inspection> {
        self.ask_node(pod, Need::Pod)
    }

    /// What the node sees of a Pod that looks healthy. In a large cluster only some of these are fetched.
    pub(crate) fn survey(&self, pod: &Object) -> Option<&'w Inspection> {
        self.ask_node(pod, Need::Survey)
    }

    fn ask_node(&self, pod: &Object, need: fn(Key) -> Need) -> Option<&'w Inspection> {
        let name = pod.as_pod().spec().node_name();
        let is_down = self.world.find("Node", "", name).is_some_and(|it| !it.as_node().is_ready());
        if !self.world.has_evidence_routes() || name.is_empty() || is_down {
            return None;
        }
        self.need(need(pod.key.clone()));
        self.world.inspection(pod)
    }

    /// Asks for the objects of a kind in all namespaces, and returns whether they are there.
    pub(crate) fn need_everywhere(&self, kind: &'static str) -> bool {
        let is_listed = self.world.covers(kind, "");
        if !is_listed {
            self.need(Need::Everywhere(kind));
        }
        is_listed
    }
}
