//! Pure: how many applied entries stay in memory for followers.

use raft::{Progress, ProgressState};

/// A follower that is further behind gets a snapshot.
const USUAL: u64 = 5000;
/// A large snapshot takes longer to send than [`USUAL`] entries last. Its receiver would then need another, forever. So
/// the entries after it stay until the receiver has caught up, unless they become more than this.
const AFTER_SNAPSHOT: u64 = 500_000;

/// Indexes in the log.
#[derive(Clone, Copy)]
pub struct Span {
    /// The last entry that was dropped.
    pub dropped: u64,
    /// The last that was applied when entries were last dropped.
    pub applied_before: u64,
    /// The last that is applied now.
    pub applied: u64,
}

/// The last entry that may be dropped. `followers` is empty unless this member leads.
pub fn droppable<'a>(span: Span, followers: impl Iterator<Item = &'a Progress>) -> u64 {
    let is_extended = span.dropped + USUAL < span.applied_before;
    let has_up_to = |follower: &Progress| match follower.state {
        ProgressState::Snapshot => Some(follower.pending_snapshot),
        ProgressState::Probe => is_extended.then(|| follower.next_idx.saturating_sub(1)),
        ProgressState::Replicate => is_extended.then_some(follower.matched),
    };
    let oldest = span.dropped.max(span.applied.saturating_sub(AFTER_SNAPSHOT));
    followers.filter_map(has_up_to).filter(|index| *index >= oldest).fold(span.applied.saturating_sub(USUAL), u64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_after_a_snapshot_stay_until_its_receiver_has_caught_up() {
        let drop_at = |dropped: u64, applied: u64, follower: &Progress| {
            droppable(Span { dropped, applied_before: applied - 1, applied }, [follower].into_iter())
        };
        let mut follower = Progress::new(5001, 8);
        assert_eq!(drop_at(5000, 10_001, &follower), 5001, "a follower that is down holds nothing back");

        follower.become_snapshot(10_000);
        assert_eq!(drop_at(5000, 10_001, &follower), 5001);
        assert_eq!(drop_at(10_000, 40_000, &follower), 10_000);
        assert_eq!(drop_at(10_000, 600_000, &follower), 595_000, "there is a limit");
        follower.become_probe();
        assert_eq!(drop_at(10_000, 41_000, &follower), 10_000);
        follower.maybe_update(20_000);
        follower.become_replicate();
        assert_eq!(drop_at(10_000, 42_000, &follower), 20_000);
        follower.maybe_update(42_000);
        assert_eq!(drop_at(20_000, 43_000, &follower), 38_000);
    }
}
