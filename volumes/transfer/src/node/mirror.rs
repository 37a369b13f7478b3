//! The two ends of a mirror's connection, the last changes of a move, and the volumes that a mirror becomes.

use std::io::{Read, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use json::{Value, json};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use volume_copy::{Feed, Head, Host as _, Mirror, SMALL_ROUND, Survey, Update};

use super::copies::Copies;
use super::instant::Node;
use super::{Host, POLL, space, standby};
use crate::archive::{Entry, Inventory, pack};
use crate::channel::{Channel, Receiver, Sender, in_thread};
use crate::messages::{Changed, Promoted, Trailer, Trailers};

/// If the app writes faster than the copy follows, it is stopped after this many rounds all the same.
const MAX_ROUNDS: usize = 6;
/// The least time between rounds while the Pods are being stopped.
const REST: Duration = Duration::from_secs(1);

/// What the source does with a feed. It returns the message that ends the stream.
pub(super) type Work = Box<dyn FnOnce(&mut Feed<'_>, &Node<'_>) -> Result<Value> + Send>;

/// Serves the mirror at the other end of `channel`.
pub(super) async fn feed(host: Host, volumes: Vec<String>, channel: &Arc<Channel>, work: Work) -> Result<Value> {
    let (own, (on_started, started)) = (Arc::clone(channel), oneshot::channel());
    let mut work = std::pin::pin!(in_thread(Box::new(move || {
        let (survey, mut sender) = (Survey::take(&host.storage, &host.pods, &volumes)?, Sender::new(&own));
        let mut feed = Feed::start(survey, &mut sender, &mut Receiver::new(&own, &|_| ()))?;
        let _ = on_started.send(());
        let trailer = work(&mut feed, &Node { host: &host, volumes: &volumes, channel: &own })?;
        drop(feed);
        let trailer = sender.finish(trailer)?;
        (host.fault_point)("volume sent");
        Ok(trailer)
    })));
    // Until it has started, the thread reads from the channel itself.
    tokio::select! {
        outcome = &mut work => outcome,
        Ok(()) = started => channel.while_open(work).await,
    }
}

/// Applies what the feed at the other end of `source` sends, and returns the message that ends its stream.
pub(super) fn follow(
    host: &Host,
    mirror: &mut Mirror,
    source: &Channel,
    progress: &(dyn Fn(u64) + Sync),
    on_update: &mut dyn FnMut(Update) -> Result<()>,
) -> Result<Value> {
    let (mut receiver, mut sender) = (Receiver::new(source, progress), Sender::new(source));
    mirror.greet(&mut receiver, &mut sender, &|| Ok(source.check()?))?;
    sender.flush()?;
    source.send_blocking(&sender.finish(json!({}))?)?;
    let mut input = space::Guarded::new(&mut receiver, host);
    while let Some(update) = mirror.receive(&mut input)? {
        on_update(update)?;
    }
    Ok(receiver.trailer)
}

/// The source's part of the move with this ID.
pub(super) fn send_until_marked(feed: &mut Feed<'_>, node: &Node<'_>, id: &str) -> Result<Value> {
    let checked = Mutex::new(Instant::now());
    let are_marked = || {
        node.volumes
            .iter()
            .try_fold(true, |all, volume| anyhow::Ok(all && Copies { host: node.host, volume, id }.is_marked()?))
    };
    // A round asks for each file and block.
    let is_interrupted = || {
        let mut checked = checked.lock();
        let is_due = checked.elapsed() >= POLL;
        if is_due {
            *checked = Instant::now();
        }
        // The loop below reports an error that lasts.
        is_due && matches!(are_marked(), Ok(true))
    };
    let mut rounds = 0;
    while !are_marked()? {
        node.volumes.iter().try_for_each(|volume| node.host.memory.check(volume, id))?;
        let started = Instant::now();
        let Some(round) = feed.catch_up(node, &is_interrupted)? else { break };
        rounds += 1;
        if rounds >= MAX_ROUNDS || rounds > 1 && round.bytes < SMALL_ROUND {
            feed.report_caught_up()?;
            let next = Instant::now() + REST.max(started.elapsed());
            while Instant::now() < next && !are_marked()? {
                node.check()?;
                std::thread::sleep(POLL);
            }
        }
    }
    feed.finish()?;
    // This walk does not rest on the feed, so the target's comparison checks that too.
    let describe = |volume: &String| {
        let mut inventory = Inventory::default();
        let packed = pack(&node.host.storage, volume, &mut |entry: &Entry, _: &mut dyn Read| {
            inventory.note(entry);
            Ok(())
        })?;
        Ok(Trailer { packed, inventory: Some(inventory.checksum().into()), instant: None })
    };
    Ok(json!(Trailers { id: id.to_owned(), volumes: node.volumes.iter().map(describe).collect::<Result<_>>()? }))
}

/// Makes volumes of the copy of `set`. It can be repeated after an error.
///
/// If `is_exact`, the copy must have the last changes of this transfer, and equal the original.
pub(super) fn promote(all: &[Copies<'_>], set: &str, is_exact: bool) -> Result<Value> {
    let Some(first) = all.first() else { bail!("no volume is named") };
    first.check()?;
    let borrowed = standby::Borrowed::acquire(first.host, set)?;
    let finished = borrowed.finished().filter(|it| is_exact && it.id == first.id && it.volumes.len() == all.len());
    ensure!(!is_exact || finished.is_some(), "the copy lacks the last changes");
    ensure!(Head::read(&borrowed.dir)?.is_some(), "the node has no whole standby copy");
    let (mirror, mut staged) = (Mirror::open(&borrowed.dir)?, Vec::new());
    for (index, copies) in all.iter().enumerate() {
        let Trailer { packed, inventory, .. } =
            finished.as_ref().map(|it| it.volumes[index].clone()).unwrap_or_default();
        let is_installed = copies.is_installed()?;
        let lost = if is_installed { 0 } else { copies.stage_from(&mirror)? };
        // In a failover, an app without an attribute is better than none.
        if is_exact && !is_installed {
            ensure!(lost == 0, "its file system does not take {}", crate::count(lost, "extended attribute"));
            ensure!(packed.changed == 0, "{} changed while being copied", crate::count(packed.changed, "file"));
            copies.verify(copies.volume, inventory.unwrap_or_default())?;
        }
        staged.push((copies, is_installed, packed));
    }
    borrowed.mark_promoted(first.id)?;
    let mut volumes = Vec::new();
    for (copies, is_installed, packed) in staged {
        (copies.host.fault_point)("volume staged");
        let aside = if is_installed { None } else { copies.install()?.map(|path| path.display().to_string()) };
        (copies.host.fault_point)("volume installed");
        volumes.push(Changed { packed, aside, unreachable: None });
    }
    Ok(json!(Promoted { volumes }))
}
