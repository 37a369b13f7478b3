//! The operations that a node serves at `POST /transfer/OPERATION?volume=NAME`.
//!
//! | Operation | Further parameters | Effect |
//! |---|---|---|
//! | `inspect` | `measure` | Returns the volume's path, whether it exists, the usable space, and its size if asked |
//! | `read` | `instant`, `with` | Sends the volume, whether or not Pods use it |
//! | `offer` | `reader`, `with` | Returns a ticket with which that node can `fetch` |
//! | `fetch` | `ticket`, `instant`, `mirror` | As `read`, for a node. With `set` it is a [`standby`] request instead |
//! | `mark` | `id` | Waits until no Pod has the volume mounted, and marks it |
//! | `write` | `id`, `clone` | Receives a copy, verifies it and puts it in place |
//! | `pull` | `id`, `clone`, `from`, `ticket` | As `write`, with a `fetch` from another node |
//! | `mirror` | `id`, `with`, `from`, `ticket`, `set` | As `pull`, but from while Pods run until after `mark` |
//! | `promote` | `id`, `with`, `set` | Makes volumes of a standby copy, and puts them in place |
//! | `keep`, `discard` | `id`, `aside`, `alone` | End a transfer, whose later changes are then refused |
//!
//! With `instant`, the volume and those in the list `with` are sent as they were at one instant. Its value is `first`,
//! `only` or `last` for the caller's attempt, or `required` if no other copy is of use. `clone` names the volume that
//! a new one is to be such a copy of.

mod copies;
mod ended;
mod instant;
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
use parking_lot::{Condvar, Mutex};
use tokio::sync::Semaphore;
pub use tokio_rustls::TlsConnector;
use volume_copy::{Size, measure, mounted_by};

use self::copies::Copies;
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
const POLL: Duration = Duration::from_millis(20);
const MAX_ADDRESSES: usize = 4;
/// How many volumes can share an instant.
const MAX_VOLUMES: usize = 256;

static SLOTS: Semaphore = Semaphore::const_new(MAX_OPERATIONS);
/// The volumes that an operation is changing.
static BUSY: Mutex<Vec<String>> = Mutex::new(Vec::new());
static FREED: Condvar = Condvar::new();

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
}

