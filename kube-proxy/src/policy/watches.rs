//! Feeds the API's objects into a [`Cluster`]. Only policies are watched while there are none.

use std::time::{Duration, Instant};

use client::objects::{Objects, with_query};
use client::watch::{Event, Watch};
use client::{Api, FromJson};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, SelectAll, select_all};
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::{Namespace, Node as ApiNode};
use kube::{Client, Resource};

use super::cluster::Cluster;
use super::model::{Node, Pod, Policy};
use super::objects::{self, NetworkPolicy, Object, PodAddress};
use crate::watch::{Change, Listing, selecting};

/// The API shows a new Pod's address long before this. An older admission is of a Pod that ended unobserved.
const ADMISSION_LIFETIME: Duration = Duration::from_secs(60);
/// How long a first list may take before its failure is looked into, and the interval after that.
const DIAGNOSIS_DELAY: Duration = Duration::from_secs(10);

pub enum Watched {
    Policy(Box<Event<Object<NetworkPolicy>>>),
    Pod(Box<Event<Object<PodAddress>>>),
    Namespace(Box<Event<Namespace>>),
    Node(Box<Event<ApiNode>>),
    /// Why the API server refuses a list that has not completed, if it does.
    Diagnosis(Option<String>),
}

/// The watches that run only while a policy is enforced.
struct PeerWatches {
    events: SelectAll<BoxStream<'static, Watched>>,
    pods: Listing,
    namespaces: Listing,
    nodes: Listing,
}

pub struct Watches {
    client: Client,
    node_name: String,
    policy_events: BoxStream<'static, Watched>,
    policies: Listing,
    /// The newest revision of a policy that has arrived, in a change or a deletion.
    policy_revision: u64,
    peers: Option<PeerWatches>,
    diagnosis: Option<BoxFuture<'static, Watched>>,
    refusal: Option<String>,
}

fn watch<K>(client: &Client, wrap: fn(Box<Event<K>>) -> Watched) -> BoxStream<'static, Watched>
where
    K: FromJson + Resource<DynamicType = ()>,
{
    Watch::new(Api::<K>::all(client.clone()), selecting("")).map(move |event| wrap(Box::new(event))).boxed()
}

/// Forgets the admissions that the API should have confirmed long ago.
pub fn expire_admissions(cluster: &mut Cluster) {
    let now = Instant::now();
    cluster.revoke(|admission| !admission.is_static && now.duration_since(admission.at) > ADMISSION_LIFETIME);
}

impl Watches {
    pub fn new(client: Client, node_name: &str) -> Self {
        Self {
            policy_events: watch(&client, Watched::Policy),
            client,
            node_name: node_name.to_owned(),
            policies: Listing::default(),
            policy_revision: 0,
            peers: None,
            diagnosis: None,
            refusal: None,
        }
    }

    pub fn has_all_policies(&self) -> bool {
        self.policies.is_synced()
    }

    pub fn has_all_peers(&self) -> bool {
        self.peers.as_ref().is_some_and(|p| p.pods.is_synced() && p.namespaces.is_synced() && p.nodes.is_synced())
    }

    pub fn policy_revision(&self) -> u64 {
        self.policy_revision
    }

