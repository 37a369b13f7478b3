//! Makes the addresses from `--load-balancer-range` reachable on the LAN: one node responds to ARP or neighbour
//! solicitations for each.
//!
//! [`plan`] elects the node, [`wire`] carries the election, and [`kernel`] sends the replies. A node takes part
//! only while its rules can serve the address. Without such an address there is no socket and no timer. [`fence`]
//! ends the claim of a node whose `cox` no longer runs. [`api`] uses the same parts for `--api-address`.

pub mod api;
pub(crate) mod arp;
pub(crate) mod fence;
mod kernel;
mod ndp;
mod packet;
mod plan;
mod scope;
pub mod survey;
mod translation;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use client::{EventType, Recorder};
use k8s_openapi::api::core::v1::{Node as ApiNode, ObjectReference};
use kube::{Client, ResourceExt as _};
use tokio::sync::watch;
use views::ConditionStatus;

use crate::config::Config;
use crate::index::Index;
use crate::model::{Balancer, Name, Service, Slice};
use crate::outage::Outage;
use arp::{Mac, Message};
use fence::{Claim, Fence};
use kernel::Kernel;
use plan::Election;
use translation::Translation;
use wire::{Subnet, Wire};

pub use arp::untrusted;
pub use kernel::{keep_during_restart, release_all};
pub(crate) use ndp::checksum;
pub use scope::Scope;

/// How often the node's links are read, and a failure is retried.
const REFRESH: Duration = Duration::from_secs(2);
/// More frames than the socket's buffer holds, and a bound during a flood.
const MAX_FRAMES: usize = 4096;
const SOURCE: &str = "load-balancer";

/// The addresses that this node could hold, with their Services.
type Candidates = BTreeMap<IpAddr, ObjectReference>;

/// What the proxy hands to the task.
#[derive(Clone, Default, PartialEq)]
struct Input {
    candidates: Candidates,
    is_isolated: bool,
}

/// Whether a node takes traffic from outside. `Ready=Unknown` does not count against it: a node sees that about itself
/// only when it is about to report again.
pub fn is_eligible(node: &ApiNode) -> bool {
    !node.labels().contains_key("node.kubernetes.io/exclude-from-external-load-balancers")
        && client::nodes::readiness(node) != Some(ConditionStatus::False)
}

/// Whether the node's rules would serve outside traffic to the Service.
fn can_serve(service: &Service, slices: &[&Slice], node_name: &str) -> bool {
    let all = || slices.iter().flat_map(|slice| &slice.endpoints);
    let mut local = all().filter(|endpoint| endpoint.node.as_deref() == Some(node_name));
    let has_ready = all().any(|endpoint| endpoint.ready);
    !service.external_local || local.any(|endpoint| if has_ready { endpoint.ready } else { endpoint.serving })
}

/// The proxy's side of the announcer. Dropping it ends the task, and the kernel keeps responding.
pub struct Announcer {
    node_name: String,
    by_service: BTreeMap<Name, Candidates>,
    /// `None` until the rules for all Services are in place.
    published: watch::Sender<Option<Input>>,
}

impl Announcer {
    pub fn start(config: &Config, client: Client) -> Self {
        let (published, changes) = watch::channel(None);
        client::spawn(run(config.clone(), client, changes));
        Self { node_name: config.node_name.clone(), by_service: BTreeMap::new(), published }
    }

    /// Takes in the Services that have changed.
    pub fn update(&mut self, index: &Index, dirty: &BTreeSet<Name>, outage: &Outage) {
        for name in dirty {
            self.by_service.remove(name);
            let Some((service, slices)) = index.get(name) else { continue };
            let Balancer::Range { uid } = &service.balancer else { continue };
            if !can_serve(service, &slices, &self.node_name) || outage.is_cut_off_from(&slices) {
                continue;
            }
            let reference = ObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("Service".to_owned()),
                namespace: Some(name.namespace.clone()),
                name: Some(name.name.clone()),
                uid: Some(uid.clone()),
                ..ObjectReference::default()
            };
            let has_rules = |address: &&IpAddr| service.cluster_ips.iter().any(|it| it.is_ipv4() == address.is_ipv4());
            let addresses = service.load_balancer_ips.iter().filter(has_rules).map(|it| (*it, reference.clone()));
            self.by_service.insert(name.clone(), addresses.collect());
        }
    }

    /// Hands the addresses to the task. Call it once their rules are in place.
    pub fn publish(&self, is_eligible: bool, outage: &Outage) {
        let all = self.by_service.values().flatten().filter(|_| is_eligible);
        let candidates = all.map(|(address, service)| (*address, service.clone())).collect();
        let new = Some(Input { candidates, is_isolated: outage.is_isolated() });
        self.published.send_if_modified(|old| {
            let differs = *old != new;
            *old = new;
            differs
        });
    }
}

