//! The proxy's loop: changes of the API come in, are collected while a transaction runs, and go out as the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use client::Api;
use client::down_endpoints::{Addresses, DownEndpoints};
use client::watch::{Event, Watch};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, SelectAll, StreamExt, select_all};
use k8s_openapi::api::core::v1::{Node as ApiNode, Service as ApiService};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Client, ResourceExt};
use nft::Ip;
use nft::netlink::Socket;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::announce::{self, Announcer};
use crate::apply::Backend;
use crate::config::Config;
use crate::conflicts;
use crate::conntrack::{self, Stale};
use crate::demand::OnDemand;
use crate::down::{DownNodes, Tracker};
use crate::health::{Checks, HealthServers};
use crate::index::Index;
use crate::model::{Name, Service, Slice};
use crate::monitoring::{self, health::Health, sync_metrics::SyncRecorder};
use crate::node;
use crate::node_port_ips;
use crate::outage::{self, Outage, SharedPeers};
use crate::plan::endpoints::{self, is_version};
use crate::plan::{Node, plan};
use crate::relayed_ports::RelayedPorts;
use crate::ruleset::{Changes, Ruleset};
use crate::watch::{Change, Listing, selecting};

/// The source in [`crate::Problems`] of a failure to write the rules for Services.
pub const SERVICE_PROBLEMS: &str = "services";
/// Events taken in before the next transaction, at most.
const MAX_EVENTS: usize = 4096;
/// Pause before a transaction that failed is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// The least time between two searches for connection attempts to removed endpoints. The kernel walks its whole table
/// for each, which takes milliseconds even if it is empty. A client retransmits its SYN only after a second.
const ATTEMPT_SEARCH_INTERVAL: Duration = Duration::from_millis(250);
const SERVICES: &str = "!service.kubernetes.io/service-proxy-name";
const SLICES: &str = "!service.kubernetes.io/headless,!service.kubernetes.io/service-proxy-name";
const ZONE: &str = "topology.kubernetes.io/zone";

enum Watched {
    Service(Box<Event<ApiService>>),
    Slice(Box<Event<EndpointSlice>>),
    Node(Box<Event<ApiNode>>),
    Down(DownNodes),
    Outage(outage::State),
    Neighbours(outage::Neighbours),
    /// Another program changed the table of this IP version.
    TableChanged(Ip),
    NodePortIps(Vec<IpAddr>),
}

/// One IP version's share of the kernel's state.
struct Side {
    backend: Backend,
    ruleset: Ruleset,
    conntrack: Socket,
    /// Whether the kernel's table is as `ruleset` was when last applied.
    taken_over: bool,
    /// The Services that `ruleset` excludes, each with the kernel's error.
    refused: BTreeMap<Name, String>,
}

impl Side {
    fn open(config: &Config, ip: Ip) -> Result<Self, nft::Error> {
        let backend = Backend::open(config, ip)?;
        let (ruleset, refused) = (Ruleset::default(), BTreeMap::new());
        Ok(Self { backend, ruleset, conntrack: Socket::open()?, taken_over: false, refused })
    }

    /// Brings the kernel up to date; blocks while it works. One refused rule fails the whole transaction, so its
    /// Service is excluded until it changes.
    fn commit(&mut self, changes: &Changes, node_ips: &[IpAddr]) -> Result<(), nft::Error> {
        let Err(error) = self.write(changes, node_ips) else { return Ok(()) };
        let refused = self.backend.refused(&self.ruleset);
        if refused.is_empty() {
            return Err(error);
        }
        for (name, error) in refused {
            self.ruleset.exclude(&name);
            self.refused.insert(name, error.to_string());
        }
        self.write(changes, node_ips)
    }