    /// The API server's reason for refusing a list that is still needed.
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref().filter(|_| self.missing_path().is_some())
    }

    /// Starts watching Pods, namespaces and nodes, unless that is the case already.
    pub fn start_peers(&mut self) {
        let client = &self.client;
        self.peers.get_or_insert_with(|| PeerWatches {
            events: select_all([
                watch(client, Watched::Pod),
                watch(client, Watched::Namespace),
                watch(client, Watched::Node),
            ]),
            pods: Listing::default(),
            namespaces: Listing::default(),
            nodes: Listing::default(),
        });
    }

    pub fn stop_peers(&mut self, cluster: &mut Cluster) {
        if self.peers.take().is_some() {
            cluster.clear_peers();
        }
    }

    /// The collection whose first list has not completed.
    fn missing_path(&self) -> Option<String> {
        if !self.has_all_policies() {
            return Some(Object::<NetworkPolicy>::url_path(&(), None));
        }
        let peers = self.peers.as_ref()?;
        match (peers.pods.is_synced(), peers.namespaces.is_synced(), peers.nodes.is_synced()) {
            (false, _, _) => Some(Object::<PodAddress>::url_path(&(), None)),
            (_, false, _) => Some(Namespace::url_path(&(), None)),
            (_, _, false) => Some(ApiNode::url_path(&(), None)),
            _ => None,
        }
    }

    /// Waits for the next event. Cancel-safe.
    pub async fn next(&mut self) -> Watched {
        match self.missing_path() {
            None => (self.diagnosis, self.refusal) = (None, None),
            Some(path) => _ = self.diagnosis.get_or_insert_with(|| diagnose(self.client.clone(), path).boxed()),
        }
        tokio::select! {
            Some(event) = self.policy_events.next() => event,
            Some(event) = async { self.peers.as_mut()?.events.next().await } => event,
            Some(event) = async { Some(self.diagnosis.as_mut()?.await) } => {
                self.diagnosis = None;
                event
            }
            else => std::future::pending().await,
        }
    }

    pub fn take(&mut self, event: Watched, cluster: &mut Cluster) {
        match (event, &mut self.peers) {
            (Watched::Diagnosis(refusal), _) => self.refusal = refusal,
            (Watched::Policy(event), _) => self.take_policy(*event, cluster),
            (Watched::Pod(event), Some(peers)) => {
                if let Event::Delete(pod) = &*event {
                    cluster.revoke(|admission| pod.metadata.uid.as_ref() == Some(&admission.pod.uid));
                }
                match peers.pods.step(*event) {
                    Some(Change::Set(name, pod)) => cluster.set_pod(&name, Pod::from_api(&pod, &self.node_name)),
                    Some(Change::Remove(name)) => cluster.set_pod(&name, None),
                    Some(Change::Retain(names)) => {
                        cluster.retain_pods(&names);
                        expire_admissions(cluster);
                    }
                    None => {}
                }
            }
            (Watched::Namespace(event), Some(peers)) => match peers.namespaces.step(*event) {
                Some(Change::Set(name, namespace)) => {
                    cluster.set_namespace(&name.name, Some(namespace.metadata.labels.unwrap_or_default()));
                }
                Some(Change::Remove(name)) => cluster.set_namespace(&name.name, None),
                Some(Change::Retain(names)) => cluster.retain_namespaces(&names),
                None => {}
            },
            (Watched::Node(event), Some(peers)) => match peers.nodes.step(*event) {
                Some(Change::Set(name, node)) => cluster.set_node(&name.name, Some(Node::from_api(&node))),
                Some(Change::Remove(name)) => cluster.set_node(&name.name, None),
                Some(Change::Retain(names)) => cluster.retain_nodes(&names),
                None => {}
            },
            (_, None) => {}
        }
    }

    fn take_policy(&mut self, event: Event<Object<NetworkPolicy>>, cluster: &mut Cluster) {
        match &event {
            // After a restore, revisions can be lower than before.
            Event::Init => self.policy_revision = 0,
            Event::Apply(policy) | Event::Delete(policy) => {
                self.policy_revision = objects::revision(policy.metadata.resource_version.as_deref());
            }
            _ => {}
        }
        match self.policies.step(event) {
            Some(Change::Set(name, policy)) => cluster.set_policy(name, Some(Policy::from_api(&policy))),
            Some(Change::Remove(name)) => cluster.set_policy(name, None),
            Some(Change::Retain(names)) => {
                cluster.retain_policies(&names);
                self.policy_revision = cluster.newest_policy_revision();
            }
            None => {}
        }
    }
}

/// A watch retries without end and only logs its errors, so a request of our own finds the reason.
async fn diagnose(client: Client, path: String) -> Watched {
    tokio::time::sleep(DIAGNOSIS_DELAY).await;
    Watched::Diagnosis(match Objects::new(client).get(&with_query(&path, "limit", "1")).await {
        Err(error) if is_refusal(&error) => Some(error.to_string()),
        _ => None,
    })
}

/// Whether the node lacks the permission, or the server the resource. Retrying does not help then.
fn is_refusal(error: &client::Error) -> bool {
    matches!(error, client::Error::Api(status) if matches!(status.code, 403 | 404))
}
