//! Which standby copy a failover can use, and how much that loses.

use volume_api::standby::{CopyStatus, MAX_DELAY_SECONDS, Mode, Place, State};

use crate::lease::DURATION;
use crate::{Data, Health, Node, View};

/// A guard renews its lease every two seconds. After this many, its app is not known to run.
const MISSED_RENEWALS_SECONDS: u64 = 5;

/// Why a volume has no copy that a failover could use.
pub(crate) struct NoCopy {
    pub why: String,
    /// False if a node may have one, and cannot tell.
    pub is_certain: bool,
}

/// The newest whole copy on a node that is Ready.
pub(crate) fn usable(view: &View) -> Result<(&Place, &CopyStatus), NoCopy> {
    let (state, mut problem) = (&view.volume.standby, None);
    for place @ Place { node, set } in state.place.iter().chain(&state.earlier) {
        if *node == view.volume.node {
            continue;
        } else if view.node(node).health != Health::Ready {
            problem.get_or_insert(format!("its standby copy is on node {node}, which is not Ready"));
            continue;
        }
        let copy = view.copy(node, set);
        let error = copy.and_then(|copy| copy.error.as_ref()).map(|why| format!(": {why}")).unwrap_or_default();
        match copy.filter(|copy| copy.has(&view.volume.name)) {
            Some(copy) => return Ok((place, copy)),
            // It may be whole, and newer than the next one.
            None if !view.reports.contains_key(node) || copy.is_some_and(|copy| copy.is_unreadable) => {
                return Err(NoCopy {
                    why: format!("node {node} cannot read its standby copy{error}"),
                    is_certain: false,
                });
            }
            None => _ = problem.get_or_insert(format!("its first standby copy on node {node} is not complete{error}")),
        }
    }
    let none = || "it has no standby copy\nhint: `cox volume restore` brings it back from a backup".to_owned();
    Err(NoCopy { why: problem.unwrap_or_else(none), is_certain: true })
}

/// How long the home has certainly not renewed its lease.
fn unrenewed_seconds(copy: &CopyStatus, state: &State, home: &Node) -> u64 {
    let with_servers = state.lease.as_ref().is_some_and(|lease| home.leases.contains(&lease.id));
    // A deleted Node no longer says that.
    let of_servers = if with_servers || home.health == Health::Gone { home.silent_seconds } else { u64::MAX };
    copy.renewed_seconds_ago.unwrap_or(0).min(of_servers)
}

/// How many seconds of writes `copy` lacks at most, if the home or its disk is lost. It does not grow after that loss.
/// Without a lease, it takes the home's machine to be off since it went silent. `time` is the wall clock's.
pub fn loss_seconds(copy: &CopyStatus, state: &State, home: &Node, time: i64) -> u64 {
    match (state.disk_failed, &state.lease) {
        (Some(failed), _) => copy.age_seconds.saturating_sub(time.saturating_sub(failed).max(0).unsigned_abs()),
        (None, None) => copy.age_seconds.saturating_sub(home.silent_seconds),
        // The app may write until its lease ends.
        (None, Some(_)) => {
            copy.age_seconds.saturating_add(DURATION.as_secs()).saturating_sub(unrenewed_seconds(copy, state, home))
        }
    }
}

/// Whether the volume asks for automatic failover, and its home enforces a lease.
pub(crate) fn is_automatic(view: &View) -> bool {
    let (volume, lease) = (&view.volume, view.volume.standby.lease.as_ref());
    volume.mode == Some(Mode::Automatic)
        && volume.standby.obstacle.is_none()
        && lease.is_some_and(|lease| lease.is_enforced && lease.holder == volume.node)
}

/// Whether the app has stopped, or is about to, so that a failover rolls no healthy app back.
pub(crate) fn has_failed(view: &View, copy: &CopyStatus) -> bool {
    match view.home().health {
        _ if view.data != Data::Unknown => view.data == Data::Lost,
        Health::Ready => false,
        Health::Down => copy.renewed_seconds_ago.is_none_or(|ago| ago >= MISSED_RENEWALS_SECONDS),
        // A deleted node's kubelet registers again, so it renews with no server.
        Health::Gone => copy.renewed_seconds_ago.is_some_and(|ago| ago > DURATION.as_secs()),
        _ => unrenewed_seconds(copy, &view.volume.standby, view.home()) > DURATION.as_secs(),
    }
}

/// Whether an automatic failover to the copy at `place` keeps its promise.
pub(crate) fn is_recent(view: &View, place: &Place, copy: &CopyStatus) -> bool {
    let state = &view.volume.standby;
    // The disk's failure is recorded only after a while, and its node renews the lease all the same.
    let disk_failed = (view.data == Data::Lost).then(|| state.disk_failed.unwrap_or(view.time));
    let loss = loss_seconds(copy, &State { disk_failed, ..state.clone() }, view.home(), view.time);
    // Only the present place knows the lease's renewals.
    state.place.as_ref() == Some(place) && loss < view.volume.interval_seconds.saturating_add(MAX_DELAY_SECONDS)
}