    /// After a failure, the next call writes the whole ruleset and ignores `changes`.
    fn write(&mut self, changes: &Changes, node_ips: &[IpAddr]) -> Result<(), nft::Error> {
        let all;
        let udp = if self.taken_over {
            self.taken_over = false;
            self.backend.apply(changes, &self.ruleset)?;
            &changes.udp
        } else {
            self.backend.take_over(&self.ruleset)?;
            all = self.ruleset.udp();
            &all
        };
        self.taken_over = true;
        let stale = Stale { frontends: udp, node_ips };
        let deleted = stale.delete(&mut self.conntrack, self.backend.ip() == Ip::V6);
        match deleted {
            Ok(0) => {}
            Ok(count) => tracing::debug!(count, "deleted stale UDP connections"),
            Err(error) => tracing::warn!(%error, "failed to delete stale UDP conntrack entries"),
        }
        Ok(())
    }
}

struct Proxy {
    config: Config,
    node: Node,
    index: Index,
    services: Listing,
    slices: Listing,
    nodes: Listing,
    sides: Vec<Side>,
    checks: BTreeMap<Name, (u16, usize)>,
    down: DownNodes,
    /// Whether a node has gone down since the connections to down nodes were last deleted.
    has_dead_connections: bool,
    next_attempt_search: Instant,
    outage: Outage,
    /// Whether the index was filled from an earlier process's snapshot.
    is_restored: bool,
    conflicts: conflicts::Tracker,
    relayed: RelayedPorts,
    on_demand: OnDemand,
    announcer: Announcer,
    /// Whether this node may announce load balancer addresses.
    is_eligible: bool,
    health: Arc<Health>,
    syncs: SyncRecorder,
}

/// Keeps the node's ruleset as the API says, until cancelled. The rules stay afterwards.
pub fn run(config: Config, client: Client, cancel: CancellationToken) -> BoxFuture<'static, anyhow::Result<()>> {
    // Boxed here, so that this crate and not its caller compiles what runs.
    Box::pin(async move {
        let result = work(config.clone(), client, cancel.clone()).await;
        if let Some(error) = result.as_ref().err().filter(|_| !cancel.is_cancelled()) {
            report(&config, Some(client::error::message(&**error)));
        }
        result
    })
}

/// Records why the rules for Services could not be written, or that they were.
fn report(config: &Config, failure: Option<String>) {
    let hint = "run `cox check`, which shows whether the kernel lacks an nftables module";
    let problem = failure.map(|cause| format!("cannot set up Services on this node: {cause}; hint: {hint}"));
    config.problems.set(SERVICE_PROBLEMS, problem);
    config.first_sync.cancel();
}

async fn work(config: Config, client: Client, cancel: CancellationToken) -> anyhow::Result<()> {
    let mut events = watch_all(&client, &config.node_name);
    let peers = SharedPeers::default();
    let (tracker, down) = Tracker::new(&config.node_name, Arc::clone(&peers));
    events.push(down.map(Watched::Down).boxed());
    let (outage, states) = Outage::start(client.clone(), peers, config.snapshot_file.clone());
    events.push(states.map(Watched::Outage).boxed());
    events.push(outage.probe_neighbours(&config.node_name).map(Watched::Neighbours).boxed());
    let network_config = config.manage_node_network.then(|| config.clone());
    let announcer = Announcer::start(&config, client.clone());
    let network = async {
        if let Some(config) = network_config {
            return node::run_sharing(config, client, Some(tracker), cancel.clone()).await;
        }
        cancel.run_until_cancelled(tracker.watch(client)).await;
        Ok(())
    };
    let proxy = Proxy::open(config, announcer, outage)?;
    // Dropping the set closes the ports.
    let mut ports = tokio::task::JoinSet::new();
    ports.spawn(task::boxed(monitoring::serve(proxy.config.clone(), Arc::clone(&proxy.health))));
    let tables = proxy.sides.iter().map(|side| side.backend.table().clone()).collect();
    ports.spawn(task::boxed(proxy.on_demand.poll(tables)));
    let mut drive = std::pin::pin!(proxy.drive(events, &cancel));
    tokio::select! {
        result = &mut drive => result,
        // Whoever comes after us must not find a transaction of ours still under way.
        result = network => match result {
            Ok(()) => drive.await,
            failed => failed,
        },
    }
}

