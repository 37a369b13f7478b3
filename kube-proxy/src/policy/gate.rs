//! Lets the kubelet wait until a new Pod's policies are in force, before its first container starts.
//!
//! Pods and policies arrive through separate watches, so a Pod can overtake the policy that was created just before it.
//! The gate therefore lists the policies of the Pod's namespace, and waits until the enforcer has caught up with that.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::Backoff;
use client::Objects;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod as ApiPod;
use kube::{Client, Resource};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::timeout;
use views::ObjectList;

use super::Config;
use super::cluster::Cluster;
use super::model::Pod;
use super::objects::{self, NetworkPolicy, Object};

/// Each of the kubelet's Pod workers waits for its own request, so this is rarely reached.
const QUEUE: usize = 256;
/// After this long the kubelet reports that the Pod cannot start, and retries.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a Pod that may start without the API server waits for it.
const OFFLINE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client waits for its address to appear in the API. Its first connection is only delayed without that.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
/// Other nodes receive the address when this one does, and then need a moment to update their sets.
const PROPAGATION: Duration = Duration::from_millis(20);

/// Where a Pod comes from, which decides whether it can start while the API server is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It waits for the API server, because its policies may not have arrived.
    New,
    /// It has run here before, so the policies that the node knows will do, once it has listed them.
    Recreated,
    /// It always starts, because the API server may depend on it.
    Static,
}

/// A Pod whose sandbox has its addresses, and in which no container has run yet.
#[derive(Debug)]
pub struct NewPod {
    pub pod: Arc<ApiPod>,
    pub ips: Vec<String>,
    pub origin: Origin,
}

/// The policies of a namespace at one revision.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub revision: u64,
    pub names: BTreeSet<String>,
    /// The revision of the policy that changed last.
    pub newest: u64,
}

impl Snapshot {
    /// Whether the cache has every change up to the snapshot. `seen` is the newest revision that its watch has sent.
    pub fn is_reflected(&self, cluster: &Cluster, namespace: &str, seen: u64) -> bool {
        let mut cached = cluster.policies_in(namespace);
        seen >= self.newest && cached.all(|one| one.revision > self.revision || self.names.contains(&one.name.name))
    }
}

/// The result of listing the policies of a Pod's namespace.
#[derive(Debug)]
pub enum Listed {
    Policies(Snapshot),
    /// The list failed, or came too late. A [new](Origin::New) Pod never gets this far then.
    Unavailable,
}

/// Asks the enforcer to put a Pod's rules in force.
#[derive(Debug)]
pub struct Request {
    pub pod: Arc<Pod>,
    /// The same Pod with its address of the other IP version.
    pub secondary: Option<Arc<Pod>>,
    pub origin: Origin,
    pub listed: Listed,
    pub reply: oneshot::Sender<Result<Admitted, String>>,
}

impl Request {
    /// The Pod with each of its addresses.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<Pod>> {
        std::iter::once(&self.pod).chain(&self.secondary)
    }
}

#[derive(Debug, Default)]
pub struct Admitted {
    /// For a client that other nodes' rules may select: completes when the API shows its address.
    pub published: Option<oneshot::Receiver<()>>,
}

/// The connection between the kubelet and [`super::run`], which may restart. Clones share their state.
#[derive(Clone)]
pub struct Gate(pub(super) Arc<Shared>);

pub(super) struct Shared {
    pub config: Config,
    pub client: Client,
    pub requests: Mutex<mpsc::Receiver<Request>>,
    pub is_enforcing: AtomicBool,
    sender: mpsc::Sender<Request>,
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").finish_non_exhaustive()
    }
}

impl Gate {
    /// `client` has the node's identity.
    pub fn new(config: Config, client: Client) -> Self {
        let (sender, requests) = mpsc::channel(QUEUE);
        Self(Arc::new(Shared { config, client, requests: Mutex::new(requests), is_enforcing: false.into(), sender }))
    }

    /// Whether policies exist and this node enforces them.
    pub fn is_enforcing(&self) -> bool {
        self.0.is_enforcing.load(Ordering::Relaxed)
    }

    /// Returns when the Pod may start. The error is a message for the user.
    pub fn admit(&self, new: NewPod) -> BoxFuture<'static, Result<(), String>> {
        let shared = self.0.clone();
        Box::pin(async move { shared.admit(new).await })
    }
}

impl Shared {
    async fn admit(&self, NewPod { pod, ips, origin }: NewPod) -> Result<(), String> {
        if !(self.config.pod_network)().is_enforced() {
            return Ok(());
        }
        let mut entries = ips.iter().filter_map(|ip| ip.parse().ok()).map(|ip| Arc::new(Pod::local(&pod, ip)));
        let (Some(pod), secondary) = (entries.next(), entries.next()) else { return Ok(()) };
        let listed = self.list_for(&pod.name.namespace, origin).await?;
        let (reply, replied) = oneshot::channel();
        let exchange = async {
            self.sender.send(Request { pod, secondary, origin, listed, reply }).await.ok()?;
            replied.await.ok()
        };
        let limit = if origin == Origin::Static { OFFLINE_TIMEOUT } else { TIMEOUT };
        let admitted = match timeout(limit, exchange).await {
            Ok(Some(result)) => result?,
            _ if origin == Origin::Static => Admitted::default(),
            _ => return Err("the Pod's NetworkPolicies are not in force yet; run `cox status` on its node".to_owned()),
        };
        if let Some(published) = admitted.published
            && timeout(PUBLISH_TIMEOUT, published).await.is_ok()
        {
            tokio::time::sleep(PROPAGATION).await;
        }
        Ok(())
    }

    /// Retries for a new Pod, and tries once for any other.
    async fn list_for(&self, namespace: &str, origin: Origin) -> Result<Listed, String> {
        if origin != Origin::New {
            return Ok(match timeout(OFFLINE_TIMEOUT, self.list(namespace)).await {
                Ok(Ok(snapshot)) => Listed::Policies(snapshot),
                _ => Listed::Unavailable,
            });
        }
        let mut failure = "the API server does not respond".to_owned();
        let attempts = async {
            let mut backoff = Backoff::default();
            loop {
                match self.list(namespace).await {
                    Ok(snapshot) => return Listed::Policies(snapshot),
                    Err(error) => failure = error.to_string(),
                }
                tokio::time::sleep(backoff.wait()).await;
            }
        };
        let listed = timeout(TIMEOUT, attempts).await;
        listed.map_err(|_| format!("cannot list the NetworkPolicies of namespace {namespace}: {failure}"))
    }

    async fn list(&self, namespace: &str) -> client::Result<Snapshot> {
        let path = Object::<NetworkPolicy>::url_path(&(), Some(namespace));
        let list = Objects::new(self.client.clone()).get(&path).await?;
        let list = ObjectList::of(&list);
        let revision = |version| objects::revision(Some(version));
        let items = || list.items().iter().map(views::Object::metadata);
        Ok(Snapshot {
            revision: revision(list.metadata().resource_version()),
            newest: items().map(|item| revision(item.resource_version())).max().unwrap_or(0),
            names: items().map(|item| item.name().to_owned()).collect(),
        })
    }
}
