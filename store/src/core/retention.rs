//! Pure: how many applied entries stay in memory for followers.

use raft::{Progress, ProgressState};

/// A follower that is further behind gets a snapshot.
const USUAL: u64 = 5000;
/// A large snapshot takes longer to send than [`USUAL`] entries last. Its receiver would then need another, forever. So
/// the entries after it stay until the receiver has caught up, unless they become more than this.
const AFTER_SNAPSHOT: u64 = 500_000;
/// A receiver that lacks no more entries than this has caught up.
const CAUGHT_UP: u64 = USUAL / 5;
/// A follower that has been silent for so many milliseconds holds no entries back.
pub const SILENCE_TIMEOUT: u64 = 30_000;

/// The followers for which the leader keeps more entries than usual.
#[derive(Default)]
pub struct Retention {
    /// They receive a snapshot, or the entries after it.
    receivers: Vec<u64>,
}

impl Retention {
    /// The last entry that may be dropped, now that `applied` is applied. `followers` are those that respond, by their
    /// IDs, and none unless this member leads.
    pub fn droppable<'a>(&mut self, applied: u64, followers: impl Iterator<Item = (u64, &'a Progress)>) -> u64 {
        let before = std::mem::take(&mut self.receivers);
        let mut droppable = applied.saturating_sub(USUAL);
        for (id, follower) in followers {
            let has_up_to = match follower.state {
                ProgressState::Snapshot => follower.pending_snapshot,
                _ if !before.contains(&id) || follower.matched + CAUGHT_UP >= applied => continue,
                ProgressState::Probe => follower.next_idx.saturating_sub(1),
                ProgressState::Replicate => follower.matched,
            };
            if has_up_to + AFTER_SNAPSHOT >= applied {
                self.receivers.push(id);
                droppable = droppable.min(has_up_to);
            }
        }
        droppable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_after_a_snapshot_stay_until_its_receiver_has_caught_up() {
        let mut retention = Retention::default();
        let mut drop_at = |applied: u64, follower: &Progress| retention.droppable(applied, [(2, follower)].into_iter());
        let mut follower = Progress::new(5001, 8);
        assert_eq!(drop_at(10_001, &follower), 5001, "an ordinary follower holds nothing back");

        follower.become_snapshot(10_000);
        assert_eq!(drop_at(14_950, &follower), 9950);
        follower.become_probe();
        assert_eq!(drop_at(41_000, &follower), 10_000);
        follower.maybe_update(20_000);
        follower.become_replicate();
        assert_eq!(drop_at(42_000, &follower), 20_000);
        follower.maybe_update(42_000);
        assert_eq!(drop_at(43_000, &follower), 38_000);
        assert_eq!(drop_at(50_000, &follower), 45_000);
    }

    #[test]
    fn a_silent_or_slow_receiver_is_given_up() {
        let mut retention = Retention::default();
        let mut follower = Progress::new(1, 8);
        follower.become_snapshot(10_000);
        assert_eq!(retention.droppable(40_000, [(2, &follower)].into_iter()), 10_000);
        assert_eq!(retention.droppable(40_001, [].into_iter()), 35_001);
        assert_eq!(retention.droppable(600_000, [(2, &follower)].into_iter()), 595_000);
    }
}