fn watch_all(client: &Client, node_name: &str) -> SelectAll<BoxStream<'static, Watched>> {
    let services = Watch::new(Api::<ApiService>::all(client.clone()), selecting(SERVICES));
    let slices = Watch::new(Api::<EndpointSlice>::all(client.clone()), selecting(SLICES));
    let own = selecting("").fields(&format!("metadata.name={node_name}"));
    let nodes = Watch::new(Api::<ApiNode>::all(client.clone()), own);
    select_all([
        services.map(|event| Watched::Service(Box::new(event))).boxed(),
        slices.map(|event| Watched::Slice(Box::new(event))).boxed(),
        nodes.map(|event| Watched::Node(Box::new(event))).boxed(),
    ])
}

fn table_changes(backend: &Backend) -> Result<BoxStream<'static, Watched>, nft::Error> {
    let ip = backend.ip();
    let changes = futures::stream::unfold(nft::Monitor::open(backend.table())?, move |mut monitor| async move {
        monitor.changed().await;
        Some((Watched::TableChanged(ip), monitor))
    });
    Ok(changes.boxed())
}

impl Proxy {
    fn open(config: Config, announcer: Announcer, outage: Outage) -> anyhow::Result<Self> {
        let node = Node {
            name: config.node_name.clone(),
            ips: config.node_ips.clone(),
            pod_cidrs: config.pod_cidrs.clone(),
            dns_failover: config.dns_failover,
            ..Node::default()
        };
        let mut sides = Vec::new();
        for ip in [Ip::V4, Ip::V6] {
            if config.service_cidrs.iter().any(|cidr| is_version(cidr.addr(), ip)) {
                sides.push(Side::open(&config, ip).context("open nf_tables")?);
            }
        }
        let (services, slices, nodes) = (Listing::default(), Listing::default(), Listing::default());
        Ok(Self {
            conflicts: conflicts::Tracker::new(&config),
            relayed: RelayedPorts::new(&config),
            on_demand: OnDemand::new(config.demand.clone()),
            announcer,
            is_eligible: false,
            health: Arc::default(),
            syncs: SyncRecorder::new(jiff::Timestamp::now()),
            config,
            node,
            index: Index::default(),
            services,
            slices,
            nodes,
            sides,
            checks: BTreeMap::new(),
            down: DownNodes::default(),
            has_dead_connections: false,
            next_attempt_search: Instant::now(),
            outage,
            is_restored: false,
        })
    }

    fn has_listed(&self) -> bool {
        self.services.is_synced() && self.slices.is_synced() && self.nodes.is_synced()
    }

    /// Whether rules may be written. A snapshot waits for the probes, or it would bring dead endpoints back.
    fn is_synced(&self) -> bool {
        self.has_listed() || (self.is_restored && self.outage.has_verdict())
    }