async fn run(config: Config, client: Client, mut changes: watch::Receiver<Option<Input>>) {
    let mut is_first = true;
    while changes.changed().await.is_ok() {
        let is_starting = std::mem::take(&mut is_first);
        if changes.borrow().as_ref().is_some_and(|input| input.candidates.is_empty())
            && !kernel::is_in_use(&Scope::load_balancer(&config.cluster_id))
        {
            config.problems.set(SOURCE, []);
            continue;
        }
        if let Err(error) = Box::pin(run_while_needed(&config, &client, &mut changes, is_starting)).await {
            config.problems.set(SOURCE, [format!("cannot announce load balancer addresses: {error:#}")]);
            tokio::time::sleep(REFRESH).await;
            if changes.has_changed().is_ok() {
                changes.mark_changed();
            }
        }
    }
}

/// Returns when no address is left, or the proxy has stopped.
async fn run_while_needed(
    config: &Config,
    client: &Client,
    changes: &mut watch::Receiver<Option<Input>>,
    is_starting: bool,
) -> Result<()> {
    let recorder = Recorder::new(client.clone(), "cox-load-balancer", &config.node_name);
    let mut task = Task::open(Scope::load_balancer(&config.cluster_id), &config.node_name, recorder)?;
    task.is_starting = is_starting;
    let mut inherited = task.kernel.held().await?;
    let mut refresh_at = Instant::now();
    loop {
        if Instant::now() >= refresh_at {
            let Input { candidates, is_isolated } = changes.borrow_and_update().clone().unwrap_or_default();
            task.is_isolated = is_isolated;
            task.refresh(&candidates, std::mem::take(&mut inherited)).await?;
            if candidates.is_empty() {
                config.problems.set(SOURCE, []);
                fence::remove(&task.scope).await?;
                return task.kernel.remove_unused_link().await;
            }
            refresh_at = Instant::now() + REFRESH;
        }
        task.step().await?;
        config.problems.set(SOURCE, task.problems());
        let due = task.due(refresh_at);
        tokio::select! {
            changed = changes.changed() => match changed {
                Ok(()) => refresh_at = Instant::now(),
                Err(_) => return Ok(()),
            },
            () = task.wire.readable() => {}
            () = tokio::time::sleep_until(due.into()) => {}
        }
    }
}

struct Address {
    service: ObjectReference,
    subnet: Subnet,
    election: Election,
    /// Whether the kernel responds for it.
    is_held: bool,
    /// When the kernel is next told to respond, in case it has forgotten.
    repair_at: Instant,
    /// Why this node cannot take it.
    problem: Option<String>,
}

struct Task<'a> {
    scope: Scope,
    node_name: &'a str,
    /// The rules that serve the API address. Load balancer addresses have the proxy's.
    translation: Option<Translation>,
    kernel: Kernel,
    wire: Wire,
    recorder: Recorder,
    addresses: BTreeMap<IpAddr, Address>,
    fence: Fence,
    /// Why the rules of the fence are missing. The node holds its addresses all the same.
    fence_problem: Option<String>,
    is_isolated: bool,
    /// Whether the next candidates are the first of this process. Unlike new addresses, they probably have a holder.
    is_starting: bool,
}

impl<'a> Task<'a> {
    fn open(scope: Scope, node_name: &'a str, recorder: Recorder) -> Result<Self> {
        Ok(Self {
            node_name,
            translation: None,
            kernel: Kernel::open(&scope)?,
            wire: Wire::open().context("open a packet socket")?,
            recorder,
            addresses: BTreeMap::new(),
            fence: Fence::open(&scope)?,
            fence_problem: None,
            is_isolated: false,
            is_starting: true,
            scope,
        })
    }

