//! The operations that a node serves at `POST /transfer/OPERATION?volume=NAME`.
//!
//! | Operation | Further parameters | Effect |
//! |---|---|---|
//! | `inspect` | `measure` | Returns the volume's path, whether it exists or its disk has failed, and sizes |
//! | `read` | `instant`, `with` | Sends the volume, whether or not Pods use it |
//! | `offer` | `reader`, `with` | Returns a ticket with which that node can `fetch` |
//! | `fetch` | `ticket`, `instant` | As `read`, for a node. With `set` it is a [`standby`] request instead |
//! | `mark` | `id` | Waits until no Pod has the volume mounted, and marks it |
//! | `write` | `id`, `clone` | Receives a copy, verifies it and puts it in place |
//! | `pull` | `id`, `clone`, `from`, `ticket` | As `write`, with a `fetch` from another node |
//! | `promote` | `id`, `with`, `set`, `exact` | Makes volumes of a standby copy or a mirror, and puts them in place |
//! | `keep`, `discard` | `id`, `aside`, `alone` | End a transfer, whose later changes are then refused |
//!
//! With `instant`, the volume and those in the list `with` are sent as they were at one instant. Its value is `first`,
//! `only` or `last` for the caller's attempt, or `required` if no other copy is of use. `clone` names the volume that
//! a new one is to be such a copy of.

mod copies;
mod instant;
mod memory;
mod mirror;
mod peer;
mod space;
pub mod standby;

use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use extension::{Query, Request};
use json::{Value, json};
pub use tokio_rustls::TlsConnector;
use volume_api::operation::{DISCARD, FETCH, INSPECT, KEEP, MARK, OFFER, PROMOTE, PULL, READ, WRITE};
use volume_copy::{Size, measure, mounted_by};

use self::copies::Copies;
pub use self::memory::Memory;
use self::peer::Ticket;
pub use self::peer::connect as connect_directly;
pub use self::space::{DeletedVolumes, usable as usable_space};
use crate::archive::{Entry, Inventory, Sink as _, Writer, pack};
use crate::channel::{Channel, Receiver, Sender, in_thread};
use crate::messages::{self, Changed, Inspected, Offer, Trailer};

/// Each operation has a thread and some buffers.
const MAX_OPERATIONS: usize = 16;
/// How long an operation waits for Pods to unmount the volume, or for an earlier operation on it to end.
const WAIT: Duration = Duration::from_secs(120);
const SLOT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);
const MAX_ADDRESSES: usize = 4;
/// How many volumes can share an instant.
const MAX_VOLUMES: usize = 256;

/// The node's Pods.
pub trait Pods: Send + Sync {
    /// Pauses those that can write to the volumes. See [`volume_copy::Host::pause`].
    fn pause<'a>(&'a self, volumes: &'a [String]) -> Result<Box<dyn volume_copy::Pause + 'a>>;
}