    /// Follows the events until cancelled. A transaction that has begun is waited for.
    async fn drive(
        mut self,
        mut events: SelectAll<BoxStream<'static, Watched>>,
        cancel: &CancellationToken,
    ) -> anyhow::Result<()> {
        let mut not_before = Instant::now();
        let mut health = HealthServers::default();
        let mut pending = false;
        let mut has_tuned_conntrack = false;
        for side in &self.sides {
            events.push(table_changes(&side.backend).context("subscribe to changes of nf_tables")?);
        }
        // Subscribed first, so that no change is missed.
        let changes = node_port_ips::changes(&self.config).context("subscribe to changes of the node's addresses")?;
        events.push(changes.map(Watched::NodePortIps).boxed());
        self.set_node_port_ips(node_port_ips::read(&self.config).context("list the node's addresses")?);
        loop {
            let scan_at = self.conflicts.next_scan();
            let has_postponed_search = !pending && self.is_synced() && self.index.has_departed();
            tokio::select! {
                biased;
                () = cancel.cancelled() => return self.save().await,
                event = events.next() => {
                    let Some(event) = event else { anyhow::bail!("watches ended") };
                    self.take(event);
                    for _ in 0..MAX_EVENTS {
                        match futures::FutureExt::now_or_never(events.next()) {
                            Some(Some(event)) => self.take(event),
                            _ => break,
                        }
                    }
                    pending |= self.index.is_dirty() || self.sides.iter().any(|side| !side.taken_over);
                    if !pending {
                        self.syncs.discard_changes();
                    }
                    if !self.is_synced() || !pending || Instant::now() < not_before {
                        continue;
                    }
                }
                () = tokio::time::sleep_until(not_before), if pending && self.is_synced() => {}
                () = tokio::time::sleep_until(scan_at.unwrap_or(not_before)), if scan_at.is_some() => {}
                () = tokio::time::sleep_until(self.next_attempt_search), if has_postponed_search => {}
            }
            let (next, failed) = self.sync().await?;
            self = next;
            if !failed && !std::mem::replace(&mut has_tuned_conntrack, true) {
                node::tune_conntrack();
            }
            self.config.problems.set("outage", self.outage.problems());
            let unserved = self.relayed.apply(&self.node).await;
            self.config.problems.set("relayed-ports", unserved);
            // This node's own Pods may have stopped since a snapshot, so it must not attract traffic with one.
            if self.has_listed() {
                health.update(&self.health_checks(), self.node.node_port_ips());
                self.config.problems.set("service-ports", self.conflicts.report(&self.index, &self.node));
                if !failed {
                    self.announcer.publish(self.is_eligible, &self.outage);
                }
            }
            pending = failed;
            not_before = Instant::now() + if failed { RETRY } else { self.config.min_sync_gap };
        }
    }

    fn take(&mut self, event: Watched) {
        if let Watched::Slice(event) = &event
            && let Event::Apply(slice) = &**event
        {
            self.syncs.slice_changed(slice);
        }
        match event {
            Watched::Service(event) => match self.services.step(*event) {
                Some(Change::Set(name, object)) => self.index.set_service(name, Service::from_api(&object)),
                Some(Change::Remove(name)) => self.index.set_service(name, None),
                Some(Change::Retain(names)) => self.index.retain_services(&names),
                None => {}
            },
            Watched::Slice(event) => match self.slices.step(*event) {
                Some(Change::Set(name, object)) => self.index.set_slice(name, Slice::from_api(&object)),
                Some(Change::Remove(name)) => self.index.set_slice(name, None),
                Some(Change::Retain(names)) => self.index.retain_slices(&names),
                None => {}
            },
            Watched::TableChanged(ip) => {
                tracing::info!("another program may have changed the rules for Services; restoring them");
                self.sides.iter_mut().filter(|side| side.backend.ip() == ip).for_each(|side| side.taken_over = false);
            }
            Watched::NodePortIps(addresses) => self.set_node_port_ips(addresses),
            Watched::Down(down) => {
                self.index.touch(|slice| !down.endpoints(slice).eq(self.down.endpoints(slice)));
                self.has_dead_connections |= down.dead().has_more_than(&self.down.dead());
                self.down = down;
            }
            Watched::Outage(state) => {
                if state != outage::State::Serving && self.can_restore() {
                    self.is_restored = self.outage.restore(&mut self.index, &mut self.node);
                }
                self.outage.set(state, &mut self.index);
            }
            Watched::Neighbours(neighbours) => self.outage.set_neighbours(neighbours, &mut self.index),
            Watched::Node(event) => match self.nodes.step(*event) {
                Some(Change::Set(_, object)) => self.take_own_node(&object),
                Some(Change::Remove(_)) => {
                    self.health.set_node(None);
                    if std::mem::take(&mut self.is_eligible) {
                        self.index.touch_all();
                    }
                }
                _ => {}
            },
        }
    }