    /// When an election has something to do, or `latest` if that is earlier.
    fn due(&self, latest: Instant) -> Instant {
        self.addresses.values().map(|address| address.election.due()).fold(latest, Instant::min)
    }

    fn problems(&self) -> Vec<String> {
        let problems = self.addresses.values().filter_map(|address| address.problem.clone());
        problems.chain(self.fence_problem.clone()).collect()
    }

    /// Stands for the candidates that are on a subnet of this node. `inherited` are held by the kernel already.
    async fn refresh(&mut self, candidates: &Candidates, mut inherited: BTreeSet<IpAddr>) -> Result<()> {
        let subnets = wire::subnets().context("list the network interfaces")?;
        self.wire.receive_ndp(candidates.keys().any(IpAddr::is_ipv6)).context("open a packet socket for IPv6")?;
        let mut old = std::mem::take(&mut self.addresses);
        let is_starting = !candidates.is_empty() && std::mem::take(&mut self.is_starting);
        let standby = if is_starting { Election::rejoin } else { Election::new };
        for (ip, service) in candidates {
            let Some(subnet) = wire::subnet_of(&subnets, *ip) else { continue };
            // The node's own address may change, as a temporary IPv6 address does every day.
            let is_unchanged =
                old.get(ip).is_some_and(|it| (it.subnet.index, it.subnet.mac) == (subnet.index, subnet.mac));
            let kept = if is_unchanged { old.remove(ip) } else { None };
            let mut address = kept.unwrap_or_else(|| {
                // An address that another node has taken stays in `inherited`, and is released below.
                let is_held = self.fence.is_superseded(*ip) != Some(true) && inherited.remove(ip);
                let start = if is_held { Election::resume } else { standby };
                let (timing, now) = (self.scope.timing, Instant::now());
                let election = start(subnet.mac, timing, delay(self.node_name, *ip, timing.max_delay), now);
                Address {
                    service: service.clone(),
                    subnet: subnet.clone(),
                    election,
                    is_held,
                    repair_at: now,
                    problem: None,
                }
            });
            address.election.set_isolated(self.is_isolated, Instant::now());
            address.service.clone_from(service);
            address.subnet.clone_from(subnet);
            self.addresses.insert(*ip, address);
        }
        for ip in inherited.into_iter().chain(old.iter().filter(|(_, address)| address.is_held).map(|(ip, _)| *ip)) {
            self.kernel.release(ip).await.with_context(|| format!("release {ip}"))?;
            if let Some(subnet) = wire::subnet_of(&subnets, ip) {
                send(&self.wire, subnet, ip, Message::Release);
            }
        }
        Ok(())
    }

