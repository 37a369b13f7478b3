//! One period in which the Ingress is in use: applies changes to the plan, publishes the table, and keeps the ports.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::Config;
use super::blocked::BlockedPorts;
use super::leader::{self, Queues};
use super::planning::{SharedPlanner, blocking};
use super::ports::Ports;
use super::state::State;
use super::watches::{Changes, Watches};
use crate::plan::model::{Ingress, Key};
use crate::plan::{Planner, class};
use crate::table::SharedTable;

/// After a plan that took longer, the next one waits as long, up to [`MAX_PAUSE`].
const SLOW_PLAN: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// How long the ports wait for the first addresses of external backends, without which those respond with 503.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the node and the leader in one process share. Lock `planner` last.
pub(super) struct Shared {
    pub watches: Watches,
    pub planner: SharedPlanner,
    /// Set while this process leads.
    pub leader: Mutex<Option<Queues>>,
    /// Cancelled once the plan has the Gateways. A leader without them would delete what they own.
    has_gateways: CancellationToken,
}

impl Shared {
    /// The keys of our Ingresses.
    pub fn keys(&self) -> Vec<Key> {
        self.planner.lock().ingresses().map(|ingress| Arc::clone(&ingress.key)).collect()
    }
}

/// Serves until the Ingress is no longer in use, or the token is cancelled.
pub(super) async fn run(config: &Config, unserved: &Arc<Notify>, stop: &CancellationToken) -> Result<()> {
    let session = stop.child_token();
    let _watching = session.clone().drop_guard();
    let watches = Watches::start(config, unserved, &session);
    if stop.run_until_cancelled(watches.synced()).await.is_none() {
        return Ok(());
    }
    let (planner, has_gateways) = (SharedPlanner::default(), CancellationToken::new());
    let shared = Arc::new(Shared { watches, planner, leader: Mutex::default(), has_gateways });
    let table = SharedTable::default();
    config.traffic.follow(&table);
    let mut ports = Ports::new(config, &table, shared.watches.node.clone(), &session)?;
    // The leader must not see an empty plan, or it would remove the state.
    apply(&shared, &table);
    (config.on_start)();
    let blocked = BlockedPorts::default();
    let serve = async {
        tokio::select! {
            () = follow(config, &shared, &table, &mut ports, &blocked, &session) => {}
            () = blocked.publish(config) => {}
            () = shared.watches.resolver.run(&shared.watches, &shared.planner) => {}
            () = shared.watches.follow_down_endpoints() => {}
            () = stop.cancelled() => {}
        }
        session.cancel();
        if stop.is_cancelled() {
            ports.hand_over().await;
        }
        let drained = ports.close();
        // Long requests must not delay the next session, only the end of the process.
        if stop.is_cancelled() {
            drained.await;
        }
    };
    let lead = async {
        let Some(server) = config.server.clone() else { return };
        let Some(()) = session.run_until_cancelled(shared.has_gateways.cancelled()).await else { return };
        let (shared, session) = (Arc::clone(&shared), session.clone());
        // In a task of its own, so that no plan delays the renewal of the Lease.
        let task = client::spawn(async move { leader::run(&server, &shared, &session).await });
        if let Err(Ok(panic)) = AbortOnDropHandle::new(task).await.map_err(|error| error.try_into_panic()) {
            std::panic::resume_unwind(panic);
        }
    };
    tokio::join!(serve, lead);
    Ok(())
}

/// Follows changes until the state is gone and, on a server, no Ingress needs a new one and the Gateway API is absent.
async fn follow(
    config: &Config,
    shared: &Shared,
    table: &SharedTable,
    ports: &mut Ports<'_>,
    blocked: &BlockedPorts,
    stop: &CancellationToken,
) {
    let watches = &shared.watches;
    let mut watching_copies = false;
    let resolve_deadline = tokio::time::Instant::now() + RESOLVE_TIMEOUT;
    let mut is_ready = false;
    loop {
        // Read first, so that the table has every certificate before a port opens.
        let has_copies = watches.copies.is_synced();
        let started = Instant::now();
        apply(shared, table);
        let planning = started.elapsed();
        let (state, in_use) = (watches.state(), !shared.planner.lock().is_empty());
        if state.is_none() && (config.server.is_none() || (!in_use && watches.gateways.versions().is_empty())) {
            return;
        }
        if state.is_some() && !watching_copies {
            watches.watch_copies(&config.client, stop);
            watching_copies = true;
        }
        // The requests that waited during a restart must find a complete table.
        let is_resolving = !is_ready && watches.resolver.is_pending() && tokio::time::Instant::now() < resolve_deadline;
        let mut previous = handover::Sockets::default();
        if !is_ready && !is_resolving && (has_copies || state.is_none()) {
            previous = config.handover.take().await;
            is_ready = true;
        }
        let serves = in_use && has_copies && is_ready;
        let open = state.as_deref().filter(|_| serves).map_or(&[][..], |state: &State| &state.ports);
        ports.reconcile(open, previous, shared);
        if let Some((node, ports)) = watches.node.get("", &config.node_name).zip(ports.blocked()) {
            blocked.set(&node, ports);
        }
        // A stream of changes to many routes must leave the planner, and the CPU, to others too.
        if planning > SLOW_PLAN && shared.planner.lock().has_gateways() {
            tokio::time::sleep(planning.min(MAX_PAUSE)).await;
        }
        tokio::select! {
            () = watches.inbox.wake.notified() => {}
            () = watches.copies.synced(), if !has_copies => {}
            () = ports.retry_due() => {}
            () = tokio::time::sleep_until(resolve_deadline), if is_resolving => {}
        }
    }
}