/// Runs one operation for the user named `client`, and returns its final message.
pub async fn serve(host: Host, request: Request, client: &str, channel: &Arc<Channel>) -> Result<Value> {
    if request.route == "fetch" && !request.query.text("set").is_empty() {
        return standby::serve(host, &request.query, client, channel).await;
    }
    let (volume, id, volumes) = (request.query.text("volume"), request.query.text("id"), volumes_of(&request.query)?);
    // Any node can get this far with a fetch, so that is checked before it takes a slot.
    let is_allowed =
        request.route != "fetch" || Ticket::redeem(request.query.text("ticket"), &volumes.join(","), client);
    ensure!(is_allowed, "{client} has no valid ticket for volume {volume}");
    let is_for_mirror = request.route == "fetch" && !request.query.text("mirror").is_empty();
    let takes_several = is_for_mirror || ["read", "offer", "mirror", "promote"].contains(&&*request.route);
    ensure!(takes_several || volumes.len() == 1, "{} takes only one volume", request.route);
    let original = request.query.text("clone");
    ensure!(original.is_empty() || crate::is_volume_name(original), "{original:?} is not the name of a volume");
    let is_change = ["mark", "write", "pull", "mirror", "promote", "keep", "discard"].contains(&&*request.route);
    ensure!(!is_change || uuid::Uuid::try_parse(id).is_ok(), "{id:?} is not the ID of a transfer");
    let Ok(slot) = SLOTS.try_acquire() else { bail!("the node is busy with {MAX_OPERATIONS} other transfers") };
    if !["inspect", "keep"].contains(&&*request.route) {
        tracing::info!(operation = request.route, volume, client, "volume transfer");
    }
    // Before waiting for the volume's lock, so that an operation of this transfer gives it up.
    if ["keep", "discard"].contains(&&*request.route) {
        ended::record(volume, id);
    }
    let reads_from_client = request.route == "write";
    let mut source = Arc::clone(channel);
    if request.route == "offer" {
        let ticket = Ticket::issue(&volumes.join(","), request.query.text("reader"));
        channel.send(&json!(Offer { ticket: ticket.0.clone() })).await?;
        channel.closed().await;
        return Ok(json!({}));
    } else if is_for_mirror {
        let id = request.query.text("mirror").to_owned();
        let work: mirror::Work = Box::new(move |feed, node| mirror::send_until_marked(feed, node, &id));
        return mirror::feed(host, volumes, channel, work).await;
    } else if ["pull", "mirror"].contains(&&*request.route) {
        match connect(&host, &request).await {
            Ok(peer) => source = peer,
            Err(error) => {
                return Ok(json!(Changed { unreachable: Some(client::error::message(&*error)), ..Changed::default() }));
            }
        }
    }
    let (own, input) = (Arc::clone(channel), Arc::clone(&source));
    let work = in_thread(Box::new(move || {
        let _slot = slot;
        let (id, set) = (request.query.text("id"), request.query.text("set"));
        let all: Vec<Copies<'_>> = volumes.iter().map(|volume| Copies { host: &host, volume, id }).collect();
        let _lock = is_change.then(|| Lock::acquire(&volumes)).transpose()?;
        let outcome = match &*request.route {
            "mirror" => mirror::receive(&all, set, &own, &input),
            "promote" => mirror::promote(&all, set),
            _ => return run(&all[0], &request, &own, &input),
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

async fn connect(host: &Host, Request { route, query, .. }: &Request) -> Result<Arc<Channel>> {
    let addresses = addresses_of(query.text("from"))?;
    let fetch = Query::default().with("volume", &query.text("volume")).with("ticket", &query.text("ticket"));
    let fetch = match query.text("clone") {
        "" if route == "mirror" => fetch.with("with", &query.text("with")).with("mirror", &query.text("id")),
        "" => fetch,
        original => fetch.with("volume", &original).with("instant", &"required"),
    };
    peer::connect(&(host.peer_tls)()?, &addresses, "fetch", &fetch).await
}

/// `channel` is the client's, and `input` the one that a copy arrives on.
fn run(copies: &Copies<'_>, request: &Request, channel: &Channel, input: &Channel) -> Result<Value> {
    let (storage, has) = (&copies.host.storage, |flag: &str| request.query.text(flag) == "true");
    match &*request.route {
        "inspect" => {
            let exists = util::fs::exists(copies.path())?;
            let measured = (exists && has("measure")).then(|| measure(storage, copies.volume)).transpose()?;
            let Size { bytes, entries } = measured.unwrap_or_default();
            let (path, free) = (copies.path().display().to_string(), space::usable(copies.host)?);
            let pods = mounted_by(&copies.host.pods, copies.volume)?;
            Ok(json!(Inspected { path, exists, bytes, entries, free, pods, clones: true, mirrors: true }))
        }
        "read" | "fetch" if !request.query.text("instant").is_empty() => {
            instant::send(copies.host, &request.query, channel)
        }
        "read" | "fetch" => send(copies, channel),
        "mark" => {
            let deadline = Instant::now() + WAIT;
            while copies.is_mounted()? {
                ended::check(copies.volume, copies.id)?;
                ensure!(Instant::now() < deadline, "a Pod still has the volume mounted");
                std::thread::sleep(POLL);
            }
            copies.mark().map(|()| json!({}))
        }
        "write" | "pull" => {
            let outcome = receive(copies, request.query.text("clone"), channel, input);
            let cleaned = copies.clean();
            outcome.and_then(|message| cleaned.map(|()| message))
        }
        "keep" => {
            if has("alone") { copies.keep_alone() } else { copies.keep() }?;
            standby::remove_promoted(copies.host, copies.id).map(|()| json!({}))
        }
        "discard" => {
            (copies.host.fault_point)("volume discarding");
            let aside = match copies.discard(has("aside"))? {
                None if has("earlier") => copies.last_aside()?,
                aside => aside,
            };
            let aside = aside.map(|path| path.display().to_string());
            Ok(json!(Changed { aside, ..Changed::default() }))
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
        if ended::check(copies.volume, copies.id).is_err() {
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

/// Admits one operation that changes a volume.
struct Lock<'a>(&'a [String]);

impl<'a> Lock<'a> {
    fn acquire(volumes: &'a [String]) -> Result<Self> {
        let mut busy = BUSY.lock();
        let waited = FREED.wait_while_for(&mut busy, |busy| busy.iter().any(|other| volumes.contains(other)), WAIT);
        ensure!(!waited.timed_out(), "another transfer of volume {} is still running", volumes.join(" or "));
        busy.extend_from_slice(volumes);
        Ok(Self(volumes))
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        BUSY.lock().retain(|other| !self.0.contains(other));
        FREED.notify_all();
    }
}
