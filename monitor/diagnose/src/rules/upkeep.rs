//! What fails later unless someone acts: disks and volumes that fill, certificates that expire, and backups that fail.

use api::quantity::Quantity;
use monitor_api::evidence::{Certificate, Consumer, Disk, Space};
use util::size;

use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::text::{enumerate, span};
use crate::world::Object;

/// The kubelet evicts Pods at 5%.
const LOW_PERCENT: u64 = 10;
/// On a large disk it evicts them at 4 GiB.
const LOW_BYTES: u64 = 6_000_000_000;

/// Such as `1.0 GiB of 20.0 GiB`, if so little is free.
fn shortage(space: Space) -> Option<String> {
    let is_low = |free: u64, total: u64| u128::from(free) * 100 < u128::from(total) * u128::from(LOW_PERCENT);
    if is_low(space.available, space.capacity) && space.available < LOW_BYTES {
        return Some(format!("{} of {}", size::display(space.available), size::display(space.capacity)));
    }
    is_low(space.inodes_free, space.inodes).then(|| format!("{} of {} inodes", space.inodes_free, space.inodes))
}

/// The problems that a node reports about itself.
pub(super) fn of_node(engine: &Engine<'_>, node: &Object) -> Vec<Cause> {
    let Some(report) = engine.world.node_report(node.name()) else { return Vec::new() };
    let mut causes: Vec<Cause> = report.disks.iter().filter_map(|disk| filling(node, disk)).collect();
    let first = report.certificates.iter().filter(|it| is_expiring(engine, it)).min_by_key(|it| it.not_after);
    causes.extend(first.map(|certificate| {
        let state = match certificate.not_after.saturating_sub(engine.now) {
            ..=0 => "has expired".to_owned(),
            left => format!("expires in {}, and was not renewed", span(left)),
        };
        degraded(node, Reason::CertificateExpiring, format!("its certificate {} {state}", certificate.name))
            .with_variant(certificate.name.as_str())
            .suggest(format!("run `cox certificates` on {}", node.name()))
    }));
    causes.extend(report.backup_failure.as_ref().map(|failure| {
        degraded(node, Reason::BackupFailed, "its scheduled backups are failing".to_owned())
            .detail(failure)
            .suggest(format!("check the destination of --backup-to on {}", node.name()))
    }));
    causes
}

fn degraded(object: &Object, reason: Reason, text: String) -> Cause {
    Cause::new(object, Health::Degraded, reason, text)
}

/// Halfway from the renewal time to expiry, a renewal is failing and not merely pending.
fn is_expiring(engine: &Engine<'_>, certificate: &Certificate) -> bool {
    engine.now > certificate.renew_after.midpoint(certificate.not_after)
}

fn filling(node: &Object, disk: &Disk) -> Option<Cause> {
    let free = shortage(disk.space)?;
    let cause = degraded(node, Reason::DiskFilling, format!("the disk of {} is nearly full", disk.path));
    let step = match disk.largest.first().and_then(claim_of) {
        Some(claim) => format!("remove files from claim {claim}, move it with `cox volume move`, or enlarge the disk"),
        None => "free some space, or enlarge the disk".to_owned(),
    };
    Some(cause.with_variant(disk.path.as_str()).detail(format!("{free} free")).detail(largest(disk)).suggest(step))
}

/// An older server names the claim only in the description.
fn claim_of(consumer: &Consumer) -> Option<&str> {
    consumer.claim.as_deref().or_else(|| consumer.what.strip_prefix("claim "))
}

fn largest(disk: &Disk) -> String {
    match enumerate(disk.largest.iter().map(|it| format!("{} ({})", it.what, size::display(it.bytes)))) {
        list if list.is_empty() => list,
        list => format!("it holds {list}"),
    }
}

/// The state of a claim whose volume is nearly full.
pub(super) fn of_claim(engine: &Engine<'_>, claim: &Object) -> Option<Cause> {
    let mut space = engine.world.volume_report(&claim.key)?.space;
    if space.used > space.capacity {
        // A node does not see the expansion of a claim that none of its Pods uses.
        let capacity = claim.as_claim().status().capacity().get("storage").unwrap_or_default();
        let size = Quantity::parse(capacity).unwrap_or_default().value();
        space.capacity = space.capacity.max(size.unsigned_abs());
        space.available = space.capacity.saturating_sub(space.used);
    }
    let free = shortage(space)?;
    let (title, held) = (engine.title(&claim.key), size::display(space.used));
    let (text, detail) = match space.available {
        _ if space.used > space.capacity => (
            format!("{title} is full, and over its size"),
            format!("it holds {held} of {}, and can fill the disk of its node", size::display(space.capacity)),
        ),
        0 => (format!("{title} is full"), format!("{free} free")),
        _ => (format!("{title} is nearly full"), format!("{free} free")),
    };
    let step = "raise spec.resources.requests.storage of the claim, or remove files that the app does not need";
    Some(degraded(claim, Reason::VolumeFilling, text).detail(detail).suggest(step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_claim_is_found_also_in_the_report_of_an_older_server() {
        for (what, claim, expected) in
            [("", Some("a/b"), Some("a/b")), ("claim a/b", None, Some("a/b")), ("images", None, None)]
        {
            let consumer = Consumer { what: what.to_owned(), claim: claim.map(str::to_owned), ..Consumer::default() };
            assert_eq!(claim_of(&consumer), expected);
        }
    }
}