/// Applies the pending changes to the plan.
fn apply(shared: &Shared, table: &SharedTable) {
    let watches = &shared.watches;
    let mut changes = watches.inbox.take();
    if changes.classes {
        changes.ingresses.extend(watches.ingresses.list().iter().map(|ingress| Arc::clone(&ingress.key)));
    }
    let gateway_inputs = (changes.gateways || changes.state).then(|| watches.gateways.inputs(watches)).flatten();
    let mut planner = shared.planner.lock();
    let old_ports = planner.ports();
    let was_empty = planner.is_empty();
    let may_be_slow = planner.has_gateways() || gateway_inputs.as_ref().is_some_and(|it| !it.objects.is_empty());
    let has_gateways = gateway_inputs.is_some();
    if let Some(inputs) = gateway_inputs {
        planner.set_gateway_inputs(inputs);
    }
    if let Some(state) = watches.state().filter(|_| changes.state) {
        planner.allow(&state.allowed, watches);
        planner.configure(&state.settings);
        planner.set_challenges(&state.certificates.challenges);
        planner.set_default_certificate(state.certificates.default.as_ref());
        planner.adopt_record(&state.claims);
    }
    apply_ingresses(&mut planner, &changes, watches);
    changes.services.iter().for_each(|service| planner.service_changed(service, watches));
    watches.resolver.services_changed(&changes.services);
    changes.copies.iter().for_each(|copy| planner.credential_changed(copy));
    let mut update = if may_be_slow { blocking(|| planner.finish(watches)) } else { planner.finish(watches) };
    let check_state = changes.state || changes.exposed || was_empty != planner.is_empty();
    let check_state = check_state || update.gateways || old_ports != planner.ports();
    drop(planner);
    if has_gateways {
        shared.has_gateways.cancel();
    }
    if let Some(new) = update.table.take() {
        table.store(Arc::new(new));
    }
    if let Some(queues) = &*shared.leader.lock() {
        update.copies.append(&mut changes.copies);
        changes.ingresses.iter().for_each(|key| queues.check_status(key));
        if changes.classes {
            update.ingresses.append(&mut changes.ingresses);
        }
        queues.add(&update, check_state);
        if changes.gateways || update.gateways {
            queues.check_gateways();
        }
    }
}

fn apply_ingresses(planner: &mut Planner, changes: &Changes, watches: &Watches) {
    if changes.ingresses.is_empty() {
        return;
    }
    let classes = watches.classes();
    let mut ours: Vec<Arc<Ingress>> = Vec::new();
    let mut gone = Vec::new();
    for key in &changes.ingresses {
        let ingress = watches.ingresses.get(&key.namespace, &key.name);
        if ingress
            .as_ref()
            .is_some_and(|it| it.addresses.is_empty() && class::is_missing(&classes, it.spec.class.as_deref()))
        {
            watches.unserved.notify_one();
        }
        match ingress.filter(|ingress| class::select(&classes, ingress.spec.class.as_deref()).is_some()) {
            Some(ingress) => ours.push(ingress),
            None => gone.push(key),
        }
    }
    // A conflict that the leader has not recorded is new, so the Ingress that was written last caused it. Before the
    // first record, only age can tell.
    let by_age = watches.state().is_none();
    ours.sort_by_cached_key(|it| (by_age.then_some(it.created), it.resource_version.parse::<u64>().ok()));
    ours.into_iter().for_each(|ingress| planner.set_ingress(ingress, watches));
    // Last, so that a namespace that replaces an Ingress keeps its claims.
    gone.into_iter().for_each(|key| planner.remove_ingress(key));
}