    fn set_node_port_ips(&mut self, addresses: Vec<IpAddr>) {
        if self.config.node_port_addresses.ranges.is_empty() || self.node.selected_ips.as_ref() == Some(&addresses) {
            return;
        }
        for side in &mut self.sides {
            side.backend.set_addresses(&self.node.ips, &addresses);
            side.taken_over = false;
        }
        self.node.selected_ips = Some(addresses);
        self.index.touch_all();
    }

    /// Whether the API has sent nothing yet, and an earlier process's rules are in the kernel. After a reboot they are
    /// not, and neither is the Pod network.
    fn can_restore(&self) -> bool {
        let has_table = |side: &Side| nft::Connection::open()?.has_table(side.backend.table());
        self.index.is_empty()
            && !self.services.is_synced()
            && !self.slices.is_synced()
            && self.sides.iter().all(|side| has_table(side).unwrap_or(false))
    }

    /// Prepares for a restart. Leaves a snapshot, because the servers may be gone by the next start.
    async fn save(mut self) -> anyhow::Result<()> {
        let scope = announce::Scope::load_balancer(&self.config.cluster_id);
        if let Err(error) = announce::keep_during_restart(&scope).await {
            tracing::warn!("failed to keep the load balancer addresses for a restart: {error:#}");
        }
        if !self.has_listed() {
            return Ok(());
        }
        task::spawn_blocking(move || self.outage.save(&self.index, &self.node)).await.context("save the Services")
    }

    fn take_own_node(&mut self, object: &ApiNode) {
        self.conflicts.observe(object);
        self.health.set_node(Some(object));
        let zone = object.labels().get(ZONE).cloned();
        let addresses = object.status.iter().flat_map(|status| status.addresses.iter().flatten());
        let external = addresses.filter(|address| address.type_ == "ExternalIP");
        let external_ips: Vec<IpAddr> = external.filter_map(|address| address.address.parse().ok()).collect();
        let is_eligible = announce::is_eligible(object);
        if zone != self.node.zone || external_ips != self.node.external_ips || is_eligible != self.is_eligible {
            (self.node.zone, self.node.external_ips, self.is_eligible) = (zone, external_ips, is_eligible);
            self.index.touch_all();
        }
    }

    /// Plans what changed and commits it, off the async threads. Says whether some of it failed.
    async fn sync(mut self) -> anyhow::Result<(Self, bool)> {
        task::spawn_blocking(move || {
            let failed = self.commit();
            (self, failed)
        })
        .await
        .context("apply Services to nf_tables")
    }

    fn commit(&mut self) -> bool {
        self.health.sync_started();
        let mut dirty = self.index.take_dirty();
        self.conflicts.scan(&self.index, &mut dirty, &mut self.node, &self.relayed.inodes());
        self.relayed.update(&self.index, &dirty, &self.node);
        self.on_demand.update(&self.index, &dirty);
        self.follow_outage(&dirty);
        self.announcer.update(&self.index, &dirty, &self.outage);
        self.share_down_endpoints();
        self.note_health(&dirty);
        let mut failure = None;
        for side in &mut self.sides {
            let (ip, started) = (side.backend.ip(), Instant::now());
            let mut changes = Changes::default();
            for name in &dirty {
                let new = self.index.get(name).map(|(service, slices)| {
                    let mut alive: Vec<_> = slices.into_iter().map(|slice| self.down.filter(slice)).collect();
                    self.outage.filter(&mut alive);
                    let alive: Vec<&Slice> = alive.iter().map(|slice| &**slice).collect();
                    plan(name, service, &alive, &self.node, ip)
                });
                side.ruleset.update(name, new.unwrap_or_default(), &mut changes);
                side.refused.remove(name);
            }
            let result = side.commit(&changes, self.node.node_port_ips());
            self.syncs.synced(ip, started.elapsed(), result.is_ok());
            if let Err(error) = result {
                tracing::error!(%error, "failed to apply Services; retrying");
                failure = Some(error.to_string());
            }
        }
        let failed = failure.is_some();
        self.report_refused();
        report(&self.config, failure);
        // Only after the commit: the next packet of a deleted connection picks an endpoint again.
        if !failed {
            self.health.sync_succeeded();
            self.syncs.discard_changes();
            self.delete_dead_connections();
            self.delete_stale_attempts();
        }
        failed
    }

