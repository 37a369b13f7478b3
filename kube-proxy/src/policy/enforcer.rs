//! The loop: takes in the API's changes and the kubelet's new Pods, commits the ruleset, and lets those Pods start.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use futures::FutureExt;
use futures::future::BoxFuture;
use nft::{Connection, Monitor};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::PodNetwork;
use super::apply::{self, Backend};
use super::cluster::{Admission, Cluster};
use super::gate::{Admitted, Gate, Listed, Origin, Request, Shared};
use super::plan::Settings;
use super::watches::{Watches, expire_admissions};

#[cfg(test)]
#[path = "tests/enforcer.rs"]
mod tests;

/// Events taken in before the next transaction, at most.
const MAX_EVENTS: usize = 4096;
/// The least time between two transactions. The first change after a pause is committed at once.
const MIN_INTERVAL: Duration = Duration::from_millis(5);
const RETRY: Duration = Duration::from_secs(1);
/// Deleting connections reads the whole conntrack table, so released addresses are collected for this long.
const CLEANUP_DELAY: Duration = Duration::from_secs(1);
/// The errors of a kernel that lacks nftables, or does not let this process use it.
const NO_NFTABLES: [i32; 7] = [
    libc::EPROTONOSUPPORT,
    libc::EAFNOSUPPORT,
    libc::EOPNOTSUPP,
    libc::EINVAL,
    libc::ENOENT,
    libc::EPERM,
    libc::EACCES,
];

/// Enforces policies until cancelled. The rules stay afterwards, and the next run changes nothing until it has listed
/// everything that they depend on.
pub fn run(gate: Gate, cancel: CancellationToken) -> BoxFuture<'static, anyhow::Result<()>> {
    // Boxed here, so that this crate and not its caller compiles what runs.
    Box::pin(async move {
        let shared = &*gate.0;
        let mut requests = shared.requests.lock().await;
        let mut first = None;
        loop {
            let mut enforcer = Enforcer::new(shared, look_up_table(&shared.config.cluster_id).await?);
            if let Some(request) = first {
                enforcer.take_request(request);
            }
            enforcer.drive(&mut requests, &cancel).await?;
            // The gate sends a request only if the built-in network connects new Pods again.
            first = cancel.run_until_cancelled(requests.recv()).await.flatten();
            if first.is_none() {
                return Ok(());
            }
        }
    })
}

async fn look_up_table(cluster_id: &str) -> anyhow::Result<Table> {
    let table = apply::table(cluster_id);
    let lookup = move || match Connection::open().and_then(|mut nft| nft.has_table(&table)) {
        // A kernel without nftables has no table. It is reported when a policy needs one.
        Err(error) if error.errno().is_some_and(|errno| NO_NFTABLES.contains(&errno)) => Ok(false),
        result => result,
    };
    let exists = task::spawn_blocking(lookup).await?.context("look up the NetworkPolicy table")?;
    Ok(if exists { Table::Inherited } else { Table::Absent })
}

/// The state of the table in the kernel.
enum Table {
    Absent,
    /// An earlier run wrote it.
    Inherited,
    /// This run writes it. After a failure it may not exist.
    Managed(Box<Managed>),
}

struct Managed {
    backend: Backend,
    monitor: Monitor,
    /// Whether this or an earlier run has written any rules.
    has_rules: bool,
    /// Whether the kernel had the whole ruleset after the last commit.
    is_current: bool,
    /// Whether the connections of Pods that ended before this run have been deleted.
    is_swept: bool,
}

/// Which tracked connections a commit deletes.
enum Cleanup {
    Nothing,
    Released,
    Unowned { starting: Vec<IpAddr> },
}

/// A client that waits for the API to show its address.
struct Unpublished {
    address: IpAddr,
    published: oneshot::Sender<()>,
}

struct Enforcer<'a> {
    shared: &'a Shared,
    settings: Settings,
    watches: Watches,
    cluster: Cluster,
    table: Table,
    waiting: Vec<Request>,
    unpublished: Vec<Unpublished>,
    /// Whether policies exist, and nothing is known to enforce those of new Pods.
    has_other_plugin: bool,
    /// Whether policies exist, and any Pod can be on the built-in network.
    should_enforce: bool,
    /// Why it is unknown what connects the Pods. `should_enforce` then keeps its last value.
    unknown_network: Option<String>,
    /// Why the last attempt to change the table failed.
    failure: Option<String>,
    not_before: Instant,
    cleanup_at: Option<Instant>,
}