/// What the operations need of their node.
pub struct Host {
    /// The directory of the volumes.
    pub storage: PathBuf,
    /// The kubelet's directory of Pods.
    pub pods: PathBuf,
    pub pods_control: Box<dyn Pods>,
    /// The free bytes below which the kubelet evicts Pods, given the size of its disk.
    pub eviction_threshold: Box<dyn Fn(u64) -> u64 + Send + Sync>,
    pub deleted: DeletedVolumes,
    /// TLS for other kubelets, with this node's certificate.
    pub peer_tls: Box<dyn Fn() -> Result<TlsConnector> + Send + Sync>,
    /// Removes a file or directory without following links or mounts. It need not exist.
    pub remove_tree: fn(&Path) -> io::Result<()>,
    /// Called at the points where tests kill the node.
    pub fault_point: fn(&'static str),
    pub memory: Arc<Memory>,
}

/// Runs one operation for the user named `client`, and returns its final message.
pub async fn serve(host: Host, request: Request, client: &str, channel: &Arc<Channel>) -> Result<Value> {
    let (route, query, memory) = (&*request.route, &request.query, Arc::clone(&host.memory));
    if route == FETCH && !query.text("set").is_empty() {
        return standby::serve(host, query, client, channel).await;
    }
    let (volume, id, volumes) = (query.text("volume"), query.text("id"), volumes_of(query)?);
    // Any node can get this far with a fetch, so that is checked before it takes a slot.
    let is_allowed = route != FETCH || Ticket::redeem(&memory, query.text("ticket"), volume, client);
    ensure!(is_allowed, "{client} has no valid ticket for volume {volume}");
    ensure!([READ, PROMOTE].contains(&route) || volumes.len() == 1, "{route} takes only one volume");
    let original = query.text("clone");
    ensure!(original.is_empty() || crate::is_volume_name(original), "{original:?} is not the name of a volume");
    let is_change = [MARK, WRITE, PULL, PROMOTE, KEEP, DISCARD].contains(&route);
    ensure!(!is_change || standby::checked(id).is_ok(), "{id:?} is not the ID of a transfer");
    // It waits, because each server may ask about all volumes of a node at once.
    let slot = tokio::time::timeout(SLOT_TIMEOUT, Arc::clone(&memory.slots).acquire_owned()).await;
    let Ok(Ok(slot)) = slot else { bail!("the node is busy with {MAX_OPERATIONS} other transfers") };
    if ![INSPECT, KEEP].contains(&route) {
        tracing::info!(operation = route, volume, client, "volume transfer");
    }
    // Before waiting for the volume's lock, so that an operation of this transfer gives it up.
    if [KEEP, DISCARD].contains(&route) {
        memory.end(volume, id);
    }
    let (reads_from_client, mut source) = (route == WRITE, Arc::clone(channel));
    if route == OFFER {
        let ticket = Ticket::issue(&memory, volume, query.text("reader"));
        channel.send(&json!(Offer { ticket: ticket.0.clone() })).await?;
        channel.closed().await;
        return Ok(json!({}));
    } else if route == PULL {
        match connect(&host, query).await {
            Ok(peer) => source = peer,
            Err(error) => {
                return Ok(json!(Changed { unreachable: Some(client::error::message(&*error)), ..Changed::default() }));
            }
        }
    }
    // All servers send these and repeat them, so they must not keep the slots.
    let wait = if [KEEP, DISCARD].contains(&route) { SLOT_TIMEOUT / 2 } else { WAIT };
    let (own, input) = (Arc::clone(channel), Arc::clone(&source));
    let work = in_thread(Box::new(move || {
        let (_slot, query) = (slot, &request.query);
        let all: Vec<_> = volumes.iter().map(|volume| Copies { host: &host, volume, id: query.text("id") }).collect();
        let _lock = is_change.then(|| memory.lock(&volumes, wait)).transpose()?;
        let outcome = match &*request.route {
            PROMOTE => mirror::promote(&all, query.text("set"), query.text("exact") == "true"),
            WRITE | PULL => receive(&all[0], query.text("clone"), &own, &input),
            _ => return run(&all[0], &request, &own),
        };
        let cleaned = all.iter().try_for_each(Copies::clean);
        outcome.and_then(|message| cleaned.map(|()| message))
    }));
    if reads_from_client {
        return work.await;
    }
    // The thread holds the volume's lock for as long as it reads from the source.
    let _abort = (!Arc::ptr_eq(&source, channel)).then(|| task::defer(|| source.abort()));
    channel.while_open(work).await
}

/// Why the node cannot send a volume: its disk has failed, or lacks it. Blocks.
pub fn loss_of(host: &Host, volume: &str) -> Result<Option<String>> {
    let copies = Copies { host, volume, id: "" };
    match copies.disk_failure() {
        None if !util::fs::exists(copies.path())? => Ok(Some(format!("{} does not exist", copies.path().display()))),
        failure => Ok(failure),
    }
}

/// The parameter `volume`, and those in the list `with`.
pub fn volumes_of(query: &Query) -> Result<Vec<String>> {
    let names = query.text("with").split(',').filter(|name| !name.is_empty());
    let volumes: Vec<String> = [query.text("volume")].into_iter().chain(names).map(str::to_owned).collect();
    ensure!(volumes.len() <= MAX_VOLUMES, "more than {MAX_VOLUMES} volumes cannot share an instant");
    for (index, name) in volumes.iter().enumerate() {
        ensure!(crate::is_volume_name(name), "{name:?} is not the name of a local-path volume");
        ensure!(!volumes[..index].contains(name), "volume {name} is named twice");
    }
    Ok(volumes)
}

/// Parses a list of another node's addresses.
pub fn addresses_of(list: &str) -> Result<Vec<SocketAddr>> {
    let addresses = list.split(',').take(MAX_ADDRESSES).map(str::parse);
    addresses.collect::<Result<_, _>>().with_context(|| format!("{list:?} is not a list of addresses"))
}

async fn connect(host: &Host, query: &Query) -> Result<Arc<Channel>> {
    let addresses = addresses_of(query.text("from"))?;
    let fetch = Query::default().with("volume", &query.text("volume")).with("ticket", &query.text("ticket"));
    let fetch = match query.text("clone") {
        "" => fetch,
        original => fetch.with("volume", &original).with("instant", &"required"),
    };
    peer::connect(&(host.peer_tls)()?, &addresses, FETCH, &fetch).await
}

fn run(copies: &Copies<'_>, request: &Request, channel: &Channel) -> Result<Value> {
    let (storage, has) = (&copies.host.storage, |flag: &str| request.query.text(flag) == "true");
    match &*request.route {
        INSPECT => {
            let (path, failure) = (copies.path().display().to_string(), copies.disk_failure());
            let found = Inspected { path, failure, clones: true, hands_over: true, ..Inspected::default() };
            if found.failure.is_some() {
                return Ok(json!(found));
            }
            let exists = util::fs::exists(copies.path())?;
            let measured = (exists && has("measure")).then(|| measure(storage, copies.volume)).transpose()?;
            let Size { bytes, entries } = measured.unwrap_or_default();
            let (free, pods) = (space::usable(copies.host)?, mounted_by(&copies.host.pods, copies.volume)?);
            Ok(json!(Inspected { exists, bytes, entries, free, pods, ..found }))
        }
        READ | FETCH if !request.query.text("instant").is_empty() => {
            instant::send(copies.host, &request.query, channel)
        }
        READ | FETCH => send(copies, channel),
        MARK => {
            let deadline = Instant::now() + WAIT;
            while copies.is_mounted()? {
                copies.check()?;
                ensure!(Instant::now() < deadline, "a Pod still has the volume mounted");
                std::thread::sleep(POLL);
            }
            copies.mark()?;
            standby::send_only(copies.host, copies.volume, copies.id);
            Ok(json!({}))
        }
        KEEP => {
            copies.keep(has("alone"))?;
            standby::end_transfer(copies.host, copies.id, true).map(|()| json!({}))
        }
        DISCARD => {
            (copies.host.fault_point)("volume discarding");
            let aside = match copies.discard(has("aside"))? {
                None if has("earlier") => copies.last_aside()?,
                aside => aside,
            };
            standby::end_transfer(copies.host, copies.id, false)?;
            Ok(json!(Changed { aside: aside.map(|path| path.display().to_string()), ..Changed::default() }))
        }
        other => bail!("this node does not know the operation {other:?}; upgrade cox on it"),
    }
}

fn send(copies: &Copies<'_>, channel: &Channel) -> Result<Value> {
    let (mut sender, mut inventory) = (Sender::new(channel), Inventory::default());
    let mut writer = Writer::new(&mut sender);
    let packed = pack(&copies.host.storage, copies.volume, &mut |entry: &Entry, content: &mut dyn Read| {
        inventory.note(entry);
        writer.add(entry, content)
    })?;
    let trailer = Trailer { packed, inventory: Some(inventory.checksum().into()), instant: None };
    let trailer = sender.finish(json!(trailer))?;
    (copies.host.fault_point)("volume sent");
    Ok(trailer)
}

/// A copy from another node comes with an inventory, and must be exact. One from a backup is the best that there is.
/// `original` is empty unless it is a clone of that volume.
fn receive(copies: &Copies<'_>, original: &str, channel: &Channel, input: &Channel) -> Result<Value> {
    let progress = |bytes: u64| {
        channel.moved.store(bytes, Relaxed);
        if copies.check().is_err() {
            input.abort();
        }
    };
    let mut receiver = Receiver::new(input, &progress);
    let name = if original.is_empty() { copies.volume } else { original };
    let lost = copies.stage(name, &mut space::Guarded::new(&mut receiver, copies.host))?;
    let Trailer { mut packed, inventory, instant } = messages::parse(receiver.trailer)?;
    let is_of_one_instant = instant.is_some_and(|report| report.inconsistent.is_none());
    ensure!(original.is_empty() || is_of_one_instant, "the source's node cannot copy at one instant; upgrade it");
    if let Some(checksum) = inventory {
        ensure!(packed.changed == 0, "{} changed while being copied", crate::count(packed.changed, "file"));
        ensure!(lost == 0, "its file system does not take {}", crate::count(lost, "extended attribute"));
        copies.verify(name, checksum)?;
    }
    packed.attributes += lost;
    (copies.host.fault_point)("volume staged");
    if !original.is_empty() {
        return copies.install_clone(original).map(|()| json!(Changed { packed, ..Changed::default() }));
    }
    let aside = copies.install()?.map(|path| path.display().to_string());
    (copies.host.fault_point)("volume installed");
    Ok(json!(Changed { packed, aside, unreachable: None }))
}