    fn report_refused(&self) {
        let lines = self.sides.iter().flat_map(|side| &side.refused).map(|(name, cause)| {
            format!(
                "Service {name} does not work on this node: {cause}; hint: run `cox check`, and restart cox once the \
                 kernel has the missing module"
            )
        });
        self.config.problems.set("refused-services", lines);
    }

    fn follow_outage(&mut self, dirty: &BTreeSet<Name>) {
        if dirty.is_empty() {
            return;
        }
        self.outage.track_services(&self.index, dirty, &self.node.name);
        self.outage.update(&self.index);
        if !self.has_listed() {
            return;
        }
        if self.outage.has_verdict() {
            self.outage.save(&self.index, &self.node);
        } else {
            self.outage.discard();
        }
    }

    fn share_down_endpoints(&self) {
        let slices = self.index.slices().take_while(|_| !self.down.is_empty());
        let hosts = slices.flat_map(|slice| self.down.endpoints(slice)).map(|it| it.addr).collect();
        // The ranges cover headless Services, whose slices the proxy does not watch.
        let declared = Addresses { hosts, pod_cidrs: self.outage.pod_cidrs(self.down.names()) };
        let down = Arc::new(DownEndpoints { declared, unresponsive: self.outage.unresponsive().clone() });
        self.config.down_endpoints.send_if_modified(|old| std::mem::replace(old, down) != *old);
    }

    /// Deletes the connections to nodes that have died since the last call.
    fn delete_dead_connections(&mut self) {
        let mut dead: BTreeSet<IpAddr> = self.outage.take_dead_endpoints(&self.index);
        if std::mem::take(&mut self.has_dead_connections) {
            let nodes = self.down.dead();
            dead.extend(self.index.slices().flat_map(|slice| nodes.endpoints(slice)).map(|endpoint| endpoint.addr));
        }
        if dead.is_empty() {
            return;
        }
        for side in &mut self.sides {
            match conntrack::delete_to_dead(&mut side.conntrack, side.backend.ip() == Ip::V6, &dead) {
                Ok(count) => tracing::debug!(count, "deleted connections to endpoints on unreachable nodes"),
                Err(error) => tracing::warn!(%error, "failed to delete connections to endpoints on unreachable nodes"),
            }
        }
    }

    fn delete_stale_attempts(&mut self) {
        if !self.index.has_departed() || Instant::now() < self.next_attempt_search {
            return;
        }
        self.next_attempt_search = Instant::now() + ATTEMPT_SEARCH_INTERVAL;
        let departed = self.index.take_departed();
        for side in &mut self.sides {
            let is_ipv6 = side.backend.ip() == Ip::V6;
            if let Err(error) = conntrack::delete_attempts(&mut side.conntrack, is_ipv6, &departed) {
                tracing::warn!(%error, "failed to delete connection attempts to removed endpoints");
            }
        }
    }

    /// Counts the ready endpoints here of changed Services that load balancers ask about.
    fn note_health(&mut self, dirty: &BTreeSet<Name>) {
        for name in dirty {
            let port = self.index.get(name).and_then(|(service, slices)| {
                let port = service.health_check_node_port?;
                Some((port, endpoints::ready_here(&slices, &self.node)))
            });
            match port {
                Some(check) => _ = self.checks.insert(name.clone(), check),
                None => _ = self.checks.remove(name),
            }
        }
    }

    fn health_checks(&self) -> Checks {
        let is_refused = |name: &Name| self.sides.iter().any(|side| side.refused.contains_key(name));
        let usable = |name: &Name, local: usize| if is_refused(name) { 0 } else { local };
        self.checks.iter().map(|(name, (port, local))| (*port, (name.clone(), usable(name, *local)))).collect()
    }
}