impl<'a> Enforcer<'a> {
    fn new(shared: &'a Shared, table: Table) -> Self {
        let config = &shared.config;
        Self {
            shared,
            settings: Settings {
                cluster_id: config.cluster_id.clone(),
                node_name: config.node_name.clone(),
                cluster_cidrs: config.cluster_cidrs.clone(),
                relays_ipv6: config.relays_ipv6,
                dns_port: config.dns_port,
                bridge: None,
            },
            watches: Watches::new(shared.client.clone(), &config.node_name),
            cluster: Cluster::default(),
            table,
            waiting: Vec::new(),
            unpublished: Vec::new(),
            has_other_plugin: false,
            should_enforce: false,
            unknown_network: None,
            failure: None,
            not_before: Instant::now(),
            cleanup_at: None,
        }
    }

    /// Returns when cancelled, or when another network plugin connects the Pods and the node may not read policies.
    async fn drive(mut self, requests: &mut mpsc::Receiver<Request>, cancel: &CancellationToken) -> anyhow::Result<()> {
        loop {
            let wake_at = if self.has_work() { Some(self.not_before) } else { self.cleanup_at };
            let wake_at = wake_at.or_else(|| self.unknown_network.as_ref().map(|_| Instant::now() + RETRY));
            tokio::select! {
                () = cancel.cancelled() => return Ok(()),
                Some(request) = requests.recv() => self.take_request(request),
                event = self.watches.next() => self.watches.take(event, &mut self.cluster),
                () = self.table.changed_by_others() => {}
                () = tokio::time::sleep_until(wake_at.unwrap_or(self.not_before)), if wake_at.is_some() => {}
            }
            for _ in 0..MAX_EVENTS {
                let Some(event) = self.watches.next().now_or_never() else { break };
                self.watches.take(event, &mut self.cluster);
            }
            while let Ok(request) = requests.try_recv() {
                self.take_request(request);
            }
            if self.watches.refusal().is_some() && !(self.shared.config.pod_network)().is_enforced() {
                // The cluster is not Coxswain's, and its plugin is responsible. Retrying would only fill the log.
                return Ok(());
            }
            self.select_watches();
            let now = Instant::now();
            if (self.has_work() && now >= self.not_before) || self.cleanup_at.is_some_and(|at| now >= at) {
                self.sync().await?;
            }
            self.report();
            self.respond();
        }
    }

    fn take_request(&mut self, request: Request) {
        let is_static = request.origin == Origin::Static;
        for pod in request.entries() {
            self.cluster.admit(Admission { pod: pod.clone(), is_static, at: Instant::now().into_std() });
        }
        if !self.watches.has_all_peers() {
            expire_admissions(&mut self.cluster);
        }
        self.waiting.push(request);
    }

    fn select_watches(&mut self) {
        let network = self.cluster.has_policies().then(&*self.shared.config.pod_network);
        self.has_other_plugin = matches!(network, Some(PodNetwork::Cni | PodNetwork::External));
        self.unknown_network = None;
        self.should_enforce = match network {
            Some(PodNetwork::Unknown(cause)) => {
                self.unknown_network = Some(cause);
                self.should_enforce
            }
            Some(PodNetwork::BuiltIn) => true,
            Some(PodNetwork::Cni) => apply::has_pod_links(&self.settings.cluster_id),
            Some(PodNetwork::Bridge(name)) => {
                if self.settings.bridge.as_ref() != Some(&name) {
                    self.settings.bridge = Some(name);
                    self.table.invalidate();
                }
                true
            }
            Some(PodNetwork::External | PodNetwork::Delegated) | None => false,
        };
        if self.should_enforce {
            self.watches.start_peers();
        } else {
            self.watches.stop_peers(&mut self.cluster);
            // A new policy can arrive before the table is removed, and no event reports the Pods that end meanwhile.
            self.table.invalidate();
        }
        self.shared.is_enforcing.store(self.should_enforce, Ordering::Relaxed);
    }

    /// Whether the kernel differs from the caches, and those are complete.
    fn has_work(&self) -> bool {
        if !self.watches.has_all_policies() {
            return false;
        }
        if !self.should_enforce {
            return self.unknown_network.is_none() && (!matches!(self.table, Table::Absent) || self.failure.is_some());
        }
        let is_current = matches!(&self.table, Table::Managed(managed) if managed.is_current);
        self.watches.has_all_peers() && (!is_current || self.cluster.is_dirty())
    }

