//! Sends volumes as they were at one instant.

use std::io::{self, Read};

use anyhow::{Result, bail};
use extension::Query;
use json::{Value, json};
use volume_copy::{Attempt, Pause, Spare, Survey};

use super::{Host, space};
use crate::archive::{Entry, Inventory, Sink as _, Writer};
use crate::channel::{Channel, Sender};
use crate::messages::Trailer;

/// Stays free for the Pods, also on a disk that has no eviction threshold.
const RESERVE_BYTES: u64 = 64 << 20;
/// Deleted volumes are erased up to this much before the eviction threshold.
const DELETED_MARGIN: u64 = 5 << 28;

/// What a copy of these volumes needs of the node. It is cancelled with the channel.
pub(super) struct Node<'a> {
    pub host: &'a Host,
    pub volumes: &'a [String],
    pub channel: &'a Channel,
}

impl volume_copy::Host for Node<'_> {
    fn pause(&self) -> Result<Box<dyn Pause + '_>> {
        self.host.pods_control.pause(self.volumes)
    }

    fn spare(&self) -> io::Result<Spare> {
        let (at_most, deleted) =
            (space::usable(self.host)?.saturating_sub(RESERVE_BYTES), (self.host.deleted.bytes)(&self.host.storage));
        let kept = if deleted == 0 { 0 } else { deleted.saturating_add(DELETED_MARGIN) };
        Ok(Spare { free: at_most.saturating_sub(kept), at_most })
    }

    fn check(&self) -> io::Result<()> {
        self.channel.check()
    }
}

/// Serves a `read` or `fetch` that has the parameter `instant`.
pub(super) fn send(host: &Host, query: &Query, channel: &Channel) -> Result<Value> {
    let volumes = super::volumes_of(query)?;
    let (attempt, is_required) = match query.text("instant") {
        "first" => (Attempt::First, false),
        "only" => (Attempt::Only, false),
        "last" => (Attempt::Last, false),
        "required" => (Attempt::Last, true),
        other => bail!("instant must be first, only, last or required, not {other:?}"),
    };
    let survey = Survey::take(&host.storage, &host.pods, &volumes)?;
    let prepared = volume_copy::prepare(survey, attempt, &Node { host, volumes: &volumes, channel })?;
    if let Some(why) = prepared.failure().filter(|_| is_required) {
        bail!("cannot copy it at one instant: {why}");
    }
    let (mut sender, mut inventory) = (Sender::new(channel), Inventory::default());
    let mut writer = Writer::new(&mut sender);
    let report = prepared.send(&mut |entry: &Entry, content: &mut dyn Read| {
        inventory.note(entry);
        writer.add(entry, content)
    })?;
    if let Some(why) = report.inconsistent.as_ref().filter(|_| is_required) {
        bail!("cannot copy it at one instant: {why}");
    }
    let packed = report.packed.get(&volumes[0]).copied().unwrap_or_default();
    let trailer = Trailer { packed, inventory: Some(inventory.checksum().into()), instant: Some(report) };
    Ok(sender.finish(json!(trailer))?)
}