    /// Runs the elections. Frames come first, so that a process that was stalled does not act on a timeout.
    async fn step(&mut self) -> Result<()> {
        let now = Instant::now();
        for (index, frame) in self.wire.receive(MAX_FRAMES) {
            let address = self.addresses.get_mut(&frame.address);
            if let Some(address) = address.filter(|it| it.subnet.index == index && it.subnet.mac != frame.sender) {
                address.election.receive(frame.sender, frame.message, now);
            }
        }
        let mut needs_repair = false;
        for (ip, address) in &mut self.addresses {
            let mut messages = address.election.tick(now);
            let mut problem = address.election.conflict().map(|mac| conflict(&self.scope, *ip, mac));
            if address.election.is_holder() && !messages.is_empty() {
                let was_held = std::mem::replace(&mut address.is_held, true);
                // The kernel also yields to a node that then loses the election.
                needs_repair |= self.fence.is_superseded(*ip).unwrap_or(self.fence_problem.is_none());
                let is_due = !was_held || now >= address.repair_at;
                // After a failed write the old table may remain, without the rules for this address.
                needs_repair |= is_due && self.fence_problem.is_some();
                let hold = async {
                    if is_due {
                        address.repair_at = now + self.scope.timing.repair_interval;
                        self.kernel.hold(*ip, &address.subnet, self.is_isolated).await?;
                        if let Some(translation) = &mut self.translation {
                            translation.ensure(&address.subnet)?;
                        }
                    }
                    anyhow::Ok(())
                };
                match hold.await {
                    Ok(()) if was_held => {}
                    Ok(()) => {
                        let text = format!("Node {} announces {ip} on {}", self.node_name, address.subnet.link);
                        self.recorder.record(address.service.clone(), EventType::Normal, "Announcing", text);
                    }
                    Err(error) => {
                        problem = Some(format!("cannot announce the {} {ip}: {error:#}", self.scope.noun));
                        address.election.resign(now);
                    }
                }
            }
            if address.is_held && !address.election.is_holder() {
                self.kernel.release(*ip).await.with_context(|| format!("release {ip}"))?;
                address.is_held = false;
                messages = vec![Message::Release];
            }
            messages.into_iter().for_each(|message| send(&self.wire, &address.subnet, *ip, message));
            // A problem lasts until some node has the address.
            if let Some(text) = problem.filter(|text| address.problem.as_ref() != Some(text)) {
                self.recorder.record(address.service.clone(), EventType::Warning, "AnnounceFailed", text.clone());
                address.problem = Some(text);
            } else if address.election.has_holder() {
                address.problem = None;
            }
        }
        let claims = self.claims();
        if needs_repair || !self.fence.has(&claims) {
            self.fence_problem = self.fence.write(claims).await.err().map(|error| {
                format!(
                    "each {} stays on this node if its cox fails: {error:#}; hint: use a kernel with \
                     CONFIG_NF_TABLES_ARP",
                    self.scope.noun
                )
            });
        }
        Ok(())
    }

    fn claims(&self) -> Vec<Claim> {
        let held = self.addresses.iter().filter(|(_, address)| address.is_held);
        held.map(|(ip, it)| Claim { address: *ip, link: it.subnet.link.clone(), mac: it.subnet.mac }).collect()
    }
}

/// Every message is repeated, so a lost one needs no retry.
fn send(wire: &Wire, subnet: &Subnet, address: IpAddr, message: Message) {
    if let Err(error) = wire.send(subnet, address, message) {
        tracing::debug!(%error, %address, link = subnet.link, "failed to send a frame");
    }
}

/// Differs by node and address, which spreads the addresses over the nodes.
fn delay(node_name: &str, address: IpAddr, max: Duration) -> Duration {
    let mut hasher = DefaultHasher::new();
    (node_name, address).hash(&mut hasher);
    max * u32::from(hasher.finish().to_le_bytes()[0]) / 256
}

fn conflict(scope: &Scope, address: IpAddr, mac: Mac) -> String {
    let (Scope { noun, flag, .. }, mac) = (scope, arp::display_mac(mac));
    format!(
        "the {noun} {address} is in use by {mac}, which is another machine or a node whose cox is \
         stopped; hint: keep {flag} apart from the addresses of other machines and of DHCP"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::SliceEndpoint;

    #[test]
    fn the_policy_local_needs_an_endpoint_on_the_node() {
        type Pairs<'a> = &'a [(&'a str, &'a str)];
        let cases: [(bool, Pairs, bool); 6] = [
            (false, &[], true),
            (true, &[("other", "ready")], false),
            (true, &[("here", "ready")], true),
            (true, &[("here", "unready")], false),
            (true, &[("here", "draining")], true),
            (true, &[("here", "draining"), ("other", "ready")], false),
        ];
        for (external_local, endpoints, expected) in cases {
            let endpoint = |(node, state): &(&str, &str)| SliceEndpoint {
                addr: [10, 244, 0, 2].into(),
                ready: *state == "ready",
                serving: *state != "unready",
                terminating: *state == "draining",
                node: Some((*node).to_owned()),
                hints: None,
            };
            let all = endpoints.iter().map(endpoint).collect();
            let slice = Slice { service: Name::new("ns", "web"), ports: Vec::new(), endpoints: all, wakes: false };
            let service = Service { external_local, ..Service::default() };
            assert_eq!(can_serve(&service, &[&slice], "here"), expected, "{endpoints:?}");
        }
    }
}