    async fn sync(&mut self) -> anyhow::Result<()> {
        let result = match (self.should_enforce, self.watches.has_all_peers()) {
            (true, true) => self.commit().await?,
            (true, false) => Ok(()),
            (false, _) if self.unknown_network.is_some() => Ok(()),
            (false, _) => self.remove().await,
        };
        self.failure = result.err().map(|error| client::error::message(&*error));
        self.not_before = Instant::now() + if self.failure.is_some() { RETRY } else { MIN_INTERVAL };
        let needs_cleanup =
            self.failure.is_none() && self.watches.has_all_peers() && !self.cluster.released().is_empty();
        self.cleanup_at = needs_cleanup.then(|| self.cleanup_at.unwrap_or(Instant::now() + CLEANUP_DELAY));
        Ok(())
    }

    async fn remove(&mut self) -> anyhow::Result<()> {
        if !matches!(self.table, Table::Absent) {
            // Closing a netfilter socket waits for the kernel.
            let table = std::mem::replace(&mut self.table, Table::Inherited);
            task::spawn_blocking(move || drop(table));
            apply::remove_table(&self.settings.cluster_id).await?;
            self.table = Table::Absent;
        }
        Ok(())
    }

    /// Commits off the async threads. The outer error is fatal, and the inner one is the kernel's.
    async fn commit(&mut self) -> anyhow::Result<anyhow::Result<()>> {
        let mut managed = match std::mem::replace(&mut self.table, Table::Absent) {
            Table::Managed(managed) => managed,
            other => match Managed::open(&self.settings.cluster_id, other.has_rules()) {
                Ok(managed) => Box::new(managed),
                Err(error) => {
                    self.table = other;
                    return Ok(Err(error.into()));
                }
            },
        };
        if self.settings.relays_ipv6 && self.cluster.has_local_changes() {
            self.shared.config.ipv6_clients.update(&self.cluster);
        }
        let (mut cluster, settings) = (std::mem::take(&mut self.cluster), self.settings.clone());
        let is_cleanup_due = self.cleanup_at.take_if(|at| *at <= Instant::now()).is_some();
        let cleanup = if !managed.is_swept {
            Cleanup::Unowned {
                starting: self.waiting.iter().flat_map(Request::entries).map(|pod| pod.address).collect(),
            }
        } else if is_cleanup_due || cluster.has_reused_address() {
            Cleanup::Released
        } else {
            Cleanup::Nothing
        };
        let work = move || {
            let result = managed.commit(&mut cluster, &settings, &cleanup);
            (managed, cluster, result)
        };
        let (managed, cluster, result) = task::spawn_blocking(work).await.context("apply NetworkPolicies")?;
        (self.table, self.cluster) = (Table::Managed(managed), cluster);
        Ok(result.map_err(Into::into))
    }

    fn report(&self) {
        let config = &self.shared.config;
        let node = &config.node_name;
        let problem = if let Some(cause) = &self.unknown_network {
            Some(format!("cannot tell which network plugin must enforce NetworkPolicies on node {node}: {cause}"))
        } else if self.has_other_plugin {
            Some(format!(
                "cox does not enforce NetworkPolicies on node {node}: it does not connect new Pods there; \
                 hint: make sure that your network plugin enforces them, then pass --disable network-policy"
            ))
        } else if let Some(failure) = &self.failure {
            Some(format!(
                "cannot apply NetworkPolicies on node {node}, so Pods that they select do not start: {failure}; \
                 hint: the kernel needs the modules nft_ct and nf_conntrack_netlink"
            ))
        } else {
            self.watches.refusal().map(|refusal| {
                format!(
                    "cannot enforce NetworkPolicies on node {node}: {refusal}; hint: keep the \
                     ClusterRoleBinding cox:node-network-policy"
                )
            })
        };
        config.problems.set("policy", problem);
    }

    /// Responds to the Pods that no longer need to wait.
    fn respond(&mut self) {
        for request in std::mem::take(&mut self.waiting).into_iter().filter(|request| !request.reply.is_closed()) {
            match self.outcome(&request) {
                Some(outcome) => {
                    let response = outcome.map(|()| Admitted { published: self.publication(&request) });
                    // The kubelet may have stopped waiting.
                    _ = request.reply.send(response);
                }
                None => self.waiting.push(request),
            }
        }
        self.unpublished.retain(|client| !client.published.is_closed());
        let is_published = |client: &mut Unpublished| !self.cluster.is_unpublished(client.address);
        for client in self.unpublished.extract_if(.., is_published) {
            _ = client.published.send(());
        }
    }

    /// `None` while the Pod must wait.
    fn outcome(&self, request: &Request) -> Option<Result<(), String>> {
        let namespace = &request.pod.name.namespace;
        let has_no_table = !self.table.has_rules();
        match &request.listed {
            // Nothing isolates it, and no table would treat it as unknown.
            Listed::Policies(snapshot) if snapshot.names.is_empty() && has_no_table => return Some(Ok(())),
            Listed::Policies(snapshot)
                if !snapshot.is_reflected(&self.cluster, namespace, self.watches.policy_revision()) =>
            {
                return None;
            }
            _ if self.watches.has_all_policies() => {}
            Listed::Unavailable if request.origin == Origin::Static => return Some(Ok(())),
            // After a reboot there are no rules, so even a Pod that has run here before would not be isolated.
            _ => return None,
        }
        if let Some(cause) = self.unknown_network.as_ref().filter(|_| !self.should_enforce) {
            let refusal = format!("cannot tell which network plugin must enforce NetworkPolicies: {cause}");
            return Some(if request.origin == Origin::Static { Ok(()) } else { Err(refusal) });
        }
        let is_selected = self.should_enforce && self.cluster.policies_of(&request.pod).next().is_some();
        if let Some(failure) = &self.failure {
            // Outdated rules would take a reused address for its former owner.
            let is_reused = request.entries().any(|pod| self.cluster.released().contains(&pod.address));
            let is_unsafe = is_selected || (!has_no_table && is_reused);
            return Some(if is_unsafe { Err(format!("cannot apply NetworkPolicies: {failure}")) } else { Ok(()) });
        }
        if self.should_enforce && !self.watches.has_all_peers() {
            return (!is_selected && has_no_table).then_some(Ok(()));
        }
        let lacks_namespace =
            self.should_enforce && request.origin == Origin::New && self.cluster.namespace(namespace).is_none();
        (!self.has_work() && !lacks_namespace).then_some(Ok(()))
    }

    /// Other nodes would drop a client's first packets until they know its address, which costs TCP a second.
    fn publication(&mut self, request: &Request) -> Option<oneshot::Receiver<()>> {
        let has_other_nodes = self.cluster.nodes().len() > 1;
        let can_publish = request.origin != Origin::Static && matches!(request.listed, Listed::Policies(_));
        (has_other_nodes && can_publish && self.cluster.is_selected_client(&request.pod)).then(|| {
            let (published, receiver) = oneshot::channel();
            self.unpublished.push(Unpublished { address: request.pod.address, published });
            receiver
        })
    }
}

impl Table {
    fn has_rules(&self) -> bool {
        match self {
            Self::Absent => false,
            Self::Inherited => true,
            Self::Managed(managed) => managed.has_rules,
        }
    }

    /// Waits until another program has changed the table, and marks it for a rewrite.
    async fn changed_by_others(&mut self) {
        let Self::Managed(managed) = self else { return std::future::pending().await };
        managed.monitor.changed().await;
        tracing::warn!("another program changed the NetworkPolicy rules; restoring them");
        self.invalidate();
    }

    /// Makes the next commit rewrite the whole table.
    fn invalidate(&mut self) {
        if let Self::Managed(managed) = self {
            managed.backend.invalidate();
            managed.is_current = false;
        }
    }
}

impl Managed {
    fn open(cluster_id: &str, has_rules: bool) -> Result<Self, nft::Error> {
        let monitor = Monitor::open(&apply::table(cluster_id))?;
        Ok(Self { backend: Backend::open(cluster_id)?, monitor, has_rules, is_current: false, is_swept: false })
    }

    fn commit(&mut self, cluster: &mut Cluster, settings: &Settings, cleanup: &Cleanup) -> Result<(), nft::Error> {
        self.is_current = false;
        self.backend.commit(cluster, settings)?;
        self.has_rules = true;
        // Only after the commit, or the old rules would allow the next packet of a deleted connection again.
        match cleanup {
            Cleanup::Unowned { starting } => self.backend.forget_unowned(cluster, settings, starting)?,
            Cleanup::Released => self.backend.forget_released(cluster, settings)?,
            Cleanup::Nothing => {}
        }
        (self.is_current, self.is_swept) = (true, true);
        Ok(())
    }
}
